//! Holds members to the formula on the sizing page.

mod backlogs;
mod cap;
#[cfg(target_os = "linux")]
mod large_backlog;
mod loads;

use std::{
    env, fs,
    path::PathBuf,
    process::Command,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use bytes::Bytes;
use conclave_harness::{Cluster, Directory};
use conclave_proto::etcd::{
    etcdserverpb::{DefragmentRequest, maintenance_client::MaintenanceClient},
    v3lockpb::{LockRequest, lock_client::LockClient},
};
use conclave_testkit::{eventually, http_get, ready};
use tokio::{
    task,
    time::{self, sleep, sleep_until},
};

use self::{
    backlogs::{WAITING_SESSIONS, WAITS_PER_SESSION},
    cap::Cap,
    loads::{CONNECTIONS, Loads, kv, put},
};

const MIB: u64 = 1 << 20;
const TTL: Duration = Duration::from_secs(30);

fn formula(quota: u64, connections: u64) -> u64 {
    2 * quota + 256 * MIB + connections * (256 << 10)
}

/// The server to test. A benchmark names an optimized one.
fn server() -> PathBuf {
    env::var_os("CONCLAVE_MEMORY_SERVER")
        .map_or_else(|| env!("CARGO_BIN_EXE_conclave").into(), PathBuf::from)
}

/// Starts servers under a hard limit. Where the user may not set one, they run without.
fn start(name: &str, size: usize, limit: u64, flags: Vec<String>) -> (Cluster, bool) {
    start_with(name, size, limit, flags, &[])
}

fn start_with(
    name: &str,
    size: usize,
    limit: u64,
    flags: Vec<String>,
    variables: &'static [(&str, &str)],
) -> (Cluster, bool) {
    let caps = (0..size).map(|node| Cap::new(&format!("{name}-{node}"), limit));
    let caps: Vec<_> = caps.collect::<Option<_>>().unwrap_or_default();
    let is_capped = !caps.is_empty();
    let program = if is_capped { Cap::program() } else { server() };
    let environment = move |node: usize, command: &mut Command| {
        command.args(&flags).envs(variables.iter().copied());
        caps.get(node).inspect(|cap| cap.apply(command, &server()));
    };
    let programs = vec![program.as_path(); size];
    let cluster = Cluster::start_programs(Directory::new(name), &programs, Box::new(environment));
    (cluster, is_capped)
}

/// A size in the `status` file of a server's process, in bytes.
fn memory(cluster: &Cluster, node: usize, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(node))).unwrap();
    let (_, rest) = status.split_once(field).unwrap();
    let kib: u64 = rest.split_whitespace().next().unwrap().parse().unwrap();
    1_024 * kib
}

/// Checks that a server runs, and that its resident memory has never exceeded the limit. Returns
/// its peak.
#[expect(clippy::print_stdout, reason = "the soak shows the margins")]
fn check_peak(cluster: &mut Cluster, node: usize, limit: u64) -> u64 {
    assert!(cluster.is_running(node), "{}", cluster.log(node));
    let peak = memory(cluster, node, "VmHWM:");
    let report = format!("n{node} peaked at {} of {} MiB", peak / MIB, limit / MIB);
    println!("{report}");
    assert!(peak <= limit, "{report}");
    peak
}

/// Waits for a condition, while no server that should run ends.
async fn until(
    cluster: &mut Cluster,
    up: &[usize],
    what: &str,
    is_done: impl AsyncFn(&Cluster) -> bool,
) {
    let deadline = Instant::now() + Duration::from_secs(900);
    while !is_done(cluster).await {
        for node in up {
            assert!(cluster.is_running(*node), "{}", cluster.log(*node));
        }
        assert!(Instant::now() < deadline, "gave up waiting for {what}");
        sleep(Duration::from_millis(200)).await;
    }
}

/// Writes 30 MB for the readers, and other keys up to nine tenths of the quota. History takes the rest.
async fn fill(port: u16, quota: u64) {
    let (mut kv, value) = (kv(port), Bytes::from(vec![1; 100_000]));
    for key in 0..quota * 9 / 10 / 100_400 {
        let prefix = if key < 300 { "read" } else { "rest" };
        let put = put(format!("{prefix}/{key}"), &value);
        kv.put(put).await.unwrap();
    }
}

/// Starts a server, and waits until it has applied what a running one has now.
async fn catches_up(cluster: &mut Cluster, node: usize, with: usize) {
    let name = "conclave_applied_index";
    let goal = Some(cluster.metric(with, name).await);
    cluster.spawn(node);
    let has_applied = async |it: &Cluster| it.try_metric(node, name).await >= goal;
    until(cluster, &[node, with], "a member to catch up", has_applied).await;
}

fn quota() -> u64 {
    env::var("CONCLAVE_MEMORY_QUOTA_MIB").map_or(64, |it| it.parse().unwrap()) * MIB
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(target_os = "linux")]
#[ignore = ".ci/run memory"]
async fn members_stay_within_the_formula_under_all_loads_at_once() {
    let quota = quota();
    let limit = formula(quota, CONNECTIONS);
    // Less than the formula: holding the log would exceed it, and so would two states in the soak.
    let without_clients = quota * 5 / 4 + 240 * MIB;
    let flags = vec![
        format!("--quota-backend-bytes={quota}"),
        format!("--log-retention-bytes={}", formula(quota, 0)),
        // Other tests compete for the CPU.
        "--election-timeout=5000".to_owned(),
    ];
    let (mut cluster, is_capped) = start("memory", 3, limit, flags);
    if !is_capped {
        conclave_testkit::skip("permission to create a memory cgroup; only peaks are checked");
    }
    let leader = cluster.leader().await;
    let (away, other) = ((leader + 1) % 3, (leader + 2) % 3);
    ready(cluster.ports(leader).0).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let held = session.lock("held").await.unwrap();
    let term = cluster.metric(leader, "conclave_term").await;

    // Away for more than the log cache: the member catches up from the leader's disk.
    cluster.kill(away);
    fill(cluster.ports(leader).0, quota).await;
    assert!(cluster.metric(leader, "conclave_log_cache_bytes").await < quota / 2);
    catches_up(&mut cluster, away, leader).await;
    assert!(!cluster.log(away).contains("installing a checkpoint"));
    check_peak(&mut cluster, away, without_clients);

    let mut loads = Loads::default();
    loads.start(cluster.ports(leader).0);
    let outlived = time::Instant::now() + TTL;
    let jobs = "bench queue --clients 2 --size 500000 --seconds 3600".split(' ');
    let _jobs = cluster.begin(jobs);

    // Away until the log is given up.
    cluster.kill(away);
    let last = cluster.metric(leader, "conclave_last_index").await;
    let up = [leader, other];
    let is_compacted = async |it: &Cluster| up.iter().all(|node| it.compacted(*node) > last);
    until(&mut cluster, &up, "compaction", is_compacted).await;
    let has_read = async |_: &Cluster| loads.reads.load(Ordering::Relaxed) > 0;
    until(&mut cluster, &up, "a large read", has_read).await;
    // A leader hands over if other tests slow its disk down, but it must not lose an election.
    let last_term = cluster.metric(leader, "conclave_term").await;
    let logs = up.map(|node| cluster.log(node)).concat();
    let transfers = logs.matches("disk is slow; transferring").count() as u64;
    assert!(last_term <= term + transfers, "{last_term} terms");
    check_peak(&mut cluster, other, formula(quota, 0));
    // Renewals get through. The outage that follows may last longer than the session.
    sleep_until(outlived).await;
    assert!(client.check("held", held.token()).await.unwrap());

    // A restart does not load the retained log.
    cluster.kill(other);
    catches_up(&mut cluster, other, leader).await;
    check_peak(&mut cluster, other, without_clients);

    // The absent member replaces its full state with a checkpoint.
    catches_up(&mut cluster, away, leader).await;
    assert!(cluster.log(away).contains("installing a checkpoint"));
    check_peak(&mut cluster, away, without_clients);
    for node in up {
        check_peak(&mut cluster, node, limit);
        assert!(!cluster.log(node).contains("the memory limit is below"));
    }
}

#[tokio::test]
#[cfg(target_os = "linux")]
#[ignore = ".ci/run memory"]
async fn a_member_stays_within_the_formula_while_one_command_deletes_all_keys() {
    let quota = quota();
    let keys = quota * 9 / 10 / 400;
    // The other loads are absent, so they get no share. Neither does the memory that was freed in
    // the last second, whose amount depends on the machine's speed. The constant is for the
    // program itself, which is large in a test build.
    let limit = 2 * quota + 48 * MIB + keys * 1_024;
    let variables = &[("MIMALLOC_PURGE_DELAY", "0")];
    let flags = vec![
        format!("--quota-backend-bytes={quota}"),
        "--max-txn-ops=4000".to_owned(),
    ];
    let (mut cluster, _) = start_with("large-delete", 1, limit, flags, variables);
    let port = cluster.ports(0).0;
    ready(port).await;
    let deleted = loads::fill_and_delete(port, keys).await;
    assert_eq!(deleted, keys);
    check_peak(&mut cluster, 0, limit);
}

#[tokio::test]
#[cfg(target_os = "linux")]
#[ignore = ".ci/run memory"]
async fn loading_a_backlog_takes_little_more_memory_than_keeping_it() {
    // Freed memory returns at once, so that what is resident is what the member needs.
    let variables = &[("MIMALLOC_PURGE_DELAY", "0")];
    let (mut cluster, _) = start_with("start-peak", 1, 1_024 * MIB, Vec::new(), variables);
    let port = cluster.ports(0).0;
    ready(port).await;
    backlogs::put_plain(port, 400).await;
    // This writes a checkpoint, from which the member then starts.
    let mut maintenance = MaintenanceClient::new(backlogs::connect(port));
    maintenance.defragment(DefragmentRequest {}).await.unwrap();
    cluster.kill(0);
    cluster.spawn(0);
    ready(port).await;
    let needed = memory(&cluster, 0, "VmRSS:");
    check_peak(&mut cluster, 0, needed + needed / 8);
}

/// A single member under the formula's limit.
async fn start_alone(name: &str, connections: u64) -> (Cluster, u16, u64) {
    let limit = formula(quota(), connections);
    let flags = vec![format!("--quota-backend-bytes={}", quota())];
    let (cluster, _) = start(name, 1, limit, flags);
    let port = cluster.ports(0).0;
    ready(port).await;
    (cluster, port, limit)
}

async fn assert_a_lock_is_granted(cluster: &Cluster) {
    let ended = cluster.run(["lock", "other-team", "--", "true"]).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(cluster.metric(0, "conclave_alarm_nospace").await, 0);
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn queues_of_one_job_stay_within_the_formula_and_the_metrics_count_them_all() {
    let (mut cluster, port, limit) = start_alone("one-job-queues", 2).await;
    backlogs::fill(port, |number| (format!("inbox/{number}"), "g".to_owned())).await;
    assert_a_lock_is_granted(&cluster).await;
    check_peak(&mut cluster, 0, limit.min(quota() * 3 / 2 + 128 * MIB));
    let others = r#"conclave_queue_jobs{queue="_conclave/other",status="ready"}"#;
    // They were enqueued in batches of 250, and 50 are named.
    assert_eq!(cluster.metric(0, others).await % 250, 200);
}

#[tokio::test]
#[cfg(target_os = "linux")]
#[ignore = ".ci/run memory"]
async fn failed_jobs_in_groups_of_one_stay_within_the_formula_and_block_nothing() {
    let (mut cluster, port, limit) = start_alone("one-job-groups", 2).await;
    backlogs::fill(port, |number| ("mail".to_owned(), number.to_string())).await;
    backlogs::fail_all(port, "mail").await;
    assert_a_lock_is_granted(&cluster).await;
    assert_eq!(cluster.run(["queue", "put", "small", "x"]).await.code, 0);
    check_peak(&mut cluster, 0, limit.min(quota() * 3 / 2 + 128 * MIB));
    assert_eq!(cluster.metric(0, "conclave_space_short").await, 1);
    let is_logged = async || {
        cluster
            .log(0)
            .contains(r#"largest_queue="mail""#)
            .then_some(())
    };
    eventually("a warning", is_logged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(target_os = "linux")]
#[ignore = ".ci/run memory"]
async fn sixty_thousand_waiting_calls_stay_within_the_formula_at_the_quota() {
    // The manual counts 64 waiting calls as a connection. Without other loads, a tenth suffices.
    let connections = WAITING_SESSIONS * WAITS_PER_SESSION / 64 / 10;
    let (mut cluster, port, limit) = start_alone("waiters", connections).await;
    let mut calls = Vec::new();
    for session in 0..WAITING_SESSIONS {
        calls.push(backlogs::wait(port, format!("idle-{session}")).await);
        let name =
            format!(r#"conclave_queue_waiting{{queue="idle-{session}"}} {WAITS_PER_SESSION}"#);
        let all_wait = async |_: &Cluster| {
            let page = task::spawn_blocking(move || http_get(port, "/metrics"));
            page.await.unwrap().is_some_and(|it| it.contains(&name))
        };
        until(&mut cluster, &[0], "the calls to wait", all_wait).await;
    }
    backlogs::fill(port, |number| (format!("inbox/{number}"), "g".to_owned())).await;
    assert_a_lock_is_granted(&cluster).await;
    check_peak(&mut cluster, 0, limit);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(target_os = "linux")]
#[ignore = ".ci/run memory"]
async fn waiting_grpc_calls_beyond_their_share_are_rejected_and_leave_room_for_locks() {
    let (mut cluster, port, limit) = start_alone("grpc-waiters", 3).await;
    let share = (64 * MIB + quota()) / (16 << 10);
    let (rejection, _open) = backlogs::wait_until_rejected(port, share + 100).await;
    assert!(
        rejection.message().contains("too many requests"),
        "{rejection}"
    );
    let lock = LockRequest {
        name: "other-team".into(),
        lease: 0,
    };
    LockClient::new(backlogs::connect(port))
        .lock(lock)
        .await
        .unwrap();
    backlogs::fill(port, |number| (format!("inbox/{number}"), "g".to_owned())).await;
    check_peak(&mut cluster, 0, limit);
    assert_eq!(cluster.log(0).matches("too many are waiting").count(), 1);
    assert!(
        cluster
            .metric(0, "conclave_waiting_call_rejections_total")
            .await
            > 0
    );
}

#[tokio::test]
async fn a_server_warns_if_its_memory_limit_is_below_the_formula() {
    let flags = vec![format!("--quota-backend-bytes={}", 128 * MIB)];
    let (cluster, is_capped) = start("low-limit", 1, 500 * MIB, flags);
    if !is_capped {
        return conclave_testkit::skip("permission to create a memory cgroup");
    }
    ready(cluster.ports(0).0).await;
    let log = cluster.log(0);
    assert!(log.contains("limit_mib=500 needed_mib=512"), "{log}");
}
