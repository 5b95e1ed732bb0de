//! Tests of who may make which call. Every method of every API has a row here.

mod cluster;
mod fields;
mod giving_up;
mod inspect;
mod lists;
mod logins;

use std::collections::BTreeSet;

use conclave_proto::{
    DESCRIPTORS,
    etcd::{
        authpb,
        etcdserverpb::{
            AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
            AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest, LeaseGrantRequest,
            PutRequest, WatchResponse, auth_client::AuthClient, kv_client::KvClient,
            lease_client::LeaseClient,
        },
    },
    v1::{
        Call, ClientFrame, MethodCall, NewJob, OpenSessionRequest, PutJobsRequest, call,
        channel_client::ChannelClient, reply,
    },
};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use tokio::time::{Duration, timeout};
use tokio_stream::{StreamExt as _, once, pending};
use tonic::{
    Code, Request, Status,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    metadata::{Ascii, MetadataValue},
};
use tonic_prost::ProstCodec;

use self::Outcome::{Denied, Login, Served};
use crate::harness::{Client, Node, TIMEOUT, alone, reason};
use conclave_testkit::Scratch;

/// The authorization outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// Authentication is required.
    Login,
    Denied,
    /// The call succeeded, or failed for an unrelated reason.
    Served,
}

/// The outcomes for: an anonymous caller; a user without a role; a user with read and write access
/// to `a`, using the name `a` and then `b`; root.
type Outcomes = [Outcome; 5];

const EVERYBODY: Outcomes = [Served; 5];
const ANY_USER: Outcomes = [Login, Served, Served, Served, Served];
const BY_NAME: Outcomes = [Login, Denied, Served, Denied, Served];
/// The target of the call belongs to the second user, whatever the name.
const OWNER: Outcomes = [Login, Denied, Served, Served, Served];
const ROOT: Outcomes = [Login, Denied, Denied, Denied, Served];

/// Placeholders in the requests: `NAME` is `a` or `b`, `BYTES` the same in base64, `OWN` the
/// caller's session, `THEIRS` the second user's session, `LEASE` a lease with the key `a`, `JOB`
/// and `SPARE` jobs in the queue `a`, and `NTH` a fresh request ID.
const CALLS: &[(&str, &str, Outcomes)] = &[
    ("etcdserverpb.Lease/LeaseGrant", r#"{"TTL":"9"}"#, ANY_USER),
    (
        "etcdserverpb.Lease/LeaseKeepAlive",
        r#"{"ID":"LEASE"}"#,
        OWNER,
    ),
    (
        "etcdserverpb.Lease/LeaseTimeToLive",
        r#"{"ID":"LEASE","keys":true}"#,
        OWNER,
    ),
    ("etcdserverpb.Lease/LeaseLeases", "{}", ANY_USER),
    ("etcdserverpb.Lease/LeaseRevoke", r#"{"ID":"LEASE"}"#, OWNER),
    ("conclave.v1.Session/Open", r#"{"ttl_ms":"9000"}"#, ANY_USER),
    (
        "conclave.v1.Session/Renew",
        r#"{"session_id":"THEIRS"}"#,
        OWNER,
    ),
    (
        "conclave.v1.Session/Attach",
        r#"{"session_id":"THEIRS"}"#,
        OWNER,
    ),
    (
        "conclave.v1.Session/Withdraw",
        r#"{"session_id":"THEIRS","number":{"request":"7"}}"#,
        OWNER,
    ),
    ("conclave.v1.Session/List", "{}", ANY_USER),
    (
        "conclave.v1.Session/Watch",
        r#"{"session_id":"THEIRS"}"#,
        OWNER,
    ),
    (
        "conclave.v1.Lock/Acquire",
        r#"{"name":"NAME","session_id":"OWN","wait_ms":"0"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Lock/AcquireSet",
        r#"{"locks":[{"name":"a/first"},{"name":"NAME","shared":true}],"session_id":"OWN","wait_ms":"0"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Lock/Downgrade",
        r#"{"name":"NAME","session_id":"OWN","token":"1"}"#,
        BY_NAME,
    ),
    ("conclave.v1.Lock/Deadlocks", "{}", ANY_USER),
    (
        "conclave.v1.Barrier/Wait",
        r#"{"name":"NAME","session_id":"OWN","parties":1,"number":{"request":"NTH"}}"#,
        BY_NAME,
    ),
    ("conclave.v1.Barrier/List", "{}", ANY_USER),
    (
        "conclave.v1.Lock/Release",
        r#"{"name":"NAME","session_id":"OWN","token":"1"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Lock/Cancel",
        r#"{"name":"NAME","session_id":"OWN","request":"1"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Lock/ForceRelease",
        r#"{"name":"NAME","reason":"test"}"#,
        ROOT,
    ),
    ("conclave.v1.Lock/List", r#"{"name":"NAME"}"#, BY_NAME),
    (
        "conclave.v1.Lock/Check",
        r#"{"name":"NAME","token":"1"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Election/Campaign",
        r#"{"name":"NAME/x","session_id":"OWN","wait_ms":"0"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Election/Proclaim",
        r#"{"name":"NAME/x","session_id":"OWN","term":"1"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Election/Resign",
        r#"{"name":"NAME/x","session_id":"OWN","term":"1"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Election/Cancel",
        r#"{"name":"NAME/x","session_id":"OWN","request":"1"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Election/Leader",
        r#"{"name":"NAME/x"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Election/Observe",
        r#"{"name":"NAME/x"}"#,
        BY_NAME,
    ),
    ("conclave.v1.Election/List", r#"{"name":"NAME/x"}"#, BY_NAME),
    (
        "conclave.v1.Election/Transfer",
        r#"{"name":"NAME/x"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Slots/Join",
        r#"{"name":"NAME/s","session_id":"OWN","count":1,"value":"YQ=="}"#,
        BY_NAME,
    ),
    ("conclave.v1.Slots/List", r#"{"name":"NAME/s"}"#, BY_NAME),
    (
        "conclave.v1.Slots/Drain",
        r#"{"name":"NAME/s","value":"YQ==","resume":true}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Slots/Leave",
        r#"{"name":"NAME/s","session_id":"OWN"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Counter/Add",
        r#"{"name":"NAME","session_id":"OWN","amount":"1"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Counter/Set",
        r#"{"name":"NAME","session_id":"OWN","value":"1"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Counter/Wait",
        r#"{"name":"NAME","session_id":"OWN","at_least":"1","number":{"request":"NTH"}}"#,
        BY_NAME,
    ),
    ("conclave.v1.Counter/Get", r#"{"name":"NAME"}"#, BY_NAME),
    ("conclave.v1.Counter/List", "{}", ANY_USER),
    ("conclave.v1.Counter/Delete", r#"{"name":"NAME"}"#, BY_NAME),
    (
        "conclave.v1.Queue/Put",
        r#"{"jobs":[{"queue":"NAME"}]}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/Take",
        r#"{"queue":"NAME","session_id":"OWN","wait_ms":"0","timeout_ms":"9000"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/Finish",
        r#"{"session_id":"OWN","jobs":[{"queue":"NAME"}]}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/Work",
        r#"{"start":{"queue":"NAME"}}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/Configure",
        r#"{"queue":"NAME","settings":{"attempts_max":3}}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/Reschedule",
        r#"{"numbers":["JOB"],"delay_ms":"99000"}"#,
        OWNER,
    ),
    ("conclave.v1.Queue/Redrive", r#"{"queue":"NAME"}"#, BY_NAME),
    (
        "conclave.v1.Queue/Schedule",
        r#"{"name":"NAME","every_ms":"9000000","job":{"queue":"NAME"}}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/RunSchedule",
        r#"{"name":"NAME"}"#,
        BY_NAME,
    ),
    ("conclave.v1.Queue/Find", r#"{"queue":"NAME"}"#, BY_NAME),
    (
        "conclave.v1.Queue/CancelMatching",
        r#"{"search":{"queue":"NAME","error":"none"}}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/RedriveMatching",
        r#"{"search":{"queue":"NAME","error":"none"}}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.History/List",
        r#"{"subject":"QUEUE","name":"BYTES"}"#,
        BY_NAME,
    ),
    ("conclave.v1.Inspect/Callers", "{}", ANY_USER),
    ("conclave.v1.Queue/ListSchedules", "{}", ANY_USER),
    (
        "conclave.v1.Queue/Unschedule",
        r#"{"name":"NAME"}"#,
        BY_NAME,
    ),
    ("conclave.v1.Queue/List", r#"{"queue":"NAME"}"#, BY_NAME),
    ("conclave.v1.Queue/Show", r#"{"queue":"NAME"}"#, BY_NAME),
    (
        "conclave.v1.Queue/ListGroups",
        r#"{"queue":"NAME"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/ConfigureGroup",
        r#"{"queue":"NAME","group":"g","paused":false}"#,
        BY_NAME,
    ),
    ("conclave.v1.Queue/Rank", r#"{"numbers":["JOB"]}"#, OWNER),
    ("conclave.v1.Queue/ShowBatch", r#"{"name":"NAME"}"#, BY_NAME),
    (
        "conclave.v1.Queue/Submit",
        r#"{"jobs":[{"queue":"NAME","result_kept_ms":9}]}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/Complete",
        r#"{"snoozes":[{"claim":{"number":"JOB"}}]}"#,
        OWNER,
    ),
    (
        "conclave.v1.Queue/Finish",
        r#"{"progress":[{"claim":{"number":"JOB"},"value":"1"}]}"#,
        OWNER,
    ),
    (
        "conclave.v1.Queue/Declare",
        r#"{"name":"NAME","every_ms":"9000000","job":{"queue":"NAME"}}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Queue/SetPolicy",
        r#"{"queue":"NAME","policy":{"jitter_percent":3}}"#,
        BY_NAME,
    ),
    ("conclave.v1.Queue/Wait", r#"{"number":"JOB"}"#, OWNER),
    (
        "conclave.v1.Queue/WaitClaim",
        r#"{"claim":{"number":"JOB","token":1}}"#,
        OWNER,
    ),
    (
        "conclave.v1.Queue/WaitClaims",
        r#"{"claims":[{"number":"JOB","token":1}]}"#,
        OWNER,
    ),
    (
        "conclave.v1.Queue/Cancel",
        r#"{"numbers":["SPARE"]}"#,
        OWNER,
    ),
    ("conclave.v1.Queue/Delete", r#"{"numbers":["JOB"]}"#, OWNER),
    ("conclave.v1.Queue/Purge", r#"{"queue":"NAME"}"#, BY_NAME),
    (
        "conclave.v1.Keys/Write",
        r#"{"guard":{"name":"NAME","token":"1"},"put":{"key":"BYTES"}}"#,
        BY_NAME,
    ),
    ("conclave.v1.Keys/Next", r#"{"name":"NAME"}"#, BY_NAME),
    ("conclave.v1.Keys/Forget", r#"{"name":"NAME"}"#, BY_NAME),
    ("conclave.v1.Oracle/Get", r#"{"count":1}"#, ANY_USER),
    ("conclave.v1.Oracle/Stream", r#"{"count":1}"#, ANY_USER),
    ("conclave.v1.Oracle/Raise", r#"{"above":"1"}"#, ROOT),
    (
        "conclave.v1.SafePoint/Pin",
        r#"{"name":"NAME","session_id":"OWN"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.SafePoint/Hold",
        r#"{"name":"NAME","id":"h","at":"1","ttl_ms":"1000"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.SafePoint/Release",
        r#"{"name":"NAME","id":"h"}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.SafePoint/Advance",
        r#"{"name":"NAME"}"#,
        BY_NAME,
    ),
    ("conclave.v1.SafePoint/Show", r#"{"name":"NAME"}"#, BY_NAME),
    ("conclave.v1.SafePoint/List", "{}", ANY_USER),
    ("conclave.v1.Cluster/Status", "{}", ANY_USER),
    ("conclave.v1.Inspect/Member", "{}", ANY_USER),
    ("conclave.v1.Inspect/Keys", "{}", ANY_USER),
    (
        "conclave.v1.Inspect/Session",
        r#"{"session_id":"OWN"}"#,
        ANY_USER,
    ),
    (
        "conclave.v1.Inspect/Jobs",
        r#"{"queue":"NAME","status":"DEAD"}"#,
        BY_NAME,
    ),
    ("conclave.v1.Cluster/Compact", r#"{"revision":"1"}"#, ROOT),
    ("conclave.v1.Cluster/Disarm", "{}", ROOT),
    ("conclave.v1.Cluster/AcceptClocks", "{}", ROOT),
    // Each call on the channel is authorized separately.
    ("conclave.v1.Channel/Connect", "{}", EVERYBODY),
    ("etcdserverpb.KV/Range", r#"{"key":"BYTES"}"#, BY_NAME),
    ("etcdserverpb.KV/RangeStream", r#"{"key":"BYTES"}"#, BY_NAME),
    ("etcdserverpb.KV/Put", r#"{"key":"BYTES"}"#, BY_NAME),
    (
        "etcdserverpb.KV/Txn",
        r#"{"failure":[{"request_put":{"key":"BYTES"}}]}"#,
        BY_NAME,
    ),
    ("etcdserverpb.KV/DeleteRange", r#"{"key":"BYTES"}"#, BY_NAME),
    ("etcdserverpb.KV/Compact", r#"{"revision":"1"}"#, ROOT),
    (
        "etcdserverpb.Watch/Watch",
        r#"{"create_request":{"key":"BYTES"}}"#,
        BY_NAME,
    ),
    ("etcdserverpb.Cluster/MemberAdd", "{}", ROOT),
    ("etcdserverpb.Cluster/MemberRemove", r#"{"ID":"1"}"#, ROOT),
    ("etcdserverpb.Cluster/MemberUpdate", r#"{"ID":"1"}"#, ROOT),
    ("etcdserverpb.Cluster/MemberList", "{}", ANY_USER),
    ("etcdserverpb.Cluster/MemberPromote", r#"{"ID":"1"}"#, ROOT),
    ("etcdserverpb.Maintenance/Alarm", "{}", ANY_USER),
    ("etcdserverpb.Maintenance/Status", "{}", ANY_USER),
    ("etcdserverpb.Maintenance/Defragment", "{}", ROOT),
    ("etcdserverpb.Maintenance/Hash", "{}", ROOT),
    ("etcdserverpb.Maintenance/HashKV", "{}", ROOT),
    ("etcdserverpb.Maintenance/Snapshot", "{}", ROOT),
    (
        "etcdserverpb.Maintenance/MoveLeader",
        r#"{"targetID":"1"}"#,
        ROOT,
    ),
    (
        "etcdserverpb.Maintenance/Downgrade",
        r#"{"version":"3.5.0"}"#,
        ROOT,
    ),
    (
        "v3lockpb.Lock/Lock",
        r#"{"name":"BYTES","lease":"OWN"}"#,
        BY_NAME,
    ),
    ("v3lockpb.Lock/Unlock", r#"{"key":"BYTES"}"#, BY_NAME),
    (
        "v3electionpb.Election/Campaign",
        r#"{"name":"BYTES","lease":"OWN"}"#,
        BY_NAME,
    ),
    (
        "v3electionpb.Election/Proclaim",
        r#"{"leader":{"name":"BYTES","key":"BYTES","rev":"1","lease":"OWN"}}"#,
        BY_NAME,
    ),
    (
        "v3electionpb.Election/Leader",
        r#"{"name":"BYTES"}"#,
        BY_NAME,
    ),
    (
        "v3electionpb.Election/Observe",
        r#"{"name":"BYTES"}"#,
        BY_NAME,
    ),
    (
        "v3electionpb.Election/Resign",
        r#"{"leader":{"name":"BYTES","key":"BYTES","rev":"1","lease":"OWN"}}"#,
        BY_NAME,
    ),
    (
        "conclave.v1.Session/Close",
        r#"{"session_id":"THEIRS"}"#,
        OWNER,
    ),
    ("etcdserverpb.Auth/AuthStatus", "{}", EVERYBODY),
    (
        "etcdserverpb.Auth/Authenticate",
        r#"{"name":"helper","password":"helper"}"#,
        EVERYBODY,
    ),
    ("etcdserverpb.Auth/AuthEnable", "{}", ROOT),
    ("etcdserverpb.Auth/UserGet", r#"{"name":"helper"}"#, OWNER),
    ("etcdserverpb.Auth/UserList", "{}", ROOT),
    (
        "etcdserverpb.Auth/UserAdd",
        r#"{"name":"new","options":{"no_password":true}}"#,
        ROOT,
    ),
    (
        "etcdserverpb.Auth/UserChangePassword",
        r#"{"name":"new","password":"new"}"#,
        ROOT,
    ),
    (
        "etcdserverpb.Auth/UserGrantRole",
        r#"{"user":"new","role":"of a"}"#,
        ROOT,
    ),
    (
        "etcdserverpb.Auth/UserRevokeRole",
        r#"{"name":"new","role":"of a"}"#,
        ROOT,
    ),
    ("etcdserverpb.Auth/UserDelete", r#"{"name":"new"}"#, ROOT),
    ("etcdserverpb.Auth/RoleGet", r#"{"role":"of a"}"#, OWNER),
    ("etcdserverpb.Auth/RoleList", "{}", ROOT),
    ("etcdserverpb.Auth/RoleAdd", r#"{"name":"new"}"#, ROOT),
    (
        "etcdserverpb.Auth/RoleGrantPermission",
        r#"{"name":"new","perm":{"key":"BYTES"}}"#,
        ROOT,
    ),
    (
        "etcdserverpb.Auth/RoleRevokePermission",
        r#"{"role":"new","key":"BYTES"}"#,
        ROOT,
    ),
    ("etcdserverpb.Auth/RoleDelete", r#"{"role":"new"}"#, ROOT),
    ("etcdserverpb.Auth/AuthDisable", "{}", ROOT),
];

/// A client that calls as a user, or anonymously.
struct Caller {
    client: Client,
    token: Option<MetadataValue<Ascii>>,
    session: i64,
}

impl Caller {
    /// The password of each user is its name.
    async fn log_in(client: &Client, user: &str) -> Caller {
        let request = AuthenticateRequest {
            name: user.to_owned(),
            password: user.to_owned(),
        };
        let response = AuthClient::new(client.channel.clone())
            .authenticate(request)
            .await;
        let mut caller = Caller {
            client: client.clone(),
            token: Some(response.unwrap().into_inner().token.parse().unwrap()),
            session: 0,
        };
        let open = OpenSessionRequest {
            ttl_ms: 600_000,
            ..Default::default()
        };
        let opened = client.sessions().open(caller.with_token(open)).await;
        caller.session = opened.unwrap().into_inner().session_id;
        caller
    }

    fn with_token<T>(&self, request: T) -> Request<T> {
        let mut request = Request::new(request);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    async fn call(&self, method: &MethodDescriptor, json: &str, expected: Outcome) -> Outcome {
        let request = request(method, json);
        // Only this method reports a rejection inside a response.
        let is_watch = method.full_name() == "etcdserverpb.Watch.Watch";
        let call = async {
            if is_watch {
                let response: Option<WatchResponse> = self.first(method, request).await?;
                let reason = response.unwrap_or_default().cancel_reason;
                match reason.split_once("desc = ") {
                    Some((_, text)) => Err(Status::unknown(text)),
                    None => Ok(()),
                }
            } else {
                self.first::<()>(method, request).await.map(drop)
            }
        };
        // An authorized call may block, for example waiting for a job.
        let time_limit = match expected {
            Served => Duration::from_millis(300),
            Login | Denied => TIMEOUT,
        };
        match timeout(time_limit, call).await {
            Ok(Err(status)) => outcome(&status),
            Ok(Ok(())) | Err(_) => Served,
        }
    }

    /// Makes the call on a channel. Returns `None` if channels do not support it.
    async fn call_on_channel(&self, method: &MethodDescriptor, json: &str) -> Option<Outcome> {
        let name = format!("{}/{}", method.parent_service().name(), method.name());
        let request = request(method, json).encode_to_vec().into();
        let call = Call {
            tag: 1,
            request: Some(call::Request::Method(MethodCall { name, request })),
        };
        let frames = once(ClientFrame { calls: vec![call] }).chain(pending());
        let mut channel = ChannelClient::new(self.client.channel.clone());
        let responses = channel.connect(self.with_token(frames)).await.unwrap();
        let frame = timeout(TIMEOUT, responses.into_inner().message()).await;
        let frame = frame.unwrap().unwrap().unwrap();
        match frame.replies.into_iter().next().unwrap().outcome.unwrap() {
            reply::Outcome::Error(error) if error.message.ends_with("this server knows") => None,
            reply::Outcome::Error(error) => {
                let code = Code::from_i32(error.code.cast_signed());
                let status = Status::with_details(code, error.message, error.details);
                Some(outcome(&status))
            }
            _ => Some(Served),
        }
    }

    /// Makes the call and returns the first response message.
    async fn first<A: Message + Default + 'static>(
        &self,
        method: &MethodDescriptor,
        request: DynamicMessage,
    ) -> Result<Option<A>, Status> {
        let service = method.parent_service().full_name();
        let path: PathAndQuery = format!("/{service}/{}", method.name()).parse().unwrap();
        let mut grpc = Grpc::new(self.client.channel.clone());
        grpc.ready().await.unwrap();
        let codec = ProstCodec::<DynamicMessage, A>::default();
        let responses = if method.is_client_streaming() {
            // Keep the stream open, as a real client does.
            let requests = once(request).chain(pending());
            grpc.streaming(self.with_token(requests), path, codec).await
        } else {
            grpc.streaming(self.with_token(once(request)), path, codec)
                .await
        };
        responses?.into_inner().message().await
    }
}

fn request(method: &MethodDescriptor, json: &str) -> DynamicMessage {
    let mut json = serde_json::Deserializer::from_str(json);
    DynamicMessage::deserialize(method.input(), &mut json).unwrap()
}

fn outcome(status: &Status) -> Outcome {
    match (reason(status).as_str(), status.message()) {
        ("LOGIN_NEEDED", _) | (_, "etcdserver: user name is empty") => Login,
        ("PERMISSION_DENIED", _) | (_, "etcdserver: permission denied") => Denied,
        _ => Served,
    }
}

/// Adds root and two other users, one of them with a role.
async fn add_users(client: &Client) {
    let mut auth = AuthClient::new(client.channel.clone());
    for name in ["root", "stranger", "helper"] {
        let user = AuthUserAddRequest {
            name: name.to_owned(),
            password: name.to_owned(),
            ..Default::default()
        };
        auth.user_add(user).await.unwrap();
    }
    let name = "of a".to_owned();
    auth.role_add(AuthRoleAddRequest { name }).await.unwrap();
    let kinds = [
        "barrier",
        "batch",
        "counter",
        "queue",
        "safe-point",
        "schedule",
    ];
    let primitives = kinds.map(|kind| format!("_conclave/{kind}/a"));
    for prefix in primitives.iter().map(String::as_str).chain(["a"]) {
        let end = &prefix[..prefix.len() - 1];
        let permission = authpb::Permission {
            perm_type: authpb::permission::Type::Readwrite.into(),
            key: prefix.to_owned().into(),
            range_end: format!("{end}b").into(),
        };
        let grant = AuthRoleGrantPermissionRequest {
            name: "of a".to_owned(),
            perm: Some(permission),
        };
        auth.role_grant_permission(grant).await.unwrap();
    }
    for (user, role) in [("root", "root"), ("helper", "of a")] {
        let grant = AuthUserGrantRoleRequest {
            user: user.to_owned(),
            role: role.to_owned(),
        };
        auth.user_grant_role(grant).await.unwrap();
    }
}

async fn grant_lease(client: &Client) -> i64 {
    let mut leases = LeaseClient::new(client.channel.clone());
    let grant = LeaseGrantRequest { ttl: 600, id: 0 };
    let lease = leases.lease_grant(grant).await.unwrap().into_inner().id;
    let put = PutRequest {
        key: "a".into(),
        lease,
        ..Default::default()
    };
    let mut kv = KvClient::new(client.channel.clone());
    kv.put(put).await.unwrap();
    lease
}

#[tokio::test]
async fn every_call_enforces_its_permissions() {
    let directory = Scratch::new("server");
    let mut options = alone(&directory);
    options.bcrypt_cost = 4;
    let node = Node::start(&options).unwrap();
    node.await_ready();
    let client = node.connect().await;
    add_users(&client).await;
    let lease = grant_lease(&client).await;
    let put = PutJobsRequest {
        jobs: vec![
            NewJob {
                queue: "a".to_owned(),
                ..Default::default()
            };
            2
        ],
        ..Default::default()
    };
    let job = client.queues().put(put).await.unwrap().into_inner().numbers[0];
    let mut auth = AuthClient::new(client.channel.clone());
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();

    let helper = Caller::log_in(&client, "helper").await;
    let nobody = Caller {
        client: client.clone(),
        token: None,
        session: helper.session,
    };
    let stranger = Caller::log_in(&client, "stranger").await;
    let root = Caller::log_in(&client, "root").await;
    let schemas = DescriptorPool::decode(DESCRIPTORS).unwrap();
    let (mut wrong, mut on_channel) = (Vec::new(), 0);
    for (name, request, expected) in CALLS {
        let method = find(&schemas, name).unwrap_or_else(|| panic!("{name} is in no schema"));
        let callers = [&nobody, &stranger, &helper, &helper, &root];
        let things = ["a", "a", "a", "b", "b"];
        let mut outcomes = [Served; 5];
        for (at, (caller, thing)) in callers.iter().zip(things).enumerate() {
            let request = request
                .replace("NAME", thing)
                .replace("BYTES", if thing == "a" { "YQ==" } else { "Yg==" })
                .replace("OWN", &caller.session.to_string())
                .replace("THEIRS", &helper.session.to_string())
                .replace("LEASE", &lease.to_string())
                .replace("SPARE", &(job + 1).to_string())
                .replace("JOB", &job.to_string())
                .replace("NTH", &(at + 1).to_string());
            outcomes[at] = caller.call(&method, &request, expected[at]).await;
            if name.starts_with("conclave.v1.")
                && let Some(outcome) = caller.call_on_channel(&method, &request).await
            {
                on_channel += 1;
                assert_eq!(outcome, expected[at], "{name} on a channel, {at}");
            }
        }
        if outcomes != *expected {
            wrong.push(format!("{name}: {outcomes:?}, not {expected:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(on_channel > 0);
}

fn find(schemas: &DescriptorPool, name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('/')?;
    let service = schemas.get_service_by_name(service)?;
    service.methods().find(|it| it.name() == method)
}

#[test]
fn every_call_of_the_schemas_has_its_row() {
    let schemas = DescriptorPool::decode(DESCRIPTORS).unwrap();
    let methods = schemas
        .services()
        // Peer services use a separate port.
        .filter(|service| service.package_name() != "conclave.internal")
        .flat_map(|service| {
            let name = service.full_name().to_owned();
            let name_of = move |method: MethodDescriptor| format!("{name}/{}", method.name());
            service.methods().map(name_of).collect::<Vec<_>>()
        });
    let rows: BTreeSet<_> = CALLS.iter().map(|(name, ..)| (*name).to_owned()).collect();
    let missing: Vec<_> = methods.filter(|name| !rows.contains(name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
