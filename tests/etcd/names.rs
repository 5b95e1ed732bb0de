//! Normalizes what differs between two equivalent servers: IDs, terms and the base revision.
//! Requests map a case's numbers to the server's, and responses map them back.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_proto::etcd::{
    etcdserverpb::{
        AlarmResponse, AuthRoleAddResponse, AuthRoleDeleteResponse, AuthRoleGetResponse,
        AuthRoleGrantPermissionResponse, AuthRoleListResponse, AuthRoleRevokePermissionResponse,
        AuthStatusResponse, AuthUserAddResponse, AuthUserChangePasswordResponse,
        AuthUserDeleteResponse, AuthUserGetResponse, AuthUserGrantRoleResponse,
        AuthUserListResponse, AuthUserRevokeRoleResponse, CompactionResponse, Compare,
        DeleteRangeResponse, HashKvResponse, LeaseGrantResponse, LeaseKeepAliveResponse,
        LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberListResponse,
        PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
        StatusResponse, TxnRequest, TxnResponse, WatchResponse, compare::TargetUnion,
        request_op::Request, response_op::Response,
    },
    mvccpb::{Event, KeyValue},
    v3electionpb::{CampaignResponse, LeaderKey, LeaderResponse, ProclaimResponse, ResignResponse},
    v3lockpb::{LockResponse, UnlockResponse},
};

use crate::step::BEGINNING;

/// Stands for a lease that has no number in the case.
const UNKNOWN: i64 = -1;

/// Maps a case's revisions and leases to those of one server.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// The server's revision at the start of the case.
    pub beginning: i64,
    /// The server's ID for each lease of the case.
    pub leases: BTreeMap<i64, i64>,
}

impl Names {
    /// Maps a case revision to the server's.
    pub fn revision(&self, revision: i64) -> i64 {
        if (1..1000).contains(&revision) {
            self.beginning + revision - BEGINNING
        } else {
            revision
        }
    }

    /// Maps a case lease to the server's ID. An ungranted lease gets an ID that no server picks.
    pub fn lease(&self, lease: i64) -> i64 {
        const UNGRANTED_BASE: i64 = 0x1234_0000;
        match lease {
            0 => 0,
            _ => *self.leases.get(&lease).unwrap_or(&(UNGRANTED_BASE + lease)),
        }
    }

    /// Returns a contender's key. etcd formats the ID as Go does, in signed hex.
    pub fn contender(&self, name: &[u8], lease: i64) -> Bytes {
        let id = self.lease(lease);
        let sign = if id < 0 { "-" } else { "" };
        let session = format!("/{sign}{:x}", id.unsigned_abs());
        [name, session.as_bytes()].concat().into()
    }

    fn normalize_revision(&self, revision: &mut i64) {
        if *revision > 0 {
            *revision += BEGINNING - self.beginning;
        }
    }

    fn normalize_lease(&self, id: &mut i64) {
        if *id == 0 {
            return;
        }
        let known = self.leases.iter().find(|(_, known)| *known == id);
        *id = known.map_or(UNKNOWN, |(lease, _)| *lease);
    }

    /// Normalizes the lease ID within a contender's key.
    fn normalize_key(&self, key: &mut Bytes) {
        const SHORTEST_MADE: usize = 12;
        let text = String::from_utf8_lossy(key);
        let Some((name, session)) = text.rsplit_once('/') else {
            return;
        };
        let Ok(mut id) = i64::from_str_radix(session, 16) else {
            return;
        };
        let made = session.len() >= SHORTEST_MADE;
        self.normalize_lease(&mut id);
        if made {
            *key = format!("{name}/lease {id}").into();
        }
    }

    /// Maps the revisions in a range request.
    pub fn range(&self, request: &mut RangeRequest) {
        for revision in [
            &mut request.revision,
            &mut request.min_mod_revision,
            &mut request.max_mod_revision,
            &mut request.min_create_revision,
            &mut request.max_create_revision,
        ] {
            *revision = self.revision(*revision);
        }
    }

    pub fn txn(&self, request: &mut TxnRequest) {
        for compare in &mut request.compare {
            self.compare(compare);
        }
        for op in request.success.iter_mut().chain(&mut request.failure) {
            self.op(op);
        }
    }

    fn compare(&self, compare: &mut Compare) {
        match &mut compare.target_union {
            Some(TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision)) => {
                *revision = self.revision(*revision);
            }
            Some(TargetUnion::Lease(lease)) => *lease = self.lease(*lease),
            _ => {}
        }
    }

    fn op(&self, op: &mut RequestOp) {
        match &mut op.request {
            Some(Request::RequestRange(range)) => self.range(range),
            Some(Request::RequestPut(put)) => put.lease = self.lease(put.lease),
            Some(Request::RequestTxn(txn)) => self.txn(txn),
            Some(Request::RequestDeleteRange(_)) | None => {}
        }
    }
}

/// A response that can be normalized, leaving only the parts on which servers must agree.
pub trait Normalize {
    fn shown(&mut self, names: &Names);
}

impl<T: Normalize> Normalize for Option<T> {
    fn shown(&mut self, names: &Names) {
        if let Some(inner) = self {
            inner.shown(names);
        }
    }
}

impl<T: Normalize> Normalize for Vec<T> {
    fn shown(&mut self, names: &Names) {
        for inner in self {
            inner.shown(names);
        }
    }
}

impl Normalize for ResponseHeader {
    fn shown(&mut self, names: &Names) {
        // Compare only whether they are set.
        self.cluster_id = self.cluster_id.min(1);
        self.member_id = self.member_id.min(1);
        self.raft_term = self.raft_term.min(1);
        names.normalize_revision(&mut self.revision);
    }
}

impl Normalize for KeyValue {
    fn shown(&mut self, names: &Names) {
        names.normalize_key(&mut self.key);
        names.normalize_revision(&mut self.create_revision);
        names.normalize_revision(&mut self.mod_revision);
        names.normalize_lease(&mut self.lease);
    }
}

impl Normalize for Event {
    fn shown(&mut self, names: &Names) {
        self.kv.shown(names);
        self.prev_kv.shown(names);
    }
}

impl Normalize for ResponseOp {
    fn shown(&mut self, names: &Names) {
        match &mut self.response {
            Some(Response::ResponseRange(inner)) => inner.shown(names),
            Some(Response::ResponsePut(inner)) => inner.shown(names),
            Some(Response::ResponseDeleteRange(inner)) => inner.shown(names),
            Some(Response::ResponseTxn(inner)) => inner.shown(names),
            None => {}
        }
    }
}

/// Implements `Normalize` by normalizing the header and the listed fields.
macro_rules! shown {
    ($($response:ty: $($part:ident),*;)*) => {
        $(impl Normalize for $response {
            fn shown(&mut self, names: &Names) {
                self.header.shown(names);
                $(self.$part.shown(names);)*
            }
        })*
    };
}

shown! {
    RangeResponse: kvs;
    PutResponse: prev_kv;
    DeleteRangeResponse: prev_kvs;
    TxnResponse: responses;
    CompactionResponse: ;
    LeaseRevokeResponse: ;
    UnlockResponse: ;
    CampaignResponse: leader;
    ProclaimResponse: ;
    ResignResponse: ;
    LeaderResponse: kv;
    AlarmResponse: ;
    AuthStatusResponse: ;
    AuthUserAddResponse: ;
    AuthUserDeleteResponse: ;
    AuthUserGetResponse: ;
    AuthUserListResponse: ;
    AuthUserChangePasswordResponse: ;
    AuthUserGrantRoleResponse: ;
    AuthUserRevokeRoleResponse: ;
    AuthRoleAddResponse: ;
    AuthRoleDeleteResponse: ;
    AuthRoleListResponse: ;
    AuthRoleGrantPermissionResponse: ;
    AuthRoleRevokePermissionResponse: ;
}

impl Normalize for AuthRoleGetResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        // etcd sorts permissions by key only.
        self.perm
            .sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
    }
}

impl Normalize for WatchResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        names.normalize_revision(&mut self.compact_revision);
        self.events.shown(names);
    }
}

impl Normalize for LeaseGrantResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        names.normalize_lease(&mut self.id);
    }
}

impl Normalize for LeaseKeepAliveResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        names.normalize_lease(&mut self.id);
    }
}

impl Normalize for LeaseTimeToLiveResponse {
    fn shown(&mut self, names: &Names) {
        /// How many seconds of the TTL may have elapsed since the case started.
        const MAX_ELAPSED: i64 = 60;
        self.header.shown(names);
        names.normalize_lease(&mut self.id);
        if self.ttl > 0 && (self.granted_ttl - MAX_ELAPSED..=self.granted_ttl).contains(&self.ttl) {
            self.ttl = self.granted_ttl;
        }
        for key in &mut self.keys {
            names.normalize_key(key);
        }
        // The order is unspecified.
        self.keys.sort();
    }
}

impl Normalize for LeaseLeasesResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        for lease in &mut self.leases {
            names.normalize_lease(&mut lease.id);
        }
        // The list is ordered by remaining time, which differs between servers.
        self.leases.sort_by_key(|lease| lease.id);
    }
}

impl Normalize for LockResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        names.normalize_key(&mut self.key);
    }
}

impl Normalize for LeaderKey {
    fn shown(&mut self, names: &Names) {
        names.normalize_key(&mut self.key);
        names.normalize_revision(&mut self.rev);
        names.normalize_lease(&mut self.lease);
    }
}

impl Normalize for HashKvResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        // The hash depends on the storage format. Only members of one cluster compare it.
        self.hash = self.hash.min(1);
        names.normalize_revision(&mut self.compact_revision);
        names.normalize_revision(&mut self.hash_revision);
    }
}

impl Normalize for MemberListResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        for member in &mut self.members {
            member.id = member.id.min(1);
            member.name = "name".to_owned();
            for url in member.peer_ur_ls.iter_mut().chain(&mut member.client_ur_ls) {
                *url = "url".to_owned();
            }
        }
    }
}

impl Normalize for StatusResponse {
    fn shown(&mut self, names: &Names) {
        self.header.shown(names);
        self.leader = self.leader.min(1);
        self.raft_index = self.raft_index.min(1);
        self.raft_term = self.raft_term.min(1);
        self.raft_applied_index = self.raft_applied_index.min(1);
        self.db_size = self.db_size.min(1);
        self.db_size_in_use = self.db_size_in_use.min(1);
    }
}
