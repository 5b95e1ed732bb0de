//! The faults that every client must handle.

use conclave_client::{Access, Client, Resource};
use conclave_harness::{Cluster, QUICK_ELECTIONS};
use conclave_testkit::{Link, TIMEOUT, within};
use rustix::process::Signal;
use tokio::time::sleep;

use super::{
    driver::{Driver, Grant},
    scene::{Scene, Subject, contenders},
};
use crate::support::{
    client::{LONG, MEDIUM, SHORT},
    queues::jobs,
};

const CONTESTS: [&str; 2] = ["lock", "campaign"];

async fn assert_fenced(driver: &mut Driver, name: &str, grant: &Grant) {
    let write = format!("put writes stale {name} {}", grant.token);
    assert_eq!(driver.fails(write).await, "NOT_HOLDER");
}

pub async fn leader_killed(subject: &Subject) {
    survive(subject, true, Signal::KILL).await;
}

pub async fn member_hung(subject: &Subject) {
    tokio::join!(
        survive(subject, true, Signal::STOP),
        survive(subject, false, Signal::STOP)
    );
}

/// Signals the first member of a holder, a waiter, an idle worker and a client with calls in flight.
async fn survive(subject: &Subject, is_leader: bool, signal: Signal) {
    const ADDITIONS: u64 = 60;
    let cluster = Cluster::start_with("conformance", 3, QUICK_ELECTIONS);
    let victim = (cluster.leader().await + usize::from(!is_leader)) % 3;
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(victim);
    let client = Client::connect(&endpoints[1..]).unwrap();
    let front = subject.front(&endpoints).await;
    // The holder and the waiter make no calls, so only their renewals can notice a hung member.
    let [mut holder, mut waiter, mut busy] =
        [(); 3].map(|()| subject.program.start(&front.endpoints, MEDIUM));
    let held = holder.send("lock a").granted().await;
    let (waiting, _working) = (waiter.send("lock a"), waiter.send("work in out 0"));
    contenders(&client, "a", 2).await;

    busy.ok("add started").await;
    let mut additions = Vec::from_iter((0..ADDITIONS).map(|_| busy.send("add c")));
    let mut values = vec![additions.remove(0).ok().await.parse().unwrap()];
    cluster.signal(victim, signal);
    for addition in additions {
        values.push(addition.ok().await.parse::<u64>().unwrap());
    }
    values.sort_unstable();
    assert_eq!(values, Vec::from_iter(1..=ADDITIONS));

    sleep(MEDIUM).await;
    assert_eq!(holder.ok(format!("status {}", held.id)).await, "HELD");
    holder.ok(format!("put in job a {}", held.token)).await;
    // nginx keeps sending a third of all new connections to a hung member, so luck sets the pace.
    within(4 * TIMEOUT, "the worker's job", || async {
        client.queues().stats("out").await.ok().flatten()
    })
    .await;
    jobs(&client, "out", (1, 0)).await;
    holder.ok(format!("release {}", held.id)).await;
    let next = waiting.granted().await;
    assert!(next.token > held.token);
    client.force_release("a", "test", None).await.unwrap();
    assert_eq!(waiter.ok(format!("lost {}", next.id)).await, "FORCED test");
}

pub async fn response_lost(subject: &Subject) {
    let (scene, proxy) = Scene::with_proxy(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    let old = driver.send("lock old").granted().await;
    scene.session.queue("in").put("job").await.unwrap();

    proxy.set(Link::Mute);
    let [add, put, lock, campaign] =
        ["add c", "put q job", "lock a", "campaign e"].map(|it| driver.send(it));
    let (release, _working) = (
        driver.send(format!("release {}", old.id)),
        driver.send("work in out 0"),
    );
    scene.session.counter("c").wait(1).await.unwrap();
    jobs(client, "q", (1, 0)).await;
    jobs(client, "in", (0, 1)).await;
    for (name, count) in [("a", 1), ("e", 1), ("old", 0)] {
        contenders(client, name, count).await;
    }
    proxy.set(Link::Up);

    assert_eq!(add.ok().await, "1");
    put.ok().await;
    release.ok().await;
    for (name, call) in [("a", lock), ("e", campaign)] {
        let grant = call.granted().await;
        assert!(client.check(name, grant.token).await.unwrap());
        driver.ok(format!("release {}", grant.id)).await;
        contenders(client, name, 0).await;
    }
    assert_eq!(client.counter_value("c").await.unwrap(), Some(1));
    jobs(client, "q", (1, 0)).await;
    jobs(client, "out", (1, 0)).await;
}

pub async fn session_expired(subject: &Subject) {
    let (scene, proxy) = Scene::with_proxy(subject).await;
    let mut driver = scene.driver(SHORT).await;
    let held = driver.send("lock a").granted().await;
    proxy.set(Link::Down);
    let next = scene.session.lock("a").await.unwrap();
    // It has heard nothing, and must know anyway.
    assert_eq!(
        driver.ok(format!("status {}", held.id)).await,
        "SESSION_EXPIRED"
    );
    proxy.set(Link::Up);
    assert_fenced(&mut driver, "a", &held).await;
    driver.fails(format!("release {}", held.id)).await;
    next.release().await.unwrap();
    assert!(driver.send("lock a").granted().await.token > held.token);
}

pub async fn forced_release(subject: &Subject) {
    let (scene, proxy) = Scene::with_proxy(subject).await;
    let mut driver = scene.driver(LONG).await;
    let other = driver.send("lock other").granted().await;
    for contest in CONTESTS {
        for is_disconnected in [false, true] {
            let held = driver.send(format!("{contest} a")).granted().await;
            if is_disconnected {
                proxy.set(Link::Down);
            }
            scene
                .client
                .force_release("a", "it is stuck", None)
                .await
                .unwrap();
            if is_disconnected {
                proxy.set(Link::Up);
            }
            assert_eq!(
                driver.ok(format!("lost {}", held.id)).await,
                "FORCED it is stuck"
            );
            assert_fenced(&mut driver, "a", &held).await;
            driver.fails(format!("release {}", held.id)).await;
        }
    }
    driver.ok(format!("release {}", other.id)).await;
}

pub async fn wait_cancelled(subject: &Subject) {
    let (scene, proxy) = Scene::with_proxy(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    for contest in CONTESTS {
        let mut other = subject.program.start(&scene.cluster.endpoints(), LONG);
        let held = other.send(format!("{contest} a")).granted().await;
        let waiting = driver.send(format!("{contest} a"));
        contenders(client, "a", 2).await;
        driver.ok(format!("abort {}", waiting.id)).await;
        assert_eq!(waiting.reply().await.unwrap_err(), "ABORTED");
        contenders(client, "a", 1).await;

        // This one is granted during an outage, and aborted before the client can learn that.
        let waiting = driver.send(format!("{contest} a"));
        contenders(client, "a", 2).await;
        proxy.set(Link::Down);
        other.ok(format!("release {}", held.id)).await;
        driver.ok(format!("abort {}", waiting.id)).await;
        assert_eq!(waiting.reply().await.unwrap_err(), "ABORTED");
        contenders(client, "a", 1).await;
        proxy.set(Link::Up);
        contenders(client, "a", 0).await;
    }
}

pub async fn client_paused(subject: &Subject) {
    let (scene, proxy) = Scene::with_proxy(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(SHORT).await);
    let held = driver.send("lock a").granted().await;
    scene.session.queue("in").put("job").await.unwrap();
    let _working = driver.send("work in out 0 gate");
    jobs(client, "in", (0, 1)).await;

    driver.signal(Signal::STOP);
    let _next = scene.session.lock("a").await.unwrap();
    scene.session.counter("gate").add(1).await.unwrap();
    // The command is there when it wakes up, and no server can tell it first.
    let status = driver.send(format!("status {}", held.id));
    proxy.set(Link::Down);
    driver.signal(Signal::CONT);
    assert_eq!(status.ok().await, "SESSION_EXPIRED");
    proxy.set(Link::Up);
    assert_fenced(&mut driver, "a", &held).await;
    jobs(client, "in", (0, 0)).await;
    jobs(client, "out", (1, 0)).await;
}

pub async fn permission_revoked(subject: &Subject) {
    // At the default cost, a busy machine hashes a password for longer than a call's timeout.
    let cluster = Cluster::start_with("conformance", 1, &["--bcrypt-cost=4"]);
    cluster.leader().await;
    let root = Client::builder(cluster.endpoints())
        .user("root", "pw")
        .connect()
        .unwrap();
    add_users(&cluster.client()).await;
    let front = subject.front(&cluster.endpoints()).await;
    let mut ann = subject.program.start_as("ann:pw", &front.endpoints, LONG);
    let (held, led) = (
        ann.send("lock a").granted().await,
        ann.send("campaign e").granted().await,
    );
    let waiting = ann.send("lock a");
    contenders(&root, "a", 2).await;
    // This ends the login.
    root.users().change_password("ann", "pw").await.unwrap();
    ann.ok("put in job").await;
    let working = ann.send("work in out 0 gate");
    jobs(&root, "in", (0, 1)).await;

    root.users().revoke("ann", "work").await.unwrap();
    cluster
        .session(&root, LONG)
        .await
        .counter("gate")
        .add(1)
        .await
        .unwrap();
    assert_eq!(ann.fails("lock b").await, "PERMISSION_DENIED");
    ann.ok(format!("abort {}", waiting.id)).await;
    waiting.reply().await.unwrap_err();
    contenders(&root, "a", 1).await;
    for (name, grant) in [("a", held), ("e", led)] {
        ann.ok(format!("release {}", grant.id)).await;
        contenders(&root, name, 0).await;
    }
    // The follow-up job is denied, so the attempt fails, and so does the worker's next claim.
    assert_eq!(working.reply().await.unwrap_err(), "PERMISSION_DENIED");
    jobs(&root, "in", (1, 0)).await;
}

async fn add_users(client: &Client) {
    let users = client.users();
    users.add_role("work").await.unwrap();
    let locks = ["a", "b", "e"].map(Resource::lock);
    let queues = ["in", "out"].map(Resource::queue);
    for resource in locks.iter().chain(&queues) {
        users
            .permit("work", Access::ReadWrite, resource)
            .await
            .unwrap();
    }
    users.add_role("gate").await.unwrap();
    users
        .permit("gate", Access::Read, &Resource::counter("gate"))
        .await
        .unwrap();
    for (user, role) in [("root", "root"), ("ann", "work")] {
        users.add(user, Some("pw")).await.unwrap();
        users.grant(user, role).await.unwrap();
    }
    users.grant("ann", "gate").await.unwrap();
    users.enable().await.unwrap();
}
