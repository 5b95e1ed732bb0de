//! Downloads a snapshot of the whole state.

use std::sync::Arc;

use bytes::Bytes;
use conclave_proto::etcd::etcdserverpb::{
    SnapshotRequest, SnapshotResponse, maintenance_client::MaintenanceClient,
};
use tonic::{Request, Streaming};

use crate::{
    error::{Error, Failure},
    transport::{CALL_TIMEOUT, LIST_TIMEOUT, Sender, Transport, WithHeader, connections::Api},
};

/// A snapshot download in progress; see [`Client::snapshot`](crate::Client::snapshot).
#[derive(Debug)]
pub struct Snapshot {
    pieces: Streaming<SnapshotResponse>,
    remaining: u64,
}

impl WithHeader for Streaming<SnapshotResponse> {
    const API: Api = Api::Etcd;

    fn sender(&self) -> Option<Sender> {
        None
    }
}

impl Snapshot {
    pub(crate) async fn open(
        transport: &Arc<Transport>,
        allows_stale: bool,
    ) -> Result<Self, Error> {
        let call = |line| async move {
            let mut request = Request::new(SnapshotRequest {});
            if allows_stale {
                request
                    .metadata_mut()
                    .insert(conclave_proto::ALLOW_STALE_HEADER, 1.into());
            }
            MaintenanceClient::new(line).snapshot(request).await
        };
        let pieces = transport.read(CALL_TIMEOUT, LIST_TIMEOUT, call).await?;
        Ok(Self {
            pieces,
            remaining: 0,
        })
    }

    /// Returns the next chunk of the file, or `None` after the last. The file ends with the SHA-256
    /// of all preceding bytes.
    ///
    /// # Errors
    /// If the server or the connection fails. The download cannot be resumed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let piece = self
            .pieces
            .message()
            .await
            .map_err(|status| match Failure::from(status) {
                // A download has no side effects.
                Failure::Unknown { message, .. } => Error::Unreachable { message },
                failure => failure.into_error(false),
            })?;
        self.remaining = piece.as_ref().map_or(0, |piece| piece.remaining_bytes);
        Ok(piece.map(|piece| piece.blob))
    }

    /// The approximate number of bytes remaining, once the first chunk has arrived.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }
}
