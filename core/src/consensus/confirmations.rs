//! Leadership confirmation by a quorum: raft-rs' ReadIndex, with a unique context per request.
//!
//! If the leader and the requesting follower are a quorum, as among three voters, the leader
//! responds without a round of heartbeats. The follower accepts the response only if it has seen no
//! later term. So both were still in the leader's term after the read began, which is all that a
//! heartbeat's response would prove.

use raft::{
    ReadState,
    eraftpb::{Message, MessageType},
};

use super::Consensus;
use crate::ids::{Index, NodeId};

impl Consensus {
    /// Requests a leadership confirmation. `sequence` must be unique within this process, or a late
    /// response to an earlier request could confirm a deposed leader (etcd issue 20418). The node
    /// and boot ids make it unique across the cluster.
    pub(crate) fn confirm(&mut self, sequence: u64) {
        let mut context = self.context_prefix();
        context.extend_from_slice(&sequence.to_be_bytes());
        self.raw.read_index(context);
    }

    /// Whether this leader and that follower are a majority of the voters.
    pub(super) fn is_quorum_with(&self, follower: NodeId) -> bool {
        let members = self.membership();
        let both = [self.config.node, follower];
        let voters = both.iter().filter(|it| members.is_voter(**it)).count();
        2 * voters > members.voters().count()
    }

    /// Responds to the request of such a follower.
    pub(super) fn confirm_for(&mut self, request: Message) {
        // Respond only after a commit in this term. Until then, the commit index may lack entries of
        // earlier terms. The follower will retry.
        if self.has_committed_in_term() {
            let response = Message {
                msg_type: MessageType::MsgReadIndexResp,
                from: request.to,
                to: request.from,
                term: self.term(),
                index: self.committed(),
                entries: request.entries,
                ..Message::default()
            };
            self.raw.raft.msgs.push(response);
        }
    }

    pub(super) fn confirmed(&self, state: &ReadState) -> Option<(u64, Index)> {
        let sequence = state
            .request_ctx
            .strip_prefix(self.context_prefix().as_slice())?;
        Some((u64::from_be_bytes(sequence.try_into().ok()?), state.index))
    }

    fn context_prefix(&self) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(24);
        prefix.extend_from_slice(&self.raw.raft.id.to_be_bytes());
        prefix.extend_from_slice(&self.config.boot.to_be_bytes());
        prefix
    }
}
