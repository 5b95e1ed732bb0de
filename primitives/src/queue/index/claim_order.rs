//! The order in which one request claims jobs.
//!
//! The index does not change during a command and lists only the next job of each group. So this
//! adds the jobs that each claim would expose, and a request for n jobs gets the same ones as n
//! requests for one by the same worker.

use std::{collections::BTreeMap, iter};

use conclave_core::{ids::LogTime, planted};
use conclave_proto::internal::job_state::Turn;

use super::{
    Index, JobNumber,
    entry::Rank,
    group::{Group, Started},
    jobs_of_queue::QueueIndex,
};
use crate::queue::{group_record, rate::Level, suspects::SuspectLoad};

/// A job to claim.
pub(in crate::queue) struct Pick {
    pub(in crate::queue) number: JobNumber,
    /// Its group's new turn, in a fair queue.
    pub(in crate::queue) turn: Option<Turn>,
}

/// The jobs that a request with this token can claim `now`, in order. `newest` is the newest job
/// number. `load` describes the suspects that the worker already has; with `None`, no suspect is
/// skipped.
pub(in crate::queue) fn picks<'a>(
    index: &'a Index,
    queue: &'a QueueIndex,
    newest: JobNumber,
    token: u64,
    now: LogTime,
    mut load: Option<SuspectLoad>,
) -> impl Iterator<Item = Pick> {
    let is_fair = queue.ordering().fair();
    let mut listed = queue.ready().unsuspected().peekable();
    // Each suspect exposes the next one, until the first does not fit.
    let mut suspects = queue
        .ready()
        .suspects()
        .keys()
        .map(|it| (*it, Started::default()));
    let mut exposed = BTreeMap::<Rank, Started>::new();
    exposed.extend(suspects.next());
    let mut position = 0;
    iter::from_fn(move || {
        let (number, entry, started) = loop {
            let first_exposed = exposed.first_key_value().map(|(rank, _)| *rank);
            let next = listed.next_if(|rank| first_exposed.is_none_or(|first| *rank < first));
            let (Rank { number, .. }, started) = next
                .map(|it| (it, Started::default()))
                .or_else(|| exposed.pop_first())?;
            let entry = index.entry(number)?;
            if entry.suspect_limit() != 0 {
                if load
                    .as_mut()
                    .is_some_and(|it| !it.add(entry.suspect_limit()))
                {
                    continue;
                }
                exposed.extend(suspects.next());
            }
            break (number, entry, started);
        };
        position += 1;
        let group = queue.group(entry.group());
        let turn = (is_fair && group.is_some()).then_some(Turn {
            newest,
            token,
            position,
        });
        let concurrency = |group: &Group| {
            let own = group.own_concurrency(|| entry.is_always_exclusive());
            own.unwrap_or_else(|| entry.group_concurrency())
        };
        if let Some(group) = group.filter(|group| concurrency(group) > 1)
            && let started = started.and(number, entry)
            && started.jobs < tokens(queue, group, now)
        {
            let next = group.startable(started, index.entries());
            exposed.extend(next.map(|rank| (rank.after(group.turn()).after(turn), started)));
        }
        Some(Pick { number, turn })
    })
}

/// How many jobs of a group its rate allows to start.
fn tokens(queue: &QueueIndex, group: &Group, now: LogTime) -> usize {
    if !queue.groups.may_have_rates() || planted!(ExceedTheBurstOfAGroup) {
        return usize::MAX;
    }
    let record = group.record().copied().unwrap_or_default();
    group_record::level(&record, queue.settings.as_ref(), now).map_or(usize::MAX, Level::tokens)
}
