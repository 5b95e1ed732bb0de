//! Tests of the native API on a single server, with real sockets and a real disk.

use std::{
    io::Write as _,
    net::TcpStream,
    time::{Duration, Instant},
};

use crate::harness::{Client, Node, TIMEOUT, acquire, alone, eventually, exchange, get, reason};
use bytes::Bytes;
use conclave_proto::v1::{self, LossReason, session_event::Event};
use conclave_server::{
    net::BindError,
    options::{Options, OptionsError},
    server::{Server, ServerError},
    storage::StorageError,
};
use conclave_testkit::Scratch;
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};

async fn list(client: &Client, name: &str) -> Vec<v1::LockInfo> {
    let request = v1::ListLocksRequest {
        name: name.to_owned(),
        ..Default::default()
    };
    client
        .locks()
        .list(request)
        .await
        .unwrap()
        .into_inner()
        .locks
}

async fn release(client: &Client, name: &str, session_id: i64, token: u64) -> Result<(), Status> {
    let request = v1::ReleaseRequest {
        name: name.to_owned(),
        session_id,
        token,
        ..Default::default()
    };
    client.locks().release(request).await.map(|_| ())
}

async fn check(client: &Client, name: &str, token: u64) -> bool {
    let request = v1::CheckRequest {
        name: name.to_owned(),
        token,
    };
    client
        .locks()
        .check(request)
        .await
        .unwrap()
        .into_inner()
        .held
}

/// A stream of session events.
struct Watch {
    asks: mpsc::Sender<v1::WatchSessionsRequest>,
    events: Streaming<v1::SessionEvent>,
}

impl Watch {
    async fn open(client: &Client) -> Self {
        let (asks, requests) = mpsc::channel(8);
        let events = client
            .sessions()
            .watch(ReceiverStream::new(requests))
            .await
            .unwrap()
            .into_inner();
        Self { asks, events }
    }

    async fn add(&self, session_id: i64) {
        self.asks
            .send(v1::WatchSessionsRequest {
                session_id,
                attachment: 0,
            })
            .await
            .unwrap();
    }

    async fn next(&mut self) -> Result<(i64, Event), Status> {
        let event = timeout(TIMEOUT, self.events.message())
            .await
            .expect("no event came")?;
        let event = event.expect("the stream goes on");
        Ok((event.session_id, event.event.unwrap()))
    }
}

#[tokio::test]
async fn a_lock_is_granted_listed_checked_and_released() {
    let (_node, client) = Node::with_client().await;
    let session = client.open("worker").await;
    let granted = client
        .locks()
        .acquire(acquire("deploy", session, None))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(granted.key, format!("deploy/{session:x}"));
    let header = granted.header.unwrap();
    assert_eq!(header.leader_id, header.member_id);
    assert!(header.revision >= granted.token);

    let locks = list(&client, "").await;
    let holder = locks[0].holder.as_ref().unwrap();
    assert_eq!((locks.len(), locks[0].name.as_str()), (1, "deploy"));
    assert_eq!((holder.session_id, holder.token), (session, granted.token));
    assert_eq!(holder.session_name, "worker");
    assert!(check(&client, "deploy", granted.token).await);

    release(&client, "deploy", session, granted.token)
        .await
        .unwrap();
    assert!(!check(&client, "deploy", granted.token).await);
    assert_eq!(list(&client, "deploy").await, []);
    let stale = release(&client, "deploy", session, granted.token)
        .await
        .unwrap_err();
    assert_eq!(
        (stale.code(), reason(&stale).as_str()),
        (Code::FailedPrecondition, "NOT_HOLDER")
    );
}

#[tokio::test]
async fn waiters_get_the_lock_in_order_and_time_out_as_requested() {
    let (_node, client) = Node::with_client().await;
    let (one, two) = (client.open("one").await, client.open("two").await);
    let first = client.acquire(acquire("l", one, None)).await.unwrap();
    let tried = client
        .acquire(acquire("l", two, Some(0)))
        .await
        .unwrap_err();
    assert_eq!(reason(&tried), "LOCK_HELD");
    let waited = client
        .acquire(acquire("l", two, Some(30)))
        .await
        .unwrap_err();
    assert_eq!(
        (waited.code(), reason(&waited).as_str()),
        (Code::DeadlineExceeded, "WAIT_TIMED_OUT")
    );

    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.acquire(acquire("l", two, None)).await }
    });
    while list(&client, "l").await[0].waiters.is_empty() {
        tokio::task::yield_now().await;
    }
    assert!(!waiting.is_finished());
    release(&client, "l", one, first).await.unwrap();
    let second = timeout(TIMEOUT, waiting).await.unwrap().unwrap().unwrap();
    assert!(second > first);
}

#[tokio::test]
async fn a_call_with_a_request_id_can_be_retried_and_cancelled() {
    let (_node, client) = Node::with_client().await;
    let session = client.open("").await;
    let with_id = |request| v1::AcquireRequest {
        number: number(request),
        ..acquire("l", session, None)
    };
    let token = client.acquire(with_id(1)).await.unwrap();
    assert_eq!(client.acquire(with_id(1)).await.unwrap(), token);
    let again = client.acquire(with_id(2)).await.unwrap_err();
    assert_eq!(
        (again.code(), reason(&again).as_str()),
        (Code::AlreadyExists, "ALREADY_CONTENDING")
    );

    let name = "l".to_owned();
    let cancel = v1::CancelRequest {
        name,
        session_id: session,
        owner: String::new(),
        request: 1,
        attachment: 0,
    };
    client.locks().cancel(cancel).await.unwrap();
    assert!(!check(&client, "l", token).await);
    assert_eq!(client.acquire(with_id(1)).await.unwrap(), token);
    let mut after = with_id(4);
    after.number.as_mut().unwrap().acknowledged = 3;
    let second = client.acquire(after).await.unwrap();
    for request in [1, 3] {
        let stale = client.acquire(with_id(request)).await.unwrap_err();
        assert_eq!(reason(&stale), "STALE_REQUEST");
    }
    let release = |request| v1::ReleaseRequest {
        name: "l".to_owned(),
        session_id: session,
        token: second,
        number: number(request),
        ..v1::ReleaseRequest::default()
    };
    for _ in 0..2 {
        client.locks().release(release(5)).await.unwrap();
    }
    let other = client.locks().release(release(4)).await.unwrap_err();
    assert_eq!(reason(&other), "INVALID_ARGUMENT");
}

#[tokio::test]
async fn opening_a_session_twice_with_one_secret_returns_the_same_session() {
    let (_node, client) = Node::with_client().await;
    let mut sessions = client.sessions();
    let opened = open_secret(&client, &[1; 16]).await;
    let session = opened.session_id;
    let again = open_secret(&client, &[1; 16]).await;
    assert_eq!(again.session_id, session);
    let invalid = sessions.open(open_with(&[1; 15])).await.unwrap_err();
    assert_eq!(reason(&invalid), "INVALID_ARGUMENT");
}

async fn open_secret(client: &Client, secret: &'static [u8]) -> v1::OpenSessionResponse {
    let opened = client.sessions().open(open_with(secret)).await;
    opened.unwrap().into_inner()
}

fn open_with(secret: &'static [u8]) -> v1::OpenSessionRequest {
    v1::OpenSessionRequest {
        secret: Bytes::from_static(secret),
        ..v1::OpenSessionRequest::default()
    }
}

#[tokio::test]
async fn a_restarted_client_takes_over_its_session_and_the_old_process_is_fenced() {
    let (_node, client) = Node::with_client().await;
    let mut sessions = client.sessions();
    let opened = open_secret(&client, &[1; 16]).await;
    let session = opened.session_id;
    let token = client.acquire(acquire("l", session, None)).await.unwrap();

    let other = client.open("").await;
    client.acquire(acquire("m", other, None)).await.unwrap();
    let waiting = |request: u64| {
        let client = client.clone();
        let owner = request.to_string();
        tokio::spawn(async move {
            client
                .acquire(v1::AcquireRequest {
                    number: number(request),
                    owner,
                    ..acquire("m", session, None)
                })
                .await
        })
    };
    let (wanted, unwanted) = (waiting(1), waiting(2));
    while list(&client, "m").await[0].waiters.len() < 2 {
        tokio::task::yield_now().await;
    }
    let mut watch = Watch::open(&client).await;
    watch.add(session).await;
    let (_, Event::Attached(attached)) = watch.next().await.unwrap() else {
        panic!("attached")
    };
    assert_eq!((attached.grants.len(), attached.places.len()), (1, 2));

    for (request, expected) in [
        (attach(session, &[2; 16], 1), "WRONG_SECRET"),
        (attach(session, &[1; 16], 9), "ATTACHMENT_CHANGED"),
    ] {
        let rejected = sessions.attach(request).await.unwrap_err();
        assert_eq!(reason(&rejected), expected);
    }
    let present = sessions.attach(attach(session, &[1; 16], 0)).await.unwrap();
    assert_eq!(present.into_inner().attachment, 1);
    for _ in 0..2 {
        let attached = sessions.attach(attach(session, &[1; 16], 1)).await.unwrap();
        let attached = attached.into_inner();
        assert_eq!((attached.attachment, attached.last_request), (2, 2));
        assert_eq!(attached.grants[0].token, token);
        let places: Vec<_> = attached.places.iter().map(|place| place.request).collect();
        assert_eq!(places, [1]);
    }
    let unwanted = unwanted.await.unwrap().unwrap_err();
    assert_eq!(reason(&unwanted), "CANCELLED");
    assert!(!wanted.is_finished());
    let (_, Event::Ended(ended)) = watch.next().await.unwrap() else {
        panic!("ended")
    };
    assert_eq!(
        (ended.reason(), ended.attachment),
        (LossReason::Superseded, 2)
    );
    only_the_second_attachment_is_served(&client, session).await;
    let ended = wanted.await.unwrap().unwrap_err();
    assert_eq!(reason(&ended), "SESSION_CLOSED");
}

fn attach(session: i64, secret: &'static [u8], replaces: u64) -> v1::AttachSessionRequest {
    v1::AttachSessionRequest {
        session_id: session,
        secret: Bytes::from_static(secret),
        replaces,
        nonce: 7,
        wanted: vec![1],
    }
}

/// Checks that renew, acquire and close are rejected for an older attachment.
async fn only_the_second_attachment_is_served(client: &Client, session: i64) {
    let mut sessions = client.sessions();
    let renew = |attachment| v1::RenewSessionRequest {
        session_id: session,
        attachment,
    };
    let fenced = sessions.renew(renew(1)).await.unwrap_err();
    assert_eq!(reason(&fenced), "SESSION_SUPERSEDED");
    sessions.renew(renew(2)).await.unwrap();
    let fenced = client
        .acquire(acquire("n", session, None))
        .await
        .unwrap_err();
    assert_eq!(reason(&fenced), "SESSION_SUPERSEDED");
    let close = |attachment| v1::CloseSessionRequest {
        session_id: session,
        attachment,
    };
    let fenced = sessions.close(close(1)).await.unwrap_err();
    assert_eq!(reason(&fenced), "SESSION_SUPERSEDED");
    sessions.close(close(2)).await.unwrap();
}

fn number(request: u64) -> Option<v1::RequestNumber> {
    Some(v1::RequestNumber {
        request,
        ..v1::RequestNumber::default()
    })
}

#[tokio::test]
async fn a_dropped_call_without_a_request_id_leaves_the_queue() {
    let (_node, client) = Node::with_client().await;
    let (one, two) = (client.open("").await, client.open("").await);
    let token = client.acquire(acquire("l", one, None)).await.unwrap();
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.acquire(acquire("l", two, None)).await }
    });
    while list(&client, "l").await[0].waiters.is_empty() {
        tokio::task::yield_now().await;
    }
    waiting.abort();
    while !list(&client, "l").await[0].waiters.is_empty() {
        tokio::task::yield_now().await;
    }
    release(&client, "l", one, token).await.unwrap();
    assert_eq!(list(&client, "l").await, []);
}

#[tokio::test]
async fn a_session_watch_reports_grants_losses_and_the_end_of_the_session() {
    let (_node, client) = Node::with_client().await;
    let session = client.open("").await;
    let token = client.acquire(acquire("l", session, None)).await.unwrap();
    let mut watch = Watch::open(&client).await;
    watch.add(session).await;
    let (reported, Event::Attached(attached)) = watch.next().await.unwrap() else {
        panic!("attached")
    };
    assert_eq!(
        (reported, attached.grants.len(), attached.grants[0].token),
        (session, 1, token)
    );

    let name = "l".to_owned();
    let force = v1::ForceReleaseRequest {
        name,
        reason: "stuck".to_owned(),
        ..Default::default()
    };
    let forced = client
        .locks()
        .force_release(force)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(forced.released.unwrap().token, token);
    let (_, Event::GrantLost(lost)) = watch.next().await.unwrap() else {
        panic!("lost")
    };
    assert_eq!(
        (lost.reason(), lost.detail.as_str()),
        (LossReason::Forced, "stuck")
    );
    assert_eq!(lost.grant.unwrap().token, token);
    let stale = release(&client, "l", session, token).await.unwrap_err();
    assert!(stale.message().contains("stuck"), "{stale}");

    let mut late = Watch::open(&client).await;
    late.add(session).await;
    let (_, Event::Attached(attached)) = late.next().await.unwrap() else {
        panic!("attached")
    };
    assert_eq!(
        (attached.grants.len(), attached.forced[0].detail.as_str()),
        (0, "stuck")
    );

    client
        .sessions()
        .close(v1::CloseSessionRequest {
            session_id: session,
            attachment: 0,
        })
        .await
        .unwrap();
    for watch in [&mut watch, &mut late] {
        let (_, Event::Ended(ended)) = watch.next().await.unwrap() else {
            panic!("ended")
        };
        assert_eq!(ended.reason(), LossReason::SessionClosed);
    }
    let renewed = client
        .sessions()
        .renew(v1::RenewSessionRequest {
            session_id: session,
            attachment: 0,
        })
        .await;
    assert_eq!(reason(&renewed.unwrap_err()), "SESSION_CLOSED");
}

#[tokio::test]
async fn watching_an_ended_session_leaves_no_watch_behind() {
    let (node, client) = Node::with_client().await;
    let session = client.open("").await;
    let mut watch = Watch::open(&client).await;
    watch.add(session).await;
    let watched = || get(node.client(), "/metrics").1;
    let (_, Event::Attached(_)) = watch.next().await.unwrap() else {
        panic!("attached")
    };
    assert!(watched().contains("\nconclave_watched_sessions 1\n"));
    watch.add(session + 1).await;
    let (_, Event::Ended(_)) = watch.next().await.unwrap() else {
        panic!("ended")
    };
    assert!(watched().contains("\nconclave_watched_sessions 1\n"));
}

#[tokio::test]
async fn only_sessions_that_are_not_renewed_expire() {
    let (_node, client) = Node::with_client().await;
    let open = v1::OpenSessionRequest {
        ttl_ms: 500,
        ..Default::default()
    };
    let kept = client
        .sessions()
        .open(open.clone())
        .await
        .unwrap()
        .into_inner()
        .session_id;
    let left = client
        .sessions()
        .open(open)
        .await
        .unwrap()
        .into_inner()
        .session_id;
    let mut watch = Watch::open(&client).await;
    watch.add(left).await;
    let renewing = tokio::spawn({
        let mut sessions = client.sessions();
        async move {
            loop {
                sessions
                    .renew(v1::RenewSessionRequest {
                        session_id: kept,
                        attachment: 0,
                    })
                    .await
                    .unwrap();
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    });
    loop {
        if let (_, Event::Ended(ended)) = watch.next().await.unwrap() {
            assert_eq!(ended.reason(), LossReason::SessionExpired);
            break;
        }
    }
    assert!(!renewing.is_finished());
    let listed = client
        .sessions()
        .list(v1::ListSessionsRequest::default())
        .await
        .unwrap()
        .into_inner();
    let ids: Vec<i64> = listed
        .sessions
        .iter()
        .map(|session| session.session_id)
        .collect();
    assert_eq!(ids, [kept]);
    renewing.abort();
}

#[tokio::test]
async fn sessions_are_listed_in_pages() {
    let (_node, client) = Node::with_client().await;
    let mut opened = Vec::new();
    for _ in 0..5 {
        opened.push(client.open("").await);
    }
    opened.sort_unstable();
    let mut listed = Vec::new();
    for (number, more) in [(2, true), (2, true), (1, false)] {
        let request = v1::ListSessionsRequest {
            limit: 2,
            after: listed.last().copied().unwrap_or(0),
        };
        let page = client.sessions().list(request).await.unwrap().into_inner();
        assert_eq!((page.sessions.len(), page.more), (number, more));
        listed.extend(page.sessions.iter().map(|session| session.session_id));
    }
    assert_eq!(listed, opened);
}

#[tokio::test]
async fn invalid_requests_are_rejected_with_their_reason() {
    let (_node, client) = Node::with_client().await;
    let session = client.open("").await;
    let long = "x".repeat(1_025);
    let with_id = v1::AcquireRequest {
        number: number(1 << 63),
        ..acquire("l", session, None)
    };
    let owner = v1::AcquireRequest {
        owner: "x".repeat(257),
        ..acquire("l", session, None)
    };
    for (request, expected) in [
        (acquire("", session, None), "INVALID_NAME"),
        (acquire(&long, session, None), "INVALID_NAME"),
        (acquire("_conclave/x", session, None), "INVALID_NAME"),
        (acquire("l", 0, None), "SESSION_NOT_FOUND"),
        (acquire("l", -5, None), "SESSION_NOT_FOUND"),
        (acquire("l", 12345, None), "SESSION_NOT_FOUND"),
        (owner, "INVALID_OWNER"),
        (with_id, "INVALID_ARGUMENT"),
    ] {
        let shown = format!("{request:?}");
        assert_eq!(
            reason(&client.acquire(request).await.unwrap_err()),
            expected,
            "{shown}"
        );
    }
    for ttl_ms in [1, 499, 86_400_001, u64::MAX] {
        let open = v1::OpenSessionRequest {
            ttl_ms,
            ..Default::default()
        };
        assert_eq!(
            reason(&client.sessions().open(open).await.unwrap_err()),
            "INVALID_TTL"
        );
    }
    let force = v1::ForceReleaseRequest {
        name: "l".to_owned(),
        ..Default::default()
    };
    assert_eq!(
        reason(
            &client
                .locks()
                .force_release(force.clone())
                .await
                .unwrap_err()
        ),
        "INVALID_REASON"
    );
    let force = v1::ForceReleaseRequest {
        reason: "why".to_owned(),
        ..force
    };
    assert_eq!(
        reason(&client.locks().force_release(force).await.unwrap_err()),
        "NOT_HELD"
    );
    let huge = acquire(&"x".repeat(4 << 20), session, None);
    assert_eq!(
        client.acquire(huge).await.unwrap_err().code(),
        Code::OutOfRange
    );
    client.acquire(acquire("l", session, None)).await.unwrap();
}

#[tokio::test]
async fn the_server_still_works_after_garbage_on_both_ports() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let zeros = vec![0; 100_000];
    let noise: Vec<u8> = (0..100_000_u32)
        .map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect();
    let framed = [&preface[..], &noise].concat();
    for address in [node.client(), node.addresses.peers[0]] {
        for bytes in [
            &zeros[..],
            &noise,
            &framed,
            b"GET / HTTP/1.1\r\n\r\n",
            b"\x16\x03\x01\x02\x00",
        ] {
            tokio::task::spawn_blocking({
                let bytes = bytes.to_vec();
                move || exchange(address, &bytes)
            })
            .await
            .unwrap();
        }
    }
    let client = node.connect().await;
    let session = client.open("").await;
    client.acquire(acquire("l", session, None)).await.unwrap();
}

#[test]
fn health_version_and_metrics_are_served_over_http_1() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    for address in [node.client(), node.addresses.metrics[0]] {
        assert_eq!(
            get(address, "/health"),
            (200, r#"{"health":"true","reason":""}"#.to_owned())
        );
        let head = exchange(
            address,
            b"GET /health HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
        );
        let head = String::from_utf8_lossy(&head).to_lowercase();
        assert!(head.contains("\r\ncontent-type: text/plain"), "{head}");
        let version = get(address, "/version").1;
        assert!(version.contains(env!("CARGO_PKG_VERSION")));
        assert!(version.contains(r#""etcdserver":"3.7.0""#));
        let (status, metrics) = get(address, "/metrics");
        assert_eq!(status, 200);
        assert!(metrics.contains("\nconclave_is_leader 1\n"), "{metrics}");
        assert_eq!(get(address, "/nothing").0, 404);
        let rebound = b"GET /metrics HTTP/1.1\r\nhost: a.example\r\nconnection: close\r\n\r\n";
        assert!(exchange(address, rebound).starts_with(b"HTTP/1.1 421"));
    }
}

#[test]
fn livez_and_readyz_run_the_checks_of_etcd() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let ask = |path| get(node.client(), path);
    let ok = |body: &str| (200, body.to_owned());
    for path in [
        "/livez",
        "/livez/serializable_read",
        "/readyz",
        "/readyz/data_corruption",
        "/readyz/serializable_read",
        "/readyz/linearizable_read",
        "/readyz/non_learner",
        "/readyz?exclude=linearizable_read&exclude=unknown",
    ] {
        assert_eq!(ask(path), ok("ok\n"), "{path}");
    }
    let read = "[+]serializable_read ok\n";
    assert_eq!(ask("/livez?verbose"), ok(&format!("{read}ok\n")));
    let all =
        format!("[+]data_corruption ok\n{read}[+]linearizable_read ok\n[+]non_learner ok\nok\n");
    assert_eq!(ask("/readyz?verbose=true"), ok(&all));
    let some = "/readyz?exclude=data_corruption&verbose&exclude=non_learner";
    assert_eq!(
        ask(some),
        ok(&format!("{read}[+]linearizable_read ok\nok\n"))
    );
    assert_eq!(ask("/livez/linearizable_read").0, 404);
}

#[tokio::test]
async fn health_watches_report_each_change_once_and_unknown_services() {
    let (node, client) = Node::with_client().await;
    let mut health = HealthClient::new(client.channel.clone());
    let of = |service: &str| HealthCheckRequest {
        service: service.to_owned(),
    };
    let checked = health.check(of("no.Such")).await.unwrap_err();
    assert_eq!(checked.code(), Code::NotFound);
    let mut unknown = health.watch(of("no.Such")).await.unwrap().into_inner();
    let reported = unknown.message().await.unwrap().unwrap();
    assert_eq!(reported.status(), ServingStatus::ServiceUnknown);

    for service in ["conclave.v1.Queue", "conclave.v1.Oracle", "etcdserverpb.KV"] {
        let checked = health.check(of(service)).await.unwrap().into_inner();
        assert_eq!(checked.status(), ServingStatus::Serving, "{service}");
    }
    let mut watch = health.watch(of("")).await.unwrap().into_inner();
    let mut reported = Vec::new();
    let changes = async {
        while let Some(change) = watch.message().await.unwrap() {
            reported.push(change.status());
            if reported.ends_with(&[ServingStatus::Serving]) {
                // Let the server run a few more health checks.
                tokio::time::sleep(Duration::from_millis(2_500)).await;
                node.request_stop();
            }
        }
    };
    timeout(TIMEOUT, changes).await.expect("the stream ends");
    // Ignore statuses from before the server was ready.
    reported.retain({
        let mut has_served = false;
        move |status| {
            has_served |= *status == ServingStatus::Serving;
            has_served
        }
    });
    assert_eq!(
        reported,
        [ServingStatus::Serving, ServingStatus::NotServing]
    );
    assert!(unknown.message().await.unwrap().is_none());
}

#[tokio::test]
async fn grpc_health_and_reflection_are_served() {
    let (_node, client) = Node::with_client().await;
    let service = "conclave.v1.Lock".to_owned();
    let mut health = HealthClient::new(client.channel.clone());
    let mut watch = health
        .watch(HealthCheckRequest { service })
        .await
        .unwrap()
        .into_inner();
    while watch.message().await.unwrap().unwrap().status() as i32 != 1 {}

    let mut reflection = ServerReflectionClient::new(client.channel.clone());
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let responses = reflection
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap();
    let response = responses.into_inner().message().await.unwrap().unwrap();
    let Some(MessageResponse::ListServicesResponse(services)) = response.message_response else {
        panic!("a list of services");
    };
    let names: Vec<String> = services
        .service
        .into_iter()
        .map(|service| service.name)
        .collect();
    for name in [
        "conclave.v1.Session",
        "conclave.v1.Lock",
        "conclave.v1.Cluster",
    ] {
        assert!(names.contains(&name.to_owned()), "{names:?}");
    }
    assert!(
        names.iter().all(|name| !name.contains("internal")),
        "{names:?}"
    );
}

#[tokio::test]
async fn a_granted_lock_survives_a_restart() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let client = node.connect().await;
    let session = client.open("worker").await;
    let token = client.acquire(acquire("l", session, None)).await.unwrap();
    node.stop().unwrap();

    let node = Node::alone(&directory);
    let client = node.connect().await;
    assert!(check(&client, "l", token).await);
    let status = client
        .cluster()
        .status(v1::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (status.role.as_str(), status.sessions, status.keys),
        ("leader", 1, 1)
    );
    assert_eq!(status.members.len(), 1);
    assert!(status.log_bytes > 0);
}

#[tokio::test]
async fn a_restart_uses_the_newest_intact_checkpoint() {
    let directory = Scratch::new("server");
    let options = Options {
        snapshot_count: 5,
        ..alone(&directory)
    };
    let start = || {
        let node = Node::start(&options).unwrap();
        node.await_ready();
        node
    };
    let node = start();
    let client = node.connect().await;
    let session = client.open("worker").await;
    let token = client.acquire(acquire("l", session, None)).await.unwrap();
    let checkpoints = directory.join("alone/checkpoints");
    let stored = || {
        let mut stored: Vec<_> = std::fs::read_dir(&checkpoints)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        stored.sort();
        stored
    };
    let deadline = Instant::now() + TIMEOUT;
    while stored().len() < 2 {
        assert!(Instant::now() < deadline, "no checkpoints: {:?}", stored());
        let other = client.acquire(acquire("m", session, None)).await.unwrap();
        release(&client, "m", session, other).await.unwrap();
    }
    node.stop().unwrap();

    // First corrupt the newest checkpoint, then delete all of them. The log is still complete.
    let newest = stored().pop().unwrap();
    std::fs::remove_dir_all(newest.join("keyspaces")).unwrap();
    for _ in 0..2 {
        let node = start();
        let client = node.connect().await;
        assert!(check(&client, "l", token).await);
        node.stop().unwrap();
        std::fs::remove_dir_all(&checkpoints).unwrap();
    }
}

#[tokio::test]
async fn a_stopping_server_responds_to_waiters() {
    let (node, client) = Node::with_client().await;
    let (one, two) = (client.open("").await, client.open("").await);
    client.acquire(acquire("l", one, None)).await.unwrap();
    let mut watch = Watch::open(&client).await;
    watch.add(one).await;
    watch.next().await.unwrap();
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.acquire(acquire("l", two, None)).await }
    });
    while list(&client, "l").await[0].waiters.is_empty() {
        tokio::task::yield_now().await;
    }
    node.request_stop();
    let rejected = timeout(TIMEOUT, waiting)
        .await
        .unwrap()
        .unwrap()
        .unwrap_err();
    assert_eq!(
        (rejected.code(), reason(&rejected).as_str()),
        (Code::Unavailable, "OUTCOME_UNKNOWN")
    );
    let ended = watch.next().await.unwrap_err();
    assert_eq!(reason(&ended), "SHUTTING_DOWN");
    node.stop().unwrap();
}

#[test]
fn a_server_that_is_stopped_immediately_releases_its_data_directory() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    // An open request keeps the graceful shutdown waiting.
    let mut open = TcpStream::connect(node.client()).unwrap();
    open.write_all(b"GET /readyz HTTP/1.1\r\n").unwrap();
    node.request_stop();
    node.stop().unwrap();
    eventually("a second start", || Node::start(&alone(&directory)).is_ok());
}

#[test]
fn a_server_that_is_dropped_releases_its_data_directory() {
    let directory = Scratch::new("server");
    drop(Server::start(&alone(&directory)).unwrap());
    eventually("a second start", || Node::start(&alone(&directory)).is_ok());
}

#[test]
fn each_startup_failure_has_its_own_error() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let start = |options: &Options| Node::start(options).map(|_| ()).unwrap_err();
    let elsewhere = Scratch::new("server");
    let taken = Options {
        listen_client_urls: vec![format!("http://{}", node.client())],
        ..alone(&elsewhere)
    };
    assert!(matches!(
        start(&taken),
        ServerError::Bind(BindError::InUse { .. })
    ));
    let in_use = start(&alone(&directory));
    assert!(
        matches!(in_use, ServerError::Storage(StorageError::InUse { .. })),
        "{in_use}"
    );
    node.stop().unwrap();

    let nobody = Options {
        name: "nobody".to_owned(),
        ..taken
    };
    let nobody = Options {
        initial_cluster: vec!["a=http://h:1".to_owned()],
        ..nobody
    };
    assert!(matches!(
        start(&nobody),
        ServerError::Options(OptionsError::NotInCluster { .. })
    ));
    eventually("the directory is free", || {
        Node::start(&alone(&directory)).is_ok()
    });
}

#[tokio::test]
async fn compacting_the_same_revision_twice_is_rejected() {
    let (_node, client) = Node::with_client().await;
    let session = client.open("s").await;
    let token = client.acquire(acquire("l", session, None)).await.unwrap();
    let compact = async |revision| {
        let request = v1::CompactRequest { revision };
        client.cluster().compact(request).await
    };
    let future = compact(token + 1).await.unwrap_err();
    assert_eq!(reason(&future), "REVISION_FUTURE");
    compact(token).await.unwrap();
    let again = compact(token).await.unwrap_err();
    assert_eq!(reason(&again), "REVISION_COMPACTED");
    assert!(check(&client, "l", token).await);
    let status = client.cluster().status(v1::StatusRequest {}).await;
    assert_eq!(status.unwrap().into_inner().compacted_revision, token);
}

#[tokio::test]
async fn above_the_quota_locks_go_on_and_the_alarm_stays_until_it_is_cleared() {
    let directory = Scratch::new("server");
    let node = Node::start(&Options {
        quota_backend_bytes: 2_000,
        ..alone(&directory)
    })
    .unwrap();
    let client = node.connect().await;
    let first = client.open("first").await;
    let token = client.acquire(acquire("l", first, None)).await.unwrap();
    let others = [client.open("second").await, client.open("third").await];
    let alarmed = || {
        get(node.client(), "/metrics")
            .1
            .contains("conclave_alarm_nospace 1")
    };
    eventually("the alarm", alarmed);
    let during = client.acquire(acquire("m", first, None)).await.unwrap();
    release(&client, "m", first, during).await.unwrap();
    release(&client, "l", first, token).await.unwrap();
    for session_id in others {
        let request = v1::CloseSessionRequest {
            session_id,
            attachment: 0,
        };
        client.sessions().close(request).await.unwrap();
    }
    let status = client.cluster().status(v1::StatusRequest {}).await;
    assert_eq!(status.unwrap().into_inner().alarms, ["NOSPACE"]);
    client.cluster().disarm(v1::DisarmRequest {}).await.unwrap();
    assert!(!alarmed());
}

#[tokio::test]
async fn a_request_id_of_another_acquire_is_rejected() {
    let (_node, client) = Node::with_client().await;
    let session = client.open("a").await;
    for (request, party) in [(1, ""), (2, "outer")] {
        let of = |name: &str| v1::AcquireRequest {
            number: Some(v1::RequestNumber {
                request,
                ..Default::default()
            }),
            party: party.to_owned(),
            ..acquire(&format!("{name}{request}"), session, None)
        };
        let token = client.acquire(of("one")).await.unwrap();
        assert_eq!(client.acquire(of("one")).await.unwrap(), token);
        let rejected = client.acquire(of("other")).await.unwrap_err();
        assert_eq!(rejected.code(), Code::InvalidArgument);
    }
}
