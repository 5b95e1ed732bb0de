//! Differential tests: two servers must return the same codes, messages and responses.
//!
//! Intentional differences are listed in [`crate::differences`]. A failing case is shrunk and
//! printed with its seed:
//!
//! ```sh
//! CONCLAVE_ETCD_SEED=4711 CONCLAVE_ETCD_CASES=1 cargo test -p conclave --test etcd conclave_equals -- --ignored
//! ```

use std::{
    collections::BTreeSet,
    env,
    fmt::Write as _,
    ops::Range,
    process::Command,
    time::{Duration, Instant},
};

use conclave_harness::{
    Cluster,
    certificates::{certs, secure_with, with_tls},
};
use conclave_proto::etcd::etcdserverpb::request_op::Request;
use conclave_testkit::{Etcd, TIMEOUT};

use crate::{
    differences::{After, Detection, KnownDifference, for_version},
    generate,
    reference::{installed, serving, version},
    rights::{self, ROOT, USER},
    side::{Reply, Side},
    step::{Step, script},
};

/// The number of cases per run, unless `CONCLAVE_ETCD_CASES` is set.
const CASES: u64 = 200;
/// The number of cases that hit every known difference and planted bug.
const CASES_FOR_ALL: u64 = 1_000;

/// Long enough for etcd to sync every watch, even on a slow machine.
const PARKED: Duration = Duration::from_millis(300);
/// The time limit for shrinking a case. Each attempt may run into timeouts.
const SHRINKING: Duration = Duration::from_secs(120);
/// A run stops after this many failures.
const FAILURES: usize = 12;

/// The reference server and the server compared with it.
struct Pair {
    theirs: Side,
    ours: Side,
    known: Vec<&'static KnownDifference>,
    /// How often each known difference occurred.
    occurred: Vec<u64>,
    requests: u64,
    /// Whether both servers delay historical watches, as etcd does.
    both_park: bool,
    /// Whether to print every request and response.
    trace: bool,
}

/// A mismatch between two servers.
#[derive(Debug)]
struct Difference {
    /// The number of steps needed to reproduce it.
    steps: usize,
    theirs: String,
    ours: String,
}

impl Pair {
    async fn new(mut theirs: Side, mut ours: Side, known: Vec<&'static KnownDifference>) -> Self {
        for side in [&mut theirs, &mut ours] {
            // Create revisions that precede the first case.
            for _ in 0..generate::HISTORY {
                side.begin().await;
            }
        }
        Self {
            theirs,
            ours,
            occurred: vec![0; known.len()],
            known,
            requests: 0,
            both_park: false,
            trace: env::var_os("CONCLAVE_ETCD_TRACE").is_some(),
        }
    }

    /// Runs a case on both servers, and fails at the first unknown difference.
    async fn run(&mut self, steps: &[Step]) -> Result<(), Difference> {
        tokio::join!(self.theirs.begin(), self.ours.begin());
        let result = self.run_steps(steps).await;
        tokio::join!(self.theirs.end(), self.ours.end());
        result
    }

    async fn run_steps(&mut self, steps: &[Step]) -> Result<(), Difference> {
        for (at, step) in steps.iter().enumerate() {
            let parts = |known: &&KnownDifference| match known.seen {
                Detection::Predicted(parts) => parts(&self.theirs, &steps[..at], step),
                Detection::InResponses(..) => false,
            };
            if let Some(known) = self.known.iter().position(parts) {
                self.occurred[known] += 1;
                return self.events(at).await.map(|_| ());
            }
            let after = if step.waits_for_events() {
                let ends_watches = match step {
                    Step::Compact(_) => true,
                    // Otherwise these wait until the other side's events have arrived here too.
                    // Also, 3.7 reports no progress before it has synced the watch.
                    Step::Cancel { .. } | Step::Progress { .. } => self.both_park,
                    _ => false,
                };
                if ends_watches && self.theirs.may_be_parked() {
                    // etcd syncs historical watches ten times per second. A watch that ends before
                    // then gets no events.
                    tokio::time::sleep(PARKED).await;
                }
                self.events(at).await?
            } else {
                After::InSync
            };
            if after == After::Diverged || self.step(at + 1, step).await? == After::Diverged {
                return Ok(());
            }
        }
        self.events(steps.len()).await.map(|_| ())
    }

    async fn step(&mut self, steps: usize, step: &Step) -> Result<After, Difference> {
        self.requests += 1;
        let (theirs, ours) = tokio::join!(self.theirs.perform(step), self.ours.perform(step));
        if self.trace {
            let request = script(std::slice::from_ref(step));
            reported(&format!("{request}      {}", ours.0));
        }
        let (Reply(theirs), Reply(ours)) = (theirs, ours);
        let difference = Difference {
            steps,
            theirs,
            ours,
        };
        self.explained(Some(step), difference)
    }

    /// Succeeds if the responses are equal or a known difference explains the mismatch.
    fn explained(
        &mut self,
        step: Option<&Step>,
        difference: Difference,
    ) -> Result<After, Difference> {
        let Difference { theirs, ours, .. } = &difference;
        if theirs == ours {
            return Ok(After::InSync);
        }
        for (known, occurred) in self.known.iter().zip(&mut self.occurred) {
            if let Detection::InResponses(after, explains) = known.seen
                && explains(step, theirs, ours)
            {
                *occurred += 1;
                return Ok(after);
            }
        }
        Err(difference)
    }

    /// Waits until both sides have received the same watch events. A watch may be catching up.
    async fn events(&mut self, steps: usize) -> Result<After, Difference> {
        tokio::join!(self.theirs.fenced(), self.ours.fenced());
        let until = Instant::now() + TIMEOUT / 10;
        loop {
            let (theirs, ours) = (self.theirs.arrived(), self.ours.arrived());
            if theirs == ours {
                return Ok(After::InSync);
            }
            if Instant::now() > until {
                let difference = first_difference(steps, &theirs, &ours);
                return self.explained(None, difference);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Returns the shortest failing case found, and its difference.
    async fn shrink(&mut self, mut steps: Vec<Step>, first: Difference) -> (Vec<Step>, Difference) {
        let until = Instant::now() + SHRINKING;
        steps.truncate(first.steps);
        let mut difference = first;
        let mut changed = true;
        while std::mem::take(&mut changed) {
            for candidate in simpler(&steps) {
                if Instant::now() > until {
                    break;
                }
                if let Err(still) = self.run(&candidate).await {
                    steps = candidate;
                    steps.truncate(still.steps);
                    difference = still;
                    changed = true;
                    break;
                }
            }
        }
        (steps, difference)
    }

    /// Runs the cases for `seeds`. Returns at most `most` failures, omitting likely duplicates.
    async fn cases(&mut self, seeds: impl Iterator<Item = u64>, most: usize) -> Vec<Failed> {
        let (mut failed, mut kinds, mut short) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for seed in seeds {
            let mut steps = generate::case(seed);
            if self.ours.has_users {
                steps = rights::add_to(&steps, seed);
            }
            if let Err(first) = self.run(&steps).await
                && kinds.insert(first.kind(&steps))
            {
                let (steps, difference) = self.shrink(steps, first).await;
                if !short.insert(difference.kind(&steps)) {
                    continue;
                }
                failed.push(Failed {
                    seed,
                    steps,
                    difference,
                });
                if failed.len() == most {
                    break;
                }
            }
        }
        failed
    }
}

/// Returns all variants of a case with one part removed.
fn simpler(steps: &[Step]) -> Vec<Vec<Step>> {
    let mut candidates = Vec::new();
    for at in (0..steps.len()).rev() {
        let mut less = steps.to_vec();
        less.remove(at);
        let mut earlier = less.clone();
        earlier[at..].iter_mut().for_each(Step::earlier);
        candidates.extend([less, earlier]);
    }
    for (at, step) in steps.iter().enumerate() {
        for simple in step.simpler() {
            let mut less = steps.to_vec();
            less[at] = simple;
            candidates.push(less);
        }
    }
    candidates
}

impl Difference {
    /// Returns a signature that failures with the same cause probably share.
    fn kind(&self, steps: &[Step]) -> String {
        const LONG: usize = 60;
        let words = |text: &str| -> String {
            let text = text.chars().filter(|c| !c.is_ascii_digit());
            text.take(LONG).collect()
        };
        let last = steps.get(self.steps.wrapping_sub(1)).map(Step::name);
        let last = last.unwrap_or_default();
        format!("{last} {} {}", words(&self.theirs), words(&self.ours))
    }
}

/// A failing case after shrinking.
struct Failed {
    seed: u64,
    steps: Vec<Step>,
    difference: Difference,
}

impl Failed {
    fn reported(&self) -> String {
        let mut text = format!("seed {} fails; the shortest case:\n", self.seed);
        text += &script(&self.steps);
        writeln!(text, "  the reference: {}", self.difference.theirs).unwrap();
        writeln!(text, "  the other:     {}", self.difference.ours).unwrap();
        text
    }
}

fn reported_all(failed: &[Failed]) -> String {
    let reported: Vec<_> = failed.iter().map(Failed::reported).collect();
    reported.join("\n")
}

fn first_difference(steps: usize, theirs: &[String], ours: &[String]) -> Difference {
    let nothing = "nothing more has come".to_owned();
    let longest = theirs.len().max(ours.len());
    let pairs = (0..longest).map(|at| {
        let theirs = theirs.get(at).unwrap_or(&nothing);
        (theirs, ours.get(at).unwrap_or(&nothing))
    });
    let mut differing = pairs.skip_while(|(theirs, ours)| theirs == ours);
    let (theirs, ours) = differing.next().unwrap();
    Difference {
        steps,
        theirs: theirs.clone(),
        ours: ours.clone(),
    }
}

#[expect(clippy::print_stderr, reason = "a test tells what it did")]
fn reported(text: &str) {
    eprintln!("{text}");
}

fn setting(name: &str) -> Option<u64> {
    env::var(name).ok().map(|value| value.parse().unwrap())
}

/// Returns the seeds to run.
fn seeds(usual: u64) -> Range<u64> {
    let first = setting("CONCLAVE_ETCD_SEED").unwrap_or(1);
    first..first + setting("CONCLAVE_ETCD_CASES").unwrap_or(usual)
}

/// Tests the harness itself: two etcd servers must not differ.
#[tokio::test]
#[ignore = ".ci/run etcd_controls"]
async fn two_etcd_servers_give_equal_responses_and_planted_bugs_are_found() {
    if !installed() {
        return;
    }
    let servers = [Etcd::start("etcd-one", 1), Etcd::start("etcd-other", 1)];
    let [one, other] = servers.each_ref().map(|server| &server.endpoints()[0]);
    let (one, other) = (serving(one).await, serving(other).await);
    let mut pair = Pair::new(Side::new(one), Side::new(other), Vec::new()).await;
    pair.both_park = true;
    let failed = pair.cases(seeds(CASES / 5), 1).await;
    assert!(failed.is_empty(), "{}", reported_all(&failed));
    // Each planted bug is found and shrunk to a short case.
    for (name, plant) in PLANTS {
        pair.ours.plant = Some(*plant);
        let failed = pair.cases(seeds(CASES_FOR_ALL), 1).await;
        assert!(!failed.is_empty(), "{name} is not found");
        let reported = reported_all(&failed);
        assert!(failed[0].steps.len() <= SHORT, "{name}: {reported}");
        self::reported(&format!("planted: {name}; {reported}"));
    }
}

/// The maximum number of steps in the shrunk case of a planted bug.
const SHORT: usize = 6;

/// Modifies a request.
type Plant = fn(&mut Step);

/// Planted bugs, which simulate servers that misinterpret requests.
const PLANTS: &[(&str, Plant)] = &[
    ("forgets prev_kv", |step| {
        if let Step::Put(put) = step {
            put.prev_kv = false;
        }
    }),
    ("one more than the limit", |step| {
        if let Step::Range(range) = step
            && range.limit > 0
        {
            range.limit = range.limit.saturating_add(1);
        }
    }),
    ("reads the newest revision", |step| {
        if let Step::Range(range) = step
            && range.revision < 1000
        {
            range.revision = 0;
        }
    }),
    ("takes no lease from a put", |step| {
        if let Step::Put(put) = step {
            put.lease = 0;
        }
    }),
    ("compares one version too few", |step| {
        if let Step::Txn(txn) = step {
            for compare in &mut txn.compare {
                if compare.target == 0 {
                    compare.key = "elsewhere".into();
                }
            }
        }
    }),
    ("runs no nested failure", |step| {
        if let Step::Txn(txn) = step {
            for op in txn.success.iter_mut().chain(&mut txn.failure) {
                if let Some(Request::RequestTxn(nested)) = &mut op.request {
                    nested.failure.clear();
                }
            }
        }
    }),
    ("compacts one revision less", |step| {
        if let Step::Compact(compact) = step
            && compact.revision < 1000
        {
            compact.revision = compact.revision.saturating_sub(1);
        }
    }),
    ("sends no deletes", |step| {
        if let Step::Watch { create, .. } = step {
            create.filters.push(1);
        }
    }),
    ("unlocks another lease's key", |step| {
        if let Step::Unlock { lease, .. } = step {
            *lease = 4;
        }
    }),
    ("proclaims for anybody", |step| {
        if let Step::Proclaim { later, .. } = step {
            *later = 0;
        }
    }),
    ("deletes more of a range", |step| {
        if let Step::Delete(delete) = step
            && !delete.range_end.is_empty()
        {
            delete.range_end = "\0".into();
        }
    }),
];

/// Conclave responds like etcd, except for known differences.
#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn conclave_equals_etcd_in_every_response_but_known_differences() {
    let Some(version) = version() else { return };
    let reference = Etcd::start("etcd-reference", 1);
    let cluster = Cluster::start("etcd-differential", 1);
    let theirs = Side::new(serving(&reference.endpoints()[0]).await);
    let ours = Side::new(serving(&cluster.endpoints()[0]).await);
    let [must_occur, may_occur] = for_version(version);
    let known = must_occur.iter().chain(may_occur).collect();
    let mut pair = Pair::new(theirs, ours, known).await;
    let seeds = seeds(CASES);
    let count = seeds.end - seeds.start;
    let failed = pair.cases(seeds, FAILURES).await;
    assert!(failed.is_empty(), "{}", reported_all(&failed));
    reported(&format!("{count} cases with {} requests", pair.requests));
    for (at, (known, occurred)) in pair.known.iter().zip(&pair.occurred).enumerate() {
        reported(&format!(
            "known: {} ({occurred} times): {}",
            known.name, known.reason
        ));
        // A short run may not hit every difference.
        let is_missing = at < must_occur.len() && *occurred == 0;
        assert!(
            count < CASES_FOR_ALL || !is_missing,
            "{} occurs no more",
            known.name
        );
    }
}

/// Adds TLS and changing permissions. Requires etcd 3.7, since older versions are more permissive.
#[tokio::test]
#[ignore = ".ci/run etcd_tls"]
async fn conclave_equals_etcd_with_tls_and_users() {
    const FLAGS: &[&str] = &["--client-cert-auth", "--bcrypt-cost=4"];
    let Some(version @ "3.7.") = version() else {
        return conclave_testkit::skip("etcd 3.7 (.ci/tools builds it)");
    };
    let (cluster, files) = secure_with("etcd-differential-users", 1, FLAGS).await;
    for user in [ROOT, USER] {
        certs(cluster.directory(), &["--client", user]).await;
    }
    let by_name = |command: Command| {
        let mut command = with_tls(&command, &files);
        command.args(FLAGS);
        command
    };
    let reference = Etcd::start_changed("etcd-reference-users", 1, by_name);
    let side = async |endpoint: &str| {
        let root = rights::connection(endpoint, &files, ROOT);
        rights::enable(&root).await;
        Side::with_users(rights::connection(endpoint, &files, USER), root)
    };
    let theirs = side(&reference.endpoints()[0]).await;
    let ours = side(cluster.endpoints()[0].trim_start_matches("https://")).await;
    let [usual, others] = for_version(version);
    let known = rights::KNOWN.iter().chain(usual).chain(others).collect();
    let mut pair = Pair::new(theirs, ours, known).await;
    let failed = pair.cases(seeds(CASES / 2), FAILURES).await;
    assert!(failed.is_empty(), "{}", reported_all(&failed));
    for (known, occurred) in pair.known.iter().zip(&pair.occurred) {
        reported(&format!("known: {} ({occurred} times)", known.name));
    }
}
