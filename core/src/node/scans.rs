//! Flow control for commands that scan many keys.
//!
//! Such a command blocks every member while it is applied. So a member has only one under way, and
//! renewals and all other commands run between two of them.

use super::{
    Request,
    backlog::{Backlog, Decision},
    inbox::Queued,
    responders::Responder,
};
use crate::{
    ids::RequestNumber,
    keyspace::{Keyspace, reach},
    limits,
    machine::Machine,
};

/// The keys that one iteration counts to recognize scans: about a millisecond of work.
const COUNTED_PER_ITERATION_MAX: usize = 65_536;

/// The scan that is under way, and those that wait for it.
pub(super) struct Scans<M: Machine> {
    pending: Option<RequestNumber>,
    waiting: Backlog<M>,
    /// Commands with ranges whose keys a later iteration counts.
    uncounted: Backlog<M>,
    /// The keys that this iteration may still count.
    countable: usize,
}

impl<M: Machine> Scans<M> {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            pending: None,
            waiting: Backlog::new(bytes_max),
            uncounted: Backlog::new(bytes_max),
            countable: COUNTED_PER_ITERATION_MAX,
        }
    }

    /// Queues a request if it is a scan, or if this iteration has no time left to find out.
    pub(super) fn admit(&mut self, request: Queued<M>, keyspace: &Keyspace) -> Decision<M> {
        let Request::Command(command) = &request.request else {
            return Decision::Start(request);
        };
        if self.countable == 0 && reach::up_to(keyspace, &command.body, 1) > 0 {
            return self.uncounted.offer(request);
        }
        let keys = reach::of_command(keyspace, &command.body);
        self.countable = self.countable.saturating_sub(keys);
        if keys > limits::ENTRY_KEYS_MAX {
            self.waiting.offer(request)
        } else {
            Decision::Start(request)
        }
    }

    /// Takes a command to admit again, if this iteration has time left to count its keys.
    pub(super) fn next_uncounted(&mut self) -> Option<Queued<M>> {
        self.uncounted.pop_if(self.countable > 0)
    }

    /// Takes the oldest waiting scan, if none is under way and there is room for its bytes.
    pub(super) fn next(&mut self, has_room: bool) -> Option<Queued<M>> {
        self.waiting.pop_if(has_room && self.pending.is_none())
    }

    pub(super) fn start(&mut self, number: RequestNumber) {
        self.pending = Some(number);
    }

    /// Ends an iteration. Makes room if the pending scan has been applied or has failed.
    pub(super) fn release(&mut self, is_pending: impl Fn(RequestNumber) -> bool) {
        self.countable = COUNTED_PER_ITERATION_MAX;
        self.pending.take_if(|number| !is_pending(*number));
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.uncounted.is_empty()
    }

    /// Whether the next iteration can count or start a command.
    pub(super) fn has_work(&self, has_room: bool) -> bool {
        let can_start = has_room && self.pending.is_none() && !self.waiting.is_empty();
        can_start || !self.uncounted.is_empty()
    }

    /// Takes the responders of all waiting commands.
    pub(super) fn close(&mut self) -> impl Iterator<Item = Responder<M>> {
        self.waiting.close().chain(self.uncounted.close())
    }
}
