//! `etcdserverpb.Maintenance`.

use std::time::Duration;

use async_trait::async_trait;
use conclave_core::{
    ids::{NodeId, Revision},
    keyspace::Hashed,
    replica::{AnswerBody, Query, Role},
    roster,
};
use conclave_proto::{
    etcd::etcdserverpb::{
        AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
        DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse,
        HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest,
        StatusRequest, StatusResponse, alarm_request::AlarmAction,
        downgrade_request::DowngradeAction, maintenance_server::Maintenance,
    },
    internal::{NoSpace, command::Body},
};
use tokio::time;
use tonic::{Request, Response, Status};

use super::{Etcd, cluster, signed, snapshot, status::Error};
use crate::{etcd_format::VERSION, methods::Method, metrics::Counted, node::status::ApiError};

const UNEXPECTED_RESPONSE: Error = Error::Api(ApiError::Internal("Maintenance"));
/// The cluster version in etcd's format: [`VERSION`] without the patch number.
const CLUSTER_VERSION: &str = "3.7";
/// The previous version, to which etcd would allow a downgrade.
const PREVIOUS_VERSION: (u32, u32) = (3, 6);
/// How often a call checks for a condition that no event announces. These calls are rare, so a
/// short interval costs little and keeps their latency low.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub(super) struct MaintenanceService(pub(super) Etcd);

#[async_trait]
impl Maintenance for MaintenanceService {
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let etcd = &self.0;
        let work = |request| alarm(etcd, request);
        etcd.serve(Method::Alarm, request, work).await
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let etcd = &self.0;
        let work = async |_| Ok(status(etcd));
        etcd.serve(Method::MemberStatus, request, work).await
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        let etcd = &self.0;
        let work = |_| defragment(etcd);
        etcd.serve(Method::Defragment, request, work).await
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let etcd = &self.0;
        let work = |_| hash(etcd);
        etcd.serve(Method::Hash, request, work).await
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        let etcd = &self.0;
        let work = |request| hash_kv(etcd, request);
        etcd.serve(Method::HashKv, request, work).await
    }

    type SnapshotStream = Counted<snapshot::Blobs>;

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let etcd = &self.0;
        let allows_stale = snapshot::allows_stale(request.metadata());
        let open = async |_, _| Ok(snapshot::begin(etcd, allows_stale));
        etcd.stream(Method::Snapshot, request, open).await
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let etcd = &self.0;
        let work = |request| move_leader(etcd, request);
        etcd.serve(Method::MoveLeader, request, work).await
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        let etcd = &self.0;
        let work = async |request| downgrade(etcd, &request);
        etcd.serve(Method::Downgrade, request, work).await
    }
}

/// As in etcd, an unknown or no-op request returns an empty list.
async fn alarm(etcd: &Etcd, request: AlarmRequest) -> Result<AlarmResponse, Error> {
    let AlarmRequest {
        action,
        member_id,
        alarm,
    } = request;
    let alarm = AlarmType::try_from(alarm).ok();
    let none = Err(|| Query::Alarms);
    let change = match (AlarmAction::try_from(action), alarm) {
        (Ok(AlarmAction::Activate), Some(AlarmType::Corrupt)) => return Err(Error::NoSuchAlarm),
        (Ok(AlarmAction::Activate), Some(AlarmType::Nospace)) => {
            if !cluster::is_member(etcd, member_id) {
                return Err(Error::Members(roster::Refusal::NotFound));
            }
            Ok(true)
        }
        (Ok(AlarmAction::Deactivate), Some(AlarmType::Nospace)) if member_id != 0 => Ok(false),
        _ => none,
    };
    let is_shown = match AlarmAction::try_from(action) {
        Ok(AlarmAction::Get) => matches!(alarm, Some(AlarmType::None | AlarmType::Nospace)),
        _ => change.is_ok(),
    };
    let response = match change {
        Ok(raised) => {
            tracing::info!(
                member = format_args!("{member_id:x}"),
                raised,
                "alarm NOSPACE"
            );
            let member = member_id;
            etcd.command(Body::NoSpace(NoSpace { raised, member }))
                .await?
        }
        Err(query) => etcd.read(query).await?,
    };
    let AnswerBody::Alarms(members) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let members = members.into_iter().filter(|_| is_shown);
    Ok(AlarmResponse {
        header: etcd.header(response.revision, response.term),
        alarms: members.map(no_space).collect(),
    })
}

fn no_space(member: NodeId) -> AlarmMember {
    AlarmMember {
        member_id: member.0,
        alarm: AlarmType::Nospace.into(),
    }
}

/// This member's local status. The sizes refer to the state, which the quota limits.
fn status(etcd: &Etcd) -> StatusResponse {
    let status = etcd.handle.status();
    // Never 0, because `etcdctl endpoint status` divides by it.
    let size = signed(status.state_bytes).max(1);
    let no_leader = status.leader.is_none().then(|| {
        let status = Error::NoLeader.into_status();
        status.message().to_owned()
    });
    let alarms = status.out_of_space.iter();
    let alarms = alarms.map(|member| format!("memberID:{} alarm:NOSPACE ", member.0));
    StatusResponse {
        header: etcd.header(status.revision, status.term),
        version: VERSION.to_owned(),
        db_size: size,
        leader: status.leader.map_or(0, |leader| leader.0),
        raft_index: status.committed,
        raft_term: status.term,
        raft_applied_index: status.applied,
        errors: no_leader.into_iter().chain(alarms).collect(),
        db_size_in_use: size,
        is_learner: !etcd.votes(),
        storage_version: VERSION.to_owned(),
        db_size_quota: signed(etcd.settings.quota_bytes),
        downgrade_info: Some(DowngradeInfo::default()),
    }
}

/// Waits for a new checkpoint, and until no pack has the body of a job that is gone. There are no
/// database pages to defragment, but obsolete checkpoints and log entries can then be removed.
async fn defragment(etcd: &Etcd) -> Result<DefragmentResponse, Error> {
    let handle = &etcd.handle;
    let store = &etcd.bodies.store;
    handle.end_log_segment();
    etcd.read(|| Query::Barrier).await?;
    let at_least = handle.status().applied;
    handle.want_checkpoint(at_least);
    until(etcd, || handle.checkpoint() >= at_least).await?;
    until(etcd, || store.deaths_known() >= at_least).await?;
    let packs = 0..=store.newest_pack();
    store.condemn(packs.clone());
    until(etcd, || !store.has_condemned(packs.clone())).await?;
    if store.usage().missing > 0 {
        return Err(Error::BodiesNotErased);
    }
    tracing::info!(checkpoint = handle.checkpoint(), "defragmented");
    Ok(DefragmentResponse::default())
}

/// Waits for a condition, unless the member stops or cannot write.
async fn until(etcd: &Etcd, is_done: impl Fn() -> bool) -> Result<(), Error> {
    while !is_done() {
        if etcd.handle.postpones_writes() {
            return Err(Error::WritesPostponed);
        }
        tokio::select! {
            () = time::sleep(POLL_INTERVAL) => {}
            () = etcd.hub.closed() => return Err(Error::Stopped),
        }
    }
    Ok(())
}

/// Hashes all keys and their history. Excludes sessions, which members compare automatically.
async fn hash(etcd: &Etcd) -> Result<HashResponse, Error> {
    let (header, hashed) = hashed(etcd, None).await?;
    Ok(HashResponse {
        header,
        hash: hashed.hash,
    })
}

async fn hash_kv(etcd: &Etcd, request: HashKvRequest) -> Result<HashKvResponse, Error> {
    let Ok(revision) = u64::try_from(request.revision) else {
        return Err(Error::Revision(etcd.below_compaction()));
    };
    let revision = Some(revision).filter(|at| *at > 0);
    let (header, hashed) = hashed(etcd, revision).await?;
    Ok(HashKvResponse {
        header,
        hash: hashed.hash,
        compact_revision: match hashed.compacted {
            // etcd's value for "never compacted".
            0 => -1,
            compacted => signed(compacted),
        },
        hash_revision: signed(hashed.revision),
    })
}

async fn hashed(
    etcd: &Etcd,
    revision: Option<Revision>,
) -> Result<(Option<super::ResponseHeader>, Hashed), Error> {
    let response = etcd.hash(revision).await?;
    let AnswerBody::Hashed(hashed) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let hashed = hashed.map_err(ApiError::Revision)?;
    Ok((etcd.header(response.revision, response.term), hashed))
}

async fn move_leader(etcd: &Etcd, request: MoveLeaderRequest) -> Result<MoveLeaderResponse, Error> {
    let target = request.target_id;
    if etcd.handle.status().role != Role::Leader {
        return Err(Error::NotLeader);
    }
    if !etcd.handle.status().roster.is_voter(NodeId(target)) {
        return Err(Error::BadTransferee);
    }
    let target = NodeId(target);
    if target == etcd.settings.topology.own().id {
        return Ok(MoveLeaderResponse::default());
    }
    tracing::info!(to = %target, "transferring leadership");
    etcd.handle.hand_over(target);
    let handed_over = async {
        while etcd.handle.status().leader != Some(target) {
            time::sleep(POLL_INTERVAL).await;
        }
    };
    // Raft aborts a transfer after one election timeout.
    let timeout = 2 * Duration::from_millis(etcd.settings.election_ms);
    match time::timeout(timeout, handed_over).await {
        Ok(()) => Ok(MoveLeaderResponse::default()),
        Err(_) => Err(Error::TransferTimedOut),
    }
}

/// Rejects every downgrade: there is no etcd version to return to. Cancelling succeeds, as it does
/// in etcd when no downgrade is in progress.
fn downgrade(etcd: &Etcd, request: &DowngradeRequest) -> Result<DowngradeResponse, Error> {
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Cancel) => {
            let status = etcd.handle.status();
            Ok(DowngradeResponse {
                header: etcd.header(status.revision, status.term),
                version: CLUSTER_VERSION.to_owned(),
            })
        }
        Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
            Err(why_no_downgrade(&request.version))
        }
        Err(_) => Err(Error::UnknownAction),
    }
}

fn why_no_downgrade(target: &str) -> Error {
    match major_and_minor(target) {
        None => Error::DowngradeVersionFormat,
        Some(PREVIOUS_VERSION) => Error::NotCapable,
        Some(_) => Error::DowngradeTarget,
    }
}

/// Parses a version of the form `X.Y` or `X.Y.Z`.
fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let numbers: Result<Vec<u32>, _> = version.split('.').map(str::parse).collect();
    match numbers.ok()?[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downgrade_is_rejected_with_etcds_errors() {
        assert_eq!(why_no_downgrade("3.6"), Error::NotCapable);
        assert_eq!(why_no_downgrade("3.6.12"), Error::NotCapable);
        for other in ["3.5", "3.7", "3.8.0", "2.6"] {
            assert_eq!(why_no_downgrade(other), Error::DowngradeTarget, "{other}");
        }
        for bad in ["", "3", "3.", "3.6.", "x", "3.6.1.2", "-3.6"] {
            assert_eq!(
                why_no_downgrade(bad),
                Error::DowngradeVersionFormat,
                "{bad}"
            );
        }
    }
}
