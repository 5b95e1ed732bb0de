//! The client of one cluster, and its calls that need no session.

use std::{sync::Arc, time::Duration};

use conclave_proto::v1::{
    self, Contender, ElectionInfo, Leader, LockInfo, SessionInfo, StatusResponse,
    cluster_client::ClusterClient, election_client::ElectionClient, lock_client::LockClient,
    session_client::SessionClient,
};
use tokio::{task::JoinSet, time::timeout};

use crate::{
    admin::{members::Members, snapshot::Snapshot, users::Users},
    builder::ClientBuilder,
    error::{Error, Failure, incomplete},
    kv::{
        Kv,
        lease::{Lease, Leases},
        watch::{Watch, Watching},
    },
    primitives::{observe::Observer, timestamps::Timestamps},
    queue::admin::Queues,
    resume::{Resumed, resume},
    session::{Session, SessionOptions, credentials::Credentials, events::Events},
    transport::{ANSWER_BYTES_MAX, ATTEMPT_TIMEOUT, LIST_TIMEOUT, PATIENCE, Transport, pages},
};

/// A client of one cluster. Cheap to clone: clones share their connections.
///
/// ```no_run
/// # async fn example() -> Result<(), conclave_client::Error> {
/// use conclave_client::{Client, SessionOptions};
///
/// let client = Client::connect(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"])?;
/// let session = client.session(SessionOptions::default()).await?;
/// let guard = session.lock("nightly-report").await?;
/// println!("fencing token {}", guard.token());
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    pub(crate) events: Arc<Events>,
    pub(crate) timestamps: Arc<Timestamps>,
}

/// What one server reports about itself and the cluster.
#[derive(Clone, Debug)]
pub struct ServerStatus {
    /// The address of the server, as `host:port`.
    pub endpoint: String,
    /// The server's answer, or why there is none.
    pub status: Result<StatusResponse, Error>,
}

impl Client {
    /// Creates a client of the cluster whose servers are at these addresses: `host:port`, with
    /// `https://` for TLS, and with port 2379 by default. One address is enough; with several,
    /// the client survives the loss of some servers. It connects at the first call.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`] for an invalid address, or if there is no address.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn connect<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>) -> Result<Client, Error> {
        Client::builder(endpoints).connect()
    }

    /// Prepares a client with more settings than the addresses, such as certificates.
    pub fn builder<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>) -> ClientBuilder {
        ClientBuilder::new(endpoints)
    }

    pub(crate) fn over(transport: Transport) -> Client {
        Client {
            transport: Arc::new(transport),
            events: Arc::default(),
            timestamps: Arc::default(),
        }
    }

    /// Opens a session, which renews itself until it is closed or dropped.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for options out of range. For other errors,
    /// [`Error::is_retryable`] says whether another attempt can succeed.
    pub async fn session(&self, options: SessionOptions) -> Result<Session, Error> {
        Session::open(self, options).await
    }

    /// Continues a session that an earlier run of this program opened, identified by its
    /// [`Session::credentials`]. This works until the session's TTL has passed since the last
    /// renewal.
    ///
    /// The result has a guard for each lock and leadership that the session holds; if several
    /// reentrant requests share a lock, each gets its own guard. For each request that still waits,
    /// `keep` decides by the lock's name and the owner whether to go on waiting; the others are
    /// cancelled.
    ///
    /// The earlier run must have ended. The cluster refuses all of its requests from now on, but
    /// until it learns of this it may believe that it holds its locks, for up to its own
    /// [`Session::remaining`]. Fencing tokens do not help, since both runs have the same ones.
    ///
    /// # Errors
    /// [`Error::SessionLost`] if the session is over, or if yet another run of the program took it
    /// over meanwhile.
    pub async fn resume(
        &self,
        credentials: &Credentials,
        keep: impl FnMut(&str, &str) -> bool,
    ) -> Result<Resumed, Error> {
        resume(self, credentials, keep).await
    }

    /// Reads, writes and transactions of keys.
    pub fn kv(&self) -> Kv {
        Kv::new(Arc::clone(&self.transport))
    }

    /// Watches keys for changes. Returns once the watch is live, so that it misses no later change.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no server starts the watch within five seconds, or the error with
    /// which a server refuses it. [`Watching::next`] reports a start revision that is compacted.
    pub async fn watch(&self, watch: Watch) -> Result<Watching, Error> {
        Watching::open(Arc::clone(&self.transport), watch).await
    }

    /// Grants a lease and keeps it alive in the background. Combines [`Leases::grant`] and
    /// [`Leases::keep`].
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if no server answered. If the lease was granted after all, it
    /// expires unused.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        Lease::open(Arc::clone(&self.transport), ttl).await
    }

    /// Calls for job queues that need no session.
    pub fn queues(&self) -> Queues {
        Queues::new(Arc::clone(&self.transport))
    }

    /// Users, roles and their permissions.
    pub fn users(&self) -> Users {
        Users::new(Arc::clone(&self.transport))
    }

    /// The members of the cluster.
    pub fn members(&self) -> Members {
        Members::new(Arc::clone(&self.transport))
    }

    /// Begins to download a snapshot, which has everything that was acknowledged before this call.
    /// Needs the role `root` once auth is enabled.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        Snapshot::open(&self.transport, false).await
    }

    /// Like [`Client::snapshot`], but a member that reaches no majority sends what it has. That file
    /// may lack acknowledged writes, and is marked as possibly stale.
    pub async fn snapshot_allowing_stale(&self) -> Result<Snapshot, Error> {
        Snapshot::open(&self.transport, true).await
    }

    /// Calls for leases by their ids.
    pub fn leases(&self) -> Leases {
        Leases::new(Arc::clone(&self.transport))
    }

    /// Looks for the leader and sends later calls to it. Returns whether it was found. Calls find
    /// the leader by themselves in time, but a benchmark should start there.
    pub async fn find_leader(&self) -> bool {
        self.transport.find_leader().await
    }

    /// All held locks in order of name, with holders and waiters. Linearizable for up to 1,000
    /// locks; longer lists take several reads.
    pub async fn locks(&self) -> Result<Vec<LockInfo>, Error> {
        let page = |after| async {
            let page = self.list_locks(String::new(), after).await?;
            Ok((page.locks, page.more))
        };
        pages::all(|lock: &LockInfo| lock.name.clone(), page).await
    }

    /// One lock with its holder and waiters; `None` if nobody holds it and no lock-delay is
    /// running. Linearizable.
    pub async fn lock_info(&self, name: &str) -> Result<Option<LockInfo>, Error> {
        let page = self.list_locks(name.to_owned(), String::new()).await?;
        Ok(page.locks.into_iter().find(|lock| lock.holder.is_some()))
    }

    /// The leader of an election, if there is one. Linearizable.
    pub async fn leader(&self, name: &str) -> Result<Option<Leader>, Error> {
        let name = name.to_owned();
        let call = |line| {
            let request = v1::LeaderRequest { name: name.clone() };
            async move { ElectionClient::new(line).leader(request).await }
        };
        let answer = self.transport.read(PATIENCE, ATTEMPT_TIMEOUT, call).await?;
        Ok(answer.leader)
    }

    /// Follows an election: who leads, and which values the leader proclaims. Sends nothing before
    /// [`Observer::next`].
    pub fn observe(&self, name: impl Into<String>) -> Observer {
        Observer::new(&self.transport, name.into())
    }

    /// All elections with candidates that use this API (not etcd's), in order of name, with leaders
    /// and candidates. Each read is linearizable; long lists take several.
    pub async fn elections(&self) -> Result<Vec<ElectionInfo>, Error> {
        let page = |after| async {
            let page = self.list_elections(String::new(), after).await?;
            Ok((page.elections, page.more))
        };
        pages::all(|election: &ElectionInfo| election.name.clone(), page).await
    }

    /// One election with its leader and candidates, including those that use etcd's API; `None` if
    /// there are none. Linearizable.
    pub async fn election_info(&self, name: &str) -> Result<Option<ElectionInfo>, Error> {
        let page = self.list_elections(name.to_owned(), String::new()).await?;
        Ok(page.elections.into_iter().next())
    }

    /// Takes a lock from its holder, or leadership from its leader, and tells the holder the
    /// reason. With a token, the call ends only the grant with that token, and is safe to repeat.
    /// If the holder asked for a lock-delay, the delay starts now.
    ///
    /// # Errors
    /// [`Error::NotHeld`] if nobody holds it, [`Error::NotHolder`] if another grant than the
    /// token's holds it, and [`Error::OutcomeUnknown`] if no token was given and no server
    /// answered.
    pub async fn force_release(
        &self,
        name: &str,
        reason: &str,
        token: Option<u64>,
    ) -> Result<Contender, Error> {
        self.take(name, reason, token, false).await
    }

    /// Like [`Client::force_release`], but frees the lock at once: it starts no lock-delay, and
    /// ends one that is running.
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
            name: name.to_owned(),
            reason: reason.to_owned(),
            token: token.unwrap_or(0),
            skip_delay,
        };
        let call = |line| {
            let request = request.clone();
            async move { LockClient::new(line).force_release(request).await }
        };
        let answer = if token.is_some() {
            self.transport
                .repeat(PATIENCE, ATTEMPT_TIMEOUT, call)
                .await?
        } else {
            self.transport.once(PATIENCE, call).await?
        };
        answer.released.ok_or_else(|| incomplete("released"))
    }

    /// Whether the grant with this token still holds the lock. Linearizable.
    pub async fn check(&self, name: &str, token: u64) -> Result<bool, Error> {
        let request = v1::CheckRequest {
            name: name.to_owned(),
            token,
        };
        let call = |line| {
            let request = request.clone();
            async move { LockClient::new(line).check(request).await }
        };
        let answer = self.transport.read(PATIENCE, ATTEMPT_TIMEOUT, call).await?;
        Ok(answer.held)
    }

    /// All live sessions in order of id. Linearizable for up to 1,000 sessions; longer lists take
    /// several reads.
    pub async fn sessions(&self) -> Result<Vec<SessionInfo>, Error> {
        let page = |after| async move {
            let request = v1::ListSessionsRequest { limit: 0, after };
            let call = |line| async move {
                let mut client =
                    SessionClient::new(line).max_decoding_message_size(ANSWER_BYTES_MAX);
                client.list(request).await
            };
            let page = self.transport.read(PATIENCE, LIST_TIMEOUT, call).await?;
            Ok((page.sessions, page.more))
        };
        pages::all(|session: &SessionInfo| session.session_id, page).await
    }

    /// Compacts history: later reads below this revision are refused. Current keys stay. Does
    /// nothing if history is already compacted up to there.
    ///
    /// # Errors
    /// [`Error::Server`] with the reason `REVISION_FUTURE` for a revision that the cluster has not
    /// reached.
    pub async fn compact(&self, revision: u64) -> Result<(), Error> {
        let call = |line| async move {
            let request = v1::CompactRequest { revision };
            ClusterClient::new(line).compact(request).await
        };
        let compacted = self.transport.repeat(PATIENCE, ATTEMPT_TIMEOUT, call).await;
        match compacted {
            Err(Error::Server { reason, .. }) if reason == "REVISION_COMPACTED" => Ok(()),
            compacted => compacted.map(drop),
        }
    }

    /// Clears all alarms. The cluster raises an alarm again at once if its cause persists.
    pub async fn disarm(&self) -> Result<(), Error> {
        let call = |line| async move {
            let request = v1::DisarmRequest {};
            ClusterClient::new(line).disarm(request).await
        };
        let disarmed = self.transport.repeat(PATIENCE, ATTEMPT_TIMEOUT, call).await;
        disarmed.map(drop)
    }

    /// Sets the cluster's date to what most of its clocks say, even if the date goes back, and
    /// returns it in milliseconds since 1970. Without this call, a date that is ahead runs at half
    /// speed until the clocks have caught up.
    pub async fn accept_clocks(&self) -> Result<u64, Error> {
        let call = |line| async move {
            let request = v1::AcceptClocksRequest {};
            ClusterClient::new(line).accept_clocks(request).await
        };
        let accepted = self.transport.repeat(PATIENCE, ATTEMPT_TIMEOUT, call).await;
        accepted.map(|accepted| accepted.date_ms)
    }

    /// Asks every known server once, all at the same time, for its status.
    pub async fn status(&self) -> Vec<ServerStatus> {
        let servers = self.transport.all();
        let mut endpoints: Vec<ServerStatus> = Vec::new();
        let mut asked = JoinSet::new();
        for (position, (endpoint, channel)) in servers.into_iter().enumerate() {
            let silent = Error::Unreachable {
                message: "no answer".to_owned(),
            };
            endpoints.push(ServerStatus {
                endpoint,
                status: Err(silent),
            });
            asked.spawn(async move {
                let mut cluster = ClusterClient::new(channel);
                let call = cluster.status(v1::StatusRequest {});
                (position, timeout(ATTEMPT_TIMEOUT, call).await)
            });
        }
        while let Some(Ok((position, answer))) = asked.join_next().await {
            if let Ok(result) = answer {
                let result = result.map(tonic::Response::into_inner);
                endpoints[position].status =
                    result.map_err(|status| Failure::from(status).into_error(false));
            }
        }
        endpoints
    }

    async fn list_elections(
        &self,
        name: String,
        after: String,
    ) -> Result<v1::ListElectionsResponse, Error> {
        let request = v1::ListElectionsRequest {
            name,
            limit: 0,
            after,
        };
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client =
                    ElectionClient::new(line).max_decoding_message_size(ANSWER_BYTES_MAX);
                client.list(request).await
            }
        };
        self.transport.read(PATIENCE, LIST_TIMEOUT, call).await
    }

    async fn list_locks(
        &self,
        name: String,
        after: String,
    ) -> Result<v1::ListLocksResponse, Error> {
        let request = v1::ListLocksRequest {
            name,
            limit: 0,
            after,
        };
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client = LockClient::new(line).max_decoding_message_size(ANSWER_BYTES_MAX);
                client.list(request).await
            }
        };
        self.transport.read(PATIENCE, LIST_TIMEOUT, call).await
    }
}
