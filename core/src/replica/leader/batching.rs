//! Group commit: the leader briefly delays commands to fit more into one entry.
//!
//! An entry costs every member an iteration, a message, a response and a save, regardless of its
//! command count. So new commands wait until the uncommitted entries commit, or until there are 1.5
//! times as many as in those entries (docs/internals/decisions/speed.md).
//!
//! An acquire of a lock that is held and has waiters is not urgent, since most of those ahead will
//! release it with a command. It is proposed right before the next command, preserving its queue
//! position. This halves the entries for a contended lock, and a handoff never waits for the sync
//! of a request that only queues. The cost: if all contenders ahead expire without a command, the
//! lock stays free for up to `limits::BATCHED_WITHIN_US`, the maximum delay for any command.

use conclave_proto::internal::{Command, command};

use super::Leader;
use crate::{ids::Index, limits, machine::Machine};

/// The commands that a leader is delaying.
#[derive(Debug, Default)]
pub(super) struct Batching {
    commands: Vec<Command>,
    /// At least one command is urgent, so only group commit delays them.
    is_urgent: bool,
    /// When they are proposed even if no others arrive.
    due_us: Option<u64>,
    /// When they are rejected if the leader still may not propose.
    held_until_us: Option<u64>,
    /// Possibly uncommitted entries, with their command counts.
    proposed: Vec<(Index, usize)>,
}

impl Batching {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Takes all delayed commands, in order.
    pub(super) fn take(&mut self) -> Vec<Command> {
        self.due_us = None;
        self.held_until_us = None;
        self.is_urgent = false;
        std::mem::take(&mut self.commands)
    }

    /// Records a proposed entry and its command count.
    pub(super) fn proposed(&mut self, entry: Index, commands: usize, committed: Index) {
        self.proposed.retain(|(entry, _)| *entry > committed);
        self.proposed.push((entry, commands));
    }

    /// When to propose them if no others arrive, by CLOCK_BOOTTIME.
    pub(super) fn due_us(&self, committed: Index) -> Option<u64> {
        if self.is_urgent && !self.has_many_ahead(committed) {
            Some(0)
        } else {
            self.due_us
        }
    }

    /// Whether enough commands are uncommitted to keep delaying. A single one delays nothing, or
    /// two clients would wait for each other.
    fn has_many_ahead(&self, committed: Index) -> bool {
        let under_way = self.proposed.iter().filter(|(entry, _)| *entry > committed);
        let ahead: usize = under_way.map(|(_, commands)| commands).sum();
        ahead > 1 && 3 * ahead > 2 * self.commands.len()
    }
}

impl<M: Machine> Leader<'_, M> {
    /// Keeps commands in the batch while this leader may not propose. If that takes long, rejects
    /// them before the followers give up, so that their clients know the outcome.
    pub(super) fn hold(&mut self, arrived: Vec<Command>) {
        let batching = &mut self.own.batching;
        let now_us = self.base.now.boot_us;
        batching.commands.extend(arrived);
        if batching.is_empty() {
            return;
        }
        batching.due_us = Some(0);
        let deadline_us = now_us + 2 * self.base.election_us();
        if *batching.held_until_us.get_or_insert(deadline_us) <= now_us {
            let late = batching.take();
            self.reject(late);
        }
    }

    /// Adds new commands to the batch and returns those to propose now.
    pub(super) fn batched(&mut self, arrived: Vec<Command>) -> Vec<Command> {
        // `can_wait` decodes a command, so skip it if the batch is urgent already.
        let is_urgent = self.own.batching.is_urgent || !arrived.iter().all(|it| self.can_wait(it));
        let batching = &mut self.own.batching;
        let now_us = self.base.now.boot_us;
        batching.commands.extend(arrived);
        if batching.commands.is_empty() {
            return Vec::new();
        }
        batching.is_urgent = is_urgent;
        batching
            .due_us
            .get_or_insert(now_us + limits::BATCHED_WITHIN_US);
        let is_due = batching
            .due_us(self.base.consensus.committed())
            .is_some_and(|due_us| due_us <= now_us);
        let is_full = batching.commands.len() >= limits::BATCHED_MAX;
        if is_due || is_full {
            batching.take()
        } else {
            Vec::new()
        }
    }

    fn can_wait(&self, command: &Command) -> bool {
        let Some(command::Body::Machine(body)) = &command.body else {
            return false;
        };
        let state = &self.base.state;
        let decoded = M::decode(body.clone());
        decoded.is_some_and(|command| state.machine().can_wait(state.view(), &command))
    }
}
