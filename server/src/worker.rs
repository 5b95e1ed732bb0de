//! Runs work that cannot be divided into short steps on another thread: TLS handshakes, parsing
//! large requests, and sorting.
//!
//! Each thread that serves clients starts its worker at first use, and ends it when it ends. The
//! worker does one thing at a time, which also bounds the memory that parsing needs.

use std::{cell::OnceCell, future::pending, panic, sync::mpsc, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};
use tokio_util::task::AbortOnDropHandle;

thread_local! {
    /// `None` on a worker itself, and if no thread can be started.
    static WORKER: OnceCell<Option<Worker>> = const { OnceCell::new() };
}

struct Worker {
    runtime: Handle,
    _stop_on_drop: oneshot::Sender<()>,
}

impl Worker {
    fn start() -> Option<Self> {
        let (_stop_on_drop, stopped) = oneshot::channel();
        let (started, runtime) = mpsc::channel();
        let serve = move || {
            WORKER.with(|worker| worker.set(None).ok());
            let runtime = Builder::new_current_thread().enable_time().build().ok()?;
            started.send(runtime.handle().clone()).ok()?;
            runtime.block_on(stopped).ok()
        };
        let builder = thread::Builder::new().name("conclave-worker".to_owned());
        let runtime = builder.spawn(serve).ok().and_then(|_| runtime.recv().ok());
        if runtime.is_none() {
            tracing::warn!("cannot start a worker thread; large requests may delay others");
        }
        Some(Self {
            runtime: runtime?,
            _stop_on_drop,
        })
    }
}

/// Runs `work` on this thread's worker, without the task's local values. Dropping the returned
/// future cancels it.
pub(crate) async fn run<F>(work: F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let runtime = WORKER.with(|worker| {
        let worker = worker.get_or_init(Worker::start).as_ref();
        worker.map(|worker| worker.runtime.clone())
    });
    let Some(runtime) = runtime else {
        return Box::pin(work).await;
    };
    match AbortOnDropHandle::new(runtime.spawn(work)).await {
        Ok(output) => output,
        Err(error) if error.is_panic() => panic::resume_unwind(error.into_panic()),
        // The worker has ended, so this thread is ending.
        Err(_) => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn this_thread_continues_while_the_worker_is_busy() {
        let (resume, resumed) = mpsc::channel();
        let blocking = run(async move { run(async move { resumed.recv() }).await });
        let (received, sent) = tokio::join!(blocking, async { resume.send(7) });
        assert_eq!((received, sent), (Ok(7), Ok(())));
    }
}
