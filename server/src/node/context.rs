//! The context shared by all services, through which they call the replica.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use conclave_core::{
    apply_version::{APPLY_VERSION_LATEST, is_only_replayed},
    flow::Flow,
    history::AUDIT_TARGET,
    ids::{Attachment, Revision, SessionId, Term},
    limits,
    node::{ClientCommand, Handle, Request, Timing},
    payloads::Store,
    replica::{self, AnswerBody, Failure, Query, Status},
    state::deletes_keys,
};
use conclave_primitives::{
    Coordinator,
    coordinator::{self, Guarded},
};
use conclave_proto::{internal::command::Body, v1};
use tokio::{sync::oneshot, time};
use tokio_util::task::TaskTracker;
use tonic::{Code, Response};

use crate::{
    auth::logins::Logins,
    budget::{Budget, Kind, Reservation, waiting::WaitingCalls},
    config::options::{Settings, Topology},
    methods::{AccessLevel, Method},
    metrics::{Counted, Metrics},
    node::{
        bodies::Bodies,
        caller,
        callers::Callers,
        exports::Exports,
        grants,
        latency::{self, SlowLog},
        load,
        mailbox::Mailbox,
        session_hub::SessionHub,
        status::ApiError,
        target::Target,
        watch_streams::{WatchStream, WatchStreams},
    },
    peers::Peers,
    random,
};

/// A response from the replica.
pub(crate) type Answer = replica::Answer<Coordinator>;

/// A stream that needs a leader ends after this many election timeouts without one, as in etcd. An
/// ordinary election takes one or two, and so ends no stream.
const TIMEOUTS_WITHOUT_LEADER: u32 = 3;
/// Waits 2 s for a new cluster to agree on an apply version, less than clients' timeouts.
const AGREED_WITHIN_TRIES: u32 = 40;
/// The pause between those tries. Short, since it delays a new cluster's first requests.
const AGREED_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a held call checks the node's status. It adds up to this much latency, and costs each
/// such call a wakeup.
const HELD_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct ServiceContext {
    pub(crate) handle: Handle<Coordinator>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) hub: Arc<SessionHub>,
    readers: Arc<WatchStreams>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) waiting_calls: Arc<WaitingCalls>,
    pub(crate) exports: Arc<Exports>,
    pub(crate) bodies: Arc<Bodies>,
    pub(crate) logins: Arc<Logins>,
    pub(crate) callers: Callers,
    slow_log: Arc<SlowLog>,
    /// Receives this thread's responses. Its `deliver` must run on this thread.
    pub(crate) mailbox: Arc<Mailbox>,
    /// The mailboxes of all threads; the control thread's is the first.
    mailboxes: Arc<[Arc<Mailbox>]>,
    next_tag: Arc<AtomicU64>,
    /// Tracks what this member must release before it stops: leases granted for waiting calls, and
    /// jobs claimed for disconnected clients.
    pub(crate) pending_cleanup: TaskTracker,
}

/// The components of a [`ServiceContext`].
pub(crate) struct Parts {
    pub(crate) handle: Handle<Coordinator>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) hub: Arc<SessionHub>,
    pub(crate) readers: Arc<WatchStreams>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) logins: Logins,
    pub(crate) payloads: Arc<Store>,
    pub(crate) mailboxes: Vec<Arc<Mailbox>>,
}

impl ServiceContext {
    /// The context of the control thread, which uses the first mailbox.
    pub(crate) fn new(parts: Parts) -> Self {
        let quota_bytes = parts.settings.quota_bytes;
        let allowance = parts.settings.allowance();
        Self {
            callers: Callers::new(Instant::now()),
            slow_log: Arc::new(SlowLog::new(parts.settings.slow_request_threshold)),
            bodies: Arc::new(Bodies::new(parts.payloads, Arc::clone(&parts.peers))),
            handle: parts.handle,
            settings: parts.settings,
            hub: parts.hub,
            readers: parts.readers,
            peers: parts.peers,
            metrics: parts.metrics,
            budget: Budget::new(allowance.in_flight_bytes()),
            waiting_calls: Arc::new(WaitingCalls::new(allowance)),
            exports: Arc::new(Exports::new(quota_bytes)),
            logins: Arc::new(parts.logins),
            mailbox: Arc::clone(&parts.mailboxes[0]),
            mailboxes: parts.mailboxes.into(),
            // Starts at a random number, so that tags differ from those of other processes.
            next_tag: Arc::new(AtomicU64::new(random::random())),
            pending_cleanup: TaskTracker::new(),
        }
    }

    /// The mailboxes of the threads that serve clients.
    pub(crate) fn client_mailboxes(&self) -> impl Iterator<Item = &Arc<Mailbox>> {
        self.mailboxes.iter().skip(1)
    }

    /// The same context for the thread that owns `mailbox`.
    pub(crate) fn with_mailbox(&self, mailbox: Arc<Mailbox>) -> Self {
        Self {
            handle: self.handle.clone(),
            settings: Arc::clone(&self.settings),
            hub: Arc::clone(&self.hub),
            readers: Arc::clone(&self.readers),
            peers: Arc::clone(&self.peers),
            metrics: Arc::clone(&self.metrics),
            budget: Arc::clone(&self.budget),
            waiting_calls: Arc::clone(&self.waiting_calls),
            exports: Arc::clone(&self.exports),
            bodies: Arc::clone(&self.bodies),
            logins: Arc::clone(&self.logins),
            callers: self.callers.for_another_thread(),
            slow_log: Arc::clone(&self.slow_log),
            mailbox,
            mailboxes: Arc::clone(&self.mailboxes),
            next_tag: Arc::clone(&self.next_tag),
            pending_cleanup: self.pending_cleanup.clone(),
        }
    }

    /// Opens a watch stream served by this thread.
    pub(crate) fn reader(&self) -> WatchStream {
        WatchStream::new(&self.readers, self.handle.clone(), &self.mailbox)
    }

    /// Waits for the budget to read a page, if the method returns one.
    pub(crate) async fn reserve_page(
        &self,
        method: Method,
    ) -> Result<Option<Reservation>, ApiError> {
        match method.page_bytes() {
            Some(bytes) => Ok(Some(self.budget.reserve(Kind::Read, bytes).await?)),
            None => Ok(None),
        }
    }

    /// The job bodies on this member's disk.
    pub(crate) fn queue_disk(&self) -> v1::QueueDiskStatus {
        load::queue_disk(&self.handle, &self.bodies.store)
    }

    /// The cluster with its current members.
    pub(crate) fn topology(&self) -> Topology {
        self.settings.topology.with(&self.handle.status().roster)
    }

    /// Whether this member is a voter.
    pub(crate) fn votes(&self) -> bool {
        self.handle
            .status()
            .roster
            .is_voter(self.settings.topology.own().id)
    }

    /// A unique tag for a request without a request ID.
    pub(crate) fn tag(&self) -> u64 {
        self.next_tag.fetch_add(1, Ordering::Relaxed) | (limits::REQUEST_NUMBER_MAX + 1)
    }

    pub(crate) async fn command(
        &self,
        command: impl Into<ClientCommand>,
    ) -> Result<Answer, ApiError> {
        let command = command.into();
        let patience = grants::patience_of_write(&command.body);
        self.submit_once_agreed(command, Request::Command, None, patience)
            .await
    }

    /// Replicates a command that releases a resource, ahead of other commands.
    pub(crate) async fn priority_command(
        &self,
        command: impl Into<ClientCommand>,
    ) -> Result<Answer, ApiError> {
        self.submit_once_agreed(command.into(), Request::PriorityCommand, None, None)
            .await
    }

    /// Replicates a command of a primitive. One that releases a resource has priority.
    pub(crate) fn primitive_command(
        &self,
        command: Guarded,
        renews: Option<SessionId>,
    ) -> impl Future<Output = Result<Answer, ApiError>> {
        let request = if command.command.frees() {
            Request::PriorityCommand
        } else {
            Request::Command
        };
        let flow = command.command.flow();
        let patience = grants::patience_of(&command.command);
        let body = coordinator::command(command);
        self.submit_once_agreed(ClientCommand { body, renews }, request, flow, patience)
    }

    /// Runs a linearizable query.
    pub(crate) async fn read(&self, query: Query<Coordinator>) -> Result<Answer, ApiError> {
        self.ask(Request::Read(query)).await
    }

    /// Runs a query on this member's applied state.
    pub(crate) async fn read_local(&self, query: Query<Coordinator>) -> Result<Answer, ApiError> {
        self.ask(Request::LocalRead(query)).await
    }

    pub(crate) async fn renew(&self, of: Attachment) -> Result<Answer, ApiError> {
        caller::check_login(self)?;
        self.ask(Request::Renew(of)).await
    }

    /// Queries the leader for a session's remaining TTL.
    pub(crate) async fn time_left(&self, session: SessionId) -> Result<Answer, ApiError> {
        self.admit_user()?;
        self.ask(Request::TimeLeft(session)).await
    }

    /// Gets `count` consecutive timestamps.
    pub(crate) async fn timestamps(&self, count: u64) -> Result<Answer, ApiError> {
        caller::check_login(self)?;
        self.admit_user()?;
        self.submit_once_agreed(count, Request::Timestamps, None, None)
            .await
    }

    /// Hashes this member's keys at a revision, by default the latest.
    pub(crate) async fn hash(&self, at: Option<Revision>) -> Result<Answer, ApiError> {
        self.ask(Request::Hash(at)).await
    }

    /// The error for a call to a member that does not take any yet.
    pub(crate) fn why_no_calls(&self) -> ApiError {
        let status = self.handle.status();
        if is_only_replayed(status.apply_version) && status.applied >= status.committed {
            ApiError::AwaitsVersion
        } else {
            ApiError::CatchingUp
        }
    }

    /// Retries while a new cluster agrees on an apply version, which is quick if all members are
    /// up. Until then it rejects newer request types. A command that [`grants`] has a `patience`.
    async fn submit_once_agreed<T: Clone>(
        &self,
        what: T,
        request: fn(T) -> Request<Coordinator>,
        flow: Option<Flow>,
        patience: Option<Duration>,
    ) -> Result<Answer, ApiError> {
        if let Some(patience) = patience.filter(|_| !self.peers.grants_wait().is_zero()) {
            Box::pin(grants::hold(self, patience)).await?;
        }
        let mut tries = AGREED_WITHIN_TRIES;
        while tries > 0 && self.handle.status().apply_version < APPLY_VERSION_LATEST {
            match self.ask_in(flow, request(what.clone())).await {
                Err(ApiError::Failed(Failure::NotAgreed)) => tries -= 1,
                outcome => return outcome,
            }
            // Boxed, so that it does not enlarge the future of every call.
            Box::pin(time::sleep(AGREED_POLL_INTERVAL)).await;
        }
        self.ask_in(flow, request(what)).await
    }

    fn ask(&self, request: Request<Coordinator>) -> impl Future<Output = Result<Answer, ApiError>> {
        self.ask_in(None, request)
    }

    /// Submits a request and waits for the response. If the node thread exits without responding,
    /// the request may have been applied.
    async fn ask_in(
        &self,
        flow: Option<Flow>,
        request: Request<Coordinator>,
    ) -> Result<Answer, ApiError> {
        let (sender, receiver) = oneshot::channel();
        let mailbox = Arc::clone(&self.mailbox);
        let respond = Box::new(move |outcome, timing| mailbox.put(sender, (outcome, timing)));
        let address = needs_address(&request).then(caller::address);
        self.handle
            .ask_in_flow((caller::current(), address), (request, flow), respond)?;
        let lost = |_| (Err(Failure::OutcomeUnknown), Timing::default());
        let (outcome, timing) = receiver.await.unwrap_or_else(lost);
        latency::add(timing);
        match outcome? {
            Answer {
                body: AnswerBody::SessionEnded(end),
                ..
            } => Err(ApiError::SessionEnded(end)),
            Answer {
                body: AnswerBody::NotRun(why),
                ..
            } => Err(ApiError::NotRun(why)),
            Answer {
                body: AnswerBody::Denied(why),
                ..
            } => Err(ApiError::Denied(why)),
            Answer {
                body: AnswerBody::Machine(Err(rejection)),
                has_waited,
                ..
            } => Err(if has_waited {
                ApiError::WaitEnded(rejection)
            } else {
                ApiError::Rejected(rejection)
            }),
            Answer {
                body:
                    AnswerBody::Compacted(Err(error))
                    | AnswerBody::Range(Err(error))
                    | AnswerBody::Hashed(Err(error)),
                ..
            } => Err(ApiError::Revision(error)),
            Answer {
                body: AnswerBody::NoSpace,
                ..
            } => Err(ApiError::NoSpace),
            response => Ok(response),
        }
    }

    /// Resolves with the reason when a stream or long wait must end: on shutdown or, with
    /// `wants_leader`, when the leader is lost.
    pub(crate) async fn wait_closed(self: Arc<Self>, wants_leader: bool) -> Failure {
        tokio::select! {
            () = self.hub.closed() => Failure::ShuttingDown,
            () = self.leader_is_lost(), if wants_leader => Failure::NotLeader { leader: None },
        }
    }

    /// Waits for a condition that no event announces. Returns whether it came true in time.
    pub(crate) async fn wait_until(&self, within: Duration, is_met: impl Fn() -> bool) -> bool {
        let until = Instant::now() + within;
        while !is_met() && Instant::now() < until {
            time::sleep(HELD_POLL_INTERVAL).await;
        }
        is_met()
    }

    /// Waits until a leader is known, for as long as an open stream would. Returns whether one is.
    pub(crate) async fn wait_for_leader(&self) -> bool {
        let within = Duration::from_millis(self.settings.election_ms) * TIMEOUTS_WITHOUT_LEADER;
        let has_leader = || self.handle.status().leader.is_some();
        self.wait_until(within, has_leader).await
    }

    /// Resolves after three consecutive checks without a leader, an election timeout apart.
    async fn leader_is_lost(&self) {
        let timeout = Duration::from_millis(self.settings.election_ms);
        let mut without = 0;
        while without < TIMEOUTS_WITHOUT_LEADER {
            time::sleep(timeout).await;
            without = match self.handle.status().leader {
                Some(_) => 0,
                None => without + 1,
            };
        }
    }

    pub(crate) fn header(&self, revision: Revision, term: Term) -> Option<v1::ResponseHeader> {
        let topology = &self.settings.topology;
        Some(v1::ResponseHeader {
            cluster_id: topology.cluster,
            member_id: topology.own().id.0,
            revision,
            term,
            leader_id: self.handle.status().leader.map_or(0, |leader| leader.0),
        })
    }

    /// Checks that the caller may use this method. The replica checks per-resource permissions.
    pub(crate) async fn admit_caller(&self, method: Method) -> Result<(), ApiError> {
        caller::check_login(self)?;
        match method.needs() {
            AccessLevel::Nobody | AccessLevel::Permissions => Ok(()),
            AccessLevel::User => self.admit_user(),
            AccessLevel::Root => {
                // Boxed, so that it does not enlarge the future of every call.
                let admitted = Box::pin(self.admit_root(method)).await;
                let caller = caller::current();
                let from = caller::address();
                let call = method.label();
                let user = caller.user().unwrap_or_default();
                match &admitted {
                    Ok(()) => tracing::info!(target: AUDIT_TARGET, call, user, %from, "admin call"),
                    Err(why) => tracing::warn!(call, user, %from, %why, "rejected a call"),
                }
                admitted
            }
        }
    }

    async fn admit_root(&self, method: Method) -> Result<(), ApiError> {
        if !self.handle.status().auth.is_enabled() {
            return Ok(());
        }
        // Read linearizably: a lagging member may not know that the user has lost the role.
        let response = match self.read(Query::Auth).await {
            // A stale snapshot is authorized against the users that it contains.
            Err(ApiError::Failed(_)) if method == Method::Snapshot => {
                self.read_local(Query::Auth).await?
            }
            response => response?,
        };
        let AnswerBody::Auth(auth) = response.body else {
            return Err(ApiError::Internal("auth"));
        };
        let current = caller::current();
        let permit = auth.permit(&current).map_err(ApiError::Denied)?;
        permit.administer().map_err(ApiError::Denied)
    }

    fn admit_user(&self) -> Result<(), ApiError> {
        let permit = self
            .handle
            .status()
            .auth
            .permit(&caller::current())
            .map(drop);
        permit.map_err(ApiError::Denied)
    }

    /// Counts a unary call for its caller, and measures it.
    pub(crate) fn measure<F: Future>(
        &self,
        method: Method,
        target: &Target,
        work: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        let began = Instant::now();
        self.count_caller(method, began);
        self.slow_log
            .measure(&self.metrics, (method, target, began), work)
    }

    pub(crate) fn count_caller(&self, method: Method, now: Instant) {
        if !method.inspects() {
            caller::describe(|address, user| self.callers.count(address, user, method, now));
        }
    }

    /// Runs a call, records metrics, and maps errors to a gRPC status. Pin a call that may wait
    /// first, or its future takes its memory twice.
    pub(crate) async fn serve<T>(
        &self,
        method: Method,
        target: Target,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<Response<T>, tonic::Status> {
        let call = self.metrics.begin(method);
        let work = pin!(work);
        let outcome = match self.admit_caller(method).await {
            Ok(()) if method.may_wait() => {
                let work = pin!(self.measure(method, &target, work));
                caller::while_logged_in(self, work).await.flatten()
            }
            Ok(()) => self.measure(method, &target, work).await,
            Err(error) => Err(error),
        };
        match outcome {
            Ok(response) => {
                call.end(Code::Ok);
                Ok(Response::new(response))
            }
            Err(error) => {
                let status = self.status_of(error);
                call.end(status.code());
                Err(status)
            }
        }
    }

    /// Opens a stream, tracks it in the metrics, and maps errors to a gRPC status.
    pub(crate) async fn stream<S>(
        &self,
        method: Method,
        open: impl Future<Output = Result<S, ApiError>>,
    ) -> Result<Response<Counted<S>>, tonic::Status> {
        let call = self.metrics.begin(method);
        self.count_caller(method, Instant::now());
        let opened = match self.admit_caller(method).await {
            Ok(()) => open.await,
            Err(error) => Err(error),
        };
        match opened {
            Ok(stream) => Ok(Response::new(call.stream(stream))),
            Err(error) => {
                let status = self.status_of(error);
                call.end(status.code());
                Err(status)
            }
        }
    }

    /// The gRPC status for an error, with the leader's address where useful.
    pub(crate) fn status_of(&self, error: ApiError) -> tonic::Status {
        if let ApiError::Internal(what) = error {
            tracing::error!(
                what,
                "bug: the replica returned an unexpected response type"
            );
        }
        let leader = leader_address(&self.handle.status());
        let message = self
            .explain_space(&error)
            .unwrap_or_else(|| error.to_string());
        error.status_with(message, leader.as_deref())
    }
}

/// The client address of the leader, if it is known.
fn leader_address(status: &Status) -> Option<String> {
    let leader = status.leader?;
    let (_, _, urls) = status.members.iter().find(|(id, _, _)| *id == leader)?;
    urls.first().cloned()
}

/// Whether the history may record the request, so that it needs its client's address.
fn needs_address(request: &Request<Coordinator>) -> bool {
    let (Request::Command(command) | Request::PriorityCommand(command)) = request else {
        return false;
    };
    // A membership change is recognized by its body, since a server that asks to become a member calls
    // no method.
    matches!(command.body, Body::ChangeMembers(_))
        || deletes_keys(&command.body)
        || latency::method().is_some_and(Method::needs_address)
}

#[cfg(test)]
mod tests {
    use conclave_core::ids::NodeId;

    use super::*;

    #[test]
    fn the_leader_is_reported_by_its_advertised_address() {
        let mut status = Status {
            members: Arc::new(vec![(
                NodeId(7),
                "a".to_owned(),
                vec!["http://h:1".to_owned()],
            )]),
            ..Status::default()
        };
        assert_eq!(leader_address(&status), None);
        status.leader = Some(NodeId(8));
        assert_eq!(leader_address(&status), None);
        status.leader = Some(NodeId(7));
        assert_eq!(leader_address(&status).as_deref(), Some("http://h:1"));
    }
}
