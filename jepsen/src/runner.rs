//! Runs simulator seeds on one or more threads, and reports the results.

use std::{
    cell::Cell,
    fs, io, iter,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use conclave_core::{
    apply_version::{APPLY_VERSION_LATEST, APPLY_VERSION_SERVED_MIN},
    log::LogEntry,
};

use crate::{
    checkers::STAYS_UP,
    output::{say, warn},
    plants,
    sim::{Mix, Outcome, Tally, Workload, World, formation},
};

/// With this many seeds or more, every fault and operation must occur.
const COMPLETE_FROM_SEEDS: u64 = 500;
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
    /// Start seeds for this many seconds of real time, instead of a number of them.
    #[arg(long, value_name = "SECONDS", conflicts_with = "seeds", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) real_seconds: Option<u64>,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    pub(crate) start: u64,
    /// Simulated seconds per seed; the last 15 are for recovery.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(25..))]
    pub(crate) sim_seconds: u64,
    /// Number of threads.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) jobs: u64,
    /// Run these workloads in every seed, in addition to those that it draws.
    #[arg(long, value_name = "WORKLOAD", value_delimiter = ',')]
    pub(crate) with: Vec<Workload>,
    #[arg(long, hide = true)]
    users: bool,
    #[arg(long, hide = true)]
    members: bool,
    #[arg(long, hide = true)]
    ordering: bool,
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

impl Options {
    /// The workloads of `--with`, and of its three older spellings.
    fn required(&self) -> Mix {
        let flags = [
            self.users.then_some(Workload::Users),
            self.members.then_some(Workload::Members),
            self.ordering.then_some(Workload::Ordering),
        ];
        let with = self.with.iter().copied();
        with.chain(flags.into_iter().flatten()).collect()
    }

    /// Whether to start another seed after `seeds` have started.
    fn wants_more(&self, seeds: u64, started: Instant) -> bool {
        match self.real_seconds {
            Some(seconds) => started.elapsed() < Duration::from_secs(seconds),
            None => seeds < self.seeds,
        }
    }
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
    let (next, (sender, outcomes)) = (Arc::new(AtomicU64::new(0)), mpsc::channel());
    // The threads are not joined, so that a violation ends the run at once.
    for _ in 0..options.jobs {
        let (options, next, sender) = (options.clone(), Arc::clone(&next), sender.clone());
        thread::spawn(move || {
            let places = iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            let places = places.take_while(|place| options.wants_more(*place, started));
            let mut seeds = places.map(|place| options.start.wrapping_add(place));
            seeds.try_for_each(|seed| sender.send((seed, simulate(&options, seed))).ok())
        });
    }
    drop(sender);
    let (mut report, mut reported) = (Report::default(), started);
    for (seed, outcome) in outcomes {
        report.seeds += 1;
        report.tally.add(&outcome.tally);
        say(&outcome.trace);
        if outcome.violation.is_some() {
            report.violations += 1;
            say(&found(options, seed, &outcome));
            break;
        }
        if reported.elapsed() >= PROGRESS {
            reported = Instant::now();
            let speed = speed(report.seeds * options.sim_seconds, options, started);
            warn(&format!("{} seeds, {speed}\n", report.seeds));
        }
    }
    conclude(options, &report, started)
}

fn simulate(options: &Options, seed: u64) -> Outcome {
    SEED.set(Some(seed));
    let mut world = World::new(seed, options.sim_seconds, options.required(), options.trace);
    if options.record.is_some() {
        world = world.with_recording();
    }
    let mut outcome = world.run();
    outcome.violation = outcome.violation.or_else(|| formation::run(seed).err());
    SEED.set(None);
    if let Some((directory, log)) = options.record.as_ref().zip(outcome.log.as_ref())
        && let Err(error) = record(&directory.join(format!("{seed}.bin")), log)
    {
        say(&format!("{}: {error}\n", directory.display()));
        std::process::exit(2);
    }
    outcome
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

/// The command that repeats a seed.
fn replay(options: &Options, seed: u64) -> String {
    let (features, plant) = match &options.plant {
        Some(name) => (
            " --features conclave-jepsen/plants",
            format!(" --plant {name}"),
        ),
        None => ("", String::new()),
    };
    let required = options.required().workloads();
    let with = String::from_iter(required.map(|it| format!(" --with {it:?}").to_lowercase()));
    format!(
        "replay: cargo run -p conclave-jepsen{features} -- sim --seeds 1 --start {seed} \
         --sim-seconds {}{plant}{with} --trace\n",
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

fn speed(sim_s: u64, options: &Options, started: Instant) -> String {
    let real_s = started.elapsed().as_secs_f64();
    let per_core = sim_s as f64 / real_s / options.jobs as f64;
    format!("{real_s:.0} s, {per_core:.0} simulated seconds per second per core")
}

fn conclude(options: &Options, report: &Report, started: Instant) -> ExitCode {
    let sim_s = report.seeds * options.sim_seconds;
    warn(&format!("{}\n", speed(sim_s, options, started)));
    say(&format!("occurred{}\n", report.tally));
    let mut missing = report.tally.missing();
    missing
        .retain(|word| *word != "slow_leader_disk" || !options.required().has(Workload::Members));
    // Until a release has a new apply version, there is none to switch to.
    let can_upgrade = APPLY_VERSION_LATEST > APPLY_VERSION_SERVED_MIN;
    missing.retain(|word| can_upgrade || !matches!(*word, "upgraded_midway" | "not_upgraded"));
    // The result of a timed run must not depend on the speed of the machine.
    let is_long = options.real_seconds.is_none() && report.seeds >= COMPLETE_FROM_SEEDS;
    let incomplete = is_long && !missing.is_empty();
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
