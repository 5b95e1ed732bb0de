//! Streams a [snapshot file](crate::storage::snapshot) to a client in etcd's message format.

use std::{io, sync::Arc};

use bytes::{Bytes, BytesMut};
use conclave_core::{auth::Caller, checkpoint::FjallCheckpoints, ids::Index, replica::Query};
use conclave_proto::etcd::etcdserverpb::SnapshotResponse;
use tokio::{sync::mpsc, task};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, metadata::MetadataMap};

use super::{
    Etcd,
    maintenance::{checkpoint, local_checkpoint},
    status::Error,
};
use crate::{
    etcd_format::VERSION,
    node::{caller, status::Refusal},
    storage::snapshot::Export,
    throttle::{STALL_TIMEOUT, put},
};

/// The size of one message, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// Messages buffered for the network.
const QUEUED_MAX: usize = 8;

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
        sent = prepare(&etcd, &caller, allows_stale, &blobs) => sent,
    };
    if let Err(error) = sent {
        blobs.send(Err(error.into_status())).await.ok();
    }
}

async fn prepare(
    etcd: &Etcd,
    caller: &Caller,
    allows_stale: bool,
    blobs: &Sender,
) -> Result<(), Error> {
    let source = &etcd.snapshots;
    let turn = Arc::clone(&source.turn).acquire_owned().await;
    let turn = turn.map_err(|_| Error::Stopped)?;
    let (at, is_stale) = choose_checkpoint(etcd, allows_stale).await?;
    // Check again: this member's users may have changed since the call was admitted.
    let auth = Arc::clone(&etcd.handle.status().auth);
    auth.permit(caller)
        .and_then(|it| it.administer())
        .map_err(Refusal::Denied)?;
    tracing::info!(
        checkpoint = at,
        possibly_stale = is_stale,
        "sending a snapshot"
    );
    let (store, to) = (source.store.clone(), blobs.clone());
    // Hold the permit while the checkpoint is being read, even if the call is dropped.
    let work = move || {
        let _turn = turn;
        write(&store, at, is_stale, &to)
    };
    let sent = task::spawn_blocking(work).await;
    match sent {
        Ok(Ok(bytes)) => tracing::info!(checkpoint = at, bytes, "sent a snapshot"),
        Ok(Err(error)) => {
            tracing::warn!(checkpoint = at, %error, "cannot send a snapshot");
            return Err(Error::SnapshotFailed);
        }
        // A panic ends the process in release builds.
        Err(_) => return Err(Error::SnapshotFailed),
    }
    Ok(())
}

/// The checkpoint to send, and whether it is possibly stale.
async fn choose_checkpoint(etcd: &Etcd, allows_stale: bool) -> Result<(Index, bool), Error> {
    // One attempt lasts long enough for an election.
    if allows_stale && etcd.0.read(Query::Barrier).await.is_err() {
        let has_state = etcd.read_local(Query::Barrier).await.is_ok();
        if has_state && etcd.handle.status().applied > 0 {
            tracing::warn!("no quorum, so the snapshot may lack acknowledged writes");
            return Ok((local_checkpoint(etcd).await?, true));
        }
    }
    Ok((checkpoint(etcd).await?, false))
}

/// Sends the file and returns its size.
fn write(store: &FjallCheckpoints, at: Index, is_stale: bool, blobs: &Sender) -> io::Result<u64> {
    let export = Export::prepare(store, at, is_stale)?;
    let mut left = export.bytes();
    let mut send = |blob: Bytes| {
        // The remaining size excludes the hash.
        left = left.saturating_sub(blob.len() as u64);
        let response = SnapshotResponse {
            header: None,
            remaining_bytes: left,
            blob,
            version: VERSION.to_owned(),
        };
        put(blobs, Ok(response), STALL_TIMEOUT).map_err(io::Error::other)
    };
    let mut unsent = BytesMut::new();
    let hash = export.write(|pages| {
        unsent.extend_from_slice(pages);
        while unsent.len() > BLOB_BYTES {
            send(unsent.split_to(BLOB_BYTES).freeze())?;
        }
        Ok(())
    })?;
    send(unsent.freeze())?;
    send(hash.into())?;
    Ok(export.bytes())
}
