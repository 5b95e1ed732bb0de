//! Selects the queues that appear in the metrics.

use std::cmp::Reverse;

use conclave_core::replica::{AnswerBody, Query as ReplicaQuery};
use conclave_primitives::{
    coordinator,
    queue::{Query, QueryResult, QueueInfo},
};

use crate::node::context::ServiceContext;

/// Bounds metric cardinality: each queue has about fifteen series.
const QUEUES_MAX: usize = 50;
/// Maximum pages of queues to consider, in name order.
const PAGES_MAX: usize = 20;

/// The queues with halted groups, which alerts must see, then those with the most jobs, then with the
/// most jobs ever enqueued, from a local read.
pub(crate) async fn largest(context: &ServiceContext) -> Vec<QueueInfo> {
    let mut largest: Vec<QueueInfo> = Vec::new();
    let mut after = String::new();
    for _ in 0..PAGES_MAX {
        let query = coordinator::Query::Queue(Query::Queues { after, limit: 0 });
        let Ok(response) = context.read_local(ReplicaQuery::Machine(query)).await else {
            break;
        };
        let AnswerBody::Query(coordinator::QueryResult::Queue(QueryResult::Queues {
            queues,
            next,
            ..
        })) = response.body
        else {
            break;
        };
        largest.extend(queues);
        largest.sort_by_key(|queue| {
            let is_halted = queue
                .settings
                .obstacles
                .is_some_and(|it| it.halted_groups > 0);
            Reverse((is_halted, queue.counts.sum(), queue.totals.put))
        });
        largest.truncate(QUEUES_MAX);
        let Some(next) = next else {
            break;
        };
        after = next;
    }
    largest
}
