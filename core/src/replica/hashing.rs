//! Serves keyspace hash requests incrementally, a part per event loop iteration.

use std::collections::VecDeque;

use super::{AnswerBody, Failure, base::Base};
use crate::{
    ids::{RequestNumber, Revision},
    limits,
    machine::Machine,
};

/// Hash requests, served in order.
#[derive(Debug, Default)]
pub(super) struct HashRequests {
    asked: VecDeque<HashRequest>,
    /// Whether the first one has started.
    is_begun: bool,
}

#[derive(Debug)]
struct HashRequest {
    number: RequestNumber,
    revision: Option<Revision>,
    /// The timeout, by CLOCK_BOOTTIME. By then the client is probably gone.
    deadline_us: u64,
}

impl HashRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.asked.is_empty()
    }

    /// Restarts the current hash after the state was replaced.
    pub(super) fn restart(&mut self) {
        self.is_begun = false;
    }

    /// Queues a hash request. `None` means the current revision when hashing starts.
    pub(super) fn enqueue<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        number: RequestNumber,
        revision: Option<Revision>,
    ) {
        if self.asked.len() >= limits::HASHINGS_MAX {
            return base.fail(number, Failure::Overloaded);
        }
        self.asked.push_back(HashRequest {
            number,
            revision,
            deadline_us: base.now.boot_us + limits::HASHING_US_MAX,
        });
    }

    /// Does one iteration's worth of hashing.
    pub(super) fn serve<M: Machine>(&mut self, base: &mut Base<M>) {
        let Some(first) = self.asked.front() else {
            return;
        };
        let begun = if self.is_begun {
            Ok(())
        } else {
            base.state.begin_hash(first.revision)
        };
        self.is_begun = begun.is_ok();
        let (max, max_bytes) = (
            limits::DRAWN_PER_TURN_MAX,
            limits::HASHED_BYTES_PER_TURN_MAX,
        );
        let hashed = begun.map(|()| base.state.continue_hashing(max, max_bytes));
        if let Some(hashed) = hashed.transpose() {
            base.respond(first.number, AnswerBody::Hashed(hashed));
            self.asked.pop_front();
            self.is_begun = false;
        }
    }

    /// Fails requests whose deadline has passed, oldest first.
    pub(super) fn fail_timed_out<M: Machine>(&mut self, base: &mut Base<M>) {
        while let Some(late) = self.asked.front()
            && late.deadline_us <= base.now.boot_us
        {
            base.state.abort_hash();
            base.fail(late.number, Failure::Overloaded);
            self.asked.pop_front();
            self.is_begun = false;
        }
    }
}
