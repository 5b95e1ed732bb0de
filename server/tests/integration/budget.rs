//! Tests of the budget for bytes in flight, with clients that send or read a lot, or stall.

use std::{io::Write as _, net::TcpStream, time::Duration};

use bytes::Bytes;
use conclave_proto::{
    etcd::{
        etcdserverpb::{
            CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest,
            PutRequest, RangeRequest, RangeResponse, RequestOp, SnapshotRequest, TxnRequest,
            WatchCreateRequest, WatchRequest, WatchResponse, kv_client::KvClient,
            lease_client::LeaseClient, maintenance_client::MaintenanceClient,
            range_request::SortOrder, request_op::Request as Op, response_op::Response as Done,
            watch_client::WatchClient, watch_request::RequestUnion,
        },
        mvccpb::KeyValue,
    },
    v1::{self, call::Request as Call, reply::Outcome},
};
use conclave_server::options::Options;
use conclave_testkit::Scratch;
use prost::Message;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_stream::StreamExt as _;
use tonic::{
    Code, Request, Status, Streaming, client::Grpc, codec::CompressionEncoding, transport::Channel,
};

use crate::{
    channel,
    harness::{Client, Node, TIMEOUT, alone, eventually, exchange, get},
};

const MB: usize = 1_000_000;

/// A member with a budget of 72 MiB, whose clients share the node's thread.
struct Member {
    node: Node,
    client: Client,
    _directory: Scratch,
}

impl Member {
    async fn start() -> Self {
        let directory = Scratch::new("budget");
        let options = Options {
            quota_backend_bytes: 64 << 20,
            max_txn_ops: 1_000,
            io_threads: Some(0),
            ..alone(&directory)
        };
        let node = Node::start(&options).unwrap();
        node.await_ready();
        Self {
            client: node.connect().await,
            node,
            _directory: directory,
        }
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.client.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Writes keys under `k/`, and returns them as a range does.
    async fn fill(&self, keys: usize, value_bytes: usize) -> Vec<KeyValue> {
        let (numbers, mut kvs) = (Vec::from_iter(0..keys), Vec::new());
        for batch in numbers.chunks((MB / value_bytes).min(1_000)) {
            let puts = Vec::from_iter(batch.iter().map(|n| put(&format!("k/{n:05}"), value_bytes)));
            let written = self
                .kv()
                .txn(txn(puts.iter().cloned().map(Op::RequestPut)))
                .await;
            let revision = written.unwrap().into_inner().header.unwrap().revision;
            kvs.extend(puts.into_iter().map(|put| KeyValue {
                key: put.key,
                value: put.value,
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                lease: 0,
            }));
        }
        kvs
    }

    async fn write_and_compact(&self, key: &str) {
        let written = self.kv().put(put(key, 1)).await.unwrap().into_inner();
        let request = CompactionRequest {
            revision: written.header.unwrap().revision,
            physical: true,
        };
        self.kv().compact(request).await.unwrap();
    }

    /// A connection that accepts little data until the test reads it.
    async fn slow_connection(&self) -> Channel {
        let endpoint = Channel::from_shared(format!("http://{}", self.node.client())).unwrap();
        let endpoint = endpoint.initial_stream_window_size(64 << 10);
        endpoint.connect().await.unwrap()
    }

    /// Sends a range, and leaves the response unread.
    async fn begin_range(&self, request: RangeRequest) -> Streaming<RangeResponse> {
        let mut grpc =
            Grpc::new(self.slow_connection().await).max_decoding_message_size(usize::MAX);
        grpc.ready().await.unwrap();
        let path = "/etcdserverpb.KV/Range".parse().unwrap();
        let codec = tonic_prost::ProstCodec::default();
        let begun = timeout(
            TIMEOUT,
            grpc.server_streaming(Request::new(request), path, codec),
        );
        begun.await.unwrap().unwrap().into_inner()
    }

    /// The sum of the series that start with `name`.
    fn metric(&self, name: &str) -> usize {
        let page = get(self.node.client(), "/metrics").1;
        let series = page.lines().filter(|line| line.starts_with(name));
        let values = series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<usize>().unwrap());
        values.sum()
    }

    /// Announces more bytes than the budget has, and sends almost none.
    fn stall_uploads(&self, path: &str) -> Vec<TcpStream> {
        let stall = |_| {
            let mut socket = TcpStream::connect(self.node.client()).unwrap();
            let head = format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {MB}\r\n\r\n{{");
            socket.write_all(head.as_bytes()).unwrap();
            socket
        };
        (0..70).map(stall).collect()
    }

    async fn accepts_a_large_put(&self) {
        let retry = async {
            while self.kv().put(put("large", MB)).await.is_err() {
                sleep(Duration::from_millis(200)).await;
            }
        };
        timeout(TIMEOUT, retry).await.unwrap();
    }

    fn assert_within_budget(&self) {
        let used = self.metric("conclave_in_flight_bytes");
        assert!((1..=self.metric("conclave_in_flight_limit_bytes")).contains(&used));
    }
}

/// The value depends on the key, so that mixing them up is noticed.
fn put(key: &str, value_bytes: usize) -> PutRequest {
    let mut value = key.repeat(value_bytes.div_ceil(key.len()));
    value.truncate(value_bytes);
    PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

fn all() -> RangeRequest {
    RangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        ..RangeRequest::default()
    }
}

fn descending() -> RangeRequest {
    RangeRequest {
        sort_order: SortOrder::Descend.into(),
        ..all()
    }
}

fn txn(operations: impl IntoIterator<Item = Op>) -> TxnRequest {
    let operations = operations.into_iter().map(Some);
    TxnRequest {
        success: operations.map(|request| RequestOp { request }).collect(),
        ..TxnRequest::default()
    }
}

async fn keys_of(mut response: Streaming<RangeResponse>) -> Result<Vec<KeyValue>, Status> {
    Ok(response.message().await?.unwrap().kvs)
}

#[tokio::test]
async fn unread_ranges_hold_little_and_are_served_from_their_revision() {
    let member = Member::start().await;
    let kvs = member.fill(100, MB / 10).await;
    let mut unread = Vec::new();
    for _ in 0..12 {
        unread.push(member.begin_range(all()).await);
    }
    member.assert_within_budget();
    member.write_and_compact("unrelated").await;
    assert!(keys_of(unread.pop().unwrap()).await.unwrap() == kvs);
    let recent = member.begin_range(all()).await;
    member.kv().put(put("k/00090", 1)).await.unwrap();
    assert!(keys_of(recent).await.unwrap() == kvs);

    // The first reader holds all its keys, but the last would need a compacted value.
    let outdated = keys_of(unread.pop().unwrap()).await.unwrap_err();
    assert_eq!(outdated.code(), Code::Unavailable, "{outdated}");
    assert!(keys_of(unread.remove(0)).await.unwrap() == kvs);
    drop(unread);
    let released = async {
        while member.metric("conclave_in_flight_bytes") > 0 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let released = timeout(Duration::from_secs(60), released).await;
    released.expect("all reservations are returned");
}

#[tokio::test]
async fn a_transaction_larger_than_the_budget_is_served() {
    let member = Member::start().await;
    let kvs = member.fill(40, MB / 10).await;
    let ranges = txn(vec![Op::RequestRange(all()); 20]);
    let response = member.kv().txn(ranges).await.unwrap().into_inner();
    let is_whole = |it: &Done| matches!(it, Done::ResponseRange(range) if range.kvs == kvs);
    let results = response.responses.into_iter().filter_map(|it| it.response);
    assert_eq!(results.filter(is_whole).count(), 20);
}

#[tokio::test]
async fn large_ranges_honor_their_options() {
    let member = Member::start().await;
    let kvs = member.fill(5_000, 8).await;
    let read = async |limit, keys_only, min_mod_revision, base| {
        let request = RangeRequest {
            limit,
            keys_only,
            min_mod_revision,
            ..base
        };
        let found = member.kv().range(request).await.unwrap().into_inner();
        assert_eq!(found.count, 5_000);
        (found.kvs, found.more)
    };
    let reversed = Vec::from_iter(kvs.iter().rev().cloned());
    let without_value = |kv: &KeyValue| KeyValue {
        value: Bytes::new(),
        ..kv.clone()
    };
    let names = Vec::from_iter(kvs.iter().map(without_value));
    let late = kvs[2_000].mod_revision;
    assert!(read(5_000, false, 0, all()).await == (kvs.clone(), false));
    assert!(read(4_096, true, 0, all()).await == (names[..4_096].to_vec(), true));
    assert!(read(0, false, late, all()).await == (kvs[2_000..].to_vec(), false));
    assert!(read(0, false, 0, descending()).await == (reversed.clone(), false));
    assert!(read(3, false, 0, descending()).await == (reversed[..3].to_vec(), true));

    let gzip = CompressionEncoding::Gzip;
    let mut compressing = member.kv().send_compressed(gzip).accept_compressed(gzip);
    assert!(compressing.range(all()).await.unwrap().into_inner().kvs == kvs);

    // HTTP/1.0 has no chunks.
    let body = r#"{"key":"ay8=","range_end":"azA="}"#;
    let head = format!(
        "POST /v3/kv/range HTTP/1.0\r\nContent-Length: {}",
        body.len()
    );
    let response = exchange(
        member.node.client(),
        format!("{head}\r\n\r\n{body}").as_bytes(),
    );
    let response = String::from_utf8(response).unwrap();
    let json = response.split_once("\r\n\r\n").unwrap().1;
    let json: serde_json::Value = serde_json::from_str(json).unwrap();
    assert_eq!(json["kvs"].as_array().unwrap().len(), 5_000);
    assert_eq!(json["count"], "5000");

    let delete = Op::RequestDeleteRange(DeleteRangeRequest {
        key: all().key,
        range_end: all().range_end,
        prev_kv: true,
    });
    let nested = txn([Op::RequestRange(all()), Op::RequestTxn(txn([delete]))]);
    let response = member.kv().txn(nested).await.unwrap().into_inner();
    let results = Vec::from_iter(response.responses.into_iter().filter_map(|it| it.response));
    let [Done::ResponseRange(range), Done::ResponseTxn(inner)] = &results[..] else {
        panic!("other results");
    };
    let Some(Done::ResponseDeleteRange(deleted)) = &inner.responses[0].response else {
        panic!("another result");
    };
    assert!(range.kvs == kvs && deleted.prev_kvs == kvs && deleted.deleted == 5_000);
}

#[tokio::test]
async fn a_read_waits_until_a_stalled_one_is_evicted() {
    let member = Member::start().await;
    member.fill(280, MB / 10).await;
    let stalled = member.begin_range(descending()).await;
    let waited = member.begin_range(descending()).await;
    assert_eq!(keys_of(waited).await.unwrap().len(), 280);
    assert_eq!(member.metric("conclave_in_flight_evictions_total"), 1);
    assert_eq!(
        keys_of(stalled).await.unwrap_err().code(),
        Code::Unavailable
    );
}

fn by_name(name: &str, request: &impl Message) -> Call {
    Call::Method(v1::MethodCall {
        name: name.to_owned(),
        request: request.encode_to_vec().into(),
    })
}

fn large_job() -> Call {
    let job = v1::NewJob {
        queue: "q".to_owned(),
        body: vec![7; MB].into(),
        ..v1::NewJob::default()
    };
    let request = v1::PutJobsRequest {
        jobs: vec![job],
        ..v1::PutJobsRequest::default()
    };
    by_name("Queue/Put", &request)
}

#[tokio::test]
async fn uploads_without_room_are_rejected_until_stalled_ones_are_evicted() {
    let member = Member::start().await;
    let mut stream = channel::Stream::open(&member.client).await;
    let _stalled = member.stall_uploads("/v3/kv/put");
    eventually("the budget is full", || {
        member.metric("conclave_in_flight_rejections_total") > 0
    });
    member.assert_within_budget();
    let rejected = member.kv().put(put("large", MB)).await.unwrap_err();
    assert_eq!(rejected.code(), Code::ResourceExhausted);
    assert_eq!(rejected.message(), "etcdserver: too many requests");
    let rejected = channel::rejection(stream.call(9, large_job()).await);
    assert_eq!(rejected, (Code::ResourceExhausted, "OVERLOADED".to_owned()));
    stream.open_session().await;
    member.kv().put(put("small", 1_000)).await.unwrap();

    member.accepts_a_large_put().await;
}

#[tokio::test]
async fn stalled_uploads_are_evicted_even_if_their_method_is_always_admitted() {
    let member = Member::start().await;
    let _stalled = member.stall_uploads("/v1/queue/finish");
    eventually("the budget is full", || {
        member.metric("conclave_in_flight_bytes") >= 70 * MB
    });
    member.accepts_a_large_put().await;
}

#[tokio::test]
async fn a_unary_call_whose_body_never_ends_is_evicted() {
    let member = Member::start().await;
    let mut calls = JoinSet::new();
    for _ in 0..70 {
        let mut grpc = Grpc::new(member.slow_connection().await);
        let messages = tokio_stream::once(put("key", MB)).chain(tokio_stream::pending());
        calls.spawn(async move {
            grpc.ready().await.unwrap();
            let path = "/etcdserverpb.KV/Put".parse().unwrap();
            let codec = tonic_prost::ProstCodec::<_, ()>::default();
            let call = grpc.client_streaming(Request::new(messages), path, codec);
            call.await.unwrap_err().code()
        });
    }
    let rejected = timeout(TIMEOUT, calls.join_next()).await.unwrap();
    assert_eq!(rejected.unwrap().unwrap(), Code::ResourceExhausted);
    member.accepts_a_large_put().await;
}

#[tokio::test]
async fn a_channel_carries_large_calls_and_replies_among_small_ones() {
    let member = Member::start().await;
    let mut stream = channel::Stream::open(&member.client).await;
    let session_id = stream.open_session().await;
    let renew = v1::RenewSessionRequest {
        session_id,
        ..v1::RenewSessionRequest::default()
    };
    let take = v1::TakeJobsRequest {
        queue: "q".to_owned(),
        wait_ms: Some(20_000),
        ..v1::TakeJobsRequest::default()
    };
    let renew = Call::RenewSession(renew);
    let calls = [by_name("Queue/Take", &take), large_job(), renew];
    stream.send((1..).zip(calls.map(Some))).await;
    for _ in 0..3 {
        match stream.next().await.unwrap() {
            (1, Outcome::Method(taken)) => {
                let mut jobs = v1::TakeJobsResponse::decode(taken).unwrap().jobs;
                assert!(jobs.remove(0).job.unwrap().body == vec![7; MB]);
            }
            (2, Outcome::Method(_)) | (3, Outcome::RenewSession(_)) => {}
            other => panic!("{other:?}"),
        }
    }
}

async fn watch(channel: Channel) -> Streaming<WatchResponse> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest {
        key: all().key,
        range_end: all().range_end,
        ..WatchCreateRequest::default()
    });
    let request_union = Some(create);
    let requests = tokio_stream::once(WatchRequest { request_union });
    let watch = WatchClient::new(channel).watch(requests).await;
    let mut responses = watch.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    responses
}

async fn receive(watch: &mut Streaming<WatchResponse>, count: usize) -> Vec<KeyValue> {
    let mut received = Vec::new();
    while received.len() < count {
        let response = timeout(TIMEOUT, watch.message()).await.unwrap();
        let events = response.unwrap().unwrap().events;
        received.extend(events.into_iter().filter_map(|it| it.kv));
    }
    received
}

#[tokio::test]
async fn stalled_watchers_hold_up_others_only_with_compacted_values_and_until_they_are_evicted() {
    let member = Member::start().await;
    let mut stalled = Vec::new();
    for _ in 0..100 {
        stalled.push(watch(member.slow_connection().await).await);
    }
    let mut reading = watch(member.client.channel.clone()).await;
    let kvs = member.fill(2, MB).await;
    assert!(receive(&mut reading, 2).await == kvs);
    assert_eq!(member.metric("conclave_in_flight_evictions_total"), 0);

    member.write_and_compact("other").await;
    member.fill(1, MB).await;
    receive(&mut reading, 1).await;
    let buffer = member.metric("conclave_in_flight_limit_bytes") / 8;
    assert!(member.metric("conclave_in_flight_bytes") < buffer + 2 * MB);
    let evicted = stalled[0].message().await.unwrap_err();
    assert_eq!(evicted.code(), Code::Unavailable);
}

#[tokio::test]
async fn large_writes_overtake_waiting_scans() {
    const SCANS: usize = 1_000;
    let member = Member::start().await;
    member.fill(20_000, 1).await;
    let count = RangeRequest {
        count_only: true,
        ..all()
    };
    let scan = txn([Op::RequestRange(count), Op::RequestPut(put("scans", 1))]);
    let mut scans = JoinSet::new();
    for _ in 0..SCANS {
        let (mut kv, scan) = (member.kv(), scan.clone());
        scans.spawn(async move { kv.txn(scan).await.unwrap() });
    }
    scans.join_next().await.unwrap().unwrap();
    let written = member.kv().put(put("large", 10_000)).await.unwrap();
    let overtaken = written.into_inner().header.unwrap().revision;
    assert!(overtaken < SCANS as i64, "written at {overtaken}");
}

/// Saves a snapshot while another download stalls. Returns how that one ends afterwards.
async fn save_beside_a_stalled_download(state_mb: usize) -> Result<(), Status> {
    let member = Member::start().await;
    member.fill(state_mb, MB).await;
    let begin = async |channel| {
        let mut client = MaintenanceClient::new(channel);
        let mut blobs = client.snapshot(SnapshotRequest {}).await?.into_inner();
        blobs.message().await?;
        Ok::<_, Status>(blobs.map(|blob| blob.map(drop)))
    };
    let stalled = begin(member.slow_connection().await).await.unwrap();
    let save = async {
        let blobs = begin(member.client.channel.clone()).await?;
        blobs.collect::<Result<(), _>>().await
    };
    timeout(TIMEOUT, save).await.unwrap().unwrap();
    stalled.collect().await
}

#[tokio::test]
async fn snapshots_of_a_small_state_are_saved_side_by_side() {
    save_beside_a_stalled_download(5).await.unwrap();
}

#[tokio::test]
async fn a_slow_download_of_a_large_state_yields_to_the_next() {
    let ended = save_beside_a_stalled_download(17).await.unwrap_err();
    assert!(ended.message().contains("too slowly"), "{ended}");
}

#[tokio::test]
async fn many_lists_of_a_lease_with_many_keys_wait_for_room() {
    let member = Member::start().await;
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    let mut client =
        LeaseClient::new(member.client.channel.clone()).max_decoding_message_size(usize::MAX);
    client.lease_grant(grant).await.unwrap();
    for key in 0..20 {
        let put = PutRequest {
            lease: grant.id,
            ..put(&format!("{key}{}", "k".repeat(MB)), 1)
        };
        member.kv().put(put).await.unwrap();
    }
    let request = LeaseTimeToLiveRequest {
        id: grant.id,
        keys: true,
    };
    let mut calls = JoinSet::new();
    for _ in 0..8 {
        let mut client = client.clone();
        calls.spawn(async move { client.lease_time_to_live(request).await });
    }
    let limit = member.metric("conclave_in_flight_limit_bytes");
    while !calls.is_empty() {
        assert!(member.metric("conclave_in_flight_bytes") <= limit);
        if let Ok(Some(ended)) = timeout(Duration::from_millis(20), calls.join_next()).await {
            assert_eq!(ended.unwrap().unwrap().into_inner().keys.len(), 20);
        }
    }
}
