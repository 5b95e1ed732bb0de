//! Finds out whether appends were lost, without sending more entries.
//!
//! raft-rs lets every heartbeat response release another append, however many are in flight. Reads
//! cause heartbeats, so they would fill a slow link. An empty append reveals a loss as well.

use raft::{
    ProgressState,
    eraftpb::{Message, MessageType},
};

use super::Consensus;

impl Consensus {
    /// Passes a heartbeat response to raft-rs.
    pub(super) fn step_heartbeat_response(&mut self, response: Message) {
        let follower = response.from;
        let Some(probe) = self.probe_for(&response) else {
            return self.step_quietly(response);
        };
        // The only state in which raft-rs sends nothing.
        let state = self.replace_state(follower, ProgressState::Snapshot);
        self.step_quietly(response);
        self.replace_state(follower, state);
        // It queues behind the appends, where one for each read would pile up.
        if self.probed.insert(follower) {
            self.raw.raft.msgs.push(probe);
        }
    }

    /// An empty append that follows those in flight, if the follower may get no more of them.
    fn probe_for(&mut self, response: &Message) -> Option<Message> {
        if !self.leads() || response.term != self.term() {
            return None;
        }
        let raft = &mut self.raw.raft;
        let progress = raft.prs().get(response.from)?;
        if !progress.is_paused() || progress.state == ProgressState::Snapshot {
            return None;
        }
        let index = progress.next_idx - 1;
        let log_term = raft.raft_log.term(index).unwrap_or(0);
        if log_term == 0 && index > 0 {
            // The entry is compacted, so raft-rs has to offer a checkpoint.
            raft.mut_prs().get_mut(response.from)?.become_probe();
            return None;
        }
        Some(Message {
            msg_type: MessageType::MsgAppend,
            from: raft.id,
            to: response.from,
            term: raft.term,
            index,
            log_term,
            commit: raft.raft_log.committed,
            ..Message::default()
        })
    }

    /// Changes the state of a paused follower, which stays paused. Returns the previous state.
    fn replace_state(&mut self, follower: u64, state: ProgressState) -> ProgressState {
        let progress = self.raw.raft.mut_prs().get_mut(follower);
        progress.map_or(state, |progress| {
            progress.paused = state == ProgressState::Probe;
            std::mem::replace(&mut progress.state, state)
        })
    }

    /// Passes an append response to raft-rs. It ignores one that acknowledges nothing new, although
    /// that shows where the log of a probed follower ends.
    pub(super) fn step_append_response(&mut self, response: Message) {
        let (follower, index) = (response.from, response.index);
        let is_accepted = self.leads() && response.term == self.term() && !response.reject;
        self.step_quietly(response);
        let raft = &mut self.raw.raft;
        if let Some(progress) = raft.mut_prs().get_mut(follower).filter(|_| is_accepted)
            && progress.state == ProgressState::Probe
            && index <= progress.matched
        {
            progress.become_replicate();
            raft.send_append(follower);
        }
    }
}
