//! Decides what is written to the log and when, and holds back the messages that depend on it.
//!
//! A vote or an acknowledgement is a promise. A member that sent one and then lost the write in a
//! crash could vote twice in a term, or forget an entry that the leader has counted as committed.
//! So **no vote or acknowledgement leaves before its write is synced.** Yet the event loop does not
//! wait for the disk. Each iteration produces at most one *batch* of writes, whose messages are
//! held until that batch and all earlier ones are durable.
//!
//! For example, a follower has entries up to 10 on disk when a new leader is elected. It issues two
//! batches before the first is synced:
//!
//! ```text
//! batch  writes                            holds back              durable() once it is synced
//! 1      the vote                          the vote response       7, since 8 to 10 are replaced
//! 2      a new entry 8, replacing 8 to 10  the acknowledgement     8
//! ```
//!
//! This part also decides:
//!
//! - **When to sync.** Most batches are due at once. Entries that the leader does not need for its
//!   quorum may wait for 10 ms, so that one sync covers several batches.
//! - **When to save the commit index**, which tells a restarted member how far it can replay. It is
//!   saved along with entries, or alone after 50 ms without writes. Applying can also wait for it,
//!   as before a change to users.
//! - **What else a batch carries**: a changed membership record, or the point at which the log
//!   restarts after a checkpoint from another member has been installed.

use std::{collections::VecDeque, mem};

use conclave_proto::internal::{PeerMessage, peer_message::Message};

use super::{
    base::Base,
    outbox::{addressed, raft_message},
    reads::Reads,
};
use crate::{
    consensus::{Consensus, Unsaved},
    ids::{Index, NodeId, Term},
    limits,
    log::{Batch, Membership},
    machine::Machine,
};

/// How long a non-urgent batch may stay in memory, so that one sync covers several. The leader
/// requests an earlier sync if an entry needs it.
const LAZY_SYNC_US: u64 = 10_000;
/// A batch of entries also saves the commit index. Once the log has been idle for this long, the
/// index gets a batch of its own, which takes the place of a [mark](crate::log::Log::mark).
const SAVE_COMMIT_AFTER_US: u64 = 50_000;

#[derive(Debug, Default)]
pub(super) struct Saving {
    /// The next batch must include the commit index.
    must_save_commit: bool,
    membership: Membership,
    /// The next batch must include `membership`.
    must_save_membership: bool,
    /// The index and term of an installed checkpoint, after which the next batch restarts the log.
    last_included: Option<(Index, Term)>,
    /// Messages held until the next batch is durable.
    after_next_sync: Vec<(NodeId, PeerMessage)>,
    /// The number of batches that have been returned for writing.
    batches_issued: u64,
    /// When an iteration first found all batches durable.
    idle_since_us: Option<u64>,
    /// The batches that are not durable yet, oldest first.
    unsynced: VecDeque<UnsyncedBatch>,
    /// The durable log matches memory up to here, except for entries that `unsynced` batches
    /// replace.
    durable: Index,
    /// The commit index in the durable log.
    durable_commit: Index,
    /// Nothing is applied until `durable_commit` reaches this.
    awaited_commit: Index,
    /// Whether the member is about to stop, and so applies nothing more, even once `awaited_commit`
    /// is durable.
    is_last_commit: bool,
}

/// The work that waits until a batch and all earlier ones are durable.
#[derive(Debug)]
struct UnsyncedBatch {
    /// The position of this batch among all that were issued, counting from 1.
    ordinal: u64,
    /// The deadline for starting the write.
    due_us: u64,
    /// The last earlier entry that the batch does not replace.
    last_unchanged: Index,
    /// The last entry in the log after the batch.
    last: Index,
    /// The commit index in the log after the batch.
    commit: Index,
    /// The number of raft-rs's `Ready`, to pass to [`Consensus::saved`] once the batch is durable.
    ready_number: u64,
    messages: Vec<(NodeId, PeerMessage)>,
}

impl Saving {
    /// For a log that is durable up to this entry, with this commit index and membership record.
    pub(super) fn new(durable: Index, durable_commit: Index, membership: Membership) -> Self {
        Self {
            membership,
            durable,
            durable_commit,
            ..Self::default()
        }
    }

    /// Whether this committed entry is durable.
    pub(super) fn reaches(&self, entry: Index) -> bool {
        entry <= self.durable()
    }

    /// The last entry up to which the durable log matches memory.
    pub(super) fn durable(&self) -> Index {
        let last_unchanged = self.unsynced.iter().map(|it| it.last_unchanged);
        last_unchanged.fold(self.durable, Index::min)
    }

    /// Whether the next batch must be synced immediately: it has more than entries, or so many
    /// acknowledgements are held that the leader may soon reach its in-flight limit.
    fn is_urgent(&self) -> bool {
        let held: usize = self.unsynced.iter().map(|it| it.messages.len()).sum();
        self.must_save_membership
            || self.must_save_commit
            || self.last_included.is_some()
            || held >= limits::APPENDS_INFLIGHT_MAX / 2
    }

    /// Whether applying waits for [`Saving::save_commit`].
    pub(super) fn awaits_commit(&self) -> bool {
        self.is_last_commit || self.awaited_commit > self.durable_commit
    }

    /// Whether a restart would know that this entry is committed.
    pub(super) fn has_commit(&self, entry: Index) -> bool {
        entry <= self.durable_commit
    }

    /// Whether all batches are durable.
    pub(super) fn is_done(&self) -> bool {
        self.unsynced.is_empty()
    }

    fn next_done(&mut self, batches: u64) -> Option<UnsyncedBatch> {
        self.unsynced
            .front()
            .filter(|first| first.ordinal <= batches)?;
        let done = self.unsynced.pop_front()?;
        self.durable = done.last;
        self.durable_commit = done.commit;
        Some(done)
    }

    /// Handles the report that the first `batches` batches are durable.
    pub(super) fn saved<M: Machine>(&mut self, base: &mut Base<M>, batches: u64) {
        while let Some(done) = self.next_done(batches) {
            base.consensus.saved(done.ready_number);
            base.outbox.extend(done.messages);
        }
    }

    /// The deadline for starting to write the unsynced batches, if any.
    pub(super) fn save_by_us(&self) -> Option<u64> {
        self.unsynced.iter().map(|it| it.due_us).min()
    }

    /// Returns the log's membership record for changing, and makes the next batch include it.
    pub(super) fn edit_membership(&mut self) -> &mut Membership {
        self.must_save_membership = true;
        &mut self.membership
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Makes the next batch restart the log after an installed checkpoint.
    pub(super) fn restart_log(&mut self, after: (Index, Term)) {
        self.last_included = Some(after);
    }

    /// Sends a message once the next batch is durable.
    pub(super) fn send_when_durable(&mut self, to: NodeId, message: Message) {
        self.after_next_sync.push(addressed(to, message));
    }

    /// Saves the current commit index without delay, and applies nothing meanwhile.
    pub(super) fn save_commit(&mut self, consensus: &Consensus) {
        self.awaited_commit = consensus.committed();
    }

    /// Stops applying for good, and saves the commit index. Returns whether that is durable yet.
    pub(super) fn save_last_commit(&mut self, consensus: &Consensus) -> bool {
        if !mem::replace(&mut self.is_last_commit, true) {
            self.save_commit(consensus);
        }
        self.has_commit(self.awaited_commit)
    }

    pub(super) fn is_last_commit(&self) -> bool {
        self.is_last_commit
    }

    /// Returns when the commit index needs a batch of its own, unless another batch includes it
    /// first.
    pub(super) fn commit_due_us<M: Machine>(&self, base: &Base<M>) -> Option<u64> {
        let saved = base.consensus.saved_commit();
        if self.awaited_commit > saved {
            return Some(base.now.boot_us);
        }
        let due_us = self.idle_since_us? + SAVE_COMMIT_AFTER_US;
        (base.consensus.committed() > saved).then_some(due_us)
    }

    pub(super) fn plan_commit_save<M: Machine>(&mut self, base: &Base<M>) {
        if self.is_done() {
            self.idle_since_us.get_or_insert(base.now.boot_us);
        }
        let due_us = self.commit_due_us(base);
        self.must_save_commit = due_us.is_some_and(|due_us| due_us <= base.now.boot_us);
    }

    /// Takes the consensus output. Returns the batch to persist, if any.
    pub(super) fn take_ready<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        reads: &mut Reads<M>,
    ) -> Option<Batch> {
        let prepared = base.consensus.prepare(base.now.boot_us);
        for (sequence, index) in prepared.reads {
            reads.confirm(sequence, index, base.leader_and_term());
        }
        let messages = prepared.messages.into_iter().map(raft_message);
        base.outbox.extend(messages);
        let is_urgent = prepared.is_urgent || self.is_urgent();
        let due_us = base.now.boot_us + if is_urgent { 0 } else { LAZY_SYNC_US };
        let batch = self.batch(&mut base.consensus, prepared.unsaved);
        let mut messages = mem::take(&mut self.after_next_sync);
        messages.extend(prepared.after_sync.into_iter().map(raft_message));
        if let Some(batch) = &batch {
            self.batches_issued += 1;
            self.idle_since_us = None;
            self.unsynced.push_back(UnsyncedBatch {
                ordinal: self.batches_issued,
                due_us,
                last_unchanged: last_unchanged(batch),
                last: base.consensus.last_index(),
                commit: base.consensus.saved_commit(),
                ready_number: prepared.number,
                messages,
            });
        } else if let Some(last) = self.unsynced.back_mut() {
            // There is nothing new to write, but the messages may depend on the earlier batches.
            last.due_us = last.due_us.min(due_us);
            last.ready_number = last.ready_number.max(prepared.number);
            last.messages.extend(messages);
        } else {
            base.consensus.saved(prepared.number);
            base.outbox.extend(messages);
        }
        batch
    }

    fn batch(&mut self, consensus: &mut Consensus, unsaved: Option<Unsaved>) -> Option<Batch> {
        let membership = mem::take(&mut self.must_save_membership).then(|| self.membership.clone());
        let last_included = self.last_included.take();
        // A log that restarts after a checkpoint needs a commit index that includes it.
        let needs_commit = mem::take(&mut self.must_save_commit) || last_included.is_some();
        if unsaved.is_none() && membership.is_none() && !needs_commit {
            return None;
        }
        let Unsaved {
            hard_state,
            entries,
        } = unsaved.unwrap_or_default();
        let hard_state = hard_state.or_else(|| needs_commit.then(|| consensus.hard_state()));
        Some(Batch {
            hard_state,
            membership,
            last_included,
            entries,
        })
    }
}

/// The last earlier entry that a batch does not replace.
fn last_unchanged(batch: &Batch) -> Index {
    match (batch.last_included, batch.entries.first()) {
        (Some(_), _) => 0,
        (None, Some(first)) => first.index - 1,
        (None, None) => Index::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_entries_do_not_count_as_saved_until_the_new_ones_are() {
        let unsynced = |ordinal, last_unchanged, last| UnsyncedBatch {
            ordinal,
            due_us: 0,
            last_unchanged,
            last,
            commit: 0,
            ready_number: 0,
            messages: Vec::new(),
        };
        let mut saving = Saving::new(10, 0, Membership::default());
        // A vote, and then entries of a new leader that replace those from 8 on.
        saving
            .unsynced
            .extend([unsynced(1, Index::MAX, 10), unsynced(2, 7, 8)]);
        assert!(saving.reaches(7) && !saving.reaches(8));
        assert!(saving.next_done(1).is_some() && saving.next_done(1).is_none());
        assert!(saving.reaches(7) && !saving.reaches(8));
        assert!(saving.next_done(2).is_some());
        assert!(saving.reaches(8) && !saving.reaches(9));
    }
}
