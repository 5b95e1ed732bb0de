//! Checkpoint offers to followers that need compacted entries. The data is fetched separately.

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
    /// Starts offering the durable checkpoint at this entry.
    pub(crate) fn offer(&mut self, at: Index) {
        if let Ok(term) = self.raw.raft.raft_log.term(at)
            && term > 0
        {
            self.raw.mut_store().offer = (at, term);
        }
    }

    /// Resends offers to lagging followers. raft-rs sends them only heartbeats, but the offer may
    /// have been lost or the follower restarted.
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

    /// Resumes appends to a follower once the leader's log connects to the follower's.
    ///
    /// raft-rs waits until the follower has the last checkpoint offered, but under write load there
    /// is always a newer one. Instead, use the commit index in heartbeat responses: up to there the
    /// follower's log is durable and matches the leader's.
    pub(super) fn resume_appends(&mut self, follower: NodeId) {
        if planted!(OfferTheNewestCheckpointAgain) {
            return;
        }
        let cut = self.before_first();
        let last = self.last_index();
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

    /// If the message offers a needed checkpoint, returns its last index and turns the message into
    /// an empty append at the commit index; raft-rs would otherwise drop the log before the
    /// checkpoint arrives. The response tells the leader where this member's log ends, which older
    /// leaders learn in no other way. raft-rs responds to an unneeded offer in the same way.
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
