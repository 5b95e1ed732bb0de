//! A handle for submitting requests to a node and reading its status. Each accepted request gets
//! exactly one response.

use std::{
    fmt,
    sync::{Arc, Mutex, atomic::Ordering, mpsc},
    time::Duration,
};

use conclave_proto::internal::PeerMessage;

use super::{Health, Inspector, Shared, inbox::Request, responders::Responder, unpoisoned};
use crate::{
    auth::Caller,
    checkpoint::Part,
    flow::Flow,
    ids::{Index, NodeId},
    limits,
    machine::Machine,
    replica::{Failure, Input, Status},
    space, watch,
};

/// Sends requests to the node and reads its status. Cheap to clone.
pub struct Handle<M: Machine> {
    pub(super) shared: Arc<Shared<M>>,
}

impl<M: Machine> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<M: Machine> fmt::Debug for Handle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").finish_non_exhaustive()
    }
}

impl<M: Machine> Handle<M> {
    /// Submits a request from a caller and its address, which a command takes into the log for the
    /// history. A command with jobs names its flow, which saves decoding it. `respond` is called
    /// exactly once, on the node's thread.
    ///
    /// # Errors
    ///
    /// Fails without calling `respond` if the queue is full or the node is stopping.
    pub fn ask_in_flow(
        &self,
        from: (Caller, Option<Arc<str>>),
        request: (Request<M>, Option<Flow>),
        respond: Responder<M>,
    ) -> Result<(), Failure> {
        let (caller, address) = from;
        let (request, flow) = request;
        self.shared.request(request, flow, caller, address, respond)
    }

    /// Runs a function on this member's applied state, between event loop iterations. It must check
    /// permissions itself, and take about a millisecond at most. After a linearizable read, it sees
    /// at least that read's state. It is dropped without a call if the node stops.
    ///
    /// # Errors
    ///
    /// Fails if the queue is full or the node is stopping.
    pub fn inspect(&self, inspector: Inspector<M>) -> Result<(), Failure> {
        self.shared.inspect(inspector)
    }

    /// Submits a watch request. Replies are delivered as notices.
    ///
    /// # Errors
    ///
    /// Fails if too many create or progress requests are queued, or the node is stopping.
    pub fn watch(&self, request: watch::Request) -> Result<(), Failure> {
        self.shared.watch(request)
    }

    /// Requests a leadership transfer, if this member leads. It may fail; [`Handle::status`] shows
    /// the outcome within one election timeout.
    pub fn hand_over(&self, to: NodeId) {
        unpoisoned(self.shared.inbox.lock()).hand_over = Some(to);
        (self.shared.wake)();
    }

    /// Delivers a peer's messages together, so that one iteration takes them all. Drops them if the
    /// queue is full.
    pub fn peer(&self, from: NodeId, messages: impl IntoIterator<Item = PeerMessage>) {
        let inputs = messages.into_iter();
        self.shared
            .peer(inputs.map(|message| Input::Peer { from, message }));
    }

    /// Reports that a large message from a peer is still arriving. Its heartbeats cannot pass it.
    pub fn peer_is_sending(&self, peer: NodeId) {
        unpoisoned(self.shared.inbox.lock()).sending.insert(peer);
        (self.shared.wake)();
    }

    /// Reports that the connection to a peer broke.
    pub fn peer_lost(&self, peer: NodeId) {
        self.shared.peer([Input::PeerLost { peer }]);
    }

    /// Reports that a peer's address refuses connections, after its connection broke.
    pub fn peer_died(&self, peer: NodeId) {
        self.shared.peer([Input::PeerDied { peer }]);
    }

    /// The node's status as of its last event loop iteration.
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&*unpoisoned(self.shared.status.lock()))
    }

    /// What impairs this member. Never blocks, even while the node's thread hangs.
    pub fn health(&self) -> Health {
        self.shared.health.load()
    }

    /// Whether this member may take calls. Until it has caught up after its start, the users in
    /// [`Handle::status`] may be outdated or missing, and its apply version may be too old.
    /// A member that has waited in vain for a leader loses this again if it finds one later.
    pub fn takes_calls(&self) -> bool {
        self.shared.takes_calls.load(Ordering::Acquire)
    }

    /// The highest apply version that a member accepts; `None` if it has never served.
    pub fn apply_version_of(&self, member: NodeId) -> Option<u32> {
        let versions = unpoisoned(self.shared.apply_versions.lock());
        versions.get(&member).copied()
    }

    /// The number of received checkpoints installed since startup.
    pub fn installs(&self) -> u64 {
        self.shared.installs.load(Ordering::Relaxed)
    }

    /// The use of the buffer that watch streams share.
    pub fn watch_buffer(&self) -> watch::SharedBuffer {
        *unpoisoned(self.shared.watch_buffer.lock())
    }

    /// Bytes of the log on disk.
    pub fn log_bytes(&self) -> u64 {
        self.shared.log_bytes.load(Ordering::Relaxed)
    }

    /// The memory of the log entries that are cached or not yet durable.
    pub fn log_cache_bytes(&self) -> u64 {
        self.shared.log_cache_bytes.load(Ordering::Relaxed)
    }

    /// The use of the quota and the disks.
    pub fn space(&self) -> space::Report {
        unpoisoned(self.shared.space.lock()).0
    }

    /// What is rejected for lack of space, and why.
    pub fn space_effects(&self) -> space::Effects {
        unpoisoned(self.shared.space.lock()).1.clone()
    }

    /// The free space of this member's disk, or of the fuller one if the packs have their own.
    pub fn free_bytes(&self) -> u64 {
        self.shared.free_bytes.load(Ordering::Relaxed)
    }

    /// Whether new jobs should wait until earlier ones are on disk.
    pub fn holds_back_jobs(&self) -> bool {
        self.health().holds_back_jobs
    }

    /// Whether log syncs have been slow for several seconds of writing.
    pub fn is_disk_slow(&self) -> bool {
        self.health().is_disk_slow
    }

    /// How long a majority takes to sync even a small write.
    pub fn sync_latency(&self) -> Duration {
        Duration::from_micros(self.shared.sync_latency_us.load(Ordering::Relaxed))
    }

    /// Whether this member has applied none of its committed entries for two election timeouts.
    pub fn is_stalled(&self) -> bool {
        self.health().is_stalled
    }

    /// Timestamps below this may have been issued, as far as this member has applied.
    pub fn timestamps_end(&self) -> u64 {
        self.shared.timestamps_end.load(Ordering::Relaxed)
    }

    /// The number of reads of the log that have failed and were retried.
    pub fn failed_log_reads(&self) -> u64 {
        self.shared.failed_reads.load(Ordering::Relaxed)
    }

    /// Whether the last checkpoint or pack has failed, and awaits another attempt.
    pub fn postpones_writes(&self) -> bool {
        self.health().postpones_writes
    }

    /// Lets the log's next write begin a new segment, so that two more checkpoints remove all entries
    /// so far from the disk. Not if that is nearly full, since it uses up the spare.
    pub fn end_log_segment(&self) {
        self.shared.ends_segment.store(true, Ordering::Relaxed);
    }

    /// Whether the checkpoint in progress is much slower than the log grows.
    pub fn is_checkpoint_overdue(&self) -> bool {
        self.health().is_checkpoint_overdue
    }

    /// The last entry in the newest durable checkpoint; 0 for none.
    pub fn checkpoint(&self) -> Index {
        self.shared.checkpoint.load(Ordering::Relaxed)
    }

    /// Requests a checkpoint that includes this entry, as soon as possible.
    pub fn want_checkpoint(&self, at_least: Index) {
        self.shared.wanted.fetch_max(at_least, Ordering::Relaxed);
    }

    /// Requests a consistent copy of the state, with everything applied so far. It shares keys and
    /// values with the state. [`Part::Rest`] is missing if the node stops or installs a checkpoint.
    ///
    /// The copy advances only as its parts are received, and checkpoints wait for it. Dropping the
    /// receiver ends it.
    pub fn copy_state(&self) -> mpsc::Receiver<Part> {
        let (sender, parts) = mpsc::sync_channel(limits::CHECKPOINT_PARTS_WAITING_MAX);
        let mut inbox = unpoisoned(self.shared.inbox.lock());
        if !inbox.stopping {
            inbox.copies.push(sender);
        }
        drop(inbox);
        (self.shared.wake)();
        parts
    }

    /// Until the guard is dropped, retains the entries that a member needs after it has received
    /// the checkpoint at `at`.
    pub fn keep_log_for(&self, receiver: NodeId, at: Index) -> Sent {
        let all = Arc::clone(&self.shared.sent);
        let transfer = (receiver, at);
        unpoisoned(all.lock()).push(transfer);
        Sent { all, transfer }
    }

    /// Announces a shutdown, so that no leader chooses this member for its priority meanwhile.
    pub fn abstain(&self) {
        unpoisoned(self.shared.inbox.lock()).abstains = true;
        (self.shared.wake)();
    }

    /// Shuts down gracefully, within one election timeout: rejects new requests, transfers
    /// leadership, and finishes pending requests except queued waits, such as for a lock.
    pub fn stop(&self) {
        unpoisoned(self.shared.inbox.lock()).stopping = true;
        (self.shared.wake)();
    }
}

/// A guard for a checkpoint in transfer; see [`Handle::keep_log_for`].
#[derive(Debug)]
pub struct Sent {
    all: Arc<Mutex<Vec<(NodeId, Index)>>>,
    transfer: (NodeId, Index),
}

impl Drop for Sent {
    fn drop(&mut self) {
        let mut sent = unpoisoned(self.all.lock());
        if let Some(place) = sent.iter().position(|it| *it == self.transfer) {
            sent.swap_remove(place);
        }
    }
}
