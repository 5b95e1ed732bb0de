//! Orders the commands that wait for the window, so that each flow gets an equal share of the
//! bytes.
//!
//! In order of arrival, a put of 1 KiB to one queue would wait behind 10 MiB of jobs for another.
//! Fair queueing prevents that. Each command gets a virtual finish time, called its *turn* here,
//! and the lowest turn goes first. A command's turn is its size plus the turn of the previous
//! command of its flow, or plus the current virtual time if that is later.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    mem,
};

use super::Flow;
use crate::planted;

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// By turn, and then by arrival.
    waiting: BTreeMap<(u64, u64), (Flow, u64, T)>,
    flows: BTreeMap<Flow, Backlog>,
    /// The bytes that a flow would have sent by now, if it had always waited.
    current: u64,
    arrivals: u64,
    bytes: u64,
}

/// The waiting commands of one flow.
#[derive(Debug, Default)]
struct Backlog {
    commands: usize,
    bytes: u64,
    last_turn: u64,
}

impl<T> FairQueue<T> {
    pub(super) fn new() -> Self {
        Self {
            waiting: BTreeMap::new(),
            flows: BTreeMap::new(),
            current: 0,
            arrivals: 0,
            bytes: 0,
        }
    }

    pub(super) fn push(&mut self, flow: Flow, bytes: u64, command: T) {
        let backlog = self.flows.entry(flow).or_default();
        backlog.commands += 1;
        backlog.bytes += bytes;
        backlog.last_turn = backlog.last_turn.max(self.current) + bytes;
        self.bytes += bytes;
        self.arrivals += 1;
        let turn = planted!(TakeNoTurns, 0, backlog.last_turn);
        self.waiting
            .insert((turn, self.arrivals), (flow, bytes, command));
    }

    /// The command whose turn it is, with its flow and size.
    pub(super) fn peek(&self) -> Option<&(Flow, u64, T)> {
        self.waiting.values().next()
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let ((turn, _), (flow, bytes, command)) = self.waiting.pop_first()?;
        let share = bytes / self.flows.len() as u64;
        self.current = (self.current + share).max(turn.saturating_sub(bytes));
        self.bytes -= bytes;
        if let Entry::Occupied(mut backlog) = self.flows.entry(flow) {
            backlog.get_mut().commands -= 1;
            backlog.get_mut().bytes -= bytes;
            if backlog.get().commands == 0 {
                backlog.remove();
            }
        }
        Some(command)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The commands and bytes that wait in a flow; `None` if none do.
    pub(super) fn of(&self, flow: Flow) -> Option<(usize, u64)> {
        self.flows.get(&flow).map(|it| (it.commands, it.bytes))
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        let all = mem::replace(self, Self::new()).waiting;
        all.into_values().map(|(_, _, command)| command)
    }
}
