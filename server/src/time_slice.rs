//! Runs client tasks in time slices, so that they cannot starve the node on a shared thread.
//!
//! tokio polls a thread's tasks in the order in which they were woken. If 50,000 calls are ready
//! and each takes 20 µs, the node and the peer links wait a second for the thread. That is twice
//! the default election timeout, so a leader that is merely busy would be replaced.
//!
//! Every client task is therefore wrapped in [`sliced`], which measures how long it runs. Once such
//! tasks have used up a *slice* of 5 ms, further ones wait in a [`RunQueue`], outside the runtime.
//! [`run`] wakes them in *batches* of up to 128, so the runtime's own queue stays short, and the
//! node gets the thread between two batches:
//!
//! ```text
//! |-------------- one slice ---------------|-------------- the next ----------------|
//!  I/O  step  batch  node  batch  node      I/O  step  batch  node  batch  node
//! ```
//!
//! A renewal that waited behind those 50,000 calls could cost its client a session. So there are
//! three run queues, one per [`Priority`], and each may use 5 ms of every slice:
//!
//! | queue | tasks |
//! |---|---|
//! | `Others` | all that have not called [`prioritize`] |
//! | `Renewals` | those that began to carry renewals during the current congestion |
//! | `Established` | those that carried renewals before it |
//!
//! *Congestion* means that some queue has held more than a batch within the last second. The
//! clients that cause it may renew sessions too, which is why the earlier ones are kept apart.
//!
//! Bulk work, such as compressing a large response, is divided into *steps* of up to a millisecond.
//! Each slice permits one [`step`] in all, so that many large responses hardly delay small calls.
//! See also "One thread" in `docs/internals/decisions/speed.md`.

use std::{
    cell::RefCell,
    collections::VecDeque,
    future::poll_fn,
    mem,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use pin_project_lite::pin_project;
use tokio::{sync::oneshot, task};

/// How long client tasks may run before the node and the peer links get the thread. It is far below
/// the default heartbeat interval, while much shorter slices reduce throughput.
pub(crate) const SLICE: Duration = Duration::from_millis(5);
/// The most tasks of one queue that are woken together. The node runs between batches, so with
/// smaller ones, fewer requests would share an iteration of its event loop.
const BATCH: usize = 128;
/// A batch may overrun its slice. But once its queue has used the time of this many slices, the
/// rest of the batch waits for the next slice, or slow tasks could delay heartbeats.
const SLICES_PER_BATCH: u32 = 2;
/// Congestion lasts until no queue has held more than a batch for this long, so that the clients
/// that cause it do not count as established after a brief lull.
const CONGESTION_ENDS_AFTER: Duration = Duration::from_secs(1);

thread_local! {
    static SCHEDULER: RefCell<Scheduler> = RefCell::default();
}

#[derive(Default)]
struct Scheduler {
    /// `None` unless [`run`] serves this thread.
    slice: Option<Duration>,
    /// Indexed by [`Priority`].
    run_queues: [RunQueue; 3],
    congested_until: Option<Instant>,
    /// The priority of the task that is being polled.
    running: Priority,
    /// Whether that task has called [`prioritize`] in this poll, and has spawned no task since.
    next_task_inherits: bool,
    /// The callers of [`step`] that wait for their turn.
    steps: VecDeque<oneshot::Sender<()>>,
    /// Set while [`run`] is idle.
    idle: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The task has carried renewals at a time without congestion.
    Established,
    /// The task carries renewals, but so far only during congestion.
    Renewals,
    #[default]
    Others,
}

/// The waiting tasks of one priority. Each queue has a whole slice, so none can starve another.
#[derive(Default)]
struct RunQueue {
    /// How long tasks of this priority have run in the current slice.
    spent: Duration,
    /// Tasks that were woken, but found the time used up. They lead the next batch.
    deferred: Vec<Waker>,
    tasks: VecDeque<Waker>,
    /// The number of tasks resumed so far. Positions count from the first task that ever waited, so
    /// this is also the position of the front of `tasks`.
    resumed: u64,
}

impl RunQueue {
    fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.deferred.is_empty()
    }

    /// Whether a task may run now. If not, the task has a `position` in this queue, and will be
    /// woken in its turn.
    fn admit(&mut self, slice: Duration, position: &mut Option<u64>, waker: &Waker) -> bool {
        match *position {
            Some(waiting) if waiting >= self.resumed => {}
            Some(_) if self.spent >= SLICES_PER_BATCH * slice => self.deferred.push(waker.clone()),
            Some(_) => *position = None,
            None if self.is_empty() && self.spent < slice => {}
            None => {
                *position = Some(self.resumed + self.tasks.len() as u64);
                self.tasks.push_back(waker.clone());
            }
        }
        position.is_none()
    }

    /// Returns whether any task was resumed.
    fn resume_batch(&mut self, slice: Duration) -> bool {
        if self.is_empty() || self.spent >= slice {
            return false;
        }
        let count = BATCH
            .saturating_sub(self.deferred.len())
            .min(self.tasks.len());
        self.resumed += count as u64;
        self.deferred
            .drain(..)
            .chain(self.tasks.drain(..count))
            .for_each(Waker::wake);
        true
    }
}

impl Scheduler {
    fn admit(&mut self, priority: Priority, position: &mut Option<u64>, waker: &Waker) -> bool {
        let queue = &mut self.run_queues[priority as usize];
        let may_run = self
            .slice
            .is_none_or(|slice| queue.admit(slice, position, waker));
        self.running = priority;
        if !may_run {
            self.wake();
        }
        may_run
    }

    /// Counts the time that a task has run, and updates its priority.
    fn charge(&mut self, priority: &mut Priority, began: Instant) {
        let now = Instant::now();
        self.run_queues[*priority as usize].spent += now - began;
        self.next_task_inherits = false;
        if self
            .run_queues
            .iter()
            .any(|queue| queue.tasks.len() > BATCH)
        {
            self.congested_until = Some(now + CONGESTION_ENDS_AFTER);
        }
        *priority = match self.running {
            Priority::Renewals if self.congested_until < Some(now) => Priority::Established,
            running => running,
        };
    }

    fn wake(&mut self) {
        if let Some(idle) = self.idle.take() {
            idle.wake();
        }
    }

    fn poll_work(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.run_queues.iter().all(RunQueue::is_empty) && self.steps.is_empty() {
            self.idle = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn begin_slice(&mut self) {
        self.run_queues
            .iter_mut()
            .for_each(|queue| queue.spent = Duration::ZERO);
        while self
            .steps
            .pop_front()
            .is_some_and(|step| step.send(()).is_err())
        {}
    }

    /// Returns whether any task was resumed.
    fn resume_batches(&mut self, slice: Duration) -> bool {
        self.run_queues
            .each_mut()
            .map(|queue| queue.resume_batch(slice))
            .contains(&true)
    }
}

/// Begins slices and resumes batches on this thread, forever. On a thread without this task, client
/// tasks never wait.
pub(crate) async fn run(slice: Duration) {
    SCHEDULER.with_borrow_mut(|scheduler| scheduler.slice = Some(slice));
    loop {
        poll_fn(|context| SCHEDULER.with_borrow_mut(|scheduler| scheduler.poll_work(context)))
            .await;
        // Also polls the sockets and timers.
        task::yield_now().await;
        SCHEDULER.with_borrow_mut(Scheduler::begin_slice);
        while SCHEDULER.with_borrow_mut(|scheduler| scheduler.resume_batches(slice)) {
            requeue().await;
        }
    }
}

/// Goes to the back of the runtime's queue, without the system call of [`task::yield_now`].
async fn requeue() {
    let mut is_queued = false;
    poll_fn(|context| {
        if mem::replace(&mut is_queued, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Waits for permission to do up to a millisecond of bulk work. Unlike a lock, the permission
/// blocks nobody if the caller is never polled again.
pub(crate) async fn step() {
    let permitted = SCHEDULER.with_borrow_mut(|scheduler| {
        scheduler.slice.map(|_| {
            let (permit, permitted) = oneshot::channel();
            scheduler.steps.push_back(permit);
            scheduler.wake();
            permitted
        })
    });
    match permitted {
        // Fails only if the thread is ending.
        Some(permitted) => permitted.await.unwrap_or_default(),
        None => task::yield_now().await,
    }
}

/// Declares that the running task carries renewals from now on.
///
/// The next task that the caller wraps in [`sliced`] before it yields inherits the priority. With
/// HTTP/2, the connection's task sees the path of a call, and hyper then spawns a task for that
/// call. A renewal needs both tasks to run soon.
pub(crate) fn prioritize() {
    SCHEDULER.with_borrow_mut(|scheduler| {
        scheduler.running = scheduler.running.min(Priority::Renewals);
        scheduler.next_task_inherits = true;
    });
}

/// Declares that the running task no longer carries renewals.
pub(crate) fn deprioritize() {
    SCHEDULER.with_borrow_mut(|scheduler| scheduler.running = Priority::Others);
}

/// Makes a task that works for clients run in time slices. It must wrap the whole task.
pub(crate) fn sliced<F>(task: F) -> Sliced<F> {
    let priority = SCHEDULER.with_borrow_mut(|scheduler| {
        if mem::take(&mut scheduler.next_task_inherits) {
            scheduler.running
        } else {
            Priority::Others
        }
    });
    Sliced {
        task,
        priority,
        position: None,
    }
}

pin_project! {
    pub(crate) struct Sliced<F> {
        #[pin]
        task: F,
        priority: Priority,
        position: Option<u64>,
    }
}

impl<F: Future> Future for Sliced<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if !SCHEDULER.with_borrow_mut(|scheduler| {
            scheduler.admit(*this.priority, this.position, context.waker())
        }) {
            return Poll::Pending;
        }
        let began = Instant::now();
        let polled = this.task.poll(context);
        SCHEDULER.with_borrow_mut(|scheduler| scheduler.charge(this.priority, began));
        polled
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use futures_util::future::join_all;

    use super::*;

    const TASKS: usize = 1_000;

    /// Spawns many tasks and then one more. Returns how many of the others finished before that.
    async fn finished_before_the_last<F>(many: impl Fn() -> F, last: Option<Priority>) -> usize
    where
        F: Future<Output = ()> + Send + 'static,
    {
        tokio::spawn(run(Duration::from_nanos(1)));
        let finished = Arc::new(AtomicUsize::new(0));
        let spawn = |_| {
            let (work, finished) = (many(), Arc::clone(&finished));
            tokio::spawn(sliced(async move {
                work.await;
                finished.fetch_add(1, Ordering::Relaxed);
            }))
        };
        let tasks = Vec::from_iter((0..TASKS).map(spawn));
        let count = async move { finished.load(Ordering::Relaxed) };
        let last = match last {
            Some(priority) => tokio::spawn(Sliced {
                priority,
                ..sliced(count)
            }),
            None => tokio::spawn(count),
        };
        assert!(join_all(tasks).await.iter().all(Result::is_ok));
        last.await.unwrap()
    }

    #[tokio::test]
    async fn the_node_does_not_wait_behind_client_tasks() {
        assert!(finished_before_the_last(async || (), None).await < TASKS / 4);
    }

    #[tokio::test]
    async fn a_small_call_does_not_wait_behind_bulk_work() {
        assert!(finished_before_the_last(step, Some(Priority::Others)).await < TASKS / 4);
    }

    #[tokio::test]
    async fn a_renewal_does_not_wait_behind_other_calls() {
        assert!(finished_before_the_last(async || (), Some(Priority::Renewals)).await < TASKS / 4);
    }

    #[tokio::test]
    async fn a_prioritized_connection_passes_its_priority_on_to_one_call() {
        let congested = Some(Instant::now() + Duration::from_secs(600));
        for (congested_until, expected) in [
            (None, Priority::Established),
            (congested, Priority::Renewals),
        ] {
            SCHEDULER.with_borrow_mut(|scheduler| scheduler.congested_until = congested_until);
            let mut connection = Box::pin(sliced(async {
                prioritize();
                [sliced(()).priority, sliced(()).priority]
            }));
            assert_eq!(
                (&mut connection).await,
                [Priority::Renewals, Priority::Others]
            );
            assert_eq!(connection.priority, expected);
        }
    }
}
