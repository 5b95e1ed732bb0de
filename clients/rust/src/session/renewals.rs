//! Keeps a session or lease alive. [`SessionState`] decides when to renew; this module chooses the
//! server and connection for each renewal, so that a hung server does not cost a session its locks.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
    time::sleep,
};

use super::fallback;
use crate::{
    clock,
    error::{Error, Failure},
    session_state::{Attempt, LossReason, Micros, SessionState, Status},
    transport::{Failed, Transport, connections::Api},
};

/// A session or a lease, which is renewed until it is lost.
pub(crate) trait Renewable: Send + Sync + 'static {
    /// The API that renewals use.
    const API: Api;

    fn transport(&self) -> &Arc<Transport>;

    fn with_state<T>(&self, look: impl FnOnce(&mut SessionState) -> T) -> T;

    /// Publishes the status to subscribers.
    fn status(&self) -> &watch::Sender<Status>;

    /// Wakes the renewal task.
    fn changed(&self) -> &Notify;

    /// Renews once through this server. [`Error::SessionLost`] means the session or lease ended.
    fn renew(
        &self,
        transport: &Arc<Transport>,
        server: usize,
        limit: Duration,
    ) -> impl Future<Output = Result<(), Failed>> + Send;

    /// Called once, when the loss is detected.
    fn on_loss(&self) {}

    /// Ends the session or lease. The first reason wins.
    fn ended(&self, reason: LossReason) {
        self.with_state(|state| state.ended(clock::now(), reason));
        self.publish();
        self.changed().notify_one();
    }

    fn lost_now(&self) -> Option<LossReason> {
        self.with_state(|state| state.lost_at(clock::now()))
    }

    fn changes(&self) -> watch::Receiver<Status> {
        let changes = self.status().subscribe();
        // Wake the renewal task, which must now poll the clock more often.
        self.changed().notify_one();
        changes
    }

    /// Updates the published status, and notifies subscribers of a change.
    fn publish(&self) {
        let mut is_lost = false;
        let is_changed = self.status().send_if_modified(|shown| {
            // Read the status inside this closure, or an older one could overwrite a newer one.
            let status = self.with_state(|state| state.status(clock::now()));
            is_lost = matches!(status, Status::Lost(_));
            // Do not notify if only the remaining time has changed.
            let is_changed = std::mem::discriminant(shown) != std::mem::discriminant(&status);
            *shown = status;
            is_changed
        });
        if is_lost && is_changed {
            self.on_loss();
        }
    }
}

/// The renewals in flight, their servers and when they were sent, oldest first.
#[derive(Default)]
struct InFlight(Vec<(Attempt, usize, Micros)>);

impl InFlight {
    /// Chooses the server for another renewal. A silent one gets a new connection, since its address
    /// may be that of a load balancer.
    fn begin(&mut self, attempt: Attempt, transport: &Transport, api: Api) -> usize {
        let silent: Vec<usize> = self.0.iter().map(|(_, server, _)| *server).collect();
        let server = transport.hedge_server(&silent);
        if let Some((.., sent)) = self.0.iter().rfind(|(_, silent, _)| *silent == server) {
            transport.renewal_is_late(server, api, *sent);
        }
        self.0.push((attempt, server, clock::now()));
        server
    }

    /// Handles the end of a renewal. If its server responded, servers with older outstanding
    /// renewals are probably hung, so the entire client fails over from them.
    fn end(&mut self, attempt: Attempt, has_response: bool, transport: &Transport) {
        let position = self.0.iter().position(|(other, ..)| *other == attempt);
        let position = position.expect("each attempt ends once");
        let (_, responder, _) = self.0.remove(position);
        let earlier = self.0[..position].iter().map(|(_, server, _)| *server);
        if has_response {
            earlier
                .filter(|silent| *silent != responder)
                .for_each(|silent| transport.overtaken(silent));
        }
    }
}

/// Returns the task that renews until the session or lease is lost. The fallback starts at once, since
/// the caller may block before the task runs, and ends when the task is dropped.
pub(crate) fn keep_alive<R: Renewable>(kept: Arc<R>) -> impl Future<Output = ()> {
    let fallback = fallback::start(&kept);
    async move {
        renew_until_lost(&kept).await;
        drop(fallback);
    }
}

async fn renew_until_lost<R: Renewable>(kept: &Arc<R>) {
    let mut renewals = JoinSet::new();
    let mut in_flight = InFlight::default();
    loop {
        let poll = kept.with_state(|state| state.poll(clock::now()));
        kept.publish();
        if let Some(attempt) = poll.renew {
            let server = in_flight.begin(attempt, kept.transport(), R::API);
            let limit = Duration::from_micros(kept.with_state(|state| state.answer_timeout()));
            let kept = Arc::clone(kept);
            renewals.spawn(async move {
                let renewed = kept.renew(kept.transport(), server, limit).await;
                (attempt, renewed)
            });
        }
        let Some(wake_at) = poll.wake_at else {
            return;
        };
        let mut pause = Duration::from_micros(wake_at.saturating_sub(clock::now()));
        if kept.status().receiver_count() > 0 {
            pause = pause.min(clock::POLL_INTERVAL);
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = kept.changed().notified() => {}
            Some(Ok((attempt, renewed))) = renewals.join_next() => {
                in_flight.end(attempt, has_response(&renewed), kept.transport());
                kept.with_state(|state| note(state, attempt, renewed));
            }
        }
    }
}

fn has_response(renewed: &Result<(), Failed>) -> bool {
    match renewed {
        Ok(()) => true,
        Err(failed) => failed.failure.is_of_server(),
    }
}

fn note(state: &mut SessionState, attempt: Attempt, renewed: Result<(), Failed>) {
    let now = clock::now();
    match renewed {
        Ok(()) => state.renewed(now, attempt),
        Err(Failed {
            failure: Failure::Rejected(Error::SessionLost(reason)),
            ..
        }) => state.ended(now, reason),
        Err(failed) => {
            tracing::debug!(failure = ?failed.failure, "failed to renew the session");
            state.renewal_failed(now, attempt);
        }
    }
}
