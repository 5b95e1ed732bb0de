//! Transfers checkpoints between members on separate connections.
//!
//! The receiver uses its own thread and runtime, so neither the node nor its links are blocked. The
//! sender also reads on a separate thread, at the configured rate. Backpressure bounds
//! memory on both sides: the sender waits for the network, and the receiver for its disk.
//!
//! Job bodies come first, since they may take long, and the log is retained only from the start of
//! the checkpoint. The few that arrive meanwhile follow before its last record.

use std::{error::Error, io, sync::Arc, thread, time::Duration};

use bytes::Bytes;
use conclave_core::{
    checkpoint::{CheckpointStore as _, FjallCheckpoints, Sink},
    ids::{Index, NodeId},
    limits,
    node::{Handle, Sent},
    payloads::Store,
    replica::Fetch,
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{
    CheckpointChunk, FetchRequest, PeerGreeting, peer_client::PeerClient,
};
use hyper_util::rt::TokioIo;
use tokio::{
    runtime::Builder,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task, time,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status, Streaming,
    transport::{self, Endpoint},
};
use tower::service_fn;

use super::{Link, Peers, dialler::Dialler, payloads};
use crate::{
    config::{options::Member, tls::HTTP_2},
    throttle::{self, RateLimiter, STALL_TIMEOUT, TransferError},
};

/// Interval and timeout of the HTTP/2 pings that detect a dead host. Together they stay below
/// `CHUNK_WITHIN`, and free the sender for another receiver within seconds.
pub(super) const KEEPALIVE: Duration = Duration::from_secs(2);
/// The HTTP/2 window, large enough for several chunks in flight.
pub(super) const WINDOW_BYTES: u32 = 4 << 20;
/// Maximum message size. A single record can exceed a chunk, and a value restored from etcd may
/// have any size that protobuf allows.
const MESSAGE_BYTES_MAX: usize = 2 << 30;
/// How long the receiver waits for the next chunk. It must exceed the longest pause of the sender's
/// rate limiter, but a sender whose disk hangs is abandoned.
pub(super) const CHUNK_WITHIN: Duration = Duration::from_secs(10);
/// The receiver's polling interval while its disk is slower than the network. Short, since the disk
/// idles once its queue has drained.
const FULL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Chunks buffered for the network: about 1 MiB, so that reading and sending overlap.
const QUEUED_MAX: usize = 8;
/// Minimum time to retain the log after a sent checkpoint. The receiver loads the checkpoint, and
/// then needs the following entries.
const LOG_RETENTION_MIN: Duration = Duration::from_secs(60);
/// For a large state, that takes up to this many times as long as the transfer.
const LOG_RETENTION_TRANSFERS: u32 = 10;

/// Each pass fetches the job bodies that arrived during the one before, until a pass is short. The
/// limit ensures that the checkpoint follows even if producers keep every pass long.
const PASSES_MAX: usize = 4;
/// A pass with fewer bytes is short. Few bodies arrive during it, so fetching the rest after the
/// checkpoint adds little to the time for which the log is retained.
const SHORT_PASS_BYTES: u64 = 64 << 20;

pub(super) type Client = PeerClient<transport::Channel>;

/// Fetches a checkpoint on a new thread. The sink is always dropped at the end; the records
/// themselves show whether they are complete.
pub(super) fn start(link: &Link, peers: &Peers, fetch: Fetch, sink: Sink) {
    let link = link.clone();
    let dialler = Arc::clone(&peers.dialler);
    let greeting = peers.greeting;
    let store = Arc::clone(&peers.payloads.store);
    let run = move || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let member = &link.member;
        tracing::info!(
            peer = member.name,
            at_least = fetch.at_least,
            "requesting a checkpoint"
        );
        let received = runtime.block_on(async {
            let client = connect(member, dialler).await?;
            receive(client, greeting, fetch, &sink, &store).await
        });
        match received {
            Ok((bytes, job_bytes)) => {
                tracing::info!(
                    peer = member.name,
                    bytes,
                    job_bytes,
                    "received a checkpoint"
                );
            }
            Err(error) => {
                tracing::warn!(peer = member.name, %error, "cannot fetch a checkpoint");
            }
        }
        runtime.shutdown_background();
        io::Result::Ok(())
    };
    let name = "conclave-fetch".to_owned();
    if let Err(error) = thread::Builder::new().name(name).spawn(run) {
        tracing::warn!(%error, "cannot start the checkpoint fetch thread");
    }
}

/// Returns the sizes of the checkpoint and of the payloads.
async fn receive(
    mut client: Client,
    greeting: PeerGreeting,
    fetch: Fetch,
    sink: &Sink,
    store: &Arc<Store>,
) -> Result<(usize, u64), FetchError> {
    let mut payload_bytes = 0;
    for _ in 0..PASSES_MAX {
        let bytes = payloads::catch_up(&mut client, greeting, store).await?;
        payload_bytes += bytes;
        if bytes < SHORT_PASS_BYTES {
            break;
        }
    }
    let request = FetchRequest {
        greeting: Some(greeting),
        at_least: fetch.at_least,
    };
    let response = time::timeout(CHUNK_WITHIN, client.fetch(request)).await;
    let mut chunks = response.map_err(|_| FetchError::Silent)??.into_inner();
    let mut bytes = 0;
    let mut last = None;
    while let Some(CheckpointChunk { mut records }) = next(&mut chunks).await? {
        bytes += records.iter().map(Bytes::len).sum::<usize>();
        records.splice(..0, last);
        last = records.pop();
        put(sink, records).await?;
    }
    payload_bytes += payloads::catch_up(&mut client, greeting, store).await?;
    put(sink, Vec::from_iter(last)).await?;
    Ok((bytes, payload_bytes))
}

pub(super) async fn connect(member: &Member, dialler: Arc<Dialler>) -> Result<Client, FetchError> {
    let url = member.peer_url.clone();
    let connect = service_fn(move |_| {
        let dialler = Arc::clone(&dialler);
        let url = url.clone();
        async move { dialler.dial(&url, HTTP_2).await.map(TokioIo::new) }
    });
    let channel = endpoint(member)?.connect_with_connector(connect).await;
    let channel = channel.map_err(FetchError::Unreachable)?;
    Ok(PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
}

fn endpoint(member: &Member) -> Result<Endpoint, FetchError> {
    // The dialler handles TLS, so tonic must see a plaintext URL.
    let url = match member.peer_url.socket() {
        Some(_) => "http://localhost".to_owned(),
        None => member.peer_url.recorded(),
    };
    let endpoint = Endpoint::from_shared(url);
    Ok(endpoint
        .map_err(FetchError::Unreachable)?
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES))
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("the member is unreachable: {}", root(.0))]
    Unreachable(transport::Error),
    #[error("the member did not respond in time")]
    Silent,
    #[error("this member is shutting down")]
    Ending,
    #[error("a job body was corrupted in transit")]
    Corrupt,
    #[error("the member cannot read some job bodies")]
    Unreadable,
    #[error("cannot store job bodies: {0}")]
    Disk(io::Error),
    #[error(
        "the disk has no room for the job bodies; enlarge it, or, if all other members are up and \
         miss no bodies, stop this one and delete `payloads` in its data directory"
    )]
    Full,
    #[error("the member stopped sending")]
    Incomplete,
    #[error("{}", .0.message())]
    Rejected(#[from] Status),
}

/// The root cause of an error; the rest of the chain adds nothing.
fn root<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let mut root = error;
    while let Some(source) = root.source() {
        root = source;
    }
    root
}

pub(super) async fn next<T>(chunks: &mut Streaming<T>) -> Result<Option<T>, FetchError> {
    let next = time::timeout(CHUNK_WITHIN, chunks.message()).await;
    Ok(next.map_err(|_| FetchError::Silent)??)
}

/// Passes records to the sink. Does not block the thread, which must still acknowledge pings.
async fn put(sink: &Sink, mut records: Vec<Bytes>) -> Result<(), FetchError> {
    use std::sync::mpsc::TrySendError;
    loop {
        match sink.try_send(records) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Full(back)) => records = back,
            Err(TrySendError::Disconnected(_)) => return Err(FetchError::Ending),
        }
        time::sleep(FULL_POLL_INTERVAL).await;
    }
}

/// Sends checkpoints, one at a time.
#[derive(Debug)]
pub(crate) struct Sender {
    store: FjallCheckpoints,
    handle: Handle<Coordinator>,
    permits: Arc<Semaphore>,
    bytes_per_second: u64,
}

pub(super) type Chunks = ReceiverStream<Result<CheckpointChunk, Status>>;

impl Sender {
    pub(crate) fn new(
        store: FjallCheckpoints,
        handle: Handle<Coordinator>,
        bytes_per_second: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            store,
            handle,
            permits: Arc::new(Semaphore::new(1)),
            bytes_per_second,
        })
    }

    /// Starts sending the latest checkpoint if it includes entry `at_least`. Otherwise requests a
    /// new one and fails.
    pub(super) fn send(
        self: &Arc<Self>,
        at_least: Index,
        receiver: NodeId,
        peer: &str,
    ) -> Result<Chunks, Status> {
        let busy = |_| Status::unavailable("already sending a checkpoint to another member");
        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(busy)?;
        let at = self.handle.checkpoint();
        if at == 0 || at < at_least {
            self.handle.want_checkpoint(at_least);
            let reason = format!("no checkpoint includes entry {at_least} yet");
            return Err(Status::unavailable(reason));
        }
        let (chunks, stream) = mpsc::channel(QUEUED_MAX);
        let sent = self.handle.keep_log_for(receiver, at);
        let run = Arc::clone(self).run(at, peer.to_owned(), permit, sent, chunks);
        tokio::spawn(run);
        Ok(ReceiverStream::new(stream))
    }

    async fn run(
        self: Arc<Self>,
        at: Index,
        peer: String,
        permit: OwnedSemaphorePermit,
        sent: Sent,
        chunks: mpsc::Sender<Result<CheckpointChunk, Status>>,
    ) {
        tracing::info!(peer, checkpoint = at, "sending a checkpoint");
        let began = time::Instant::now();
        let writer = ChunkWriter::new(chunks, STALL_TIMEOUT, self.bytes_per_second);
        let is_sent = read(self.store.clone(), at, &peer, writer).await;
        drop(permit);
        if is_sent {
            tracing::info!(peer, checkpoint = at, "sent a checkpoint");
            time::sleep(LOG_RETENTION_MIN.max(LOG_RETENTION_TRANSFERS * began.elapsed())).await;
        }
        drop(sent);
    }
}

/// Reads a checkpoint on a blocking thread and sends it, aborting if the receiver stalls.
/// Returns whether all of it was sent. No checkpoint file stays open afterwards.
async fn read(store: FjallCheckpoints, at: Index, peer: &str, mut writer: ChunkWriter) -> bool {
    let failures = writer.chunks.clone();
    let read = task::spawn_blocking(move || {
        let mut put = Ok(());
        store.read(at.into(), &mut |record| {
            put = writer.put(record);
            put.is_ok()
        })?;
        Ok::<_, io::Error>(put.and_then(|()| writer.flush()))
    });
    match read.await {
        Ok(Ok(Ok(()))) => true,
        Ok(Ok(Err(TransferError::Stalled))) => {
            tracing::warn!(
                peer,
                checkpoint = at,
                "checkpoint transfer stalled; the member may request it again"
            );
            false
        }
        Ok(Ok(Err(TransferError::Gone))) => false,
        Ok(Err(error)) => {
            tracing::warn!(checkpoint = at, %error, "cannot read a checkpoint to send it");
            let status = Status::unavailable("the checkpoint cannot be read");
            failures.try_send(Err(status)).ok();
            false
        }
        // A panic ends the process in release builds.
        Err(_) => false,
    }
}

/// Packs records into chunks, and sends them at a limited rate.
struct ChunkWriter {
    chunks: mpsc::Sender<Result<CheckpointChunk, Status>>,
    stall_timeout: Duration,
    packed: CheckpointChunk,
    packed_bytes: usize,
    pace: RateLimiter,
}

impl ChunkWriter {
    fn new(
        chunks: mpsc::Sender<Result<CheckpointChunk, Status>>,
        stall_timeout: Duration,
        bytes_per_second: u64,
    ) -> Self {
        Self {
            chunks,
            stall_timeout,
            packed: CheckpointChunk::default(),
            packed_bytes: 0,
            pace: RateLimiter::new(bytes_per_second),
        }
    }

    fn put(&mut self, record: &[u8]) -> Result<(), TransferError> {
        self.packed_bytes += record.len();
        self.packed.records.push(Bytes::copy_from_slice(record));
        if self.packed_bytes < limits::CHECKPOINT_CHUNK_BYTES {
            return Ok(());
        }
        self.flush()
    }

    fn flush(&mut self) -> Result<(), TransferError> {
        let chunk = std::mem::take(&mut self.packed);
        self.pace.wait_for(std::mem::take(&mut self.packed_bytes));
        throttle::put(&self.chunks, Ok(chunk), self.stall_timeout)
    }
}

#[cfg(test)]
mod tests {

    use conclave_testkit::Scratch;

    use super::*;

    const AT: Index = 7;

    /// A store whose checkpoint has more chunks than may wait for the network.
    fn store(directory: &Scratch) -> FjallCheckpoints {
        let mut store = FjallCheckpoints::open(directory.to_path_buf()).unwrap();
        store.write(AT.into(), &mut records()).unwrap();
        store
    }

    fn records() -> impl Iterator<Item = Bytes> {
        let record = |number: u8| Bytes::from(vec![number; limits::CHECKPOINT_CHUNK_BYTES]);
        (0..3 * QUEUED_MAX as u8).map(record)
    }

    #[tokio::test]
    async fn a_checkpoint_is_sent_completely() {
        let scratch = Scratch::new("taken");
        let (chunks, mut taken) = mpsc::channel::<Result<CheckpointChunk, Status>>(QUEUED_MAX);
        let take = async {
            let mut all = Vec::new();
            while let Some(chunk) = taken.recv().await {
                all.extend(chunk.unwrap().records);
            }
            all
        };
        let read = read(
            store(&scratch),
            AT,
            "b",
            ChunkWriter::new(chunks, STALL_TIMEOUT, 0),
        );
        let (is_sent, taken) = tokio::join!(read, take);
        assert!(is_sent);
        assert_eq!(taken, records().collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn sending_a_checkpoint_to_a_stalled_member_is_abandoned() {
        let scratch = Scratch::new("stalled");
        let mut store = store(&scratch);
        let (chunks, stalled) = mpsc::channel(QUEUED_MAX);
        let stall_timeout = Duration::from_millis(50);
        let read = read(
            store.clone(),
            AT,
            "b",
            ChunkWriter::new(chunks, stall_timeout, 0),
        );
        let read = time::timeout(STALL_TIMEOUT, read).await;
        assert_eq!(read, Ok(false), "it is given up");
        assert_eq!(stalled.len(), QUEUED_MAX);
        // A checkpoint that is being read cannot be removed.
        store.remove(AT.into()).unwrap();
        assert!(store.list().unwrap().is_empty());
    }
}
