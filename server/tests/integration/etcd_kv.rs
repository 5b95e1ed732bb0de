//! Tests of `etcdserverpb.KV` over real sockets.

use crate::harness::{Client, Node, TIMEOUT, acquire, alone, three};
use conclave_proto::{
    etcd::etcdserverpb::{
        CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse,
        RequestOp, TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        kv_client::KvClient,
        request_op::Request as Op,
        response_op::Response as Done,
    },
    v1,
};
use conclave_testkit::Scratch;
use tokio::time::timeout;
use tonic::{
    Code, Status, client::Grpc, codec::CompressionEncoding, codegen::http::uri::PathAndQuery,
    transport::Channel,
};

fn kv(client: &Client) -> KvClient<Channel> {
    KvClient::new(client.channel.clone())
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    }
}

fn reported(status: &Status) -> (Code, &str) {
    (status.code(), status.message())
}

#[tokio::test]
async fn a_key_that_was_put_can_be_read() {
    let (_node, client) = Node::with_client().await;
    let first = kv(&client).put(put("a", "1")).await.unwrap().into_inner();
    let header = first.header.unwrap();
    assert_eq!(header.revision, 2);
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);
    let request = RangeRequest {
        key: "a".into(),
        ..RangeRequest::default()
    };
    let found = kv(&client).range(request).await.unwrap().into_inner();
    assert_eq!((found.kvs.len(), found.count, found.more), (1, 1, false));
    let record = &found.kvs[0];
    assert_eq!((&record.key[..], &record.value[..]), (&b"a"[..], &b"1"[..]));
    let numbers = (record.create_revision, record.mod_revision, record.version);
    assert_eq!(numbers, (2, 2, 1));
}

#[tokio::test]
async fn oversized_requests_are_rejected_with_etcd_errors() {
    let (_node, client) = Node::with_client().await;
    let large = |bytes| put("a", &"x".repeat(bytes));
    let rejected = kv(&client).put(large(1_572_864)).await.unwrap_err();
    let expected = (Code::InvalidArgument, "etcdserver: request is too large");
    assert_eq!(reported(&rejected), expected);
    kv(&client).put(large(1_572_000)).await.unwrap();
    let rejected = kv(&client).put(large(3_000_000)).await.unwrap_err();
    assert_eq!(
        reported(&rejected),
        (
            Code::ResourceExhausted,
            "grpc: received message larger than max (3000008 vs. 2097152)"
        )
    );
}

#[tokio::test]
async fn compressed_requests_get_compressed_responses() {
    let (_node, client) = Node::with_client().await;
    let encoding = async |mut kv: KvClient<Channel>| {
        let found = kv.range(from("a", "b")).await.unwrap();
        let encoding = found.metadata().get("grpc-encoding").cloned();
        (encoding, found.into_inner().kvs.len())
    };
    let accepting = kv(&client).accept_compressed(CompressionEncoding::Gzip);
    let mut compressing = accepting.clone().send_compressed(CompressionEncoding::Gzip);
    compressing
        .put(put("a", &"x".repeat(1_572_000)))
        .await
        .unwrap();
    let gzip = "gzip".parse().unwrap();
    assert_eq!(encoding(compressing.clone()).await, (Some(gzip), 1));
    assert_eq!(encoding(accepting).await, (None, 1));

    let bomb = put("a", &"x".repeat(100_000_000));
    let rejected = compressing.put(bomb).await.unwrap_err();
    let text = "grpc: received message after decompression larger than max 2097152";
    assert_eq!(reported(&rejected), (Code::ResourceExhausted, text));
}

#[tokio::test]
async fn an_unknown_method_is_named_in_the_error() {
    let (_node, client) = Node::with_client().await;
    let mut grpc = Grpc::new(client.channel.clone());
    grpc.ready().await.unwrap();
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Fly");
    let codec = conclave_proto::codec::Codec::<PutRequest, PutRequest>::default();
    let rejected = grpc
        .unary(tonic::Request::new(PutRequest::default()), path, codec)
        .await
        .unwrap_err();
    assert_eq!(
        reported(&rejected),
        (
            Code::Unimplemented,
            "unknown method Fly for service etcdserverpb.KV"
        )
    );
}

fn from(key: &str, end: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..RangeRequest::default()
    }
}

fn delete(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        prev_kv: true,
    }
}

fn keys(found: &RangeResponse) -> Vec<&str> {
    let keys = found.kvs.iter();
    keys.map(|record| str::from_utf8(&record.key).unwrap())
        .collect()
}

fn success(operations: Vec<Op>) -> TxnRequest {
    let operation = |request| RequestOp {
        request: Some(request),
    };
    TxnRequest {
        success: operations.into_iter().map(operation).collect(),
        ..TxnRequest::default()
    }
}

/// The header revision of each operation's response.
fn revisions(response: &TxnResponse) -> Vec<i64> {
    let each = response.responses.iter();
    each.map(|response| {
        let header = match response.response.as_ref().unwrap() {
            Done::ResponsePut(put) => &put.header,
            Done::ResponseRange(range) => &range.header,
            Done::ResponseDeleteRange(delete) => &delete.header,
            Done::ResponseTxn(txn) => &txn.header,
        };
        header.as_ref().unwrap().revision
    })
    .collect()
}

#[tokio::test]
async fn without_a_sort_order_the_limit_applies_before_sorting() {
    let (_node, client) = Node::with_client().await;
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1")] {
        kv(&client).put(put(key, value)).await.unwrap();
    }
    for (sort_order, least) in [(0, "b"), (1, "c")] {
        let first = RangeRequest {
            sort_order,
            sort_target: 4,
            limit: 1,
            ..from("\0", "\0")
        };
        let found = kv(&client).range(first).await.unwrap().into_inner();
        assert_eq!(
            (keys(&found), found.count, found.more),
            (vec![least], 3, true)
        );
    }
}

#[tokio::test]
async fn ranges_support_filters_sorting_limits_counts_and_past_revisions() {
    let (_node, client) = Node::with_client().await;
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1"), ("a", "4")] {
        kv(&client).put(put(key, value)).await.unwrap();
    }
    let range = async |request: RangeRequest| kv(&client).range(request).await;
    let all = from("\0", "\0");

    let limited = RangeRequest {
        limit: 2,
        ..all.clone()
    };
    let found = range(limited).await.unwrap().into_inner();
    assert_eq!(
        (keys(&found), found.count, found.more),
        (vec!["a", "b"], 3, true)
    );
    assert_eq!(found.header.unwrap().revision, 5);

    let sorted = RangeRequest {
        sort_order: 2,
        sort_target: 4,
        ..all.clone()
    };
    assert_eq!(
        keys(&range(sorted).await.unwrap().into_inner()),
        ["a", "b", "c"]
    );
    let counted = RangeRequest {
        count_only: true,
        ..all.clone()
    };
    let found = range(counted).await.unwrap().into_inner();
    assert_eq!((keys(&found), found.count, found.more), (vec![], 3, false));
    let bare = RangeRequest {
        keys_only: true,
        ..all.clone()
    };
    assert!(
        range(bare)
            .await
            .unwrap()
            .into_inner()
            .kvs
            .iter()
            .all(|record| record.value.is_empty())
    );
    let filtered = RangeRequest {
        min_mod_revision: 4,
        ..all.clone()
    };
    let found = range(filtered).await.unwrap().into_inner();
    assert_eq!((keys(&found), found.count), (vec!["a", "c"], 3));
    let past = RangeRequest {
        revision: 3,
        serializable: true,
        ..all.clone()
    };
    let found = range(past).await.unwrap().into_inner();
    assert_eq!(
        (keys(&found), &found.kvs[0].value[..]),
        (vec!["a", "b"], &b"3"[..])
    );
    assert_eq!(
        keys(&range(from("c", "b")).await.unwrap().into_inner()),
        [""; 0]
    );
}

#[tokio::test]
async fn invalid_ranges_are_rejected_with_etcd_errors() {
    let (_node, client) = Node::with_client().await;
    let range = async |request: RangeRequest| kv(&client).range(request).await;
    let all = from("\0", "\0");
    let future = RangeRequest {
        revision: 2,
        ..all.clone()
    };
    assert_eq!(
        reported(&range(future).await.unwrap_err()),
        (
            Code::OutOfRange,
            "etcdserver: mvcc: required revision is a future revision"
        )
    );
    let unsorted = RangeRequest {
        sort_target: 9,
        ..all.clone()
    };
    assert_eq!(
        reported(&range(unsorted).await.unwrap_err()),
        (Code::InvalidArgument, "etcdserver: invalid sort option")
    );
    assert_eq!(
        reported(&range(from("", "")).await.unwrap_err()),
        (Code::InvalidArgument, "etcdserver: key is not provided")
    );
}

#[tokio::test]
async fn a_range_of_ten_thousand_keys_is_returned_completely() {
    let (_node, client) = Node::with_client().await;
    let count = 10_000;
    for first in (0..count).step_by(100) {
        let puts = first..first + 100;
        let puts = puts.map(|number| Op::RequestPut(put(&format!("k{number:05}"), "v")));
        kv(&client).txn(success(puts.collect())).await.unwrap();
    }
    let all = from("k", "l");
    let found = kv(&client).range(all.clone()).await.unwrap().into_inner();
    assert_eq!(
        (found.kvs.len(), found.count, found.more),
        (count, 10_000, false)
    );
    assert!(found.kvs.is_sorted_by(|a, b| a.key < b.key));

    let limited = RangeRequest {
        limit: 9_000,
        ..all
    };
    let newest = RangeRequest {
        sort_order: 2,
        limit: 3,
        ..limited.clone()
    };
    let found = kv(&client).range(newest).await.unwrap().into_inner();
    assert_eq!(keys(&found), ["k09999", "k09998", "k09997"]);
    assert_eq!((found.count, found.more), (10_000, true));

    let mut stream = kv(&client)
        .range_stream(limited.clone())
        .await
        .unwrap()
        .into_inner();
    let mut streamed = RangeResponse::default();
    while let Some(message) = stream.message().await.unwrap() {
        let part = message.range_response.unwrap();
        assert!(streamed.header.is_none(), "only the last one has a header");
        streamed.header = part.header;
        (streamed.count, streamed.more) = (part.count, part.more);
        streamed.kvs.extend(part.kvs);
    }
    let whole = kv(&client).range(limited).await.unwrap().into_inner();
    assert_eq!(streamed, whole);
}

#[tokio::test]
async fn pages_in_both_directions_have_exact_counts_while_keys_are_deleted() {
    let (_node, client) = Node::with_client().await;
    let name = |number: usize| format!("k{number:05}");
    let all = Vec::from_iter((0..30_000).map(name));
    for some in all.chunks(125) {
        let puts = some.iter().map(|key| Op::RequestPut(put(key, "v")));
        kv(&client).txn(success(puts.collect())).await.unwrap();
    }
    let first = kv(&client).range(from("k", "")).await.unwrap().into_inner();
    let (pinned, mut left) = (first.header.unwrap().revision, all.clone());
    // Chunks have 4,096 keys, and a response with more than 256 is read in another way.
    let pages = [
        (0, 30_000, 3),
        (9, 29_990, 500),
        (4_096, 24_576, 1),
        (700, 28_700, 5_000),
        (13_000, 22_000, 9_500),
    ];
    for (start, end, limit) in pages {
        for (revision, existing) in [(pinned, &all), (0, &left)] {
            let bounds = name(start)..name(end);
            let existing = existing.iter().filter(|key| bounds.contains(*key));
            let mut expected = Vec::from_iter(existing.map(String::as_str));
            for sort_order in [0, 2] {
                let request = RangeRequest {
                    limit: limit as i64,
                    revision,
                    sort_order,
                    ..from(&bounds.start, &bounds.end)
                };
                let found = kv(&client).range(request).await.unwrap().into_inner();
                assert_eq!(
                    (found.count as usize, found.more),
                    (expected.len(), expected.len() > limit)
                );
                assert!(keys(&found) == expected[..limit.min(expected.len())]);
                expected.reverse();
            }
        }
        let deleted = name(end - 600)..name(end - 300);
        kv(&client)
            .delete_range(delete(&deleted.start, &deleted.end))
            .await
            .unwrap();
        left.retain(|key| !deleted.contains(key));
    }
}

#[tokio::test]
async fn a_range_stream_returns_all_keys_in_order() {
    let (_node, client) = Node::with_client().await;
    let ask = async |request| kv(&client).range_stream(request).await;
    let all = from("k", "l");
    let sorted = |sort_order, sort_target| RangeRequest {
        sort_order,
        sort_target,
        ..all.clone()
    };
    // A sort target without an order is ignored.
    for (order, target) in [(0, 0), (0, 1), (0, 4), (1, 0)] {
        let streamed = ask(sorted(order, target)).await;
        assert!(streamed.is_ok(), "{order} {target}");
    }
    for (order, target) in [(2, 0), (1, 1), (2, 4)] {
        let rejected = ask(sorted(order, target)).await.unwrap_err();
        let text = "RangeStream does not support custom sort orders";
        assert_eq!(reported(&rejected), (Code::Unimplemented, text));
    }
    let filtered = RangeRequest {
        min_mod_revision: 1,
        ..all
    };
    let rejected = ask(filtered).await.unwrap_err();
    let text = "RangeStream does not support revision filters";
    assert_eq!(reported(&rejected), (Code::Unimplemented, text));
}

#[tokio::test]
async fn puts_and_deletes_return_the_previous_value_on_request() {
    let (_node, client) = Node::with_client().await;
    let with_previous = |value: &str| PutRequest {
        prev_kv: true,
        ..put("a", value)
    };
    let first = kv(&client)
        .put(with_previous("1"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(first.prev_kv, None);
    let second = kv(&client)
        .put(with_previous("2"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(second.prev_kv.unwrap().value, "1");
    let same = PutRequest {
        ignore_value: true,
        ..put("a", "")
    };
    kv(&client).put(same).await.unwrap();

    let gone = kv(&client)
        .delete_range(delete("a", "b"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (
            gone.deleted,
            &gone.prev_kvs[0].value[..],
            gone.prev_kvs[0].version
        ),
        (1, &b"2"[..], 3)
    );
    assert_eq!(gone.header.unwrap().revision, 5);
    let nothing = kv(&client)
        .delete_range(delete("a", "b"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!((nothing.deleted, nothing.header.unwrap().revision), (0, 5));
}

#[tokio::test]
async fn invalid_puts_are_rejected_with_etcd_errors() {
    let (_node, client) = Node::with_client().await;
    let rejected = async |request| kv(&client).put(request).await.unwrap_err();
    for (request, code, text) in [
        (put("", "1"), Code::InvalidArgument, "key is not provided"),
        (
            PutRequest {
                ignore_value: true,
                ..put("a", "1")
            },
            Code::InvalidArgument,
            "value is provided",
        ),
        (
            PutRequest {
                ignore_lease: true,
                lease: 5,
                ..put("a", "1")
            },
            Code::InvalidArgument,
            "lease is provided",
        ),
        (
            PutRequest {
                ignore_value: true,
                ..put("b", "")
            },
            Code::InvalidArgument,
            "key not found",
        ),
        (
            PutRequest {
                lease: 5,
                ..put("a", "1")
            },
            Code::NotFound,
            "requested lease not found",
        ),
        (
            put("_conclave/a", "1"),
            Code::PermissionDenied,
            "permission denied",
        ),
    ] {
        assert_eq!(
            reported(&rejected(request).await),
            (code, &*format!("etcdserver: {text}"))
        );
    }
}

#[tokio::test]
async fn transactions_return_the_revision_that_each_operation_saw() {
    let (_node, client) = Node::with_client().await;
    let inner = success(vec![
        Op::RequestRange(from("a", "")),
        Op::RequestPut(put("b", "1")),
    ]);
    let mut request = success(vec![
        Op::RequestRange(from("a", "")),
        Op::RequestDeleteRange(delete("z", "")),
        Op::RequestPut(put("a", "1")),
        Op::RequestTxn(inner),
    ]);
    request.compare = vec![Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: "a".into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Compare::default()
    }];
    request.failure = success(vec![Op::RequestRange(from("a", "c"))]).success;
    let first = kv(&client).txn(request.clone()).await.unwrap().into_inner();
    assert!(first.succeeded);
    assert_eq!(first.header.as_ref().unwrap().revision, 2);
    assert_eq!(revisions(&first), [1, 1, 2, 0]);
    let Some(Done::ResponseTxn(inner)) = &first.responses[3].response else {
        panic!("not a transaction");
    };
    assert_eq!(revisions(inner), [2, 2]);

    let second = kv(&client).txn(request).await.unwrap().into_inner();
    assert!(!second.succeeded);
    assert_eq!(second.header.as_ref().unwrap().revision, 2);
    let Some(Done::ResponseRange(found)) = &second.responses[0].response else {
        panic!("not a range");
    };
    assert_eq!(
        (keys(found), found.header.as_ref().unwrap().revision),
        (vec!["a", "b"], 2)
    );

    let reads = success(vec![
        Op::RequestRange(from("a", "")),
        Op::RequestRange(from("b", "")),
    ]);
    let read = kv(&client).txn(reads).await.unwrap().into_inner();
    assert_eq!(
        (revisions(&read), read.header.unwrap().revision),
        (vec![2, 2], 2)
    );
}

#[tokio::test]
async fn invalid_transactions_are_rejected_with_etcd_errors() {
    let (_node, client) = Node::with_client().await;
    let future = RangeRequest {
        revision: 9,
        ..from("a", "")
    };
    let many = (0..129)
        .map(|number| Op::RequestPut(put(&number.to_string(), "")))
        .collect();
    let nothing = TxnRequest {
        failure: vec![RequestOp { request: None }],
        ..TxnRequest::default()
    };
    let puts = || vec![Op::RequestPut(put("a", "1")), Op::RequestPut(put("a", "2"))];
    for (request, code, text) in [
        (
            success(puts()),
            Code::InvalidArgument,
            "duplicate key given in txn request",
        ),
        (
            success(vec![Op::RequestTxn(success(puts()))]),
            Code::InvalidArgument,
            "duplicate key given in txn request",
        ),
        (
            success(many),
            Code::InvalidArgument,
            "too many operations in txn request",
        ),
        (nothing, Code::InvalidArgument, "key not found"),
        (
            success(vec![Op::RequestRange(future.clone())]),
            Code::OutOfRange,
            "mvcc: required revision is a future revision",
        ),
        (
            success(vec![
                Op::RequestPut(put("a", "1")),
                Op::RequestRange(future),
            ]),
            Code::OutOfRange,
            "mvcc: required revision is a future revision",
        ),
        (
            success(vec![Op::RequestPut(put("_conclave/a", "1"))]),
            Code::PermissionDenied,
            "permission denied",
        ),
    ] {
        let rejected = kv(&client).txn(request).await.unwrap_err();
        assert_eq!(reported(&rejected), (code, &*format!("etcdserver: {text}")));
    }
    let all = kv(&client)
        .range(from("\0", "\0"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!((all.count, all.header.unwrap().revision), (0, 1));
}

#[tokio::test]
async fn compacted_revisions_can_no_longer_be_read() {
    let (_node, client) = Node::with_client().await;
    let compact = async |revision| {
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        kv(&client).compact(request).await
    };
    compact(0).await.unwrap();
    for value in ["1", "2", "3"] {
        kv(&client).put(put("a", value)).await.unwrap();
    }
    let header = compact(3).await.unwrap().into_inner().header.unwrap();
    assert_eq!(header.revision, 4);
    let gone = (
        Code::OutOfRange,
        "etcdserver: mvcc: required revision has been compacted",
    );
    for again in [3, 0, -3] {
        assert_eq!(reported(&compact(again).await.unwrap_err()), gone);
    }
    let future = (
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision",
    );
    assert_eq!(reported(&compact(5).await.unwrap_err()), future);
    let at = |revision| RangeRequest {
        revision,
        ..from("a", "")
    };
    assert_eq!(reported(&kv(&client).range(at(2)).await.unwrap_err()), gone);
    let there = kv(&client).range(at(3)).await.unwrap().into_inner();
    assert_eq!(there.kvs[0].value, "2");
}

#[tokio::test]
async fn above_the_quota_puts_are_rejected_and_deletes_succeed() {
    let directory = Scratch::new("server");
    let options = conclave_server::options::Options {
        quota_backend_bytes: 10_000,
        // Otherwise the history of one key would make room.
        auto_compaction_retention: Some("0".to_owned()),
        ..alone(&directory)
    };
    let node = Node::start(&options).unwrap();
    node.await_ready();
    let client = node.connect().await;
    let until = std::time::Instant::now() + TIMEOUT;
    let rejected = loop {
        assert!(
            std::time::Instant::now() < until,
            "the quota was never reached"
        );
        if let Err(rejected) = kv(&client).put(put("a", &"x".repeat(5_000))).await {
            break rejected;
        }
    };
    let full = (
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded",
    );
    assert_eq!(reported(&rejected), full);
    let txn = success(vec![Op::RequestPut(put("a", "1"))]);
    assert_eq!(reported(&kv(&client).txn(txn).await.unwrap_err()), full);
    let gone = kv(&client)
        .delete_range(delete("a", ""))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(gone.deleted, 1);
}

#[tokio::test]
async fn deleting_the_key_of_a_lock_holder_passes_the_lock_to_the_next_waiter() {
    let (_node, client) = Node::with_client().await;
    let (one, two) = (client.open("one").await, client.open("two").await);
    let token = client.acquire(acquire("deploy", one, None)).await.unwrap();
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.acquire(acquire("deploy", two, None)).await }
    });
    let listed = async || {
        let request = v1::ListLocksRequest {
            name: "deploy".to_owned(),
            ..Default::default()
        };
        let list = client.locks().list(request).await.unwrap().into_inner();
        list.locks.first().map_or(0, |lock| lock.waiters_total)
    };
    let until = std::time::Instant::now() + TIMEOUT;
    while listed().await == 0 {
        assert!(std::time::Instant::now() < until, "nobody waits");
    }
    let gone = kv(&client)
        .delete_range(delete(&format!("deploy/{one:x}"), ""))
        .await;
    assert_eq!(gone.unwrap().into_inner().deleted, 1);
    assert!(waiting.await.unwrap().unwrap() > token);
}

#[tokio::test]
async fn without_a_leader_serializable_reads_work_unless_the_client_requires_a_leader() {
    let directory = Scratch::new("server");
    let mut nodes: Vec<Node> = three(&directory)
        .iter()
        .map(|options| Node::start(options).unwrap())
        .collect();
    nodes.iter().for_each(Node::await_ready);
    let client = nodes[0].connect().await;
    kv(&client).put(put("a", "1")).await.unwrap();
    for other in nodes.drain(1..) {
        other.stop().unwrap();
    }
    let wants_leader = || {
        let mut request = tonic::Request::new(RangeRequest {
            serializable: true,
            ..from("a", "")
        });
        request
            .metadata_mut()
            .insert("hasleader", "true".parse().unwrap());
        request
    };
    let until = std::time::Instant::now() + TIMEOUT;
    let rejected = loop {
        assert!(std::time::Instant::now() < until, "it never noticed");
        if let Err(rejected) = kv(&client).range(wants_leader()).await {
            break rejected;
        }
    };
    assert_eq!(
        reported(&rejected),
        (Code::Unavailable, "etcdserver: no leader")
    );
    let local = RangeRequest {
        serializable: true,
        ..from("a", "")
    };
    let found = kv(&client).range(local).await.unwrap().into_inner();
    assert_eq!(found.kvs[0].value, "1");
    // Other requests wait for a leader for as long as they do in etcd.
    let (mut one, mut other) = (kv(&client), kv(&client));
    let (read, written) = tokio::join!(one.range(from("a", "")), other.put(put("a", "2")));
    let timed_out = (Code::Unavailable, "etcdserver: request timed out");
    assert_eq!(reported(&read.unwrap_err()), timed_out);
    assert_eq!(reported(&written.unwrap_err()), timed_out);
}

#[tokio::test]
async fn requests_wait_until_a_leader_is_elected() {
    let directory = Scratch::new("server");
    let members = three(&directory);
    let first = Node::start(&members[0]).unwrap();
    let client = first.connect().await;
    let mut wants_leader = tonic::Request::new(put("a", "1"));
    wants_leader
        .metadata_mut()
        .insert("hasleader", "true".parse().unwrap());
    let rejected = kv(&client).put(wants_leader).await.unwrap_err();
    assert_eq!(
        reported(&rejected),
        (Code::Unavailable, "etcdserver: no leader")
    );

    let (to_put, to_read) = (client.clone(), client.clone());
    let written = tokio::spawn(async move { kv(&to_put).put(put("a", "1")).await });
    let request = RangeRequest {
        key: "b".into(),
        ..RangeRequest::default()
    };
    let read = tokio::spawn(async move { kv(&to_read).range(request).await });
    // Longer than a rejection would take.
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    assert!(!written.is_finished() && !read.is_finished());
    let others: Vec<Node> = members[1..]
        .iter()
        .map(|member| Node::start(member).unwrap())
        .collect();
    written.await.unwrap().unwrap();
    read.await.unwrap().unwrap();
    drop(others);
}

#[tokio::test]
async fn a_stopping_server_rejects_no_request_of_connected_clients() {
    let directory = Scratch::new("server");
    let node = Node::alone(&directory);
    let mut writers = Vec::new();
    for number in 0..32 {
        let mut kv = kv(&node.connect().await);
        let key = format!("k{number}");
        kv.put(put(&key, "v")).await.unwrap();
        writers.push(tokio::spawn(async move {
            loop {
                if let Err(status) = kv.put(put(&key, "v")).await {
                    return status;
                }
            }
        }));
    }
    node.request_stop();
    for writer in writers {
        // The next request finds no server; the stopping server rejected none.
        let ended = timeout(TIMEOUT, writer).await.unwrap().unwrap();
        assert!(!ended.message().starts_with("etcdserver"), "{ended:?}");
    }
    node.stop().unwrap();
}
