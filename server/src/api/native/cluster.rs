//! `conclave.v1.Cluster`.

use std::sync::{Arc, atomic::Ordering};

use async_trait::async_trait;
use conclave_core::replica::{AnswerBody, Role, Status as NodeStatus};
use conclave_proto::{
    internal::{self, Compact, NoSpace, command::Body},
    v1::{self, cluster_server::Cluster},
};
use tonic::{Request, Response, Status};

use crate::{
    api::native::oracle,
    auth::issuers::Issuer,
    config::options::Member,
    methods::Method,
    node::{context::ServiceContext, status::ApiError, target::Target},
    wall_clock,
};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("cluster");
/// How long the status mentions that the cluster began empty beside backups: a day, like the alert.
const FOUNDING_SHOWN_MS: u64 = 86_400_000;

#[derive(Clone, Debug)]
pub(crate) struct ClusterService(pub(crate) Arc<ServiceContext>);

#[async_trait]
impl Cluster for ClusterService {
    async fn status(
        &self,
        _request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        let context = &self.0;
        context
            .serve(Method::ClusterStatus, Target::None, async {
                Ok(status(context))
            })
            .await
    }

    async fn compact(
        &self,
        request: Request<v1::CompactRequest>,
    ) -> Result<Response<v1::CompactResponse>, Status> {
        let context = &self.0;
        let work = compact(context, request.into_inner());
        context
            .serve(Method::ClusterCompact, Target::None, work)
            .await
    }

    async fn disarm(
        &self,
        _request: Request<v1::DisarmRequest>,
    ) -> Result<Response<v1::DisarmResponse>, Status> {
        let context = &self.0;
        let work = disarm(context);
        context
            .serve(Method::ClusterDisarm, Target::None, work)
            .await
    }

    async fn accept_clocks(
        &self,
        _request: Request<v1::AcceptClocksRequest>,
    ) -> Result<Response<v1::AcceptClocksResponse>, Status> {
        let context = &self.0;
        let work = accept_clocks(context);
        context
            .serve(Method::ClusterAcceptClocks, Target::None, work)
            .await
    }
}

async fn compact(
    context: &ServiceContext,
    request: v1::CompactRequest,
) -> Result<v1::CompactResponse, ApiError> {
    let revision = request.revision;
    tracing::info!(revision, "compacting history");
    let body = Body::Compact(Compact { revision });
    let response = context.command(body).await?;
    let AnswerBody::Compacted(Ok(())) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let header = context.header(response.revision, response.term);
    Ok(v1::CompactResponse { header })
}

async fn disarm(context: &ServiceContext) -> Result<v1::DisarmResponse, ApiError> {
    tracing::info!("clearing alarms");
    let body = Body::NoSpace(NoSpace {
        raised: false,
        member: 0,
    });
    let response = context.command(body).await?;
    let header = context.header(response.revision, response.term);
    Ok(v1::DisarmResponse { header })
}

async fn accept_clocks(context: &ServiceContext) -> Result<v1::AcceptClocksResponse, ApiError> {
    tracing::info!("resetting cluster time to match most clocks");
    let body = Body::AcceptClocks(internal::AcceptClocks::default());
    let response = context.command(body).await?;
    let AnswerBody::Date { date_ms } = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let header = context.header(response.revision, response.term);
    Ok(v1::AcceptClocksResponse {
        header,
        date_ms,
        timestamps_ahead_ms: oracle::ahead_ms(context, date_ms),
    })
}

fn issuer_status(issuer: &Issuer, now_ms: u64) -> v1::IssuerStatus {
    let report = issuer.keyring.report(now_ms);
    v1::IssuerStatus {
        name: issuer.options.name.clone(),
        url: issuer.url.clone(),
        audience: issuer.options.audience.clone(),
        claim: issuer.options.claim.clone(),
        keys: u32::try_from(report.trusted_keys).unwrap_or(u32::MAX),
        fetched_ms: report.fetched_ms,
        problem: report.problem.unwrap_or_default(),
    }
}

pub(super) fn status(context: &ServiceContext) -> v1::StatusResponse {
    let settings = &context.settings;
    let status = context.handle.status();
    let now_ms = wall_clock::now_ms();
    let founded_ms = context
        .metrics
        .founded_beside_backups_ms
        .load(Ordering::Relaxed);
    v1::StatusResponse {
        header: context.header(status.revision, status.term),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        member_name: settings.name.clone(),
        role: match status.role {
            Role::Follower if !context.votes() => "learner".to_owned(),
            role => role_name(role).to_owned(),
        },
        applied_index: status.applied,
        committed_index: status.committed,
        log_bytes: context.handle.log_bytes(),
        sessions: status.sessions as u64,
        keys: status.keys as u64,
        members: settings
            .topology
            .with(&status.roster)
            .current_members()
            .map(|member| describe(context, member, &status))
            .collect(),
        compacted_revision: status.compacted,
        state_bytes: status.state_bytes,
        alarms: [
            ("NOSPACE", status.is_out_of_space()),
            (
                "LOWSPACE",
                !status.is_out_of_space() && context.is_low_on_space(),
            ),
            ("CLOCK", status.is_clock_wrong()),
        ]
        .into_iter()
        .filter(|(_, is_raised)| *is_raised)
        .map(|(alarm, _)| alarm.to_owned())
        .collect(),
        clocks: status
            .clocks
            .iter()
            .map(|(member, ahead_ms)| v1::Clock {
                member_id: member.0,
                ahead_ms: *ahead_ms,
            })
            .collect(),
        apply_version: status.apply_version,
        founding_id: status.founding_id,
        grants_wait_ms: context.peers.grants_wait().as_millis() as u64,
        exposures: settings.exposures(status.auth.is_enabled()),
        space_notices: context.space_notices(),
        issuers: context
            .logins
            .issuers
            .all()
            .iter()
            .map(|issuer| issuer_status(issuer, now_ms))
            .collect(),
        disposable: settings.disposable,
        queue_disk: Some(context.queue_disk()),
        timestamps_ahead_ms: oracle::ahead_ms(context, now_ms),
        founded_beside_backups_ms: match now_ms.saturating_sub(founded_ms) {
            ..FOUNDING_SHOWN_MS => founded_ms,
            _ => 0,
        },
    }
}

fn describe(context: &ServiceContext, member: &Member, status: &NodeStatus) -> v1::Member {
    let apply_version_max = context.handle.apply_version_of(member.id).unwrap_or(0);
    let version = if member.id == context.settings.topology.own().id {
        Some(env!("CARGO_PKG_VERSION").to_owned())
    } else {
        context.peers.version_of(member.id)
    };
    let published = status.members.iter().find(|(id, _, _)| *id == member.id);
    v1::Member {
        id: member.id.0,
        name: published.map_or(&member.name, |(_, name, _)| name).clone(),
        peer_urls: vec![member.peer_url.to_string()],
        client_urls: published
            .map(|(_, _, urls)| urls.clone())
            .unwrap_or_default(),
        version: version.unwrap_or_default(),
        apply_version_max,
    }
}

/// The name of a role, as in the schema.
pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Joining => "joining",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}
