//! Compares this gateway with etcd's, each backed by an etcd. Skipped if `etcd` is not installed.

use std::time::Duration;

use conclave_testkit::Etcd;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{service::Routes, transport::Endpoint};

use super::{
    etcd::{PATHS, VERSIONS},
    *,
};

const LONG: Duration = Duration::from_secs(30);

/// Starts an etcd and waits until it serves; `None` if it is not installed.
async fn etcd() -> Option<Etcd> {
    let etcd = Etcd::single("json")?;
    let address = &etcd.endpoints()[0];
    let range = || post(address, "/v3/kv/range", r#"{"key":"YQ=="}"#, 1);
    let serving = async {
        while TcpStream::connect(address).await.is_err() || range().await.0 != 200 {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LONG, serving).await.expect("etcd serves in time");
    Some(etcd)
}

/// Starts this gateway in front of the gRPC server at `services`. It stops with the test.
async fn gateway(services: &str) -> String {
    let channel = Endpoint::from_shared(format!("http://{services}")).unwrap();
    let router = routes(&channel.connect_lazy(), &Budget::new(64 << 20), 1 << 20);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = tonic::transport::Server::builder()
        .accept_http1(true)
        .add_routes(Routes::from(router))
        .serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(serve);
    address
}

/// Returns the HTTP status and the first `count` JSON objects of the response.
async fn post(address: &str, path: &str, body: &str, count: usize) -> (u16, Vec<Value>) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let head = format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(body.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    let read = async {
        loop {
            let text = String::from_utf8_lossy(&response).into_owned();
            let objects: Vec<Value> = text
                .lines()
                .filter(|line| line.starts_with('{'))
                .filter_map(|line| {
                    let mut values = serde_json::Deserializer::from_str(line).into_iter();
                    values.next()?.ok()
                })
                .collect();
            if objects.len() >= count {
                let code = text.split(' ').nth(1).unwrap().parse().unwrap();
                return (code, objects);
            }
            let read = stream.read_buf(&mut response).await.unwrap();
            assert_ne!(read, 0, "{path} {body}: only {text}");
        }
    };
    timeout(LONG, read)
        .await
        .unwrap_or_else(|_| panic!("no answer to {path} {body}"))
}

/// Removes fields that differ between servers.
fn normalized(value: &mut Value) {
    const OWN: [&str; 10] = [
        "cluster_id",
        "member_id",
        "leader",
        "peerURLs",
        "clientURLs",
        "raftIndex",
        "raftAppliedIndex",
        "dbSize",
        "dbSizeInUse",
        // Each etcd raises it some time after its start.
        "storageVersion",
    ];
    match value {
        Value::Array(values) => values.iter_mut().for_each(normalized),
        Value::Object(fields) => {
            OWN.iter().for_each(|name| drop(fields.remove(*name)));
            // A member ID or a server-chosen lease ID.
            if let Some(id) = fields.get_mut("ID")
                && id.as_str().is_some_and(|id| id.len() > 6)
            {
                *id = json!("long");
            }
            fields.values_mut().for_each(normalized);
        }
        _ => {}
    }
}

/// Path, body, and the number of JSON objects to wait for.
const REQUESTS: [(&str, &str, usize); 34] = [
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#, 1),
    (
        "kv/put",
        r#"{"key":"Zm9v","value":"YmFy","prevKv":true}"#,
        1,
    ),
    (
        "kv/put",
        r#"{"key":"Zm9v","value":"YmFy","prev_kv":true}"#,
        1,
    ),
    ("kv/put", r#"{"key":"YQ==","value":"//8="}"#, 1),
    ("kv/put", r#"{"key":"Zm9v","lease":"99"}"#, 1),
    ("kv/range", r#"{"key":"Zm9v"}"#, 1),
    (
        "kv/range",
        r#"{"key":"AA==","rangeEnd":"AA==","limit":1}"#,
        1,
    ),
    (
        "kv/range",
        r#"{"key":"AA==","range_end":"AA==","limit":"1"}"#,
        1,
    ),
    (
        "kv/range",
        r#"{"key":"Zm9v","sort_order":"DESCEND","sortTarget":1}"#,
        1,
    ),
    ("kv/range", r#"{"key":"Zm9v","count_only":true}"#, 1),
    ("kv/range", r#"{"key":"bm9uZQ=="}"#, 1),
    ("kv/range", r#"{"key":"Zm9v","unknown":{"a":[1]}}"#, 1),
    ("kv/range", r#"{"key":"Zm9v","revision":"100000"}"#, 1),
    ("kv/range", r#"{"key":null}"#, 1),
    ("kv/range", "{}", 1),
    ("kv/range", "", 1),
    ("kv/range", r#"{"key":"#, 1),
    ("kv/range", "[]", 1),
    ("kv/range", r#"{"key":"!!"}"#, 1),
    ("kv/range", r#"{"key":"Zm9v","limit":"abc"}"#, 1),
    (
        "kv/txn",
        r#"{"compare":[{"key":"Zm9v","target":"VALUE","value":"YmFy","result":"EQUAL"}],
            "success":[{"requestPut":{"key":"Yg==","value":"YQ=="}},
                       {"request_range":{"key":"Zm9v"}},
                       {"request_delete_range":{"key":"Yg=="}},
                       {"request_txn":{"failure":[{"request_range":{"key":"Zm9v"}}]}}],
            "failure":[]}"#,
        1,
    ),
    (
        "kv/txn",
        r#"{"success":[{"request_put":{"key":"YQ=="}},{"request_put":{"key":"YQ=="}}]}"#,
        1,
    ),
    ("kv/txn", r#"{"success":[{}]}"#, 1),
    ("kv/deleterange", r#"{"key":"YQ==","prev_kv":true}"#, 1),
    ("lease/grant", r#"{"TTL":"60"}"#, 1),
    ("lease/grant", r#"{"TTL":60,"ID":77}"#, 1),
    ("lease/keepalive", r#"{"ID":"77"}{"ID":78}"#, 2),
    ("lease/timetolive", r#"{"ID":78,"keys":true}"#, 1),
    ("kv/lease/revoke", r#"{"ID":78}"#, 1),
    ("cluster/member/list", "{}", 1),
    ("lock/unlock", "{}", 1),
    (
        "watch",
        r#"{"create_request":{"key":"Zm9v","watch_id":"7","start_revision":2,"filters":["NODELETE"]}}"#,
        2,
    ),
    // Without events, which etcd may send before or after its second response.
    (
        "watch",
        r#"{"create_request":{"key":"Zm9v","watch_id":"7"}}
           {"create_request":{"key":"Zm9v","watch_id":7}}"#,
        2,
    ),
    ("maintenance/status", "{}", 1),
];

/// Newer versions of grpc-gateway map FAILED_PRECONDITION to 400.
fn newer(code: u16) -> u16 {
    if code == 412 { 400 } else { code }
}

#[tokio::test]
async fn json_responses_match_etcds_gateway() {
    let (Some(theirs), Some(behind_ours)) = (etcd().await, etcd().await) else {
        return;
    };
    let ours = gateway(&behind_ours.endpoints()[0]).await;
    for version in VERSIONS {
        for (path, body, count) in REQUESTS {
            let path = format!("/{version}/{path}");
            let (code, mut expected) = post(&theirs.endpoints()[0], &path, body, count).await;
            let (our_code, mut actual) = post(&ours, &path, body, count).await;
            expected.iter_mut().for_each(normalized);
            actual.iter_mut().for_each(normalized);
            if let Some(message) = expected[0]["message"].as_str() {
                assert_eq!(actual[0]["error"], actual[0]["message"]);
                // JSON parse errors are worded differently, and newer gateways omit `error`.
                let is_of_the_service = message.starts_with("etcdserver: ");
                for values in [&mut expected, &mut actual] {
                    let message = is_of_the_service.then(|| &values[0]["message"]);
                    values[0] = json!({ "code": values[0]["code"], "message": message });
                }
            }
            assert_eq!(our_code, newer(code), "{path} {body}: {actual:?}");
            assert_eq!(actual, expected, "{path} {body}");
        }
    }
}

#[tokio::test]
async fn a_json_watch_stream_stays_open_and_accepts_further_requests() {
    let Some(etcd) = etcd().await else {
        return;
    };
    let ours = gateway(&etcd.endpoints()[0]).await;
    let mut stream = TcpStream::connect(&ours).await.unwrap();
    let head = "POST /v3/watch HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    let create = |key: &str| {
        let json = format!(r#"{{"create_request":{{"key":"{key}"}}}}"#);
        format!("{:x}\r\n{json}\r\n", json.len())
    };
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut reported = Vec::new();
    let mut reported_of = async |stream: &mut TcpStream, text: &str| {
        let read = async {
            while !String::from_utf8_lossy(&reported).contains(text) {
                assert_ne!(stream.read_buf(&mut reported).await.unwrap(), 0);
            }
        };
        timeout(LONG, read)
            .await
            .unwrap_or_else(|_| panic!("nothing of {text}"));
    };
    stream.write_all(create("YQ==").as_bytes()).await.unwrap();
    reported_of(&mut stream, r#""created":true"#).await;
    let put = post(&ours, "/v3/kv/put", r#"{"key":"YQ==","value":"b25l"}"#, 1).await;
    assert_eq!(put.0, 200);
    reported_of(&mut stream, "b25l").await;
    stream.write_all(create("Yg==").as_bytes()).await.unwrap();
    reported_of(&mut stream, r#""watch_id":"1""#).await;
}

#[tokio::test]
async fn early_stream_errors_set_the_http_status() {
    let nobody = format!("127.0.0.1:{}", conclave_testkit::free_ports(1)[0]);
    let ours = gateway(&nobody).await;
    let (code, body) = post(&ours, "/v3/election/observe", r#"{"name":"YQ=="}"#, 1).await;
    assert_eq!((code, &body[0]["error"]["grpc_code"]), (503, &json!(14)));
    let (code, body) = post(&ours, "/v3/watch", r#"{"create_request":1}"#, 1).await;
    assert_eq!((code, &body[0]["error"]["code"]), (400, &json!(3)));
    let (code, body) = post(&ours, "/v3/kv/put", "{}", 1).await;
    assert_eq!((code, &body[0]["code"]), (503, &json!(14)));
}

#[test]
fn every_method_of_the_schemas_has_a_path() {
    let packages = ["etcdserverpb", "v3lockpb", "v3electionpb"];
    let services = SCHEMAS
        .services()
        .filter(|service| packages.contains(&service.package_name()));
    let mut count = 0;
    for method in services.flat_map(|service| service.methods().collect::<Vec<_>>()) {
        let name = format!("{}/{}", method.parent_service().full_name(), method.name());
        // etcd added this method without an HTTP path.
        let is_served = PATHS.iter().any(|(known, _)| *known == name);
        assert_eq!(is_served, name != "etcdserverpb.KV/RangeStream", "{name}");
        count += 1;
    }
    assert_eq!(count, 49);
}

#[test]
fn the_grpc_handler_knows_every_method_and_which_ones_stream_requests() {
    for method in METHODS.values() {
        let path = method.path.as_str();
        assert_eq!(
            crate::api::request::streams_requests(path),
            method.streams_in,
            "{path}"
        );
        let rpc = method.rpc.unwrap_or_else(|| panic!("{path}"));
        assert_eq!(rpc.is_native(), method.dialect == Dialect::Native);
    }
}
