//! Leaders and owners of slots that are moved, fail, hang or hear nothing. The election is `db`,
//! and the slots are `shards`.

use std::time::Duration;

use conclave_client::{Client, SlotMember};
use conclave_testkit::{eventually, soon};
use tokio::task::JoinSet;

use super::{
    driver::{Call, Driver},
    scene::{Scene, Subject, connected, contenders, counter_above},
};
use crate::support::{
    client::{LONG, MEDIUM},
    leaders::{line_is, member, members},
    silencer::Silencer,
};

/// Waits until this many calls run for a value.
async fn calls(client: &Client, value: &str, count: usize) {
    let read = async |what: &str| {
        let counted = client.counter_value(&format!("{value}-{what}")).await;
        counted.unwrap().unwrap_or(0)
    };
    eventually(&format!("{count} calls of {value}"), || async {
        (read("started").await - read("ended").await == count as i64).then_some(())
    })
    .await;
}

/// Waits until a value owns this many slots, and works on them.
async fn serves(client: &Client, value: &str, count: usize) -> SlotMember {
    let is_settled = |it: &SlotMember| it.slots.len() == count && it.stepping_down.is_empty();
    let member = member(client, value, is_settled).await;
    calls(client, value, count).await;
    member
}

/// Transfers a leadership or a slot, with no time to step down.
async fn force_out(client: &Client, name: &str) {
    soon(client.transfer(name).within(Duration::ZERO))
        .await
        .unwrap();
}

async fn abort(driver: &mut Driver, commands: &[Call]) {
    for command in commands {
        driver.ok(format!("abort {}", command.id)).await;
    }
}

/// The backup's function fails whenever it steps down, and its loop goes on.
pub async fn succession(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut backup) = (&scene.client, scene.driver(LONG).await);
    let mut preferred = scene.driver(LONG).await;
    backup.send("preside db throw 0");
    calls(client, "throw", 1).await;
    let presiding = preferred.send("preside db main 5 100");
    calls(client, "main", 1).await;
    assert_eq!(client.counter_value("throw-ended").await.unwrap(), Some(1));
    line_is(client, &["main", "throw"]).await;

    let term = backup.ok("transfer db throw 600000").await;
    assert_eq!(client.counter_value("main-ended").await.unwrap(), Some(1));
    line_is(client, &["throw", "main"]).await;
    let leader = client.leader("db").await.unwrap().unwrap();
    assert_eq!(leader.term.to_string(), term);
    calls(client, "throw", 1).await;

    // Unless the former leader resigns, its successor waits for the long TTL.
    force_out(client, "db").await;
    line_is(client, &["main", "throw"]).await;
    abort(&mut preferred, &[presiding]).await;
    line_is(client, &["throw"]).await;
    counter_above(client, "throw-started", 2).await;
}

/// The preferred site fails as the leader for the second time, and then waits behind a backup that came later.
pub async fn leader_fails(subject: &Subject) {
    const PRESIDE: &str = "preside db fail 5";
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    let campaign = |value: &'static str| scene.session.campaign("db").owner(value).value(value);
    let earlier = campaign("fail").priority(5).await.unwrap();
    earlier.mark_failed();
    earlier.resign().await.unwrap();
    let first = campaign("first").await.unwrap();
    let _backups = ["a", "b"].map(|it| tokio::spawn(campaign(it).into_future()));
    driver.send(PRESIDE);
    contenders(client, "db", 4).await;
    first.resign().await.unwrap();

    counter_above(client, "fail-started", 0).await;
    eventually("a backup that leads", || async {
        let leader = client.leader("db").await.ok()??;
        (leader.value != "fail").then_some(())
    })
    .await;

    // The loop may have ended with the failure, so its program is restarted.
    driver.send(PRESIDE);
    let benched = eventually("a benched candidate in last place", || async {
        let last = client.election_info("db").await.ok()??.candidates.pop()?;
        (last.benched_ms > 0).then_some(last.bench_reason)
    });
    assert_eq!(benched.await, "failed as the leader");
    assert_eq!(client.counter_value("fail-started").await.unwrap(), Some(1));
}

pub async fn slots_moved(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let client = &scene.client;
    let (mut a, mut b) = (scene.driver(LONG).await, scene.driver(LONG).await);
    a.send("slots shards 3 a");
    b.send("slots shards 3 b");
    member(client, "a", |it| !it.slots.is_empty()).await;
    member(client, "b", |it| !it.slots.is_empty()).await;

    b.ok("drain shards 3 a").await;
    let drained = member(client, "a", |_| true).await;
    assert!(drained.drained && drained.slots.is_empty(), "{drained:?}");
    serves(client, "b", 3).await;
    let reason = a.fails("drain shards 3 b").await;
    assert!(reason.starts_with("NO_SUCCESSOR"), "{reason}");
    a.ok("resume shards 3 a").await;
    serves(client, "a", 1).await;

    let index = serves(client, "b", 2).await.slots[0];
    b.ok(format!("move shards 3 {index} a")).await;
    let (to, from) = (serves(client, "a", 2).await, serves(client, "b", 1).await);
    assert!(to.slots.contains(&index), "{to:?}");
    assert_eq!((to.benched_ms, from.benched_ms), (0, 0));

    // Unless the former owner resigns, its successor waits for the long TTL.
    force_out(client, &format!("shards/{index}")).await;
}

pub async fn slot_fails(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut sick) = (&scene.client, scene.driver(LONG).await);
    sick.send("slots shards 2 fail");
    let mut healthy = scene.driver(LONG).await;
    healthy.send("slots shards 2 good");
    member(client, "fail", |it| it.benched_ms > 0).await;
    assert_eq!(serves(client, "good", 2).await.benched_ms, 0);
    member(client, "fail", |it| it.benched_ms > 0).await;
}

/// A call that outlasts its session costs the instance only that slot.
pub async fn slot_hangs(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut sick) = (&scene.client, scene.driver(LONG).await);
    sick.send("slots shards 2 hang");
    let mut healthy = scene.driver(LONG).await;
    let lost = serves(client, "hang", 2).await.session_id;

    client.leases().revoke(lost).await.unwrap();
    counter_above(client, "hang-started", 2).await;
    member(client, "hang", |it| it.benched_ms > 0).await;
    healthy.send("slots shards 2 good");
    member(client, "good", |it| it.slots.contains(&0)).await;
    assert_eq!(client.counter_value("hang-started").await.unwrap(), Some(3));
}

/// Each process reuses the values of its predecessor. One starts before that stops, and one after.
pub async fn rolling_deployment(subject: &Subject) {
    const LOOPS: [&str; 2] = ["slots shards 2 host", "preside db site 5"];
    let scene = Scene::new(subject).await;
    let (client, mut first) = (&scene.client, scene.driver(LONG).await);
    let instances = async |count: u8| {
        contenders(client, "db", count.into()).await;
        members(client, count.into()).await;
    };
    let nobody_is_benched = async || {
        instances(1).await;
        member(client, "host", |it| it.benched_ms == 0).await;
        let election = client.election_info("db").await.unwrap().unwrap();
        assert_eq!(election.candidates[0].benched_ms, 0);
    };
    let old = LOOPS.map(|it| first.send(it));
    let mut second = scene.driver(LONG).await;
    serves(client, "host", 2).await;
    calls(client, "site", 1).await;

    let new = LOOPS.map(|it| second.send(it));
    instances(2).await;
    abort(&mut first, &old).await;
    counter_above(client, "host-started", 3).await;
    nobody_is_benched().await;

    abort(&mut second, &new).await;
    instances(0).await;
    let _loops = LOOPS.map(|it| first.send(it));
    nobody_is_benched().await;
}

pub async fn minimum_hold(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    driver.ok("hold long 600000").await;
    assert_eq!(driver.fails("hold long 600000").await, "LOCK_HELD");
    let lock = scene.client.lock_info("long").await.unwrap().unwrap();
    assert!(matches!(lock.at_least_left_ms, Some(300_000..)), "{lock:?}");

    let first = driver.send("hold short 100").granted().await;
    let next = soon(scene.session.lock("short")).await.unwrap();
    assert!(next.token() > first.token);
    assert_eq!(driver.fails("hold short 100").await, "LOCK_HELD");
}

/// Only renewals can tell the client of a new slot, of a request to step down, and of its losses.
pub async fn events_silent(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let silencer = Silencer::start(scene.front.endpoints[0].clone()).await;
    let start = || connected(subject.program.start(&silencer.endpoints, MEDIUM));
    let (client, mut driver) = (&scene.client, start().await);
    let kept = driver.send("lock kept").granted().await;
    let taken = driver.send("lock taken").granted().await;
    let mut standbys = JoinSet::new();
    for name in ["asked", "forced"] {
        driver.send(format!("preside {name} {name} 0"));
        calls(client, name, 1).await;
        standbys.spawn(scene.session.campaign(name).into_future());
        contenders(client, name, 2).await;
    }

    silencer.silence();
    // This client's stream is silent from its start.
    let mut late = start().await;
    late.send("slots shards 1 deaf");
    client.force_release("taken", "test", None).await.unwrap();
    let (asked, ()) = tokio::join!(
        soon(client.transfer("asked").within(LONG)),
        force_out(client, "forced")
    );
    asked.unwrap();
    counter_above(client, "forced-ended", 0).await;
    assert_eq!(driver.ok(format!("lost {}", taken.id)).await, "FORCED test");

    let session = serves(client, "deaf", 1).await.session_id;
    client
        .force_release("shards/0", "test", None)
        .await
        .unwrap();
    counter_above(client, "deaf-ended", 0).await;
    counter_above(client, "deaf-started", 1).await;
    assert_eq!(serves(client, "deaf", 1).await.session_id, session);
    assert_eq!(driver.ok(format!("status {}", kept.id)).await, "HELD");
}
