//! Tests of `etcdserverpb.Cluster`, `.Maintenance` and `.Auth` over real sockets.

use std::{fs, time::Duration};

use crate::harness::{Client, Node, alone, eventually, get, three};
use aws_lc_rs::digest::{SHA256, digest};
use conclave_proto::etcd::etcdserverpb::*;
use conclave_proto::etcd::etcdserverpb::{
    auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient,
};
use conclave_server::storage::snapshot::Snapshot;
use conclave_testkit::Scratch;
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status, transport::Channel};

fn members(client: &Client) -> ClusterClient<Channel> {
    ClusterClient::new(client.channel.clone())
}

fn maintenance(client: &Client) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(client.channel.clone())
}

async fn put(client: &Client, key: &str, value: &str) -> Result<i64, Status> {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    };
    let mut kv = KvClient::new(client.channel.clone());
    let put = kv.put(request).await?.into_inner();
    Ok(put.header.unwrap().revision)
}

async fn hash_kv(client: &Client, revision: i64) -> Result<HashKvResponse, Status> {
    let hashed = maintenance(client)
        .hash_kv(HashKvRequest { revision })
        .await;
    hashed.map(Response::into_inner)
}

async fn status(client: &Client) -> StatusResponse {
    let status = maintenance(client).status(StatusRequest {}).await;
    status.unwrap().into_inner()
}

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(
    response: Result<Response<T>, Status>,
    code: Code,
    text: &str,
) {
    let status = response.unwrap_err();
    assert_eq!(status.code(), code, "{status:?}");
    assert_eq!(status.message(), format!("etcdserver: {text}"));
}

async fn cluster(directory: &Scratch) -> (Vec<Node>, Vec<Client>) {
    let nodes = Node::start_all(&three(directory));
    let mut clients = vec![];
    for node in &nodes {
        clients.push(node.connect().await);
    }
    (nodes, clients)
}

#[tokio::test]
async fn members_can_be_listed_but_not_changed() {
    let directory = Scratch::new("server");
    let (_nodes, clients) = cluster(&directory).await;
    let list = |client: Client| async move {
        let linearizable = true;
        let request = MemberListRequest { linearizable };
        let list = members(&client).member_list(request).await;
        list.unwrap().into_inner()
    };
    let mut listed = list(clients[0].clone()).await;
    while listed.members.iter().any(|member| member.name.is_empty()) {
        // Each member publishes its name and addresses when it starts serving.
        sleep(Duration::from_millis(20)).await;
        listed = list(clients[0].clone()).await;
    }
    assert_eq!(listed.header.unwrap().revision, 0);
    let mut names: Vec<_> = listed.members.iter().map(|m| m.name.clone()).collect();
    names.sort();
    assert_eq!(names, ["a", "b", "c"]);
    assert!(listed.members.is_sorted_by_key(|member| member.id));
    for member in &listed.members {
        assert!(member.id != 0 && !member.is_learner);
        assert!(member.peer_ur_ls[0].starts_with("http://127.0.0.1:"));
        assert_eq!(member.client_ur_ls.len(), 1);
    }

    let mut members = members(&clients[0]);
    let known = listed.members[0].clone();
    let add = |urls: &[&str]| MemberAddRequest {
        peer_ur_ls: urls.iter().map(|url| (*url).to_owned()).collect(),
        is_learner: false,
    };
    let wrong = "given member URLs are invalid";
    let response = members.member_add(add(&[])).await;
    assert_rejected(response, Code::InvalidArgument, wrong);
    let response = members.member_add(add(&[&known.peer_ur_ls[0]])).await;
    assert_rejected(
        response,
        Code::FailedPrecondition,
        "Peer URLs already exists",
    );
    let update = |id: u64, url: &str| MemberUpdateRequest {
        id,
        peer_ur_ls: vec![url.to_owned()],
    };
    let others = &listed.members[1].peer_ur_ls[0];
    let response = members.member_update(update(known.id, others)).await;
    assert_rejected(
        response,
        Code::FailedPrecondition,
        "Peer URLs already exists",
    );
    let response = members.member_update(update(known.id, "no address")).await;
    assert_rejected(response, Code::InvalidArgument, wrong);
    let response = members.member_update(update(5, others)).await;
    assert_rejected(response, Code::NotFound, "member not found");
    let response = members
        .member_promote(MemberPromoteRequest { id: known.id })
        .await;
    assert_rejected(
        response,
        Code::FailedPrecondition,
        "can only promote a learner member",
    );
}

#[tokio::test]
async fn a_learner_that_never_starts_is_listed_and_removed_but_not_promoted() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let mut members = members(&node.connect().await);
    let add = |name: &str| MemberAddRequest {
        peer_ur_ls: vec![format!("unix://{}", directory.join(name).display())],
        is_learner: true,
    };
    let added = members.member_add(add("one")).await.unwrap().into_inner();
    let learner = added.member.unwrap();
    assert!(learner.is_learner && learner.name.is_empty() && added.members.len() == 2);
    let (id, unmet) = (learner.id, Code::FailedPrecondition);
    assert_rejected(
        members.member_add(add("two")).await,
        unmet,
        "too many learner members in cluster",
    );
    let response = members.member_promote(MemberPromoteRequest { id }).await;
    assert_rejected(
        response,
        unmet,
        "can only promote a learner member which is in sync with leader",
    );
    let removed = members.member_remove(MemberRemoveRequest { id }).await;
    let response = members.member_remove(MemberRemoveRequest { id }).await;
    assert_rejected(response, Code::NotFound, "member not found");
    let id = removed.unwrap().into_inner().members[0].id;
    let response = members.member_remove(MemberRemoveRequest { id }).await;
    assert_rejected(
        response,
        Code::Unknown,
        "re-configuration failed due to not enough started members",
    );
}

#[tokio::test]
async fn all_members_return_the_same_hash_at_the_same_revision() {
    let directory = Scratch::new("server");
    let (_nodes, clients) = cluster(&directory).await;
    let fresh = hash_kv(&clients[0], 0).await.unwrap();
    assert_eq!(fresh.compact_revision, -1);
    // Members agree on the hash method soon after startup. Then an empty keyspace has a hash too.
    let agree = async {
        for client in &clients {
            while hash_kv(client, 0).await.unwrap().hash == 0 {
                sleep(Duration::from_millis(10)).await;
            }
        }
    };
    timeout(Duration::from_secs(20), agree).await.unwrap();
    let mut last = 0;
    for number in 0..100 {
        last = put(&clients[number % 3], &format!("k{}", number % 7), "v")
            .await
            .unwrap();
    }
    let mut hashes = vec![];
    for client in &clients {
        // A linearizable read brings the member up to date.
        let linearizable = true;
        let request = MemberListRequest { linearizable };
        members(client).member_list(request).await.unwrap();
        hashes.push(hash_kv(client, last).await.unwrap());
        let hash = maintenance(client).hash(HashRequest {}).await.unwrap();
        assert_eq!(hash.into_inner().hash, hashes[0].hash);
    }
    for hash in &hashes {
        assert_eq!(hash.hash, hashes[0].hash);
        assert_eq!((hash.compact_revision, hash.hash_revision), (-1, last));
    }
    let earlier = hash_kv(&clients[0], last - 5).await.unwrap();
    assert_ne!(earlier.hash, hashes[0].hash);
    assert_eq!(
        hash_kv(&clients[1], last - 5).await.unwrap().hash,
        earlier.hash
    );

    let compact = conclave_proto::v1::CompactRequest {
        revision: u64::try_from(last - 2).unwrap(),
    };
    clients[1].cluster().compact(compact).await.unwrap();
    let compacted = hash_kv(&clients[1], 0).await.unwrap();
    assert_eq!(compacted.compact_revision, last - 2);
    assert_eq!(compacted.hash, hashes[0].hash);
    let gone = hash_kv(&clients[1], last - 5).await.unwrap_err();
    assert_eq!(
        gone.message(),
        "etcdserver: mvcc: required revision has been compacted"
    );
    let future = hash_kv(&clients[1], last + 1).await.unwrap_err();
    assert_eq!(
        future.message(),
        "etcdserver: mvcc: required revision is a future revision"
    );
    assert_eq!(
        (gone.code(), future.code()),
        (Code::OutOfRange, Code::OutOfRange)
    );
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one table")]
async fn status_reports_leader_sizes_and_alarms() {
    let (node, client) = Node::with_client().await;
    // Nonzero even when empty, because etcdctl divides by it.
    assert!(status(&client).await.db_size > 0);
    put(&client, "k", "v").await.unwrap();
    let reported = status(&client).await;
    let header = reported.header.unwrap();
    assert_eq!((header.revision, reported.version.as_str()), (2, "3.7.0"));
    assert_eq!(
        (reported.leader, reported.raft_term),
        (header.member_id, header.raft_term)
    );
    assert!(reported.raft_index > 0 && reported.raft_applied_index == reported.raft_index);
    assert!(reported.db_size > 0 && reported.db_size_in_use <= reported.db_size);
    assert_eq!(reported.db_size_quota, 2 << 30);
    assert!(reported.errors.is_empty() && !reported.is_learner);

    let alarm = |action: i32, member_id, alarm: i32| AlarmRequest {
        action,
        member_id,
        alarm,
    };
    let mut maintenance = maintenance(&client);
    let mut ask = async |request| {
        let response = maintenance.alarm(request).await.unwrap().into_inner();
        assert!(response.header.unwrap().revision > 0);
        response.alarms
    };
    let (own, no_space) = (header.member_id, 1);
    let raised = AlarmMember {
        member_id: own,
        alarm: no_space,
    };
    assert_eq!(ask(alarm(0, 0, 0)).await, []);
    // Each of these either crashes etcd 3.4 or changes nothing.
    for nothing in [
        alarm(1, 0, 0),
        alarm(1, own, 7),
        alarm(9, 0, 0),
        alarm(2, own, 1),
    ] {
        assert_eq!(ask(nothing).await, []);
    }
    for _ in 0..2 {
        assert_eq!(ask(alarm(1, own, no_space)).await, [raised]);
    }
    assert_eq!(ask(alarm(0, 0, 0)).await, [raised]);
    assert_eq!(ask(alarm(0, 0, no_space)).await, [raised]);
    assert_eq!(ask(alarm(0, 0, 2)).await, []);
    let errors = status(&client).await.errors;
    assert_eq!(errors, [format!("memberID:{own} alarm:NOSPACE ")]);
    let full = put(&client, "k", "w").await.unwrap_err();
    assert_eq!(full.code(), Code::ResourceExhausted);
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let mut leases = LeaseClient::new(client.channel.clone());
    let message = "mvcc: database space exceeded";
    assert_rejected(
        leases.lease_grant(grant).await,
        Code::ResourceExhausted,
        message,
    );
    assert_eq!(
        get(node.client(), "/health"),
        (
            503,
            r#"{"health":"false","reason":"ALARM NOSPACE"}"#.to_owned()
        )
    );
    assert_eq!(get(node.client(), "/health?exclude=NOSPACE").0, 200);
    assert_eq!(ask(alarm(2, 0, no_space)).await, []);
    assert_eq!(ask(alarm(2, own, no_space)).await, [raised]);
    assert_eq!(ask(alarm(0, 0, 0)).await, []);
    leases.lease_grant(grant).await.unwrap();

    let corrupt = maintenance.alarm(alarm(1, own, 2)).await;
    assert_rejected(
        corrupt,
        Code::Unimplemented,
        "alarm CORRUPT cannot be raised",
    );
    let stranger = maintenance.alarm(alarm(1, 5, no_space)).await;
    assert_rejected(stranger, Code::NotFound, "member not found");
}

#[tokio::test]
async fn only_the_leader_can_move_the_leadership() {
    let directory = Scratch::new("server");
    let (_nodes, clients) = cluster(&directory).await;
    let mut ids = vec![];
    for client in &clients {
        ids.push(status(client).await.header.unwrap().member_id);
    }
    let leader = status(&clients[0]).await.leader;
    let at = ids.iter().position(|id| *id == leader).unwrap();
    let target_id = ids[(at + 1) % 3];
    let ask = |at: usize, target_id| {
        let mut client = maintenance(&clients[at]);
        async move { client.move_leader(MoveLeaderRequest { target_id }).await }
    };
    let response = ask((at + 1) % 3, target_id).await;
    assert_rejected(response, Code::FailedPrecondition, "not leader");
    let response = ask(at, 77).await;
    assert_rejected(response, Code::FailedPrecondition, "bad leader transferee");
    ask(at, leader).await.unwrap();
    ask(at, target_id).await.unwrap();
    assert_eq!(status(&clients[at]).await.leader, target_id);
    put(&clients[at], "k", "v").await.unwrap();
}

#[tokio::test]
async fn a_snapshot_has_all_keys_and_etcds_padding_and_checksum() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let client = node.connect().await;
    let large = "x".repeat(100_000);
    for number in 0..20 {
        put(&client, &format!("k{number}"), &large).await.unwrap();
    }
    let blobs = maintenance(&client).snapshot(SnapshotRequest {}).await;
    let mut blobs = blobs.unwrap().into_inner();
    let (mut file, mut left) = (Vec::new(), vec![]);
    while let Some(blob) = blobs.message().await.unwrap() {
        assert!(blob.header.is_none() && blob.blob.len() <= 32 << 10);
        file.extend_from_slice(&blob.blob);
        left.push((file.len(), blob.remaining_bytes));
    }
    let sum = file.split_off(file.len() - 32);
    assert_eq!(file.len() % 512, 0);
    assert_eq!(digest(&SHA256, &file).as_ref(), &sum[..]);
    for (sent, left) in &left[..left.len() - 1] {
        assert_eq!(sent + usize::try_from(*left).unwrap(), file.len());
    }
    assert_eq!(left.last().unwrap().1, 0);

    let path = directory.join("saved");
    fs::write(&path, [file, sum].concat()).unwrap();
    let contents = Snapshot::open(&path).unwrap().contents().unwrap();
    assert_eq!((contents.keys, contents.revision), (20, 21));
}

#[tokio::test]
async fn defragmenting_writes_a_new_checkpoint() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let client = node.connect().await;
    put(&client, "k", "v").await.unwrap();
    for _ in 0..2 {
        let response = maintenance(&client).defragment(DefragmentRequest {}).await;
        assert!(response.unwrap().into_inner().header.is_none());
    }
    let checkpoints = directory.join("alone").join("checkpoints");
    assert!(checkpoints.read_dir().unwrap().count() > 0);
    put(&client, "k", "w").await.unwrap();
}

#[tokio::test]
async fn downgrades_are_rejected_with_etcd_errors() {
    let (_node, client) = Node::with_client().await;
    let ask = |action, version: &str| DowngradeRequest {
        action,
        version: version.to_owned(),
    };
    let mut maintenance = maintenance(&client);
    for (request, code, text) in [
        (ask(0, "3.6"), Code::FailedPrecondition, "not capable"),
        (ask(1, "3.6.1"), Code::FailedPrecondition, "not capable"),
        (
            ask(0, "3.5"),
            Code::InvalidArgument,
            "invalid downgrade target version",
        ),
        (
            ask(1, "x"),
            Code::InvalidArgument,
            "wrong downgrade target version format",
        ),
        (ask(9, ""), Code::Unknown, "unknown method"),
    ] {
        assert_rejected(maintenance.downgrade(request).await, code, text);
    }
    let cancelled = maintenance
        .downgrade(ask(2, ""))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(cancelled.version, "3.7");
    assert!(cancelled.header.is_some());
}

#[tokio::test]
async fn externally_signed_jwts_are_accepted() {
    let directory = Scratch::new("server");
    let key = directory.join("key");
    fs::write(&key, "a secret that two services share").unwrap();
    let mut options = alone(&directory);
    options.bcrypt_cost = 4;
    options.auth_token = format!("jwt,sign-method=HS256,priv-key={}", key.display());
    let node = Node::start(&options).unwrap();
    node.await_ready();
    let client = node.connect().await;
    let mut auth = AuthClient::new(client.channel.clone());
    let root = AuthUserAddRequest {
        name: "root".to_owned(),
        password: "pw".to_owned(),
        ..Default::default()
    };
    auth.user_add(root).await.unwrap();
    let role = AuthUserGrantRoleRequest {
        user: "root".to_owned(),
        role: "root".to_owned(),
    };
    auth.user_grant_role(role).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let login = AuthenticateRequest {
        name: "root".to_owned(),
        password: "pw".to_owned(),
    };
    let own = auth.authenticate(login).await.unwrap().into_inner().token;
    assert_eq!(own.split('.').count(), 3, "{own}");
    // {"alg":"HS256","typ":"JWT"} and {"username":"root","exp":9999999999}, signed with openssl.
    let of_another_service = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.\
        eyJ1c2VybmFtZSI6InJvb3QiLCJleHAiOjk5OTk5OTk5OTl9.X2E9Uk9IkyX0D3nLXDVQkWm6--jiJeZxpWLIgYjZ648";
    let mut list = async |token: &str| {
        let mut request = tonic::Request::new(AuthUserListRequest {});
        request
            .metadata_mut()
            .insert("token", token.parse().unwrap());
        auth.user_list(request).await
    };
    for token in [own.as_str(), of_another_service] {
        assert_eq!(list(token).await.unwrap().into_inner().users, ["root"]);
    }
    let forged = of_another_service.replace('J', "K");
    let rejected = list(&forged).await.unwrap_err();
    assert_eq!(rejected.code(), Code::Unauthenticated);
}

#[tokio::test]
async fn a_new_cluster_has_no_users_and_auth_disabled() {
    let (node, client) = Node::with_client().await;
    let mut auth = AuthClient::new(client.channel.clone());
    let reported = auth
        .auth_status(AuthStatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!((reported.enabled, reported.auth_revision), (false, 1));
    assert!(reported.header.unwrap().revision > 0);
    auth.auth_disable(AuthDisableRequest {}).await.unwrap();
    let users = auth
        .user_list(AuthUserListRequest {})
        .await
        .unwrap()
        .into_inner();
    let roles = auth
        .role_list(AuthRoleListRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(users.users.is_empty() && roles.roles.is_empty());
    let (wrong, not_met) = (Code::InvalidArgument, Code::FailedPrecondition);
    assert_rejected(
        auth.auth_enable(AuthEnableRequest {}).await,
        not_met,
        "root user does not exist",
    );
    assert_rejected(
        auth.authenticate(AuthenticateRequest::default()).await,
        not_met,
        "authentication is not enabled",
    );
    let user = AuthUserAddRequest::default();
    assert_rejected(auth.user_add(user).await, wrong, "user name is empty");
    let role = AuthRoleAddRequest::default();
    assert_rejected(auth.role_add(role).await, wrong, "role name is empty");
    // This request crashes etcd 3.4.
    let grant = AuthRoleGrantPermissionRequest::default();
    let response = auth.role_grant_permission(grant).await;
    assert_rejected(response, wrong, "permission not given");
    eventually("it serves", || get(node.client(), "/readyz").0 == 200);
}
