//! Runs simulator seeds on one or more threads, and reports the results.

use std::{
    cell::Cell,
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use conclave_core::log::LogEntry;

use crate::{
    checkers::STAYS_UP,
    output::{say, warn},
    plants,
    sim::{Outcome, Tally, World},
};

/// With this many seeds or more, every fault and operation must occur.
const COMPLETE_FROM_SEEDS: u64 = 20;
/// Interval between progress messages.
const PROGRESS: Duration = Duration::from_secs(10);

thread_local! {
    /// The seed that this thread simulates.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Options of the `sim` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of seeds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    pub(crate) start: u64,
    /// Simulated seconds per seed; the last 15 are for recovery.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(25..))]
    pub(crate) sim_seconds: u64,
    /// Number of threads.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) jobs: u64,
    /// Add users, change their permissions, and call without them.
    #[arg(long)]
    pub(crate) users: bool,
    /// Add, promote and remove members during the other faults.
    #[arg(long)]
    pub(crate) members: bool,
    /// Add clients of ordered queues.
    #[arg(long)]
    pub(crate) ordering: bool,
    /// Activate a planted bug; needs the feature `plants`.
    #[arg(long, value_name = "NAME")]
    pub(crate) plant: Option<String>,
    /// Print every event.
    #[arg(long)]
    pub(crate) trace: bool,
    /// Write the committed log of each seed to DIR/SEED.bin, as a golden log.
    #[arg(long, value_name = "DIR")]
    pub(crate) record: Option<PathBuf>,
}

#[derive(Debug, Default)]
struct Report {
    seeds: u64,
    violations: u64,
    tally: Tally,
}

/// Runs the `sim` command.
pub(crate) fn run(options: &Options) -> ExitCode {
    if let Some(name) = &options.plant
        && let Err(problem) = plants::plant(name)
    {
        say(&format!("{problem}\n"));
        return ExitCode::from(2);
    }
    report_panics(options.clone());
    let started = Instant::now();
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let report = Mutex::new(Report::default());
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.min(options.seeds) {
            scope.spawn(|| simulate(options, &next, &stop, &report));
        }
        scope.spawn(|| report_progress(options, &stop, &report, started));
    });
    let report = report.into_inner().unwrap_or_else(PoisonError::into_inner);
    conclude(options, &report, started)
}

fn simulate(options: &Options, next: &AtomicU64, stop: &AtomicBool, report: &Mutex<Report>) {
    while !stop.load(Ordering::Relaxed) {
        let place = next.fetch_add(1, Ordering::Relaxed);
        if place >= options.seeds {
            break;
        }
        let seed = options.start + place;
        SEED.set(Some(seed));
        let mut world = World::new(seed, options.sim_seconds, options.members, options.trace);
        if options.users {
            world = world.with_users();
        }
        if options.plant.as_deref().is_none_or(plants::needs_sharing) {
            world = world.with_sharing();
        }
        if options.ordering {
            world = world.with_ordering();
        }
        if options.record.is_some() {
            world = world.with_recording();
        }
        let outcome = world.run();
        SEED.set(None);
        if let Some((directory, log)) = options.record.as_ref().zip(outcome.log.as_ref())
            && let Err(error) = record(&directory.join(format!("{seed}.bin")), log)
        {
            say(&format!("{}: {error}\n", directory.display()));
            std::process::exit(2);
        }
        let mut report = report.lock().unwrap_or_else(PoisonError::into_inner);
        report.seeds += 1;
        report.tally.add(&outcome.tally);
        if !outcome.trace.is_empty() {
            say(&outcome.trace);
        }
        if outcome.violation.is_some() {
            report.violations += 1;
            stop.store(true, Ordering::Relaxed);
            say(&found(options, seed, &outcome));
        }
        if report.seeds == options.seeds {
            stop.store(true, Ordering::Relaxed);
        }
    }
}

/// Writes a log in the format of `primitives/tests/integration/replay.rs`.
fn record(path: &Path, log: &[LogEntry]) -> io::Result<()> {
    let mut bytes = Vec::new();
    for LogEntry { term, data, .. } in log {
        let length = u32::try_from(data.len()).map_err(io::Error::other)?;
        bytes.extend(term.to_le_bytes());
        bytes.extend(length.to_le_bytes());
        bytes.extend(data);
    }
    fs::write(path, bytes)
}

fn found(options: &Options, seed: u64, outcome: &Outcome) -> String {
    let violation = outcome
        .violation
        .as_ref()
        .expect("called only after a violation");
    let at_ms = outcome.violation_us / 1_000;
    format!(
        "violation seed={seed} checker={} at_ms={at_ms} {}\n{}",
        violation.checker,
        violation.what,
        replay(options, seed)
    )
}

fn replay(options: &Options, seed: u64) -> String {
    let plant = options
        .plant
        .as_ref()
        .map(|name| format!(" --plant {name}"))
        .unwrap_or_default();
    let members = if options.members { " --members" } else { "" };
    let ordering = if options.ordering { " --ordering" } else { "" };
    let users = if options.users { " --users" } else { "" };
    format!(
        "replay: cargo run --release -p conclave-jepsen -- sim --seeds 1 --start {seed} \
         --sim-seconds {}{plant}{users}{members}{ordering} --trace\n",
        options.sim_seconds
    )
}

/// Reports a panic in a node as a violation, and exits.
fn report_panics(options: Options) {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        usual(info);
        if let Some(seed) = SEED.get() {
            let what = info.to_string().replace('\n', " ");
            say(&format!(
                "violation seed={seed} checker={STAYS_UP} {what}\n{}",
                replay(&options, seed)
            ));
            std::process::exit(1);
        }
    }));
}

fn report_progress(options: &Options, stop: &AtomicBool, report: &Mutex<Report>, started: Instant) {
    let mut reported = started;
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(20));
        if reported.elapsed() >= PROGRESS {
            reported = Instant::now();
            let seeds = report.lock().unwrap_or_else(PoisonError::into_inner).seeds;
            let speed = speed(seeds * options.sim_seconds, options, started);
            warn(&format!("{seeds} of {} seeds, {speed}\n", options.seeds));
        }
    }
}

fn speed(sim_s: u64, options: &Options, started: Instant) -> String {
    let real_s = started.elapsed().as_secs_f64();
    let per_core = sim_s as f64 / real_s / options.jobs as f64;
    format!("{real_s:.0} s, {per_core:.0} simulated seconds per second per core")
}

/// Whether a run with these options includes this fault or operation.
fn can_occur(word: &str, options: &Options) -> bool {
    match word {
        "slow_leader_disk" => !options.members,
        _ if word.starts_with("member_") => options.members,
        _ if word.starts_with("users_") => options.users,
        _ => true,
    }
}

fn conclude(options: &Options, report: &Report, started: Instant) -> ExitCode {
    let sim_s = report.seeds * options.sim_seconds;
    warn(&format!("{}\n", speed(sim_s, options, started)));
    say(&format!("occurred{}\n", report.tally));
    let mut missing = report.tally.missing();
    missing.retain(|word| can_occur(word, options));
    let incomplete = options.seeds >= COMPLETE_FROM_SEEDS && !missing.is_empty();
    if incomplete && report.violations == 0 {
        say(&format!("never occurred: {}\n", missing.join(" ")));
    }
    say(&format!(
        "seeds={} sim_s={sim_s} ops={} faults={} violations={}\n",
        report.seeds,
        report.tally.operations(),
        report.tally.faults(),
        report.violations
    ));
    match (report.violations, incomplete) {
        (0, false) => ExitCode::SUCCESS,
        (0, true) => ExitCode::from(3),
        _ => ExitCode::from(1),
    }
}
