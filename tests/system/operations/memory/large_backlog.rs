//! Three members with 1 GiB of memory each hold a backlog of 50 KB jobs, restart, catch up and drain it.
//!
//! The test fails if a job is wrong, lost or out of order, a member dies or exceeds its memory, too
//! much is written or fetched, or the space does not return. Rates and times are only recorded, for
//! `bench/run backlog`.

use std::{
    env,
    fs::{self, File},
    io::Write as _,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use conclave_harness::{Cluster, Process, conclave_at};
use conclave_testkit::{http_get, in_repository, within};

use super::{MIB, check_peak, server, start, until};
use crate::support::members::make_leader;

/// Enqueues and drains the jobs, and checks their order and every byte.
const DRIVER: &str = "go-bench";
const JOB_BYTES: u64 = 50_000;
const DEAD_EVERY: u64 = 1_000;
const CAP: u64 = 1_024 * MIB;
const ALL: [usize; 3] = [0, 1, 2];
/// The driver itself fails after two minutes without progress.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(3_600);

struct Backlog {
    cluster: Cluster,
    jobs: u64,
    /// Each member's peak memory, over all its processes.
    peaks: [u64; 3],
}

/// Records lines of the form `CASE VALUE`.
#[expect(clippy::print_stdout, reason = "shown after a failure")]
fn record(lines: &str) {
    println!("{}", lines.trim_end());
    if let Some(path) = env::var_os("BENCH_FIGURES") {
        let mut figures = File::options()
            .create(true)
            .append(true)
            .open(path)
            .unwrap();
        for line in lines.lines() {
            writeln!(figures, "conclave {line}").unwrap();
        }
    }
}

fn record_mb(case: &str, node: usize, bytes: u64) {
    record(&format!("{case}-m{node} {:.2}", bytes as f64 / 1e6));
}

impl Backlog {
    /// With more checkpoints and a shorter log than by default, less traffic causes a checkpoint or a fetch.
    fn start(jobs: u64) -> Self {
        let mut flags = vec![
            format!("--quota-backend-bytes={}", 320 * MIB),
            format!("--queue-disk-bytes={}", 2 * jobs * JOB_BYTES + 1_024 * MIB),
            format!("--snapshot-count={}", jobs / 10),
            format!("--log-retention-bytes={}", 128 * MIB),
        ];
        // The benchmark is measured with the server's default.
        if env::var_os("BENCH_FIGURES").is_some() {
            flags.push(conclave_harness::QUICK_ELECTIONS[0].to_owned());
        }
        let (cluster, is_capped) = start("large-backlog", 3, CAP, flags);
        record(&format!("has-hard-cap {}", u8::from(is_capped)));
        let peaks = [0; 3];
        Self {
            cluster,
            jobs,
            peaks,
        }
    }

    /// A member is ready once it has applied all that was committed when it was asked.
    async fn await_ready(&mut self, node: usize) {
        let port = self.cluster.ports(node).0;
        within(Duration::from_secs(300), "a member that is ready", || {
            assert!(self.cluster.is_running(node), "{}", self.cluster.log(node));
            async move { http_get(port, "/readyz") }
        })
        .await;
    }

    /// The leader and a follower, once all members are ready.
    async fn roles(&mut self) -> (usize, usize) {
        for node in ALL {
            self.await_ready(node).await;
        }
        let leader = self.cluster.leader().await;
        (leader, (leader + 1) % 3)
    }

    /// Runs a program to its end, and returns its output.
    async fn run(&self, line: &[String]) -> String {
        let mut command = Command::new(&line[0]);
        let process = Process::start(self.cluster.directory(), command.args(&line[1..]));
        let ended = process.ended_within(DRIVER_TIMEOUT).await;
        assert_eq!(ended.code, 0, "{line:?}: {ended:?}");
        ended.stdout
    }

    /// The driver's command line for a step through this member.
    fn step(&self, node: usize, step: &str, options: &str) -> Vec<String> {
        let endpoint = &self.cluster.endpoints()[node];
        let line = format!("{DRIVER} backlog {step} conclave {endpoint} {options}");
        line.split(' ').map(str::to_owned).collect()
    }

    /// Runs a program while other clients time small calls, and records the figures of both.
    async fn timed(&self, label: &str, leader: usize, line: Vec<String>) {
        let script = in_repository("bench/python/beside.py");
        let endpoints = self.cluster.endpoints();
        let (leader, follower) = (&endpoints[leader], &endpoints[(leader + 1) % 3]);
        let beside = [
            "python3",
            "-B",
            script.to_str().unwrap(),
            label,
            leader,
            follower,
        ]
        .map(str::to_owned);
        record(&self.run(&[&beside[..], &line].concat()).await);
    }

    /// The bytes that each member's process has written, once it has applied all entries.
    async fn written(&mut self) -> [u64; 3] {
        self.roles().await;
        ALL.map(|node| {
            let counts = fs::read_to_string(format!("/proc/{}/io", self.cluster.pid(node)));
            number_after(&counts.unwrap(), "\nwrite_bytes: ")
        })
    }

    /// Enqueues jobs, and lets them stand until a checkpoint, which is when a backlog might be written
    /// again. The writes for the locks count too.
    async fn fill_and_stand(&mut self, jobs: u64) {
        let (leader, _) = self.roles().await;
        let empty = self.written().await;
        let fill = self.step(leader, "fill", &format!("-to {jobs}"));
        self.timed("fill", leader, fill).await;
        let filled = self.written().await;
        self.take_locks_until_a_checkpoint().await;
        let stood = self.written().await;
        for node in ALL {
            record_mb("standing-written-mb", node, stood[node] - filled[node]);
            let ratio = (stood[node] - empty[node]) as f64 / (jobs * JOB_BYTES) as f64;
            record(&format!("written-per-byte-m{node} {ratio:.2}"));
            assert!(ratio >= 1.0, "TMPDIR's file system does not count writes");
            assert!(ratio <= 2.35, "n{node} wrote {ratio} bytes per byte");
        }
    }

    async fn take_locks_until_a_checkpoint(&mut self) {
        let (leader, _) = self.roles().await;
        let checkpoints = |it: &Cluster| it.log(leader).matches("wrote a checkpoint").count();
        let before = checkpoints(&self.cluster);
        until(&mut self.cluster, &ALL, "a checkpoint", async |cluster| {
            let mut locks = conclave_at(&server());
            locks.args(["bench", "lock", "--seconds=3", "--output=json"]);
            locks.args(["--endpoints", &cluster.endpoints().join(",")]);
            let process = Process::start(cluster.directory(), &mut locks);
            let result = process.ended_within(Duration::from_secs(120)).await.json();
            assert!(
                result["errors"] == 0 && result["violations"] == 0,
                "{result}"
            );
            checkpoints(cluster) > before
        })
        .await;
    }

    fn note_peak(&mut self, node: usize) {
        self.peaks[node] = self.peaks[node].max(check_peak(&mut self.cluster, node, CAP));
    }

    fn crash(&mut self, node: usize) {
        self.note_peak(node);
        self.cluster.kill(node);
    }

    /// Starts a member, and records how long it takes to become ready.
    async fn restart(&mut self, node: usize, case: &str) {
        let began = Instant::now();
        self.cluster.spawn(node);
        self.await_ready(node).await;
        record(&format!("{case} {}", began.elapsed().as_millis()));
    }

    /// Enqueues the jobs from `first` on while a follower is down, and lets others pass through
    /// another queue until it needs a checkpoint.
    async fn catch_up(&mut self, leader: usize, follower: usize, first: u64) {
        self.crash(follower);
        let logged = ALL.map(|node| self.cluster.log(node).len());
        // The follower has no later entry.
        let last = self.cluster.metric(leader, "conclave_last_index").await;
        let missed = format!("-from {first} -to {}", self.jobs);
        self.run(&self.step(leader, "fill", &missed)).await;
        let mut rounds = 0..20;
        while self.cluster.compacted(leader) <= last {
            assert!(rounds.next().is_some(), "the leader retains 1 GB of log");
            for step in ["fill", "drain"] {
                let passing = self.step(leader, step, "-queue passing -to 1000");
                self.run(&passing).await;
            }
        }
        self.restart(follower, "catch-up-ms").await;

        let since_crash = |node: usize| self.cluster.log(node).split_off(logged[node]);
        assert!(since_crash(leader).contains("a member will need a checkpoint"));
        let log = since_crash(follower);
        let received = Vec::from_iter(log.split("received a checkpoint").skip(1));
        assert!(!received.is_empty(), "{log}");
        let fetched: u64 = received
            .iter()
            .map(|it| number_after(it, "job_bytes="))
            .sum();
        let percent = 100.0 * fetched as f64 / (self.jobs * JOB_BYTES) as f64;
        record(&format!("fetched-percent {percent:.2}"));
        // It may also fetch the bodies that it had only in its log, which are at most a pack's worth.
        let missed = (self.jobs - first) * JOB_BYTES;
        assert!(
            fetched <= 3 * missed / 2 + 10 * MIB,
            "{fetched} for {missed}"
        );
    }

    /// Drains the queue through this member, which must deliver every body from its own files.
    async fn drain(&mut self, node: usize) {
        // Jobs that finished after the checkpoint are not fetched, and count as missing for a moment.
        within(Duration::from_secs(60), "all bodies", || async {
            let missing = self.cluster.metric(node, "conclave_job_bodies_missing");
            (missing.await == 0).then_some(())
        })
        .await;
        make_leader(&self.cluster, node).await;
        let options = format!("-to {} -dead-every {DEAD_EVERY}", self.jobs);
        self.timed("drain", node, self.step(node, "drain", &options))
            .await;
        self.roles().await;
        self.await_space().await;
        self.run(&self.step(node, "dead", &options)).await;
    }

    /// Files may take twice the size of the live bodies.
    async fn await_space(&self) {
        let most = 2 * (self.jobs / DEAD_EVERY + 1) * JOB_BYTES + MIB;
        for node in ALL {
            let bytes = within(Duration::from_secs(180), "smaller packs", || async {
                let packs = fs::read_dir(self.cluster.data_dir(node).join("payloads")).unwrap();
                // Files vanish while they are counted.
                let sizes = packs.map(|it| Some(it.ok()?.metadata().ok()?.len()));
                sizes.sum::<Option<u64>>().filter(|bytes| *bytes <= most)
            });
            record_mb("drained-files-mb", node, bytes.await);
        }
    }
}

/// After a failure, the directory stays for its logs. The data is too large to keep.
impl Drop for Backlog {
    #[expect(clippy::print_stdout, reason = "the benchmark deletes the logs")]
    fn drop(&mut self) {
        for node in ALL.into_iter().filter(|_| thread::panicking()) {
            let (log, runs) = (self.cluster.log(node), self.cluster.is_running(node));
            let lines = Vec::from_iter(log.lines());
            let last = lines[lines.len().saturating_sub(8)..].join("\n");
            println!("n{node} (still running: {runs}) last logged:\n{last}");
            if runs {
                self.cluster.kill(node);
            }
            fs::remove_dir_all(self.cluster.data_dir(node)).ok();
        }
    }
}

fn number_after(text: &str, label: &str) -> u64 {
    let (_, rest) = text.split_once(label).expect(label);
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// By default with 1 GB on each member, which needs 6 GB of disk in `TMPDIR`.
#[tokio::test]
#[ignore = ".ci/run backlog"]
async fn a_backlog_far_larger_than_memory_survives_restarts_and_drains_in_order() {
    if conclave_testkit::lacks(DRIVER) {
        return;
    }
    let jobs = env::var("CONCLAVE_BACKLOG_JOBS").map_or(20_000, |it| it.parse().unwrap());
    let mut backlog = Backlog::start(jobs);
    let (leader, _) = backlog.roles().await;
    let idle = ["sleep", "3"].map(str::to_owned).to_vec();
    backlog.timed("idle", leader, idle).await;
    // The last 1% is enqueued while a member is down.
    let early = jobs - jobs / 100;
    backlog.fill_and_stand(early).await;

    let (leader, follower) = backlog.roles().await;
    backlog.crash(follower);
    backlog.restart(follower, "restart-ms").await;
    backlog.catch_up(leader, follower, early).await;
    backlog.drain(follower).await;
    for node in ALL {
        backlog.note_peak(node);
        record(&format!("peak-mib-m{node} {}", backlog.peaks[node] / MIB));
    }
}
