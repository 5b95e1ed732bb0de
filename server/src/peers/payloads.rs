//! Transfers job bodies between members: to one that catches up, or whose own copies are missing.

use std::{io, sync::Arc, time::Duration};

use conclave_core::{
    disk::is_full,
    payloads::{Importer, Payload, PayloadId, PayloadRef, Store},
};
use conclave_proto::internal::{PayloadChunk, PayloadRequest, PeerGreeting, SentPayload};
use tokio::{
    sync::{Semaphore, mpsc},
    task,
    time::{self, Instant},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{
    Peers,
    fetch::{self, CHUNK_WITHIN, Client, FetchError},
};
use crate::{
    config::options::Member,
    throttle::{self, RateLimiter, STALL_TIMEOUT},
};

/// Bytes of job bodies per message: enough to amortize a read and a message, while all streams
/// together buffer only a few MiB.
const CHUNK_BYTES: u64 = 256 << 10;
/// Chunks buffered for the network: about 1 MiB per stream, so that reading and sending overlap.
const QUEUED_MAX: usize = 4;
/// Streams that a member sends at a time. Further ones wait, since each takes a thread and buffers,
/// and reads from the disk.
const STREAMS_MAX: usize = 8;
/// How often a transfer logs its progress, so that a long one does not look hung, and a short one
/// logs nothing.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

pub(super) type Chunks = ReceiverStream<Result<PayloadChunk, Status>>;
type ChunkSender = mpsc::Sender<Result<PayloadChunk, Status>>;

/// Serves this member's payloads.
#[derive(Debug)]
pub(super) struct Sender {
    pub(super) store: Arc<Store>,
    streams: Arc<Semaphore>,
    bytes_per_second: u64,
}

impl Sender {
    pub(super) fn new(store: Arc<Store>, bytes_per_second: u64) -> Self {
        Self {
            store,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            bytes_per_second,
        }
    }

    pub(super) async fn send(&self, request: PayloadRequest) -> Result<Chunks, Status> {
        if !request.ids.is_sorted_by(|a, b| a < b) {
            return Err(Status::invalid_argument("the IDs are out of order"));
        }
        let permit = Arc::clone(&self.streams).acquire_owned().await;
        let (chunks, stream) = mpsc::channel(QUEUED_MAX);
        let store = Arc::clone(&self.store);
        let pace = RateLimiter::new(self.bytes_per_second);
        task::spawn_blocking(move || {
            let _permit = permit;
            if let Err(error) = send(&store, &request, pace, &chunks) {
                let status = Status::unavailable(format!("cannot send job bodies: {error}"));
                chunks.try_send(Err(status)).ok();
            }
        });
        Ok(ReceiverStream::new(stream))
    }
}

fn send(
    store: &Store,
    request: &PayloadRequest,
    mut pace: RateLimiter,
    chunks: &ChunkSender,
) -> io::Result<()> {
    let put = |chunk| throttle::put(chunks, Ok(chunk), STALL_TIMEOUT).map_err(io::Error::other);
    let mut has_unreadable = false;
    let mut send_all = |mut ids: &[PayloadId]| {
        while !ids.is_empty() {
            let found = store.read_some(&mut ids, CHUNK_BYTES);
            has_unreadable |= !found.unreadable.is_empty();
            let payloads = Vec::from_iter(found.intact.into_values().map(to_schema));
            let bytes = payloads.iter().map(|it| it.data.len()).sum();
            put(PayloadChunk {
                payloads,
                ..PayloadChunk::default()
            })?;
            pace.wait_for(bytes);
        }
        io::Result::Ok(())
    };
    send_all(&request.ids)?;
    // Stop at the payload that is the newest now, since new ones may keep arriving faster than they are
    // sent.
    let mut after = request.after;
    let newest = store.newest();
    while request.ids.is_empty()
        && after < newest
        && let ids @ [.., last] = &store.ids_after(after)[..]
    {
        send_all(ids)?;
        after = *last;
    }
    put(PayloadChunk {
        payloads: Vec::new(),
        is_last: true,
        has_unreadable,
    })
}

fn to_schema(payload: Payload) -> SentPayload {
    let PayloadRef { id, hash, .. } = payload.reference();
    let data = payload.into_data();
    SentPayload { id, hash, data }
}

/// The payloads that a member is sending.
#[derive(Debug)]
pub(crate) struct Incoming {
    chunks: Streaming<PayloadChunk>,
    /// Known at the end: whether the member has omitted some that it may still have.
    pub(crate) has_unreadable: bool,
}

impl Incoming {
    async fn request(client: &mut Client, request: PayloadRequest) -> Result<Self, FetchError> {
        let response = time::timeout(CHUNK_WITHIN, client.read_payloads(request)).await;
        Ok(Self {
            chunks: response.map_err(|_| FetchError::Silent)??.into_inner(),
            has_unreadable: false,
        })
    }

    /// The next payloads, in order and verified; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Payload>>, FetchError> {
        let verified =
            |it: SentPayload| Payload::verified(it.id, it.hash, it.data).ok_or(FetchError::Corrupt);
        let chunk = fetch::next(&mut self.chunks)
            .await?
            .ok_or(FetchError::Incomplete)?;
        self.has_unreadable = chunk.has_unreadable;
        let payloads = chunk.payloads.into_iter().map(verified);
        (!chunk.is_last).then(|| payloads.collect()).transpose()
    }

    /// Writes all of them durably, and returns their total size. If the stream breaks, what has
    /// arrived stays.
    pub(crate) async fn store(mut self, store: &Arc<Store>) -> Result<u64, FetchError> {
        let mut importer = Importer::new(Arc::clone(store));
        let mut bytes = 0;
        let mut logged = Instant::now();
        let ended = loop {
            let payloads = match self.next().await {
                Ok(Some(payloads)) => payloads,
                ended => break ended,
            };
            bytes += payloads
                .iter()
                .map(|it| u64::from(it.reference().bytes))
                .sum::<u64>();
            let push = |to: &mut Importer| payloads.into_iter().try_for_each(|it| to.push(it));
            importer = import(importer, push).await?;
            if logged.elapsed() >= PROGRESS_EVERY {
                tracing::info!(bytes, "receiving job bodies");
                logged = Instant::now();
            }
        };
        import(importer, Importer::flush).await?;
        ended.map(|_| bytes)
    }
}

/// Runs a write on another thread, since this one must still acknowledge pings.
async fn import(
    mut importer: Importer,
    write: impl FnOnce(&mut Importer) -> io::Result<()> + Send + 'static,
) -> Result<Importer, FetchError> {
    let written = task::spawn_blocking(move || write(&mut importer).map(|()| importer));
    let written = written.await.map_err(|_| FetchError::Ending)?;
    written.map_err(|error| {
        if is_full(&error) {
            FetchError::Full
        } else {
            FetchError::Disk(error)
        }
    })
}

/// Stores the payloads that a member has above this one's highest. Returns their total size.
pub(super) async fn catch_up(
    client: &mut Client,
    greeting: PeerGreeting,
    store: &Arc<Store>,
) -> Result<u64, FetchError> {
    let request = PayloadRequest {
        greeting: Some(greeting),
        ids: Vec::new(),
        after: store.highest(),
    };
    Incoming::request(client, request).await?.store(store).await
}

impl Peers {
    /// The members that this one is connected to.
    pub(crate) fn connected(&self) -> Vec<Member> {
        let known = self.known.borrow();
        let open = known.links.values().filter(|link| link.outbox.is_open());
        open.map(|link| link.member.clone()).collect()
    }

    /// Requests payloads from a member. The IDs must be in ascending order, and not empty.
    pub(crate) async fn request_payloads(
        &self,
        from: &Member,
        ids: Vec<PayloadId>,
    ) -> Result<Incoming, FetchError> {
        let connect = fetch::connect(from, Arc::clone(&self.dialler));
        let client = time::timeout(CHUNK_WITHIN, connect).await;
        let request = PayloadRequest {
            greeting: Some(self.greeting),
            ids,
            after: 0,
        };
        Incoming::request(&mut client.map_err(|_| FetchError::Silent)??, request).await
    }
}
