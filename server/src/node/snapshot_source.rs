//! The checkpoint store from which snapshots are made.

use std::sync::Arc;

use conclave_core::checkpoint::FjallCheckpoints;
use tokio::sync::Semaphore;

/// The checkpoint store, and a permit that allows one snapshot at a time.
#[derive(Debug)]
pub(crate) struct SnapshotSource {
    pub(crate) store: FjallCheckpoints,
    pub(crate) turn: Arc<Semaphore>,
}

impl SnapshotSource {
    pub(crate) fn new(store: FjallCheckpoints) -> Self {
        Self {
            store,
            turn: Arc::new(Semaphore::new(1)),
        }
    }
}
