//! Commands that a member holds back before they enter the log.

use std::collections::VecDeque;

use super::{inbox::Queued, responders::Responder};
use crate::{flow::Admission, limits, machine::Machine};

/// What happens to a new request.
pub(super) type Decision<M> = Admission<Queued<M>>;

/// A FIFO of commands, bounded by count and bytes.
pub(super) struct Backlog<M: Machine> {
    waiting: VecDeque<Queued<M>>,
    bytes: u64,
    bytes_max: u64,
}

impl<M: Machine> Backlog<M> {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            waiting: VecDeque::new(),
            bytes: 0,
            bytes_max,
        }
    }

    pub(super) fn offer(&mut self, request: Queued<M>) -> Decision<M> {
        let is_full = self.bytes + request.bytes as u64 > self.bytes_max
            || self.waiting.len() >= limits::QUEUED_REQUESTS_MAX;
        if is_full {
            return Decision::Rejected(request);
        }
        self.bytes += request.bytes as u64;
        self.waiting.push_back(request);
        Decision::Queued
    }

    /// Takes the oldest command if `may_start`.
    pub(super) fn pop_if(&mut self, may_start: bool) -> Option<Queued<M>> {
        let request = may_start.then(|| self.waiting.pop_front())??;
        self.bytes -= request.bytes as u64;
        Some(request)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes the responders of all commands.
    pub(super) fn close(&mut self) -> impl Iterator<Item = Responder<M>> {
        self.bytes = 0;
        self.waiting.drain(..).map(|request| request.respond)
    }
}
