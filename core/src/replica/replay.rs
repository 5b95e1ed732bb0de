//! Keeps a restarted member from acting on an older state than it had before.
//!
//! A member starts from a checkpoint, and serves nothing until it has replayed its log up to the
//! saved commit index. That index may lag after a crash, which matters most for permissions. So a
//! change of users is applied only once its commit is durable, and a member that finds such a change
//! beyond its commit index waits until it learns the outcome.
//!
//! The member also catches up with the leader first, since users may have changed while it was
//! down. If it finds none, it serves what it has, so that a stale snapshot can be saved.

use bytes::Buf as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::{
    Replica,
    reads::{PendingRead, PendingReadBody},
};
use crate::{
    ids::{Index, NodeId, Term},
    log::LogEntry,
    machine::Machine,
    planted,
};

/// The field numbers of `Entry.commands` and `Command.change_auth`.
const COMMANDS: u32 = 2;
const CHANGE_AUTH: u32 = 21;

/// How far a member must apply after a start before it serves.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replay {
    committed: Index,
    /// The last change of users after that. An entry of a later term proves that it was dropped.
    undecided: (Term, Index),
}

impl Replay {
    /// For a log with this commit index that ends with `entries`.
    pub(super) fn new(committed: Index, entries: &[LogEntry]) -> Self {
        let mut uncommitted = entries.iter().rev().take_while(|it| it.index > committed);
        let change = uncommitted.find(|entry| changes_users(&entry.data));
        Self {
            committed,
            undecided: change.map_or((0, 0), |entry| (entry.term, entry.index)),
        }
    }
}

/// A member's first round of catching up with the leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatchUp {
    /// Until when it waits for a leader, by CLOCK_BOOTTIME. Once it has seen one it waits for ever,
    /// since a member that lags far behind often loses touch with it.
    leader_by_us: u64,
    /// Whether a read is under way, whose end shows that it has caught up.
    is_reading: bool,
    /// Whether it was elected too early, and has passed the leadership on.
    has_yielded: bool,
}

impl<M: Machine> Replica<M> {
    /// Decides what this member has to do after its start before it serves.
    pub(super) fn plan_start(&mut self) {
        self.check_replay();
        if self.roster().voters().eq([self.config.node]) {
            return;
        }
        // An empty member has nothing to reveal yet, and operators ask it why it has no leader.
        let is_empty = self.consensus.last_index() == 0;
        let leader_by_us = if is_empty {
            0
        } else {
            self.request_deadline_us()
        };
        self.catch_up = Some(CatchUp {
            leader_by_us,
            ..CatchUp::default()
        });
    }

    /// Whether the state may be older than before this process started.
    pub(super) fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// Whether the users and roles in the state are fit to authorize calls. They may still lag
    /// behind the leader's, like the rest of the state.
    pub(crate) fn knows_users(&self) -> bool {
        let removed = &self.state.system().roster().removed;
        let is_new = self.is_newcomer() && !removed.contains(&self.config.node);
        !self.is_replaying() && !is_new && !self.is_catching_up()
    }

    /// Whether the state may lack what happened while this member was down. Of the replica's work,
    /// that stops only local reads: the rest goes through the leader anyway.
    pub(super) fn is_catching_up(&self) -> bool {
        self.catch_up.is_some_and(|it| {
            self.consensus.leader().is_some() || self.now.boot_us < it.leader_by_us
        })
    }

    /// Starts the read that ends the catch-up, once a leader can confirm it.
    pub(super) fn continue_catch_up(&mut self) {
        let can_confirm = self.can_confirm();
        self.catch_up.take_if(|_| planted!(ServeBeforeCatchingUp));
        let Some(catch_up) = self.catch_up.as_mut().filter(|it| !it.is_reading) else {
            return;
        };
        if self.consensus.leader().is_some() {
            catch_up.leader_by_us = u64::MAX;
        }
        if can_confirm {
            catch_up.is_reading = true;
            self.reads.add(PendingRead {
                deadline_us: u64::MAX,
                body: PendingReadBody::CatchUp,
            });
        }
    }

    /// Hands over if this member was elected long before the end of its replay, since nobody can
    /// write meanwhile. Each member does so once, and to the next in a ring, so that leadership
    /// reaches a member that is ready, or comes to rest if none is.
    pub(super) fn yield_while_replaying(&mut self) {
        let patience_us = 2 * self.config.heartbeat_ms * 1_000;
        let is_stuck = self.leadership.as_ref().is_some_and(|leadership| {
            leadership.term != self.state.term()
                && self.consensus.has_committed_in_term()
                // Its own first entry alone is no reason.
                && self.state.applied() + 1 < self.consensus.committed()
                && self.now.boot_us >= leadership.since_us + patience_us
        });
        if !is_stuck || self.catch_up.is_none_or(|it| it.has_yielded) {
            return;
        }
        let (own, committed) = (self.config.node, self.consensus.committed());
        let is_fit = |id: &NodeId| *id != own && self.consensus.matched(*id) >= committed;
        let fit = self.roster().voters().filter(is_fit);
        if let Some(next) = fit.min_by_key(|id| (*id < own, *id))
            && let Some(catch_up) = &mut self.catch_up
        {
            tracing::info!(to = %next, "transferring leadership, since this member still replays its log");
            catch_up.has_yielded = true;
            self.consensus.hand_over_to(next);
        }
    }

    /// Ends the replay if the state has come far enough.
    pub(super) fn check_replay(&mut self) {
        let (term, applied) = (self.state.term(), self.state.applied());
        self.replay.take_if(|replay| {
            planted!(ServeWhileReplaying)
                || applied >= replay.committed && (term, applied) >= replay.undecided
        });
    }

    /// Whether this committed entry must wait until its commit is durable. If so, requests that.
    pub(super) fn delays_change_of_users(&mut self, entry: &LogEntry) -> bool {
        let must_wait = !self.has_saved_commit(entry.index)
            && changes_users(&entry.data)
            && !planted!(ChangeUsersBeforeSaving);
        if must_wait {
            self.save_commit();
        }
        must_wait
    }
}

/// Whether an encoded entry changes users, roles or authentication. Almost every entry is asked, so
/// this reads only the field headers. A malformed entry stops the node when it is applied.
fn changes_users(entry: &[u8]) -> bool {
    let mut commands = messages(entry, COMMANDS);
    commands.any(|command| messages(command, CHANGE_AUTH).next().is_some())
}

/// The nested messages with this field number.
fn messages(mut rest: &[u8], wanted: u32) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        while rest.has_remaining() {
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            if (number, wire_type) == (wanted, WireType::LengthDelimited) {
                let len = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                return rest.split_off(..len);
            }
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::{ChangeAuth, Command, Entry, Origin, Stamp, command::Body};
    use prost::Message as _;

    use super::*;

    fn entry(bodies: impl IntoIterator<Item = Body>) -> Vec<u8> {
        let command = |body| Command {
            origin: Some(Origin::default()),
            body: Some(body),
            ..Command::default()
        };
        let entry = Entry {
            stamp: Some(Stamp::default()),
            commands: bodies.into_iter().map(command).collect(),
        };
        entry.encode_to_vec()
    }

    #[test]
    fn a_change_of_users_is_found_among_commands_but_not_inside_one() {
        let change = || Body::ChangeAuth(ChangeAuth::default());
        let lookalike = || Body::Machine(entry([change()]).into());
        assert!(changes_users(&entry([lookalike(), change()])));
        assert!(!changes_users(&entry([lookalike()])));
        assert!(!changes_users(&[]));
    }
}
