//! Shares a thread between the node and its clients, and between small calls and bulk work.
//!
//! tokio runs a thread's tasks in order, so the node and its peer links would wait behind
//! thousands of client tasks. Once [`sliced`] tasks have used up a time slice, they queue here
//! instead, and the runtime's queue stays short. Bulk work also waits for a [`step`], of which each
//! slice has one, so that it hardly delays renewals and other small calls.
//!
//! Tasks that [carry renewals](prioritize) have a line of their own, so that a flood of other calls costs
//! nobody a session. The clients in a flood may have leases too, so those that were there before it
//! have a third.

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
/// Tasks of each line that are resumed together. The node runs between batches, so with few tasks in
/// each, fewer requests would share an iteration.
const BATCH: usize = 128;
/// A batch may overrun its slice, but its other tasks wait again once it has taken this many.
/// Otherwise a batch of slow tasks could delay heartbeats.
const SLICES_PER_BATCH: u32 = 2;
/// A flood lasts until no line has had more than a batch for this long, so that its clients do not
/// count as established after a brief lull.
const CONGESTION_ENDS_AFTER: Duration = Duration::from_secs(1);

thread_local! {
    static SCHEDULER: RefCell<Scheduler> = RefCell::default();
}

#[derive(Default)]
struct Scheduler {
    /// `None` unless [`run`] serves this thread.
    slice: Option<Duration>,
    /// By [`Priority`].
    run_queues: [RunQueue; 3],
    congested_until: Option<Instant>,
    /// That of the running task.
    running: Priority,
    /// It has called [`prioritize`], and has spawned no task since.
    next_task_inherits: bool,
    steps: VecDeque<oneshot::Sender<()>>,
    /// Set while [`run`] is idle.
    idle: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// It has carried renewals while there was no flood.
    Established,
    Renewals,
    #[default]
    Others,
}

/// Tasks that run in order. Each line has a whole slice, so none can starve another.
#[derive(Default)]
struct RunQueue {
    spent: Duration,
    /// Resumed tasks that found the time used up.
    deferred: Vec<Waker>,
    tasks: VecDeque<Waker>,
    /// The number of tasks resumed so far, and thus the ticket of the first in `tasks`.
    resumed: u64,
}

impl RunQueue {
    fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.deferred.is_empty()
    }

    /// Whether a task may run now. If not, it has a ticket and will be woken.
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
        let count = (BATCH.saturating_sub(self.deferred.len())).min(self.tasks.len());
        self.resumed += count as u64;
        (self.deferred.drain(..).chain(self.tasks.drain(..count))).for_each(Waker::wake);
        true
    }
}

impl Scheduler {
    fn admit(&mut self, priority: Priority, position: &mut Option<u64>, waker: &Waker) -> bool {
        let queue = &mut self.run_queues[priority as usize];
        let may_run = (self.slice).is_none_or(|slice| queue.admit(slice, position, waker));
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
        (self.run_queues.iter_mut()).for_each(|queue| queue.spent = Duration::ZERO);
        while (self.steps.pop_front()).is_some_and(|step| step.send(()).is_err()) {}
    }

    /// Returns whether any task was resumed.
    fn resume_batches(&mut self, slice: Duration) -> bool {
        (self
            .run_queues
            .each_mut()
            .map(|queue| queue.resume_batch(slice)))
        .contains(&true)
    }
}

/// Serves this thread's queues forever.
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

/// Declares that the running task carries renewals from now on, and so does the next that it spawns
/// before it yields. For HTTP/2, those are the tasks of the connection and of the call.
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

/// Wraps the whole of a task that works for clients.
pub(crate) fn sliced<F>(task: F) -> Sliced<F> {
    let priority =
        SCHEDULER.with_borrow_mut(
            |scheduler| match mem::take(&mut scheduler.next_task_inherits) {
                true => scheduler.running,
                false => Priority::Others,
            },
        );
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
        let (began, polled) = (Instant::now(), this.task.poll(context));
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
