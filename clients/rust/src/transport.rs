//! Calls to the servers, with retries and failover. [`crate::transport::connections`] holds the
//! connections, and [`Routes`] chooses the server.

mod backoff;
pub(crate) mod block;
pub(crate) mod connections;
pub(crate) mod contact;
pub(crate) mod fallback;
pub(crate) mod idle_timeout;
pub(crate) mod link;
pub(crate) mod login;
pub(crate) mod multiplexer;
pub(crate) mod pages;
pub(crate) mod polled;
mod proxy;
mod resolver;
pub(crate) mod routes;
pub(crate) mod shutdown;
mod unary;
mod upgrade;
pub(crate) mod version;

use std::{
    mem,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use conclave_proto::{
    etcd::etcdserverpb,
    v1::{self, cluster_client::ClusterClient},
};
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, timeout},
};
use tonic::{Response, Status};

pub(crate) use self::backoff::Backoff;
use self::{
    connections::{Api, Connections, Security, Timeouts},
    fallback::Fallback,
    idle_timeout::{Line, timeout_unless_stalled},
    link::{Connection, Suspicion},
    login::Channel,
    multiplexer::{Call, Calls, MOVED},
    routes::Routes,
    shutdown::Shutdown,
};
use crate::{
    clock,
    error::{Error, Failure, TOO_OLD},
    session_state::Micros,
};

/// How long a call outside a session is retried. Longer than a leader election takes.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for lists, which may be slower than other calls.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for one attempt of an ordinary call, after which another server is tried.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The attempt timeout for key reads and lease calls, some of which are slower.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The cap on configured timeouts, so that deadlines cannot overflow.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(86_400);
/// The maximum response size; lists can be long.
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The minimum interval between leader searches.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
/// How old a connection must be before a failed call replaces it.
const RECONNECT_AFTER: Micros = 1_000_000;

/// The servers of one client, shared by its sessions and calls.
#[derive(Debug)]
pub(crate) struct Transport {
    servers: Mutex<Servers>,
    /// The current server, for tasks that wait for it to change.
    current: watch::Sender<usize>,
    runtime: Handle,
    shutdown: Shutdown,
    /// `None` if all renewals stay on `runtime`.
    fallback: Option<Arc<Fallback>>,
    /// See [`Transport::require_upgrade`].
    is_upgraded: AtomicBool,
}

#[derive(Debug)]
struct Servers {
    routes: Routes,
    /// The connections to each address of `routes`, in the same order.
    connections: Vec<Connections>,
    security: Security,
    timeouts: Timeouts,
    searched: Option<Instant>,
    /// When and why an attempt last failed, unless a server has responded since.
    failure: Option<(Micros, String)>,
    /// The same for a rejected token. It explains a lost session better than the later failure of
    /// a server that is down.
    login_over: Option<(Micros, String)>,
    /// The last server that was too old, as a message, unless a server has responded since.
    old_server: Option<String>,
    /// Whether a session has been opened, which shows that the login was set up correctly.
    has_had_session: bool,
}

#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) failure: Failure,
    /// Whether the next attempt goes to another server.
    pub(crate) moved: bool,
}

impl Failed {
    /// Calls `suspect` if a new connection may help the call sent at `sent`: the server is silent,
    /// or it cannot serve this client and there is no other address.
    pub(crate) fn suspect(&self, sent: Micros, suspect: impl FnOnce(Suspicion)) {
        let may_help = match self.failure {
            Failure::NotApplied { is_reached, .. } | Failure::Unknown { is_reached, .. } => {
                !(is_reached && self.moved)
            }
            _ => (self.failure.is_login_over() || self.failure.is_old_server()) && !self.moved,
        };
        if may_help {
            let age_min = RECONNECT_AFTER;
            suspect(Suspicion { sent, age_min });
        }
    }
}

/// A response whose header carries information about the cluster.
pub(crate) trait WithHeader {
    const API: Api;

    fn sender(&self) -> Option<Sender>;
}

/// The member that sent a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    member: u64,
    /// The leader according to the sender; 0 if unknown or not reported.
    leader: u64,
}

impl From<&v1::ResponseHeader> for Sender {
    fn from(header: &v1::ResponseHeader) -> Sender {
        Sender {
            member: header.member_id,
            leader: header.leader_id,
        }
    }
}

impl From<&etcdserverpb::ResponseHeader> for Sender {
    fn from(header: &etcdserverpb::ResponseHeader) -> Sender {
        Sender {
            member: header.member_id,
            leader: 0,
        }
    }
}

macro_rules! impl_with_header {
    ($api:ident, $package:ident: $($response:ident),* $(,)?) => {
        $(impl $crate::transport::WithHeader for $package::$response {
            const API: $crate::transport::connections::Api = $crate::transport::connections::Api::$api;

            fn sender(&self) -> Option<$crate::transport::Sender> {
                self.header.as_ref().map($crate::transport::Sender::from)
            }
        })*
    };
}
pub(crate) use impl_with_header;

impl_with_header!(
    Native, v1: OpenSessionResponse,
    AttachSessionResponse,
    RenewSessionResponse,
    CloseSessionResponse,
    ListSessionsResponse,
    AcquireResponse,
    ReleaseResponse,
    CancelResponse,
    ForceReleaseResponse,
    ListLocksResponse,
    CheckResponse,
    CampaignResponse,
    ProclaimResponse,
    ResignResponse,
    WithdrawResponse,
    LeaderResponse,
    ListElectionsResponse,
    CompactResponse,
    AcceptClocksResponse,
    DisarmResponse,
    StatusResponse
);

impl_with_header!(
    Etcd, etcdserverpb: RangeResponse,
    PutResponse,
    DeleteRangeResponse,
    TxnResponse,
    CompactionResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveResponse,
    LeaseLeasesResponse,
    WatchResponse,
    AuthenticateResponse,
    AuthEnableResponse,
    AuthDisableResponse,
    AuthStatusResponse,
    AuthUserAddResponse,
    AuthUserDeleteResponse,
    AuthUserChangePasswordResponse,
    AuthUserListResponse,
    AuthUserGetResponse,
    AuthUserGrantRoleResponse,
    AuthUserRevokeRoleResponse,
    AuthRoleAddResponse,
    AuthRoleDeleteResponse,
    AuthRoleListResponse,
    AuthRoleGetResponse,
    AuthRoleGrantPermissionResponse,
    AuthRoleRevokePermissionResponse
);

impl Transport {
    /// Prepares lazy connections to addresses from [`crate::transport::routes::normalize`]. Without
    /// `runtime`, it uses the current one, and a fallback for renewals.
    pub(crate) fn new(
        addresses: Vec<String>,
        security: Security,
        timeouts: Timeouts,
        runtime: Option<Handle>,
    ) -> Result<Transport, Error> {
        if addresses.is_empty() {
            return Err(Error::InvalidEndpoint {
                endpoint: String::new(),
                problem: "at least one endpoint is required",
            });
        }
        Ok(Transport {
            fallback: runtime.is_none().then(Arc::default),
            ..Transport::on(
                runtime.unwrap_or_else(Handle::current),
                Routes::new(addresses),
                security,
                timeouts,
            )
        })
    }

    /// Prepares other connections to the same servers, with the same login.
    fn copy_for(&self, runtime: Handle) -> Transport {
        let servers = self.servers();
        let routes = servers.routes.clone();
        Transport::on(runtime, routes, servers.security.clone(), servers.timeouts)
    }

    fn on(runtime: Handle, routes: Routes, security: Security, timeouts: Timeouts) -> Transport {
        let mut servers = Servers {
            routes,
            connections: Vec::new(),
            security,
            timeouts,
            searched: None,
            failure: None,
            login_over: None,
            old_server: None,
            has_had_session: false,
        };
        servers.connect_new(&runtime);
        Transport {
            current: watch::Sender::new(servers.routes.current()),
            servers: Mutex::new(servers),
            shutdown: Shutdown::watch(&runtime),
            runtime,
            fallback: None,
            is_upgraded: AtomicBool::new(false),
        }
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    pub(crate) fn fallback(&self) -> Option<&Arc<Fallback>> {
        self.fallback.as_ref()
    }

    /// The index of the server that calls go to.
    pub(crate) fn current(&self) -> usize {
        self.servers().routes.current()
    }

    /// The current server's index, and a channel for one long-lived stream of this API. Keep the
    /// channel for as long as the stream.
    pub(crate) fn server(&self, api: Api) -> (usize, Channel) {
        let (index, _, channel) = self.connection(api);
        (index, channel)
    }

    /// Like [`Transport::server`], and also returns the channel's connection.
    pub(crate) fn connection(&self, api: Api) -> (usize, Arc<Connection>, Channel) {
        let servers = self.servers();
        let index = servers.routes.current();
        let (connection, channel) = servers.connections[index].link(api).for_stream();
        (index, connection, channel)
    }

    /// The current server's index, and its stream for calls of type `C`.
    pub(crate) fn calls<C: Call>(&self) -> (usize, Arc<Calls>) {
        let servers = self.servers();
        let index = servers.routes.current();
        (index, servers.connections[index].calls::<C>())
    }

    /// The server for a hedged attempt while the `silent` ones have not responded.
    pub(crate) fn hedge_server(&self, silent: &[usize]) -> usize {
        self.servers().routes.hedge_server(silent, clock::now())
    }

    /// Makes the next renewal at `index` use a new connection, since one sent at `sent` is late.
    pub(crate) fn renewal_is_late(&self, index: usize, api: Api, sent: Micros) {
        let suspicion = Suspicion { sent, age_min: 0 };
        self.servers().connections[index].suspect_renewals(api, suspicion);
    }

    /// Records that another server responded before the one at `index`, despite being called later.
    /// Fails over if `index` is the current server.
    pub(crate) fn overtaken(&self, index: usize) {
        self.change(|servers| {
            if servers.routes.current() == index {
                servers.routes.failed(index, clock::now());
            }
        });
    }

    pub(crate) fn is_current(&self, index: usize) -> bool {
        self.current() == index
    }

    /// Resolves when `index` is no longer the current server.
    pub(crate) async fn switched_from(&self, index: usize) {
        let mut current = self.current.subscribe();
        let switched = current.wait_for(|current| *current != index).await;
        switched.expect("its sender is in `self`");
    }

    /// All known servers, each with its address and native API channel.
    pub(crate) fn all(&self) -> Vec<(String, Channel)> {
        let servers = self.servers();
        let addresses = servers.routes.addresses().map(str::to_owned);
        let connections = servers.connections.iter();
        let channels = connections.map(|server| server.link(Api::Native).current().channel.clone());
        addresses.zip(channels).collect()
    }

    /// Sends a session's call once to the current server, and waits at most `limit`.
    pub(crate) async fn call<C: Call<Response: WithHeader>>(
        self: &Arc<Self>,
        limit: Duration,
        request: C,
    ) -> Result<C::Response, Failed> {
        self.call_at(self.current(), limit, request).await
    }

    /// Like [`Transport::call`], on the server with this index.
    pub(crate) async fn call_at<C: Call<Response: WithHeader>>(
        self: &Arc<Self>,
        index: usize,
        limit: Duration,
        request: C,
    ) -> Result<C::Response, Failed> {
        let calls = self.servers().connections[index].calls::<C>();
        let sent = clock::now();
        let result = timeout_unless_stalled(limit, pin!(calls.call(request))).await;
        let silent = |_| Err(Status::deadline_exceeded("no response"));
        let settled = self.settle(index, result.unwrap_or_else(silent));
        settled.inspect_err(|failed| failed.suspect(sent, |it| calls.suspect(it)))
    }

    /// Retries an idempotent session call until a server responds or `retry_timeout` elapses.
    /// `request` builds the request for each attempt.
    pub(crate) async fn retry_call<C: Call<Response: WithHeader>>(
        self: &Arc<Self>,
        retry_timeout: Duration,
        mut request: impl FnMut() -> C,
    ) -> Result<C::Response, Error> {
        self.retry_until_response(retry_timeout, || self.call(ATTEMPT_TIMEOUT, request()))
            .await
    }

    /// Sends a call once to the current server. `limit` is an idle timeout, so a response that
    /// arrives in chunks may take longer in total.
    pub(crate) async fn attempt<T: WithHeader, F>(
        self: &Arc<Self>,
        limit: Duration,
        call: impl FnOnce(Line) -> F,
    ) -> Result<T, Failed>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.attempt_at(self.current(), limit, call).await
    }

    /// Like [`Transport::attempt`], on the server with this index.
    pub(crate) async fn attempt_at<T: WithHeader, F>(
        self: &Arc<Self>,
        index: usize,
        limit: Duration,
        call: impl FnOnce(Line) -> F,
    ) -> Result<T, Failed>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let link = Arc::clone(self.servers().connections[index].link(T::API));
        let connection = link.current();
        let sent = clock::now();
        let line = Line::new(connection.channel.clone());
        let activity = line.activity();
        let result = activity.within(limit, call(line)).await;
        self.settle(index, result.map(Response::into_inner))
            .inspect(|_| connection.note_success())
            .inspect_err(|failed| failed.suspect(sent, |it| link.suspect(it)))
    }

    /// Like [`Transport::retry`], for read-only calls, whose outcome is never unknown.
    pub(crate) async fn read<T: WithHeader, F>(
        self: &Arc<Self>,
        retry_timeout: Duration,
        limit: Duration,
        call: impl Fn(Line) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let read = self.retry_until_response(retry_timeout, || self.attempt(limit, &call));
        read.await.map_err(Error::of_read)
    }

    /// Like [`Transport::retry`], for calls that are rejected once applied, such as a revocation.
    /// If the response to an earlier attempt was lost, such a rejection counts as success.
    pub(crate) async fn complete<T: WithHeader, F>(
        self: &Arc<Self>,
        retry_timeout: Duration,
        limit: Duration,
        is_done: impl Fn(&Error) -> bool,
        call: impl Fn(Line) -> F,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let may_be_done = AtomicBool::new(false);
        let attempt = || async {
            let attempted = self.attempt(limit, &call).await;
            if let Err(failed) = &attempted
                && matches!(failed.failure, Failure::Unknown { .. })
            {
                may_be_done.store(true, Ordering::Relaxed);
            }
            attempted
        };
        match self.retry_until_response(retry_timeout, attempt).await {
            Err(error) if may_be_done.load(Ordering::Relaxed) && is_done(&error) => Ok(()),
            completed => completed.map(drop),
        }
    }

    /// Retries an idempotent write until a server responds or `retry_timeout` elapses.
    pub(crate) async fn retry<T: WithHeader, F>(
        self: &Arc<Self>,
        retry_timeout: Duration,
        limit: Duration,
        call: impl Fn(Line) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.allow_write()?;
        self.retry_until_response(retry_timeout, || self.attempt(limit, &call))
            .await
    }

    /// Retries a non-idempotent write until an attempt may have taken effect or `retry_timeout`
    /// elapses.
    pub(crate) async fn once<T: WithHeader, F>(
        self: &Arc<Self>,
        retry_timeout: Duration,
        call: impl Fn(Line) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.allow_write()?;
        self.retry_until_applied(retry_timeout, |limit| self.attempt(limit, &call))
            .await
    }

    /// Like [`Transport::once`], for any kind of attempt, and also in a [block] that is lost.
    /// `attempt` receives its timeout.
    pub(crate) async fn retry_until_applied<T, F>(
        &self,
        retry_timeout: Duration,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Failed>>,
    {
        let began = Instant::now();
        let deadline = began + retry_timeout;
        let mut backoff = Backoff::default();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let failed = match attempt(left.max(ATTEMPT_TIMEOUT)).await {
                Ok(response) => return Ok(response),
                Err(failed) => failed,
            };
            let is_unknown = matches!(failed.failure, Failure::Unknown { .. });
            let is_final = is_unknown || matches!(failed.failure, Failure::Rejected(_));
            self.check_handshakes(began, is_unknown)?;
            if is_final || Instant::now() >= deadline {
                return Err(self.final_error(failed.failure, false));
            }
            backoff.pause(failed.moved).await;
        }
    }

    pub(crate) async fn retry_until_response<T, F>(
        &self,
        retry_timeout: Duration,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Failed>>,
    {
        let began = Instant::now();
        let deadline = began + retry_timeout;
        let mut backoff = Backoff::default();
        let mut may_have_applied = false;
        let mut is_first = true;
        loop {
            let failed = match attempt().await {
                Ok(response) => return Ok(response),
                Err(failed) => failed,
            };
            may_have_applied |= matches!(failed.failure, Failure::Unknown { .. });
            let is_final = matches!(failed.failure, Failure::Rejected(_));
            // A hung server may use up `retry_timeout` on the first attempt. Still try another.
            let is_over = Instant::now() >= deadline && !(is_first && failed.moved);
            self.check_handshakes(began, may_have_applied)?;
            if is_final || is_over {
                return Err(self.final_error(failed.failure, may_have_applied));
            }
            is_first = false;
            backoff.pause(failed.moved).await;
        }
    }

    /// Fails if the TLS handshake with every server was rejected at or after this time.
    /// Retrying cannot help then: a certificate or CA is wrong.
    pub(crate) fn check_handshakes(
        &self,
        since: Instant,
        may_have_applied: bool,
    ) -> Result<(), Error> {
        let reasons = |server: &Connections| server.rejection_since(since);
        let all: Option<Vec<_>> = self.servers().connections.iter().map(reasons).collect();
        match all
            .and_then(|mut all| all.pop())
            .map(|cause| self.with_servers(&cause))
        {
            Some(message) if may_have_applied => Err(Error::OutcomeUnknown { message }),
            Some(message) => Err(Error::Handshake { message }),
            None => Ok(()),
        }
    }

    fn final_error(&self, last: Failure, may_have_applied: bool) -> Error {
        match last.into_error(may_have_applied) {
            Error::Unreachable { message } => self.or_old_server(self.unreachable(message)),
            Error::OutcomeUnknown { message } => Error::OutcomeUnknown {
                message: self.with_servers(&message),
            },
            error => error,
        }
    }

    /// The error when no server is reachable; `cause` describes the last failure.
    pub(crate) fn unreachable(&self, cause: String) -> Error {
        let message = self.with_servers(&cause);
        Error::Unreachable { message }
    }

    /// Appends the known addresses to the description of a failure.
    pub(crate) fn with_servers(&self, cause: &str) -> String {
        let servers = self.servers();
        let tried: Vec<&str> = servers.routes.addresses().collect();
        format!("{cause} (servers: {})", tried.join(", "))
    }

    /// Describes the last failure, unless it precedes this time or a later response. A rejected
    /// token takes precedence.
    pub(crate) fn failure_since(&self, since: Micros) -> Option<String> {
        let failures = {
            let servers = self.servers();
            [servers.login_over.clone(), servers.failure.clone()]
        };
        let (_, cause) = failures
            .into_iter()
            .flatten()
            .find(|(at, _)| *at >= since)?;
        Some(self.with_servers(&cause))
    }

    /// Why a server last rejected the token, unless one has responded since.
    pub(crate) fn login_rejection(&self) -> Option<String> {
        let (_, cause) = self.servers().login_over.clone()?;
        Some(cause)
    }

    pub(crate) fn note_session(&self) {
        self.servers().has_had_session = true;
    }

    /// See [`Client::is_late_token`](crate::Client::is_late_token).
    pub(crate) fn is_late_token(&self, error: &Error) -> bool {
        let servers = self.servers();
        let login = servers.security.login.as_ref();
        let has_file = login.is_some_and(|it| it.has_token_file());
        error.is_login_over() && has_file && servers.has_had_session
    }

    /// Updates the routes from the result of a call to `index`: a leader hint or a failure.
    pub(crate) fn settle<T: WithHeader>(
        self: &Arc<Self>,
        index: usize,
        result: Result<T, Status>,
    ) -> Result<T, Failed> {
        match result {
            Ok(response) => {
                if let Some(sender) = response.sender() {
                    self.note_sender(index, sender);
                }
                Ok(response)
            }
            // This says nothing about the new connection.
            Err(status) if status.message() == MOVED => Err(Failed {
                failure: Failure::Unknown {
                    message: MOVED.to_owned(),
                    is_reached: true,
                },
                moved: true,
            }),
            Err(status) => Err(self.failed(index, status)),
        }
    }

    /// Classifies and records the error of a call to `index`. Once the runtime has shut down, no retry
    /// can help.
    pub(crate) fn failed(&self, index: usize, status: Status) -> Failed {
        let failure = if self.shutdown.has_happened() {
            Failure::Rejected(Error::RuntimeStopped)
        } else {
            Failure::from(status)
        };
        if failure.is_old_server() {
            return self.pass_over(index);
        }
        let moved = self.note_failure(index, &failure);
        Failed { failure, moved }
    }

    /// Leaves a server that is too old. The call fails at once if all the others are too.
    fn pass_over(&self, index: usize) -> Failed {
        let now = clock::now();
        self.change(|servers| {
            let address = servers.routes.addresses().nth(index).unwrap_or_default();
            let message = format!("{address}: {TOO_OLD}");
            servers.failure = Some((now, message.clone()));
            servers.old_server = Some(message.clone());
            let moved = servers.routes.avoid(index, now);
            let failure = if servers.routes.avoids_all(now) {
                Failure::Rejected(Error::old_server(message))
            } else {
                Failure::NotApplied {
                    message,
                    is_reached: true,
                    leader: None,
                }
            };
            Failed { failure, moved }
        })
    }

    /// The error of a call that has given up. A server that is down must not hide that the others are
    /// too old. If the client has had a session, it is probably only in an outage.
    pub(crate) fn or_old_server(&self, error: Error) -> Error {
        let servers = self.servers();
        match (error, &servers.old_server) {
            (Error::Unreachable { .. }, Some(message)) if !servers.has_had_session => {
                Error::old_server(message.clone())
            }
            (error, _) => error,
        }
    }

    /// Queries the servers in turn and switches to the leader. Returns whether it was found.
    pub(crate) async fn find_leader(self: &Arc<Self>) -> bool {
        for (index, (_, channel)) in self.all().into_iter().enumerate() {
            let mut cluster = ClusterClient::new(channel);
            let call = timeout(ATTEMPT_TIMEOUT, cluster.status(v1::StatusRequest {}));
            if let Ok(Ok(response)) = call.await
                && self.note_members(index, &response.into_inner())
            {
                return true;
            }
        }
        false
    }

    pub(crate) fn note_sender(self: &Arc<Self>, index: usize, sender: Sender) {
        let Sender { member, leader } = sender;
        self.change(|servers| {
            servers.failure = None;
            servers.login_over = None;
            servers.old_server = None;
            servers.routes.note_response(index, member);
            if leader == member || leader == 0 || servers.routes.current() != index {
                return;
            }
            if servers.routes.prefer_member(leader, clock::now()).is_none() {
                servers.search(self);
            }
        });
    }

    /// Learns the members' addresses from a status. Returns whether the client now uses the leader.
    pub(crate) fn note_members(&self, index: usize, status: &v1::StatusResponse) -> bool {
        let Some(header) = status.header.as_ref() else {
            return false;
        };
        self.change(|servers| {
            servers.routes.note_response(index, header.member_id);
            for member in &status.members {
                if member.id != header.member_id {
                    servers.routes.learn(member.id, &member.client_urls);
                }
            }
            servers.connect_new(&self.runtime);
            servers.routes.prefer_member(header.leader_id, clock::now()) == Some(true)
        })
    }

    /// Records a failure of the server at `index`. Returns whether the next call goes elsewhere.
    fn note_failure(&self, index: usize, failure: &Failure) -> bool {
        let now = clock::now();
        // A rejected login explains a lost session, whereas other rejections concern one call.
        if !matches!(failure, Failure::Rejected(error) if !error.is_login_rejection()) {
            self.servers().failure = Some((now, failure.message()));
        }
        self.change(|servers| match failure {
            // The call fails, but renewals are repeated, and so reach a member that accepts them.
            _ if failure.is_login_over() => {
                servers.login_over = Some((now, failure.message()));
                servers.routes.avoid(index, now)
            }
            Failure::Rejected(_) | Failure::Overloaded { .. } => false,
            Failure::NotApplied {
                leader: Some(leader),
                ..
            } => {
                let follows = servers.routes.prefer(leader, now);
                servers.connect_new(&self.runtime);
                let is_other = servers.routes.current() != index;
                (follows && is_other) || servers.routes.skip(index, now)
            }
            Failure::NotApplied {
                is_reached: true, ..
            }
            | Failure::Unknown {
                is_reached: true, ..
            } => servers.routes.skip(index, now),
            Failure::NotApplied { .. } | Failure::Unknown { .. } => {
                servers.routes.failed(index, now)
            }
        })
    }

    /// Modifies the routes, and notifies waiting tasks if the current server has changed.
    fn change<T>(&self, change: impl FnOnce(&mut Servers) -> T) -> T {
        let mut servers = self.servers();
        let result = change(&mut servers);
        let newest = servers.routes.current();
        self.current.send_if_modified(|current| {
            let before = mem::replace(current, newest);
            before != newest
        });
        result
    }

    fn servers(&self) -> MutexGuard<'_, Servers> {
        self.servers
            .lock()
            .expect("the servers mutex is not poisoned")
    }
}

impl Servers {
    fn connect_new(&mut self, runtime: &Handle) {
        let new = self.routes.addresses().skip(self.connections.len());
        let new =
            new.map(|address| Connections::new(address, &self.security, self.timeouts, runtime));
        self.connections.extend(new);
    }

    /// Starts a background search for the leader, at most once per [`SEARCH_PAUSE`].
    fn search(&mut self, transport: &Arc<Transport>) {
        let now = Instant::now();
        if self.searched.is_some_and(|at| now < at + SEARCH_PAUSE) {
            return;
        }
        self.searched = Some(now);
        let searching = Arc::clone(transport);
        transport
            .runtime
            .spawn(async move { searching.find_leader().await });
    }
}
