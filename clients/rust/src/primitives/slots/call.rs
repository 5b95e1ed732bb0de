//! One call of the user's work, for one grant of a slot.

use std::{panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{sync::Mutex, time::timeout};

use super::Slot;

/// The pause after work has ended by itself. The slot may be granted again, which must not spin.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// How long a grant waits for the earlier call of its index, before another instance may try.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// The user's function, with its error as text.
pub(super) type Work = Arc<dyn Fn(Slot) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Runs the work, and returns the slot once it may be resigned. The calls for an index share `turn`.
pub(super) async fn run(work: Work, slot: Slot, turn: Arc<Mutex<()>>, grace: Duration) -> Slot {
    let Ok(_turn) = timeout(TURN_TIMEOUT, turn.lock()).await else {
        tracing::warn!(
            slot = slot.name(),
            "resigning a slot whose earlier work still runs"
        );
        return slot;
    };
    if slot.is_stepping_down() {
        return slot;
    }
    let ended = {
        // The function may panic before it returns its future.
        let call = pin!(AssertUnwindSafe(async { work(slot.clone()).await }).catch_unwind());
        let ended = slot.leadership.enclose(grace, call).await;
        ended.map(|it| it.unwrap_or_else(|_| Err("it panicked".to_owned())))
    };
    match ended {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(slot = slot.name(), %error, "the work of a slot failed"),
        Err(reason) => tracing::info!(slot = slot.name(), %reason, "slot lost"),
    }
    timeout(RESTART_PAUSE, slot.stepping_down()).await.ok();
    slot
}
