//! Group commit: the leader holds commands back for a moment, so that more go into one entry.
//!
//! An entry costs every member a turn, a message, an answer and a save, for one command as for
//! many. So while entries are uncommitted, new commands wait until there are 1.5 times as many as
//! in those entries, or until those are committed (docs/internals/decisions/speed.md).
//!
//! A request for a lock that others hold and wait for is not urgent, since they get the lock first
//! and most release it by a command of their own. Such a request goes into the log right before the
//! next command that arrives, which keeps its place in the queue. For a contended lock that halves
//! the entries, and the release that passes the lock on does not wait for the sync of a request
//! that only queues. The price: if all contenders ahead vanish without a command, since their
//! sessions or waits end, the lock stays free for up to `limits::BATCHED_WITHIN_US`. No command is
//! held back for longer.

use conclave_proto::internal::{Command, command};

use super::Replica;
use crate::{ids::Index, limits, machine::Machine};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Batching {
    commands: Vec<Command>,
    /// At least one command is urgent, so only group commit holds them back.
    is_urgent: bool,
    /// When they are proposed even if no others arrive.
    due_us: Option<u64>,
    /// Entries that may not be committed yet, with the number of commands in each.
    proposed: Vec<(Index, usize)>,
}

impl Batching {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Takes all commands that are held back, in order.
    pub(super) fn take(&mut self) -> Vec<Command> {
        self.due_us = None;
        self.is_urgent = false;
        std::mem::take(&mut self.commands)
    }

    /// Notes that an entry with so many commands was proposed.
    pub(super) fn proposed(&mut self, entry: Index, commands: usize, committed: Index) {
        self.proposed.retain(|(entry, _)| *entry > committed);
        self.proposed.push((entry, commands));
    }

    /// When to propose them if no others arrive, by CLOCK_BOOTTIME.
    pub(super) fn due_us(&self, committed: Index) -> Option<u64> {
        match self.is_urgent && !self.has_many_ahead(committed) {
            true => Some(0),
            false => self.due_us,
        }
    }

    /// Whether enough commands are uncommitted that those held back wait for more. A single one
    /// does not delay others, or two clients would wait for each other.
    fn has_many_ahead(&self, committed: Index) -> bool {
        let under_way = self.proposed.iter().filter(|(entry, _)| *entry > committed);
        let ahead: usize = under_way.map(|(_, commands)| commands).sum();
        ahead > 1 && 3 * ahead > 2 * self.commands.len()
    }
}

impl<M: Machine> Replica<M> {
    /// Adds the commands that arrived to those held back, and returns those to propose now.
    pub(super) fn batched(&mut self, arrived: Vec<Command>) -> Vec<Command> {
        let is_urgent = !arrived.iter().all(|command| self.can_wait(command));
        let committed = self.consensus.committed();
        let Some(leadership) = &mut self.leadership else {
            return arrived;
        };
        let batching = &mut leadership.batching;
        batching.commands.extend(arrived);
        if batching.commands.is_empty() {
            return Vec::new();
        }
        batching.is_urgent |= is_urgent;
        let now_us = self.now.boot_us;
        batching
            .due_us
            .get_or_insert(now_us + limits::BATCHED_WITHIN_US);
        let is_due = batching
            .due_us(committed)
            .is_some_and(|due_us| due_us <= now_us);
        let is_full = batching.commands.len() >= limits::BATCHED_MAX;
        match is_due || is_full {
            true => batching.take(),
            false => Vec::new(),
        }
    }

    fn can_wait(&self, command: &Command) -> bool {
        let Some(command::Body::Machine(body)) = &command.body else {
            return false;
        };
        let decoded = M::decode(body.clone());
        decoded.is_some_and(|command| self.state.machine().can_wait(self.state.view(), &command))
    }
}
