//! Leases: a key bound to a lease is deleted when the lease ends. [`crate::session_state`] decides
//! when to renew a lease and when it is lost, as for sessions.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use conclave_proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, lease_client::LeaseClient,
};
use tokio::sync::{Notify, watch};
use tokio_stream::StreamExt as _;
use tonic::Response;

use crate::{
    clock,
    error::{Error, Failure},
    namespace::Namespace,
    session::renewals::{Renewable, keep_alive},
    session_state::{LossReason, Micros, SessionState, Status},
    transport::{
        CALL_TIMEOUT, Failed, READ_TIMEOUT, RESPONSE_BYTES_MAX, Transport, connections::Api,
        idle_timeout::Line,
    },
};

/// A lease that is kept alive in the background until it is lost or this value is dropped. The
/// client considers it lost before the cluster can expire it: once 85% of its TTL has elapsed since
/// it *sent* the last successful renewal.
///
/// If the client granted the lease, dropping the value revokes it and deletes its keys immediately.
/// If the lease came from [`Leases::keep`], dropping the value only stops the renewals, and the
/// lease expires after its TTL.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// use std::time::Duration;
///
/// use conclave_client::Put;
///
/// let lease = client.lease(Duration::from_secs(10)).await?;
/// client.kv().put(Put::new("online/a", "").lease(lease.id())).await?;
/// println!("lost: {}", lease.lost().await);
/// # Ok(()) }
/// ```
pub struct Lease {
    core: Arc<Core>,
    ends_with_this: bool,
}

struct Core {
    id: i64,
    ttl: Duration,
    transport: Arc<Transport>,
    state: Mutex<SessionState>,
    status: watch::Sender<Status>,
    /// Wakes the renewal task.
    changed: Notify,
}

/// Manages leases by ID. Created by [`crate::Client::leases`].
#[derive(Clone, Debug)]
pub struct Leases {
    transport: Arc<Transport>,
    namespace: Namespace,
}

/// The cluster's view of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The lease ID.
    pub id: i64,
    /// The time left, in whole seconds.
    pub left: Duration,
    /// The TTL that was granted, which each renewal restores.
    pub ttl: Duration,
    /// The keys bound to the lease, if requested; only those in the client's namespace.
    pub keys: Vec<Bytes>,
}

impl Leases {
    pub(crate) fn new(transport: Arc<Transport>) -> Leases {
        let namespace = Namespace::default();
        Leases {
            transport,
            namespace,
        }
    }

    pub(crate) fn within(self, namespace: Namespace) -> Leases {
        Leases { namespace, ..self }
    }

    /// Grants a lease without keeping it alive. With `id` 0, the cluster chooses the ID. Returns
    /// the ID and the TTL, rounded up to whole seconds and the cluster's minimum.
    ///
    /// # Errors
    /// [`Error::Server`] if the ID is in use; [`Error::OutcomeUnknown`] if no server responded.
    pub async fn grant(&self, ttl: Duration, id: i64) -> Result<(i64, Duration), Error> {
        let (_, id, ttl) = self.granted(ttl, id).await?;
        Ok((id, ttl))
    }

    /// Also returns when the successful attempt was sent. Earlier attempts had no effect.
    async fn granted(&self, ttl: Duration, id: i64) -> Result<(Micros, i64, Duration), Error> {
        let request = LeaseGrantRequest {
            ttl: i64::try_from(ttl.as_secs_f64().ceil() as u64).unwrap_or(i64::MAX),
            id,
        };
        let sent = AtomicU64::new(0);
        let call = |line| {
            sent.store(clock::now(), Ordering::Relaxed);
            async move { client(line).lease_grant(request).await }
        };
        let granted = self.transport.once(CALL_TIMEOUT, call).await?;
        let sent = sent.load(Ordering::Relaxed);
        Ok((sent, granted.id, seconds(granted.ttl)))
    }

    /// Keeps an existing lease alive.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    pub async fn keep(&self, id: i64) -> Result<Lease, Error> {
        let (sent, ttl) = self.renewed(id).await?;
        let state = SessionState::opened(sent, micros(ttl));
        let transport = Arc::clone(&self.transport);
        Ok(Lease::start(transport, id, ttl, state, false))
    }

    /// Renews a lease once, and returns its TTL.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    pub async fn renew(&self, id: i64) -> Result<Duration, Error> {
        Ok(self.renewed(id).await?.1)
    }

    async fn renewed(&self, id: i64) -> Result<(Micros, Duration), Error> {
        // When the successful attempt was sent. The new TTL starts later, on its arrival.
        let sent = AtomicU64::new(0);
        let call = |line| {
            sent.store(clock::now(), Ordering::Relaxed);
            renew_once(line, id)
        };
        let attempt = || self.transport.attempt(READ_TIMEOUT, call);
        let renewed = self.transport.retry_until_response(CALL_TIMEOUT, attempt);
        match renewed.await?.ttl {
            ..=0 => Err(Error::LeaseNotFound),
            ttl => Ok((sent.load(Ordering::Relaxed), seconds(ttl))),
        }
    }

    /// Revokes a lease, which deletes the keys bound to it.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`], unless an earlier attempt of this call may have revoked it.
    pub async fn revoke(&self, id: i64) -> Result<(), Error> {
        let call = |line| async move {
            let request = LeaseRevokeRequest { id };
            client(line).lease_revoke(request).await
        };
        let is_done = |error: &Error| matches!(error, Error::LeaseNotFound);
        self.transport
            .complete(CALL_TIMEOUT, READ_TIMEOUT, is_done, call)
            .await
    }

    /// Returns the lease, with its keys if `with_keys` is set, or `None` if it does not exist.
    pub async fn info(&self, id: i64, with_keys: bool) -> Result<Option<LeaseInfo>, Error> {
        let request = LeaseTimeToLiveRequest {
            id,
            keys: with_keys,
        };
        let call = |line| async move { client(line).lease_time_to_live(request).await };
        let mut response = self
            .transport
            .read(CALL_TIMEOUT, READ_TIMEOUT, call)
            .await?;
        response.keys.retain(|key| self.namespace.contains(key));
        Ok((response.ttl >= 0).then(|| LeaseInfo {
            id: response.id,
            left: seconds(response.ttl),
            ttl: seconds(response.granted_ttl),
            keys: self.namespace.stripped(response.keys),
        }))
    }

    /// Lists all lease IDs. An etcd server responds from its local state, which may be stale.
    pub async fn list(&self) -> Result<Vec<i64>, Error> {
        let call = |line| async move {
            let request = LeaseLeasesRequest {};
            client(line).lease_leases(request).await
        };
        let response = self
            .transport
            .read(CALL_TIMEOUT, READ_TIMEOUT, call)
            .await?;
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }
}

impl Lease {
    pub(crate) async fn open(transport: Arc<Transport>, ttl: Duration) -> Result<Lease, Error> {
        let leases = Leases::new(Arc::clone(&transport));
        let (sent, id, ttl) = leases.granted(ttl, 0).await?;
        let state = SessionState::opened(sent, micros(ttl));
        Ok(Lease::start(transport, id, ttl, state, true))
    }

    fn start(
        transport: Arc<Transport>,
        id: i64,
        ttl: Duration,
        state: SessionState,
        ends_with_this: bool,
    ) -> Lease {
        let core = Arc::new(Core {
            id,
            ttl,
            transport,
            state: Mutex::new(state),
            status: watch::Sender::new(Status::Active),
            changed: Notify::new(),
        });
        let renewals = keep_alive(Arc::clone(&core));
        core.transport.runtime().spawn(renewals);
        Lease {
            core,
            ends_with_this,
        }
    }

    /// The lease ID. Listings and logs show it in hexadecimal.
    pub fn id(&self) -> i64 {
        self.core.id
    }

    /// The TTL, which each renewal restores.
    pub fn ttl(&self) -> Duration {
        self.core.ttl
    }

    /// The current status of the lease.
    pub fn status(&self) -> Status {
        self.core.state().status(clock::now())
    }

    /// Time until the client considers the lease lost unless a renewal succeeds first; zero once it
    /// is lost.
    pub fn remaining(&self) -> Duration {
        self.core.state().remaining(clock::now())
    }

    /// Subscribes to changes of [`Lease::status`]: active, suspect, lost.
    pub fn changes(&self) -> watch::Receiver<Status> {
        self.core.changes()
    }

    /// Resolves with the reason when the lease is lost.
    pub async fn lost(&self) -> LossReason {
        let mut changes = self.changes();
        loop {
            if let Some(reason) = self.core.lost_now() {
                return reason;
            }
            // Poll the clock, since nothing is published while the client's runtime does not run.
            tokio::time::timeout(clock::POLL_INTERVAL, changes.changed())
                .await
                .ok();
        }
    }

    /// Revokes the lease, which deletes the keys bound to it.
    ///
    /// # Errors
    /// [`Error::SessionLost`] if the lease was already lost. If no server responds, the lease
    /// expires after its TTL.
    pub async fn revoke(mut self) -> Result<(), Error> {
        self.ends_with_this = false;
        if let Some(reason) = self.core.lost_now() {
            return Err(Error::SessionLost(reason));
        }
        self.core.ended(LossReason::Revoked);
        self.core.revoke().await
    }

    /// Stops renewing. The lease expires after its TTL unless another client renews it.
    pub fn leave(mut self) {
        self.ends_with_this = false;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.core.lost_now().is_some() {
            return;
        }
        self.core.ended(LossReason::SessionClosed);
        if !self.ends_with_this {
            return;
        }
        let core = Arc::clone(&self.core);
        let runtime = core.transport.runtime().clone();
        runtime.spawn(async move {
            if let Err(error) = core.revoke().await {
                tracing::debug!(%error, lease = core.id, "revoke failed; the lease will expire");
            }
        });
    }
}

impl Core {
    async fn revoke(&self) -> Result<(), Error> {
        let leases = Leases::new(Arc::clone(&self.transport));
        match leases.revoke(self.id).await {
            Err(Error::LeaseNotFound) => Ok(()),
            result => result,
        }
    }

    fn state(&self) -> MutexGuard<'_, SessionState> {
        self.state.lock().expect("the lease mutex is not poisoned")
    }
}

impl Renewable for Core {
    const API: Api = Api::Etcd;

    fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    fn with_state<T>(&self, look: impl FnOnce(&mut SessionState) -> T) -> T {
        look(&mut self.state())
    }

    fn status(&self) -> &watch::Sender<Status> {
        &self.status
    }

    fn changed(&self) -> &Notify {
        &self.changed
    }

    async fn renew(
        &self,
        transport: &Arc<Transport>,
        server: usize,
        limit: Duration,
    ) -> Result<(), Failed> {
        let call = |line| renew_once(line, self.id);
        let renewed = transport.attempt_at(server, limit, call).await?;
        match renewed.ttl {
            ..=0 => Err(Failed {
                failure: Failure::Rejected(Error::SessionLost(LossReason::LeaseGone)),
                moved: false,
            }),
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("id", &format_args!("{:x}", self.core.id))
            .field("ttl", &self.core.ttl)
            .field("state", &self.core.state)
            .finish_non_exhaustive()
    }
}

fn client(line: Line) -> LeaseClient<Line> {
    LeaseClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Renews once on a new stream: as cheap as a unary call, and each renewal can use another server.
async fn renew_once(
    line: Line,
    id: i64,
) -> Result<Response<LeaseKeepAliveResponse>, tonic::Status> {
    let once = tokio_stream::once(LeaseKeepAliveRequest { id });
    let responses = client(line)
        .lease_keep_alive(once.chain(tokio_stream::pending()))
        .await?;
    let response = responses.into_inner().message().await?;
    let ended = || tonic::Status::unavailable("the stream ended without a response");
    response.map(Response::new).ok_or_else(ended)
}

fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

fn micros(ttl: Duration) -> Micros {
    u64::try_from(ttl.as_micros()).unwrap_or(u64::MAX)
}
