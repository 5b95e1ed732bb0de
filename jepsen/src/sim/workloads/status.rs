//! The status workload: workers save progress and snooze, while a producer replaces, cancels and
//! reschedules their jobs, and a reader searches the finished ones. The replay checks the effects.

mod producer;
mod searcher;
mod worker;

use conclave_proto::internal::NewJob;

pub(crate) use self::{producer::StatusProducer, searcher::KeptSearcher, worker::StatusWorker};
use crate::rng::Rng;

pub(crate) const QUEUE: &str = "status";

/// One of two groups, or none.
fn any_group(rng: &mut Rng) -> String {
    ["", "", "a", "b"][rng.index(4)].to_owned()
}

fn new_job(rng: &mut Rng) -> NewJob {
    NewJob {
        queue: QUEUE.to_owned(),
        body: vec![b'x'; rng.index(200)].into(),
        group: any_group(rng),
        ..NewJob::default()
    }
}
