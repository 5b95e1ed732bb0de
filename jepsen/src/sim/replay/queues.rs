//! Reports a replayed entry to the checkers of the workloads `dispatch`, `retention` and `tenants`.

use std::{collections::BTreeMap, iter, mem};

use conclave_core::{
    ids::{Revision, SessionId},
    machine::{Machine as _, Outcome},
    replica::{Answer, AnswerBody},
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator, coordinator,
    queue::{JobInfo, Numbers, Query, QueryResult, Reply, Status, Taken, Which},
};
use conclave_proto::internal::{
    NewJob, QueueCommand, QueueFinish, QueuePark, QueuePurge, QueueTake, queue_command::Command,
};

use super::groups;
use crate::{
    checkers::{
        Verdict,
        assignment::Assignment,
        claim_timeouts::ClaimTimeouts,
        fairness::Fairness,
        groups::Groups,
        once::Once,
        queue_facts::{Fact, Listed, Listing, Report, Request, Stage},
        retention::Retention,
    },
    sim::workloads::{dispatch, retention, tenants},
};

/// A token can make a job ready in an entry without facts. Listing the queues of tenants after every
/// such entry would be slow, so that waits until this much time has passed.
const TENANTS_CHECKED_EVERY_MS: u64 = 20;

/// When a fact took effect: its revision, and whether it is a command's. A command that changes
/// nothing has the revision of the change before it.
type Position = (Revision, bool);
/// The beginnings and ends of calls keep their order, before all other facts.
const OF_CALLS: Position = (0, true);

#[derive(Debug, Default)]
pub(super) struct Queues {
    dispatch: Workers,
    fairness: Fairness,
    retention: Retention,
    /// Those that have had a fact, by name.
    tenants: BTreeMap<&'static str, (Workers, Groups)>,
    tenants_checked_ms: u64,
    takes: Once,
    /// The queue of each job.
    jobs: BTreeMap<u64, &'static str>,
    waits: BTreeMap<Revision, Wait>,
    /// The current entry's facts, by queue.
    facts: BTreeMap<&'static str, Vec<(Position, Fact)>>,
    /// Its responses to takes, with their revisions.
    responses: Vec<(Request, Revision, String)>,
}

#[derive(Debug)]
struct Wait {
    request: Request,
    queues: Vec<&'static str>,
}

/// The checkers of a queue whose workers wait.
#[derive(Debug, Default)]
struct Workers {
    assignment: Assignment,
    claim_timeouts: ClaimTimeouts,
}

impl Workers {
    fn entry(&mut self, state: &State<Coordinator>, facts: &[Fact], after: &Listing) -> Verdict {
        let now_ms = state.system().log_time();
        let is_alive = |id| id == 0 || state.sessions().get(SessionId(id)).is_some();
        self.claim_timeouts.entry(now_ms, facts, after, is_alive)?;
        self.assignment.entry(facts, after)
    }
}

impl Queues {
    /// Notes a command of the current entry.
    pub(super) fn command(&mut self, whole: &QueueCommand, outcome: &Outcome<Answer<Coordinator>>) {
        let number = whole.request.as_ref().map_or(0, |request| request.number);
        let request = (whole.session_id, number);
        match (&whole.command, outcome) {
            (Some(Command::Take(take)), Outcome::Waiting(place)) => {
                self.call_opened(place.revision, request, take);
            }
            (Some(command), Outcome::Done(response)) => {
                if let AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))) = &response.body {
                    self.succeeded(command, reply, request, (response.revision, true));
                }
            }
            _ => {}
        }
    }

    /// Notes the effects of a command. The workloads report on one job at a time.
    fn succeeded(&mut self, command: &Command, reply: &Reply, request: Request, at: Position) {
        match (command, reply) {
            (Command::Put(put), Reply::Numbers(numbers)) => self.put(&put.jobs, numbers, at),
            (Command::Take(take), Reply::Taken(taken)) if checked(&take.queue).is_some() => {
                self.took(taken, request, at);
            }
            (Command::Finish(finish), Reply::Finished(stale)) if stale.is_empty() => {
                if let Some((number, report)) = report(finish)
                    && let Some(queue) = self.jobs.get(&number)
                {
                    self.note(queue, at, Fact::Reported(number, report));
                }
            }
            (Command::Purge(purge), Reply::Stepped { after, .. }) => {
                self.note(&purge.queue, at, purged(purge, *after));
            }
            (Command::Configure(configure), _) => {
                if let Some(rate) = configure.settings.and_then(|it| it.group_rate) {
                    self.note(&configure.queue, at, Fact::GroupRateSet(groups::rate(rate)));
                }
            }
            (Command::ConfigureGroup(command), _) => {
                for change in groups::changes(command) {
                    let fact = Fact::GroupChanged(command.group.clone(), change);
                    self.note(&command.queue, at, fact);
                }
            }
            (Command::Park(park), _) => self.call_closed(park),
            _ => {}
        }
    }

    /// Ignores the facts of other workloads' queues.
    fn note(&mut self, queue: &str, at: Position, fact: Fact) {
        if let Some(queue) = checked(queue) {
            self.facts.entry(queue).or_default().push((at, fact));
        }
    }

    fn put(&mut self, jobs: &[NewJob], numbers: &Numbers, at: Position) {
        for (job, &number) in jobs.iter().zip(&numbers.all) {
            self.jobs
                .extend(checked(&job.queue).map(|queue| (number, queue)));
            let fact = Fact::Put {
                number,
                key: job.key.clone(),
                is_new: numbers.known.is_empty(),
            };
            self.note(&job.queue, at, fact);
        }
    }

    /// The response to a retry has no jobs, and no new claims.
    fn took(&mut self, taken: &[Taken], request: Request, at: Position) {
        let (session, number) = request;
        if number != 0 {
            let claims = Vec::from_iter(taken.iter().map(|it| (it.number, it.token)));
            self.responses.push((request, at.0, format!("{claims:?}")));
        }
        for claim in taken {
            let Some(job) = &claim.job else { continue };
            let fact = Fact::Claimed {
                number: claim.number,
                token: claim.token,
                session,
                group: job.group.clone(),
            };
            self.note(&job.queue, at, fact);
        }
    }

    fn call_opened(&mut self, wait: Revision, request: Request, take: &QueueTake) {
        let queues = Vec::from_iter(named(take).filter_map(|name| checked(name)));
        if queues.is_empty() {
            return;
        }
        let tag = take.tag;
        for queue in &queues {
            self.note(queue, OF_CALLS, Fact::CallOpened { wait, request, tag });
        }
        self.waits.insert(wait, Wait { request, queues });
    }

    fn call_closed(&mut self, park: &QueuePark) {
        let request = (park.session_id, park.request);
        let wait = self.waits.values().find(|wait| wait.request == request);
        for queue in wait.map(|wait| wait.queues.clone()).unwrap_or_default() {
            let tag = park.tag;
            self.note(queue, OF_CALLS, Fact::CallClosed { request, tag });
        }
    }

    fn note_ended_waits(&mut self, applied: &Applied<Coordinator>) {
        for resolved in &applied.resolved {
            let wait = resolved.place.revision;
            let Some(Wait { request, queues }) = self.waits.remove(&wait) else {
                continue;
            };
            let at = (resolved.revision, false);
            let mut first = None;
            if let Ok(coordinator::Reply::Queue(Reply::Taken(taken))) = &resolved.result {
                self.took(taken, request, at);
                first = taken.first().and_then(|it| it.job.as_ref());
            }
            for queue in queues {
                let ended = Fact::WaitEnded {
                    wait,
                    has_jobs: first.is_some_and(|job| job.queue == queue),
                    starts_with_a_suspect: first.is_some_and(|job| job.suspect),
                };
                self.note(queue, at, ended);
            }
        }
    }

    /// Checks the entry whose commands were noted. `has_space` says whether the quota is out of reach.
    pub(super) fn check(
        &mut self,
        state: &State<Coordinator>,
        applied: &Applied<Coordinator>,
        has_space: bool,
    ) -> Verdict {
        self.note_ended_waits(applied);
        for ((session, number), revision, claims) in mem::take(&mut self.responses) {
            self.takes.responded(session, number, revision, claims)?;
        }
        self.check_retention(state)?;
        self.check_dispatch(state)?;
        self.check_tenants(state, has_space)
    }

    fn check_retention(&mut self, state: &State<Coordinator>) -> Verdict {
        let now_ms = state.system().log_time();
        self.retention.advance(now_ms);
        let Some(facts) = self.take_facts(retention::QUEUE) else {
            return Ok(());
        };
        let after = listing(state, retention::QUEUE, |job| job.is_blocked);
        self.retention.entry(now_ms, &facts, &after)
    }

    fn check_dispatch(&mut self, state: &State<Coordinator>) -> Verdict {
        let Some(facts) = self.take_facts(dispatch::QUEUE) else {
            return Ok(());
        };
        let after = listing(state, dispatch::QUEUE, |job| job.is_blocked);
        self.dispatch.entry(state, &facts, &after)?;
        self.fairness.entry(&facts, after)
    }

    fn check_tenants(&mut self, state: &State<Coordinator>, has_space: bool) -> Verdict {
        let now_ms = state.system().log_time();
        let is_due = now_ms >= self.tenants_checked_ms + TENANTS_CHECKED_EVERY_MS;
        if is_due {
            self.tenants_checked_ms = now_ms;
        }
        for (queue, ordering) in tenants::QUEUES.into_iter().zip(tenants::ORDERINGS) {
            let facts = self.take_facts(queue).unwrap_or_default();
            if facts.is_empty() && !(is_due && self.tenants.contains_key(queue)) {
                continue;
            }
            let new = || (Workers::default(), Groups::new(ordering));
            let (workers, groups) = self.tenants.entry(queue).or_insert_with(new);
            // The checker decides by itself which jobs are blocked.
            let due = listing(state, queue, |_| false);
            groups.entry(now_ms, &facts, &due, has_space)?;
            let stopping = super::dependencies::stopping(state, queue);
            let stopping = Vec::from_iter(stopping.map(|(_, group)| group));
            workers.entry(state, &facts, &groups.startable(&due, &stopping))?;
            groups.records(&groups::with_records(state, queue))?;
        }
        Ok(())
    }

    /// A queue's facts, in the order in which they took effect.
    fn take_facts(&mut self, queue: &str) -> Option<Vec<Fact>> {
        let mut facts = self.facts.remove(queue)?;
        facts.sort_by_key(|(at, _)| *at);
        Some(facts.into_iter().map(|(_, fact)| fact).collect())
    }
}

/// The name of a queue, if it is one of these workloads.
fn checked(queue: &str) -> Option<&'static str> {
    let others = [dispatch::QUEUE, retention::QUEUE];
    let mut all = others.into_iter().chain(tenants::QUEUES);
    all.find(|name| *name == queue)
}

/// The queues of a take.
pub(super) fn named(take: &QueueTake) -> impl Iterator<Item = &String> {
    iter::once(&take.queue).chain(&take.more_queues)
}

/// A step of a purge that has ended `after` this job. It may end early, but must make progress.
fn purged(purge: &QueuePurge, after: u64) -> Fact {
    let reached = if after > purge.after { after } else { u64::MAX };
    Fact::Purged {
        up_to: match purge.up_to {
            0 => reached,
            asked => asked.min(reached),
        },
        dead_only: purge.dead_only,
    }
}

fn report(finish: &QueueFinish) -> Option<(u64, Report)> {
    let done = finish.acks.first().map(|it| (it.number, Report::Done));
    let failed = || Some((finish.nacks.first()?.claim?.number, Report::Failed));
    let extended = || Some((finish.extensions.first()?.claim?.number, Report::Extended));
    let snoozed = || {
        let snooze = finish.snoozes.first().filter(|snooze| snooze.group)?;
        Some((snooze.claim?.number, Report::SnoozedGroup(snooze.delay_ms)))
    };
    done.or_else(failed).or_else(extended).or_else(snoozed)
}

fn listing(state: &State<Coordinator>, queue: &str, is_blocked: fn(&JobInfo) -> bool) -> Listing {
    let all = jobs(state, queue, Which::All(0)).into_iter();
    all.map(|it| (it.number, listed(it, is_blocked))).collect()
}

pub(super) fn jobs(state: &State<Coordinator>, queue: &str, which: Which) -> Vec<JobInfo> {
    let query = coordinator::Query::Queue(Query::Jobs {
        queue: queue.to_owned(),
        which,
        limit: 0,
        body_bytes_max: 0,
    });
    let found = state.machine().query(state.view(), query);
    let coordinator::QueryResult::Queue(QueryResult::Jobs { jobs, .. }) = found else {
        unreachable!("a query for jobs returns jobs");
    };
    jobs
}

fn listed(info: JobInfo, is_blocked: fn(&JobInfo) -> bool) -> Listed {
    let stage = match info.status {
        Status::Ready if is_blocked(&info) => Stage::Blocked,
        Status::Ready if info.job.suspect => Stage::Suspect,
        Status::Ready => Stage::Ready,
        Status::Claimed(_) => Stage::Claimed(info.token),
        Status::Dead(_) => Stage::Dead,
        Status::Done(_) => Stage::Done,
        _ => Stage::Blocked,
    };
    let group = info.job.group;
    Listed { group, stage }
}
