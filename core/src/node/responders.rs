//! The responders of the requests that the replica has, and how long those requests take.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    ids::RequestNumber,
    machine::Machine,
    replica::{Answer, Failure},
};

/// Called once, on the node's thread, with the outcome of a request and where that spent its time.
/// Must not block.
pub type Responder<M> = Box<dyn FnOnce(Result<Answer<M>, Failure>, Timing) + Send>;

/// Where a request spent its time, after it left the node's queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    /// Until its entry was committed and next to apply, or its read was confirmed.
    pub replication: Duration,
    /// The event loop iteration that applied it or served its read, with the others of its batch.
    pub apply: Duration,
    /// It was queued for a lock, a job or the like, so the durations say nothing about the cluster.
    pub was_blocked: bool,
}

pub(super) struct Responders<M: Machine>(BTreeMap<RequestNumber, Started<M>>);

struct Started<M: Machine> {
    respond: Responder<M>,
    at_us: u64,
    was_blocked: bool,
}

impl<M: Machine> Responders<M> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn start(&mut self, number: RequestNumber, respond: Responder<M>, at_us: u64) {
        let started = Started {
            respond,
            at_us,
            was_blocked: false,
        };
        self.0.insert(number, started);
    }

    /// Notes that a request waits in a queue of the state machine, unless it has its response.
    pub(super) fn block(&mut self, number: RequestNumber) {
        if let Some(started) = self.0.get_mut(&number) {
            started.was_blocked = true;
        }
    }

    /// Responds with an outcome of the iteration that applied from `from_us` to `to_us`.
    pub(super) fn respond(
        &mut self,
        number: RequestNumber,
        outcome: Result<Answer<M>, Failure>,
        from_us: u64,
        to_us: u64,
    ) {
        if let Some(started) = self.0.remove(&number) {
            let timing = Timing {
                replication: Duration::from_micros(from_us.saturating_sub(started.at_us)),
                apply: Duration::from_micros(to_us.saturating_sub(from_us)),
                was_blocked: started.was_blocked,
            };
            (started.respond)(outcome, timing);
        }
    }

    pub(super) fn fail_all(&mut self, failure: Failure) {
        while let Some((_, started)) = self.0.pop_first() {
            let timing = Timing {
                was_blocked: started.was_blocked,
                ..Timing::default()
            };
            (started.respond)(Err(failure), timing);
        }
    }
}
