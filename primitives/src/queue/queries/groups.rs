//! Lists the groups of a queue, in bounded steps.
//!
//! An operator wants the 50 largest backlogs among 100,000 customers. An index by backlog would cost
//! every job something. So each step examines some groups in the order of their names, and returns the
//! largest of those. The caller keeps the largest of all steps.

use std::cmp::Reverse;

use conclave_core::{
    auth::{Denied, Permit},
    limits,
    machine::View,
};
use conclave_proto::internal::GroupInfo;

use crate::{
    permissions::Kind,
    primitive::Read,
    queue::{
        Queues, group_record,
        index::{Index, group::Group, jobs_of_queue::QueueIndex},
        rate, stored,
    },
};

/// Groups that one step examines: well below a millisecond, during which the event loop waits.
const STEP_GROUPS_MAX: usize = 4_096;
/// Examining this many groups takes about as long as looking up a key.
const GROUPS_PER_LOOKUP: usize = 8;

/// A query for one step of a list of groups.
#[derive(Clone, Debug, Default)]
pub struct GroupQuery {
    /// The queue's name.
    pub queue: String,
    /// Only this group, unless it is empty.
    pub group: String,
    /// Whether to list only paused groups.
    pub paused_only: bool,
    /// Whether to return the examined groups with the most waiting jobs, instead of the first ones.
    pub by_backlog: bool,
    /// Examines the groups after this name.
    pub after: String,
    /// The most groups to return; above 0.
    pub limit: usize,
}

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupPage {
    /// Sorted by name, or by descending backlog and then by name.
    pub groups: Vec<GroupInfo>,
    /// The `after` of the next step; `None` if no group is left.
    pub next: Option<String>,
    /// How many groups of the queue are listed in all, or how many paused ones.
    pub total: u64,
    examined: usize,
}

impl Read<GroupQuery> for Queues {
    type Result = GroupPage;

    fn permits_query(
        &self,
        permit: &Permit<'_>,
        _: View<'_>,
        query: &GroupQuery,
    ) -> Result<(), Denied> {
        Kind::Queue.read(permit, &query.queue)
    }

    fn query(&self, view: View<'_>, query: GroupQuery) -> GroupPage {
        let queue = self.0.queue(&query.queue);
        queue.map_or_else(GroupPage::default, |it| step(&self.0, view, it, &query))
    }

    fn work(page: &GroupPage) -> usize {
        page.groups.len() * limits::READ_STEPS_LISTED + page.examined / GROUPS_PER_LOOKUP
    }
}

fn step(index: &Index, view: View<'_>, queue: &QueueIndex, query: &GroupQuery) -> GroupPage {
    let counts = queue.groups.counts();
    let mut page = GroupPage {
        total: if query.paused_only {
            counts.paused
        } else {
            counts.with_jobs + counts.only_configured
        },
        ..GroupPage::default()
    };
    let mut listed = if query.group.is_empty() {
        scan(queue, query, &mut page)
    } else {
        let group = queue.groups.get(&query.group);
        let group = group.filter(|group| is_listed(group, query));
        Vec::from_iter(group.map(|group| (&*query.group, group)))
    };
    if query.by_backlog {
        // The sort is stable, so names break ties.
        listed.sort_by_cached_key(|(_, group)| Reverse(group.backlog()));
        listed.truncate(query.limit);
    }
    let described = |(name, group)| info(index, view, queue, name, group);
    page.groups = listed.into_iter().map(described).collect();
    page
}

/// Examines the next groups and returns the listed ones. Notes in `page` where it has stopped.
fn scan<'a>(
    queue: &'a QueueIndex,
    query: &GroupQuery,
    page: &mut GroupPage,
) -> Vec<(&'a str, &'a Group)> {
    let mut listed = Vec::new();
    let mut groups = queue.groups.after(&query.after).peekable();
    while let Some((name, group)) = groups.next() {
        page.examined += 1;
        if is_listed(group, query) {
            listed.push((name, group));
        }
        let is_full = !query.by_backlog && listed.len() == query.limit;
        if is_full || page.examined == STEP_GROUPS_MAX {
            page.next = groups.peek().map(|_| name.to_owned());
            break;
        }
    }
    listed
}

fn is_listed(group: &Group, query: &GroupQuery) -> bool {
    if query.paused_only {
        group.is_paused()
    } else {
        !group.is_empty() || group.is_configured()
    }
}

pub(super) fn info(
    index: &Index,
    view: View<'_>,
    queue: &QueueIndex,
    name: &str,
    group: &Group,
) -> GroupInfo {
    let record = group.record().copied().unwrap_or_default();
    let next_job = group.next_job(index.entries());
    let next_job = next_job.and_then(|number| view.records.get(&stored::job_key(number)));
    let must_wait = group.is_paused() || group.waits_for_rate();
    let rate = group_record::rate(&record, queue.settings.as_ref());
    GroupInfo {
        name: name.to_owned(),
        waiting: group.backlog() as u64,
        claimed: group.claims() as u64,
        dead: group.dead() as u64,
        next_age_ms: next_job.map(|job| view.now.saturating_sub(stored::job(job).put_ms)),
        halted_by: group.halted_by().unwrap_or(0),
        paused: group.is_paused(),
        at_rate_limit: group.waits_for_rate(),
        left_ms: group_record::wait_left_ms(&record, view.now).filter(|_| must_wait),
        rate: record.rate.map(rate::effective),
        concurrency: record.concurrency,
        effective_rate: rate.filter(|it| it.rate_max() != 0).map(rate::effective),
    }
}
