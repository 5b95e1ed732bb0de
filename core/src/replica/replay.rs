//! Keeps a restarted member from acting on an older state than it had before.
//!
//! A member starts from a checkpoint, and serves nothing until it has replayed its log up to the
//! saved commit index. That index may lag after a crash, which matters most for permissions. So a
//! change of users is applied only once its commit is durable, and a member that finds such a change
//! beyond its commit index waits until it learns the outcome.
//!
//! Waiting for the whole log would be simpler, but a member without a quorum could then never serve
//! a stale snapshot.

use bytes::Buf as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::Replica;
use crate::{
    ids::{Index, Term},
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

impl<M: Machine> Replica<M> {
    /// Whether the state may be older than before this process started.
    pub(super) fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// Whether the users and roles in the state are fit to authorize calls. They may still lag
    /// behind the leader's, like the rest of the state.
    pub(crate) fn knows_users(&self) -> bool {
        !self.is_replaying() && !self.is_newcomer()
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
