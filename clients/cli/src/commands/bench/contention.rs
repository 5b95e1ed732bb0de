//! `conclave bench lock` and `conclave bench election`.

use std::{cell::OnceCell, rc::Rc, time::Duration};

use conclave_client::{Client, Error, LockGuard, Session, SessionOptions};
use serde_json::json;
use tokio::{
    task::{JoinHandle, LocalSet, spawn_local},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    ERROR_BACKOFF, SETUP_CONCURRENCY, all, clients, close, connections, is_lost, open,
    tally::{Observed, RunStats},
};
use crate::{
    commands::bench::args::{BenchElection, BenchLock},
    common::{
        failure::Failure,
        global::Global,
        output::{self, Format},
    },
};

/// Number of background locks (`--held`) per session.
const HELD_PER_SESSION: u32 = 1_000;
/// Poll interval while waiting for all clients to queue.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for in-flight operations after the run ends.
const FINISH_WITHIN: Duration = Duration::from_secs(1);

/// The operation to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Lock,
    Shared,
    Semaphore(u32),
    Election,
}

/// Workload parameters for locks or elections; see [`BenchLock`].
#[derive(Debug)]
pub(super) struct Load {
    kind: Kind,
    clients: u32,
    owners: u32,
    seconds: Duration,
    hot: bool,
    held: u32,
    connections: Option<u32>,
}

impl From<BenchLock> for Load {
    fn from(load: BenchLock) -> Load {
        let BenchLock {
            clients,
            owners,
            seconds,
            hot,
            shared,
            limit,
            held,
            connections,
        } = load;
        let kind = if shared { Kind::Shared } else { Kind::Lock };
        Load {
            kind: limit.map_or(kind, Kind::Semaphore),
            clients,
            owners,
            seconds,
            hot,
            held,
            connections,
        }
    }
}

impl From<BenchElection> for Load {
    fn from(load: BenchElection) -> Load {
        let BenchElection {
            clients,
            seconds,
            hot,
            connections,
        } = load;
        Load {
            kind: Kind::Election,
            clients,
            owners: 1,
            seconds,
            hot,
            held: 0,
            connections,
        }
    }
}

struct Worker {
    kind: Kind,
    session: Session,
    owner: String,
    name: String,
    observed: Rc<Observed>,
    /// Set when the measurement begins.
    tally: Rc<OnceCell<RunStats>>,
}

/// Runs the benchmark and prints the results.
pub(super) async fn run(load: Load, global: Global) -> Result<u8, Failure> {
    let connections = connections(load.connections, load.clients);
    let clients = clients(&global, connections).await?;
    let work = measure(&clients, &load);
    let (tally, hot) = LocalSet::new().run_until(work).await?;
    let tally = tally.get().expect("the measurement has finished");
    report(&load, connections, tally, &hot, global.output)
}

/// Opens all sessions, then has every client acquire and release until the run ends.
async fn measure(
    clients: &[Client],
    load: &Load,
) -> Result<(Rc<OnceCell<RunStats>>, Rc<Observed>), Failure> {
    let workers = load.clients as usize;
    let owners = load.owners as usize;
    let options = SessionOptions::default();
    let sessions = open(clients, workers.div_ceil(owners), &options).await?;
    let run = format!("bench/{:x}", sessions[0].id());
    let holders = hold(clients, load, &run).await?;
    let tally = Rc::new(OnceCell::new());
    let hot = Rc::new(Observed::new());
    // Hold the common lock until all clients are waiting for it. Readers never wait.
    let gate = if load.hot && load.kind != Kind::Shared {
        Some(sessions[0].lock(run.clone()).owner("gate").await?)
    } else {
        None
    };
    let start = |number: usize| {
        let (name, observed) = if load.hot {
            (run.clone(), Rc::clone(&hot))
        } else {
            (format!("{run}/{number}"), Rc::new(Observed::new()))
        };
        let owner = match owners {
            1 => String::new(),
            _ => (number / sessions.len()).to_string(),
        };
        let session = sessions[number % sessions.len()].clone();
        let worker = Worker {
            kind: load.kind,
            session,
            owner,
            name,
            observed,
            tally: Rc::clone(&tally),
        };
        spawn_local(worker.work())
    };
    let begin = || tally.get_or_init(|| RunStats::new(Instant::now(), load.seconds));
    let end;
    let running: Vec<JoinHandle<()>>;
    if let Some(gate) = gate {
        running = (0..workers).map(start).collect();
        until_queued(&clients[0], &run, workers).await?;
        end = begin().end();
        hot.record_release();
        gate.release().await?;
    } else {
        end = begin().end();
        running = (0..workers).map(start).collect();
    }
    sleep_until(end).await;
    let finished = timeout(FINISH_WITHIN, all(running)).await;
    // Closing the sessions fails any acquisitions that are still waiting.
    close(sessions).await?;
    close(holders.iter().map(|(session, _)| session.clone()).collect()).await?;
    // Closing the sessions released these locks; dropping the guards would release them again.
    std::mem::forget(holders);
    if let Ok(finished) = finished {
        finished?;
    }
    Ok((tally, hot))
}

/// Waits until the lock has at least `waiters` waiters.
async fn until_queued(client: &Client, name: &str, waiters: usize) -> Result<(), Failure> {
    loop {
        let info = client.lock_info(name).await?;
        if info.is_some_and(|info| info.waiters_total >= waiters as u64) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Acquires the background locks in separate sessions.
async fn hold(
    clients: &[Client],
    load: &Load,
    run: &str,
) -> Result<Vec<(Session, Vec<LockGuard>)>, Failure> {
    let count = load.held;
    let are_readers = load.hot && load.kind == Kind::Shared;
    let needed = count.div_ceil(HELD_PER_SESSION) as usize;
    let sessions = open(clients, needed, &SessionOptions::default()).await?;
    let mut holders = Vec::new();
    for (group, some) in sessions.chunks(SETUP_CONCURRENCY).enumerate() {
        let holding = some.iter().enumerate().map(|(number, session)| {
            let session = session.clone();
            let number = u32::try_from(group * SETUP_CONCURRENCY + number).expect("it fits");
            let first = number * HELD_PER_SESSION;
            let locks = first..count.min(first + HELD_PER_SESSION);
            let run = run.to_owned();
            spawn_local(async move {
                let mut guards = Vec::new();
                for lock in locks {
                    let request = if are_readers {
                        session.lock(&run).shared().owner(lock.to_string())
                    } else {
                        session.lock(format!("{run}-held/{lock}"))
                    };
                    guards.push(request.await?);
                }
                Ok::<_, Error>((session, guards))
            })
        });
        for held in all(holding.collect()).await? {
            holders.push(held?);
        }
    }
    Ok(holders)
}

impl Worker {
    fn is_over(&self) -> bool {
        self.tally.get().is_some_and(RunStats::is_over)
    }

    async fn work(self) {
        while !self.is_over() {
            let began = Instant::now();
            let result = match self.kind {
                Kind::Lock | Kind::Shared | Kind::Semaphore(_) => self.lock_once().await,
                Kind::Election => self.lead_once().await,
            };
            let Some(tally) = self.tally.get() else {
                // Nothing is granted before the measurement begins, so this is an error.
                return;
            };
            match result {
                Ok(()) => tally.record(began),
                Err(_) if tally.is_over() => return,
                Err(error) => {
                    tally.failed(&error);
                    if is_lost(&error) {
                        return;
                    }
                    sleep(ERROR_BACKOFF).await;
                }
            }
        }
    }

    async fn lock_once(&self) -> Result<(), Error> {
        let request = self.session.lock(self.name.clone());
        let request = match self.kind {
            Kind::Shared => request.shared(),
            Kind::Semaphore(limit) => request.limit(limit),
            Kind::Lock | Kind::Election => request,
        };
        let guard = request.owner(self.owner.clone()).await?;
        if self.kind == Kind::Lock {
            self.granted(guard.token());
        }
        guard.release().await
    }

    async fn lead_once(&self) -> Result<(), Error> {
        let leadership = self.session.campaign(self.name.clone()).await?;
        self.granted(leadership.term());
        leadership.resign().await
    }

    /// Validates a grant that is about to be released.
    fn granted(&self, token: u64) {
        if !self.observed.granted(token)
            && let Some(tally) = self.tally.get()
        {
            RunStats::count(&tally.violations);
        }
        self.observed.record_release();
    }
}

fn report(
    load: &Load,
    connections: u32,
    tally: &RunStats,
    hot: &Observed,
    format: Format,
) -> Result<u8, Failure> {
    let (handoff_p50_us, handoff_p99_us) = hot.hand_offs();
    let (bench, done) = match load.kind {
        Kind::Lock | Kind::Shared | Kind::Semaphore(_) => ("lock", "locks acquired and released"),
        Kind::Election => ("election", "elections won and resigned"),
    };
    let is_exclusive = matches!(load.kind, Kind::Lock | Kind::Election);
    let mut of = json!({
        "bench": bench,
        "hot": load.hot,
        "clients": load.clients,
        "owners": load.owners,
        "held": load.held,
        "connections": connections,
        // 0 unless all clients contend for one exclusive lock.
        "handoff_p50_us": handoff_p50_us,
        "handoff_p99_us": handoff_p99_us,
    });
    match load.kind {
        Kind::Shared => of["shared"] = true.into(),
        Kind::Semaphore(limit) => of["limit"] = limit.into(),
        Kind::Lock | Kind::Election => {}
    }
    let code = tally.report(of, done, format)?;
    if load.hot && is_exclusive && format == Format::Table {
        output::text(&format!(
            "handoff: p50 {handoff_p50_us} us, p99 {handoff_p99_us} us\n"
        ))?;
    }
    Ok(code)
}
