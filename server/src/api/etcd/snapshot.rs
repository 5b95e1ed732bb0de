//! Streams a [snapshot file](crate::storage::snapshot) to a client in etcd's message format.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use conclave_core::{auth::Caller, replica::Query};
use conclave_proto::etcd::etcdserverpb::SnapshotResponse;
use tokio::{sync::mpsc, task};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, metadata::MetadataMap};

use super::{Etcd, status::Error};
use crate::{
    budget::stall::Lag,
    etcd_format::VERSION,
    node::bodies::ExportReader,
    node::{caller, exports::Exports, status::ApiError},
    storage::snapshot::Export,
    throttle::{STALL_TIMEOUT, TransferError, at_low_priority, put},
};

/// The size of one message, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// Messages buffered for the network: 2 MiB, so that the download goes on while the export prepares
/// more pages.
const QUEUED_MAX: usize = 64;
/// The rate that a download must keep while another snapshot waits for it. It bounds that wait to
/// about nine minutes for 2 GiB, and a higher one would rule out slow links.
const BYTES_PER_SECOND_MIN: u32 = 4 << 20;
/// How often a download that waits for its client checks that rate. Small next to the seconds by
/// which a client may fall behind.
const CHECK_EVERY: Duration = Duration::from_millis(250);

pub(super) type Blobs = ReceiverStream<Result<SnapshotResponse, Status>>;
type Sender = mpsc::Sender<Result<SnapshotResponse, Status>>;

/// Whether the client accepts a snapshot that no quorum has confirmed. etcd's Go client, and thus
/// `etcdctl`, does, because etcd never consults a quorum.
pub(super) fn allows_stale(metadata: &MetadataMap) -> bool {
    metadata.contains_key(conclave_proto::ALLOW_STALE_HEADER)
        || metadata.contains_key("client-api-version")
}

/// Starts sending a snapshot that covers all acknowledged writes. With `allows_stale`, falls back
/// to one marked as possibly stale.
pub(super) fn begin(etcd: &Etcd, allows_stale: bool) -> Blobs {
    let (blobs, stream) = mpsc::channel(QUEUED_MAX);
    tokio::spawn(send(etcd.clone(), caller::current(), allows_stale, blobs));
    ReceiverStream::new(stream)
}

async fn send(etcd: Etcd, caller: Caller, allows_stale: bool, blobs: Sender) {
    let sent = tokio::select! {
        () = blobs.closed() => return,
        sent = export(&etcd, &caller, allows_stale, &blobs) => sent,
    };
    if let Err(error) = sent {
        blobs.send(Err(error.into_status())).await.ok();
    }
}

async fn export(
    etcd: &Etcd,
    caller: &Caller,
    allows_stale: bool,
    blobs: &Sender,
) -> Result<(), Error> {
    let permit = etcd.exports.admit(etcd.handle.status().state_bytes).await;
    let is_stale = catch_up(etcd, allows_stale).await?;
    tracing::info!(possibly_stale = is_stale, "sending a snapshot");
    let bodies = etcd.bodies.for_export();
    let parts = etcd.handle.copy_state().into_iter();
    let to = blobs.clone();
    let parts = parts.take_while(move |_| !to.is_closed());
    let topology = etcd.topology();
    // Hold the permit while the copy exists, even if the call is dropped.
    let (permit, export) =
        run(move || Ok((permit, Export::prepare(parts, &topology, is_stale)?))).await?;
    bodies.pin.narrow(export.newest_payload());
    // Check again: this member's users may have changed since the call was admitted.
    let auth = Arc::clone(&etcd.handle.status().auth);
    auth.permit(caller)
        .and_then(|it| it.administer())
        .map_err(ApiError::Denied)?;
    let rate = etcd.settings.transfer_bytes_per_second;
    let mut download = Download {
        blobs: blobs.clone(),
        exports: Arc::clone(&etcd.exports),
        lag: Lag::new(BYTES_PER_SECOND_MIN),
    };
    let bytes = run(move || {
        let _permit = permit;
        write(export, &bodies, rate, &mut download)
    })
    .await?;
    tracing::info!(bytes, "sent a snapshot");
    Ok(())
}

/// Runs a blocking step of the export, and logs its failure.
async fn run<T: Send + 'static>(
    step: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let result = task::spawn_blocking(move || at_low_priority(step)).await;
    let result = result.unwrap_or_else(|panic| Err(panic.into()));
    result.map_err(|error| {
        tracing::warn!(%error, "cannot send a snapshot");
        match error.kind() {
            io::ErrorKind::TimedOut => Error::SnapshotTooSlow,
            _ => Error::SnapshotFailed,
        }
    })
}

/// Waits until this member has all acknowledged writes. Returns whether it may still lack some.
pub(crate) async fn catch_up(etcd: &Etcd, allows_stale: bool) -> Result<bool, Error> {
    // Try only once before settling for a stale snapshot, since one attempt lasts long enough for an
    // election.
    if allows_stale && etcd.0.read(Query::Barrier).await.is_err() {
        let has_state = etcd.read_local(Query::Barrier).await.is_ok();
        if has_state && etcd.handle.status().applied > 0 {
            tracing::warn!("no quorum, so the snapshot may lack acknowledged writes");
            return Ok(true);
        }
    }
    etcd.read(|| Query::Barrier).await?;
    Ok(false)
}

/// Sends the file and returns its size.
fn write(
    export: Export,
    bodies: &ExportReader,
    bytes_per_second: u64,
    download: &mut Download,
) -> io::Result<u64> {
    let bytes = export.bytes();
    let mut left = bytes;
    let mut send = |blob: Bytes| {
        // The remaining size excludes the hash.
        left = left.saturating_sub(blob.len() as u64);
        let response = SnapshotResponse {
            header: None,
            remaining_bytes: left,
            blob,
            version: VERSION.to_owned(),
        };
        download.send(&response)
    };
    let read = |some: &_| bodies.read(some);
    let hash = export.write(bytes_per_second, read, |pages| {
        let pages = Bytes::from(pages);
        let mut parts = pages.chunks(BLOB_BYTES);
        parts.try_for_each(|blob| send(pages.slice_ref(blob)))
    })?;
    send(hash.into())?;
    Ok(bytes)
}

/// The client's end of an export.
struct Download {
    blobs: Sender,
    exports: Arc<Exports>,
    lag: Lag,
}

impl Download {
    /// Blocks until the message is queued. Fails if the client has stalled, or holds up others.
    fn send(&mut self, response: &SnapshotResponse) -> io::Result<()> {
        let began = Instant::now();
        loop {
            if self.lag.is_excessive(began.elapsed()) && self.exports.is_contended() {
                let text = "its client is too slow, and another snapshot is waiting";
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            match put(&self.blobs, Ok(response.clone()), CHECK_EVERY) {
                Err(TransferError::Stalled) if began.elapsed() < STALL_TIMEOUT => {}
                sent => {
                    self.lag.note(began.elapsed(), response.blob.len());
                    return sent.map_err(io::Error::other);
                }
            }
        }
    }
}
