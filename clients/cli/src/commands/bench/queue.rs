//! `conclave bench queue`.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, time::Duration};

use conclave_client::{Claim, Client, Error, NewJob, Queue, QueueSettings, SessionOptions};
use serde_json::json;
use tokio::{
    task::{LocalSet, spawn_local},
    time::{Instant, sleep, timeout},
};

use super::{
    ERROR_BACKOFF, SETUP_CONCURRENCY, all, clients, close, connections, is_lost, open,
    tally::RunStats,
};
use crate::{
    commands::bench::args::BenchQueue,
    common::{
        failure::Failure,
        global::Global,
        output::{self, Format},
    },
};

/// Time allowed for in-flight operations after the run ends.
const FINISH_WITHIN: Duration = Duration::from_secs(1);
/// Backlog jobs enqueued per call.
const WAITING_PER_CALL: u32 = 1_000;
/// Queue capacity in addition to the backlog.
const JOBS_MAX: u64 = 1_000_000;
/// A delay that is longer than any run.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

struct Worker {
    queue: Queue,
    load: BenchQueue,
    tally: Rc<RunStats>,
    claimed: Rc<RefCell<BTreeSet<u64>>>,
}

/// Runs the benchmark and prints the results.
pub(super) async fn run(load: BenchQueue, global: Global) -> Result<u8, Failure> {
    let connections = connections(load.connections, load.clients);
    let clients = clients(&global, connections).await?;
    let tally = LocalSet::new().run_until(measure(&load, &clients)).await?;
    let of = json!({
        "bench": "queue",
        "clients": load.clients,
        "batch": load.batch,
        "size": load.size,
        "waiting": load.waiting,
        "delayed": load.delayed,
        "connections": connections,
    });
    let done = match load.batch {
        1 => "jobs enqueued, claimed and acknowledged",
        _ => "batches of jobs enqueued, claimed and acknowledged",
    };
    let code = tally.report(of, done, global.output)?;
    if load.batch > 1 && global.output == Format::Table {
        output::text(&format!("{} jobs per batch\n", load.batch))?;
    }
    Ok(code)
}

async fn measure(load: &BenchQueue, clients: &[Client]) -> Result<Rc<RunStats>, Failure> {
    let sessions = open(clients, load.clients as usize, &SessionOptions::default()).await?;
    let name = format!("bench/{:x}", sessions[0].id());
    let queues: Vec<Queue> = sessions.iter().map(|it| it.queue(name.clone())).collect();
    // The default queue limit may be too low.
    let settings = QueueSettings {
        jobs_max: Some(u64::from(load.waiting) + u64::from(load.delayed) + JOBS_MAX),
        ..QueueSettings::default()
    };
    clients[0].queues().configure(&name, settings).await?;
    // The backlog has a lower priority than the measured jobs.
    fill(&queues, load.waiting, load, |job| job).await?;
    fill(&queues, load.delayed, load, |job| job.delay(DAY)).await?;
    let tally = Rc::new(RunStats::new(Instant::now(), load.seconds));
    let claimed = Rc::default();
    let running = queues.into_iter().map(|queue| {
        let worker = Worker {
            queue,
            load: load.clone(),
            tally: Rc::clone(&tally),
            claimed: Rc::clone(&claimed),
        };
        spawn_local(worker.work())
    });
    let running = running.collect();
    sleep(load.seconds).await;
    let finished = timeout(FINISH_WITHIN, all(running)).await;
    close(sessions).await?;
    if let Ok(finished) = finished {
        finished?;
    }
    if let Err(error) = clients[0].queues().delete(&name, |_| ()).await {
        output::report_line(&format!("failed to delete the queue {name}: {error}"));
    }
    Ok(tally)
}

/// Enqueues backlog jobs that are not claimed during the run.
async fn fill(
    queues: &[Queue],
    jobs: u32,
    load: &BenchQueue,
    change: impl Fn(NewJob) -> NewJob,
) -> Result<(), Failure> {
    let calls: Vec<u32> = (0..jobs.div_ceil(WAITING_PER_CALL))
        .map(|call| WAITING_PER_CALL.min(jobs - call * WAITING_PER_CALL))
        .collect();
    let mut queues = queues.iter().cycle();
    for some in calls.chunks(SETUP_CONCURRENCY.min(8)) {
        let putting = some.iter().zip(&mut queues).map(|(count, queue)| {
            let jobs: Vec<_> = (0..*count)
                .map(|_| change(NewJob::new(vec![b'.'; load.size as usize])))
                .collect();
            let queue = queue.clone();
            spawn_local(async move { queue.put_all(jobs).await })
        });
        for put in all(putting.collect()).await? {
            put?;
        }
    }
    Ok(())
}

impl Worker {
    async fn work(self) {
        while !self.tally.is_over() {
            let began = Instant::now();
            match self.once().await {
                Ok(()) => self.tally.record(began),
                Err(_) if self.tally.is_over() => return,
                Err(error) => {
                    self.tally.failed(&error);
                    if is_lost(&error) {
                        return;
                    }
                    sleep(ERROR_BACKOFF).await;
                }
            }
        }
    }

    /// Enqueues a batch, then claims and acknowledges as many jobs, possibly from other clients.
    async fn once(&self) -> Result<(), Error> {
        let job = || NewJob::new(vec![b'.'; self.load.size as usize]).priority(1);
        self.queue
            .put_all((0..self.load.batch).map(|_| job()))
            .await?;
        let mut left = self.load.batch;
        while left > 0 {
            let claims = self.queue.take().max(left).await?;
            left -= u32::try_from(claims.len()).unwrap_or(left).min(left);
            self.check(&claims);
            let numbers: Vec<u64> = claims.iter().map(|claim| claim.number()).collect();
            let stale = self.queue.ack_all(claims).await?;
            for _ in stale {
                RunStats::count(&self.tally.violations);
            }
            let mut claimed = self.claimed.borrow_mut();
            for number in &numbers {
                claimed.remove(number);
            }
        }
        Ok(())
    }

    /// Checks that no other client has claimed one of these jobs.
    fn check(&self, claims: &[Claim]) {
        let mut claimed = self.claimed.borrow_mut();
        for claim in claims {
            if !claimed.insert(claim.number()) {
                RunStats::count(&self.tally.violations);
            }
        }
    }
}
