//! Planted bugs, which show that the checkers can detect bugs.
//!
//! Each bug is a line in the real code. It is compiled only with the feature `plants`, and active
//! only when selected by name.

use std::{
    process::{Command, ExitCode, Stdio},
    time::Instant,
};

use conclave_core::plant::{OF_MEMBERS, OF_ORDERING, OF_PAYLOADS, OF_SHARING, OF_USERS, PLANTED};

use crate::output::{say, warn};

/// Workloads, and the bugs that they reveal soonest.
const NEEDED: &[(&str, &[&str])] = &[
    ("members", &OF_MEMBERS),
    ("ordering", OF_ORDERING),
    ("sharing,barriers", &OF_SHARING),
    ("users", OF_USERS),
    ("backlog", OF_PAYLOADS),
    (
        "locks",
        &[
            "grant-second",
            "accept-stale-release",
            "observe-last-only",
            "accept-stale-term",
            "forget-lock-at-recovery",
            "skip-lock-delay",
            "one-release-frees-all",
            "acquire-counts-twice",
            "late-withdrawal-takes-the-lock",
        ],
    ),
    ("alarms,keys", &["propose-while-replaying"]),
    ("guards", &["accept-the-guard-of-a-waiter"]),
    (
        "registers,keys",
        &[
            "reuse-read-context",
            "compare-after-own-writes",
            "compare-against-stale-state",
            "delete-range-misses-last",
            "serializable-as-linearizable",
        ],
    ),
    (
        "watches",
        &[
            "resume-one-too-late",
            "tell-a-revision-in-halves",
            "progress-too-early",
            "forget-the-order-of-writes",
        ],
    ),
    ("leases", &["expiry-leaves-keys", "time-left-as-granted"]),
    (
        "counters",
        &[
            "count-one-too-early",
            "forget-who-waits-for-a-count",
            "forget-the-newest-number",
        ],
    ),
    (
        "timestamps",
        &[
            "give-out-a-window-again",
            "give-timestamps-unconfirmed",
            "keep-timestamps-over-terms",
        ],
    ),
    (
        "safe-points",
        &[
            "pass-a-pin",
            "pass-a-hold",
            "lower-a-safe-point",
            "ignore-the-floor",
        ],
    ),
    (
        "jobs",
        &[
            "put-only-the-first-job",
            "accept-a-stale-claim",
            "take-the-newest-job",
            "pass-over-a-claimed-job",
            "halve-the-delay",
            "run-a-job-once-more",
            "forget-the-keys-of-jobs",
            "put-the-next-job-anyway",
        ],
    ),
    (
        "policies",
        &[
            "double-the-concurrency",
            "ignore-the-rate",
            "extend-the-attempt",
            "let-a-cancelled-job-run",
            "lose-the-result",
            "wake-a-snoozed-job",
        ],
    ),
    (
        "status",
        &[
            "accept-stale-progress",
            "keep-old-progress",
            "count-a-snooze-of-zero",
            "find-a-kept-job-twice",
            "shorten-the-wait-after-a-timeout",
        ],
    ),
    ("status,alarms", &["let-progress-grow"]),
    (
        "tenants",
        &[
            "forget-the-rate-of-an-empty-group",
            "exceed-the-burst-of-a-group",
            "refill-at-a-change-of-rate",
            "keep-the-old-group-rate",
            "prefer-the-rate-of-the-queue",
            "shorten-a-pause",
            "snooze-only-the-job",
            "exceed-an-own-concurrency",
            "wait-for-a-full-bucket",
            "keep-an-idle-record",
            "reserve-nothing-for-groups",
            "wait-only-in-the-first-queue",
            "park-only-the-first-queue",
            "serve-a-wait-twice",
        ],
    ),
    ("suspects", &["count-suspects-per-queue"]),
    (
        "schedules",
        &[
            "put-a-date-twice",
            "reset-the-schedule",
            "drop-a-run-without-room",
        ],
    ),
    (
        "dependencies",
        &[
            "free-a-place-at-once",
            "ignore-a-stopped-worker",
            "never-halt-by-default",
            "restart-a-finished-batch",
            "run-a-waiter-without-its-jobs",
        ],
    ),
    ("sharing", &["grant-a-forced-lock-at-once"]),
    (
        "dispatch",
        &[
            "serve-a-parked-wait",
            "ignore-an-extension",
            "forget-the-turn-of-a-group",
            "end-a-claim-silently",
        ],
    ),
    (
        "retention",
        &[
            "purge-newer-jobs",
            "free-a-key-early",
            "let-a-job-wait-too-long",
        ],
    ),
    (
        "succession",
        &[
            "ignore-priorities",
            "overtake-an-etcd-candidate",
            "force-out-early",
        ],
    ),
    (
        "disks",
        &[
            "blame-the-links",
            "ignore-a-stall",
            "take-an-error-for-a-loss",
        ],
    ),
    (
        "space",
        &[
            "never-shrink-the-log",
            "let-keys-take-the-reserve",
            "stop-locks-with-keys",
            "forbid-a-longer-name",
            "compact-for-one-disk",
            "log-rejected-bodies",
            "call-a-full-disk-an-overload",
        ],
    ),
    (
        "penalties",
        &[
            "bench-at-the-first-failure",
            "grant-to-the-bench",
            "pile-up-slots",
            "keep-slots-on-the-bench",
            "share-by-session",
            "hand-over-a-second-suspect",
            "wait-behind-a-suspect",
            "wait-for-a-free-worker",
            "return-a-last-attempt",
            "risk-a-last-attempt",
            "never-halve-a-limit",
        ],
    ),
    ("slots", &["take-a-slot-away", "ignore-the-remainder"]),
    (
        "owners",
        &[
            "renew-without-news",
            "shorten-a-leaders-delay",
            "keep-priority-on-the-bench",
        ],
    ),
    (
        "isolation",
        &[
            "fix-the-window",
            "take-no-turns",
            "use-one-lane",
            "stop-all-queues",
            "reserve-nothing-for-jobs",
            "keep-whole-errors",
            "let-a-stuck-stage-grow",
            "let-sequences-fill-the-quota",
        ],
    ),
];

/// Options of the `plants` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of seeds to try for each bug that its known seed does not find.
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// First seed to try. If given, known seeds are not used.
    #[arg(long)]
    start: Option<u64>,
    /// Number of threads.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
    /// Search only for this bug.
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
}

/// Activates a planted bug in this process.
#[cfg(feature = "plants")]
pub(crate) fn plant(name: &str) -> Result<(), String> {
    if conclave_core::plant::choose(name) {
        Ok(())
    } else {
        Err(unknown(name))
    }
}

/// Always fails, since this build has no planted bugs.
#[cfg(not(feature = "plants"))]
pub(crate) fn plant(name: &str) -> Result<(), String> {
    if is_known(name) {
        Err(
            "this build has no planted bugs; enable them with `cargo run --features plants`"
                .to_owned(),
        )
    } else {
        Err(unknown(name))
    }
}

fn is_known(name: &str) -> bool {
    PLANTED.iter().any(|(known, _)| *known == name)
}

fn unknown(name: &str) -> String {
    let names: Vec<&str> = PLANTED.iter().map(|(name, _)| *name).collect();
    let names = names.join(", ");
    format!("unknown planted bug `{name}`; expected one of: {names}")
}

/// Runs the `plants` command.
pub(crate) fn run(options: &Options) -> ExitCode {
    if let Some(only) = options.only.as_ref().filter(|only| !is_known(only)) {
        say(&format!("{}\n", unknown(only)));
        return ExitCode::from(2);
    }
    let is_chosen = |name: &str| options.only.as_deref().is_none_or(|only| only == name);
    let mut missed = 0;
    let mut found = 0;
    for (name, seed) in PLANTED.iter().filter(|(name, _)| is_chosen(name)) {
        let started = Instant::now();
        let violation = match find(options, name, *seed) {
            Ok(violation) => violation,
            Err(problem) => {
                say(&format!("{problem}\n"));
                return ExitCode::from(3);
            }
        };
        let seconds = started.elapsed().as_secs_f64();
        match violation {
            Some(violation) => {
                found += 1;
                say(&format!("plant={name} {violation} real_s={seconds:.1}\n"));
            }
            None => {
                missed += 1;
                let seeds = options.seeds;
                say(&format!(
                    "plant={name} not found in {seeds} seeds, {seconds:.1} s\n"
                ));
            }
        }
    }
    say(&format!(
        "plants={} found={found} missed={missed}\n",
        found + missed
    ));
    match missed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::from(1),
    }
}

/// Searches for a bug with its known seed. Falls back to other seeds, since changes in client
/// behaviour can invalidate that one.
fn find(options: &Options, name: &str, seed: u64) -> Result<Option<String>, String> {
    if options.start.is_none() {
        if let Some(violation) = simulate(options, name, seed, 1)? {
            return Ok(Some(violation));
        }
        warn(&format!(
            "seed {seed} no longer finds {name}: record the new seed in core/src/plant.rs\n"
        ));
    }
    simulate(options, name, options.start.unwrap_or(1), options.seeds)
}

/// The workloads without which a bug cannot show. Each seed draws others too.
fn workloads_for(name: &str) -> Option<&'static str> {
    let row = NEEDED.iter().find(|(_, bugs)| bugs.contains(&name));
    row.map(|(workloads, _)| *workloads)
}

/// Runs the `sim` command with a planted bug, and returns the violation that it found.
fn simulate(
    options: &Options,
    name: &str,
    start: u64,
    seeds: u64,
) -> Result<Option<String>, String> {
    let [seeds, start, jobs] = [seeds, start, options.jobs].map(|number| number.to_string());
    let arguments = [
        "sim", "--plant", name, "--seeds", &seeds, "--start", &start, "--jobs", &jobs,
    ];
    let myself = std::env::current_exe().map_err(|error| format!("current_exe: {error}"))?;
    let mut command = Command::new(myself);
    command
        .args(arguments)
        .args(workloads_for(name).map(|it| format!("--with={it}")))
        .stdin(Stdio::null())
        .stderr(Stdio::inherit());
    warn(&format!("searching for {name}\n"));
    let output = command
        .output()
        .map_err(|error| format!("cannot start {command:?}: {error}"))?;
    match output.status.code() {
        Some(0 | 1 | 3) => {
            let reported = String::from_utf8_lossy(&output.stdout);
            let violation = reported
                .lines()
                .find_map(|line| line.strip_prefix("violation "));
            Ok(violation.map(str::to_owned))
        }
        _ => Err(format!("{command:?} failed: {}", output.status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_names_known_bugs() {
        for (_, bugs) in NEEDED {
            assert!(bugs.iter().all(|it| is_known(it)), "{bugs:?}");
        }
    }
}
