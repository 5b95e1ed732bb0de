//! Selects the queues that appear in the metrics, and sums up the others.

use std::{cmp::Reverse, time::Duration};

use conclave_primitives::{
    coordinator,
    queue::{Query, QueryResult, QueueInfo},
};

use crate::{
    metrics::{queue_bytes, queue_disk_bytes},
    node::{context::ServiceContext, replicated::local_pages},
};

/// Bounds metric cardinality: each queue has about fifteen series.
const QUEUES_MAX: usize = 50;
/// The name of the sum of all other queues. No queue can have it.
const OTHERS: &str = "_conclave/other";
/// Half of Prometheus' default timeout. Later queues, in name order, are left out.
const ALL_WITHIN: Duration = Duration::from_secs(5);

/// All queues of a member.
#[derive(Debug, Default)]
pub(crate) struct Largest {
    pub(crate) shown: Vec<QueueInfo>,
    others: Option<QueueInfo>,
}

impl Largest {
    /// Keeps the queues that take the most memory and disk, and those with halted groups, which
    /// alerts must name. Then come those with the most jobs, and those with the most jobs ever enqueued.
    fn add(&mut self, queues: Vec<QueueInfo>) {
        let shown = &mut self.shown;
        shown.extend(queues);
        shown.sort_by_key(|queue| {
            let obstacles = queue.settings.obstacles.unwrap_or_default();
            let is_halted = obstacles.halted_groups > 0;
            Reverse((is_halted, queue.counts.sum(), queue.totals.put))
        });
        // Move the largest queue by each measure to the front, so that neither takes the other's place.
        for size in [queue_bytes, queue_disk_bytes] {
            let largest = (0..shown.len()).min_by_key(|at| Reverse(size(&shown[*at])));
            if let Some(at) = largest.filter(|_| shown.len() > QUEUES_MAX) {
                shown[..=at].rotate_right(1);
            }
        }
        let rest = shown.split_off(QUEUES_MAX.min(shown.len()));
        self.others = sum(OTHERS, self.others.take().into_iter().chain(rest));
    }

    /// The queues with their names, and the sum of the others.
    pub(crate) fn named(self) -> Vec<QueueInfo> {
        self.shown.into_iter().chain(self.others).collect()
    }

    /// All queues as one without a name, so that alerts still fire.
    pub(crate) fn unnamed(self) -> Vec<QueueInfo> {
        Vec::from_iter(sum("", self.named().into_iter()))
    }
}

/// Reads the queues from this member's applied state, and passes each of them to `observe`.
pub(crate) async fn largest(context: &ServiceContext, observe: impl Fn(&QueueInfo)) -> Largest {
    let mut largest = Largest::default();
    let ask = |after| coordinator::Query::Queue(Query::Queues { after, limit: 0 });
    let add = |found| {
        let coordinator::QueryResult::Queue(QueryResult::Queues { queues, next, .. }) = found
        else {
            return None;
        };
        queues.iter().for_each(&observe);
        largest.add(queues);
        next
    };
    local_pages(context, ALL_WITHIN, ask, add).await;
    largest
}

fn sum(name: &str, mut queues: impl Iterator<Item = QueueInfo>) -> Option<QueueInfo> {
    let mut total = queues.next()?;
    name.clone_into(&mut total.name);
    for queue in queues {
        total.counts.ready += queue.counts.ready;
        total.counts.blocked += queue.counts.blocked;
        total.counts.delayed += queue.counts.delayed;
        total.counts.retrying += queue.counts.retrying;
        total.counts.claimed += queue.counts.claimed;
        total.counts.dead += queue.counts.dead;
        total.counts.done += queue.counts.done;
        total.totals.put += queue.totals.put;
        total.totals.done += queue.totals.done;
        total.totals.failed += queue.totals.failed;
        total.totals.dead += queue.totals.dead;
        total.totals.cancelled += queue.totals.cancelled;
        total.settings.snoozed += queue.settings.snoozed;
        total.bytes += queue.bytes;
        total.settings.payload_bytes += queue.settings.payload_bytes;
        total.waits += queue.waits;
        let sum = total.settings.obstacles.get_or_insert_default();
        let obstacles = queue.settings.obstacles.unwrap_or_default();
        sum.suspects += obstacles.suspects;
        sum.held += obstacles.held;
        sum.halted_groups += obstacles.halted_groups;
        sum.paused_groups += obstacles.paused_groups;
        sum.rate_limited_groups += obstacles.rate_limited_groups;
        total.oldest_ready_ms = total.oldest_ready_ms.max(queue.oldest_ready_ms);
    }
    Some(total)
}
