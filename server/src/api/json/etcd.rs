//! The paths and errors of the etcd API, as in grpc-gateway.

use axum::http::StatusCode;
use serde_json::{Value, json};
use tonic::{Code, Status};

/// Path prefixes. etcd 3.3 clients use `/v3beta/`.
pub(super) const VERSIONS: [&str; 2] = ["v3", "v3beta"];

/// Each method and its path under `/v3/`. Some methods have two paths.
pub(super) const PATHS: [(&str, &str); 51] = [
    ("etcdserverpb.KV/Range", "kv/range"),
    ("etcdserverpb.KV/Put", "kv/put"),
    ("etcdserverpb.KV/DeleteRange", "kv/deleterange"),
    ("etcdserverpb.KV/Txn", "kv/txn"),
    ("etcdserverpb.KV/Compact", "kv/compaction"),
    ("etcdserverpb.Watch/Watch", "watch"),
    ("etcdserverpb.Lease/LeaseGrant", "lease/grant"),
    ("etcdserverpb.Lease/LeaseRevoke", "lease/revoke"),
    ("etcdserverpb.Lease/LeaseRevoke", "kv/lease/revoke"),
    ("etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive"),
    ("etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive"),
    ("etcdserverpb.Lease/LeaseTimeToLive", "kv/lease/timetolive"),
    ("etcdserverpb.Lease/LeaseLeases", "lease/leases"),
    ("etcdserverpb.Lease/LeaseLeases", "kv/lease/leases"),
    ("etcdserverpb.Cluster/MemberAdd", "cluster/member/add"),
    ("etcdserverpb.Cluster/MemberRemove", "cluster/member/remove"),
    ("etcdserverpb.Cluster/MemberUpdate", "cluster/member/update"),
    ("etcdserverpb.Cluster/MemberList", "cluster/member/list"),
    (
        "etcdserverpb.Cluster/MemberPromote",
        "cluster/member/promote",
    ),
    ("etcdserverpb.Maintenance/Alarm", "maintenance/alarm"),
    ("etcdserverpb.Maintenance/Status", "maintenance/status"),
    (
        "etcdserverpb.Maintenance/Defragment",
        "maintenance/defragment",
    ),
    ("etcdserverpb.Maintenance/Hash", "maintenance/hash"),
    ("etcdserverpb.Maintenance/HashKV", "maintenance/hashkv"),
    ("etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot"),
    (
        "etcdserverpb.Maintenance/MoveLeader",
        "maintenance/transfer-leadership",
    ),
    (
        "etcdserverpb.Maintenance/Downgrade",
        "maintenance/downgrade",
    ),
    ("etcdserverpb.Auth/AuthEnable", "auth/enable"),
    ("etcdserverpb.Auth/AuthDisable", "auth/disable"),
    ("etcdserverpb.Auth/AuthStatus", "auth/status"),
    ("etcdserverpb.Auth/Authenticate", "auth/authenticate"),
    ("etcdserverpb.Auth/UserAdd", "auth/user/add"),
    ("etcdserverpb.Auth/UserGet", "auth/user/get"),
    ("etcdserverpb.Auth/UserList", "auth/user/list"),
    ("etcdserverpb.Auth/UserDelete", "auth/user/delete"),
    ("etcdserverpb.Auth/UserChangePassword", "auth/user/changepw"),
    ("etcdserverpb.Auth/UserGrantRole", "auth/user/grant"),
    ("etcdserverpb.Auth/UserRevokeRole", "auth/user/revoke"),
    ("etcdserverpb.Auth/RoleAdd", "auth/role/add"),
    ("etcdserverpb.Auth/RoleGet", "auth/role/get"),
    ("etcdserverpb.Auth/RoleList", "auth/role/list"),
    ("etcdserverpb.Auth/RoleDelete", "auth/role/delete"),
    ("etcdserverpb.Auth/RoleGrantPermission", "auth/role/grant"),
    ("etcdserverpb.Auth/RoleRevokePermission", "auth/role/revoke"),
    ("v3lockpb.Lock/Lock", "lock/lock"),
    ("v3lockpb.Lock/Unlock", "lock/unlock"),
    ("v3electionpb.Election/Campaign", "election/campaign"),
    ("v3electionpb.Election/Proclaim", "election/proclaim"),
    ("v3electionpb.Election/Leader", "election/leader"),
    ("v3electionpb.Election/Observe", "election/observe"),
    ("v3electionpb.Election/Resign", "election/resign"),
];

/// The HTTP status and body of an error.
pub(super) fn error(status: &Status, is_stream: bool) -> (StatusCode, Value) {
    let (code, message) = (i32::from(status.code()), status.message());
    let http = http_code(status.code());
    let body = if is_stream {
        // With the field names of both grpc-gateway versions.
        json!({
            "error": {
                "code": code,
                "message": message,
                "grpc_code": code,
                "http_code": http.as_u16(),
                "http_status": http.canonical_reason(),
            }
        })
    } else {
        // `error` is the old name of `message` in grpc-gateway. Clients still read it.
        json!({ "error": message, "code": code, "message": message })
    };
    (http, body)
}

pub(super) fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
