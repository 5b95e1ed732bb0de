//! The table of all RPC methods, used for metrics and for calls by name on a channel.

use conclave_core::{APPLY_VERSION, limits};

macro_rules! define_methods {
    (
        releases { $($Releasing:ident $releasing_label:literal => $release:path,)* }
        requires { $($Unary:ident $unary_label:literal => $work:path,)* }
        others { $($Other:ident $label:literal needs $AccessLevel:ident,)* }
    ) => {
        /// An RPC method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Method {
            $($Releasing,)*
            $($Unary,)*
            $($Other,)*
        }

        impl Method {
            pub(crate) const ALL: &[Self] =
                &[$(Self::$Releasing,)* $(Self::$Unary,)* $(Self::$Other,)*];

            /// The method name. Dashboards rely on it.
            pub(crate) fn label(self) -> &'static str {
                match self {
                    $(Self::$Releasing => $releasing_label,)*
                    $(Self::$Unary => $unary_label,)*
                    $(Self::$Other => $label,)*
                }
            }

            /// The access level required when authentication is enabled.
            pub(crate) fn needs(self) -> AccessLevel {
                match self {
                    $(Self::$Releasing)|* | $(Self::$Unary)|* => AccessLevel::Permissions,
                    $(Self::$Other => AccessLevel::$AccessLevel,)*
                }
            }
        }

        /// Whether the named call releases a resource, and so is accepted even under overload.
        pub(crate) fn releases_resource(name: &str) -> bool {
            [$($releasing_label),*].contains(&label_of(name))
        }
    };
}

/// A call on a channel may be named `LABEL@VERSION`, so that members which do not know the request
/// fields of that apply version reject it. Returns the label if this binary knows them.
pub(crate) fn label_of(name: &str) -> &str {
    match name.split_once('@') {
        Some((label, version)) if version.parse().is_ok_and(|it: u32| it <= APPLY_VERSION) => label,
        _ => name,
    }
}

impl Method {
    /// The method with this name; see [`label_of`].
    pub(crate) fn named(name: &str) -> Option<Self> {
        let label = label_of(name);
        Self::ALL.iter().copied().find(|it| it.label() == label)
    }

    /// The method at this gRPC path.
    pub(crate) fn at(path: &str) -> Option<Self> {
        let call = path.strip_prefix('/')?;
        Self::named(call.strip_prefix("conclave.v1.").unwrap_or(call))
    }

    /// Whether it belongs to the native API, whose labels have no package.
    pub(crate) fn is_native(self) -> bool {
        !self.label().contains('.')
    }

    /// Whether its requests release or renew something, and so are admitted even without budget.
    pub(crate) fn releases(self) -> bool {
        releases_resource(self.label()) || self == Self::QueueWork
    }

    /// The budget to reserve before a call that returns a page of a list.
    pub(crate) fn page_bytes(self) -> Option<usize> {
        match self {
            Self::QueueShow | Self::QueueFind | Self::InspectJobs | Self::InspectSession => {
                Some(limits::LIST_BYTES_MAX)
            }
            Self::CounterList
            | Self::BarrierList
            | Self::QueueList
            | Self::QueueListSchedules
            | Self::SessionList
            | Self::LockList
            | Self::LockDeadlocks
            | Self::ElectionList
            | Self::InspectKeys
            | Self::HistoryList
            | Self::LeaseLeases
            | Self::LeaseTimeToLive => Some(limits::LIST_VALUES_BYTES_MAX),
            _ => None,
        }
    }

    /// Whether the call only serves to look at the cluster, and so is not part of its load.
    pub(crate) fn inspects(self) -> bool {
        self.label().starts_with("Inspect/") || self == Self::HistoryList
    }

    /// Whether the history may record the call with its client's address.
    pub(crate) fn needs_address(self) -> bool {
        self.needs() == AccessLevel::Root
            || matches!(
                self,
                Self::QueueCancel
                    | Self::QueueDelete
                    | Self::QueuePurge
                    | Self::QueueRedrive
                    | Self::QueueReschedule
                    | Self::QueueConfigure
                    | Self::QueueSetPolicy
                    | Self::QueueSchedule
                    | Self::QueueDeclare
                    | Self::QueueUnschedule
                    | Self::QueueRunSchedule
                    | Self::SessionClose
                    | Self::LeaseRevoke
                    | Self::Alarm
            )
    }

    /// Whether the call waits in the server rather than in a queue of the state machine.
    pub(crate) fn waits_for_events(self) -> bool {
        matches!(
            self,
            Self::QueueWait | Self::QueueWaitClaim | Self::QueueWaitClaims
        )
    }

    /// Whether this is a unary call that can block for a long time.
    pub(crate) fn may_wait(self) -> bool {
        matches!(
            self,
            Self::LockAcquire
                | Self::LockAcquireSet
                | Self::BarrierWait
                | Self::ElectionCampaign
                | Self::CounterWait
                | Self::QueueTake
                | Self::QueueWait
                | Self::QueueWaitClaim
                | Self::QueueWaitClaims
                | Self::V3Lock
                | Self::V3Campaign
        )
    }
}

/// The access level that a call requires when authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessLevel {
    /// None: the call reveals nothing or is a login.
    Nobody,
    /// Any authenticated user.
    User,
    /// The root role.
    Root,
    /// The permissions that the replica checks when it reads or writes for the call.
    Permissions,
}

/// Passes the table to the macro `$with`. The first two groups are unary calls with short
/// responses, which clients can also make by name on a channel. Each names its handler.
/// `releases` holds those that release or renew a resource, and so are accepted under overload;
/// `requires` holds the rest.
macro_rules! with_methods {
    ($with:ident) => {
        $with! {
            releases {
                SessionRenew "Session/Renew" => session::renew,
                SessionClose "Session/Close" => session::close,
                SessionWithdraw "Session/Withdraw" => session::withdraw,
                LockRelease "Lock/Release" => lock::release,
                LockDowngrade "Lock/Downgrade" => lock::downgrade,
                LockCancel "Lock/Cancel" => lock::cancel,
                ElectionResign "Election/Resign" => election::resign,
                ElectionCancel "Election/Cancel" => lock::cancel,
                CounterDelete "Counter/Delete" => counter::delete,
                QueueFinish "Queue/Finish" => queue::finish,
                QueueComplete "Queue/Complete" => queue::complete,
                QueueCancel "Queue/Cancel" => queue::cancel,
                QueueDelete "Queue/Delete" => queue::delete,
                QueuePurge "Queue/Purge" => queue::purge,
                QueueUnschedule "Queue/Unschedule" => queue::unschedule,
                KeysForget "Keys/Forget" => keys::forget,
            }
            requires {
                SessionOpen "Session/Open" => session::open,
                SessionAttach "Session/Attach" => session::attach,
                LockAcquire "Lock/Acquire" => lock::acquire,
                LockAcquireSet "Lock/AcquireSet" => lock::acquire_set,
                ElectionCampaign "Election/Campaign" => election::campaign,
                ElectionProclaim "Election/Proclaim" => election::proclaim,
                CounterAdd "Counter/Add" => counter::add,
                CounterSet "Counter/Set" => counter::set,
                CounterWait "Counter/Wait" => counter::wait,
                BarrierWait "Barrier/Wait" => barrier::wait,
                QueuePut "Queue/Put" => queue::put,
                QueueTake "Queue/Take" => queue::take,
                QueueConfigure "Queue/Configure" => queue::configure,
                QueueReschedule "Queue/Reschedule" => queue::reschedule,
                QueueRedrive "Queue/Redrive" => queue::redrive,
                QueueSchedule "Queue/Schedule" => queue::schedule,
                QueueSubmit "Queue/Submit" => queue::submit,
                QueueDeclare "Queue/Declare" => queue::declare,
                QueueSetPolicy "Queue/SetPolicy" => queue::set_policy,
                QueueWait "Queue/Wait" => queue::wait,
                QueueWaitClaim "Queue/WaitClaim" => queue::wait_claim,
                QueueWaitClaims "Queue/WaitClaims" => queue::wait_claims,
                QueueShowBatch "Queue/ShowBatch" => queue::show_batch,
                QueueRunSchedule "Queue/RunSchedule" => queue::run_schedule,
                KeysWrite "Keys/Write" => keys::write,
                KeysNext "Keys/Next" => keys::next,
                OracleGet "Oracle/Get" => oracle::get,
            }
            others {
                CounterGet "Counter/Get" needs Permissions,
                CounterList "Counter/List" needs Permissions,
                BarrierList "Barrier/List" needs Permissions,
                QueueList "Queue/List" needs Permissions,
                QueueShow "Queue/Show" needs Permissions,
                QueueFind "Queue/Find" needs Permissions,
                QueueWork "Queue/Work" needs Permissions,
                QueueListSchedules "Queue/ListSchedules" needs Permissions,
                SessionList "Session/List" needs Permissions,
                SessionWatch "Session/Watch" needs Permissions,
                LockForceRelease "Lock/ForceRelease" needs Root,
                LockList "Lock/List" needs Permissions,
                LockCheck "Lock/Check" needs Permissions,
                LockDeadlocks "Lock/Deadlocks" needs Permissions,
                ElectionLeader "Election/Leader" needs Permissions,
                ElectionList "Election/List" needs Permissions,
                ElectionObserve "Election/Observe" needs Permissions,
                ClusterStatus "Cluster/Status" needs User,
                ClusterCompact "Cluster/Compact" needs Root,
                ClusterDisarm "Cluster/Disarm" needs Root,
                ClusterAcceptClocks "Cluster/AcceptClocks" needs Root,
                InspectMember "Inspect/Member" needs User,
                InspectKeys "Inspect/Keys" needs Permissions,
                InspectSession "Inspect/Session" needs Permissions,
                InspectJobs "Inspect/Jobs" needs Permissions,
                InspectCallers "Inspect/Callers" needs User,
                HistoryList "History/List" needs Permissions,
                OracleStream "Oracle/Stream" needs Permissions,
                ChannelConnect "Channel/Connect" needs Nobody,
                KvRange "etcdserverpb.KV/Range" needs Permissions,
                KvRangeStream "etcdserverpb.KV/RangeStream" needs Permissions,
                KvPut "etcdserverpb.KV/Put" needs Permissions,
                KvDeleteRange "etcdserverpb.KV/DeleteRange" needs Permissions,
                KvTxn "etcdserverpb.KV/Txn" needs Permissions,
                KvCompact "etcdserverpb.KV/Compact" needs Root,
                Watch "etcdserverpb.Watch/Watch" needs Permissions,
                LeaseGrant "etcdserverpb.Lease/LeaseGrant" needs Permissions,
                LeaseRevoke "etcdserverpb.Lease/LeaseRevoke" needs Permissions,
                LeaseKeepAlive "etcdserverpb.Lease/LeaseKeepAlive" needs Permissions,
                LeaseTimeToLive "etcdserverpb.Lease/LeaseTimeToLive" needs Permissions,
                LeaseLeases "etcdserverpb.Lease/LeaseLeases" needs Permissions,
                MemberAdd "etcdserverpb.Cluster/MemberAdd" needs Root,
                MemberRemove "etcdserverpb.Cluster/MemberRemove" needs Root,
                MemberUpdate "etcdserverpb.Cluster/MemberUpdate" needs Root,
                MemberList "etcdserverpb.Cluster/MemberList" needs User,
                MemberPromote "etcdserverpb.Cluster/MemberPromote" needs Root,
                Alarm "etcdserverpb.Maintenance/Alarm" needs User,
                MemberStatus "etcdserverpb.Maintenance/Status" needs User,
                Defragment "etcdserverpb.Maintenance/Defragment" needs Root,
                Hash "etcdserverpb.Maintenance/Hash" needs Root,
                HashKv "etcdserverpb.Maintenance/HashKV" needs Root,
                Snapshot "etcdserverpb.Maintenance/Snapshot" needs Root,
                MoveLeader "etcdserverpb.Maintenance/MoveLeader" needs Root,
                Downgrade "etcdserverpb.Maintenance/Downgrade" needs Root,
                AuthEnable "etcdserverpb.Auth/AuthEnable" needs Root,
                AuthDisable "etcdserverpb.Auth/AuthDisable" needs Root,
                AuthStatus "etcdserverpb.Auth/AuthStatus" needs Nobody,
                Authenticate "etcdserverpb.Auth/Authenticate" needs Nobody,
                UserAdd "etcdserverpb.Auth/UserAdd" needs Root,
                UserGet "etcdserverpb.Auth/UserGet" needs User,
                UserList "etcdserverpb.Auth/UserList" needs Root,
                UserDelete "etcdserverpb.Auth/UserDelete" needs Root,
                UserChangePassword "etcdserverpb.Auth/UserChangePassword" needs Root,
                UserGrantRole "etcdserverpb.Auth/UserGrantRole" needs Root,
                UserRevokeRole "etcdserverpb.Auth/UserRevokeRole" needs Root,
                RoleAdd "etcdserverpb.Auth/RoleAdd" needs Root,
                RoleGet "etcdserverpb.Auth/RoleGet" needs User,
                RoleList "etcdserverpb.Auth/RoleList" needs Root,
                RoleDelete "etcdserverpb.Auth/RoleDelete" needs Root,
                RoleGrantPermission "etcdserverpb.Auth/RoleGrantPermission" needs Root,
                RoleRevokePermission "etcdserverpb.Auth/RoleRevokePermission" needs Root,
                V3Lock "v3lockpb.Lock/Lock" needs Permissions,
                V3Unlock "v3lockpb.Lock/Unlock" needs Permissions,
                V3Campaign "v3electionpb.Election/Campaign" needs Permissions,
                V3Proclaim "v3electionpb.Election/Proclaim" needs Permissions,
                V3Leader "v3electionpb.Election/Leader" needs Permissions,
                V3Observe "v3electionpb.Election/Observe" needs Permissions,
                V3Resign "v3electionpb.Election/Resign" needs Permissions,
            }
        }
    };
}
pub(crate) use with_methods;

with_methods!(define_methods);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_name_may_ask_for_a_version_that_this_binary_knows() {
        let named = |version| Method::named(&format!("Barrier/Wait@{version}"));
        assert_eq!(named(APPLY_VERSION), Some(Method::BarrierWait));
        assert_eq!(named(APPLY_VERSION + 1), None);
    }

    #[test]
    fn methods_are_listed_in_index_order_with_unique_labels() {
        for (index, method) in Method::ALL.iter().enumerate() {
            assert_eq!(*method as usize, index);
        }
        let labels: BTreeSet<_> = Method::ALL.iter().map(|method| method.label()).collect();
        assert_eq!(labels.len(), Method::ALL.len());
    }
}
