//! What the metrics and `conclave status` say about a cluster.

use std::time::Duration;

use conclave_harness::Cluster;
use conclave_testkit::eventually;
use futures_util::future::try_join_all;
use tokio::{
    io::{self, AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use crate::support::{
    cli::{ok, run},
    client::named,
    users::add_users,
};

const STUCK: &str = "conclave_unnamed_queue_stuck_timestamp_seconds";
const FAILING: &str = "conclave_unnamed_queue_failing_timestamp_seconds";

async fn reaches(cluster: &Cluster, metric: &str, is_expected: fn(u64) -> bool) {
    eventually(metric, || async {
        is_expected(cluster.metric(0, metric).await).then_some(())
    })
    .await;
}

#[tokio::test]
async fn held_locks_and_elections_are_counted_without_waiters_slots_and_keys() {
    let cluster = Cluster::ready("metrics-held", 1).await;
    let _running = [
        "elect e a",
        "elect e b",
        "slots s a --count 2 -- sleep 60",
        "lock shared --shared -- sleep 60",
        "lock shared --shared -- sleep 60",
    ]
    .map(|line| cluster.begin(line.split(' ')));
    ok(&cluster, "kv put plain/1 x").await;
    let session = cluster.client().session(named("a")).await.unwrap();
    // More than one step of the count examines.
    let names = Vec::from_iter((0..2_100).map(|it| format!("order-{it}")));
    let mut held = Vec::new();
    for names in names.chunks(100) {
        held.extend(
            try_join_all(names.iter().map(async |it| session.lock(it).await))
                .await
                .unwrap(),
        );
    }
    reaches(&cluster, "conclave_slots{status=\"kept\"}", |it| it == 2).await;
    reaches(&cluster, "conclave_elections_led", |it| it == 1).await;
    reaches(&cluster, "conclave_locks_held", |it| it == 2_101).await;
    held.pop().unwrap().release().await.unwrap();
    reaches(&cluster, "conclave_locks_held", |it| it == 2_100).await;
}

#[tokio::test]
async fn a_small_queue_in_trouble_is_reported_beside_fifty_larger_ones() {
    let cluster = Cluster::ready("metrics-trouble", 1).await;
    let session = cluster.client().session(named("a")).await.unwrap();
    for number in 0..50 {
        session
            .queue(format!("large-{number}"))
            .put_all(["job"; 3])
            .await
            .unwrap();
    }
    for _ in 0..2 {
        assert_eq!(cluster.metric(0, STUCK).await, 0);
    }
    ok(&cluster, "queue put small x --attempts 1").await;
    reaches(&cluster, STUCK, |it| it > 0).await;
    run(&cluster, "queue work small --drain -- false").await;
    reaches(&cluster, FAILING, |it| it > 0).await;
    reaches(&cluster, STUCK, |it| it == 0).await;
    // Now the large ones, which have no workers, are summed up too.
    add_users(&cluster).await;
    reaches(&cluster, STUCK, |it| it > 0).await;
}

/// Delays each response.
async fn relay_slowly(client: TcpStream, server: String, delay_ms: u64) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_server) = TcpStream::connect(server).await?.into_split();
    tokio::spawn(async move { io::copy(&mut requests, &mut to_server).await });
    let mut buffer = vec![0; 1 << 16];
    while responses.peek(&mut buffer).await? > 0 {
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        let length = responses.read(&mut buffer).await?;
        to_client.write_all(&buffer[..length]).await?;
    }
    Ok(())
}

/// A member with users, and an endpoint that delays its responses.
async fn slow_member(name: &str, delay_ms: u64) -> (Cluster, String) {
    let cluster = Cluster::start_with(name, 1, &["--bcrypt-cost=4"]);
    cluster.leader().await;
    add_users(&cluster).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (slow, server) = (
        listener.local_addr().unwrap(),
        cluster.endpoints().remove(0),
    );
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay_slowly(client, server.clone(), delay_ms));
        }
    });
    (cluster, slow.to_string())
}

#[tokio::test]
async fn a_wrong_password_is_reported_although_no_attempt_lasts_until_its_rejection() {
    let (cluster, slow) = slow_member("wrong-login", 1_100).await;
    let line = format!("kv get a --endpoints {slow} --user ann:wrong");
    eventually(&line, || async {
        run(&cluster, &line).await.stderr.find("password")
    })
    .await;
}

#[tokio::test]
async fn status_waits_for_a_slow_login() {
    // A login and a call together take more than a second.
    let (cluster, slow) = slow_member("status-login", 600).await;
    for (user, expected) in [("ann:pw", " leader "), ("ann:wrong", " refuses")] {
        let line = format!("status --endpoints {slow} --user {user}");
        eventually(&line, || async {
            run(&cluster, &line).await.stdout.find(expected)
        })
        .await;
    }
}
