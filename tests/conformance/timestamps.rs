//! Scenarios for timestamps, and for the pins and holds of safe points.

use std::{fs, time::Instant};

use conclave_client::{Client, SafePointPin};
use conclave_testkit::{Link, eventually};
use futures_util::future::join_all;
use rustix::process::Signal;

use super::{
    driver::Call,
    scene::{Scene, Subject},
};
use crate::support::{
    client::{LONG, SHORT},
    snapshots,
    timestamps::HOUR,
};

/// The timestamp at the end of a reply.
async fn timestamp(call: Call) -> u64 {
    call.ok().await.rsplit(' ').next().unwrap().parse().unwrap()
}

async fn pins(client: &Client, name: &str) -> Vec<SafePointPin> {
    client.safe_point_details(name).await.unwrap().pins
}

/// Waits until a name's only pin is above a timestamp, and returns where it is.
async fn moved_past(client: &Client, name: &str, at: u64) -> u64 {
    let moved = || async { Some(pins(client, name).await[0].at).filter(|it| *it > at) };
    eventually("a pin that has moved", moved).await
}

pub async fn requests_shared(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let reply = driver.ok("timestamps 256 40").await;
    assert!(reply.starts_with("10240 "), "{reply}");
    let requests = scene.cluster.requests(0, "Oracle/Get");
    assert!((40..=1_024).contains(&requests), "{requests} requests");

    // No call gets a spare timestamp, or one from a request that was already on its way.
    let _busy = driver.send("timestamps 4 1000000");
    for _ in 0..50 {
        let before = scene.client.timestamp().await.unwrap();
        assert!(timestamp(driver.send("timestamps 1 1")).await > before);
    }
}

/// The cluster loses its data while its timestamps are ahead of the clock.
pub async fn went_back(subject: &Subject) {
    let mut scene = Scene::new(subject).await;
    let mut driver = subject.program.start(&scene.front.endpoints, LONG);
    let ahead = scene.client.timestamp().await.unwrap() + HOUR;
    scene.client.raise_timestamps(ahead).await.unwrap();
    let highest = timestamp(driver.send("timestamps 1 1")).await;
    scene.cluster.kill(0);
    fs::remove_dir_all(scene.cluster.data_dir(0)).unwrap();
    scene.cluster.spawn(0);
    scene.cluster.leader().await;

    for command in ["timestamps 1 1", "timestamps 8 1"] {
        assert_eq!(driver.fails(command).await, "TIMESTAMP_WENT_BACK");
    }
    scene.client.raise_timestamps(highest).await.unwrap();
    assert!(timestamp(driver.send("timestamps 8 1")).await > highest);
}

pub async fn pin_shared(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (mut driver, began) = (scene.driver(LONG).await, Instant::now());
    let first = join_all((0..8).map(|_| timestamp(driver.send("pin db")))).await;
    for _ in 0..50 {
        let start = driver.ok("pin db").await;
        driver.ok(format!("unpin {start}")).await;
    }
    let writes = scene.cluster.requests(0, "SafePoint/Pin");
    // On a slow machine, the pin has moved or its request was repeated.
    let allowed = 1..=1 + began.elapsed().as_secs();
    assert!(allowed.contains(&writes), "{writes} writes");
    let safe_point = timestamp(driver.send("advance db 0")).await;
    assert!(first.iter().all(|start| *start >= safe_point));
}

/// A pin follows the oldest open transaction, or the clock if there is none.
pub async fn pin_moves(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    let ended = timestamp(driver.send("pin db")).await;
    let open = timestamp(driver.send("pin db")).await;
    driver.ok("pin db").await;
    let last = timestamp(driver.send("pin idle")).await;
    for start in [ended, last] {
        driver.ok(format!("unpin {start}")).await;
    }
    assert_eq!(moved_past(client, "db", ended).await, open);
    assert_eq!(timestamp(driver.send("advance db 0")).await, open);
    moved_past(client, "idle", last).await;
    driver.ok(format!("unpin {open}")).await;
}

pub async fn pin_revoked(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    // The lock shows when the client has learned of the loss.
    let lock = driver.send("lock a").granted().await;
    let start = timestamp(driver.send("pin db")).await;
    let revoked = pins(client, "db").await[0].session_id;
    client.leases().revoke(revoked).await.unwrap();
    driver.ok(format!("lost {}", lock.id)).await;
    assert!(timestamp(driver.send("advance db 0")).await > start);

    let next = timestamp(driver.send("pin db")).await;
    assert!(timestamp(driver.send("advance db 0")).await <= next);
    assert_eq!(
        driver.fails(format!("unpin {start}")).await,
        "SESSION_REVOKED"
    );
    driver.ok(format!("unpin {next}")).await;
}

/// Only its own clock can tell a client that its pin has ended during a pause.
pub async fn pin_expired(subject: &Subject) {
    let (scene, proxy) = Scene::with_proxy(subject).await;
    let mut driver = scene.driver(SHORT).await;
    let start = driver.ok("pin db").await;
    driver.signal(Signal::STOP);
    proxy.set(Link::Down);
    let ended = || async { pins(&scene.client, "db").await.is_empty().then_some(()) };
    eventually("the end of the pin", ended).await;
    let unpinned = driver.send(format!("unpin {start}"));
    driver.signal(Signal::CONT);
    assert_eq!(unpinned.reply().await.unwrap_err(), "SESSION_EXPIRED");
}

/// No clock tells a client of a restore, so each check must ask the cluster.
pub async fn pin_restored(subject: &Subject) {
    let mut scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let check = format!("check-pin db {}", driver.ok("pin db").await);
    for _ in 0..20 {
        driver.ok(&check).await;
    }
    assert!(scene.cluster.requests(0, "Session/Renew") >= 20);
    snapshots::save(&scene.cluster, "").await;
    snapshots::restore(&mut scene.cluster).await;
    assert_eq!(driver.fails(&check).await, "SESSION_REVOKED");

    let next = driver.ok("pin db").await;
    driver.ok(format!("check-pin db {next}")).await;
    assert_eq!(driver.fails(check).await, "SESSION_REVOKED");
}

pub async fn holds(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    // Odd, so that a float would round it.
    let at = (client.timestamp().await.unwrap() - HOUR) | 1;
    let hold = format!("hold-at db backup {at} 600000");
    driver.ok(&hold).await;
    let held = client.safe_point_details("db").await.unwrap().holds;
    assert!((300_000..=600_000).contains(&held[0].expires_in_ms));
    let kept = timestamp(driver.send("advance db 7200000")).await;
    assert!((at - HOUR..at).contains(&kept));
    assert_eq!(timestamp(driver.send("advance db 0")).await, at);

    assert_eq!(driver.ok("unhold db backup").await, "true");
    assert_eq!(driver.ok("unhold db backup").await, "false");
    assert!(timestamp(driver.send("advance db 0")).await > at);
    assert_eq!(driver.fails(hold).await, "TIMESTAMP_TOO_OLD");
}
