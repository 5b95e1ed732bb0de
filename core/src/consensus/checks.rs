//! Validates peer messages, since raft-rs panics on some invalid ones and trusts others.

use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::ids::NodeId;

impl Consensus {
    /// Checks the properties that raft-rs relies on.
    pub(super) fn check(&self, from: NodeId, message: &Message) -> Result<(), &'static str> {
        use MessageType::{
            MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgReadIndex,
            MsgReadIndexResp, MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote,
            MsgRequestVoteResponse, MsgSnapshot, MsgTimeoutNow,
        };
        let last = self.last_index();
        if message.from != from.0 || message.to != self.raw.raft.id {
            return Err("wrong sender or receiver");
        }
        if (message.term == 0) != (message.msg_type == MsgReadIndex) {
            return Err("missing or unexpected term");
        }
        match message.msg_type {
            MsgAppend => self.check_append(message),
            MsgSnapshot => self.check_offer(message),
            MsgHeartbeat if message.term >= self.term() && message.commit > last => {
                Err("commit index beyond the end of the log")
            }
            MsgAppendResponse if message.reject && message.reject_hint > message.index => {
                Err("rejection hint beyond the rejected index")
            }
            // Only the leader of the response's term checks the acknowledged index: if this member led
            // before a restart, a late response may acknowledge more than its log now holds.
            MsgAppendResponse
                if !message.reject
                    && self.leads()
                    && message.term == self.term()
                    && message.index > last =>
            {
                Err("acknowledged index beyond the end of the log")
            }
            MsgReadIndex | MsgReadIndexResp if message.entries.len() != 1 => {
                Err("read index message without a context")
            }
            MsgHeartbeat
            | MsgAppendResponse
            | MsgReadIndex
            | MsgReadIndexResp
            | MsgHeartbeatResponse
            | MsgRequestPreVote
            | MsgRequestPreVoteResponse
            | MsgRequestVote
            | MsgRequestVoteResponse
            | MsgTimeoutNow => Ok(()),
            _ => Err("unexpected message type"),
        }
    }

    fn check_append(&self, message: &Message) -> Result<(), &'static str> {
        let mut before = (message.index, message.log_term);
        if before.0 > 0 && before.1 == 0 {
            // raft-rs returns 0 as the term of any index after its log, so it would take a term of 0
            // for a match.
            return Err("append after an entry without a term");
        }
        for entry in message.entries.iter() {
            if Some(entry.index) != before.0.checked_add(1)
                || entry.term < before.1
                || entry.term > message.term
            {
                return Err("appended entries out of order");
            }
            before = (entry.index, entry.term);
            // Compacted entries cannot be compared, and raft-rs ignores them.
            let replaces_committed = entry.index <= self.committed()
                && entry.index > self.raw.store().last_included.0
                && self.raw.raft.raft_log.term(entry.index).ok() != Some(entry.term);
            if replaces_committed && message.term >= self.term() {
                return Err("append overwrites committed entries");
            }
        }
        Ok(())
    }

    fn check_offer(&self, message: &Message) -> Result<(), &'static str> {
        let snapshot = message.get_snapshot();
        let metadata = snapshot.get_metadata();
        let (index, term) = (metadata.index, metadata.term);
        if index == 0 || term == 0 || term > message.term || !snapshot.data.is_empty() {
            return Err("invalid checkpoint offer");
        }
        if index == self.committed() && !self.holds((index, term)) {
            return Err("offered checkpoint conflicts with the log");
        }
        Ok(())
    }
}
