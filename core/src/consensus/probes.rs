//! Finds out whether appends to a follower were lost, without sending it more entries.
//!
//! A leader pauses a follower that has too many unacknowledged appends. If those appends were lost,
//! no acknowledgement would ever end the pause. raft-rs solves that by sending one more append for
//! each heartbeat response. A follower that has missed the earlier ones rejects it, and the leader
//! then sends them again.
//!
//! But reads cause heartbeats too. With 200 heartbeats per second and appends of 64 KiB, that would
//! add 12.5 MiB per second to a link that is already too slow. An empty append reveals a loss just
//! as well, because it also names the entry that it follows:
//!
//! ```text
//! leader -> follower    entries 11 to 42          lost, and the follower is now paused
//! leader <- follower    heartbeat response
//! leader -> follower    no entries, after 42      the probe
//! leader <- follower    rejected, log ends at 10  the leader sends again from 11
//! ```
//!
//! So a paused follower gets such a *probe* instead, at most once per tick. raft-rs must still see
//! the heartbeat response, which confirms reads and shows that the follower is alive. To keep
//! raft-rs from sending its own append, the follower is put into the `Snapshot` state for that one
//! call. No snapshot is involved.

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
        // `Snapshot` is the only state in which a heartbeat response makes raft-rs send no append.
        let state = self.replace_state(follower, ProgressState::Snapshot);
        self.step_quietly(response);
        self.replace_state(follower, state);
        // A probe queues behind the appends on the link, so one probe for each read would pile up.
        if self.probed.insert(follower) {
            self.raw.raft.msgs.push(probe);
        }
    }

    /// Returns an empty append that follows the appends in flight, if the follower is paused.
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

    /// Passes an append response to raft-rs. A successful response to a probe may acknowledge
    /// nothing new, and raft-rs ignores such a response. But it shows where the follower's log
    /// ends, so this function resumes replication itself.
    pub(super) fn step_append_response(&mut self, response: Message) {
        let follower = response.from;
        let index = response.index;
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
