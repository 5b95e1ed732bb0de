//! Loads that each exceed a member's memory unless it bounds them. Rejections are expected.

use std::{
    io::Write as _,
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use conclave_proto::etcd::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, kv_client::KvClient,
    request_op::Request,
};
use tokio::{task::JoinSet, time::sleep};
use tonic::transport::{Channel, Endpoint};

/// The connections that [`Loads::start`] opens.
pub const CONNECTIONS: u64 = 48 + 2 + 20 + 300 + 24;
const UPLOAD_BYTES: usize = 1_400_000;

pub fn kv(port: u16) -> KvClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
    KvClient::new(endpoint.connect_lazy()).max_decoding_message_size(usize::MAX)
}

pub fn put(key: String, value: &Bytes) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.clone(),
        ..PutRequest::default()
    }
}

/// The keys that start with `read/`.
fn range() -> RangeRequest {
    RangeRequest {
        key: "read/".into(),
        range_end: "read0".into(),
        ..RangeRequest::default()
    }
}

/// Writes small keys, and deletes them with one command that returns them. Returns their number.
pub async fn fill_and_delete(port: u16, keys: u64) -> u64 {
    let (mut kv, value) = (kv(port), Bytes::from("value"));
    for batch in Vec::from_iter(0..keys).chunks(4_000) {
        let puts = batch.iter().map(|key| RequestOp {
            request: Some(Request::RequestPut(put(format!("read/{key}"), &value))),
        });
        let txn = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        kv.txn(txn).await.unwrap();
    }
    let RangeRequest { key, range_end, .. } = range();
    let delete = DeleteRangeRequest {
        key,
        range_end,
        prev_kv: true,
    };
    let deleted = kv.delete_range(delete).await.unwrap().into_inner();
    deleted.prev_kvs.len() as u64
}

/// Running loads. They stop on drop.
#[derive(Default)]
pub struct Loads {
    tasks: JoinSet<()>,
    unread: Vec<TcpStream>,
    pub reads: Arc<AtomicU64>,
}

impl Loads {
    pub fn start(&mut self, port: u16) {
        for _ in 0..48 {
            let kv = kv(port);
            self.repeat(self.reads.clone(), move || {
                let mut kv = kv.clone();
                async move { kv.range(range()).await.is_ok() }
            });
        }
        self.start_transactions(port);
        let value = Bytes::from(vec![7; UPLOAD_BYTES]);
        let connections = Vec::from_iter((0..20).map(|_| kv(port)));
        for kv in connections.into_iter().cycle().take(500) {
            let value = value.clone();
            self.repeat(Arc::default(), move || {
                let (mut kv, put) = (kv.clone(), put("hot".to_owned(), &value));
                async move { kv.put(put).await.is_ok() }
            });
        }
        // In base64: `hot`, `read/` and `read0`.
        let watch = r#"{"create_request": {"key": "aG90"}}"#;
        self.leave_unread(port, 300, "/v3/watch", watch);
        let range = r#"{"key": "cmVhZC8=", "range_end": "cmVhZDA="}"#;
        self.leave_unread(port, 24, "/v3/kv/range", range);
    }

    /// A transaction with 32 ranges. Its response is dropped after the first bytes, since the
    /// test's process would need a gigabyte for it.
    fn start_transactions(&mut self, port: u16) {
        let read = RequestOp {
            request: Some(Request::RequestRange(range())),
        };
        let txn = TxnRequest {
            success: vec![read; 32],
            ..TxnRequest::default()
        };
        let kv = kv(port).max_decoding_message_size(1 << 20);
        self.repeat(Arc::default(), move || {
            let (mut kv, txn) = (kv.clone(), txn.clone());
            async move { kv.txn(txn).await.is_ok() }
        });
    }

    /// Calls for ever, counts successes, and backs off after a failure.
    fn repeat<F: Future<Output = bool> + Send>(
        &mut self,
        successes: Arc<AtomicU64>,
        call: impl Fn() -> F + Send + 'static,
    ) {
        self.tasks.spawn(async move {
            loop {
                if call().await {
                    successes.fetch_add(1, Ordering::Relaxed);
                } else {
                    sleep(Duration::from_secs(3)).await;
                }
            }
        });
    }

    fn leave_unread(&mut self, port: u16, count: usize, path: &str, body: &str) {
        let length = body.len();
        let head = format!("POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}");
        for _ in 0..count {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
            write!(stream, "{head}\r\n\r\n{body}").unwrap();
            self.unread.push(stream);
        }
    }
}
