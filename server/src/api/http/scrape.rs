//! The metrics that a scrape reads from this member's applied state.

use std::{collections::BTreeMap, sync::PoisonError, time::Duration};

use bytes::Bytes;
use conclave_core::{oracle::COUNTER_BITS, state::revisions_ahead_ms};
use conclave_primitives::{
    contention::{Census, slots},
    coordinator::{Query, QueryResult},
    queue::{QueueInfo, newest_job},
    safe_point,
};
use tokio::time::timeout;

use crate::{
    api::native::{oracle, queue},
    config::options::QueueNames,
    metrics::{ClockOffsets, progress::Trouble},
    node::{
        context::ServiceContext,
        replicated::{LOCAL_READ_WITHIN, inspect_local, local_pages},
    },
    wall_clock,
};

/// The time for each list other than the queues. Later names are left out, so that all lists fit in
/// Prometheus' default timeout of 10 s.
const LIST_WITHIN: Duration = Duration::from_secs(1);
/// Safe points that get a series of their own, which bounds metric cardinality. The oldest are
/// shown, since they hold back the most.
const SAFE_POINTS_MAX: usize = 100;

/// The queues as the metrics show them, and the troubles of those that they only sum up.
pub(super) async fn queues(context: &ServiceContext) -> (Vec<QueueInfo>, Trouble) {
    let now_s = wall_clock::now_ms() / 1_000;
    let progress = &context.metrics.progress;
    let progress = || progress.lock().unwrap_or_else(PoisonError::into_inner);
    let observe = |it: &QueueInfo| progress().observe(&it.name, it.counts, it.totals, now_s);
    let largest = queue::largest(context, observe).await;
    let queues = if shows_queue_names(context) {
        largest.named()
    } else {
        largest.unnamed()
    };
    let trouble = progress().conclude(queues.iter().map(|it| &*it.name), now_s);
    (queues, trouble)
}

fn shows_queue_names(context: &ServiceContext) -> bool {
    match context.settings.access.metrics_queue_names {
        QueueNames::Auto => {
            let is_closed = context.settings.open_client_address().is_some();
            !is_closed && !context.handle.status().auth.is_enabled()
        }
        QueueNames::Always => true,
        QueueNames::Never => false,
    }
}

pub(super) async fn slots(context: &ServiceContext) -> slots::Page {
    let mut all = slots::Page::default();
    let ask = |after| {
        Query::Slots(slots::Query {
            after,
            ..slots::Query::default()
        })
    };
    let add = |found| {
        let QueryResult::Slots(page) = found else {
            return None;
        };
        all.slots.extend(page.slots);
        all.benched_instances = page.benched_instances;
        page.next
    };
    local_pages(context, LIST_WITHIN, ask, add).await;
    all
}

pub(super) async fn held(context: &ServiceContext) -> Census {
    let mut census = Census::default();
    let count = async {
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let mut sum = census;
            let step = inspect_local(context, move |machine, _| {
                let next = machine.count_held(&mut sum, after);
                Ok((sum, next))
            });
            (census, next) = step.await.unwrap_or((census, None));
        }
    };
    timeout(LIST_WITHIN, count).await.ok();
    census
}

/// A member that does not respond in time still reports the offset of timestamps.
pub(super) async fn clock_offsets(context: &ServiceContext) -> ClockOffsets {
    let highest = inspect_local(context, |_, view| {
        Ok(view.keyspace.revision().max(newest_job(view.records)))
    });
    let (highest, (safe_point_blocked_ms, oldest)) =
        tokio::join!(timeout(LOCAL_READ_WITHIN, highest), safe_points(context));
    let highest = highest.ok().and_then(Result::ok).unwrap_or(0);
    let now_ms = wall_clock::now_ms();
    let age = |(at, name): (u64, String)| (name, now_ms.saturating_sub(at >> COUNTER_BITS));
    ClockOffsets {
        timestamps_ahead_ms: oracle::ahead_ms(context, now_ms),
        revisions_ahead_ms: revisions_ahead_ms(highest, now_ms),
        safe_point_blocked_ms,
        safe_point_ages_ms: oldest.into_iter().map(age).collect(),
    }
}

/// The most that any safe point is blocked, and the oldest ones. Their names are as public as those
/// of queues; if they are not, only the oldest is shown.
async fn safe_points(context: &ServiceContext) -> (u64, Vec<(u64, String)>) {
    let mut longest_ms = 0;
    let mut oldest = Vec::new();
    let ask = |after| Query::SafePoint(safe_point::Query::List { after, limit: 0 });
    let add = |found| {
        let QueryResult::SafePoint(page) = found else {
            return None;
        };
        let blocked = page.safe_points.iter().map(|it| it.blocked_ms);
        longest_ms = blocked.fold(longest_ms, u64::max);
        let advanced = page.safe_points.into_iter().filter(|it| it.safe_point != 0);
        oldest.extend(advanced.map(|it| (it.safe_point, it.name)));
        oldest.sort_unstable();
        oldest.truncate(SAFE_POINTS_MAX);
        page.next
    };
    local_pages(context, LIST_WITHIN, ask, add).await;
    if !shows_queue_names(context) {
        oldest = Vec::from_iter(oldest.first().map(|(at, _)| (*at, String::new())));
    }
    (longest_ms, oldest)
}

/// When each issuer's keys were fetched, in Unix seconds. Of entries with one name, the oldest counts.
pub(super) fn issuers(context: &ServiceContext) -> BTreeMap<&str, u64> {
    let mut fetched = BTreeMap::new();
    for issuer in context.logins.issuers.all() {
        let seconds = issuer.keyring.report(wall_clock::now_ms()).fetched_ms / 1_000;
        let oldest = fetched.entry(&*issuer.options.name).or_insert(seconds);
        *oldest = seconds.min(*oldest);
    }
    fetched
}
