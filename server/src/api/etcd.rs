//! The etcd v3 API, on the same keyspace, sessions and locks as the native API.
//! `docs/reference/etcd.md` explains the differences from etcd.
//!
//! In reading order:
//!
//! - this file: code shared by all services;
//! - `kv`: keys, transactions, compaction;
//! - `lock`, `election`: built on native locks and elections through `contention`;
//! - `watch`: key events;
//! - `lease`: sessions as leases;
//! - `cluster` with `membership`, `maintenance` with `snapshot`, `auth`: administration;
//! - `status`: all errors, with etcd's codes and messages.
//!
//! A service validates a request with etcd's checks, in etcd's order. It then calls the replica
//! through the [`ServiceContext`], as the native services do.

mod auth;
mod cluster;
mod contention;
mod election;
pub(crate) mod kv;
mod lease;
mod lock;
mod maintenance;
pub(crate) mod membership;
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
use conclave_primitives::Coordinator;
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
use tonic::{
    Code, Request, Response, Status,
    metadata::{MetadataMap, MetadataValue},
};

use self::{
    auth::AuthService, cluster::ClusterService, election::ElectionService, kv::KvService,
    lease::LeaseService, lock::LockService, maintenance::MaintenanceService, status::Error,
    watch::WatchService,
};
pub(crate) use self::{auth::create_root, snapshot::catch_up};
use crate::{
    api::{
        response::{self, Outgoing},
        services::{Services, with_all},
    },
    etcd_format::signed,
    methods::Method,
    metrics::Counted,
    node::{
        caller,
        context::{Answer, ServiceContext},
        status::ApiError,
        target::Targeted,
    },
};

/// Bytes that etcd's log adds to a request. They count against the size limit.
const ENTRY_OVERHEAD_BYTES: usize = 18;
/// How long a request waits for a leader, as in etcd.
pub(super) const LEADER_WITHIN: Duration = Duration::from_secs(7);
/// Backoff between attempts to reach the leader. A tenth of the default election timeout, so that
/// it adds little to a failover.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The [`ServiceContext`], extended with helpers for this API.
#[derive(Clone, Debug)]
pub(crate) struct Etcd(pub(crate) Arc<ServiceContext>);

impl Deref for Etcd {
    type Target = ServiceContext;

    fn deref(&self) -> &ServiceContext {
        &self.0
    }
}

/// Registers this API's services. `bytes_max` limits the size of a request message.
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

/// Wrappers around the [`ServiceContext`] requests that wait for a leader. etcd clients do not
/// retry writes, so they would otherwise see every election as an error.
impl Etcd {
    async fn command(&self, command: impl Into<ClientCommand>) -> Result<Answer, Error> {
        let command = command.into();
        with_retries(is_not_accepted, || self.0.command(command.clone())).await
    }

    /// Replicates a command that releases a resource, ahead of other commands.
    async fn priority_command(&self, command: impl Into<ClientCommand>) -> Result<Answer, Error> {
        let command = command.into();
        with_retries(is_not_accepted, || self.0.priority_command(command.clone())).await
    }

    async fn read(&self, query: impl Fn() -> Query<Coordinator>) -> Result<Answer, Error> {
        with_retries(has_no_response, || self.0.read(query())).await
    }

    async fn time_left(&self, session: SessionId) -> Result<Answer, Error> {
        with_retries(has_no_response, || self.0.time_left(session)).await
    }

    /// Renews a session. The lease counts from the start of the last attempt.
    async fn renew(&self, of: Attachment) -> Result<Answer, Error> {
        with_retries(has_no_response, || self.0.renew(of)).await
    }
}

/// Retries `attempt` on errors that `may_repeat` accepts, for up to [`LEADER_WITHIN`]. Never
/// cancels a running attempt, because its request may already have been accepted.
async fn with_retries<T, F>(
    may_repeat: fn(&ApiError) -> bool,
    attempt: impl Fn() -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, ApiError>>,
{
    let until = Instant::now() + LEADER_WITHIN;
    loop {
        match attempt().await {
            Err(error) if may_repeat(&error) => {
                if Instant::now() >= until {
                    return Err(Error::TimedOut);
                }
                time::sleep(RETRY_AFTER).await;
            }
            outcome => return Ok(outcome?),
        }
    }
}

/// Whether no member accepted the request, so it can never be applied.
fn is_not_accepted(error: &ApiError) -> bool {
    matches!(error, ApiError::Failed(Failure::NotLeader { .. }))
}

/// Whether the request got no response. A read-only request can then be retried.
fn has_no_response(error: &ApiError) -> bool {
    is_not_accepted(error) || matches!(error, ApiError::Failed(Failure::OutcomeUnknown))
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

    /// Runs a call: checks its metadata, records metrics, and maps errors to a gRPC status.
    pub(crate) async fn serve<A, T, M, F>(
        &self,
        method: Method,
        request: Request<A>,
        work: impl FnOnce(A) -> F,
    ) -> Result<Response<T>, Status>
    where
        A: Targeted,
        T: prost::Message + Default + 'static,
        M: Into<Outgoing<T>>,
        F: Future<Output = Result<M, Error>>,
    {
        let call = self.metrics.begin(method);
        let (metadata, _, request) = request.into_parts();
        let outcome = match self.admit(method, &metadata, false).await {
            Ok(_) => {
                let target = request.target();
                let work = pin!(work(request));
                let work = pin!(self.measure(method, &target, work));
                if method.may_wait() {
                    // A waiting call ends with its login. Dropping the call withdraws it, so it has no
                    // effect.
                    caller::while_logged_in(self, work)
                        .await
                        .unwrap_or(Err(Error::Api(ApiError::Denied(Denied::LoginOver))))
                } else {
                    work.await
                }
            }
            Err(error) => Err(error),
        };
        match outcome {
            Ok(message) => {
                call.end(Code::Ok);
                Ok(response::unary(&self.budget, message.into()))
            }
            Err(error) => {
                let status = self.explained(error);
                call.end(status.code());
                Err(status)
            }
        }
    }

    /// etcd's clients compare a status with their own copy, so the cause of a lack of space goes into a
    /// trailer, which they ignore.
    fn explained(&self, error: Error) -> Status {
        let cause = if let Error::Api(error) = &error {
            self.explain_space(error)
        } else {
            None
        };
        let mut status = error.into_status();
        if let Some(cause) = cause {
            let value = MetadataValue::from_bytes(cause.as_bytes());
            status
                .metadata_mut()
                .insert_bin(conclave_proto::CAUSE_TRAILER, value);
        }
        status
    }

    /// Opens a stream: checks its metadata and tracks it in the metrics until it ends. `open`
    /// receives whether the client requires a known leader throughout the stream.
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
        self.count_caller(method, std::time::Instant::now());
        let (metadata, _, request) = request.into_parts();
        let opened = match self.admit(method, &metadata, true).await {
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

    /// Checks a call's metadata and its caller. Returns whether the client requires a known leader
    /// throughout the call. If so, a stream must end when [`ServiceContext::wait_closed`] resolves.
    async fn admit(
        &self,
        method: Method,
        metadata: &MetadataMap,
        is_stream: bool,
    ) -> Result<bool, Error> {
        if let Some(version) = metadata.get("client-api-version")
            && str::from_utf8(version.as_encoded_bytes()).is_err()
        {
            return Err(Error::InvalidClientVersion);
        }
        let wants_leader = metadata
            .get("hasleader")
            .is_some_and(|wanted| wanted == "true");
        if wants_leader && self.handle.status().leader.is_none() {
            // Boxed, so that it does not enlarge the future of every call.
            Box::pin(self.require_leader(is_stream)).await?;
        }
        self.admit_caller(method).await?;
        Ok(wants_leader)
    }

    /// Decides on a call that requires a leader while none is known. "No leader" ends a watch for
    /// good, so a stream outlasts an election. As in etcd, which accepts no clients until it is
    /// ready, a member that is still looking for its first leader never ends one that way.
    async fn require_leader(&self, is_stream: bool) -> Result<(), Error> {
        let is_starting = self.handle.status().leaders_seen.0 == 0;
        if (is_stream || is_starting) && self.wait_for_leader().await {
            return Ok(());
        }
        if is_stream && is_starting {
            Err(Error::Behind)
        } else {
            Err(Error::NoLeader)
        }
    }

    /// The error for a negative revision, which is older than any compaction.
    pub(crate) fn below_compaction(&self) -> RevisionError {
        RevisionError::Compacted {
            asked: 0,
            compacted: self.handle.status().compacted,
        }
    }

    /// Rejects a request of `bytes` bytes if it is too large for the log.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), Error> {
        if bytes + ENTRY_OVERHEAD_BYTES > self.settings.max_request_bytes {
            return Err(Error::RequestTooLarge);
        }
        Ok(())
    }
}
