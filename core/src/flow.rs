//! Keeps bulk data from delaying locks, renewals and heartbeats.
//!
//! Nothing overtakes within the log, so the [`Window`] lets only as much bulk data into it as the
//! links carry without a long queue. On each link, [`Lanes`] let small messages pass the log's.
//! Both are deterministic, so that the simulator runs them too.

mod fair_queue;
mod lanes;
mod limit;
mod rate_limiter;
mod window;

use conclave_proto::internal::{Txn, command::Body, guarded_write::Write, operation::Operation};
use xxhash_rust::xxh3::xxh3_64;

pub use self::{
    lanes::Lanes,
    rate_limiter::{Rate, Rates},
    window::{Admission, Window},
};

/// Commands without jobs up to this size bypass the window, so that uploads do not delay a typical
/// lock request. Only their number is limited, so a higher value would let them congest a link.
const SMALL_BYTES: usize = 1 << 10;

/// Commands that enter the log in order. When they have to wait, flows take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flow {
    /// Jobs for the queue whose name has this hash.
    Queue(u64),
    /// Results, errors and follow-up jobs from the workers of the queue whose name has this hash.
    Report(u64),
    /// A report by the number of its first job, until [the state has named its
    /// queue](crate::machine::Machine::resolve_flow).
    OnJob(u64),
    /// Large writes to keys, unless they only delete.
    Keys,
    /// Any other large command, and the member's own commands that must not overtake one.
    Other,
}

impl Flow {
    /// The flow of the jobs for a queue.
    pub fn queue(name: &str) -> Self {
        Self::Queue(xxh3_64(name.as_bytes()))
    }

    /// The flow of the reports on a queue's jobs.
    pub fn report(queue: &str) -> Self {
        Self::Report(xxh3_64(queue.as_bytes()))
    }

    /// The flow of a sequence, which is like a queue.
    pub fn sequence(name: &str) -> Self {
        Self::Queue(!xxh3_64(name.as_bytes()))
    }

    /// The flow of a command without jobs, which has `bytes` bytes; `None` if it is small.
    pub fn by_size(body: &Body, bytes: usize) -> Option<Self> {
        let puts = || match body {
            Body::Put(_) => true,
            Body::Txn(txn) => may_put(txn),
            Body::GuardedWrite(guarded) => match &guarded.write {
                Some(Write::Txn(txn)) => may_put(txn),
                write => matches!(write, Some(Write::Put(_))),
            },
            _ => false,
        };
        (bytes > SMALL_BYTES).then(|| if puts() { Self::Keys } else { Self::Other })
    }
}

fn may_put(txn: &Txn) -> bool {
    let mut all = txn.success.iter().chain(&txn.failure);
    all.any(|it| matches!(it.operation, Some(Operation::Put(_) | Operation::Txn(_))))
}
