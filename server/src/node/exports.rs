//! Limits the memory of the snapshots that this member exports, for clients and as backups.
//!
//! An export indexes every key and keeps its value alive until it is written. So exports of a small
//! state run side by side, and those of a large one take turns.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most exports at a time. Several let a backup run beside downloads, but each has a thread and
/// a few MiB of buffers.
const EXPORTS_MAX: u32 = 4;
/// Simultaneous exports may together cover 1/n of the quota, since the indexes and old values that
/// they hold must fit in the member's memory beside the state.
const QUOTA_DIVISOR: u64 = 2;

#[derive(Debug)]
pub(crate) struct Exports {
    slots: Arc<Semaphore>,
    /// The state size that one slot covers.
    slot_bytes: u64,
    waiting: AtomicUsize,
}

impl Exports {
    pub(crate) fn new(quota_bytes: u64) -> Self {
        Self {
            slots: Arc::new(Semaphore::new(EXPORTS_MAX as usize)),
            slot_bytes: (quota_bytes / QUOTA_DIVISOR / u64::from(EXPORTS_MAX)).max(1),
            waiting: AtomicUsize::new(0),
        }
    }

    /// Waits until a state of this size may be exported.
    pub(crate) async fn admit(&self, state_bytes: u64) -> OwnedSemaphorePermit {
        let slots = u32::try_from(state_bytes.div_ceil(self.slot_bytes));
        let slots = slots.unwrap_or(EXPORTS_MAX).clamp(1, EXPORTS_MAX);
        if let Ok(permit) = Arc::clone(&self.slots).try_acquire_many_owned(slots) {
            return permit;
        }
        tracing::warn!(
            "a snapshot waits for an earlier one, since there is no memory for both; a slow \
             download will be ended"
        );
        let _waiting = Waiting::new(&self.waiting);
        let permit = Arc::clone(&self.slots).acquire_many_owned(slots).await;
        permit.expect("the semaphore is never closed")
    }

    /// Whether an export waits for the running ones.
    pub(crate) fn is_contended(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }
}

/// Counts a waiter until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
