//! Session event streams.
//!
//! The node thread pushes query responses and session events into one bounded queue per stream.
//! They are thus in causal order, and revisions identify the events that follow a snapshot. If a
//! slow client fills the queue, the stream ends; the client reattaches and gets a fresh snapshot.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use conclave_core::{
    ids::{Attachment, Revision, SessionId},
    node::Request,
    replica::{AnswerBody, Failure, Query, SessionEventBody},
    session::EndReason,
};
use conclave_primitives::{contention, coordinator, queue, see_grants};
use conclave_proto::v1::{self, session_event};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::{
    api::native::{convert, validate},
    node::{
        caller,
        context::{Answer, ServiceContext},
        session_hub::{Inbox, InboxItem, InboxItemBody, QUEUED_MAX},
        status::ApiError,
    },
};

/// Maximum sessions per stream that are waiting for their snapshot. Reading pauses at the limit,
/// which keeps the snapshots from overflowing the stream's queue of `QUEUED_MAX`.
const ATTACHING_MAX: usize = 1_024;
/// Converted events buffered for the connection. A few suffice to keep it busy, since a backlog
/// waits in the stream's queue.
const BUFFERED: usize = 64;

const _: () = assert!(2 * ATTACHING_MAX < QUEUED_MAX);

/// The sessions of one stream, each with the revision of its snapshot.
#[derive(Debug, Default)]
struct Attachments {
    sessions: BTreeMap<SessionId, Followed>,
    asking: usize,
}

#[derive(Clone, Copy, Debug)]
struct Followed {
    /// The attachment that follows the session; 0 means the first.
    attachment: u64,
    /// The revision of the snapshot sent. Earlier events are dropped, since it includes them.
    since: Option<Revision>,
}

impl Attachments {
    fn ask(&mut self, of: Attachment) {
        let asked = Followed {
            attachment: of.number,
            since: None,
        };
        let before = self.sessions.insert(of.session, asked);
        if before.is_none_or(|before| before.since.is_some()) {
            self.asking += 1;
        }
    }

    /// Stops following a session; returns whether it was followed.
    fn leave(&mut self, session: SessionId) -> bool {
        let Some(followed) = self.sessions.remove(&session) else {
            return false;
        };
        if followed.since.is_none() {
            self.asking -= 1;
        }
        true
    }

    /// Converts an item to a client event, if any. An error ends the stream.
    fn take(&mut self, item: InboxItem) -> Result<Option<v1::SessionEvent>, ApiError> {
        let InboxItem { session, body } = item;
        match body {
            InboxItemBody::Grants(outcome) => self.attached(session, outcome?),
            InboxItemBody::Liveness(outcome) => {
                let Answer { revision, body, .. } = outcome?;
                match body {
                    AnswerBody::SessionEnded(end) => Ok(self.ended(session, revision, end)),
                    AnswerBody::Session(found) => {
                        Ok(self.superseded(session, revision, found.attachment))
                    }
                    AnswerBody::Denied(why) => Err(why.into()),
                    _ => Ok(None),
                }
            }
            InboxItemBody::Happened(revision, SessionEventBody::SessionEnded(end)) => {
                Ok(self.ended(session, revision, end))
            }
            InboxItemBody::Happened(revision, SessionEventBody::SessionAttached { attachment }) => {
                Ok(self.superseded(session, revision, attachment))
            }
            InboxItemBody::Happened(revision, SessionEventBody::Machine(event)) => {
                Ok(self.handle_event(session, revision, event))
            }
        }
    }

    fn attached(
        &mut self,
        session: SessionId,
        response: Answer,
    ) -> Result<Option<v1::SessionEvent>, ApiError> {
        if let AnswerBody::Denied(why) = response.body {
            return Err(ApiError::Denied(why));
        }
        let AnswerBody::Query(coordinator::QueryResult::Detailed(details)) = response.body else {
            return Err(ApiError::Internal("session details"));
        };
        let attached = convert::attached(*details)?;
        let Some(followed) = self.sessions.get_mut(&session) else {
            return Ok(None);
        };
        if followed.since.replace(response.revision).is_none() {
            self.asking -= 1;
        }
        Ok(Some(event(
            session,
            response.revision,
            session_event::Event::Attached(attached),
        )))
    }

    fn ended(
        &mut self,
        session: SessionId,
        revision: Revision,
        end: EndReason,
    ) -> Option<v1::SessionEvent> {
        self.leave(session).then(|| ended(session, revision, end))
    }

    /// Handles a new attachment. A stream that follows an older one is notified that it has ended.
    fn superseded(
        &mut self,
        session: SessionId,
        revision: Revision,
        present: u64,
    ) -> Option<v1::SessionEvent> {
        let followed = self.sessions.get(&session)?;
        if followed.attachment.max(1) >= present {
            return None;
        }
        self.leave(session);
        let ended = v1::SessionEnded {
            reason: v1::LossReason::Superseded.into(),
            attachment: present,
        };
        Some(event(session, revision, session_event::Event::Ended(ended)))
    }

    fn handle_event(
        &self,
        session: SessionId,
        revision: Revision,
        happened: coordinator::Event,
    ) -> Option<v1::SessionEvent> {
        let since = self.sessions.get(&session)?.since?;
        let converted = match happened {
            coordinator::Event::Contention(event) => convert_contention(event),
            coordinator::Event::Counter(never) => match never {},
            coordinator::Event::Sequence(never) => match never {},
            coordinator::Event::Barrier(never) => match never {},
            coordinator::Event::SafePoint(never) => match never {},
            coordinator::Event::Queue(queue::Event::ClaimEnded(claim, end)) => {
                session_event::Event::ClaimEnded(convert::claim_ended(claim, end))
            }
            coordinator::Event::Queue(queue::Event::Changed { .. }) => return None,
        };
        (revision > since).then(|| event(session, revision, converted))
    }
}

fn convert_contention(event: contention::Event) -> session_event::Event {
    match event {
        contention::Event::GrantLost { grant, reason } => {
            session_event::Event::GrantLost(convert::grant_lost(grant, reason))
        }
        contention::Event::StepDown(request) => {
            session_event::Event::StepDown(convert::step_down(request))
        }
        contention::Event::SlotGranted(grant) => {
            session_event::Event::SlotGranted(convert::grant(grant))
        }
    }
}

fn ended(session: SessionId, revision: Revision, end: EndReason) -> v1::SessionEvent {
    let ended = v1::SessionEnded {
        reason: convert::end_reason(end).into(),
        attachment: 0,
    };
    event(session, revision, session_event::Event::Ended(ended))
}

fn event(session: SessionId, revision: Revision, event: session_event::Event) -> v1::SessionEvent {
    v1::SessionEvent {
        session_id: session.0,
        revision,
        event: Some(event),
    }
}

/// Serves one stream until either side ends it.
pub(crate) fn subscribe(
    context: Arc<ServiceContext>,
    requests: Streaming<v1::WatchSessionsRequest>,
) -> mpsc::Receiver<Result<v1::SessionEvent, Status>> {
    let (out, events) = mpsc::channel(BUFFERED);
    let (inbox, items) = Inbox::new();
    let subscriber = Subscriber {
        context,
        inbox,
        attachments: Attachments::default(),
    };
    // The task ends with the connection: `requests` fails or `out` is closed.
    caller::spawn(subscriber.run(requests, items, out));
    events
}

/// The task that serves one stream, for all the sessions that the stream subscribes to.
#[derive(Debug)]
struct Subscriber {
    context: Arc<ServiceContext>,
    inbox: Arc<Inbox>,
    attachments: Attachments,
}

type Out = mpsc::Sender<Result<v1::SessionEvent, Status>>;

impl Subscriber {
    async fn run(
        mut self,
        requests: Streaming<v1::WatchSessionsRequest>,
        items: mpsc::Receiver<InboxItem>,
        out: Out,
    ) {
        let context = Arc::clone(&self.context);
        let reason = caller::while_logged_in(&context, pin!(self.forward(requests, items, &out)))
            .await
            .unwrap_or_else(Some);
        self.context
            .hub
            .unregister(self.attachments.sessions.keys().copied(), &self.inbox);
        let Some(reason) = reason else {
            return;
        };
        if reason == ApiError::SlowReader {
            self.context
                .metrics
                .slow_readers
                .fetch_add(1, Ordering::Relaxed);
        }
        // The client may have disconnected.
        out.send(Err(self.context.status_of(reason))).await.ok();
    }

    /// Runs until the stream ends. Returns the reason, unless the client ended it.
    async fn forward(
        &mut self,
        mut requests: Streaming<v1::WatchSessionsRequest>,
        mut items: mpsc::Receiver<InboxItem>,
        out: &Out,
    ) -> Option<ApiError> {
        let inbox = Arc::clone(&self.inbox);
        let mut asks = true;
        loop {
            let event = tokio::select! {
                () = out.closed() => return None,
                reason = inbox.ended() => return Some(reason),
                Some(item) = items.recv() => match self.take(item) {
                    Ok(event) => event,
                    Err(error) => return Some(error),
                },
                request = requests.message(), if asks && self.attachments.asking < ATTACHING_MAX => {
                    match request {
                        Ok(Some(request)) => self.attach(request),
                        Ok(None) => {
                            asks = false;
                            None
                        }
                        Err(_) => return None,
                    }
                }
            };
            let Some(event) = event else {
                continue;
            };
            tokio::select! {
                sent = out.send(Ok(event)) => sent.ok()?,
                reason = inbox.ended() => return Some(reason),
            }
        }
    }

    /// Converts an item to an event and unregisters an ended session. If a session ended before it
    /// was requested, no later event would unregister it.
    fn take(&mut self, item: InboxItem) -> Result<Option<v1::SessionEvent>, ApiError> {
        self.check_permission(&item)?;
        let session = item.session;
        let event = self.attachments.take(item)?;
        if !self.attachments.sessions.contains_key(&session) {
            self.context
                .hub
                .unregister(std::iter::once(session), &self.inbox);
        }
        Ok(event)
    }

    /// Checks each event, since a lease that was empty at attach time may now hold another user's
    /// lock. If the session's owner is rejected here, its next snapshot reports the loss.
    fn check_permission(&self, item: &InboxItem) -> Result<(), ApiError> {
        let InboxItemBody::Happened(_, SessionEventBody::Machine(event)) = &item.body else {
            return Ok(());
        };
        let lock = match event {
            coordinator::Event::Contention(event) => event.name(),
            coordinator::Event::Counter(never) => match *never {},
            coordinator::Event::Sequence(never) => match *never {},
            coordinator::Event::Barrier(never) => match *never {},
            coordinator::Event::SafePoint(never) => match *never {},
            // The end of a claim reveals only a job's number, and a token that is void.
            coordinator::Event::Queue(_) => return Ok(()),
        };
        let status = self.context.handle.status();
        let caller = caller::current();
        Ok(see_grants(&status.auth.permit(&caller)?, lock)?)
    }

    /// Registers before querying, so no event is missed in between.
    fn attach(&mut self, request: v1::WatchSessionsRequest) -> Option<v1::SessionEvent> {
        let v1::WatchSessionsRequest {
            session_id: id,
            attachment: number,
        } = request;
        let Ok(session) = validate::session(id) else {
            return Some(ended(SessionId(id), 0, EndReason::Unknown));
        };
        self.attachments.ask(Attachment { session, number });
        self.context.hub.register(session, &self.inbox);
        // Query liveness first, or an ended session would look like one without locks.
        self.ask(session, Query::Session(session), InboxItemBody::Liveness);
        let grants = contention::Detailed(contention::Query::GrantsOf(session));
        let grants = Query::Machine(coordinator::Query::Detailed(grants));
        self.ask(session, grants, InboxItemBody::Grants);
        None
    }

    fn ask(
        &self,
        session: SessionId,
        query: Query<coordinator::Coordinator>,
        body: fn(Result<Answer, Failure>) -> InboxItemBody,
    ) {
        let item = move |outcome| InboxItem {
            session,
            body: body(outcome),
        };
        let inbox = Arc::clone(&self.inbox);
        let respond = Box::new(move |outcome, _| inbox.put(item(outcome)));
        let request = Request::Read(query);
        let asked =
            self.context
                .handle
                .ask_in_flow((caller::current(), None), (request, None), respond);
        if let Err(failure) = asked {
            self.inbox.put(item(Err(failure)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::session_hub::SessionHub;
    use conclave_core::replica::SessionEvent;
    use conclave_primitives::contention::{Details, QueryResult as Found};

    const SESSION: SessionId = SessionId(7);
    const FIRST: Attachment = Attachment {
        session: SESSION,
        number: 0,
    };

    fn grant(token: Revision) -> contention::Grant {
        let key = format!("l/{token}").into();
        contention::Grant {
            is_candidate: false,
            other_locks: Vec::new(),
            is_shared: false,
            lock: "l".to_owned(),
            owner: String::new(),
            key,
            token,
        }
    }

    fn lost(revision: Revision) -> SessionEvent<coordinator::Event> {
        let reason = contention::LossReason::KeyDeleted;
        let grant = grant(2);
        let lost = contention::Event::GrantLost { grant, reason };
        let body = SessionEventBody::Machine(coordinator::Event::Contention(lost));
        SessionEvent {
            session: SESSION,
            revision,
            body,
        }
    }

    fn session_ended(revision: Revision) -> SessionEvent<coordinator::Event> {
        SessionEvent {
            session: SESSION,
            revision,
            body: SessionEventBody::SessionEnded(EndReason::Expired),
        }
    }

    fn grants_at(revision: Revision) -> InboxItem {
        let grants = Found::Grants {
            grants: vec![contention::Held {
                grant: grant(2),
                holds: vec![1],
            }],
            waiting: vec![],
            forced: vec![],
        };
        let response = Answer {
            revision,
            term: 1,
            has_waited: false,
            body: AnswerBody::Query(coordinator::QueryResult::Detailed(
                Details::new(grants).into(),
            )),
        };
        InboxItem {
            session: SESSION,
            body: InboxItemBody::Grants(Ok(response)),
        }
    }

    fn liveness(revision: Revision, end: EndReason) -> InboxItem {
        let response = Answer {
            revision,
            term: 1,
            has_waited: false,
            body: AnswerBody::SessionEnded(end),
        };
        InboxItem {
            session: SESSION,
            body: InboxItemBody::Liveness(Ok(response)),
        }
    }

    /// The names and revisions of the events sent to the client.
    fn reported(
        attachments: &mut Attachments,
        items: &mut mpsc::Receiver<InboxItem>,
    ) -> Vec<(&'static str, u64)> {
        let mut reported = vec![];
        while let Ok(item) = items.try_recv() {
            let Some(event) = attachments.take(item).unwrap() else {
                continue;
            };
            let name = match event.event.unwrap() {
                session_event::Event::Attached(_) => "attached",
                session_event::Event::Ended(_) => "ended",
                session_event::Event::GrantLost(_) => "lost",
                other => panic!("{other:?}"),
            };
            reported.push((name, event.revision));
        }
        reported
    }

    fn attached() -> (
        SessionHub,
        Arc<Inbox>,
        mpsc::Receiver<InboxItem>,
        Attachments,
    ) {
        let hub = SessionHub::default();
        let (inbox, items) = Inbox::new();
        let mut attachments = Attachments::default();
        attachments.ask(FIRST);
        hub.register(SESSION, &inbox);
        (hub, inbox, items, attachments)
    }

    #[test]
    fn a_session_stream_gets_a_snapshot_and_then_only_later_events() {
        let (hub, inbox, mut items, mut attachments) = attached();
        hub.publish(vec![lost(3)]);
        inbox.put(grants_at(5));
        hub.publish(vec![lost(5), lost(6)]);
        assert_eq!(
            reported(&mut attachments, &mut items),
            [("attached", 5), ("lost", 6)]
        );
        assert_eq!(attachments.asking, 0);
    }

    #[test]
    fn the_end_of_a_session_is_reported_only_once() {
        let (hub, inbox, mut items, mut attachments) = attached();
        inbox.put(grants_at(5));
        hub.publish(vec![session_ended(5), lost(6)]);
        inbox.put(liveness(5, EndReason::Expired));
        assert_eq!(
            reported(&mut attachments, &mut items),
            [("attached", 5), ("ended", 5)]
        );
        assert_eq!(hub.watched(), 0);
    }

    #[test]
    fn watching_an_ended_session_reports_its_end() {
        let (_hub, inbox, mut items, mut attachments) = attached();
        inbox.put(liveness(5, EndReason::Unknown));
        inbox.put(grants_at(5));
        assert_eq!(reported(&mut attachments, &mut items), [("ended", 5)]);
        assert_eq!(attachments.asking, 0);
    }

    #[test]
    fn attaching_again_gives_a_new_snapshot_and_no_duplicate_events() {
        let (hub, inbox, mut items, mut attachments) = attached();
        inbox.put(grants_at(5));
        assert_eq!(reported(&mut attachments, &mut items), [("attached", 5)]);
        attachments.ask(FIRST);
        hub.register(SESSION, &inbox);
        hub.publish(vec![lost(6)]);
        inbox.put(grants_at(6));
        hub.publish(vec![lost(7)]);
        assert_eq!(
            reported(&mut attachments, &mut items),
            [("attached", 6), ("lost", 7)]
        );
    }

    #[test]
    fn a_newer_attachment_ends_the_stream_of_the_older_one() {
        let attached = |attachment| SessionEvent {
            session: SESSION,
            revision: 6,
            body: SessionEventBody::SessionAttached { attachment },
        };
        let (hub, inbox, mut items, mut attachments) = self::attached();
        inbox.put(grants_at(5));
        hub.publish(vec![attached(2), lost(7)]);
        assert_eq!(
            reported(&mut attachments, &mut items),
            [("attached", 5), ("ended", 6)]
        );
        attachments.ask(Attachment { number: 2, ..FIRST });
        inbox.put(grants_at(7));
        hub.publish(vec![attached(2), lost(8)]);
        assert_eq!(
            reported(&mut attachments, &mut items),
            [("attached", 7), ("lost", 8)]
        );
    }

    #[test]
    fn a_failed_snapshot_ends_the_stream_with_its_error() {
        let (_hub, inbox, mut items, mut attachments) = attached();
        inbox.put(InboxItem {
            session: SESSION,
            body: InboxItemBody::Grants(Err(Failure::Overloaded)),
        });
        let item = items.try_recv().unwrap();
        assert_eq!(attachments.take(item), Err(Failure::Overloaded.into()));
    }

    #[test]
    fn a_full_queue_ends_only_the_stream_of_the_slow_reader() {
        let (hub, inbox, items, _attachments) = attached();
        let (other, mut others) = Inbox::new();
        hub.register(SESSION, &other);
        for revision in 0..QUEUED_MAX as u64 {
            hub.publish(vec![lost(revision)]);
            others.try_recv().unwrap();
        }
        assert_eq!(inbox.end.get(), None);
        hub.publish(vec![lost(9)]);
        assert_eq!(inbox.end.get(), Some(&ApiError::SlowReader));
        assert_eq!(other.end.get(), None);
        assert_eq!(items.len(), QUEUED_MAX);
    }

    #[test]
    fn closing_the_hub_ends_existing_and_new_streams() {
        let (hub, inbox, _items, _attachments) = attached();
        hub.close();
        assert_eq!(inbox.end.get(), Some(&Failure::ShuttingDown.into()));
        let (late, _items) = Inbox::new();
        hub.register(SESSION, &late);
        assert_eq!(late.end.get(), Some(&Failure::ShuttingDown.into()));
    }

    #[test]
    fn a_closed_stream_is_removed_from_the_hub() {
        let (hub, inbox, _items, attachments) = attached();
        let (other, _others) = Inbox::new();
        hub.register(SESSION, &other);
        hub.unregister(attachments.sessions.keys().copied(), &inbox);
        assert_eq!(hub.watched(), 1);
        hub.unregister(std::iter::once(SESSION), &other);
        assert_eq!(hub.watched(), 0);
    }
}
