//! Flow control for commands that scan many keys.
//!
//! Such a command blocks every member while it is applied. So a member has only one under way, and
//! renewals and all other commands run between two of them.

use std::collections::VecDeque;

use super::{Request, Responder, inbox::Queued, window::Decision};
use crate::{
    ids::RequestNumber,
    keyspace::{Keyspace, reach},
    limits,
    machine::Machine,
};

/// The keys that one iteration counts to recognize scans: about a millisecond of work.
const COUNTED_PER_TURN_MAX: usize = 65_536;

/// The scan that is under way, and those that wait for it.
pub(super) struct Scans<M: Machine> {
    pending: Option<RequestNumber>,
    waiting: VecDeque<Queued<M>>,
    waiting_bytes: u64,
    waiting_bytes_max: u64,
    /// The keys that this iteration may still count.
    countable: usize,
}

impl<M: Machine> Scans<M> {
    pub(super) fn new(waiting_bytes_max: u64) -> Self {
        Self {
            pending: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            waiting_bytes_max,
            countable: COUNTED_PER_TURN_MAX,
        }
    }

    /// Queues a request if it is a scan. Once an iteration has counted its share of keys, any
    /// command with a range that is not empty passes for one.
    pub(super) fn admit(&mut self, request: Queued<M>, keyspace: &Keyspace) -> Decision<M> {
        let Request::Command(command) = &request.request else {
            return Decision::Start(request);
        };
        let keys_max = self.countable.min(limits::ENTRY_KEYS_MAX);
        let keys = reach::up_to(keyspace, &command.body, keys_max + 1);
        self.countable = self.countable.saturating_sub(keys);
        if keys <= keys_max {
            return Decision::Start(request);
        }
        let bytes = self.waiting_bytes + request.bytes as u64;
        if bytes > self.waiting_bytes_max || self.waiting.len() >= limits::QUEUED_REQUESTS_MAX {
            return Decision::Rejected(request.respond);
        }
        self.waiting_bytes = bytes;
        self.waiting.push_back(request);
        Decision::Queued
    }

    /// Takes the oldest waiting scan if it may start now, which it must do under this number.
    pub(super) fn next(&mut self, number: RequestNumber) -> Option<Queued<M>> {
        let request = self.can_start().then(|| self.waiting.pop_front())??;
        self.waiting_bytes -= request.bytes as u64;
        self.pending = Some(number);
        Some(request)
    }

    /// Ends an iteration. Makes room if the pending scan has been applied or has failed.
    pub(super) fn release(&mut self, is_pending: impl Fn(RequestNumber) -> bool) {
        self.countable = COUNTED_PER_TURN_MAX;
        self.pending.take_if(|number| !is_pending(*number));
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn can_start(&self) -> bool {
        self.is_waiting() && self.pending.is_none()
    }

    /// Takes the responders of all waiting scans.
    pub(super) fn close(&mut self) -> impl Iterator<Item = Responder<M>> {
        self.waiting.drain(..).map(|request| request.respond)
    }
}
