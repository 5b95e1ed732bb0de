//! Tests queues whose job bodies are on disk.

mod corrupt_packs;
mod erasing;
mod explained;
mod full_disks;
mod learners;
mod mix;
mod sick_disks;
mod snapshots;
mod space;
mod upgrade;
mod volumes;

use std::{fs, ops::Range, path::PathBuf, time::Duration};

use conclave_client::{Claim, Compare, NewJob, Put, Queue, Txn};
use conclave_harness::{Cluster, Ended};
use conclave_proto::v1::{
    OpenSessionRequest, RequestNumber, ShowJobsRequest, TakeJobsRequest, queue_client::QueueClient,
    session_client::SessionClient,
};
use conclave_testkit::{TIMEOUT, eventually, ready};
use serde_json::Value;
use tonic::transport::{Channel, Endpoint};

use crate::support::queues::ok;

const TTL: Duration = Duration::from_secs(600);
const BODY_BYTES: u64 = 50_000;
/// With this quota, a pack has 4 MiB.
const QUOTA: &str = "--quota-backend-bytes=16777216";
const FLAGS: &[&str] = &[
    QUOTA,
    "--snapshot-count=30",
    "--log-retention-bytes=1000000",
];

/// Tests identify a job by an index, from which its body and header follow.
fn body(index: u64) -> String {
    format!("<{index:08}>").repeat(BODY_BYTES as usize / 10)
}

fn job(index: u64) -> NewJob {
    NewJob::new(body(index)).header("index", index.to_string())
}

async fn queue(cluster: &Cluster) -> Queue {
    cluster.session(&cluster.client(), TTL).await.queue("q")
}

/// Returns the numbers of the jobs.
async fn put(queue: &Queue, indexes: Range<u64>) -> Vec<u64> {
    let mut numbers = Vec::new();
    for some in Vec::from_iter(indexes).chunks(10) {
        let put = queue.put_all(some.iter().copied().map(job)).await.unwrap();
        numbers.extend(put.iter().map(|it| it.number));
    }
    numbers
}

/// Claims the next jobs, and asserts that they are these, intact and on their first attempt.
async fn take(queue: &Queue, indexes: impl IntoIterator<Item = u64>) -> Vec<Claim> {
    let (indexes, mut claims) = (Vec::from_iter(indexes), Vec::new());
    while claims.len() < indexes.len() {
        let max = (indexes.len() - claims.len()).min(20) as u32;
        let taken = queue.take().max(max).wait(TIMEOUT).await.unwrap();
        assert!(!taken.is_empty(), "no job {}", indexes[claims.len()]);
        claims.extend(taken);
    }
    for (claim, index) in claims.iter().zip(indexes) {
        assert_eq!(claim.headers()["index"], index.to_string());
        assert!(*claim.body() == body(index), "job {index} has another body");
        assert_eq!(claim.attempt(), 1, "job {index}");
    }
    claims
}

/// Like `take`, and finishes the jobs.
async fn work(queue: &Queue, indexes: impl IntoIterator<Item = u64>) {
    let claims = take(queue, indexes).await;
    assert_eq!(queue.ack_all(claims).await.unwrap(), [0; 0]);
}

/// Like `work`, and asserts that no further job is ready.
async fn drain(cluster: &Cluster, indexes: impl IntoIterator<Item = u64>) {
    let queue = queue(cluster).await;
    work(&queue, indexes).await;
    assert!(queue.take().try_now().await.unwrap().is_empty());
}

fn channel(cluster: &Cluster, node: usize) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.endpoints()[node]));
    endpoint.unwrap().timeout(TIMEOUT).connect_lazy()
}

/// Unlike a `Client`, it stays with its member.
fn stub(cluster: &Cluster, node: usize) -> QueueClient<Channel> {
    QueueClient::new(channel(cluster, node))
}

/// Writes entries of this size, which leave the state as it is, until the condition holds.
async fn log_until(cluster: &Cluster, bytes: usize, what: &str, is_done: impl Fn() -> bool) {
    let kv = cluster.client().kv();
    eventually(what, || async {
        for _ in 0..5 {
            let txn = Txn::when([Compare::value("none").equals(vec![1; bytes])]);
            drop(kv.txn(txn.then([Put::new("never", "")])).await);
        }
        is_done().then_some(())
    })
    .await;
}

/// Waits for a checkpoint after all jobs so far. These members then have the bodies only in packs.
async fn checkpoint(cluster: &Cluster, nodes: impl IntoIterator<Item = usize>) {
    let written = |node| cluster.log(node).matches("wrote a checkpoint").count();
    let mut goals = Vec::new();
    for node in nodes {
        // A linearizable read, after which the member has applied all jobs.
        ready(cluster.ports(node).0).await;
        // The next one may have begun already.
        goals.push((node, written(node) + 2));
    }
    let is_done = || goals.iter().all(|(node, goal)| written(*node) >= *goal);
    log_until(cluster, 1, "checkpoints", is_done).await;
}

/// Waits until these members have deleted the entry with this index from their logs.
async fn compact(cluster: &Cluster, nodes: &[usize], entry: u64) {
    let is_done = || nodes.iter().all(|node| cluster.compacted(*node) > entry);
    log_until(cluster, 50_000, "compacted logs", is_done).await;
}

/// A member's packs, oldest first.
fn packs(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.data_dir(node).join("payloads")).unwrap();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    paths.retain(|path| !path.ends_with("LOCK"));
    paths.sort();
    paths
}

/// The size of the first member's packs.
fn pack_bytes(cluster: &Cluster) -> u64 {
    let packs = packs(cluster, 0).into_iter();
    packs.flat_map(fs::metadata).map(|it| it.len()).sum()
}

/// The `queue_disk` of a member in `conclave status`.
async fn disk_status(cluster: &Cluster, node: usize) -> Value {
    let endpoint = &cluster.endpoints()[node];
    let line = ["status", "-o", "json", "--endpoints", endpoint];
    cluster.run(line).await.json()["servers"][0]["queue_disk"].take()
}

async fn check_data(cluster: &Cluster, node: usize) -> Ended {
    let line = format!("check-data n{node}.conclave -o json");
    cluster.own_directory().run(&line).await
}

/// Adds a second member, which must fetch a checkpoint, and removes the first.
async fn move_to_a_new_member(cluster: &mut Cluster) {
    compact(cluster, &[0], 1).await;
    cluster.extend();
    cluster.join(1).await;
    assert!(cluster.log(1).contains("received a checkpoint"));
    assert_eq!(cluster.run(["member", "remove", "n0"]).await.code, 0);
    assert_eq!(cluster.ended(0).await, 0);
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_backlog_larger_than_the_quota_survives_killing_all_members() {
    let mut cluster = Cluster::start_with("backlog", 3, FLAGS);
    let queue = queue(&cluster).await;
    put(&queue, 0..500).await;
    compact(&cluster, &[0, 1, 2], 1).await;
    // These are only in the log.
    put(&queue, 500..520).await;
    for finished in [0..100, 100..200] {
        (0..3).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.spawn(node));
        work(&queue, finished).await;
    }
    drain(&cluster, 200..520).await;
}

#[tokio::test]
async fn a_member_behind_the_compacted_log_fetches_only_the_bodies_that_it_missed() {
    let mut cluster = Cluster::start_with("backlog-away", 3, FLAGS);
    let queue = queue(&cluster).await;
    put(&queue, 0..280).await;
    checkpoint(&cluster, 0..3).await;
    let last = cluster.metric(2, "conclave_last_index").await;
    cluster.kill(2);
    put(&queue, 280..320).await;
    work(&queue, 0..100).await;
    compact(&cluster, &[0, 1], last + 10).await;

    cluster.spawn(2);
    ready(cluster.ports(2).0).await;
    let log = cluster.log(2);
    let (_, received) = log.split_once("received a checkpoint").expect(&log);
    let (_, bytes) = received.split_once("job_bytes=").unwrap();
    let bytes: u64 = bytes.split_whitespace().next().unwrap().parse().unwrap();
    assert_eq!(bytes / BODY_BYTES, 40);
    assert!(!log.contains("missing or corrupt"), "{log}");

    // Now every body must come from that member.
    (0..2).for_each(|node| cluster.kill(node));
    fs::remove_dir_all(cluster.data_dir(1).join("payloads")).unwrap();
    cluster.spawn(1);
    drain(&cluster, 100..320).await;
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_new_member_receives_the_backlog() {
    let mut cluster = Cluster::start_with("backlog-join", 1, FLAGS);
    put(&queue(&cluster).await, 0..340).await;
    move_to_a_new_member(&mut cluster).await;
    cluster.kill(1);
    cluster.spawn(1);
    drain(&cluster, 0..340).await;
}

/// A single member with bodies only in packs, and the numbers of its jobs.
async fn packed(name: &str, jobs: u64) -> (Cluster, Vec<u64>) {
    let cluster = Cluster::start_with(name, 1, FLAGS);
    let numbers = put(&queue(&cluster).await, 0..jobs).await;
    checkpoint(&cluster, [0]).await;
    assert!(!packs(&cluster, 0).is_empty());
    (cluster, numbers)
}

#[tokio::test]
async fn searches_and_listings_read_bodies_and_headers_from_packs() {
    let (cluster, numbers) = packed("backlog-find", 120).await;
    let listed = async |line: &str| {
        let line = format!("queue {line} -o json");
        let listed = cluster.run(line.split(' ')).await.json();
        let jobs = listed["jobs"].as_array().unwrap().iter();
        Vec::from_iter(jobs.map(|it| it["body"].as_str().unwrap().to_owned()))
    };
    for (line, indexes) in [
        ("find q --body-contains 117><", 117..118),
        ("find q --header index=64", 64..65),
        ("find q --body-contains <0000011 -n 3", 110..113),
        ("find q --body-contains 117>< --header index=64", 0..0),
        ("peek q -n 2", 0..2),
        ("peek q --all -n 120", 0..120),
    ] {
        let bodies = Vec::from_iter(indexes.map(body));
        assert!(listed(line).await == bodies, "{line}");
    }
    let line = format!("queue show {} -o json", numbers[7]);
    let shown = cluster.run(line.split(' ')).await.json();
    assert!(shown["body"] == body(7) && shown["headers"]["index"] == "7");

    let request = ShowJobsRequest {
        queue: "q".to_owned(),
        body_bytes_max: 25,
        ..ShowJobsRequest::default()
    };
    let shown = stub(&cluster, 0).show(request).await.unwrap().into_inner();
    assert_eq!(shown.jobs[0].job.as_ref().unwrap().body, body(0)[..25]);
    assert_eq!(shown.jobs[0].body_bytes, BODY_BYTES);
    let table = cluster.run(["queue", "peek", "q", "-n", "1"]).await.stdout;
    assert!(table.contains(&body(0)[..60]), "{table}");
    assert!(table.len() < 500, "{table}");

    ok(&cluster, "find q --body-contains <0000011 --cancel").await;
    drain(&cluster, 0..110).await;
}

#[tokio::test]
async fn a_retried_take_returns_the_same_claims_with_their_bodies() {
    let (mut cluster, _) = packed("backlog-retry", 5).await;
    let open = OpenSessionRequest {
        ttl_ms: TTL.as_millis() as u64,
        ..OpenSessionRequest::default()
    };
    let mut sessions = SessionClient::new(channel(&cluster, 0));
    let opened = sessions.open(open).await.unwrap().into_inner();
    let request = TakeJobsRequest {
        queue: "q".to_owned(),
        session_id: opened.session_id,
        number: Some(RequestNumber {
            request: 1,
            ..RequestNumber::default()
        }),
        max: 3,
        ..TakeJobsRequest::default()
    };
    let take = async |cluster: &Cluster| {
        let taken = stub(cluster, 0).take(request.clone()).await;
        taken.unwrap().into_inner().jobs
    };
    let first = take(&cluster).await;
    let bodies = first.iter().map(|it| &it.job.as_ref().unwrap().body);
    assert!(bodies.eq(&[0, 1, 2].map(body)));
    assert!(take(&cluster).await == first);
    cluster.kill(0);
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;
    assert!(take(&cluster).await == first);
    drain(&cluster, 3..5).await;
}
