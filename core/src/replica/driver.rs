//! What the driver asks and reports between iterations.

use std::{sync::Arc, time::Duration};

use conclave_proto::internal::PeerMessage;

use super::{Failure, LogRead, Replica, Status};
use crate::{
    checkpoint::Part,
    flow::Rates,
    ids::{Index, LogTime, NodeId, RequestNumber},
    log::LogEntry,
    machine::Machine,
    payloads::{Cut, SealPolicy, Store},
    roster::Roster,
    space::{self, Measurement, Relief, Tightness, Volumes},
    state::State,
    watch,
};

/// The state and the status.
impl<M: Machine> Replica<M> {
    /// The replicated state.
    pub fn state(&self) -> &State<M> {
        &self.base.state
    }

    /// Whether [`Replica::state`] is real, and not an empty one that awaits a checkpoint.
    pub(crate) fn has_state(&self) -> bool {
        self.base.consensus.has_state()
    }

    /// The applied state and the current log time, unless this node may not serve reads.
    pub(crate) fn readable_state(&self) -> Result<(&State<M>, LogTime), Failure> {
        if !self.recovery.may_read_locally(&self.base) || !self.has_state() {
            let leader = self.base.consensus.leader();
            return Err(Failure::NotLeader { leader });
        }
        Ok((&self.base.state, self.base.log_time()))
    }

    pub(crate) fn takes_calls(&self) -> bool {
        self.recovery.takes_calls(&self.base)
    }

    pub(crate) fn space(&self) -> space::Report {
        super::space::report(&self.base, &self.payloads)
    }

    pub(crate) fn space_effects(&self) -> space::Effects {
        super::space::effects(&self.base, &self.payloads)
    }

    /// This node's status as of its last iteration.
    pub fn status(&self) -> &Status {
        &self.base.status
    }

    /// The newest cluster configuration known to be committed. The driver must persist it before
    /// sending an iteration's messages or responses, and pass it to the next start: by then a
    /// removed member may be gone, and with it the previous configuration's majority.
    pub fn roster(&self) -> &Arc<Roster> {
        self.base.roster()
    }
}

/// Clients and peers.
impl<M: Machine> Replica<M> {
    /// When a request that starts now times out. That leaves enough time for an election.
    pub fn request_deadline_us(&self) -> u64 {
        self.base.request_deadline_us()
    }

    /// Whether clients await responses. Excludes queued waits (e.g. for locks), which may not end.
    pub fn owes_answers(&self) -> bool {
        self.clients.wait_for_leader()
            || self.reads.is_awaited()
            || !self.queries.is_empty()
            || !self.hash_requests.is_empty()
    }

    /// Whether this command was accepted, and has neither been applied nor failed.
    pub fn is_pending(&self, command: RequestNumber) -> bool {
        self.clients.is_pending(command)
    }

    /// Names the client of a command among the next inputs, for the history.
    pub(crate) fn attribute(&mut self, command: RequestNumber, address: Arc<str>) {
        self.arrivals.attribute(command, address);
    }

    /// The requests that entered a state machine queue in the last iteration.
    pub(crate) fn newly_queued(&self) -> &[RequestNumber] {
        self.clients.newly_queued()
    }

    /// See [`Hub::limit_shared`](watch::Hub::limit_shared).
    pub fn limit_watch_buffer(&mut self, bytes_max: u64) {
        self.watchers.limit_shared(bytes_max);
    }

    /// See [`Hub::shared_buffer`](watch::Hub::shared_buffer).
    pub fn watch_buffer(&self) -> watch::SharedBuffer {
        self.watchers.shared_buffer()
    }

    /// Notes that a large message from this peer is still arriving. Call it before an iteration.
    pub(crate) fn peer_is_sending(&mut self, peer: NodeId) {
        self.base.consensus.hears_from(peer);
    }

    /// Takes back messages that were never sent. Their requests were definitely not applied, so
    /// clients may retry immediately. The responses go out at the end of the iteration.
    pub fn unsent(&mut self, messages: Vec<(NodeId, PeerMessage)>) {
        for message in messages.into_iter().filter_map(|(_, it)| it.message) {
            self.clients.unsent(&mut self.base, message);
        }
    }
}

/// Writing and reading the log.
impl<M: Machine> Replica<M> {
    /// Reports that the first `batches` batches returned by [`Replica::begin`] are durable.
    pub fn saved(&mut self, batches: u64) {
        self.saving.saved(&mut self.base, batches);
    }

    /// The deadline for starting to write the unsynced batches, if any, in CLOCK_BOOTTIME
    /// microseconds. It is in the future unless one is urgent. All should share one sync.
    pub fn save_by_us(&self) -> Option<u64> {
        self.saving.save_by_us()
    }

    /// Stops applying for good, and saves the commit index. Returns whether that is durable yet.
    pub(crate) fn save_last_commit(&mut self) -> bool {
        self.saving.save_last_commit(&self.base.consensus)
    }

    /// Whether [`Replica::save_last_commit`] was called.
    pub(crate) fn has_stopped_applying(&self) -> bool {
        self.saving.is_last_commit()
    }

    /// Whether the commit index has advanced since the last batch.
    pub(crate) fn has_unsaved_commit(&self) -> bool {
        self.base.consensus.committed() > self.base.consensus.saved_commit()
    }

    /// Takes the reads that the driver must start. Each is reported once, with
    /// [`Replica::entries_read`].
    pub fn take_log_reads(&mut self) -> Vec<LogRead> {
        self.base.consensus.take_reads(self.base.state.applied())
    }

    /// Reports the result of a read, at any time outside the halves of an iteration. A read that
    /// returns no entries is requested again later, if they are still needed.
    pub fn entries_read(&mut self, read: &LogRead, entries: Vec<LogEntry>) {
        self.base.consensus.reload(read.member, entries);
    }

    /// The memory of the cached log entries. Only entries that are not yet committed and durable
    /// take it above [`Allowance::log_cache_bytes`](crate::allowance::Allowance::log_cache_bytes).
    pub fn log_cache_bytes(&self) -> u64 {
        self.base.consensus.resident_bytes()
    }
}

/// Checkpoints, and compacting the log.
impl<M: Machine> Replica<M> {
    /// See [`State::freeze`].
    pub fn freeze(&mut self) {
        self.base.state.freeze();
        self.payloads.freeze(&self.base, self.is_behind());
    }

    /// Whether a frozen view has more to read. It is unreadable until the durable log reaches the
    /// frozen entry and the packs have its payloads, since recovery from the checkpoint needs both.
    pub fn can_read_frozen(&self) -> bool {
        let frozen = self.base.state.frozen_at();
        frozen.is_some_and(|entry| self.saving.reaches(entry) && self.payloads.has_frozen())
    }

    /// See [`State::read_frozen_part`]. Also `None` unless [readable](Self::can_read_frozen).
    pub fn read_frozen_part(&mut self, max: usize) -> Option<Part> {
        self.can_read_frozen()
            .then(|| self.base.state.read_frozen_part(max))
            .flatten()
    }

    /// Abandons the frozen view, if there is one.
    pub(crate) fn thaw(&mut self) {
        self.base.state.thaw();
    }

    /// Reports a durable checkpoint at this entry, for followers that need compacted entries.
    pub fn checkpointed(&mut self, at: Index) {
        self.base.consensus.offer(at);
    }

    /// The highest index known to be durable on all members. Never decreases.
    pub fn min_matched(&self) -> Index {
        self.gossip.min_matched()
    }

    /// The index after which a member needs this log, once it has the checkpoint at `at`. `None`
    /// unless this member leads, has room for that log, and the receiver is still a member.
    pub fn log_needed_after(&self, receiver: NodeId, at: Index) -> Option<Index> {
        if self.disk_tightness().data == Tightness::Full {
            return None;
        } else if receiver == NodeId::UNKNOWN {
            return Some(at);
        }
        let (_, stored) = self
            .base
            .consensus
            .stored()
            .find(|(id, _)| *id == receiver)?;
        Some(stored.max(at))
    }

    /// Drops applied entries up to an index from memory. A durable checkpoint must include them,
    /// since a follower that still needs them gets that checkpoint instead.
    pub fn compact_log(&mut self, upto: Index) {
        let applied = self.has_state().then(|| self.base.state.applied());
        self.base
            .consensus
            .compact_log(upto.min(applied.unwrap_or(upto)));
    }

    /// The entry before the first one that can still be sent to followers.
    pub fn log_begins_behind(&self) -> Index {
        self.base.consensus.before_first()
    }
}

/// Payloads and disk space.
impl<M: Machine> Replica<M> {
    /// Keeps payloads in this store; the driver must serve [`Replica::take_cut`]. As the leader,
    /// this member lets them take `limit_bytes`, and creates none of up to `inline_bytes_max`.
    pub fn keep_payloads(&mut self, store: Arc<Store>, limit_bytes: u64, inline_bytes_max: u32) {
        self.payloads.keep_in(store, limit_bytes, inline_bytes_max);
        self.payloads
            .cut(&self.base, self.is_behind(), SealPolicy::All);
    }

    /// The next cut for [`Store::settle`]. An iteration should follow once that is done.
    pub fn take_cut(&mut self) -> Option<Cut> {
        self.payloads.take_cut(&self.saving)
    }

    /// Reports this member's disks. Call it about once per second. Returns how the driver should
    /// free space.
    pub fn disk_measured(&mut self, measurement: Measurement) -> Option<Relief> {
        let is_behind = self.is_behind();
        self.payloads
            .disk_measured(&mut self.base, is_behind, measurement);
        measurement.relief(self.base.state.need())
    }

    /// Says whether the next measurement shows no free space only because a write has failed.
    pub(crate) fn set_refuses_writes(&mut self, refuses: bool) {
        self.payloads.set_refuses_writes(refuses);
    }

    /// How full this member's disks are.
    pub fn disk_tightness(&self) -> Volumes<Tightness> {
        self.payloads.tightness()
    }

    /// The latest compaction that this member has proposed for lack of disk space.
    pub fn early_compaction(&self) -> Option<&space::EarlyCompaction> {
        self.base.early_compaction.as_ref()
    }

    /// How fast this member may add bulk data to the logs.
    pub fn bulk_rates(&self) -> Rates {
        self.payloads.rates()
    }

    /// The index after which the log is retained for lagging members. A tight disk retains none,
    /// since even rejected commands are logged.
    pub fn log_retained_after(&self) -> Index {
        match self.disk_tightness().data {
            Tightness::Ample => self.min_matched(),
            Tightness::InReserve | Tightness::Full => Index::MAX,
        }
    }

    /// Whether new jobs should wait for the packs. On a full disk, they must fail instead.
    pub(crate) fn holds_back_jobs(&self) -> bool {
        self.payloads.holds_back_jobs(&self.base)
            && self.forecast().is_none_or(|it| it.admits_job(0, 1, 1))
    }
}

/// Which member should lead.
impl<M: Machine> Replica<M> {
    /// Reports how long the driver took to write and sync some batches, and their size.
    pub fn save_took(&mut self, took_us: u64, bytes: u64) {
        self.handover
            .sync_times
            .record(took_us, bytes, self.base.now.boot_us);
    }

    /// How long a majority takes to sync even a small write.
    pub fn sync_latency_us(&self) -> u64 {
        self.handover.sync_times.latency_us()
    }

    /// Whether this member has applied none of its committed entries for two election timeouts.
    pub fn is_stalled(&self) -> bool {
        self.handover.stalls.is_stalled()
    }

    /// Whether this member's syncs have been slow for several seconds of writing.
    pub fn is_disk_slow(&self) -> bool {
        self.handover.sync_times.is_slow()
    }

    /// Sets this member's priority, which is 0 at first. A leader hands over to a member with a
    /// strictly higher one that has been fit to lead for ten seconds. Elections ignore priorities.
    pub fn set_leader_priority(&mut self, priority: u32) {
        self.handover.priorities.set_own(priority);
    }

    /// Scales all waits that concern priorities, so that a short simulation has many transfers.
    pub fn set_fitness_interval(&mut self, interval: Duration) {
        self.handover.priorities.set_interval(interval);
    }

    /// Whether this member has asked a preferred one to take over, and awaits the outcome.
    pub fn is_yielding(&self) -> bool {
        self.handover.priorities.is_yielding()
    }

    pub(crate) fn abstain(&mut self) {
        self.handover.priorities.abstain(&mut self.base);
    }
}
