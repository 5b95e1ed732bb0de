//! Tests what a member does between its start and the end of its replay.

use std::time::{Duration, UNIX_EPOCH};

use conclave_client::{Access, KeyRange, Put, Resource};
use conclave_harness::Cluster;
use conclave_proto::etcd::etcdserverpb::{
    AuthenticateRequest, HashKvRequest, RangeRequest, SnapshotRequest, StatusRequest,
    WatchCreateRequest, WatchRequest, auth_client::AuthClient, kv_client::KvClient,
    maintenance_client::MaintenanceClient, watch_client::WatchClient, watch_request::RequestUnion,
};
use conclave_testkit::{TIMEOUT, eventually, ready};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::sleep;
use tonic::{Code, Request, Status, transport::Channel};

const FLAGS: &[&str] = &["--bcrypt-cost", "4"];

fn channel(cluster: &Cluster, node: usize) -> Channel {
    let url = format!("http://{}", cluster.endpoints()[node]);
    Channel::from_shared(url).unwrap().connect_lazy()
}

/// A request with one header, unless its value is empty.
fn with<T>(message: T, (name, value): (&'static str, &str)) -> Request<T> {
    let mut request = Request::new(message);
    if !value.is_empty() {
        request.metadata_mut().insert(name, value.parse().unwrap());
    }
    request
}

async fn read_secret(channel: Channel, token: &str) -> Result<(), Status> {
    let range = RangeRequest {
        key: "secret".into(),
        serializable: true,
        ..RangeRequest::default()
    };
    let mut kv = KvClient::new(channel);
    kv.range(with(range, ("token", token))).await.map(drop)
}

/// Opens a watch on the secret. Returns whether it was created.
async fn watch(channel: Channel, header: (&'static str, &str)) -> Result<bool, Status> {
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "secret".into(),
            ..WatchCreateRequest::default()
        })),
    };
    let requests = with(tokio_stream::once(create), header);
    let mut responses = WatchClient::new(channel).watch(requests).await?;
    let first = responses.get_mut().message().await?;
    Ok(first.is_some_and(|it| !it.canceled))
}

/// Stores a secret that `ann` may read, then enough entries for a long replay. Enables
/// authentication, and revokes her role. Returns the tokens of `root` and `ann`.
async fn with_revoked_user(cluster: &Cluster) -> [String; 2] {
    let (kv, users) = (cluster.client().kv(), cluster.client().users());
    kv.put(Put::new("secret", "hunter2")).await.unwrap();
    for name in ["root", "ann"] {
        users.add(name, Some("pw")).await.unwrap();
        users.add_role(name).await.unwrap();
        users.grant(name, name).await.unwrap();
    }
    let keys = Resource::keys(KeyRange::prefix("secret"));
    users.permit("ann", Access::Read, &keys).await.unwrap();
    for _ in 0..40 {
        kv.put(Put::new("filler", vec![0; 1 << 20])).await.unwrap();
    }
    users.enable().await.unwrap();
    let login = async |name: &str| {
        let (name, password) = (name.to_owned(), "pw".to_owned());
        let mut auth = AuthClient::new(channel(cluster, 0));
        let response = auth.authenticate(AuthenticateRequest { name, password });
        response.await.unwrap().into_inner().token
    };
    let tokens = [login("root").await, login("ann").await];
    read_secret(channel(cluster, 0), &tokens[1]).await.unwrap();
    let revoked = cluster.run("user revoke ann ann --user root:pw".split(' '));
    assert_eq!(revoked.await.code, 0);
    eventually("the member has revoked the role", || async {
        read_secret(channel(cluster, 0), &tokens[1]).await.err()
    })
    .await;
    tokens
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn the_first_member_to_return_keeps_its_secrets() {
    let mut cluster = Cluster::start_with("restart-users", 3, FLAGS);
    let [root, ann] = with_revoked_user(&cluster).await;
    (0..3).for_each(|node| cluster.kill(node));
    cluster.spawn(0);
    let member = || channel(&cluster, 0);
    eventually("the end of the replay", || async {
        let mut maintenance = MaintenanceClient::new(member());
        let (anonymous, revoked, watched, status, allowed) = tokio::join!(
            read_secret(member(), ""),
            read_secret(member(), &ann),
            watch(member(), ("token", &ann)),
            maintenance.status(StatusRequest {}),
            read_secret(member(), &root),
        );
        assert!(anonymous.is_err() && revoked.is_err() && status.is_err());
        assert!(!watched.unwrap_or(false));
        let is_denied = |error: &Status| error.code() != Code::Unavailable;
        assert!(!allowed.as_ref().is_err_and(is_denied), "{allowed:?}");
        allowed.ok()
    })
    .await;
    for (token, is_allowed) in [("", false), (&ann, false), (&root, true)] {
        let mut request = with(SnapshotRequest {}, ("token", token));
        let stale = conclave_proto::ALLOW_STALE_HEADER;
        request
            .metadata_mut()
            .insert(stale, "true".parse().unwrap());
        let mut maintenance = MaintenanceClient::new(member());
        let first = async {
            maintenance
                .snapshot(request)
                .await?
                .get_mut()
                .message()
                .await
        };
        assert_eq!(first.await.is_ok(), is_allowed);
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_cleared_alarm_stays_cleared_after_a_restart() {
    let mut cluster = Cluster::start_with("restart-alarm", 1, &["--quota-backend-bytes=16777216"]);
    let kv = cluster.client().kv();
    while kv.put(Put::new("key", vec![0; 1 << 20])).await.is_ok() {
        let key = format!("big/{}", kv.get("key").await.unwrap().revision);
        kv.put(Put::new(key, vec![0; 1 << 20])).await.ok();
    }
    for line in ["kv del --prefix big/", "compact", "disarm"] {
        assert_eq!(cluster.run(line.split(' ')).await.code, 0, "{line}");
    }
    for _ in 0..3 {
        assert_eq!(cluster.stop(0).await, 0);
        cluster.spawn(0);
        ready(cluster.ports(0).0).await;
        cluster.client().kv().put(Put::new("k", "v")).await.unwrap();
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_watch_that_requires_a_leader_survives_a_rolling_restart() {
    let mut cluster = Cluster::ready("restart-watch", 3).await;
    for node in 0..3 {
        assert_eq!(cluster.stop(node).await, 0);
        cluster.spawn(node);
        let open = async {
            // Without a pause, to arrive before the leader's first heartbeat.
            while let Err(error) = watch(channel(&cluster, node), ("hasleader", "true")).await {
                assert_ne!(error.message(), "etcdserver: no leader");
            }
        };
        let opened = tokio::time::timeout(TIMEOUT, open);
        opened.await.unwrap();
        ready(cluster.ports(node).0).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn the_first_entries_after_an_outage_have_the_present_time() {
    let mut cluster = Cluster::ready("restart-time", 3).await;
    let create = async |cluster: &Cluster, queue: &str| {
        let created = cluster.run(["queue", "create", queue, "--attempts", "3"]);
        assert_eq!(created.await.code, 0);
    };
    create(&cluster, "before").await;
    (0..3).for_each(|node| cluster.kill(node));
    sleep(Duration::from_secs(3)).await;
    let restarted_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
    (0..3).for_each(|node| cluster.spawn(node));
    let names = Vec::from_iter((0..8).map(|number| format!("after-{number}")));
    join_all(names.iter().map(|name| create(&cluster, name))).await;
    let history = cluster.run(["history", "-o", "json"]).await.json();
    let events = history["events"].as_array().unwrap().iter();
    let mut after = events.filter(|it| it["name"] != "before").peekable();
    assert!(after.peek().is_some());
    // The replayed time would be at least three seconds early.
    let is_present = |it: &Value| u128::from(it["time_ms"].as_u64().unwrap()) > restarted_ms - 500;
    assert!(after.all(is_present), "{restarted_ms}: {history}");
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_member_that_finds_a_leader_late_reveals_nothing_while_it_catches_up() {
    let mut cluster = Cluster::start_with("restart-late", 3, FLAGS);
    ready(cluster.ports(2).0).await;
    assert_eq!(cluster.stop(2).await, 0);
    with_revoked_user(&cluster).await;
    (0..2).for_each(|node| cluster.kill(node));
    cluster.spawn(2);
    let member = MaintenanceClient::new(channel(&cluster, 2));
    let hashed = async || {
        let hash = member.clone().hash_kv(HashKvRequest::default()).await;
        hash.map(|it| it.into_inner().hash_revision)
    };
    let own = eventually("its old state", || async { hashed().await.ok() }).await;
    (0..2).for_each(|node| cluster.spawn(node));
    eventually("a denial", || async {
        match hashed().await {
            Ok(revision) => assert_eq!(revision, own, "it hashed later keys for nobody"),
            Err(status) if status.code() == Code::InvalidArgument => return Some(()),
            Err(_) => {}
        }
        None
    })
    .await;
}
