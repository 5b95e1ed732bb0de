//! Holds members to the formula on the sizing page.

mod cap;
mod loads;

use std::{
    env, fs,
    io::Write as _,
    process::Command,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::{task, time::sleep};

use self::{
    cap::Cap,
    loads::{CONNECTIONS, Loads, kv, put},
};
use crate::support::{Cluster, Directory, http_get, ready};

const MIB: u64 = 1 << 20;

fn formula(quota: u64, connections: u64) -> u64 {
    2 * quota + 256 * MIB + connections * (256 << 10)
}

/// Starts servers under a hard limit. Where the user may not set one, they run without.
fn start(name: &str, size: usize, limit: u64, flags: Vec<String>) -> (Cluster, bool) {
    let caps = (0..size).map(|node| Cap::new(&format!("{name}-{node}"), limit));
    let caps: Vec<_> = caps.collect::<Option<_>>().unwrap_or_default();
    let is_capped = !caps.is_empty();
    let program = match is_capped {
        true => Cap::program(),
        false => env!("CARGO_BIN_EXE_conclave").into(),
    };
    let environment = move |node: usize, command: &mut Command| {
        command.args(&flags);
        caps.get(node).inspect(|cap| cap.apply(command));
    };
    let programs = vec![program.as_path(); size];
    let cluster = Cluster::start_programs(Directory::new(name), &programs, Box::new(environment));
    (cluster, is_capped)
}

async fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let port = cluster.ports(node).0;
    let page = task::spawn_blocking(move || http_get(port, "/metrics"));
    let page = page.await.unwrap().unwrap_or_default();
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    page.lines().find_map(value).unwrap_or(0)
}

/// Checks that a server runs, and that its resident memory has never exceeded the limit.
fn check_peak(cluster: &mut Cluster, node: usize, limit: u64) {
    assert!(cluster.is_running(node), "{}", cluster.log(node));
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(node))).unwrap();
    let line = status.lines().find(|it| it.starts_with("VmHWM:")).unwrap();
    let peak = 1_024
        * line
            .split_whitespace()
            .nth(1)
            .unwrap()
            .parse::<u64>()
            .unwrap();
    let report = format!("n{node} peaked at {} of {} MiB", peak / MIB, limit / MIB);
    writeln!(std::io::stderr(), "{report}").unwrap();
    assert!(peak <= limit, "{report}");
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

async fn catches_up(cluster: &mut Cluster, away: usize, leader: usize) {
    let goal = metric(cluster, leader, "conclave_applied_index").await;
    cluster.spawn(away);
    let has_applied = async |it: &Cluster| metric(it, away, "conclave_applied_index").await > goal;
    until(cluster, &[0, 1, 2], "a member to catch up", has_applied).await;
}

/// `CONCLAVE_MEMORY_QUOTA_MIB` sets the quota.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(target_os = "linux")]
async fn members_stay_within_the_formula_under_all_loads_at_once() {
    let quota = env::var("CONCLAVE_MEMORY_QUOTA_MIB").map_or(64, |it| it.parse().unwrap()) * MIB;
    let limit = formula(quota, CONNECTIONS);
    let flags = vec![
        format!("--quota-backend-bytes={quota}"),
        format!("--log-retention-bytes={}", formula(quota, 0)),
        // Other tests compete for the CPU.
        "--election-timeout=5000".to_owned(),
    ];
    let (mut cluster, _) = start("memory", 3, limit, flags);
    let leader = cluster.leader().await;
    let (away, other) = ((leader + 1) % 3, (leader + 2) % 3);
    ready(cluster.ports(leader).0).await;
    let client = cluster.client();
    let session = cluster.session(&client, Duration::from_secs(60)).await;
    let held = session.lock("held").await.unwrap();
    let term = metric(&cluster, leader, "conclave_term").await;

    // Away for more than the log cache: the member catches up from the leader's disk.
    cluster.kill(away);
    fill(cluster.ports(leader).0, quota).await;
    assert!(metric(&cluster, leader, "conclave_log_cache_bytes").await < quota / 2);
    catches_up(&mut cluster, away, leader).await;
    assert!(!cluster.log(away).contains("installing a checkpoint"));
    check_peak(&mut cluster, away, limit);

    let mut loads = Loads::default();
    loads.start(cluster.ports(leader).0);
    let jobs = "bench queue --clients 2 --size 500000 --seconds 3600".split(' ');
    let _jobs = cluster.begin(jobs);

    // Away until the log is given up: the member replaces its full state with a checkpoint.
    cluster.kill(away);
    let last = metric(&cluster, leader, "conclave_last_index").await;
    let is_past = |line: &str| {
        let upto = line.split_once("compacted the log upto=");
        upto.is_some_and(|(_, it)| it.split(' ').next().unwrap().parse::<u64>().unwrap() > last)
    };
    let is_compacted = async |it: &Cluster| it.log(leader).lines().any(is_past);
    until(&mut cluster, &[leader, other], "compaction", is_compacted).await;
    catches_up(&mut cluster, away, leader).await;
    assert!(cluster.log(away).contains("installing a checkpoint"));

    let has_read = async |_: &Cluster| loads.reads.load(Ordering::Relaxed) > 0;
    until(&mut cluster, &[0, 1, 2], "a large read", has_read).await;
    for node in 0..3 {
        check_peak(&mut cluster, node, limit);
        assert!(!cluster.log(node).contains("the memory limit is below"));
    }
    assert_eq!(metric(&cluster, leader, "conclave_term").await, term);
    assert!(client.check("held", held.token()).await.unwrap());

    // A restart does not load the log either.
    cluster.kill(other);
    catches_up(&mut cluster, other, leader).await;
    check_peak(&mut cluster, other, limit);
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
