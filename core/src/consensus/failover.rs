//! Elects a leader without waiting for the election timeout, once the old one's process has died.
//!
//! A follower that gets such a hint forgets its leader, since raft-rs otherwise ignores requests for
//! votes, and soon starts a pre-vote. A false hint is harmless: the other members still know their
//! leader and ignore the pre-vote, and the next heartbeat ends the attempt. Nothing relies on a
//! leader's lease, so even a majority of false hints only causes an election.

use raft::{
    INVALID_ID, StateRole,
    eraftpb::{Message, MessageType},
};

use super::Consensus;
use crate::ids::{NodeId, Term};

/// Voters start their pre-votes 1/n of an election timeout apart: about 30 ms by default. That
/// leaves time for a round trip, so they do not split the vote, and all start well before the
/// timeout.
const SLOTS_PER_ELECTION: u64 = 16;
/// Slots that a member leaves to a pre-vote, its own or one that it supports. The pre-vote and the
/// vote each take a round trip, and an earlier attempt would compete with them.
const SLOTS_PER_ATTEMPT: u64 = 3;

/// The pre-votes that a member plans after a hint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failover {
    /// The term of the leader that has died.
    term: Term,
    /// When to start the next pre-vote.
    pub(super) due_us: u64,
    /// The time from one pre-vote to the next.
    pause_us: u64,
    /// From then on, the election timeout takes over.
    until_us: u64,
}

impl Consensus {
    /// Takes the hint that this peer's process has died.
    pub(crate) fn peer_died(&mut self, peer: NodeId, now_us: u64, election_us: u64) {
        if self.leader() != Some(peer) || self.leads() {
            return;
        }
        self.raw.raft.leader_id = INVALID_ID;
        let mut survivors = self.membership().voters().filter(|voter| *voter != peer);
        let rank = survivors.position(|voter| voter == self.config.node);
        drop(survivors);
        let slot_us = election_us / SLOTS_PER_ELECTION;
        self.failover = rank.map(|rank| Failover {
            term: self.term(),
            // Even the first waits a little, since a peer that lacks the hint ignores its pre-vote.
            due_us: now_us + slot_us / 4 + rank as u64 * slot_us,
            pause_us: (SLOTS_PER_ATTEMPT + rank as u64) * slot_us,
            until_us: now_us + election_us,
        });
    }

    /// Starts a pre-vote if one is due. A real election is left to its timeout, which slow disks
    /// may need.
    pub(crate) fn continue_failover(&mut self, now_us: u64) {
        let Some(failover) = self.failover.take() else {
            return;
        };
        let is_over = self.leader().is_some() || self.term() != failover.term;
        let may_lead = self.has_state() && self.membership().is_voter(self.config.node);
        if is_over || !may_lead || now_us >= failover.until_us {
            return;
        }
        let failover = self.failover.insert(failover);
        if now_us >= failover.due_us {
            failover.due_us = now_us + failover.pause_us;
            // Does nothing while a membership entry has yet to be applied.
            self.raw.campaign().ok();
            self.draw_election_timeout();
        }
    }

    /// Postpones this member's pre-vote in favor of one that it can support. Of two pre-votes that
    /// cross on a slow link, one is abandoned: both would succeed, and then split the vote.
    pub(super) fn yield_to(&mut self, message: &Message, now_us: u64) {
        let raft = &mut self.raw.raft;
        let Some(failover) = &mut self.failover else {
            return;
        };
        let own = (raft.raft_log.last_term(), raft.raft_log.last_index());
        let theirs = (message.log_term, message.index);
        if message.msg_type != MessageType::MsgRequestPreVote || theirs < own {
            return;
        }
        failover.due_us = now_us + failover.pause_us;
        if raft.state == StateRole::PreCandidate && (theirs > own || message.from < raft.id) {
            raft.become_follower(raft.term, INVALID_ID);
        }
    }
}
