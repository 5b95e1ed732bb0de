//! The etcd v3 API, on the same keyspace, sessions and locks as the native one.
//! `docs/reference/etcd.md` says what differs from etcd, and why.
//!
//! In reading order:
//!
//! - this file: what all of its services share;
//! - `kv`: keys, transactions, compaction;
//! - `lock`, `election`: etcd's services of these names, over `contention`, on native locks and
//!   elections;
//! - `watch`: events of keys;
//! - `lease`: sessions as leases;
//! - `cluster`, `maintenance` with `snapshot`, `auth`: the calls of operators;
//! - `json`: all services over HTTP and JSON;
//! - `status`: every error, with etcd's code and text.
//!
//! A service validates a request as etcd does, in etcd's order. Then it uses the [`ServiceContext`] to the
//! replica, like the native services.

mod auth;
mod cluster;
mod contention;
mod election;
pub(crate) mod json;
pub(crate) mod kv;
mod lease;
mod lock;
mod maintenance;
mod snapshot;
pub(crate) mod status;
mod watch;

use std::{future::Future, ops::Deref, pin::pin, sync::Arc, time::Duration};

use conclave_core::{
    auth::Denied,
    ids::{Attachment, Revision, SessionId, Term},
    keyspace::RevisionError,
    node::ClientCommand,
    replica::{Failure, Query},
};
use conclave_primitives::Primitives;
use conclave_proto::etcd::{
    etcdserverpb::{
        ResponseHeader, auth_server::AuthServer, cluster_server::ClusterServer,
        kv_server::KvServer, lease_server::LeaseServer, maintenance_server::MaintenanceServer,
        watch_server::WatchServer,
    },
    v3electionpb::election_server::ElectionServer,
    v3lockpb::lock_server::LockServer,
};
use tokio::time::{self, Instant};
use tonic::{Code, Request, Response, Status, metadata::MetadataMap};

pub(crate) use self::maintenance::checkpoint;
use self::{
    auth::AuthService, cluster::ClusterService, election::ElectionService, kv::KvService,
    lease::LeaseService, lock::LockService, maintenance::MaintenanceService, status::Error,
    watch::WatchService,
};
use crate::{
    api::services::{Services, with_all},
    etcd_format::signed,
    methods::Method,
    metrics::Counted,
    node::{
        caller,
        context::{Answer, ServiceContext},
        status::Refusal,
    },
};

/// Bytes that etcd's log adds to a request, and that count against the size limit.
const ENTRY_OVERHEAD_BYTES: usize = 18;
/// How long a request waits for a leader; the same as in etcd.
const LEADER_WITHIN: Duration = Duration::from_secs(7);
/// The pause between two attempts to reach the leader.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The [`ServiceContext`] with what only this API needs.
#[derive(Clone, Debug)]
pub(crate) struct Etcd(pub(crate) Arc<ServiceContext>);

impl Deref for Etcd {
    type Target = ServiceContext;

    fn deref(&self) -> &ServiceContext {
        &self.0
    }
}

/// Adds the services of this API. A request message may have `bytes_max` bytes.
pub(crate) fn add_services(
    services: Services,
    context: &Arc<ServiceContext>,
    bytes_max: usize,
) -> Services {
    let etcd = Etcd(Arc::clone(context));
    with_all!(
        services,
        bytes_max,
        [
            KvServer::new(KvService(etcd.clone())),
            WatchServer::new(WatchService(etcd.clone())),
            LeaseServer::new(LeaseService(etcd.clone())),
            ClusterServer::new(ClusterService(etcd.clone())),
            MaintenanceServer::new(MaintenanceService(etcd.clone())),
            LockServer::new(LockService(etcd.clone())),
            ElectionServer::new(ElectionService(etcd.clone())),
            AuthServer::new(AuthService(etcd)),
        ]
    )
}

/// The same requests as those of the [`ServiceContext`], except that each waits for a leader. Clients of
/// etcd do not repeat writes, so without this they would see every election as an error.
impl Etcd {
    async fn command(&self, command: impl Into<ClientCommand>) -> Result<Answer, Error> {
        let command = command.into();
        patiently(is_untaken, || self.0.command(command.clone())).await
    }

    /// Replicates a command that frees something, ahead of other commands.
    async fn priority_command(&self, command: impl Into<ClientCommand>) -> Result<Answer, Error> {
        let command = command.into();
        patiently(is_untaken, || self.0.priority_command(command.clone())).await
    }

    async fn read(&self, query: impl Fn() -> Query<Primitives>) -> Result<Answer, Error> {
        patiently(is_unanswered, || self.0.read(query())).await
    }

    async fn time_left(&self, session: SessionId) -> Result<Answer, Error> {
        patiently(is_unanswered, || self.0.time_left(session)).await
    }

    /// Renews a session. The lease counts from the start of the last attempt.
    async fn renew(&self, of: Attachment) -> Result<Answer, Error> {
        patiently(is_unanswered, || self.0.renew(of)).await
    }
}

/// Repeats an attempt that fails with a refusal that `may_repeat` accepts, until [`LEADER_WITHIN`]
/// has passed. A running attempt is never cut off, because its request may already have been
/// accepted.
async fn patiently<T, F>(
    may_repeat: fn(&Refusal) -> bool,
    attempt: impl Fn() -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Refusal>>,
{
    let until = Instant::now() + LEADER_WITHIN;
    loop {
        match attempt().await {
            Err(refusal) if may_repeat(&refusal) => {
                if Instant::now() >= until {
                    return Err(Error::TimedOut);
                }
                time::sleep(RETRY_AFTER).await;
            }
            outcome => return Ok(outcome?),
        }
    }
}

/// Whether no member has accepted the request, so that it can never be applied.
fn is_untaken(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Failed(Failure::NotLeader { .. }))
}

/// Whether there was no answer. A request that changes nothing can then be repeated.
fn is_unanswered(refusal: &Refusal) -> bool {
    is_untaken(refusal) || matches!(refusal, Refusal::Failed(Failure::OutcomeUnknown))
}

impl Etcd {
    pub(crate) fn header(&self, revision: Revision, term: Term) -> Option<ResponseHeader> {
        let topology = &self.settings.topology;
        Some(ResponseHeader {
            cluster_id: topology.cluster,
            member_id: topology.own().id.0,
            revision: signed(revision),
            raft_term: term,
        })
    }

    /// Runs a call: checks its metadata, counts it, and turns an error into a gRPC status.
    pub(crate) async fn serve<A, T, F>(
        &self,
        method: Method,
        request: Request<A>,
        work: impl FnOnce(A) -> F,
    ) -> Result<Response<T>, Status>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let call = self.metrics.begin(method);
        let (metadata, _, request) = request.into_parts();
        let outcome = match self.admit_all(method, &metadata).await {
            Ok(_) if method.may_wait() => {
                // The dropped call is withdrawn, so it has had no effect.
                let waited = caller::while_logged_in(self, pin!(work(request))).await;
                waited.unwrap_or(Err(Error::Refused(Refusal::Denied(Denied::LoginOver))))
            }
            Ok(_) => work(request).await,
            Err(error) => Err(error),
        };
        match outcome {
            Ok(response) => {
                call.end(Code::Ok);
                Ok(Response::new(response))
            }
            Err(error) => {
                let status = error.into_status();
                call.end(status.code());
                Err(status)
            }
        }
    }

    /// Opens a stream: checks its metadata, and counts it until it ends. `open` is told whether the
    /// client requires a known leader as long as the stream lasts.
    pub(crate) async fn stream<A, S, F>(
        &self,
        method: Method,
        request: Request<A>,
        open: impl FnOnce(A, bool) -> F,
    ) -> Result<Response<Counted<S>>, Status>
    where
        F: Future<Output = Result<S, Error>>,
    {
        let call = self.metrics.begin(method);
        let (metadata, _, request) = request.into_parts();
        let opened = match self.admit_all(method, &metadata).await {
            Ok(wants_leader) => open(request, wants_leader).await,
            Err(error) => Err(error),
        };
        match opened {
            Ok(stream) => Ok(Response::new(call.stream(stream))),
            Err(error) => {
                let status = error.into_status();
                call.end(status.code());
                Err(status)
            }
        }
    }

    async fn admit_all(&self, method: Method, metadata: &MetadataMap) -> Result<bool, Error> {
        let wants_leader = self.admit(metadata)?;
        self.admit_caller(method).await?;
        Ok(wants_leader)
    }

    /// Refuses a call if its metadata demands it. Otherwise returns whether the client requires a
    /// known leader as long as the call lasts. A stream must then end when [`ServiceContext::wait_closed`]
    /// resolves.
    pub(crate) fn admit(&self, metadata: &MetadataMap) -> Result<bool, Error> {
        if let Some(version) = metadata.get("client-api-version")
            && str::from_utf8(version.as_encoded_bytes()).is_err()
        {
            return Err(Error::InvalidClientVersion);
        }
        let wants_leader = metadata
            .get("hasleader")
            .is_some_and(|wanted| wanted == "true");
        if wants_leader && self.handle.status().leader.is_none() {
            return Err(Error::NoLeader);
        }
        Ok(wants_leader)
    }

    /// The error for a negative revision, which is older than any compaction.
    pub(crate) fn below_compaction(&self) -> RevisionError {
        RevisionError::Compacted {
            asked: 0,
            compacted: self.handle.status().compacted,
        }
    }

    /// Refuses a request that is too large for the log; `bytes` is its size.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), Error> {
        if bytes + ENTRY_OVERHEAD_BYTES > self.settings.max_request_bytes {
            return Err(Error::RequestTooLarge);
        }
        Ok(())
    }
}
