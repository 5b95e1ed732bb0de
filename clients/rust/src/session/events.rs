//! The stream of session events, such as the loss of a lock, shared by all sessions of a client.
//! When it breaks, the client reconnects and the server lists each session's grants and claims, which
//! reveals any missed losses, slots and requests to step down. A stream that goes silent is not
//! noticed, so renewals carry that list too.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use conclave_proto::v1::{
    self, SessionEvent, WatchSessionsRequest, session_client::SessionClient, session_event::Event,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::{
    clock,
    session::{
        Core,
        grants::{Grants, NO_DEADLINE},
        renewals::Renewable as _,
    },
    session_state::LossReason,
    transport::{
        ATTEMPT_TIMEOUT, Backoff, Failed, RESPONSE_BYTES_MAX, Transport, connections::Api,
        login::Channel,
    },
};

/// How often to check whether the stream must move to another server or has no sessions left.
const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The sessions whose events the client follows.
#[derive(Debug, Default)]
pub(crate) struct Events {
    following: Mutex<Following>,
}

#[derive(Debug, Default)]
struct Following {
    sessions: BTreeMap<i64, Weak<Core>>,
    /// Sends requests on the open stream.
    requests: Option<mpsc::UnboundedSender<WatchSessionsRequest>>,
    is_running: bool,
}

impl Events {
    /// Follows a session until it is removed.
    pub(crate) fn add(self: &Arc<Self>, transport: &Arc<Transport>, core: &Arc<Core>) {
        let mut following = self.following();
        following.sessions.insert(core.id(), Arc::downgrade(core));
        if let Some(requests) = &following.requests
            && requests.send(core.watch_request()).is_err()
        {
            tracing::trace!("the event stream ended; the next one subscribes to all sessions");
        }
        if !following.is_running {
            following.is_running = true;
            let events = Arc::clone(self);
            transport.runtime().spawn(events.run(Arc::clone(transport)));
        }
    }

    /// Stops following this session, unless a later attachment has replaced it.
    pub(crate) fn remove(&self, core: &Arc<Core>) {
        let mut following = self.following();
        let sessions = &mut following.sessions;
        if let Entry::Occupied(followed) = sessions.entry(core.id())
            && followed.get().as_ptr() == Arc::as_ptr(core)
        {
            followed.remove();
        }
    }

    async fn run(self: Arc<Self>, transport: Arc<Transport>) {
        let mut backoff = Backoff::default();
        while let Some(requests) = self.requests_of_new_stream() {
            let (index, connection, channel) = transport.connection(Api::Native);
            let client = SessionClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let streamed = self.stream(&transport, index, client, requests, &mut backoff);
            let Some(Err(status)) = connection.abandoned.run_until_cancelled(streamed).await else {
                backoff = Backoff::default();
                continue;
            };
            let Failed { failure, moved } = transport.failed(index, status);
            tracing::debug!(?failure, "the session event stream failed");
            backoff.pause(moved).await;
        }
    }

    /// Reads a stream until it ends. An event resets `backoff`. Returns `Ok` if the client closed
    /// the stream because it switched servers or has no sessions left.
    async fn stream(
        &self,
        transport: &Transport,
        index: usize,
        mut client: SessionClient<Channel>,
        requests: mpsc::UnboundedReceiver<WatchSessionsRequest>,
        backoff: &mut Backoff,
    ) -> Result<(), Status> {
        let opening = client.watch(UnboundedReceiverStream::new(requests));
        let opened = timeout(ATTEMPT_TIMEOUT, opening).await;
        let opened = opened.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
        let mut events = opened?.into_inner();
        loop {
            tokio::select! {
                event = events.message() => match event? {
                    Some(event) => {
                        *backoff = Backoff::default();
                        self.deliver(event);
                    }
                    None => return Err(Status::unavailable("the server ended the stream")),
                },
                () = sleep(SERVER_CHECK_INTERVAL) => {
                    if !transport.is_current(index) || self.following().sessions.is_empty() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Creates a new stream's request channel, prefilled for all sessions. Returns `None` if there
    /// are no sessions; the task must then exit.
    fn requests_of_new_stream(&self) -> Option<mpsc::UnboundedReceiver<WatchSessionsRequest>> {
        let mut following = self.following();
        if following.sessions.is_empty() {
            following.requests = None;
            following.is_running = false;
            return None;
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        for core in following.sessions.values().filter_map(Weak::upgrade) {
            sender
                .send(core.watch_request())
                .expect("the receiver is alive: it is returned below");
        }
        following.requests = Some(sender);
        Some(receiver)
    }

    fn deliver(&self, event: SessionEvent) {
        let core = self
            .following()
            .sessions
            .get(&event.session_id)
            .and_then(Weak::upgrade);
        let (Some(core), Some(what)) = (core, event.event) else {
            return;
        };
        match what {
            Event::Attached(attached) => deliver_list(&core, attached, event.revision),
            // An older attachment ended: `ended.attachment`, no newer than ours, replaced it.
            Event::Ended(ended) if (1..=core.attachment()).contains(&ended.attachment) => {}
            Event::Ended(ended) => core.ended(loss_reason(ended.reason(), String::new())),
            Event::GrantLost(lost) => core.lose_grants(|grants| lose(grants, lost)),
            Event::StepDown(asked) => core.with_grants(|grants| step_down(grants, &asked)),
            Event::SlotGranted(slot) => core.with_grants(|it| it.offer_slot(slot, event.revision)),
            Event::ClaimEnded(ended) => {
                // Its revision orders nothing, so it must not outdate a list.
                let claim = ended.claim.unwrap_or_default();
                return core.claims.ended(claim, ended.reason());
            }
        }
        core.with_grants(|grants| grants.note_event(event.revision));
    }

    fn following(&self) -> MutexGuard<'_, Following> {
        self.following
            .lock()
            .expect("the sessions mutex is not poisoned")
    }
}

/// Handles a list of the session's grants and claims, from the stream or from a renewal.
pub(super) fn deliver_list(core: &Core, mut attached: v1::SessionAttached, revision: u64) {
    core.claims.listed(&attached.claims, attached.claims_up_to);
    attached.grants.sort_by_key(|grant| grant.token);
    let tokens = BTreeSet::from_iter(attached.grants.iter().map(|grant| grant.token));
    core.lose_grants(|grants| {
        if grants.is_outdated(revision) {
            return;
        }
        // Deliver these first: they carry the reason, which the list of grants lacks.
        for lost in attached.forced {
            lose(grants, lost);
        }
        grants.attached(revision, tokens);
        for grant in attached.grants {
            grants.offer_slot(grant, revision);
        }
        for asked in &attached.step_downs {
            step_down(grants, asked);
        }
    });
}

fn step_down(grants: &mut Grants, asked: &v1::StepDown) {
    let deadline = |ms: u64| clock::now().saturating_add(ms.saturating_mul(1_000));
    grants.step_down(asked.token, asked.within_ms.map_or(NO_DEADLINE, deadline));
}

fn lose(grants: &mut Grants, lost: v1::GrantLost) {
    let reason = loss_reason(lost.reason(), lost.detail);
    if let Some(grant) = lost.grant {
        grants.lost(grant.token, reason);
    }
}

fn loss_reason(reason: v1::LossReason, detail: String) -> LossReason {
    match reason {
        v1::LossReason::SessionExpired => LossReason::SessionExpired,
        v1::LossReason::SessionClosed => LossReason::SessionClosed,
        v1::LossReason::Revoked => LossReason::Revoked,
        v1::LossReason::Forced => LossReason::Forced { reason: detail },
        v1::LossReason::Superseded => LossReason::Superseded,
        // A newer server may send an unknown reason. In any case, the key was deleted.
        v1::LossReason::KeyDeleted | v1::LossReason::Unspecified => LossReason::KeyDeleted,
    }
}
