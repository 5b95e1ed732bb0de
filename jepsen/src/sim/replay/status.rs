//! Reports a replayed entry to the checkers of the workload `status`.

use std::collections::{BTreeMap, BTreeSet};

use conclave_core::{
    ids::Revision,
    machine::{Machine as _, Outcome},
    replica::{Answer, AnswerBody, SessionEventBody},
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator, coordinator,
    queue::{Query, QueryResult, Rejection, Reply, Status as Stage, Taken, Which},
};
use conclave_proto::internal::{
    Entry, Job, JobClaim, PrimitiveCommand, QueueCommand, QueueFinish, command::Body,
    primitive_command::Other, queue_command::Command,
};
use prost::Message as _;

use super::{claims::claim, queues::jobs};
use crate::{
    checkers::{
        Verdict,
        job_status::{End, Fact, JobStatus, Report, Response, Shown},
        jobs::Claim,
        progress_space::{self, Usage},
    },
    sim::workloads::status::QUEUE,
};

#[derive(Debug, Default)]
pub(super) struct Status {
    pub(super) checker: JobStatus,
    /// The numbers of all jobs that the queue has ever had.
    numbers: BTreeSet<u64>,
    /// The sessions and request IDs of the reports that have run.
    requests: BTreeSet<(i64, u64)>,
}

impl Status {
    /// Checks an entry, after which the state has this projected size without the history.
    pub(super) fn check(
        &mut self,
        state: &State<Coordinator>,
        entry: &Entry,
        applied: &Applied<Coordinator>,
        projected_bytes: u64,
    ) -> Verdict {
        let has_timed_out = self.checker.advance(state.system().log_time());
        let facts = self.facts(entry, applied);
        if !has_timed_out && facts.is_empty() {
            return Ok(());
        }
        let has_dropped = only_progress(entry, &facts);
        let saved_before: u64 = self.checker.saved_bytes().sum();
        for fact in facts {
            self.checker.fact(fact)?;
        }
        self.checker.compare(&listing(state), snoozed(state))?;
        let usage = self.usage(state, entry, projected_bytes);
        if let Some((has_dropped, usage)) = has_dropped.zip(usage) {
            if usage.value_bytes > saved_before {
                progress_space::grew(usage)?;
            }
            if has_dropped {
                progress_space::dropped(usage)?;
            }
        }
        Ok(())
    }

    fn usage(&self, state: &State<Coordinator>, entry: &Entry, bytes: u64) -> Option<Usage> {
        let stamp = entry.stamp?;
        let marks = stamp.marks?;
        let history_bytes = u64::from(marks.counts_history) * state.keyspace().history_bytes();
        let of_majority = marks.of_majority.map(|it| it.ceiling_bytes);
        Some(Usage {
            projected_bytes: bytes + history_bytes,
            mark_bytes: of_majority.unwrap_or(stamp.ceiling_bytes),
            values: self.checker.saved_bytes().count() as u64,
            value_bytes: self.checker.saved_bytes().sum(),
        })
    }

    /// The entry's facts, in the order in which they took effect.
    fn facts(&mut self, entry: &Entry, applied: &Applied<Coordinator>) -> Vec<Fact> {
        // A command that changes nothing has the revision of the change before it, and so follows
        // the end of a session with that revision.
        let mut facts: Vec<(Revision, Fact)> = Vec::new();
        for event in &applied.events {
            if matches!(event.body, SessionEventBody::SessionEnded(_)) {
                facts.push((event.revision, Fact::SessionEnded(event.session.0)));
            }
        }
        let mut outcomes = applied.outcomes.iter().map(|(_, outcome)| outcome);
        let mut revision = 0;
        for command in &entry.commands {
            let outcome = command.origin.and_then(|_| outcomes.next());
            if let (Some(Body::Machine(bytes)), Some(Outcome::Done(response))) =
                (&command.body, outcome)
            {
                let whole = PrimitiveCommand::decode(bytes.clone()).expect("it was applied");
                if let Some(Other::Queue(whole)) = whole.other {
                    revision = revision.max(response.revision);
                    let effects = self.effects(&whole, response);
                    facts.extend(effects.into_iter().map(|fact| (revision, fact)));
                }
            }
        }
        facts.sort_by_key(|(revision, _)| *revision);
        facts.into_iter().map(|(_, fact)| fact).collect()
    }

    /// The workload's takes never wait, and it enqueues one job at a time.
    fn effects(&mut self, whole: &QueueCommand, response: &Answer<Coordinator>) -> Vec<Fact> {
        let reply = match &response.body {
            AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))) => Some(reply),
            AnswerBody::NotRun(_) => return Vec::new(),
            _ => None,
        };
        let numbers = match reply {
            Some(Reply::Numbers(numbers)) => &numbers.all[..],
            _ => &[],
        };
        let own = numbers.iter().copied();
        let own = own.filter(|number| self.numbers.contains(number));
        match (&whole.command, reply) {
            (Some(Command::Put(put)), _) if put.jobs.iter().any(|it| it.queue == QUEUE) => {
                self.put(numbers)
            }
            (Some(Command::Take(take)), Some(Reply::Taken(taken))) if take.queue == QUEUE => {
                let claimed = |it| claimed(it, whole.session_id);
                taken.iter().filter_map(claimed).collect()
            }
            (Some(Command::Finish(finish)), _) => {
                let report = self.new_report(whole, finish, &response.body);
                report.map_or_else(Vec::new, |report| {
                    [vec![Fact::Reported(report)], self.put(numbers)].concat()
                })
            }
            (Some(Command::Reschedule(reschedule)), _) => {
                let fact = |number| Fact::Rescheduled {
                    number,
                    clears_progress: reschedule.clear_progress,
                };
                own.map(fact).collect()
            }
            (Some(Command::Delete(_)), _) => own.map(Fact::Cancelled).collect(),
            (Some(Command::Redrive(it)), Some(_)) if it.queue == QUEUE => vec![Fact::Redriven],
            _ => Vec::new(),
        }
    }

    fn put(&mut self, numbers: &[u64]) -> Vec<Fact> {
        self.numbers.extend(numbers);
        numbers.iter().copied().map(Fact::Put).collect()
    }

    /// `None` if it is a repetition, or concerns another queue.
    fn new_report(
        &mut self,
        whole: &QueueCommand,
        finish: &QueueFinish,
        body: &AnswerBody<Coordinator>,
    ) -> Option<Report> {
        let end = end_of(finish);
        let values = finish.progress.iter();
        let progress = Vec::from_iter(values.map(|it| (claim_in(it.claim), it.value.clone())));
        let first = progress
            .first()
            .map(|it| it.0)
            .or_else(|| end.map(|it| it.0))?;
        if !self.numbers.contains(&first.number) {
            return None;
        }
        if let Some(request) = &whole.request
            && !self.requests.insert((whole.session_id, request.number))
        {
            return None;
        }
        Some(Report {
            progress,
            end,
            response: response_to(finish, body),
        })
    }
}

/// If the entry is a single report with only progress: whether any of that was dropped.
fn only_progress(entry: &Entry, facts: &[Fact]) -> Option<bool> {
    let ([_], [Fact::Reported(report)]) = (&entry.commands[..], facts) else {
        return None;
    };
    match (report.end, &report.response) {
        (None, Response::Listed { dropped, .. }) => Some(!dropped.is_empty()),
        _ => None,
    }
}

fn claim_in(field: Option<JobClaim>) -> Claim {
    claim(&field.unwrap_or_default())
}

/// The response to a retry has no jobs, and no new claims.
fn claimed(taken: &Taken, session: i64) -> Option<Fact> {
    Some(Fact::Claimed {
        claim: Claim {
            number: taken.number,
            token: taken.token,
        },
        session,
        attempt: taken.attempt,
        shown: shown(taken.job.clone()?, None),
    })
}

/// The workload ends at most one claim in a report.
fn end_of(finish: &QueueFinish) -> Option<(Claim, End)> {
    if let Some(nack) = finish.nacks.first() {
        let end = if nack.dead { End::Dead } else { End::Failed };
        return Some((claim_in(nack.claim), end));
    }
    if let Some(snooze) = finish.snoozes.first() {
        let counts = snooze.delay_ms > 0 && !snooze.is_undelivered;
        let end = if counts { End::Snoozed } else { End::GivenBack };
        return Some((claim_in(snooze.claim), end));
    }
    let released = finish
        .releases
        .first()
        .map(|it| (claim(it), End::GivenBack));
    released.or_else(|| finish.acks.first().map(|it| (claim(it), End::Done)))
}

fn response_to(finish: &QueueFinish, body: &AnswerBody<Coordinator>) -> Response {
    match body {
        AnswerBody::Machine(Ok(coordinator::Reply::Queue(Reply::Finished(claims)))) => {
            let listed = |is_dropped| {
                let claims = claims.iter();
                let claims = claims.filter(|it| it.is_progress_dropped == is_dropped);
                claims.map(claim).collect()
            };
            Response::Listed {
                stale: listed(false),
                dropped: listed(true),
            }
        }
        AnswerBody::Machine(Ok(_)) => Response::FollowedUp,
        AnswerBody::NoSpace
        | AnswerBody::Machine(Err(coordinator::Rejection::Queue(Rejection::Full(..))))
            if !finish.jobs.is_empty() =>
        {
            Response::Full
        }
        other => Response::Failed(format!("{other:?}")),
    }
}

fn shown(job: Job, retry_ms: Option<u64>) -> Shown {
    Shown {
        progress: job.progress,
        snoozes: job.snoozes,
        retry_ms,
    }
}

fn listing(state: &State<Coordinator>) -> BTreeMap<u64, Shown> {
    let mut listing = BTreeMap::new();
    for info in jobs(state, QUEUE, Which::All(0)) {
        let retry_ms = match info.status {
            Stage::Done(_) => continue,
            Stage::Retrying(ready_ms) => Some(ready_ms - 1),
            _ => None,
        };
        listing.insert(info.number, shown(info.job, retry_ms));
    }
    listing
}

fn snoozed(state: &State<Coordinator>) -> u64 {
    let query = coordinator::Query::Queue(Query::Queue(QUEUE.to_owned()));
    let found = state.machine().query(state.view(), query);
    let coordinator::QueryResult::Queue(QueryResult::Queues { queues, .. }) = found else {
        unreachable!("a query for a queue returns queues");
    };
    queues.first().map_or(0, |queue| queue.settings.snoozed)
}
