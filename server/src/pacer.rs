//! Shares a thread between the node and its clients, and between small calls and bulk work.
//!
//! tokio runs a thread's tasks in order, so the node and its peer links would wait behind
//! thousands of client tasks. Once [`paced`] tasks have used up a time slice, they queue here
//! instead, and the runtime's queue stays short. Bulk work also waits for a [`step`], of which each
//! slice has one, so that it hardly delays renewals and other small calls.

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

/// How long client tasks may run before the node and the peer links get the thread.
pub(crate) const SLICE: Duration = Duration::from_millis(5);
/// Tasks resumed together. All of them run, even if the first uses up the slice. The node runs
/// between batches, so with few tasks in each, fewer requests would share an iteration.
const BATCH: usize = 128;

thread_local! {
    static QUEUES: RefCell<Queues> = RefCell::default();
}

#[derive(Default)]
struct Queues {
    is_running: bool,
    /// `None` if clients have this thread to themselves.
    slice: Option<Duration>,
    spent: Duration,
    tasks: VecDeque<Waker>,
    /// The number of tasks resumed so far, and thus the ticket of the first in the queue.
    resumed: u64,
    steps: VecDeque<oneshot::Sender<()>>,
    /// Set while [`run`] is idle.
    idle: Option<Waker>,
}

impl Queues {
    fn is_spent(&self) -> bool {
        self.slice.is_some_and(|slice| self.spent >= slice)
    }

    /// Whether a task may run now. If not, it has a ticket and will be woken.
    fn admit(&mut self, ticket: &mut Option<u64>, waker: &Waker) -> bool {
        if ticket.is_some() {
            return ticket.take_if(|ticket| *ticket < self.resumed).is_some();
        }
        if self.tasks.is_empty() && !self.is_spent() {
            return true;
        }
        *ticket = Some(self.resumed + self.tasks.len() as u64);
        self.tasks.push_back(waker.clone());
        self.wake();
        false
    }

    fn wake(&mut self) {
        if let Some(idle) = self.idle.take() {
            idle.wake();
        }
    }

    fn poll_work(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.tasks.is_empty() && self.steps.is_empty() {
            self.idle = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn begin_slice(&mut self) {
        self.spent = Duration::ZERO;
        while (self.steps.pop_front()).is_some_and(|step| step.send(()).is_err()) {}
    }

    /// Returns whether any task was resumed.
    fn resume_batch(&mut self) -> bool {
        let count = match self.is_spent() {
            true => 0,
            false => self.tasks.len().min(BATCH),
        };
        self.resumed += count as u64;
        self.tasks.drain(..count).for_each(Waker::wake);
        count > 0
    }
}

/// Serves this thread's queues forever. Without a `slice`, only steps queue.
pub(crate) async fn run(slice: Option<Duration>) {
    QUEUES.with_borrow_mut(|queues| (queues.is_running, queues.slice) = (true, slice));
    loop {
        poll_fn(|context| QUEUES.with_borrow_mut(|queues| queues.poll_work(context))).await;
        // Also polls the sockets and timers.
        task::yield_now().await;
        QUEUES.with_borrow_mut(Queues::begin_slice);
        while QUEUES.with_borrow_mut(Queues::resume_batch) {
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
        queues.is_running.then(|| {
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

/// Wraps the whole of a task that works for clients.
pub(crate) fn paced<F>(task: F) -> Paced<F> {
    let ticket = None;
    Paced { task, ticket }
}

pin_project! {
    pub(crate) struct Paced<F> {
        #[pin]
        task: F,
        ticket: Option<u64>,
    }
}

impl<F: Future> Future for Paced<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if QUEUES.with_borrow(|queues| queues.slice.is_none()) {
            return this.task.poll(context);
        }
        if !QUEUES.with_borrow_mut(|queues| queues.admit(this.ticket, context.waker())) {
            return Poll::Pending;
        }
        let (began, polled) = (Instant::now(), this.task.poll(context));
        QUEUES.with_borrow_mut(|queues| queues.spent += began.elapsed());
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
    async fn finished_before_the_last<F>(many: impl Fn() -> F, is_last_paced: bool) -> usize
    where
        F: Future<Output = ()> + Send + 'static,
    {
        tokio::spawn(run(Some(Duration::from_nanos(1))));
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
        let last = match is_last_paced {
            true => tokio::spawn(paced(count)),
            false => tokio::spawn(count),
        };
        assert!(join_all(tasks).await.iter().all(Result::is_ok));
        last.await.unwrap()
    }

    #[tokio::test]
    async fn the_node_does_not_wait_behind_client_tasks() {
        assert!(finished_before_the_last(async || (), false).await < TASKS / 4);
    }

    #[tokio::test]
    async fn a_small_call_does_not_wait_behind_bulk_work() {
        assert!(finished_before_the_last(step, true).await < TASKS / 4);
    }
}
