//! What a request is about, for the log of slow calls. One that names several things counts as
//! being about the first.

use conclave_proto::{
    etcd::{
        etcdserverpb::{self as etcd, request_op},
        v3electionpb, v3lockpb,
    },
    v1::{self, write_keys_request::Write},
};

/// Longer keys and names are truncated. This much identifies one in a log line, while a whole key
/// can be as large as a request.
const TEXT_BYTES_MAX: usize = 256;

#[derive(Debug)]
pub(crate) enum Target {
    None,
    /// A copy, since a slice would keep the whole request in memory.
    Text(Kind, Box<[u8]>),
    Job(u64),
    Session(i64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Key,
    /// Of a lock, election, counter, barrier, sequence, batch or schedule.
    Name,
    Queue,
}

impl Target {
    pub(crate) fn text(&self, wanted: Kind) -> Option<String> {
        match self {
            Self::Text(kind, text) if *kind == wanted => Some(String::from_utf8_lossy(text).into()),
            _ => None,
        }
    }

    pub(crate) fn job(&self) -> Option<u64> {
        match self {
            Self::Job(number) => Some(*number),
            _ => None,
        }
    }

    /// In hex.
    pub(crate) fn session(&self) -> Option<String> {
        match self {
            Self::Session(id) => Some(format!("{id:x}")),
            _ => None,
        }
    }
}

/// A unary request.
pub(crate) trait Targeted {
    fn target(&self) -> Target;
}

impl<T: Targeted> Targeted for Option<&T> {
    fn target(&self) -> Target {
        self.map_or(Target::None, T::target)
    }
}

fn text(kind: Kind, text: &impl AsRef<[u8]>) -> Target {
    match text.as_ref() {
        [] => Target::None,
        text => Target::Text(kind, text[..text.len().min(TEXT_BYTES_MAX)].into()),
    }
}

fn first_job(mut numbers: impl Iterator<Item = u64>) -> Target {
    numbers.next().map_or(Target::None, Target::Job)
}

/// A transaction's first compare, or else its first operation.
fn of_txn(txn: &etcd::TxnRequest) -> Target {
    use request_op::Request;
    let first = txn
        .success
        .iter()
        .chain(&txn.failure)
        .find_map(|it| it.request.as_ref());
    match (txn.compare.first(), first) {
        (Some(compare), _) => text(Kind::Key, &compare.key),
        (None, Some(Request::RequestRange(range))) => range.target(),
        (None, Some(Request::RequestPut(put))) => put.target(),
        (None, Some(Request::RequestDeleteRange(delete))) => delete.target(),
        (None, Some(Request::RequestTxn(txn))) => of_txn(txn),
        (None, None) => Target::None,
    }
}

/// A report names its jobs by number, not by queue.
fn of_report(report: &v1::FinishJobsRequest) -> Target {
    let claims = report
        .acks
        .iter()
        .chain(&report.releases)
        .chain(report.results.iter().flat_map(|it| &it.claim))
        .chain(report.nacks.iter().flat_map(|it| &it.claim))
        .chain(report.extensions.iter().flat_map(|it| &it.claim))
        .chain(report.snoozes.iter().flat_map(|it| &it.claim));
    first_job(claims.map(|it| it.number))
}

macro_rules! targets {
    ($($($Request:ty),+ => |$it:pat_param| $target:expr;)*) => {
        $($(impl Targeted for $Request {
            fn target(&self) -> Target {
                let $it = self;
                $target
            }
        })+)*
    };
}

targets! {
    etcd::RangeRequest, etcd::PutRequest, etcd::DeleteRangeRequest, v3lockpb::UnlockRequest
        => |it| text(Kind::Key, &it.key);
    etcd::TxnRequest => |it| of_txn(it);
    v1::InspectKeysRequest => |it| text(Kind::Key, &it.prefix);
    v1::WriteKeysRequest => |it| match &it.write {
        Some(Write::Put(put)) => put.target(),
        Some(Write::Delete(delete)) => delete.target(),
        Some(Write::Txn(txn)) => txn.target(),
        None => Target::None,
    };

    v1::AcquireRequest, v1::DowngradeRequest, v1::ReleaseRequest, v1::CancelRequest,
    v1::ForceReleaseRequest, v1::ListLocksRequest, v1::CheckRequest, v1::LockSpec,
    v1::CampaignRequest, v1::ProclaimRequest, v1::ResignRequest, v1::LeaderRequest,
    v1::ListElectionsRequest, v1::TransferRequest, v1::JoinSlotsRequest, v1::LeaveSlotsRequest,
    v1::ListSlotsRequest, v1::DrainSlotsRequest, v1::PinSafePointRequest, v1::HoldSafePointRequest,
    v1::ReleaseSafePointRequest, v1::AdvanceSafePointRequest, v1::ShowSafePointRequest,
    v1::AddCounterRequest, v1::SetCounterRequest, v1::WaitCounterRequest,
    v1::DeleteCounterRequest, v1::GetCounterRequest, v1::WaitBarrierRequest, v1::NextKeyRequest,
    v1::ForgetSequenceRequest, v1::ScheduleJobRequest, v1::UnscheduleJobRequest,
    v1::RunScheduleRequest, v1::ShowBatchRequest, v1::ListHistoryRequest, v3lockpb::LockRequest,
    v3electionpb::CampaignRequest, v3electionpb::LeaderRequest, v3electionpb::LeaderKey
        => |it| text(Kind::Name, &it.name);
    v1::AcquireSetRequest => |it| it.locks.first().target();
    v3electionpb::ProclaimRequest, v3electionpb::ResignRequest => |it| it.leader.as_ref().target();

    v1::NewJob, v1::ConfigureGroupRequest, v1::ConfigureQueueRequest, v1::SetQueuePolicyRequest,
    v1::RedriveQueueRequest, v1::PurgeQueueRequest, v1::ListQueuesRequest, v1::FindJobsRequest,
    v1::InspectJobsRequest, v1::ListGroupsRequest
        => |it| text(Kind::Queue, &it.queue);
    v1::TakeJobsRequest => |it| text(Kind::Queue, it.queues.first().unwrap_or(&it.queue));
    v1::PutJobsRequest => |it| it.jobs.first().target();
    v1::ShowJobsRequest => |it| match it.number {
        0 => text(Kind::Queue, &it.queue),
        number => Target::Job(number),
    };
    v1::WaitJobRequest, v1::JobClaim => |it| Target::Job(it.number);
    v1::WaitClaimRequest => |it| it.claim.as_ref().target();
    v1::WaitClaimsRequest => |it| it.claims.first().target();
    v1::FinishJobsRequest => |it| of_report(it);
    v1::RescheduleJobsRequest, v1::DeleteJobsRequest, v1::RankJobsRequest
        => |it| first_job(it.numbers.iter().copied());

    v1::RenewSessionRequest, v1::AttachSessionRequest, v1::CloseSessionRequest,
    v1::WithdrawRequest, v1::InspectSessionRequest
        => |it| Target::Session(it.session_id);
    etcd::LeaseRevokeRequest, etcd::LeaseTimeToLiveRequest => |it| Target::Session(it.id);

    v1::OpenSessionRequest, v1::ListSessionsRequest, v1::DeadlocksRequest, v1::ListCountersRequest,
    v1::ListBarriersRequest, v1::ListSchedulesRequest, v1::GetTimestampsRequest,
    v1::RaiseTimestampsRequest, v1::ListSafePointsRequest,
    v1::InspectMemberRequest, v1::InspectCallersRequest, etcd::CompactionRequest,
    etcd::LeaseGrantRequest, etcd::LeaseLeasesRequest, etcd::MemberAddRequest,
    etcd::MemberRemoveRequest, etcd::MemberUpdateRequest, etcd::MemberListRequest,
    etcd::MemberPromoteRequest, etcd::AlarmRequest, etcd::StatusRequest, etcd::DefragmentRequest,
    etcd::HashRequest, etcd::HashKvRequest, etcd::MoveLeaderRequest, etcd::DowngradeRequest,
    etcd::AuthEnableRequest, etcd::AuthDisableRequest, etcd::AuthStatusRequest,
    etcd::AuthenticateRequest, etcd::AuthUserAddRequest, etcd::AuthUserGetRequest,
    etcd::AuthUserListRequest, etcd::AuthUserDeleteRequest, etcd::AuthUserChangePasswordRequest,
    etcd::AuthUserGrantRoleRequest, etcd::AuthUserRevokeRoleRequest, etcd::AuthRoleAddRequest,
    etcd::AuthRoleGetRequest, etcd::AuthRoleListRequest, etcd::AuthRoleDeleteRequest,
    etcd::AuthRoleGrantPermissionRequest, etcd::AuthRoleRevokePermissionRequest
        => |_| Target::None;
}
