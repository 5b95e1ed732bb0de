//! A test case's watch stream, and a record of everything received on it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, Ordering},
    },
};

use conclave_proto::etcd::{
    etcdserverpb::{
        WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        watch_client::WatchClient, watch_request::RequestUnion,
    },
    mvccpb::Event,
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::{
    names::{Names, Normalize as _},
    poll_briefly,
    step::terse,
};

/// The ID of every stream's first watch. Its events show how far the stream has progressed.
pub const FENCE: i64 = 7777;
/// The key that the fence watches.
pub const FENCE_KEY: &[u8] = b"~fence";

/// Everything received, by watch and in order. Events are flattened, because their batching into
/// responses depends on timing.
#[derive(Debug, Default)]
pub struct Received {
    log: BTreeMap<i64, Vec<Line>>,
    /// Responses to requests, in order of arrival.
    controls: Vec<WatchResponse>,
    fenced: i64,
    ended: bool,
    /// Protocol violations.
    pub wrong: Vec<String>,
    /// For each watch, the revision of its latest event and whether more fragments must follow.
    newest: BTreeMap<i64, (i64, bool)>,
}

#[derive(Clone, Debug)]
enum Line {
    Control(WatchResponse),
    Event(Event),
}

pub struct Watching {
    requests: mpsc::Sender<WatchRequest>,
    arrived: Arc<Mutex<Received>>,
    /// The highest start revision of the stream's watches.
    last_start: AtomicI64,
    reader: JoinHandle<()>,
}

impl Watching {
    /// Opens a stream and creates its fence watch.
    pub async fn open(channel: Channel) -> Self {
        let (requests, receiver) = mpsc::channel(64);
        let arrived = Arc::new(Mutex::new(Received::default()));
        let log = arrived.clone();
        let reader = tokio::spawn(async move {
            let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
            let mut stream = match client.watch(ReceiverStream::new(receiver)).await {
                Ok(response) => response.into_inner(),
                Err(status) => return log.lock().unwrap().ended(&status),
            };
            loop {
                match stream.message().await {
                    Ok(Some(response)) => log.lock().unwrap().take(response),
                    Ok(None) => return log.lock().unwrap().ended(&tonic::Status::ok("")),
                    Err(status) => return log.lock().unwrap().ended(&status),
                }
            }
        });
        let stream = Self {
            requests,
            arrived,
            last_start: AtomicI64::new(0),
            reader,
        };
        let fence = WatchCreateRequest {
            key: FENCE_KEY.into(),
            watch_id: FENCE,
            ..WatchCreateRequest::default()
        };
        stream.create(fence).await;
        stream
    }

    async fn send(&self, union: RequestUnion) {
        let request = WatchRequest {
            request_union: Some(union),
        };
        // Sending fails if the stream has ended, which the reader has already recorded.
        self.requests.send(request).await.ok();
    }

    /// Sends a request and waits for its response. Returns `None` if the stream is broken.
    async fn round_trip(&self, union: RequestUnion) -> Option<WatchResponse> {
        let before = self.with(|arrived| arrived.controls.len());
        self.send(union).await;
        poll_briefly(|| async {
            self.with(|arrived| match arrived.controls.get(before) {
                None if arrived.ended => Some(None),
                response => response.cloned().map(Some),
            })
        })
        .await
        .flatten()
    }

    /// Returns whether a watch may not have started yet, judging by the fence.
    pub fn begins_later(&self) -> bool {
        let last = self.last_start.load(Ordering::Relaxed);
        self.with(|arrived| last > arrived.fenced)
    }

    pub fn has_start_revision(&self) -> bool {
        self.last_start.load(Ordering::Relaxed) > 0
    }

    pub async fn create(&self, create: WatchCreateRequest) -> Option<WatchResponse> {
        self.last_start
            .fetch_max(create.start_revision, Ordering::Relaxed);
        self.round_trip(RequestUnion::CreateRequest(create)).await
    }

    /// Cancels a watch. There is no response if the watch does not exist.
    pub async fn cancel(&self, id: i64) -> Option<WatchResponse> {
        let known = self.with(|arrived| arrived.is_there(id));
        let request = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id });
        if !known {
            self.send(request).await;
            return None;
        }
        self.round_trip(request).await
    }

    pub async fn progress(&self) -> Option<WatchResponse> {
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        self.round_trip(request).await
    }

    /// Waits for the fence event at `revision`, or until a timeout.
    pub async fn fenced(&self, revision: i64) {
        poll_briefly(|| async {
            self.with(|arrived| (arrived.ended || arrived.fenced >= revision).then_some(()))
        })
        .await;
    }

    pub fn with<T>(&self, look: impl FnOnce(&Received) -> T) -> T {
        look(&self.arrived.lock().unwrap())
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Received {
    /// Returns everything received, normalized, by watch and in order.
    pub fn shown(&self, names: &Names) -> Vec<String> {
        let mut all = Vec::new();
        for (id, log) in &self.log {
            for line in log {
                let shown = match line.clone() {
                    Line::Control(mut response) => {
                        response.shown(names);
                        format!("{response:?}")
                    }
                    Line::Event(mut event) => {
                        event.shown(names);
                        format!("{event:?}")
                    }
                };
                all.push(format!("watch {id}: {}", terse(&shown)));
            }
        }
        all.extend(self.wrong.iter().map(|line| format!("WRONG: {line}")));
        all
    }

    fn ended(&mut self, status: &tonic::Status) {
        let (code, text) = (status.code(), status.message());
        self.wrong.push(format!("ended with {code:?} {text}"));
        self.ended = true;
    }

    fn take(&mut self, response: WatchResponse) {
        self.check(&response);
        let id = response.watch_id;
        let current = response.header.as_ref().map_or(0, |header| header.revision);
        let control = response.created || response.canceled || response.events.is_empty();
        let log = self.log.entry(id).or_default();
        if control {
            log.push(Line::Control(response.clone()));
            // Cancellation due to compaction is unsolicited, so it is no response to a request.
            if response.compact_revision == 0 {
                self.controls.push(response);
            }
            return;
        }
        if id == FENCE {
            self.fenced = current;
        }
        log.extend(response.events.into_iter().map(Line::Event));
    }

    /// Checks the invariants that hold for every response.
    fn check(&mut self, response: &WatchResponse) {
        let id = response.watch_id;
        let header = response.header.as_ref().map_or(0, |header| header.revision);
        let (mut newest, open) = self.newest.get(&id).copied().unwrap_or_default();
        for (at, event) in response.events.iter().enumerate() {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let parted = at == 0 && revision == newest && !open;
            if revision < newest || parted || revision > header {
                let reported = format!("{revision} after {newest} in a response at {header}");
                self.wrong.push(format!("watch {id}: {reported}"));
            }
            newest = revision;
        }
        self.newest.insert(id, (newest, response.fragment));
    }

    /// Returns whether there is a watch to cancel, even one that a compaction has cancelled.
    fn is_there(&self, id: i64) -> bool {
        let of = |what: fn(&WatchResponse) -> bool| {
            let controls = self.controls.iter();
            controls.filter(|c| c.watch_id == id && what(c)).count()
        };
        of(|c| c.created && !c.canceled) > of(|c| c.canceled)
    }
}
