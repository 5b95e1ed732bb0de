//! Offers of checkpoints. The leader offers one to a follower that needs compacted entries. The
//! follower then fetches the data separately.

use raft::{
    ProgressState, SnapshotStatus,
    eraftpb::{Message, MessageType},
};

use super::Consensus;
use crate::{
    ids::{Index, NodeId},
    planted,
};

impl Consensus {
    /// Offers a checkpoint from now on, since it is durable. It includes the log up to this entry.
    pub(crate) fn offer(&mut self, at: Index) {
        if let Ok(term) = self.raw.raft.raft_log.term(at)
            && term > 0
        {
            self.raw.mut_store().offer = (at, term);
        }
    }

    /// Repeats offers to followers that have not caught up. raft-rs sends such a follower nothing
    /// but heartbeats, but the offer may be lost, or the follower may have restarted.
    pub(super) fn repeat_offers(&mut self) {
        let offered: Vec<u64> = self
            .raw
            .raft
            .prs()
            .iter()
            .filter(|(_, progress)| progress.state == ProgressState::Snapshot)
            .map(|(id, _)| *id)
            .collect();
        for follower in offered {
            self.raw.report_snapshot(follower, SnapshotStatus::Failure);
        }
    }

    /// Resumes appends to a follower once this leader's log continues the follower's.
    ///
    /// raft-rs waits until a follower has the newest checkpoint that it was offered. While clients
    /// write, there is always a newer one than the follower has just installed. But each answer to
    /// a heartbeat says how far the follower's log is committed, so durable and equal to this
    /// leader's.
    pub(super) fn resume_appends(&mut self, follower: NodeId) {
        if planted!(OfferTheNewestCheckpointAgain) {
            return;
        }
        let (cut, last) = (self.before_first(), self.last_index());
        let raft = &mut self.raw.raft;
        let Some(progress) = raft.mut_prs().get_mut(follower.0) else {
            return;
        };
        let committed = progress.committed_index.min(last);
        if progress.state == ProgressState::Snapshot && committed >= cut {
            progress.maybe_update(committed);
            progress.snapshot_failure();
            progress.become_probe();
            raft.send_append(follower.0);
        }
    }

    /// If the message offers a checkpoint that this member needs, returns the checkpoint's last
    /// entry and turns the message into an empty append at the commit index. raft-rs would drop the
    /// log for the offer at once, while the checkpoint is not here yet. The answer tells the leader
    /// where this member's log ends, which leaders of earlier versions learn in no other way.
    /// raft-rs answers an offer that is not needed in the same way.
    pub(super) fn take_offer(&self, message: &mut Message) -> Option<Index> {
        let metadata = message.get_snapshot().get_metadata();
        let (index, term) = (metadata.index, metadata.term);
        let is_offer = message.msg_type == MessageType::MsgSnapshot;
        if !is_offer || message.term < self.term() {
            return None;
        }
        if index < self.committed() || self.holds((index, term)) {
            return None;
        }
        let committed = self.committed();
        message.clear_snapshot();
        message.msg_type = MessageType::MsgAppend;
        message.index = committed;
        message.log_term = self.raw.raft.raft_log.term(committed).unwrap_or(0);
        Some(index)
    }
}
