//! Keeps a function whose lock is lost from writing anything more.
//!
//! The function of a lock, a leader or a slot is dropped at a loss, but only at its next `await`.
//! Suppose that its process is paused for a minute, and its next statement is a put. That put would be
//! sent before anything could drop the function, and overwrite the successor's work.
//!
//! So such a function runs as a *block*, which its task knows for as long as it is polled.
//!
//! **Rules.**
//! - Each write first checks the enclosing blocks of its own client, also by the clock. Releases,
//!   resignations and reports on jobs do not.
//! - A lost block is dropped after its grace, but not while it is inside [`despite_loss`].
//! - A spawned task is outside all blocks, so work that outlives one is not failed.

use std::{
    future::poll_fn,
    iter,
    pin::{Pin, pin},
    ptr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt as _, future::FusedFuture as _};
use tokio::time::sleep;

use super::Transport;
use crate::{error::Error, session_state::LossReason};

tokio::task_local! {
    /// The innermost block; `None` inside [`despite_loss`].
    static INNERMOST: Option<Arc<Block>>;
}

/// One run of a function under a grant.
pub(crate) struct Block {
    transport: Arc<Transport>,
    loss: Box<dyn Fn() -> Option<LossReason> + Send + Sync>,
    outer: Option<Arc<Block>>,
    /// How many calls of [`despite_loss`] are under way in it.
    exemptions: AtomicUsize,
    /// Whether one of its writes has failed with the loss.
    has_refused: AtomicBool,
}

impl Block {
    /// A block inside the current one. `loss` says why its grant is lost, if it is.
    pub(crate) fn new(
        transport: Arc<Transport>,
        loss: impl Fn() -> Option<LossReason> + Send + Sync + 'static,
    ) -> Arc<Block> {
        Arc::new(Block {
            transport,
            loss: Box::new(loss),
            outer: innermost(),
            exemptions: AtomicUsize::new(0),
            has_refused: AtomicBool::new(false),
        })
    }

    /// Polls `work` until it ends, or until `grace` after `lost` has resolved. The result of work
    /// that could not write is discarded, as if it had been dropped a moment earlier.
    pub(crate) async fn run<F: Future>(
        self: Arc<Self>,
        lost: impl Future,
        grace: Duration,
        work: Pin<&mut F>,
    ) -> Result<F::Output, LossReason> {
        let overdue = async {
            lost.await;
            if !grace.is_zero() {
                sleep(grace).await;
            }
        };
        let mut overdue = pin!(overdue.fuse());
        let mut interruption = |cx: &mut Context<'_>| {
            let is_overdue = overdue.as_mut().poll(cx).is_ready() || overdue.is_terminated();
            let is_exempt = self.exemptions.load(Ordering::Relaxed) > 0;
            ((is_overdue || grace.is_zero()) && !is_exempt).then(&self.loss)?
        };
        let mut work = pin!(INNERMOST.scope(Some(Arc::clone(&self)), work));
        let done = poll_fn(|cx| {
            if let Some(reason) = interruption(cx) {
                return Poll::Ready(Err(reason));
            }
            match work.as_mut().poll(cx) {
                Poll::Ready(done) => Poll::Ready(Ok(done)),
                // An exemption may just have ended.
                Poll::Pending => interruption(cx).map_or(Poll::Pending, |it| Poll::Ready(Err(it))),
            }
        })
        .await?;
        let has_refused = self.has_refused.load(Ordering::Relaxed);
        has_refused.then(&self.loss).flatten().map_or(Ok(done), Err)
    }

    fn and_outer(&self) -> impl Iterator<Item = &Block> {
        iter::successors(Some(self), |block| block.outer.as_deref())
    }
}

fn innermost() -> Option<Arc<Block>> {
    INNERMOST.try_with(Option::clone).ok().flatten()
}

/// Whether the caller is directly inside [`despite_loss`].
pub(crate) fn is_exempt() -> bool {
    INNERMOST.try_with(Option::is_none).unwrap_or(false)
}

impl Transport {
    /// Fails inside a block of this client whose grant is lost.
    pub(crate) fn allow_write(&self) -> Result<(), Error> {
        let Some(innermost) = innermost() else {
            return Ok(());
        };
        for block in innermost.and_outer() {
            if ptr::eq(&raw const *block.transport, self)
                && let Some(reason) = (block.loss)()
            {
                block.has_refused.store(true, Ordering::Relaxed);
                return Err(refusal(&reason));
            }
        }
        Ok(())
    }
}

/// The error of a write that was not sent.
pub(crate) fn refusal(reason: &LossReason) -> Error {
    let message = format!("{reason}; a write was not sent, which `despite_loss` would allow");
    Error::LockLost { message }
}

/// Runs `work` even if the enclosing lock, leadership or slot is lost, for example to record that
/// failure. Its writes are sent, and the enclosing function is not dropped until it has ended. In the
/// handler of a job that was told to stop, its waits go on too.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// use conclave_client::{Put, despite_loss};
///
/// client.lock("deploy").run(async |_| {
///     if let Err(error) = client.kv().put(Put::new("version", "2")).await {
///         despite_loss(client.queue("alerts").put(error.to_string())).await.ok();
///     }
/// }).await
/// # }
/// ```
pub async fn despite_loss<F: IntoFuture>(work: F) -> F::Output {
    let _exemption = innermost().map(Exemption::begin);
    INNERMOST.scope(None, work.into_future()).await
}

/// Keeps a block, and those around it, from being dropped.
struct Exemption(Arc<Block>);

impl Exemption {
    fn begin(innermost: Arc<Block>) -> Exemption {
        for block in innermost.and_outer() {
            block.exemptions.fetch_add(1, Ordering::Relaxed);
        }
        Exemption(innermost)
    }
}

impl Drop for Exemption {
    fn drop(&mut self) {
        for block in self.0.and_outer() {
            block.exemptions.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
