//! Tests of `etcdserverpb.Watch` over real sockets.

use std::time::Duration;

use crate::harness::{Client, Node, TIMEOUT, acquire, alone, get};
use conclave_proto::{
    etcd::etcdserverpb::{
        PutRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
        WatchResponse, kv_client::KvClient, watch_client::WatchClient,
        watch_create_request::FilterType, watch_request::RequestUnion,
    },
    v1::{CompactRequest, ReleaseRequest},
};
use conclave_testkit::Scratch;
use tokio::{sync::mpsc, time};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

struct Watcher {
    requests: Option<mpsc::Sender<WatchRequest>>,
    responses: Streaming<WatchResponse>,
}

fn key(key: &str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.to_owned().into(),
        ..WatchCreateRequest::default()
    }
}

fn since(name: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        start_revision,
        ..key(name)
    }
}

impl Watcher {
    async fn open(client: &Client) -> Self {
        Self::open_with(client, |_| ()).await.unwrap()
    }

    async fn open_with(
        client: &Client,
        prepare: impl FnOnce(&mut Request<ReceiverStream<WatchRequest>>),
    ) -> Result<Self, Status> {
        let (requests, receiver) = mpsc::channel(1_024);
        let mut request = Request::new(ReceiverStream::new(receiver));
        prepare(&mut request);
        let mut client =
            WatchClient::new(client.channel.clone()).max_decoding_message_size(64 << 20);
        let responses = client.watch(request).await?.into_inner();
        Ok(Self {
            requests: Some(requests),
            responses,
        })
    }

    async fn ask(&self, union: RequestUnion) {
        let request_union = Some(union);
        let requests = self.requests.as_ref().unwrap();
        requests.send(WatchRequest { request_union }).await.unwrap();
    }

    async fn create(&self, create: WatchCreateRequest) {
        self.ask(RequestUnion::CreateRequest(create)).await;
    }

    async fn cancel(&self, watch_id: i64) {
        self.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
            .await;
    }

    async fn ask_progress(&self) {
        self.ask(RequestUnion::ProgressRequest(WatchProgressRequest {}))
            .await;
    }

    async fn outcome(&mut self) -> Result<Option<WatchResponse>, Status> {
        let next = time::timeout(TIMEOUT, self.responses.message());
        next.await.expect("it is told within time")
    }

    async fn next(&mut self) -> WatchResponse {
        self.outcome().await.unwrap().unwrap()
    }

    /// Creates a watcher. Returns its ID and the header revision.
    async fn begin(&mut self, create: WatchCreateRequest) -> (i64, i64) {
        self.create(create).await;
        let begun = self.next().await;
        assert!(begun.created && !begun.canceled && begun.events.is_empty());
        (begun.watch_id, revision(&begun))
    }

    /// The revisions of the next response's events, negated for deletes.
    async fn revisions(&mut self) -> Vec<i64> {
        let response = self.next().await;
        let events = response.events.iter();
        let revisions = events.map(|event| {
            let at = event.kv.as_ref().unwrap().mod_revision;
            if event.r#type == 1 { -at } else { at }
        });
        revisions.collect()
    }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

async fn put(client: &Client, key: &str, value: &str) -> i64 {
    let put = PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    };
    let mut kv = KvClient::new(client.channel.clone());
    let response = kv.put(put).await.unwrap().into_inner();
    response.header.unwrap().revision
}

async fn compact(client: &Client, revision: i64) {
    let revision = revision.unsigned_abs();
    let compact = CompactRequest { revision };
    client.cluster().compact(compact).await.unwrap();
}

/// Acquires and releases a lock, which creates and deletes a key under `l/`.
async fn make_and_delete(client: &Client) -> i64 {
    let session = client.open("s").await;
    let token = client.acquire(acquire("l", session, None)).await.unwrap();
    let release = ReleaseRequest {
        name: "l".to_owned(),
        session_id: session,
        token,
        ..ReleaseRequest::default()
    };
    client.locks().release(release).await.unwrap();
    token.cast_signed()
}

async fn started() -> (Scratch, Node, Client) {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let client = node.connect().await;
    (directory, node, client)
}

#[tokio::test]
async fn watch_events_have_the_same_fields_as_those_of_etcd() {
    let (_directory, _node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    let create = WatchCreateRequest {
        prev_kv: true,
        ..key("a")
    };
    assert_eq!(watcher.begin(create).await, (0, 1));
    put(&client, "b", "other").await;
    put(&client, "a", "1").await;
    put(&client, "a", "2").await;
    let made = watcher.next().await;
    assert_eq!(
        (made.watch_id, revision(&made), made.events.len()),
        (0, 3, 1)
    );
    assert!(made.header.unwrap().raft_term > 0);
    let event = &made.events[0];
    assert_eq!((event.r#type, &event.prev_kv), (0, &None));
    let kv = event.kv.as_ref().unwrap();
    assert_eq!((&kv.key[..], &kv.value[..]), (&b"a"[..], &b"1"[..]));
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (3, 3, 1));
    let replaced = watcher.next().await;
    let event = &replaced.events[0];
    assert_eq!(event.prev_kv.as_ref().unwrap().value, "1");
    assert_eq!(event.kv.as_ref().unwrap().version, 2);
}

#[tokio::test]
async fn a_delete_event_contains_only_the_key_and_the_revision() {
    let (_directory, _node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    let create = WatchCreateRequest {
        range_end: "l0".into(),
        ..key("l/")
    };
    watcher.begin(create).await;
    let made = make_and_delete(&client).await;
    assert_eq!(watcher.revisions().await, [made]);
    let deleted = watcher.next().await;
    assert_eq!(revision(&deleted), made + 1);
    let event = &deleted.events[0];
    let kv = event.kv.as_ref().unwrap();
    assert_eq!((event.r#type, &event.prev_kv), (1, &None));
    assert!(kv.key.starts_with(b"l/") && kv.value.is_empty());
    let numbers = (kv.mod_revision, kv.create_revision, kv.version, kv.lease);
    assert_eq!(numbers, (made + 1, 0, 0, 0));
}

#[tokio::test]
async fn watch_filters_exclude_puts_or_deletes() {
    let (_directory, _node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    for (name, filter) in [(1, FilterType::Noput), (2, FilterType::Nodelete)] {
        let create = WatchCreateRequest {
            range_end: "l0".into(),
            filters: vec![filter.into()],
            watch_id: name,
            ..key("l/")
        };
        assert_eq!(watcher.begin(create).await.0, name);
    }
    let made = make_and_delete(&client).await;
    let first = watcher.next().await;
    let second = watcher.next().await;
    assert_eq!((first.watch_id, revision(&first)), (2, made));
    assert_eq!((second.watch_id, revision(&second)), (1, made + 1));
}

#[tokio::test]
async fn watch_ids_are_generated_or_chosen_and_reusable_after_a_cancel() {
    let (_directory, _node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    let named = |name| WatchCreateRequest {
        watch_id: name,
        ..key("a")
    };
    assert_eq!(watcher.begin(key("a")).await.0, 0);
    assert_eq!(watcher.begin(named(1)).await.0, 1);
    assert_eq!(watcher.begin(key("a")).await.0, 2);
    watcher.create(named(1)).await;
    let rejected = watcher.next().await;
    assert!(rejected.created && rejected.canceled);
    assert_eq!(
        (rejected.watch_id, &rejected.cancel_reason[..]),
        (-1, "mvcc: duplicate watch ID provided on the WatchStream")
    );
    watcher.cancel(77).await;
    watcher.cancel(1).await;
    let canceled = watcher.next().await;
    assert!(canceled.canceled && !canceled.created);
    assert_eq!((canceled.watch_id, canceled.compact_revision), (1, 0));
    assert_eq!(canceled.cancel_reason, "");
    assert_eq!(watcher.begin(named(1)).await.0, 1);
    put(&client, "a", "1").await;
    let mut reported = vec![];
    for _ in 0..3 {
        reported.push(watcher.next().await.watch_id);
    }
    reported.sort_unstable();
    assert_eq!(reported, [0, 1, 2]);
}

#[tokio::test]
async fn invalid_watches_are_rejected_in_the_order_of_the_requests() {
    let (_directory, _node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    let empty = WatchCreateRequest {
        range_end: "a".into(),
        ..key("b")
    };
    watcher.create(key("a")).await;
    let both = WatchCreateRequest {
        start_revision: -1,
        ..empty.clone()
    };
    watcher.create(empty).await;
    watcher.create(since("a", -1)).await;
    watcher.create(both).await;
    watcher.create(key("")).await;
    let mut reported = vec![];
    for _ in 0..5 {
        let response = watcher.next().await;
        assert!(response.created && revision(&response) == 1);
        reported.push((response.watch_id, response.cancel_reason));
    }
    let reported: Vec<_> = reported.iter().map(|(id, why)| (*id, &why[..])).collect();
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(
        reported,
        [
            (0, ""),
            (-1, "mvcc: watcher range is empty"),
            (-1, compacted),
            (-1, compacted),
            (1, "")
        ]
    );
}

#[tokio::test]
async fn a_watch_from_a_past_revision_continues_without_a_gap() {
    let (_directory, _node, client) = started().await;
    for _ in 0..3 {
        put(&client, "a", "1").await;
    }
    let mut watcher = Watcher::open(&client).await;
    watcher.begin(since("a", 2)).await;
    let past = watcher.next().await;
    assert_eq!((past.events.len(), revision(&past)), (3, 4));
    // Watches from the newest and from the next revision are live immediately.
    watcher.begin(since("a", 4)).await;
    assert_eq!(watcher.revisions().await, [4]);
    watcher.begin(since("a", 5)).await;
    // A watch from a later revision stays silent until then.
    watcher.begin(since("a", 6)).await;
    put(&client, "a", "1").await;
    let mut reported = vec![];
    for _ in 0..3 {
        reported.push(watcher.next().await.watch_id);
    }
    reported.sort_unstable();
    assert_eq!(reported, [0, 1, 2]);
    put(&client, "a", "1").await;
    let mut reported = vec![];
    for _ in 0..4 {
        let response = watcher.next().await;
        assert_eq!(revision(&response), 6);
        reported.push(response.watch_id);
    }
    reported.sort_unstable();
    assert_eq!(reported, [0, 1, 2, 3]);
}

#[tokio::test]
async fn a_watch_from_a_compacted_revision_is_cancelled() {
    let (_directory, _node, client) = started().await;
    put(&client, "still", "1").await; // 2
    for _ in 0..4 {
        put(&client, "a", "1").await; // 3 to 6
    }
    compact(&client, 5).await;
    let mut watcher = Watcher::open(&client).await;
    watcher.begin(since("a", 4)).await;
    let canceled = watcher.next().await;
    assert!(canceled.canceled && !canceled.created);
    assert_eq!((canceled.watch_id, canceled.compact_revision), (0, 5));
    assert_eq!((revision(&canceled), &canceled.cancel_reason[..]), (0, ""));
    // A watch from the compacted revision itself misses nothing.
    watcher.begin(since("a", 5)).await;
    assert_eq!(watcher.revisions().await, [5, 6]);
    // Neither does an earlier watch on a key that has not changed since.
    watcher.begin(since("still", 3)).await;
    let changed = put(&client, "still", "2").await;
    assert_eq!(watcher.revisions().await, [changed]);
}

#[tokio::test]
async fn progress_is_reported_only_when_all_watchers_of_the_stream_are_up_to_date() {
    let (_directory, _node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    // Without a watcher, a progress request gets no response.
    watcher.ask_progress().await;
    watcher.begin(key("a")).await;
    put(&client, "b", "1").await;
    watcher.ask_progress().await;
    let reported = watcher.next().await;
    assert_eq!((reported.watch_id, revision(&reported)), (-1, 2));
    assert!(reported.events.is_empty() && !reported.created && !reported.canceled);
    // A watcher that starts in the future suppresses progress responses.
    let (later, _) = watcher.begin(since("a", 9)).await;
    watcher.ask_progress().await;
    watcher.cancel(later).await;
    assert!(watcher.next().await.canceled);
    watcher.ask_progress().await;
    assert_eq!(watcher.next().await.watch_id, -1);
}

#[tokio::test]
async fn an_idle_watcher_receives_periodic_progress_notifications() {
    let directory = Scratch::new("server");
    let mut options = alone(&directory);
    options.watch_progress_notify_interval_ms = 100;
    let node = Node::start(&options).unwrap();
    node.await_ready();
    let client = node.connect().await;
    let mut watcher = Watcher::open(&client).await;
    watcher.begin(key("b")).await;
    let create = WatchCreateRequest {
        progress_notify: true,
        ..key("a")
    };
    watcher.begin(create).await;
    let other = put(&client, "c", "1").await;
    loop {
        let reported = watcher.next().await;
        assert_eq!((reported.watch_id, reported.events.len()), (1, 0));
        if revision(&reported) == other {
            break;
        }
    }
}

#[tokio::test]
async fn events_continue_after_the_client_closes_its_request_stream() {
    let (_directory, _node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    watcher.begin(key("a")).await;
    watcher.requests = None;
    for expected in 2..5 {
        put(&client, "a", "1").await;
        assert_eq!(watcher.revisions().await, [expected]);
    }
}

#[tokio::test]
async fn a_large_watch_response_is_fragmented_on_request() {
    let (_directory, _node, client) = started().await;
    put(&client, "a", &"x".repeat(900_000)).await;
    put(&client, "b", &"y".repeat(1_400_000)).await;
    let mut watcher = Watcher::open(&client).await;
    for fragment in [false, true] {
        let create = WatchCreateRequest {
            range_end: "\0".into(),
            start_revision: 2,
            fragment,
            ..key("a")
        };
        watcher.begin(create).await;
        let first = watcher.next().await;
        assert_eq!(first.fragment, fragment);
        assert_eq!(first.events.len(), if fragment { 1 } else { 2 });
    }
    let last = watcher.next().await;
    assert_eq!(
        (last.fragment, last.events.len(), revision(&last)),
        (false, 1, 3)
    );
}

#[tokio::test]
async fn a_slow_watcher_receives_every_event() {
    let (_directory, node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    watcher.begin(key("a")).await;
    // Write on another connection, because this one soon fills up.
    let writer = node.connect().await;
    let value = "x".repeat(400_000);
    let mut last = 0;
    for _ in 0..60 {
        last = put(&writer, "a", &value).await;
    }
    let page = get(node.client(), "/metrics").1;
    assert!(page.contains("conclave_watchers_behind 1"), "{page}");
    let mut reported = vec![];
    while reported.last() != Some(&last) {
        reported.extend(watcher.revisions().await);
    }
    assert_eq!(reported, (2..=last).collect::<Vec<_>>());
    put(&writer, "a", "1").await;
    assert_eq!(watcher.revisions().await, [last + 1]);
    let page = get(node.client(), "/metrics").1;
    assert!(page.contains("conclave_watchers_behind 0"), "{page}");
    assert!(page.contains("conclave_watch_events_total 61"), "{page}");
}

#[tokio::test]
async fn closed_streams_leave_no_watchers_behind() {
    let (_directory, node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    for _ in 0..3 {
        watcher.begin(key("a")).await;
    }
    let watchers = |count: u32| {
        let page = get(node.client(), "/metrics").1;
        page.contains(&format!("\nconclave_watchers {count}\n"))
    };
    assert!(watchers(3));
    drop(watcher);
    // Wait asynchronously: this thread also drives the client's connection.
    let gone = async {
        while !watchers(0) {
            time::sleep(Duration::from_millis(20)).await;
        }
    };
    time::timeout(TIMEOUT, gone).await.expect("they go");
}

#[tokio::test]
async fn a_stopping_server_ends_watches_with_an_error() {
    let (_directory, node, client) = started().await;
    let mut watcher = Watcher::open(&client).await;
    watcher.begin(key("a")).await;
    node.request_stop();
    let end = watcher.outcome().await.unwrap_err();
    assert_eq!(
        (end.code(), end.message()),
        (Code::Unavailable, "etcdserver: server stopped")
    );
}

fn require_leader<T>(request: &mut Request<T>) {
    let yes = "true".parse().unwrap();
    request.metadata_mut().insert("hasleader", yes);
}

async fn rejection_of_watch(client: &Client) -> String {
    let Err(rejected) = Watcher::open_with(client, require_leader).await else {
        panic!("there is no leader");
    };
    assert_eq!(rejected.code(), Code::Unavailable);
    rejected.message().to_owned()
}

#[tokio::test]
async fn a_watch_that_requires_a_leader_is_rejected_when_there_is_none() {
    let directory = Scratch::new("server");
    let mut nodes = Node::start_all(&crate::harness::three(&directory));
    // The leader stays. If it stopped, its successor would report no leader while it campaigns,
    // and then lead for a while with the votes of members that are gone.
    let left = nodes.remove(nodes.iter().position(Node::leads).expect("one leads"));
    for node in nodes {
        node.stop().unwrap();
    }
    crate::harness::eventually("it has noticed", || {
        let (_, health) = get(left.client(), "/health");
        health.contains("RAFT NO LEADER")
    });
    let rejection = rejection_of_watch(&left.connect().await).await;
    assert_eq!(rejection, "etcdserver: no leader");
}

#[tokio::test]
async fn a_starting_member_never_ends_a_watch_that_requires_a_leader() {
    let directory = Scratch::new("server");
    let members = crate::harness::three(&directory);
    let first = Node::start(&members[0]).unwrap();
    let client = first.connect().await;
    // etcd's clients open the stream again after any error but "no leader".
    let rejection = rejection_of_watch(&client).await;
    assert!(rejection.contains("request timed out"), "{rejection}");
}
