//! Tests of the `Channel` service, which multiplexes calls on one stream, against a real server.

use std::{collections::BTreeSet, time::Duration};

use crate::harness::{Client, Node, TIMEOUT, acquire, get, reason};
use conclave_core::limits;
use conclave_proto::{
    etcd::etcdserverpb::{WatchRequest, watch_client::WatchClient},
    v1::{self, call::Request, channel_client::ChannelClient, reply::Outcome},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

pub(crate) struct Stream {
    frames: Option<mpsc::Sender<v1::ClientFrame>>,
    replies: Streaming<v1::ServerFrame>,
    read: Vec<v1::Reply>,
}

impl Stream {
    pub(crate) async fn open(client: &Client) -> Stream {
        let (frames, receiver) = mpsc::channel(1);
        let replies = ChannelClient::new(client.channel.clone())
            .connect(ReceiverStream::new(receiver))
            .await
            .unwrap()
            .into_inner();
        Stream {
            frames: Some(frames),
            replies,
            read: Vec::new(),
        }
    }

    pub(crate) async fn send(&self, calls: impl IntoIterator<Item = (u64, Option<Request>)>) {
        let calls = calls
            .into_iter()
            .map(|(tag, request)| v1::Call { tag, request })
            .collect();
        let frames = self.frames.as_ref().unwrap();
        frames.send(v1::ClientFrame { calls }).await.unwrap();
    }

    /// The next response, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Option<(u64, Outcome)> {
        while self.read.is_empty() {
            // The first response may follow over 100,000 calls that wait.
            let frame = timeout(5 * TIMEOUT, self.replies.message()).await;
            self.read = frame.expect("no answer came").unwrap()?.replies;
            assert!(!self.read.is_empty(), "an empty frame");
        }
        let reply = self.read.remove(0);
        Some((reply.tag, reply.outcome.unwrap()))
    }

    pub(crate) async fn call(&mut self, tag: u64, request: Request) -> Outcome {
        self.send([(tag, Some(request))]).await;
        let (response_tag, outcome) = self.next().await.unwrap();
        assert_eq!(response_tag, tag);
        outcome
    }

    pub(crate) async fn open_session(&mut self) -> i64 {
        let request = v1::OpenSessionRequest {
            ttl_ms: 600_000,
            ..Default::default()
        };
        let Outcome::OpenSession(opened) = self.call(1, Request::OpenSession(request)).await else {
            panic!("not opened");
        };
        opened.session_id
    }
}

fn granted(outcome: Outcome) -> u64 {
    let Outcome::AcquireLock(granted) = outcome else {
        panic!("not granted: {outcome:?}");
    };
    granted.token
}

pub(crate) fn rejection(outcome: Outcome) -> (Code, String) {
    let Outcome::Error(error) = outcome else {
        panic!("not refused: {outcome:?}");
    };
    let code = Code::from(i32::try_from(error.code).unwrap());
    let status = Status::with_details(code, error.message, error.details);
    (code, reason(&status))
}

fn lock(session_id: i64) -> Option<Request> {
    Some(Request::AcquireLock(acquire("l", session_id, None)))
}

fn release(session_id: i64, token: u64) -> v1::ReleaseRequest {
    v1::ReleaseRequest {
        name: "l".to_owned(),
        session_id,
        token,
        ..Default::default()
    }
}

#[tokio::test]
async fn calls_on_one_stream_run_concurrently_and_are_matched_by_tag() {
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let (one, two) = (stream.open_session().await, stream.open_session().await);
    let renewal = v1::RenewSessionRequest {
        session_id: one,
        attachment: 0,
    };
    let renewed = stream.call(5, Request::RenewSession(renewal)).await;
    assert!(matches!(renewed, Outcome::RenewSession(renewed) if renewed.ttl_ms == 600_000));
    let first = granted(stream.call(6, lock(one).unwrap()).await);
    // Both calls are in one frame, and the first has to wait for the second.
    let give_up = Request::ReleaseLock(release(one, first));
    stream.send([(7, lock(two)), (8, Some(give_up))]).await;
    let mut second = None;
    for _ in 0..2 {
        match stream.next().await.unwrap() {
            (7, outcome) => second = Some(granted(outcome)),
            (8, Outcome::ReleaseLock(_)) => {}
            other => panic!("{other:?}"),
        }
    }
    assert!(second.unwrap() > first);
    let closing = v1::CloseSessionRequest {
        session_id: two,
        attachment: 0,
    };
    let closed = stream.call(9, Request::CloseSession(closing)).await;
    assert!(matches!(closed, Outcome::CloseSession(_)));
    node.stop().unwrap();
}

#[tokio::test]
async fn a_rejected_call_reports_the_unary_error_and_keeps_the_stream_open() {
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let session = stream.open_session().await;
    let token = granted(stream.call(2, lock(session).unwrap()).await);
    let stale = stream
        .call(3, Request::ReleaseLock(release(session, token - 1)))
        .await;
    let alone = client.locks().release(release(session, token - 1)).await;
    let alone = alone.unwrap_err();
    assert_eq!(rejection(stale), (alone.code(), reason(&alone)));
    let nameless = Request::AcquireLock(acquire("", session, None));
    let (code, reason) = rejection(stream.call(4, nameless).await);
    assert_eq!(
        (code, reason.as_str()),
        (Code::InvalidArgument, "INVALID_NAME")
    );
    stream.send([(5, None)]).await;
    let (tag, outcome) = stream.next().await.unwrap();
    assert_eq!((tag, rejection(outcome).0), (5, Code::InvalidArgument));
    let given_up = Request::ReleaseLock(release(session, token));
    assert!(matches!(
        stream.call(6, given_up).await,
        Outcome::ReleaseLock(_)
    ));
    node.stop().unwrap();
}

#[tokio::test]
async fn pending_calls_complete_after_the_client_closes_its_request_stream() {
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let (one, two) = (stream.open_session().await, stream.open_session().await);
    let first = granted(stream.call(3, lock(one).unwrap()).await);
    stream.send([(4, lock(two))]).await;
    stream.frames = None;
    client.locks().release(release(one, first)).await.unwrap();
    let (tag, outcome) = stream.next().await.unwrap();
    assert_eq!(tag, 4);
    granted(outcome);
    assert_eq!(stream.next().await, None);
    node.stop().unwrap();
}

#[tokio::test]
async fn a_broken_stream_cancels_calls_without_a_request_id() {
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let (one, two) = (stream.open_session().await, client.open("two").await);
    let first = granted(stream.call(3, lock(one).unwrap()).await);
    let with_id = v1::AcquireRequest {
        number: Some(v1::RequestNumber {
            request: 1,
            ..v1::RequestNumber::default()
        }),
        ..acquire("l", two, None)
    };
    let calls = [
        (4, lock(client.open("three").await)),
        (5, Some(Request::AcquireLock(with_id))),
    ];
    stream.send(calls).await;
    let waiters = async || {
        let request = v1::ListLocksRequest::default();
        let listed = client.locks().list(request).await.unwrap().into_inner();
        let waiters = &listed.locks[0].waiters;
        waiters
            .iter()
            .map(|waiter| waiter.session_id)
            .collect::<Vec<_>>()
    };
    while waiters().await.len() < 2 {
        tokio::task::yield_now().await;
    }
    drop(stream);
    let left = async {
        while waiters().await != [two] {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, left).await.expect("still two wait");
    client.locks().release(release(one, first)).await.unwrap();
    node.stop().unwrap();
}

#[tokio::test]
async fn a_stopping_server_responds_to_pending_calls_and_ends_the_stream() {
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let (one, two) = (stream.open_session().await, stream.open_session().await);
    granted(stream.call(3, lock(one).unwrap()).await);
    stream.send([(4, lock(two))]).await;
    let renewal = v1::RenewSessionRequest {
        session_id: one,
        attachment: 0,
    };
    stream.call(5, Request::RenewSession(renewal)).await;
    node.request_stop();
    let (tag, outcome) = stream.next().await.unwrap();
    let (code, reason) = rejection(outcome);
    assert_eq!(
        (tag, code, reason.as_str()),
        (4, Code::Unavailable, "OUTCOME_UNKNOWN")
    );
    assert_eq!(stream.next().await, None);
    node.stop().unwrap();
}

#[tokio::test]
async fn a_client_that_stops_reading_is_throttled_and_gets_each_response_once() {
    const FRAMES: u64 = 4_000;
    const CALLS: u64 = 256;
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let mut sent = 0;
    let sending = async {
        while sent < FRAMES * CALLS {
            stream
                .send((sent..sent + CALLS).map(|tag| (tag, None)))
                .await;
            sent += CALLS;
        }
    };
    // Long enough that only a full flow-control window can stop the sender.
    let stopped = timeout(Duration::from_secs(5), sending).await;
    assert!(stopped.is_err(), "{sent} calls were taken unread");
    stream.frames = None;
    let mut completed = BTreeSet::new();
    while let Some((tag, outcome)) = stream.next().await {
        assert_eq!(rejection(outcome).0, Code::InvalidArgument);
        assert!(completed.insert(tag), "{tag} was answered twice");
    }
    // The frame that blocked may or may not have been sent.
    let count = completed.len() as u64;
    assert!(count == sent || count == sent + CALLS, "{count} of {sent}");
    node.stop().unwrap();
}

#[tokio::test]
async fn a_client_that_sends_faster_than_it_reads_is_throttled() {
    const CALLS: u64 = 256;
    // What the server accepts, plus what flow-control windows and buffers hold.
    const UNREAD_MAX: u64 = 600_000;
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let (mut sent, mut read) = (0, 0);
    for _ in 0..20 {
        // Send until blocked, then read a few responses.
        let frame = |from| (from..from + CALLS).map(|tag| (tag, None));
        while let Ok(()) = timeout(Duration::from_millis(200), stream.send(frame(sent))).await {
            sent += CALLS;
            assert!(sent - read < UNREAD_MAX, "{sent} calls, {read} answers");
        }
        for _ in 0..4 * CALLS {
            stream.next().await.unwrap();
            read += 1;
        }
    }
    node.stop().unwrap();
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn every_call_of_a_burst_gets_exactly_one_response() {
    // More than the 65,536 calls that may wait for the replica, which may or may not keep up.
    const CALLS: u64 = 20_000;
    const FRAMES: u64 = 8;
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let (one, two) = (stream.open_session().await, stream.open_session().await);
    let token = granted(stream.call(1, lock(one).unwrap()).await);
    let try_now = || Some(Request::AcquireLock(acquire("l", two, Some(0))));
    let frames = stream.frames.clone().unwrap();
    let send = async {
        for frame in 0..FRAMES {
            let tags = frame * CALLS..(frame + 1) * CALLS;
            let calls = tags.map(|tag| v1::Call {
                tag,
                request: try_now(),
            });
            let calls = calls.collect();
            frames.send(v1::ClientFrame { calls }).await.unwrap();
        }
    };
    let hear = async {
        let mut completed = BTreeSet::new();
        for _ in 0..FRAMES * CALLS {
            let (tag, outcome) = stream.next().await.unwrap();
            assert!(completed.insert(tag), "{tag} was answered twice");
            match rejection(outcome) {
                (Code::ResourceExhausted, reason) if reason == "OVERLOADED" => {}
                (_, reason) => assert_eq!(reason, "LOCK_HELD"),
            }
        }
    };
    tokio::join!(send, hear);
    let again = try_now().unwrap();
    assert_eq!(rejection(stream.call(2, again).await).1, "LOCK_HELD");
    let given_up = Request::ReleaseLock(release(one, token));
    let released = stream.call(3, given_up).await;
    assert!(matches!(released, Outcome::ReleaseLock(_)));
    node.stop().unwrap();
}

/// Requests as many locks as a session may hold or wait for.
fn many_locks(session_id: i64, first_tag: u64) -> v1::ClientFrame {
    let calls = (0..limits::SESSION_LOCKS_MAX as u64).map(|lock| v1::Call {
        tag: first_tag + lock,
        request: Some(Request::AcquireLock(acquire(
            &lock.to_string(),
            session_id,
            None,
        ))),
    });
    v1::ClientFrame {
        calls: calls.collect(),
    }
}

fn is_overloaded(outcome: Outcome) -> bool {
    rejection(outcome) == (Code::ResourceExhausted, "OVERLOADED".to_owned())
}

/// Makes a call and returns its response, skipping other calls' grants and overload errors.
async fn call_under_load(stream: &mut Stream, tag: u64, request: Request) -> Outcome {
    stream.send([(tag, Some(request))]).await;
    loop {
        match stream.next().await.unwrap() {
            (response_tag, outcome) if response_tag == tag => return outcome,
            (_, Outcome::AcquireLock(_)) => {}
            (_, outcome) => assert!(is_overloaded(outcome)),
        }
    }
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn calls_above_the_limit_of_waiting_commands_are_rejected_as_overload() {
    const EACH: usize = limits::SESSION_LOCKS_MAX;
    const SESSIONS: usize = limits::PENDING_COMMANDS_MAX / EACH + 1;
    let (node, client) = Node::with_client().await;
    let mut stream = Stream::open(&client).await;
    let frames = stream.frames.clone().unwrap();
    let (holder, late) = (stream.open_session().await, stream.open_session().await);
    let mut waiting = Vec::new();
    for _ in 0..SESSIONS {
        waiting.push(stream.open_session().await);
    }
    frames.send(many_locks(holder, 0)).await.unwrap();
    let mut first_token = 0;
    for _ in 0..EACH {
        let (tag, outcome) = stream.next().await.unwrap();
        let token = granted(outcome);
        if tag == 0 {
            first_token = token;
        }
    }
    let send = async {
        for (session, frame) in waiting.into_iter().zip(0..) {
            let frame = many_locks(session, frame * EACH as u64);
            frames.send(frame).await.unwrap();
        }
    };
    let hear = async {
        let mut completed = BTreeSet::new();
        while completed.len() < SESSIONS * EACH - limits::PENDING_COMMANDS_MAX {
            let (tag, outcome) = stream.next().await.unwrap();
            assert!(completed.insert(tag), "{tag} was answered twice");
            assert!(is_overloaded(outcome));
        }
    };
    tokio::join!(send, hear);
    // A release is accepted despite the overload, and makes room for one more call.
    let given_up = v1::ReleaseRequest {
        name: "0".to_owned(),
        ..release(holder, first_token)
    };
    let mut tag = (SESSIONS * EACH) as u64;
    let released = call_under_load(&mut stream, tag, Request::ReleaseLock(given_up)).await;
    assert!(matches!(released, Outcome::ReleaseLock(_)));
    let come_again = async {
        loop {
            tag += 1;
            let again = Request::AcquireLock(acquire("1", late, Some(0)));
            let outcome = call_under_load(&mut stream, tag, again).await;
            if !is_overloaded(outcome.clone()) {
                return rejection(outcome).1;
            }
        }
    };
    assert_eq!(timeout(TIMEOUT, come_again).await.unwrap(), "LOCK_HELD");
    node.stop().unwrap();
}

/// One streaming method each of four services.
const STREAMS: [&str; 4] = [
    "Channel/Connect",
    "Session/Watch",
    "Election/Observe",
    "etcdserverpb.Watch/Watch",
];

/// Whether the metrics show `open` open and `ended` ended streams (any status) for each method.
fn counts(node: &Node, open: u64, ended: u64) -> bool {
    let page = get(node.client(), "/metrics").1;
    STREAMS.iter().all(|method| {
        let now = format!("conclave_requests_in_flight{{method=\"{method}\"}} {open}\n");
        let over = format!("conclave_requests_total{{method=\"{method}\",");
        let over = page.lines().filter_map(|line| line.strip_prefix(&over));
        let over = over.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        page.contains(&now) && over.sum::<u64>() == ended
    })
}

#[tokio::test]
async fn streams_of_every_service_count_in_metrics_until_they_end() {
    let (node, client) = Node::with_client().await;
    let channel = Stream::open(&client).await;
    let (follow, receiver) = mpsc::channel::<v1::WatchSessionsRequest>(1);
    let sessions = client.sessions().watch(ReceiverStream::new(receiver)).await;
    let observe = v1::ObserveRequest {
        name: "db".to_owned(),
        ..Default::default()
    };
    let election = client.elections().observe(observe).await;
    let (create, receiver) = mpsc::channel::<WatchRequest>(1);
    let mut keys = WatchClient::new(client.channel.clone());
    let keys = keys.watch(ReceiverStream::new(receiver)).await;
    assert!(counts(&node, 1, 0));

    drop((channel, follow, sessions.unwrap(), election.unwrap()));
    drop((create, keys.unwrap()));
    let ended = async {
        while !counts(&node, 0, 1) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, ended).await.expect("they do not end");
}
