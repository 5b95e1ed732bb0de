//! Servers with `--members` on separate machines, under an operator with ordinary habits.
//!
//! The other runs assume that an address leads to the listed server, and that a disk is either right
//! or empty. In practice, an operator clones the machine of a cluster's only member to get a second
//! one, and both then take themselves for the whole cluster.
//!
//! An episode begins with a new [`site`], whose [`clients`] use every machine. The operator causes
//! one of the [`faults`], lets the servers react, and then follows the manual's remedy. All servers
//! must become voters again, and the clients' [`records`] must show one history. A violation ends
//! only its episode, so that a run shows all faults that a binary fails at.

mod clients;
mod faults;
mod records;
mod site;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use self::{faults::Fault, site::Site};
use crate::{checkers::Violation, output::say, rng::Rng};

/// Servers mostly wait, so several sites run at once.
const SITES: usize = 3;
const FAULTS_PER_EPISODE: usize = Fault::ALL.len().div_ceil(SITES);

/// What all sites share.
struct Run<'a> {
    binary: &'a Path,
    directory: &'a Path,
    nodes: usize,
    end: Instant,
    tally: Mutex<Tally>,
}

#[derive(Debug, Default)]
struct Tally {
    /// How often each fault took effect.
    faults: BTreeMap<Fault, usize>,
    episodes: usize,
    grants: usize,
    writes: usize,
    violations: usize,
}

/// Runs episodes until each fault was tried, and `length` has elapsed.
pub(super) fn run(
    binary: &Path,
    directory: &Path,
    nodes: usize,
    mut rng: Rng,
    length: Duration,
) -> io::Result<ExitCode> {
    let run = &Run {
        binary,
        directory,
        nodes,
        end: Instant::now() + length,
        tally: Mutex::default(),
    };
    let faults = shuffled(&mut rng);
    thread::scope(|scope| {
        let sites = faults.chunks(FAULTS_PER_EPISODE).map(|share| {
            let rng = Rng::new(rng.next());
            scope.spawn(move || run.episodes(share, rng))
        });
        let ends = Vec::from_iter(sites).into_iter().map(|it| it.join());
        // The test kit panics where it cannot continue.
        let panicked = |_| Err(io::Error::other("a site has panicked"));
        let ends = Vec::from_iter(ends.map(|it| it.unwrap_or_else(panicked)));
        ends.into_iter().collect::<io::Result<()>>()
    })?;
    let tally = run.tally();
    Ok(tally.conclude())
}

fn shuffled(rng: &mut Rng) -> Vec<Fault> {
    let mut faults = Fault::ALL.to_vec();
    faults.sort_by_cached_key(|_| rng.next());
    faults
}

impl Run<'_> {
    /// Tries all faults in `required`, and then random ones until the end of the run.
    fn episodes(&self, required: &[Fault], mut rng: Rng) -> io::Result<()> {
        let mut faults = required.to_vec();
        while !faults.is_empty() {
            self.episode(&mut faults, Rng::new(rng.next()), || true)?;
        }
        let has_time = || Instant::now() < self.end;
        while has_time() {
            faults = shuffled(&mut rng);
            faults.truncate(FAULTS_PER_EPISODE);
            self.episode(&mut faults, Rng::new(rng.next()), has_time)?;
        }
        Ok(())
    }

    /// Removes the faults that it has tried. Keeps its files only after a violation.
    fn episode(
        &self,
        faults: &mut Vec<Fault>,
        rng: Rng,
        goes_on: impl Fn() -> bool,
    ) -> io::Result<()> {
        let directory = self.next_directory()?;
        let mut site = Site::new(self.binary, &directory, self.nodes, rng)?;
        // Only new machines can have had no other start.
        faults.sort_by_key(|it| *it != Fault::DefaultStart);
        let mut verdict = Ok(());
        while verdict.is_ok() && !faults.is_empty() && goes_on() {
            let fault = faults.remove(0);
            verdict = self.try_fault(&mut site, fault);
            if let Err(Violation { checker, what }) = &verdict {
                let files = directory.display();
                say(&format!(
                    "VIOLATION {checker} at {fault:?}: {what}; see {files}\n"
                ));
            }
        }
        let (grants, writes) = site.records.counts();
        drop(site);
        self.tally().end_episode(grants, writes, verdict.is_err());
        verdict.map_or(Ok(()), |()| fs::remove_dir_all(&directory))
    }

    fn try_fault(&self, site: &mut Site, fault: Fault) -> Result<(), Violation> {
        let injected = fault.inject(site);
        // A violation proves an effect, too.
        let took_effect = injected != Ok(false);
        *self.tally().faults.entry(fault).or_default() += usize::from(took_effect);
        let recovered = injected.and_then(|_| site.recover());
        // Two holders matter more than what else has gone wrong.
        site.records.one_holder().and(recovered)
    }

    fn next_directory(&self) -> io::Result<PathBuf> {
        let mut tally = self.tally();
        tally.episodes += 1;
        let directory = self.directory.join(format!("episode-{}", tally.episodes));
        fs::create_dir(&directory).map(|()| directory)
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tally {
    fn end_episode(&mut self, grants: usize, writes: usize, is_violated: bool) {
        self.grants += grants;
        self.writes += writes;
        self.violations += usize::from(is_violated);
    }

    /// Prints the summary, and returns the exit code.
    fn conclude(&self) -> ExitCode {
        let counts = self
            .faults
            .iter()
            .map(|(it, count)| format!("{it:?}={count}"));
        say(&format!("faults {}\n", Vec::from_iter(counts).join(" ")));
        let missing = self.faults.iter().filter(|(_, count)| **count == 0);
        let mut missing = Vec::from_iter(missing.map(|(it, _)| format!("{it:?}")));
        missing.extend((self.grants == 0).then(|| "locks".to_owned()));
        missing.extend((self.writes == 0).then(|| "writes".to_owned()));
        if !missing.is_empty() {
            say(&format!("never took effect: {}\n", missing.join(" ")));
        }
        say(&format!(
            "episodes={} grants={} writes={} violations={}\n",
            self.episodes, self.grants, self.writes, self.violations
        ));
        match (self.violations, missing.is_empty()) {
            (0, true) => ExitCode::SUCCESS,
            (0, false) => ExitCode::from(3),
            _ => ExitCode::FAILURE,
        }
    }
}
