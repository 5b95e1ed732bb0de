//! Renews a session or lease while the application's runtime is blocked.
//!
//! A handler that awaits a download and then computes for a minute can stop all timers and sockets
//! of its runtime, even if other threads are idle, since it may run on the thread that drives them.
//! The session would expire, and the job would start again elsewhere.
//!
//! **If half of the TTL passes without a confirmed renewal, a thread of this crate renews, on
//! connections of its own.** Ordinary renewals come earlier, so those connections normally do not exist.
//! A failure on them does not move the client's calls to another server.
//! `docs/internals/decisions/fallback-renewals.md` says why not all I/O runs on that thread.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::renewals::Renewable;
use crate::{
    clock,
    error::{Error, Failure},
    transport::{Transport, fallback::Fallback},
};

/// Starts to watch over the renewals, until the result is dropped. Does nothing for a client that
/// was given a runtime.
pub(super) fn start<R: Renewable>(kept: &Arc<R>) -> Option<AbortOnDropHandle<()>> {
    let fallback = kept.transport().fallback()?;
    let runtime = fallback.runtime().inspect_err(|error| {
        tracing::warn!(%error, "failed to start a thread; blocking the runtime will end the session");
    });
    let renewals = renew_when_overdue(Arc::clone(kept), Arc::clone(fallback));
    Some(AbortOnDropHandle::new(runtime.ok()?.spawn(renewals)))
}

/// Logs nothing, since a log that cannot be written may be what blocks the application.
async fn renew_when_overdue<R: Renewable>(kept: Arc<R>, fallback: Arc<Fallback>) {
    let mut transport = None;
    while let Some(wait) = until_overdue(&*kept) {
        let pause = if wait.is_zero() {
            let transport = transport.get_or_insert_with(|| fallback.transport(kept.transport()));
            renew(&*kept, transport).await
        } else {
            transport = None;
            wait
        };
        sleep(pause).await;
    }
}

/// Makes one attempt, and returns the time until the next one.
async fn renew(kept: &impl Renewable, transport: &Arc<Transport>) -> Duration {
    let limit = Duration::from_micros(kept.with_state(|state| state.attempt_timeout()));
    let sent = clock::now();
    let renewed = kept.renew(transport, transport.current(), limit).await;
    match renewed.map_err(|failed| failed.failure) {
        Ok(()) => kept.with_state(|state| state.confirm(clock::now(), sent)),
        Err(Failure::Rejected(Error::SessionLost(reason))) => kept.ended(reason),
        Err(_) => return Duration::from_micros(kept.with_state(|state| state.retry_pause())),
    }
    kept.publish();
    until_overdue(kept).unwrap_or_default()
}

fn until_overdue(kept: &impl Renewable) -> Option<Duration> {
    kept.with_state(|state| state.until_overdue(clock::now()))
}
