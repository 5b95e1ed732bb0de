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

use super::Recovery;
use crate::{
    ids::{Index, NodeId, Term},
    log::LogEntry,
    machine::Machine,
    planted,
    replica::{
        base::Base,
        leader::Leadership,
        reads::{Reads, Unconfirmed},
        saving::Saving,
    },
};

/// The field numbers of `Entry.commands` and `Command.change_auth`.
const COMMANDS: u32 = 2;
const CHANGE_AUTH: u32 = 21;

/// How far a member must apply after a start before it serves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replay {
    committed: Index,
    /// The last change of users after that. An entry of a later term proves that it was dropped.
    undecided: (Term, Index),
}

impl Replay {
    /// For a log with this commit index that ends with `entries`.
    pub(crate) fn new(committed: Index, entries: &[LogEntry]) -> Self {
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

impl CatchUp {
    pub(super) fn unless_alone<M: Machine>(base: &Base<M>) -> Option<Self> {
        // An empty member has nothing to reveal yet, and operators ask it why it has no leader.
        let leader_by_us = match base.consensus.last_index() {
            0 => 0,
            _ => base.request_deadline_us(),
        };
        (!base.roster().voters().eq([base.config.node])).then(|| Self {
            leader_by_us,
            ..Self::default()
        })
    }
}

impl Recovery {
    /// Whether the state may be older than before this process started.
    pub(crate) fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// Ends the replay if the state has come far enough.
    pub(crate) fn check_replay<M: Machine>(&mut self, base: &Base<M>) {
        let (term, applied) = (base.state.term(), base.state.applied());
        self.replay.take_if(|replay| {
            planted!(ServeWhileReplaying)
                || applied >= replay.committed && (term, applied) >= replay.undecided
        });
    }

    /// Whether the state may lack what happened while this member was down. Of the replica's work,
    /// that stops only local reads: the rest goes through the leader anyway.
    pub(crate) fn is_catching_up<M: Machine>(&self, base: &Base<M>) -> bool {
        self.catch_up.is_some_and(|it| {
            base.consensus.leader().is_some() || base.now.boot_us < it.leader_by_us
        })
    }

    /// Whether this process has caught up with a leader, rather than given up waiting for one.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.catch_up.is_none()
    }

    /// Starts the read that ends the catch-up, once a leader can confirm it.
    pub(crate) fn continue_catch_up<M: Machine>(&mut self, base: &Base<M>, reads: &mut Reads<M>) {
        self.catch_up.take_if(|_| planted!(ServeBeforeCatchingUp));
        let Some(catch_up) = self.catch_up.as_mut().filter(|it| !it.is_reading) else {
            return;
        };
        if base.consensus.leader().is_some() {
            catch_up.leader_by_us = u64::MAX;
        }
        if base.can_confirm() {
            catch_up.is_reading = true;
            reads.add(base, Unconfirmed::CatchUp);
        }
    }

    /// Handles the end of that read.
    pub(crate) fn end_catch_up(&mut self) {
        self.catch_up = None;
    }

    /// Hands over if this member was elected long before the end of its replay, since nobody can
    /// write meanwhile. Each member does so once, and to the next in a ring, so that leadership
    /// reaches a member that is ready, or comes to rest if none is.
    pub(crate) fn yield_while_replaying<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leadership: &Leadership,
    ) {
        let own = base.config.node;
        let committed = base.consensus.committed();
        let patience_us = 2 * base.config.heartbeat_ms * 1_000;
        let is_stuck = leadership.term() != base.state.term()
            && base.consensus.has_committed_in_term()
            // The leader is not stuck if only its own first entry is left to apply.
            && base.state.applied() + 1 < committed
            && base.now.boot_us >= leadership.since_us() + patience_us;
        let Some(catch_up) = self
            .catch_up
            .as_mut()
            .filter(|it| is_stuck && !it.has_yielded)
        else {
            return;
        };
        let is_fit = |id: &NodeId| *id != own && base.consensus.matched(*id) >= committed;
        let fit = base.roster().voters().filter(is_fit);
        if let Some(next) = fit.min_by_key(|id| (*id < own, *id)) {
            tracing::info!(to = %next, "transferring leadership, since this member still replays its log");
            catch_up.has_yielded = true;
            base.consensus.hand_over_to(next);
        }
    }
}

/// Whether this committed entry must wait until its commit is durable. If so, requests that.
pub(crate) fn delays_change_of_users<M: Machine>(
    base: &Base<M>,
    saving: &mut Saving,
    entry: &LogEntry,
) -> bool {
    let must_wait = !saving.has_commit(entry.index)
        && changes_users(&entry.data)
        && !planted!(ChangeUsersBeforeSaving);
    if must_wait {
        saving.save_commit(&base.consensus);
    }
    must_wait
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
