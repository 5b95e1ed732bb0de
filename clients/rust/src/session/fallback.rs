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

use std::{sync::Arc, thread, time::Duration};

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
    let renewals = stand_in(Arc::clone(kept), Arc::clone(fallback));
    Some(AbortOnDropHandle::new(runtime.ok()?.spawn(renewals)))
}

async fn stand_in<R: Renewable>(kept: Arc<R>, fallback: Arc<Fallback>) {
    while let Some(wait) = until_overdue(&*kept) {
        if wait.is_zero() {
            renew_while_overdue(&*kept, &fallback.transport(kept.transport())).await;
        } else {
            sleep(wait).await;
        }
    }
}

/// Returns once an ordinary renewal has succeeded, or the session is lost.
async fn renew_while_overdue(kept: &impl Renewable, transport: &Arc<Transport>) {
    let limit = Duration::from_micros(kept.with_state(|state| state.attempt_timeout()));
    let retry_pause = Duration::from_micros(kept.with_state(|state| state.retry_pause()));
    let mut attempts_before = None;
    let mut has_warned = false;
    while until_overdue(kept) == Some(Duration::ZERO) {
        let sent = clock::now();
        let renewed = kept.renew(transport, transport.current(), limit).await;
        match renewed.map_err(|failed| failed.failure) {
            Ok(()) => {
                kept.with_state(|state| state.confirm(clock::now(), sent));
                kept.publish();
                // In an outage, the runtime goes on trying. A blocked one does not.
                let attempts = kept.with_state(|state| state.attempts());
                if attempts_before.replace(attempts) == Some(attempts) && !has_warned {
                    has_warned = true;
                    warn_of_blocked_runtime();
                }
                sleep(until_overdue(kept).unwrap_or_default()).await;
            }
            Err(Failure::Rejected(Error::SessionLost(reason))) => kept.ended(reason),
            Err(_) => sleep(retry_pause).await,
        }
    }
}

/// On another thread, since a log that cannot be written may be what blocks the application.
fn warn_of_blocked_runtime() {
    let warn = || {
        tracing::warn!(
            "the client's runtime seems to be blocked; a thread keeps its session or lease alive, \
             with all its locks, leaderships and jobs"
        );
    };
    thread::Builder::new().spawn(warn).ok();
}

fn until_overdue(kept: &impl Renewable) -> Option<Duration> {
    kept.with_state(|state| state.until_overdue(clock::now()))
}
