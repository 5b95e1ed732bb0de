//! Routes session events from the event loop to the streams that subscribe to them.

use crate::node::{context::Answer, job_hub::JobHub, status::ApiError};
use conclave_core::{
    ids::{Revision, SessionId},
    replica::{Failure, SessionEvent, SessionEventBody},
};
use conclave_primitives::coordinator;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};
use tokio::sync::{
    Notify,
    mpsc::{self, error::TrySendError},
    watch,
};

/// Queue capacity per stream. Allows for losing many sessions at once after a long partition.
pub(crate) const QUEUED_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(crate) struct SessionHub {
    /// Receives the events that belong to no session.
    pub(crate) jobs: JobHub,
    registry: Mutex<Registry>,
    /// Changes only while the registry is locked.
    closed: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Registry {
    subscribers: BTreeMap<SessionId, Vec<Arc<Inbox>>>,
}

impl SessionHub {
    /// Sends events to the streams that subscribe to their sessions. Never blocks.
    pub(crate) fn publish(&self, events: Vec<SessionEvent<coordinator::Event>>) {
        if events.is_empty() {
            return;
        }
        self.jobs
            .publish(events.iter().filter_map(|event| match event.body {
                SessionEventBody::Machine(coordinator::Event::Queue(event)) => Some(event),
                _ => None,
            }));
        let mut registry = self.registry();
        for SessionEvent {
            session,
            revision,
            body,
        } in events
        {
            let subscribers = match body {
                SessionEventBody::SessionEnded(_) => {
                    registry.subscribers.remove(&session).unwrap_or_default()
                }
                SessionEventBody::Machine(_) | SessionEventBody::SessionAttached { .. } => registry
                    .subscribers
                    .get(&session)
                    .cloned()
                    .unwrap_or_default(),
            };
            for inbox in subscribers {
                let body = InboxItemBody::Happened(revision, body.clone());
                inbox.put(InboxItem { session, body });
            }
        }
    }

    /// Ends all current and future streams.
    pub(crate) fn close(&self) {
        let mut registry = self.registry();
        self.closed.send_replace(true);
        for inbox in std::mem::take(&mut registry.subscribers)
            .into_values()
            .flatten()
        {
            inbox.end(Failure::ShuttingDown.into());
        }
    }

    /// Resolves after [`SessionHub::close`].
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut closed = self.closed.subscribe();
        async move {
            // An error means that the hub was dropped.
            closed.wait_for(|closed| *closed).await.ok();
        }
    }

    /// Ends all streams because this member missed events. Clients must reattach for a snapshot.
    pub(crate) fn missed(&self) {
        self.jobs.missed();
        for inbox in std::mem::take(&mut self.registry().subscribers)
            .into_values()
            .flatten()
        {
            inbox.end(Failure::NotLeader { leader: None }.into());
        }
    }

    pub(crate) fn watched(&self) -> usize {
        self.registry().subscribers.len()
    }

    pub(crate) fn register(&self, session: SessionId, inbox: &Arc<Inbox>) {
        let mut registry = self.registry();
        if *self.closed.borrow() {
            return inbox.end(Failure::ShuttingDown.into());
        }
        let subscribers = registry.subscribers.entry(session).or_default();
        if !subscribers.iter().any(|other| Arc::ptr_eq(other, inbox)) {
            subscribers.push(Arc::clone(inbox));
        }
    }

    pub(crate) fn unregister(&self, sessions: impl Iterator<Item = SessionId>, inbox: &Arc<Inbox>) {
        let mut registry = self.registry();
        for session in sessions {
            if let Some(subscribers) = registry.subscribers.get_mut(&session) {
                subscribers.retain(|other| !Arc::ptr_eq(other, inbox));
                if subscribers.is_empty() {
                    registry.subscribers.remove(&session);
                }
            }
        }
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        // Ignore poisoning: nothing panics in the middle of an update.
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One stream's queue, filled by the node thread.
#[derive(Debug)]
pub(crate) struct Inbox {
    items: mpsc::Sender<InboxItem>,
    pub(crate) end: OnceLock<ApiError>,
    ended: Notify,
}

impl Inbox {
    pub(crate) fn new() -> (Arc<Self>, mpsc::Receiver<InboxItem>) {
        let (items, receiver) = mpsc::channel(QUEUED_MAX);
        (
            Arc::new(Self {
                items,
                end: OnceLock::new(),
                ended: Notify::new(),
            }),
            receiver,
        )
    }

    pub(crate) fn put(&self, item: InboxItem) {
        if let Err(TrySendError::Full(_)) = self.items.try_send(item) {
            self.end(ApiError::SlowReader);
        }
    }

    /// Ends the stream. The first reason wins.
    pub(crate) fn end(&self, reason: ApiError) {
        if self.end.set(reason).is_ok() {
            self.ended.notify_one();
        }
    }

    pub(crate) async fn ended(&self) -> ApiError {
        loop {
            if let Some(reason) = self.end.get() {
                return reason.clone();
            }
            self.ended.notified().await;
        }
    }
}

/// An event of a session, or the response to a query about it.
#[derive(Debug)]
pub(crate) struct InboxItem {
    pub(crate) session: SessionId,
    pub(crate) body: InboxItemBody,
}

#[derive(Debug)]
pub(crate) enum InboxItemBody {
    /// The response to a query for the session's locks and queue positions.
    Grants(Result<Answer, Failure>),
    /// The response to a session liveness query.
    Liveness(Result<Answer, Failure>),
    Happened(Revision, SessionEventBody<coordinator::Event>),
}
