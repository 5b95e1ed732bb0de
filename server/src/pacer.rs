//! Shares a thread between the node and its clients, and between small calls and bulk work.
//!
//! tokio runs a thread's tasks in order, so the node and its peer links would wait behind
//! thousands of client tasks. Once [`paced`] tasks have used up a time slice, they queue here
//! instead, and the runtime's queue stays short. Bulk work also waits for a [`step`], of which each
//! slice has one, so that it hardly delays renewals and other small calls.
//!
//! Tasks that [carry renewals](hurry) have a line of their own, so that a flood of other calls costs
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
const FLOOD_ENDS_AFTER: Duration = Duration::from_secs(1);

thread_local! {
    static QUEUES: RefCell<Queues> = RefCell::default();
}

#[derive(Default)]
struct Queues {
    /// `None` unless [`run`] serves this thread.
    slice: Option<Duration>,
    /// By [`Priority`].
    lines: [Line; 3],
    flood_ends: Option<Instant>,
    /// That of the running task.
    running: Priority,
    /// It has called [`hurry`], and has spawned no task since.
    hurries_next: bool,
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
struct Line {
    spent: Duration,
    /// Resumed tasks that found the time used up.
    deferred: Vec<Waker>,
    tasks: VecDeque<Waker>,
    /// The number of tasks resumed so far, and thus the ticket of the first in `tasks`.
    resumed: u64,
}

impl Line {
    fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.deferred.is_empty()
    }

    /// Whether a task may run now. If not, it has a ticket and will be woken.
    fn admit(&mut self, slice: Duration, ticket: &mut Option<u64>, waker: &Waker) -> bool {
        match *ticket {
            Some(waiting) if waiting >= self.resumed => {}
            Some(_) if self.spent >= SLICES_PER_BATCH * slice => self.deferred.push(waker.clone()),
            Some(_) => *ticket = None,
            None if self.is_empty() && self.spent < slice => {}
            None => {
                *ticket = Some(self.resumed + self.tasks.len() as u64);
                self.tasks.push_back(waker.clone());
            }
        }
        ticket.is_none()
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

impl Queues {
    fn admit(&mut self, priority: Priority, ticket: &mut Option<u64>, waker: &Waker) -> bool {
        let line = &mut self.lines[priority as usize];
        let may_run = (self.slice).is_none_or(|slice| line.admit(slice, ticket, waker));
        self.running = priority;
        if !may_run {
            self.wake();
        }
        may_run
    }

    /// Counts the time that a task has run, and updates its priority.
    fn charge(&mut self, priority: &mut Priority, began: Instant) {
        let now = Instant::now();
        self.lines[*priority as usize].spent += now - began;
        self.hurries_next = false;
        if self.lines.iter().any(|line| line.tasks.len() > BATCH) {
            self.flood_ends = Some(now + FLOOD_ENDS_AFTER);
        }
        *priority = match self.running {
            Priority::Renewals if self.flood_ends < Some(now) => Priority::Established,
            running => running,
        };
    }

    fn wake(&mut self) {
        if let Some(idle) = self.idle.take() {
            idle.wake();
        }
    }

    fn poll_work(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.lines.iter().all(Line::is_empty) && self.steps.is_empty() {
            self.idle = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn begin_slice(&mut self) {
        (self.lines.iter_mut()).for_each(|line| line.spent = Duration::ZERO);
        while (self.steps.pop_front()).is_some_and(|step| step.send(()).is_err()) {}
    }

    /// Returns whether any task was resumed.
    fn resume_batches(&mut self, slice: Duration) -> bool {
        (self.lines.each_mut().map(|line| line.resume_batch(slice))).contains(&true)
    }
}

/// Serves this thread's queues forever.
pub(crate) async fn run(slice: Duration) {
    QUEUES.with_borrow_mut(|queues| queues.slice = Some(slice));
    loop {
        poll_fn(|context| QUEUES.with_borrow_mut(|queues| queues.poll_work(context))).await;
        // Also polls the sockets and timers.
        task::yield_now().await;
        QUEUES.with_borrow_mut(Queues::begin_slice);
        while QUEUES.with_borrow_mut(|queues| queues.resume_batches(slice)) {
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
    let permitted = QUEUES.with_borrow_mut(|queues| {
        queues.slice.map(|_| {
            let (permit, permitted) = oneshot::channel();
            queues.steps.push_back(permit);
            queues.wake();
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
pub(crate) fn hurry() {
    QUEUES.with_borrow_mut(|queues| {
        queues.running = queues.running.min(Priority::Renewals);
        queues.hurries_next = true;
    });
}

/// Declares that the running task no longer carries renewals.
pub(crate) fn stop_hurrying() {
    QUEUES.with_borrow_mut(|queues| queues.running = Priority::Others);
}

/// Wraps the whole of a task that works for clients.
pub(crate) fn paced<F>(task: F) -> Paced<F> {
    let priority = QUEUES.with_borrow_mut(|queues| match mem::take(&mut queues.hurries_next) {
        true => queues.running,
        false => Priority::Others,
    });
    Paced {
        task,
        priority,
        ticket: None,
    }
}

pin_project! {
    pub(crate) struct Paced<F> {
        #[pin]
        task: F,
        priority: Priority,
        ticket: Option<u64>,
    }
}

impl<F: Future> Future for Paced<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if !QUEUES
            .with_borrow_mut(|queues| queues.admit(*this.priority, this.ticket, context.waker()))
        {
            return Poll::Pending;
        }
        let (began, polled) = (Instant::now(), this.task.poll(context));
        QUEUES.with_borrow_mut(|queues| queues.charge(this.priority, began));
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
            tokio::spawn(paced(async move {
                work.await;
                finished.fetch_add(1, Ordering::Relaxed);
            }))
        };
        let tasks = Vec::from_iter((0..TASKS).map(spawn));
        let count = async move { finished.load(Ordering::Relaxed) };
        let last = match last {
            Some(priority) => tokio::spawn(Paced {
                priority,
                ..paced(count)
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
    async fn a_connection_that_hurries_passes_that_on_to_one_call() {
        let flood = Some(Instant::now() + Duration::from_secs(600));
        for (flood_ends, expected) in [(None, Priority::Established), (flood, Priority::Renewals)] {
            QUEUES.with_borrow_mut(|queues| queues.flood_ends = flood_ends);
            let mut connection = Box::pin(paced(async {
                hurry();
                [paced(()).priority, paced(()).priority]
            }));
            assert_eq!(
                (&mut connection).await,
                [Priority::Renewals, Priority::Others]
            );
            assert_eq!(connection.priority, expected);
        }
    }
}
