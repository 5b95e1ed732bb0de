//! Sends a [snapshot file](crate::snapshot) to a client, in the messages that clients of etcd
//! expect.

use std::{io, sync::Arc};

use bytes::{Bytes, BytesMut};
use conclave_core::{checkpoint::FjallCheckpoints, ids::Index};
use conclave_proto::etcd::etcdserverpb::SnapshotResponse;
use tokio::{
    sync::{Semaphore, mpsc},
    task,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Etcd, VERSION, maintenance::checkpoint, status::Error};
use crate::{
    outflow::{STALLED_AFTER, put},
    snapshot::Export,
};

/// The size of one message, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// Messages that may wait for the network.
const QUEUED_MAX: usize = 8;

pub(super) type Blobs = ReceiverStream<Result<SnapshotResponse, Status>>;
type Sender = mpsc::Sender<Result<SnapshotResponse, Status>>;

/// Sends snapshots, one at a time.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) store: FjallCheckpoints,
    turn: Arc<Semaphore>,
}

impl Source {
    pub(crate) fn new(store: FjallCheckpoints) -> Self {
        Self {
            store,
            turn: Arc::new(Semaphore::new(1)),
        }
    }
}

/// Begins to send a snapshot that includes everything that was acknowledged before.
pub(super) fn begin(etcd: &Etcd) -> Blobs {
    let (blobs, stream) = mpsc::channel(QUEUED_MAX);
    tokio::spawn(send(etcd.clone(), blobs));
    ReceiverStream::new(stream)
}

async fn send(etcd: Etcd, blobs: Sender) {
    let sent = tokio::select! {
        () = blobs.closed() => return,
        sent = prepare(&etcd, &blobs) => sent,
    };
    if let Err(error) = sent {
        blobs.send(Err(error.into_status())).await.ok();
    }
}

async fn prepare(etcd: &Etcd, blobs: &Sender) -> Result<(), Error> {
    let source = &etcd.snapshots;
    let turn = Arc::clone(&source.turn).acquire_owned().await;
    let turn = turn.map_err(|_| Error::Stopped)?;
    let at = checkpoint(etcd).await?;
    tracing::info!(checkpoint = at, "sends a snapshot");
    let (store, to) = (source.store.clone(), blobs.clone());
    // The turn ends only when nothing reads the checkpoint any more, even if the call is dropped.
    let work = move || {
        let _turn = turn;
        write(&store, at, &to)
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

/// Sends the whole file; returns its size.
fn write(store: &FjallCheckpoints, at: Index, blobs: &Sender) -> io::Result<u64> {
    let export = Export::prepare(store, at)?;
    let mut left = export.bytes();
    let mut send = |blob: Bytes| {
        // The hash does not count.
        left = left.saturating_sub(blob.len() as u64);
        let response = SnapshotResponse {
            header: None,
            remaining_bytes: left,
            blob,
            version: VERSION.to_owned(),
        };
        put(blobs, Ok(response), STALLED_AFTER).map_err(io::Error::other)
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
