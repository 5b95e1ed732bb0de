//! The workload of tenants: the groups of three queues have rates, pauses and limits of their own,
//! which an operator keeps changing. The workers are those of [`super::dispatch`], but wait in several
//! queues at once and snooze groups. The replay checks the effects.

mod operator;

use conclave_proto::internal::{
    NewJob, Queue, QueueConfigure, QueueOrdering, QueuePut, queue_command::Command,
};

pub(crate) use self::operator::GroupOperator;
use crate::{checkers::groups::Ordering, rng::Rng};

pub(crate) const QUEUES: [&str; 3] = ["tenants-ordered", "tenants-unordered", "tenants-serial"];
/// Of those queues.
pub(crate) const ORDERINGS: [Ordering; 3] = [
    Ordering {
        concurrency: 3,
        is_unordered: false,
    },
    Ordering {
        concurrency: 3,
        is_unordered: true,
    },
    Ordering {
        concurrency: 1,
        is_unordered: false,
    },
];
const GROUPS: [&str; 2] = ["acme", "bolt"];

/// Sets up the queue with this index, and leaves its group rate to the operator.
pub(super) fn set_up(index: usize, rng: &mut Rng) -> Command {
    let ordering = QueueOrdering {
        fair: Some(rng.chance(500_000)),
        group_concurrency: Some(ORDERINGS[index].concurrency as u32),
        unordered: Some(ORDERINGS[index].is_unordered),
        ..QueueOrdering::default()
    };
    Command::Configure(QueueConfigure {
        queue: QUEUES[index].to_owned(),
        settings: Some(Queue {
            attempts_max: Some(1_000),
            backoff_ms: Some(10),
            jobs_max: Some(10),
            waiting_ms_max: Some(2_500),
            dead_ms_max: Some(100),
            ordering: Some(ordering),
            ..Queue::default()
        }),
    })
}

/// One command can fill several queues. A few jobs have no group.
pub(super) fn put(rng: &mut Rng) -> Command {
    let jobs = (0..rng.between(1, 2)).map(|_| NewJob {
        queue: any(&QUEUES, rng),
        group: if rng.chance(100_000) {
            String::new()
        } else {
            any(&GROUPS, rng)
        },
        ..NewJob::default()
    });
    Command::Put(QueuePut {
        jobs: jobs.collect(),
    })
}

fn any(names: &[&str], rng: &mut Rng) -> String {
    names[rng.index(names.len())].to_owned()
}
