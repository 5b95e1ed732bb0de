//! Black-box tests: real clients use server processes of the built binary, with real disks and
//! sockets. The harness controls everything between them.
//!
//! In reading order: [`cluster`] runs the processes, [`endpoints`] connects clients, [`proxy`]
//! carries all connections, [`shim`] injects disk and clock faults, and [`nemesis`] chooses the
//! faults, including changes of [`members`]. [`client`] uses locks and keys, and [`store`] is the
//! resource that the locks protect. [`crew`] enqueues jobs and spawns [`worker`] processes.
//! [`bank`] audits their transfers. [`history`] records events, and [`world`] feeds the checkers.
//! [`holders`] checks shared locks, [`generations`] barriers, and [`ordered`] the order of jobs.
//! [`succession`] checks priorities and transfers, and [`slots`] serves and checks slots.
//! [`backlog`] keeps large jobs waiting, [`bodies`] verifies them, and [`packs`] damages their files.
//! [`disasters`] is a separate run with lost disks and restores, which [`ledger`] checks. So is
//! [`formation`], whose servers look after their own membership, and [`machines`], which also gives
//! each its own network, DNS records and mounts.
//!
//! A run has the same phases as in the simulator: faults, recovery within a deadline, and a drain
//! after which nothing may be left over. The simulator's checkers then check the history. A lock is
//! checked as a register that holds its holder's token.
//!
//! The seed determines faults and client operations, but not thread scheduling, so a run is not
//! exactly reproducible. To analyse a violation, start with the history and the server logs.

mod backlog;
mod bank;
mod bodies;
mod client;
mod cluster;
mod crew;
mod disasters;
mod endpoints;
mod formation;
mod generations;
mod history;
mod holders;
mod ledger;
mod machines;
mod members;
mod nemesis;
mod ordered;
mod packs;
mod proxy;
mod slots;
mod sockets;
mod store;
mod succession;
pub(crate) mod worker;
mod world;

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use conclave_client::Client;
use conclave_testkit::shim;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use self::{
    client::{Caller, EXTRA, leading, sharing::REQUIRED},
    cluster::{Cluster, name},
    history::History,
    nemesis::{Fault, Plan, Tally},
    world::World,
};
use crate::{
    checkers::{STAYS_UP, Verdict, Violation, broken},
    output::{say, warn},
    rng::Rng,
};

pub(crate) const HELP: &str = "\
Runs three or five server processes of the built binary. All peer and client
connections go through proxies that delay, hold or drop data, in one direction or
both, and close connections. A preloaded library injects slow or failed syncs, full
disks, wall-clock steps and clock drift (by default up to 5 %). Servers are killed,
paused and restarted: one, the leader, or all. When all are killed, they also lose the
files with job bodies that they had not synced, as in a power cut. One server at a time
has those files damaged, and must repair them. Without the C compiler `cc`, the run
skips disk and clock faults and reports that.

After the faults, every client must be served within 20 s and nothing may be left
over. Then the history is checked: locks and sessions are linearizable, a lock has one
holder at a time, tokens increase, and the protected store has lost no writes;
timestamps are unique and increase in real time. Workers on two job queues are also
killed and paused: each job is finished once, by a valid claim, atomically with its
follow-up job. Two more queues check halted and concurrent groups, batches and
replacements. Another holds a backlog of large jobs, none of which may be lost, and
bodies must arrive intact. Workers also run bank transactions, whose total must stay
constant.
Further clients take shared locks, semaphores and sets of locks, against etcd clients,
and wait at barriers: a writer holds alone, permits stay within their limit, no request
overtakes an earlier one, and no barrier opens early. Candidates with priorities contend
with an etcd client while an operator transfers the leadership, and members share slots:
each has one leader, nobody is forced out early, and the shares become even.

The run's directory contains history.edn (in Jepsen's format), the server logs and,
after a violation, the server data. The seed determines faults and client operations,
but not their timing.

Examples:
  conclave-jepsen real --minutes 5
  conclave-jepsen real --minutes 120 --nodes 5 --dir /tmp/long
  conclave-jepsen real --minutes 1 --seed 7 --binary target/release/conclave
  conclave-jepsen real --minutes 1 --faults kill,pause-leader,split
  conclave-jepsen real --minutes 5 --secure
  conclave-jepsen real --minutes 60 --nodes 5 --members
  conclave-jepsen real --minutes 10 --nodes 5 --disasters
  conclave-jepsen real --minutes 10 --nodes 5 --formation
  conclave-jepsen real --minutes 10 --machines
  conclave-jepsen real --minutes 2 --drift 900   (positive control: must find a violation)

Exit codes:
  0 no violation   1 violation   2 usage
  3 the harness failed, a fault or operation never took effect, or a search hit its
    step limit";

/// The deadline for serving every client after the last fault. Longer than in the simulator, since
/// servers restart first and the machine may be shared.
const RECOVERY: Duration = Duration::from_secs(20);
/// Timeout for the first election, and for each condition at the end.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Polling interval for these conditions.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between progress messages.
const PROGRESS: Duration = Duration::from_secs(60);

/// Options of the `real` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Duration of the fault phase, excluding recovery and checks. If it is too short for all kinds
    /// of faults, the exit code is 3.
    #[arg(long, default_value_t = 5.0, value_parser = minutes)]
    minutes: f64,
    /// Number of servers.
    #[arg(long, default_value_t = 3, value_parser = nodes)]
    nodes: usize,
    /// Inject only these faults, named as in the summary of a run.
    #[arg(long, value_delimiter = ',', value_name = "A,B,C")]
    faults: Vec<Fault>,
    /// Maximum drift of the servers' clocks, in percent. Sessions are safe up to 5; far beyond
    /// that, the checkers must find violations.
    #[arg(long, default_value_t = 5, value_name = "PERCENT", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    drift: u16,
    /// Number of clients, besides the 24 for shared locks, barriers, the election and slots.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(8..=1_000))]
    clients: u16,
    /// Number of locks that the clients contend for at a time.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    locks: u16,
    /// Number of job workers. Each is a process that is killed or paused every few seconds.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(0..=1_000))]
    workers: u16,
    /// Enable TLS and authentication.
    #[arg(long)]
    secure: bool,
    /// Also remove, add and replace members; the cluster size varies between one and --nodes.
    #[arg(long)]
    members: bool,
    /// Instead of the usual faults and clients, test lost disks, restores and forced clusters, with
    /// old members that come back. Runs each kind at least once.
    #[arg(long, conflicts_with_all = ["secure", "members", "faults"])]
    disasters: bool,
    /// Instead of the usual faults and clients, start the servers with `serve --members`, and wipe,
    /// add, remove and cut off any of them at any time.
    #[arg(long, conflicts_with_all = ["secure", "members", "faults", "disasters"])]
    formation: bool,
    /// Instead of the usual faults and clients, run servers with `serve --members` on separate
    /// machines, whose disks are cloned, reverted and mounted late, and whose DNS records are wrong.
    /// Runs each kind at least once. Needs user namespaces, iproute2 and util-linux.
    #[arg(long, conflicts_with_all = ["secure", "members", "faults", "disasters", "formation"])]
    machines: bool,
    /// Seed for faults and clients; by default derived from the current time.
    #[arg(long)]
    seed: Option<u64>,
    /// Server binary; by default built with cargo.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Output directory; by default a new one in the temporary directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

fn nodes(text: &str) -> Result<usize, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("must be 3 or 5".to_owned()),
    }
}

fn minutes(text: &str) -> Result<f64, String> {
    let minutes: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if minutes > 0.0 && minutes <= 10_000.0 {
        Ok(minutes)
    } else {
        Err("must be greater than 0 and at most 10000".to_owned())
    }
}

#[derive(Debug)]
struct Report {
    tally: Tally,
    violation: Option<Violation>,
    undecided: Vec<u64>,
}

/// Runs the `real` command.
pub(crate) fn run(options: &Options) -> ExitCode {
    let seed = options.seed.unwrap_or_else(seed_from_clock);
    match prepare_and_run(options, seed) {
        Ok(code) => code,
        Err(error) => {
            say(&format!("the harness failed: {error}\n"));
            ExitCode::from(3)
        }
    }
}

fn prepare_and_run(options: &Options, seed: u64) -> io::Result<ExitCode> {
    let directory = options
        .dir
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("conclave-real-{seed}")));
    if directory.exists() {
        let what = format!("{} already exists", directory.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, what));
    }
    fs::create_dir_all(&directory)?;
    let directory = directory.canonicalize()?;
    let binary = match &options.binary {
        Some(path) => path.canonicalize()?,
        None => build()?,
    };
    say(&format!("seed={seed} directory={}\n", directory.display()));
    let length = Duration::from_secs_f64(options.minutes * 60.0);
    if options.machines {
        return machines::run(&binary, &directory, options.nodes, Rng::new(seed), length);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let history = History::create(&directory.join("history.edn"))?;
    runtime.block_on(async {
        let library = shim::compile(&directory);
        let library = library
            .inspect_err(|why| say(&format!("SKIPPED: disk and clock faults: {why}\n")))
            .ok();
        let make = || endpoints::make_certificates(&binary, &directory);
        let certificates = options.secure.then(make).transpose()?;
        let library = library.as_deref();
        let mut cluster =
            Cluster::new(binary, &directory, options.nodes, library, certificates).await?;
        if options.disasters || options.formation {
            // These runs write few entries.
            cluster.checkpoint_every = 40;
            return if options.formation {
                formation::run(cluster, Rng::new(seed), length).await
            } else {
                disasters::run(cluster, Rng::new(seed), length).await
            };
        }
        let locks = u64::from(options.locks);
        let world = Arc::new(World::new(history, cluster.endpoints(), locks));
        let report = run_phases(options, seed, &mut cluster, &world).await?;
        if report.violation.is_none() {
            cluster.delete_all_data()?;
        }
        Ok(conclude(options, seed, &directory, &world, &report))
    })
}

/// Runs all phases.
async fn run_phases(
    options: &Options,
    seed: u64,
    cluster: &mut Cluster,
    world: &Arc<World>,
) -> io::Result<Report> {
    let mut rng = Rng::new(seed);
    first_start(cluster).await?;
    let secured = world.endpoints.add_users().await;
    secured.map_err(io::Error::other)?;
    let clients = usize::from(options.clients) + EXTRA;
    let mut callers = JoinSet::new();
    for index in 0..clients {
        let rng = Rng::new(rng.next());
        let caller = Caller::new(world, index, clients, rng).map_err(io::Error::other)?;
        callers.spawn(caller.work());
    }
    let mut crew = crew::spawn_all(world, options.workers, &mut rng)?;
    let mut members = slots::spawn_all(world, &mut rng);
    members.spawn(backlog::run(Arc::clone(world), Rng::new(rng.next())));
    let progress = tokio::spawn(report_progress(Arc::clone(world)));
    let plan = Plan {
        members: options.members,
        only: options.faults.clone(),
        length: Duration::from_secs_f64(options.minutes * 60.0),
        drift_ppm: u64::from(options.drift) * 10_000,
    };
    let tally = nemesis::inject_faults(cluster, world, &mut rng, &plan).await?;
    nemesis::heal(cluster)?;
    world.history.fault("heal", "nil");
    world.healed();
    if !world.is_broken() {
        recover(cluster, world, [&mut callers, &mut members], &mut crew).await?;
    }
    callers.shutdown().await;
    members.shutdown().await;
    crew.shutdown().await;
    progress.abort();
    world.history.close()?;
    let (violation, undecided) = world.conclude();
    Ok(Report {
        tally,
        violation,
        undecided,
    })
}

/// Checks that, after the faults, every client is served and nothing is left over.
async fn recover(
    cluster: &mut Cluster,
    world: &World,
    [callers, members]: [&mut JoinSet<()>; 2],
    crew: &mut JoinSet<()>,
) -> io::Result<()> {
    let (clients, within_us) = (callers.len(), RECOVERY.as_micros());
    let within_us = u64::try_from(within_us).expect("fits in u64");
    let recovered = until(RECOVERY, async || world.recovered(clients, within_us)).await;
    world.note(recovered);
    let client = world.endpoints.client().map_err(io::Error::other)?;
    world.note(until(WAIT_TIMEOUT, async || slots::are_even(&client).await).await);
    // Faults leave little time for some operations.
    let began = Instant::now();
    while began.elapsed() < WAIT_TIMEOUT && !world.missing(&leading::REQUIRED).is_empty() {
        sleep(POLL_INTERVAL).await;
    }
    world.stop();
    let ended = async {
        while callers.join_next().await.is_some() {}
        while members.join_next().await.is_some() {}
    };
    if timeout(WAIT_TIMEOUT, ended).await.is_err() {
        world.note(broken("liveness", "a client did not finish".to_owned()));
    }
    world.note(crew::are_done(&client, WAIT_TIMEOUT).await);
    // Without workers, there are no accounts.
    if !crew.is_empty() {
        world.note(until(WAIT_TIMEOUT, async || bank::is_whole(&client).await).await);
    }
    crew.shutdown().await;
    let drained = until(WAIT_TIMEOUT, async || {
        drained(cluster, &client, world).await
    })
    .await;
    world.note(drained);
    world.note(cluster.all_run());
    for node in cluster.members() {
        if !cluster.stop(node).await? {
            let what = format!("{} did not exit with 0 after SIGTERM", name(node));
            world.note(broken(STAYS_UP, what));
        }
    }
    Ok(())
}

async fn first_start(cluster: &mut Cluster) -> io::Result<()> {
    for node in 0..cluster.size() {
        cluster.start(node)?;
    }
    let observer = cluster.observer();
    let began = Instant::now();
    while observer.leader().await.is_none() {
        if began.elapsed() > WAIT_TIMEOUT {
            return Err(io::Error::other("no leader after the first start"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Polls `verdict` until it succeeds or the timeout expires, and returns the last result.
async fn until(time_limit: Duration, verdict: impl AsyncFn() -> Verdict) -> Verdict {
    let began = Instant::now();
    loop {
        let now = verdict().await;
        if now.is_ok() || began.elapsed() > time_limit {
            return now;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that no lock or slot is held, and that all servers have applied the same entries.
async fn drained(cluster: &Cluster, client: &Client, world: &World) -> Verdict {
    let (locks, slots) = match tokio::try_join!(client.locks(), client.all_slots()) {
        Ok(both) => both,
        Err(error) => return broken("liveness", format!("cannot list locks and slots: {error}")),
    };
    let locks = locks.into_iter().map(|it| it.name);
    let contenders = Vec::from_iter(locks.chain(slots.into_iter().map(|it| it.name)));
    let observer = cluster.observer();
    let mut applied = Vec::new();
    for node in cluster.members() {
        let status = observer.status(node).await;
        applied.push(status.map(|status| status.applied_index));
    }
    world.drained(&contenders, &applied)
}

async fn report_progress(world: Arc<World>) {
    let began = Instant::now();
    loop {
        sleep(PROGRESS).await;
        let (operations, unknown, _) = world.counts();
        let minutes = began.elapsed().as_secs() / 60;
        warn(&format!(
            "{minutes} min, {operations} operations, {unknown} unknown\n"
        ));
    }
}

fn conclude(
    options: &Options,
    seed: u64,
    directory: &Path,
    world: &World,
    report: &Report,
) -> ExitCode {
    let (operations, unknown, kinds) = world.counts();
    let faults = report.tally.counts();
    let faults: Vec<String> = faults
        .map(|(word, count)| format!("{word}={count}"))
        .collect();
    say(&format!(
        "faults {}\noperations {kinds}\n",
        faults.join(" ")
    ));
    let mut missing = report.tally.missing();
    let mut required = [&REQUIRED[..], &leading::REQUIRED].concat();
    required.extend([slots::HANDED_OVER, backlog::DELIVERED]);
    if options.workers > 0 {
        required.extend(ordered::REQUIRED);
        required.push(bank::COLLECTION);
        // Faults often interrupt one.
        required.extend((options.minutes >= 5.0).then_some(bank::BACKUP));
    }
    missing.extend(world.missing(&required));
    if let Some(violation) = &report.violation {
        say(&format!(
            "violation seed={seed} checker={} {}\nhistory, logs and data: {}\n",
            violation.checker,
            violation.what,
            directory.display()
        ));
    } else if !missing.is_empty() {
        say(&format!("never took effect: {}\n", missing.join(" ")));
    }
    if !report.undecided.is_empty() {
        say(&format!("undecided keys: {:?}\n", report.undecided));
    }
    say(&format!(
        "minutes={} ops={operations} faults={} unknown={unknown} violations={}\n",
        options.minutes,
        report.tally.total(),
        u8::from(report.violation.is_some())
    ));
    if report.violation.is_some() {
        ExitCode::from(1)
    } else if missing.is_empty() && report.undecided.is_empty() && report.tally.total() > 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(3)
    }
}

/// Builds the binary with the profile of this harness. Returns its path.
fn build() -> io::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let profile = own.parent().ok_or_else(|| io::Error::other("no parent"))?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    warn("building the binary, if it is not up to date\n");
    let mut command = Command::new(cargo);
    command
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .args(["build", "--quiet", "-p", "conclave", "--target-dir"])
        .arg(profile.join(".."))
        .stdin(Stdio::null());
    if !cfg!(debug_assertions) {
        command.arg("--release");
    }
    if command.status()?.success() {
        return Ok(profile.join("conclave"));
    }
    Err(io::Error::other("failed to build the binary"))
}

fn seed_from_clock() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}
