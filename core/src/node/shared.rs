//! What a node's thread shares with other threads.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use super::{health::AtomicHealth, inbox::Inbox, unpoisoned};
use crate::{
    allowance::Allowance,
    disk::Disk,
    ids::{Index, NodeId},
    log::Log,
    machine::Machine,
    replica::{Replica, Status},
    space, watch,
};

/// Shared by the node and its handles.
pub(super) struct Shared<M: Machine> {
    pub(super) inbox: Mutex<Inbox<M>>,
    pub(super) peer_bytes_max: usize,
    pub(super) wake: Arc<dyn Fn() + Send + Sync>,
    pub(super) status: Mutex<Arc<Status>>,
    pub(super) health: AtomicHealth,
    /// Set only while the users and the apply version in `status` are fit for calls.
    pub(super) takes_calls: AtomicBool,
    /// The highest apply version of each member in `Status::members`.
    pub(super) apply_versions: Mutex<BTreeMap<NodeId, u32>>,
    pub(super) log_bytes: AtomicU64,
    pub(super) log_cache_bytes: AtomicU64,
    /// See [`Log::old_bytes`].
    pub(super) old_log_bytes: Arc<AtomicU64>,
    pub(super) space: Mutex<(space::Report, space::Effects)>,
    pub(super) free_bytes: AtomicU64,
    pub(super) timestamps_end: AtomicU64,
    pub(super) failed_reads: AtomicU64,
    pub(super) sync_latency_us: AtomicU64,
    /// See [`Handle::end_log_segment`](super::Handle::end_log_segment).
    pub(super) ends_segment: AtomicBool,
    /// The last entry in the newest durable checkpoint.
    pub(super) checkpoint: AtomicU64,
    /// A checkpoint that includes this entry is wanted.
    pub(super) wanted: AtomicU64,
    pub(super) installs: AtomicU64,
    /// The checkpoints that are being sent, with their receivers.
    pub(super) sent: Arc<Mutex<Vec<(NodeId, Index)>>>,
    pub(super) watch_buffer: Mutex<watch::SharedBuffer>,
}

impl<M: Machine> Shared<M> {
    pub(super) fn new(
        allowance: Allowance,
        wake: Arc<dyn Fn() + Send + Sync>,
        checkpoint: Index,
    ) -> Self {
        Self {
            inbox: Mutex::new(Inbox::default()),
            peer_bytes_max: allowance.peer_inbox_bytes(),
            wake,
            status: Mutex::default(),
            health: AtomicHealth::default(),
            takes_calls: AtomicBool::new(false),
            apply_versions: Mutex::default(),
            log_bytes: AtomicU64::new(0),
            log_cache_bytes: AtomicU64::new(0),
            old_log_bytes: Arc::default(),
            space: Mutex::default(),
            free_bytes: AtomicU64::new(0),
            timestamps_end: AtomicU64::new(0),
            failed_reads: AtomicU64::new(0),
            sync_latency_us: AtomicU64::new(0),
            ends_segment: AtomicBool::new(false),
            checkpoint: AtomicU64::new(checkpoint),
            wanted: AtomicU64::new(0),
            installs: AtomicU64::new(0),
            sent: Arc::default(),
            watch_buffer: Mutex::default(),
        }
    }

    pub(super) fn note_size(&self, log: &Log<impl Disk>) {
        self.log_bytes.store(log.bytes(), Ordering::Relaxed);
        self.old_log_bytes.store(log.old_bytes(), Ordering::Relaxed);
    }

    /// Publishes the replica as of this iteration. Whether a checkpoint is overdue is decided and
    /// published later in the iteration, by [`Checkpoints`](super::checkpoints::Checkpoints).
    pub(super) fn publish(&self, replica: &Replica<M>, postpones_writes: bool) {
        self.publish_figures(replica);
        self.health.update(|health| {
            health.is_disk_slow = replica.is_disk_slow();
            health.is_stalled = replica.is_stalled();
            health.postpones_writes = postpones_writes;
            health.holds_back_jobs = replica.holds_back_jobs();
        });
        let space = replica.space();
        *unpoisoned(self.space.lock()) = (space, replica.space_effects());
        *unpoisoned(self.watch_buffer.lock()) = replica.watch_buffer();
        self.publish_status(replica);
    }

    fn publish_figures(&self, replica: &Replica<M>) {
        self.log_cache_bytes
            .store(replica.log_cache_bytes(), Ordering::Relaxed);
        let timestamps_end = replica.state().system().timestamps_end();
        self.timestamps_end.store(timestamps_end, Ordering::Relaxed);
        self.sync_latency_us
            .store(replica.sync_latency_us(), Ordering::Relaxed);
    }

    fn publish_status(&self, replica: &Replica<M>) {
        // The shared `takes_calls` is cleared before the status is published, and set only after that.
        let takes_calls = replica.takes_calls();
        self.takes_calls.fetch_and(takes_calls, Ordering::Release);
        let mut published = unpoisoned(self.status.lock());
        if **published != *replica.status() {
            if !Arc::ptr_eq(&published.members, &replica.status().members) {
                let members = replica.state().system().members().iter();
                let versions = members.map(|(id, member)| (*id, member.apply_version));
                *unpoisoned(self.apply_versions.lock()) = versions.collect();
            }
            *published = Arc::new(replica.status().clone());
        }
        self.takes_calls.store(takes_calls, Ordering::Release);
    }
}
