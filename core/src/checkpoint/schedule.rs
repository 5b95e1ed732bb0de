//! Decides when a checkpoint is due and how far the log can be compacted.

use crate::{ids::Index, limits, planted};

/// A checkpoint is reported as overdue once the log has grown by this many checkpoint intervals
/// while it is written. With just one, a burst of writes would cause a warning.
const OVERDUE_INTERVALS: u64 = 4;
/// By default, each of these in the state allows one more entry between checkpoints. A million small
/// keys then get a checkpoint every 480,000 entries, which adds about 3 µs to each write. Replaying
/// that many takes about as long as loading the checkpoint, so a restart still takes seconds.
const STATE_BYTES_PER_ENTRY: u64 = 1 << 10;
/// With segments of the default size, these make up [`limits::CHECKPOINT_LOG_BYTES`].
const SEGMENTS_PER_CHECKPOINT: u64 = 4;

/// The checkpoint schedule. Only one checkpoint is written at a time.
#[derive(Debug)]
pub struct Schedule {
    /// Entries between two checkpoints.
    every: Index,
    /// Whether a large state gets more entries than that.
    follows_state: bool,
    /// Log bytes between two checkpoints of a small state.
    every_bytes: u64,
    /// Above this size, the log is not retained for lagging members.
    log_bytes_max: u64,
    /// The newest durable checkpoint; 0 for none.
    newest: Index,
    /// The previous checkpoint.
    older: Index,
    /// Total bytes written to the log when the newest checkpoint was started.
    begun_bytes: u64,
    is_writing: bool,
    /// Another member needs a checkpoint that includes this entry.
    wanted: Index,
    /// The log is no longer retained for receivers below this index.
    abandoned_below: Index,
}

impl Schedule {
    /// Creates the schedule after restoring checkpoint `newest` (0 for none). An older checkpoint
    /// may exist, but it was not verified at startup and does not count.
    pub fn new(every: Index, log_bytes_max: u64, newest: Index) -> Self {
        Self {
            every: every.max(1),
            follows_state: false,
            every_bytes: limits::CHECKPOINT_LOG_BYTES,
            log_bytes_max,
            newest,
            older: 0,
            begun_bytes: 0,
            is_writing: false,
            wanted: 0,
            abandoned_below: 0,
        }
    }

    /// Lets the number of entries between checkpoints grow with the state, so that their cost per
    /// entry does not.
    pub(crate) fn follow_state(&mut self) {
        self.follows_state = true;
    }

    /// Keeps a log of small segments short, since those are chosen for a small disk. Waiting until
    /// that is tight is too late if members share it, as those of `conclave dev` do: each takes the
    /// others' old segments for files that cannot be freed, and rejects jobs.
    pub(crate) fn follow_segments(&mut self, segment_bytes: u64) {
        let bytes = segment_bytes.saturating_mul(SEGMENTS_PER_CHECKPOINT);
        self.every_bytes = bytes.min(limits::CHECKPOINT_LOG_BYTES);
    }

    /// Requests a checkpoint that includes this entry, for another member.
    pub fn want(&mut self, at_least: Index) {
        self.wanted = at_least;
    }

    /// Whether to start a checkpoint now: enough entries were applied or bytes logged since the
    /// last one, or another member needs one.
    pub fn is_due(&self, applied: Index, written_bytes: u64, state_bytes: u64) -> bool {
        let entries = applied.saturating_sub(self.newest);
        let bytes = written_bytes.saturating_sub(self.begun_bytes);
        let is_wanted = self.newest < self.wanted && self.wanted <= applied;
        let is_enough = entries >= self.threshold_entries(state_bytes)
            || bytes >= self.threshold_bytes(state_bytes)
            || is_wanted;
        is_enough && entries > 0 && !self.is_writing
    }

    fn threshold_entries(&self, state_bytes: u64) -> Index {
        if self.follows_state {
            self.every.max(state_bytes / STATE_BYTES_PER_ENTRY)
        } else {
            self.every
        }
    }

    /// The log bytes that justify a checkpoint: as many as it writes and reads back, or about a
    /// third of `state_bytes`, which includes memory overhead. Checkpoints thus cost about as much
    /// as the log at any state size.
    fn threshold_bytes(&self, state_bytes: u64) -> u64 {
        let as_many = (state_bytes / 3).min(self.log_bytes_max / 4);
        as_many.max(self.every_bytes)
    }

    /// Records that a checkpoint at this entry is being written.
    pub fn begin(&mut self, at: Index, written_bytes: u64) {
        self.is_writing = true;
        self.begun_bytes = written_bytes;
        if planted!(CutBehindUnsyncedCheckpoint) {
            self.older = at;
        }
        debug_assert!(at > self.newest, "checkpoint indexes must increase");
    }

    /// Whether the checkpoint in progress takes so long that the log has grown by several more
    /// checkpoints' worth.
    pub(crate) fn is_overdue(&self, written_bytes: u64, state_bytes: u64) -> bool {
        let bytes = written_bytes.saturating_sub(self.begun_bytes);
        self.is_writing && bytes / OVERDUE_INTERVALS >= self.threshold_bytes(state_bytes)
    }

    /// Whether a checkpoint is being written or received.
    pub fn is_busy(&self) -> bool {
        self.is_writing
    }

    /// Records that a checkpoint is being received. No write may be in progress, and none starts
    /// until receiving has ended.
    pub fn receive(&mut self) {
        debug_assert!(!self.is_writing, "a checkpoint is already in progress");
        self.is_writing = true;
    }

    /// Records that receiving has ended, successfully or not.
    pub fn received(&mut self) {
        self.is_writing = false;
    }

    /// Records that the checkpoint in progress has failed.
    pub fn abandon(&mut self) {
        self.is_writing = false;
    }

    /// Replaces all checkpoints with one received from another member.
    ///
    /// Panics if one is being written: its state is being replaced, so it would never complete.
    pub fn install(&mut self, at: Index) {
        assert!(!self.is_writing, "state replaced during a checkpoint write");
        (self.older, self.newest) = (0, at);
    }

    /// Records that this checkpoint is durable and verified.
    pub fn complete(&mut self, at: Index) {
        self.is_writing = false;
        self.older = self.newest;
        self.newest = at;
    }

    /// Lets the log be compacted up to the newest checkpoint, unless it already may be or one is in
    /// progress. Returns that checkpoint, so that the caller removes the others.
    pub fn drop_fallback(&mut self) -> Option<Index> {
        (!self.is_writing && self.older < self.newest).then(|| {
            self.older = self.newest;
            self.newest
        })
    }

    /// The newest durable checkpoint; 0 for none.
    pub fn newest(&self) -> Index {
        self.newest
    }

    /// Returns the index up to which the log can be compacted.
    ///
    /// Never exceeds the older checkpoint, so corruption of the newer one is recoverable. Entries
    /// after `min_matched` are retained for other members unless the log grows too large; those
    /// members then get a checkpoint. `receivers` has an index for each member that is being sent
    /// one: the entries after it are retained up to a higher limit. Beyond that, each call gives up
    /// on the slowest receiver for good.
    pub fn compact_log(
        &mut self,
        min_matched: Index,
        receivers: impl Iterator<Item = Index> + Clone,
        log_bytes: u64,
        state_bytes: u64,
    ) -> Index {
        let slowest_from = |from| receivers.clone().filter(|index| *index >= from).min();
        if let Some(slowest) = slowest_from(self.abandoned_below)
            && slowest < self.older
            && log_bytes > self.transfer_log_bytes_max(state_bytes)
        {
            // Abandon only the slowest receiver, since compacting up to the next one may free enough.
            self.abandoned_below = slowest + 1;
        }
        let lagging = (log_bytes <= self.log_bytes_max).then_some(min_matched);
        let needed = lagging
            .into_iter()
            .chain(slowest_from(self.abandoned_below));
        needed.fold(self.older, Index::min)
    }

    /// A member can catch up only if it receives data faster than clients write it. The log then
    /// grows by less than the state's size during the transfer, and again while it is loaded.
    fn transfer_log_bytes_max(&self, state_bytes: u64) -> u64 {
        let sum = self.log_bytes_max.saturating_add(state_bytes);
        sum.saturating_mul(2).max(limits::LOG_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    #[test]
    fn a_checkpoint_is_due_after_enough_log_entries_or_bytes() {
        let mut schedule = Schedule::new(100, limits::LOG_BYTES_MAX, 50);
        assert!(!schedule.is_due(149, 0, 0));
        assert!(schedule.is_due(150, 0, 0));
        assert!(schedule.is_due(51, limits::CHECKPOINT_LOG_BYTES, 0));
        assert!(!schedule.is_due(50, limits::CHECKPOINT_LOG_BYTES, 0));
        schedule.begin(150, 1_000);
        assert!(!schedule.is_due(500, 2 * limits::CHECKPOINT_LOG_BYTES, 0));
        schedule.complete(150);
        assert!(!schedule.is_due(249, limits::CHECKPOINT_LOG_BYTES, 0));
        assert!(schedule.is_due(250, 0, 0));
    }

    #[test]
    fn a_larger_state_is_checkpointed_after_more_log_bytes() {
        let schedule = Schedule::new(100, limits::LOG_BYTES_MAX, 50);
        let large = 6 * limits::CHECKPOINT_LOG_BYTES;
        assert!(!schedule.is_due(51, large / 3 - 1, large));
        assert!(schedule.is_due(51, large / 3, large));
        // At any state size, the log has room for the entries of two checkpoint intervals.
        assert!(schedule.is_due(51, limits::LOG_BYTES_MAX / 4, u64::MAX));
    }

    #[test]
    fn only_smaller_segments_than_the_default_bring_more_checkpoints() {
        let default = crate::log::Layout::default().segment_bytes;
        for (segment, due) in [(1 << 20, 4 << 20), (default, limits::CHECKPOINT_LOG_BYTES)] {
            let mut schedule = Schedule::new(100, limits::LOG_BYTES_MAX, 0);
            schedule.follow_segments(segment);
            assert!(!schedule.is_due(1, due - 1, 0) && schedule.is_due(1, due, 0));
        }
    }

    #[test]
    fn only_the_default_number_of_entries_follows_the_state() {
        let mut schedule = Schedule::new(100, limits::LOG_BYTES_MAX, 0);
        let large = 500 * STATE_BYTES_PER_ENTRY;
        assert!(schedule.is_due(100, 0, large));
        schedule.follow_state();
        assert!(!schedule.is_due(499, 0, large) && schedule.is_due(500, 0, large));
        assert!(!schedule.is_due(99, 0, 0) && schedule.is_due(100, 0, 0));
    }

    #[test]
    fn the_log_is_compacted_only_up_to_the_older_of_two_checkpoints() {
        let mut schedule = Schedule::new(100, limits::LOG_BYTES_MAX, 50);
        assert_eq!(schedule.compact_log(500, iter::empty(), 0, 0), 0);
        schedule.begin(150, 0);
        assert_eq!(schedule.compact_log(500, iter::empty(), 0, 0), 0);
        schedule.complete(150);
        assert_eq!(schedule.newest(), 150);
        assert_eq!(schedule.compact_log(500, iter::empty(), 0, 0), 50);
        assert_eq!(schedule.compact_log(30, iter::empty(), 0, 0), 30);
        let many = limits::LOG_BYTES_MAX + 1;
        assert_eq!(schedule.compact_log(30, iter::empty(), many, 0), 50);
    }

    #[test]
    fn the_log_for_a_transfer_may_grow_with_the_state() {
        const GIB: u64 = 1 << 30;
        let mut schedule = Schedule::new(100, 1_000, 50);
        schedule.complete(150);
        let mut upto = |log, state| schedule.compact_log(45, [30, 40].into_iter(), log, state);
        // The receivers are new members, which `min_matched` does not cover.
        assert_eq!(upto(0, 0), 30);
        assert_eq!(upto(GIB, 0), 30);
        assert_eq!(upto(8 * GIB, 4 * GIB), 30);
        assert_eq!(upto(9 * GIB, 4 * GIB), 40);
        assert_eq!(upto(GIB, 0), 40);
        assert_eq!(upto(GIB + 1, 0), 50);
    }

    #[test]
    fn an_installed_checkpoint_replaces_all_local_ones() {
        let mut schedule = Schedule::new(100, limits::LOG_BYTES_MAX, 50);
        schedule.receive();
        assert!(schedule.is_busy() && !schedule.is_due(500, 0, 0));
        schedule.received();
        assert!(schedule.is_due(500, 0, 0));
        schedule.receive();
        schedule.received();
        schedule.install(700);
        assert_eq!((schedule.newest(), schedule.is_busy()), (700, false));
        assert_eq!(
            schedule.compact_log(700, iter::empty(), limits::LOG_BYTES_MAX + 1, 0),
            0
        );
        assert!(!schedule.is_due(700, 0, 0));
        assert!(schedule.is_due(800, 0, 0));
    }

    #[test]
    fn a_requested_checkpoint_is_due_once_its_index_is_applied() {
        let mut schedule = Schedule::new(100, limits::LOG_BYTES_MAX, 50);
        schedule.want(60);
        assert!(!schedule.is_due(59, 0, 0));
        assert!(schedule.is_due(60, 0, 0));
        schedule.begin(60, 0);
        schedule.complete(60);
        assert!(!schedule.is_due(61, 0, 0));
    }
}
