//! `conclave bench queue --workers`: producers and a worker, written as in an application.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    convert::Infallible,
    future,
    rc::Rc,
    time::Duration,
};

use conclave_client::{Client, Job, Queue, SessionOptions};
use serde_json::json;
use tokio::{
    sync::{Semaphore, oneshot},
    task::{LocalSet, spawn_local},
    time::{Instant, sleep, timeout},
};

use super::{ERROR_BACKOFF, all, args::BenchQueue, clients, close, is_lost, tally::RunStats};
use crate::common::{failure::Failure, global::Global, output};

/// The time for the remaining jobs after the run, and again for stopping the worker.
const FINISH_WITHIN: Duration = Duration::from_secs(10);
/// The limit on jobs that have not run, per producer and worker slot.
const BACKLOG_PER_TASK: u32 = 4;
/// The length of the ID at the start of each body.
const ID_BYTES: usize = size_of::<u64>();

struct Run {
    tally: RunStats,
    body_bytes: usize,
    last_id: Cell<u64>,
    /// When the put began, for each job that has not run.
    pending: RefCell<HashMap<u64, Instant>>,
    /// One permit for each job that may be added to the backlog.
    room: Semaphore,
}

/// Runs the benchmark and prints the results.
pub(super) async fn run(load: BenchQueue, workers: u32, global: Global) -> Result<u8, Failure> {
    let client = clients(&global, 1).await?.remove(0);
    let measuring = measure(&load, workers, &client);
    let run = LocalSet::new().run_until(measuring).await?;
    let of = json!({
        "bench": "queue",
        "clients": load.clients,
        "workers": workers,
        "batch": 1,
        "size": run.body_bytes,
        "connections": 1,
    });
    run.tally.report(of, "jobs completed", global.output)
}

async fn measure(load: &BenchQueue, workers: u32, client: &Client) -> Result<Rc<Run>, Failure> {
    let session = client.session(SessionOptions::default()).await?;
    let name = format!("bench/{:x}", session.id());
    let queue = session.queue(&name);
    let backlog = BACKLOG_PER_TASK * (load.clients + workers);
    let run = Rc::new(Run {
        tally: RunStats::new(Instant::now(), load.seconds),
        body_bytes: ID_BYTES.max(load.size as usize),
        last_id: Cell::new(0),
        pending: RefCell::default(),
        room: Semaphore::new(backlog as usize),
    });
    let producers = (0..load.clients).map(|_| spawn_local(Rc::clone(&run).produce(queue.clone())));
    let producers = producers.collect();
    let (stop, stopped) = oneshot::channel();
    let worker = queue.worker().concurrency(workers as usize);
    let worker = worker.until_with_timeout(async { stopped.await.unwrap_or_default() });
    let handled = Rc::clone(&run);
    let worker = spawn_local(worker.run(move |job| {
        handled.record(&job);
        future::ready(Ok::<_, Infallible>(()))
    }));
    let drained = async {
        all(producers).await?;
        drop(run.room.acquire_many(backlog).await);
        Ok::<_, Failure>(())
    };
    let drained = timeout(load.seconds + FINISH_WITHIN, drained).await;
    stop.send(FINISH_WITHIN).ok();
    let worked = all(vec![worker]).await?.remove(0);
    let left = client.queues().queue(&name).await;
    close(vec![session]).await?;
    if let Err(error) = client.queues().delete(&name, |_| ()).await {
        output::report_line(&format!("failed to delete the queue {name}: {error}"));
    }
    drained.unwrap_or(Ok(()))?;
    worked?;
    let left = left?.unwrap_or_default();
    run.count_unfinished(left.claimed + left.retrying + left.dead);
    Ok(run)
}

impl Run {
    async fn produce(self: Rc<Self>, queue: Queue) {
        while !self.tally.is_over() {
            let room = self.room.acquire().await.expect("it is never closed");
            let id = self.last_id.get() + 1;
            self.last_id.set(id);
            let mut body = vec![b'.'; self.body_bytes];
            body[..ID_BYTES].copy_from_slice(&id.to_le_bytes());
            self.pending.borrow_mut().insert(id, Instant::now());
            match queue.put(body).await {
                Ok(_) => room.forget(),
                Err(error) => {
                    self.pending.borrow_mut().remove(&id);
                    self.tally.failed(&error);
                    if is_lost(&error) {
                        return;
                    }
                    sleep(ERROR_BACKOFF).await;
                }
            }
        }
    }

    /// Records a job's run. It is a violation if the job has run before, or was never enqueued.
    fn record(&self, job: &Job) {
        let id = job.body().first_chunk().copied().map(u64::from_le_bytes);
        match id.and_then(|id| self.pending.borrow_mut().remove(&id)) {
            Some(began) => {
                self.tally.record(began);
                self.room.add_permits(1);
            }
            None => RunStats::count(&self.tally.violations),
        }
    }

    /// Counts a violation for each job that never ran, or that ran and was not acknowledged.
    fn count_unfinished(&self, unacknowledged: u64) {
        let violations = &self.tally.violations;
        let lost = self.pending.borrow().len() as u64;
        violations.set(violations.get() + lost + unacknowledged);
    }
}
