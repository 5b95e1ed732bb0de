//! The cluster client, and the calls that need no session.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use conclave_proto::v1::{
    self, Contender, ElectionInfo, Leader, LockInfo, SessionInfo, StatusResponse,
    cluster_client::ClusterClient, election_client::ElectionClient, lock_client::LockClient,
    session_client::SessionClient,
};

use crate::{
    admin::{members::Members, snapshot::Snapshot, users::Users},
    builder::ClientBuilder,
    cache::Cache,
    error::{Error, incomplete},
    kv::{
        Kv,
        keys::KeyRange,
        lease::{Lease, Leases},
        watch::{Watch, WatchStream},
    },
    namespace::Namespace,
    primitives::{lock::LockRequest, observe::Observer, timestamps::Timestamps},
    queue::{Queue, admin::QueueAdmin, set::QueueSet},
    session::{
        Session, SessionOptions,
        credentials::Credentials,
        events::Events,
        resume::{Resumed, resume},
        shared::{SessionSource, SharedSession},
    },
    transport::{
        ATTEMPT_TIMEOUT, CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, Transport, pages, version,
    },
};

/// A client for one cluster. Cheap to clone: clones share their connections, and the session of
/// [`Client::lock`] and [`Client::queue`].
///
/// ```no_run
/// # async fn example() -> Result<(), conclave_client::Error> {
/// use conclave_client::Client;
///
/// let client = Client::connect(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"])?;
/// let guard = client.lock("nightly-report").await?;
/// println!("fencing token {}", guard.token());
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    pub(crate) events: Arc<Events>,
    pub(crate) timestamps: Arc<Timestamps>,
    pub(crate) namespace: Namespace,
    pub(crate) shared: Arc<SharedSession>,
}

/// One server's view of itself and the cluster.
#[derive(Clone, Debug)]
pub struct ServerStatus {
    /// The address of the server, as `host:port`.
    pub endpoint: String,
    /// The server's response, or the error.
    pub status: Result<StatusResponse, Error>,
}

impl ServerStatus {
    /// Whether the server has reported a version before 0.1.7. This client can then use only its
    /// status and what etcd has too, such as keys and members.
    pub fn is_too_old(&self) -> bool {
        matches!(&self.status, Ok(status) if !version::is_supported(&status.version))
    }
}

impl Client {
    /// Creates a client for the cluster at these endpoints: `host:port`, with `https://` for TLS.
    /// The default port is 2379. One endpoint is enough; with several, the client can fail over
    /// between servers. It connects on the first call.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`] if an endpoint is invalid or none is given.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn connect<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>) -> Result<Client, Error> {
        Client::builder(endpoints).connect()
    }

    /// Returns a builder for configuring further settings, such as certificates.
    pub fn builder<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>) -> ClientBuilder {
        ClientBuilder::new(endpoints)
    }

    pub(crate) fn with_transport(transport: Transport, options: SessionOptions) -> Client {
        Client {
            transport: Arc::new(transport),
            events: Arc::default(),
            timestamps: Arc::default(),
            namespace: Namespace::default(),
            shared: SharedSession::new(options),
        }
    }

    /// Returns a client that adds `prefix` to every key and name, and strips it from results, like
    /// the `namespace` package of etcd's Go client. It shares this client's connections, and
    /// namespaces nest. The prefix is used verbatim, so end it with a separator: `app` would also
    /// contain the keys of `apple`.
    ///
    /// - Keys, watches and the keys of a lease are confined to the namespace, even by
    ///   [`KeyRange::all`](crate::KeyRange::all).
    /// - So are the names of locks, elections, slots, counters, barriers, sequences, safe points
    ///   and guards, and their lists.
    /// - Job queues have no namespace: their calls fail with [`Error::InvalidArgument`].
    /// - Revisions, compaction, lease and session IDs, timestamps, members, snapshots, users and
    ///   permissions remain cluster-wide.
    /// - The new client has a shared session of its own, so keep it rather than calling this for
    ///   each lock.
    ///
    /// A namespace is not access control. To confine a user, grant permissions.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
    /// use conclave_client::Put;
    ///
    /// let staging = client.namespace("staging/");
    /// staging.kv().put(Put::new("color", "green")).await?;
    /// assert_eq!(client.kv().get("staging/color").await?.count, 1);
    /// # Ok(()) }
    /// ```
    #[must_use = "this returns a new client and leaves the original unchanged"]
    pub fn namespace(&self, prefix: &str) -> Client {
        Client {
            namespace: self.namespace.nested(prefix),
            shared: SharedSession::new(self.shared.options.clone()),
            ..self.clone()
        }
    }

    /// Requests the lock with this name (1 to 1,024 bytes), once it is awaited or
    /// [run](LockRequest::run). Each request is a contender of its own, so tasks wait for each other
    /// as separate programs do.
    ///
    /// It uses the [shared session](Client::shared_session). If that is lost, its guards are lost and
    /// its waiting requests fail with [`Error::SessionLost`]. Later requests get a new session.
    /// Opening one takes up to five seconds, whatever the request's [wait](LockRequest::wait), and
    /// fails with [`Error::Unreachable`] during an outage.
    ///
    /// A dropped guard is released in the background, so a `try_now` just after it may still fail.
    pub fn lock(&self, name: impl Into<String>) -> LockRequest {
        LockRequest::new(SessionSource::Shared(self.clone()), name)
    }

    /// Returns the job queue with this name (1 to 1,024 bytes). Sends no request. The handle outlasts
    /// outages, since each call uses the current [shared session](Client::shared_session). Its calls
    /// fail in a [namespace](Client::namespace).
    pub fn queue(&self, name: impl Into<String>) -> Queue {
        Queue::new(SessionSource::Shared(self.clone()), name.into())
    }

    /// Like [`Client::queue`], but to claim jobs from 1 to 100 queues at once. Repeated names are
    /// dropped.
    pub fn queue_set<N: Into<String>>(&self, names: impl IntoIterator<Item = N>) -> QueueSet {
        QueueSet::new(SessionSource::Shared(self.clone()), names)
    }

    /// Opens a session, which renews itself until it is closed or dropped.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if an option is out of range. For other errors,
    /// [`Error::is_retryable`] indicates whether a retry can succeed.
    pub async fn session(&self, options: SessionOptions) -> Result<Session, Error> {
        Session::open(self, options).await
    }

    /// Resumes a session opened by an earlier run of this program, identified by its
    /// [`Session::credentials`]. This is possible for one TTL after the last renewal.
    ///
    /// The result contains a guard for each lock and leadership the session holds; reentrant
    /// requests that share a lock each get their own guard. For each pending request, `keep`
    /// receives the (first) lock name and owner and decides whether to keep waiting; the others are
    /// cancelled.
    ///
    /// The earlier run must have exited. The cluster rejects all its requests from now on, but
    /// until it detects this it may believe it holds its locks, for up to its own
    /// [`Session::remaining`]. Fencing tokens do not help, since both runs have the same ones.
    ///
    /// # Errors
    /// [`Error::SessionLost`] if the session has ended, or if another run of the program has taken
    /// it over in the meantime. [`Error::InvalidArgument`] if it holds or waits for a name outside
    /// this client's namespace.
    pub async fn resume(
        &self,
        credentials: &Credentials,
        keep: impl FnMut(&str, &str) -> bool,
    ) -> Result<Resumed, Error> {
        resume(self, credentials, keep).await
    }

    /// Returns the key-value API: reads, writes and transactions.
    pub fn kv(&self) -> Kv {
        Kv::new(Arc::clone(&self.transport), self.namespace.clone())
    }

    /// Watches keys for changes. Returns once the watch is live, so that it misses no later change.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no server starts the watch within five seconds, or the server's
    /// error if it rejects the watch. [`WatchStream::next`] reports a compacted start revision.
    pub async fn watch(&self, watch: Watch) -> Result<WatchStream, Error> {
        WatchStream::open(Arc::clone(&self.transport), self.namespace.clone(), watch).await
    }

    /// Grants a lease and keeps it alive in the background. Combines [`Leases::grant`] and
    /// [`Leases::keep`].
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if no server responded. If the lease was granted anyway, it
    /// expires unused.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        Lease::open(Arc::clone(&self.transport), ttl).await
    }

    /// Reads all keys with this prefix, and keeps a local copy of them current.
    ///
    /// # Errors
    /// If the first read fails. Later failures are retried.
    pub async fn cache(&self, prefix: impl Into<Bytes>) -> Result<Cache, Error> {
        Box::pin(Cache::open(self, KeyRange::prefix(prefix))).await
    }

    /// Returns the job queue API that needs no session.
    pub fn queues(&self) -> QueueAdmin {
        QueueAdmin::new(Arc::clone(&self.transport), self.namespace.clone())
    }

    /// Manages users, roles and permissions.
    pub fn users(&self) -> Users {
        Users::new(Arc::clone(&self.transport))
    }

    /// Manages cluster membership.
    pub fn members(&self) -> Members {
        Members::new(Arc::clone(&self.transport))
    }

    /// Starts downloading a snapshot, which contains every write acknowledged before this call.
    /// Requires the `root` role when authentication is enabled.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        Snapshot::open(&self.transport, false).await
    }

    /// Like [`Client::snapshot`], but a member without a quorum sends its local state. That file
    /// may lack acknowledged writes, and is marked as possibly stale.
    pub async fn snapshot_allowing_stale(&self) -> Result<Snapshot, Error> {
        Snapshot::open(&self.transport, true).await
    }

    /// Manages leases by ID.
    pub fn leases(&self) -> Leases {
        Leases::new(Arc::clone(&self.transport)).within(self.namespace.clone())
    }

    /// Discovers the leader and routes later calls to it. Returns whether it was found. Calls
    /// discover the leader eventually anyway, but a benchmark should call this first.
    pub async fn find_leader(&self) -> bool {
        self.transport.find_leader().await
    }

    /// Lists all held locks by name, with holders and waiters. Linearizable for up to 1,000 locks;
    /// longer lists take several reads.
    pub async fn locks(&self) -> Result<Vec<LockInfo>, Error> {
        let page = |after| async {
            let page = self.list_locks(String::new(), after).await?;
            Ok((page.locks, page.more))
        };
        pages::all(|lock: &LockInfo| lock.name.clone(), page).await
    }

    /// Returns a lock with its holder and waiters, or `None` if it is not held and no lock-delay is
    /// active. Linearizable.
    pub async fn lock_info(&self, name: &str) -> Result<Option<LockInfo>, Error> {
        let page = self.list_locks(name.to_owned(), String::new()).await?;
        Ok(page.locks.into_iter().find(|lock| lock.holder.is_some()))
    }

    /// Returns the leader of an election, if any. Linearizable.
    pub async fn leader(&self, name: &str) -> Result<Option<Leader>, Error> {
        let name = self.namespace.name(name);
        let call = |line| {
            let request = v1::LeaderRequest { name: name.clone() };
            async move { ElectionClient::new(line).leader(request).await }
        };
        let response = self
            .transport
            .read(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
            .await?;
        Ok(self.namespace.stripped(response.leader))
    }

    /// Observes an election's leader and the values it proclaims. Sends nothing until
    /// [`Observer::next`] is called.
    pub fn observe(&self, name: impl Into<String>) -> Observer {
        Observer::new(&self.transport, &self.namespace, name.into())
    }

    /// Lists by name all elections with candidates that use this API (not etcd's), with leaders and
    /// candidates. Slots are left out. Each read is linearizable; long lists take several.
    pub async fn elections(&self) -> Result<Vec<ElectionInfo>, Error> {
        let page = |after| async {
            let page = self.list_elections(String::new(), after).await?;
            Ok((page.elections, page.more))
        };
        pages::all(|election: &ElectionInfo| election.name.clone(), page).await
    }

    /// Returns an election with its leader and candidates, including those that use etcd's API, or
    /// `None` if there are none. Linearizable.
    pub async fn election_info(&self, name: &str) -> Result<Option<ElectionInfo>, Error> {
        let page = self.list_elections(name.to_owned(), String::new()).await?;
        Ok(page.elections.into_iter().next())
    }

    /// Forcibly releases a lock or leadership, and notifies the holder of the reason. With a token,
    /// the call ends only the grant with that token, and is safe to retry. The token is stale at once,
    /// but the successor waits until the holder has stopped, for at most its TTL or 30 seconds,
    /// whichever is less. A longer lock-delay applies instead.
    ///
    /// # Errors
    /// [`Error::NotHeld`] if the lock is not held, [`Error::NotHolder`] if it is held with another
    /// token, [`Error::InvalidArgument`] if it has several holders and no token was given, and
    /// [`Error::OutcomeUnknown`] if no token was given and no server responded.
    pub async fn force_release(
        &self,
        name: &str,
        reason: &str,
        token: Option<u64>,
    ) -> Result<Contender, Error> {
        self.take(name, reason, token, false).await
    }

    /// Like [`Client::force_release`], but frees the lock immediately: it waits neither for the holder
    /// to stop nor for a lock-delay, and ends such a wait.
    ///
    /// # Errors
    /// As [`Client::force_release`].
    pub async fn force_release_at_once(
        &self,
        name: &str,
        reason: &str,
        token: Option<u64>,
    ) -> Result<Contender, Error> {
        self.take(name, reason, token, true).await
    }

    async fn take(
        &self,
        name: &str,
        reason: &str,
        token: Option<u64>,
        skip_delay: bool,
    ) -> Result<Contender, Error> {
        let request = v1::ForceReleaseRequest {
            name: self.namespace.name(name),
            reason: reason.to_owned(),
            token: token.unwrap_or(0),
            skip_delay,
        };
        let call = |line| {
            let request = request.clone();
            async move { LockClient::new(line).force_release(request).await }
        };
        let response = if token.is_some() {
            self.transport
                .retry(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
                .await?
        } else {
            self.transport.once(CALL_TIMEOUT, call).await?
        };
        let released = self.namespace.stripped(response.released);
        released.ok_or_else(|| incomplete("released"))
    }

    /// Whether the grant with this token still holds the lock, in any mode. Linearizable.
    pub async fn check(&self, name: &str, token: u64) -> Result<bool, Error> {
        let request = v1::CheckRequest {
            name: self.namespace.name(name),
            token,
        };
        let call = |line| {
            let request = request.clone();
            async move { LockClient::new(line).check(request).await }
        };
        let response = self
            .transport
            .read(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
            .await?;
        Ok(response.held)
    }

    /// Lists all live sessions by ID. Linearizable for up to 1,000 sessions; longer lists take
    /// several reads.
    pub async fn sessions(&self) -> Result<Vec<SessionInfo>, Error> {
        let page = |after| async move {
            let request = v1::ListSessionsRequest { limit: 0, after };
            let call = |line| async move {
                let mut client =
                    SessionClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.list(request).await
            };
            let page = self
                .transport
                .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
                .await?;
            Ok((page.sessions, page.more))
        };
        pages::all(|session: &SessionInfo| session.session_id, page).await
    }

    /// Compacts history: later reads below this revision are rejected. Current keys are kept. Does
    /// nothing if history is already compacted to this revision.
    ///
    /// # Errors
    /// [`Error::Server`] with the reason `REVISION_FUTURE` for a revision that the cluster has not
    /// reached.
    pub async fn compact(&self, revision: u64) -> Result<(), Error> {
        let call = |line| async move {
            let request = v1::CompactRequest { revision };
            ClusterClient::new(line).compact(request).await
        };
        let compacted = self
            .transport
            .retry(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
            .await;
        match compacted {
            Err(Error::Server { reason, .. }) if reason == "REVISION_COMPACTED" => Ok(()),
            compacted => compacted.map(drop),
        }
    }

    /// Clears all alarms. The cluster raises an alarm again immediately if its cause persists.
    pub async fn disarm(&self) -> Result<(), Error> {
        let call = |line| async move {
            let request = v1::DisarmRequest {};
            ClusterClient::new(line).disarm(request).await
        };
        let disarmed = self
            .transport
            .retry(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
            .await;
        disarmed.map(drop)
    }

    /// Sets the cluster's wall-clock time to that of most of its clocks, even if it moves
    /// backwards, and returns it in Unix milliseconds. Without this call, a cluster time that is
    /// ahead runs at half speed until the clocks catch up.
    pub async fn accept_clocks(&self) -> Result<u64, Error> {
        Ok(self.accept_clocks_response().await?.date_ms)
    }

    /// Like [`Client::accept_clocks`], with the whole response.
    #[doc(hidden)]
    pub async fn accept_clocks_response(&self) -> Result<v1::AcceptClocksResponse, Error> {
        let call = |line| async move {
            let request = v1::AcceptClocksRequest {};
            ClusterClient::new(line).accept_clocks(request).await
        };
        self.transport
            .retry(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
            .await
    }

    async fn list_elections(
        &self,
        name: String,
        after: String,
    ) -> Result<v1::ListElectionsResponse, Error> {
        let request = v1::ListElectionsRequest {
            name: self.namespace.name(name),
            limit: 0,
            after: self.namespace.after(&after),
        };
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client =
                    ElectionClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.list(request).await
            }
        };
        let mut page = self
            .transport
            .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
            .await?;
        page.more &= self.namespace.page(&mut page.elections, |it| &it.name);
        Ok(page)
    }

    async fn list_locks(
        &self,
        name: String,
        after: String,
    ) -> Result<v1::ListLocksResponse, Error> {
        let request = v1::ListLocksRequest {
            name: self.namespace.name(name),
            limit: 0,
            after: self.namespace.after(&after),
        };
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client =
                    LockClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.list(request).await
            }
        };
        let mut page = self
            .transport
            .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
            .await?;
        page.more &= self.namespace.page(&mut page.locks, |it| &it.name);
        Ok(page)
    }
}
