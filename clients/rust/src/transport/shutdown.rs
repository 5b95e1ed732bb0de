//! Notices that the runtime of a client has shut down.
//!
//! A client can outlive its runtime, as one in a `static` does after the first `#[tokio::test]`. Its
//! connections and tasks are gone then, so a caller in another runtime would wait for ever, or blame
//! the cluster. **Such calls fail with [`Error::RuntimeStopped`](crate::Error::RuntimeStopped).**

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use tokio::{runtime::Handle, sync::oneshot, task::JoinHandle};

/// Watches a runtime through a task that ends only with it, or with this value. The wrapper keeps the
/// client's public types `UnwindSafe`.
#[derive(Debug)]
pub(super) struct Shutdown(AssertUnwindSafe<oneshot::Sender<()>>);

impl Shutdown {
    pub(super) fn watch(runtime: &Handle) -> Shutdown {
        let (sender, receiver) = oneshot::channel();
        runtime.spawn(receiver);
        Shutdown(AssertUnwindSafe(sender))
    }

    pub(super) fn has_happened(&self) -> bool {
        self.0.is_closed()
    }
}

/// Spawns a task that callers wait for. If the runtime drops it unfinished, `release` must wake them.
/// On a runtime that has already shut down, `release` runs within this call.
pub(crate) fn spawn_or_release(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
    release: impl FnOnce() + Send + 'static,
) -> JoinHandle<()> {
    let unfinished = OnDrop::new(release);
    runtime.spawn(task.map(move |()| unfinished.disarm()))
}

/// Runs an action when it is dropped, unless it was disarmed.
pub(crate) struct OnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> OnDrop<F> {
    pub(crate) fn new(action: F) -> Self {
        OnDrop(Some(action))
    }

    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        if let Some(action) = self.0.take() {
            action();
        }
    }
}
