//! Tracks unsynced batches and the messages that wait for them.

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
    has_new_commit: bool,
    membership: Membership,
    /// The next batch must include that record.
    has_new_membership: bool,
    /// The index and term of an installed checkpoint, after which the next batch restarts the log.
    last_included: Option<(Index, Term)>,
    /// Messages held until the next batch is durable.
    messages: Vec<(NodeId, PeerMessage)>,
    /// The total number of batches returned.
    given: u64,
    /// When an iteration first found all of them durable.
    idle_since_us: Option<u64>,
    /// One per unsynced batch, in order.
    bound: VecDeque<UnsyncedBatch>,
    /// The durable log matches memory up to here, except for entries that `bound` batches replace.
    durable: Index,
    /// The commit index in the durable log.
    durable_commit: Index,
    /// Nothing is applied until `durable_commit` reaches this.
    awaited_commit: Index,
    /// Whether the member is about to stop, and so applies nothing beyond that commit index either.
    is_last_commit: bool,
}

/// The work that waits until a batch and all earlier ones are durable.
#[derive(Debug)]
struct UnsyncedBatch {
    batch: u64,
    /// The deadline for starting the write.
    due_us: u64,
    /// The last earlier entry that the batch does not replace, and the last entry after the batch.
    kept: Index,
    last: Index,
    /// The commit index in the log after the batch.
    commit: Index,
    /// The number to report to consensus then.
    number: u64,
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
        let kept = self.bound.iter().map(|bound| bound.kept);
        kept.fold(self.durable, Index::min)
    }

    /// Whether the next batch must be synced immediately: it has more than entries, or so many
    /// acknowledgements are held that the leader may soon reach its in-flight limit.
    fn is_urgent(&self) -> bool {
        let held: usize = self.bound.iter().map(|bound| bound.messages.len()).sum();
        self.has_new_membership
            || self.has_new_commit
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
        self.bound.is_empty()
    }

    fn next_done(&mut self, batches: u64) -> Option<UnsyncedBatch> {
        self.bound.front().filter(|first| first.batch <= batches)?;
        let done = self.bound.pop_front()?;
        self.durable = done.last;
        self.durable_commit = done.commit;
        Some(done)
    }

    /// Handles the report that the first `batches` batches are durable.
    pub(super) fn saved<M: Machine>(&mut self, base: &mut Base<M>, batches: u64) {
        while let Some(bound) = self.next_done(batches) {
            base.consensus.saved(bound.number);
            base.outbox.extend(bound.messages);
        }
    }

    /// The deadline for starting to write the unsynced batches, if any.
    pub(super) fn save_by_us(&self) -> Option<u64> {
        self.bound.iter().map(|bound| bound.due_us).min()
    }

    /// The log's membership record, which the next batch will include.
    pub(super) fn edit_membership(&mut self) -> &mut Membership {
        self.has_new_membership = true;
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
        self.messages.push(addressed(to, message));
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

    /// When the commit index needs a batch of its own, unless another one takes it along.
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
        self.has_new_commit = due_us.is_some_and(|due_us| due_us <= base.now.boot_us);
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
        let mut messages = mem::take(&mut self.messages);
        messages.extend(prepared.bound.into_iter().map(raft_message));
        if let Some(batch) = &batch {
            self.given += 1;
            self.idle_since_us = None;
            self.bound.push_back(UnsyncedBatch {
                batch: self.given,
                due_us,
                kept: kept(batch),
                last: base.consensus.last_index(),
                commit: base.consensus.saved_commit(),
                number: prepared.number,
                messages,
            });
        } else if let Some(last) = self.bound.back_mut() {
            last.due_us = last.due_us.min(due_us);
            last.number = last.number.max(prepared.number);
            last.messages.extend(messages);
        } else {
            base.consensus.saved(prepared.number);
            base.outbox.extend(messages);
        }
        batch
    }

    fn batch(&mut self, consensus: &mut Consensus, unsaved: Option<Unsaved>) -> Option<Batch> {
        let membership = mem::take(&mut self.has_new_membership).then(|| self.membership.clone());
        let last_included = self.last_included.take();
        // A log that restarts after a checkpoint needs a commit index that includes it.
        let needs_commit = mem::take(&mut self.has_new_commit) || last_included.is_some();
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
fn kept(batch: &Batch) -> Index {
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
        let bound = |batch, kept, last| UnsyncedBatch {
            batch,
            due_us: 0,
            kept,
            last,
            commit: 0,
            number: 0,
            messages: Vec::new(),
        };
        let mut saving = Saving::new(10, 0, Membership::default());
        // A vote, and then entries of a new leader that replace those from 8 on.
        saving
            .bound
            .extend([bound(1, Index::MAX, 10), bound(2, 7, 8)]);
        assert!(saving.reaches(7) && !saving.reaches(8));
        assert!(saving.next_done(1).is_some() && saving.next_done(1).is_none());
        assert!(saving.reaches(7) && !saving.reaches(8));
        assert!(saving.next_done(2).is_some());
        assert!(saving.reaches(8) && !saving.reaches(9));
    }
}
