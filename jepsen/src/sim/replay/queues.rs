//! Reports a replayed entry to the checkers of the workloads `dispatch` and `retention`.

use std::collections::BTreeMap;

use conclave_core::{
    ids::{Revision, SessionId},
    machine::{Machine as _, Outcome},
    replica::{Answer, AnswerBody},
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator, coordinator,
    queue::{JobInfo, Query, QueryResult, Reply, Status, Taken, Which},
};
use conclave_proto::internal::{QueueCommand, QueueFinish, queue_command::Command};

use crate::{
    checkers::{
        Verdict,
        assignment::Assignment,
        claim_timeouts::ClaimTimeouts,
        fairness::Fairness,
        queue_facts::{Fact, Listed, Listing, Report, Stage},
        retention::Retention,
    },
    sim::workloads::{dispatch, retention},
};

const QUEUES: [&str; 2] = [dispatch::QUEUE, retention::QUEUE];

#[derive(Debug, Default)]
pub(super) struct Queues {
    assignment: Assignment,
    claim_timeouts: ClaimTimeouts,
    fairness: Fairness,
    retention: Retention,
    /// The queue of each job, as an index into [`QUEUES`].
    jobs: BTreeMap<u64, usize>,
    /// The session of each wait. Only the first queue has any.
    waits: BTreeMap<Revision, i64>,
    /// The current entry's facts, by queue. Each has its revision, and whether it is a command's:
    /// a command that changes nothing has the revision of the change before it.
    facts: [Vec<((Revision, bool), Fact)>; 2],
}

impl Queues {
    /// Notes a command of the current entry.
    pub(super) fn command(&mut self, whole: &QueueCommand, outcome: &Outcome<Answer<Coordinator>>) {
        let session = whole.session_id;
        match (&whole.command, outcome) {
            (Some(Command::Take(take)), Outcome::Waiting(place)) if take.queue == QUEUES[0] => {
                let request = (session, whole.request.as_ref().map_or(0, |it| it.number));
                let (wait, tag) = (place.revision, take.tag);
                self.waits.insert(wait, session);
                // These keep their order, before all other facts.
                self.facts[0].push(((0, true), Fact::CallOpened { wait, request, tag }));
            }
            (Some(command), Outcome::Done(response)) => {
                if let AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))) = &response.body
                    && let Some((queue, facts)) = self.facts_of(command, reply, session)
                {
                    let is_call = matches!(command, Command::Park(_));
                    let at = (if is_call { 0 } else { response.revision }, true);
                    self.facts[queue].extend(facts.into_iter().map(|fact| (at, fact)));
                }
            }
            _ => {}
        }
    }

    /// The queue and the effects of a successful command. The workloads send one job at a time.
    fn facts_of(
        &mut self,
        command: &Command,
        reply: &Reply,
        session: i64,
    ) -> Option<(usize, Vec<Fact>)> {
        let index_of = |name: &str| QUEUES.iter().position(|it| *it == name);
        Some(match (command, reply) {
            (Command::Put(put), Reply::Numbers(numbers)) => {
                let (job, number) = (put.jobs.first()?, *numbers.all.first()?);
                let queue = index_of(&job.queue)?;
                self.jobs.insert(number, queue);
                let fact = Fact::Put {
                    number,
                    key: job.key.clone(),
                    is_new: numbers.known.is_empty(),
                };
                (queue, vec![fact])
            }
            (Command::Take(take), Reply::Taken(taken)) => {
                (index_of(&take.queue)?, claims(taken, session).collect())
            }
            (Command::Finish(finish), Reply::Finished(stale)) if stale.is_empty() => {
                let (number, report) = report(finish)?;
                (
                    *self.jobs.get(&number)?,
                    vec![Fact::Reported(number, report)],
                )
            }
            (Command::Purge(purge), Reply::Stepped { after, .. }) => {
                // A step may end early, but must make progress.
                let reached = if *after > purge.after {
                    *after
                } else {
                    u64::MAX
                };
                let up_to = match purge.up_to {
                    0 => reached,
                    asked => asked.min(reached),
                };
                let dead_only = purge.dead_only;
                (
                    index_of(&purge.queue)?,
                    vec![Fact::Purged { up_to, dead_only }],
                )
            }
            (Command::Park(park), _) => {
                let (request, tag) = ((park.session_id, park.request), park.tag);
                (0, vec![Fact::CallClosed { request, tag }])
            }
            _ => return None,
        })
    }

    /// Checks the entry whose commands were noted.
    pub(super) fn check(
        &mut self,
        state: &State<Coordinator>,
        applied: &Applied<Coordinator>,
    ) -> Verdict {
        self.note_ended_waits(applied);
        let [dispatched, retained] = std::mem::take(&mut self.facts).map(|mut facts| {
            facts.sort_by_key(|(at, _)| *at);
            Vec::from_iter(facts.into_iter().map(|(_, fact)| fact))
        });
        let now_ms = state.system().log_time();
        self.retention.advance(now_ms);
        if !retained.is_empty() {
            self.retention
                .entry(now_ms, &retained, &listing(state, QUEUES[1]))?;
        }
        if dispatched.is_empty() {
            return Ok(());
        }
        let after = listing(state, QUEUES[0]);
        let is_alive = |id| id == 0 || state.sessions().get(SessionId(id)).is_some();
        self.assignment.entry(&dispatched, &after)?;
        self.claim_timeouts
            .entry(now_ms, &dispatched, &after, is_alive)?;
        self.fairness.entry(&dispatched, after)
    }

    fn note_ended_waits(&mut self, applied: &Applied<Coordinator>) {
        for resolved in &applied.resolved {
            let wait = resolved.place.revision;
            let Some(session) = self.waits.remove(&wait) else {
                continue;
            };
            let taken = match &resolved.result {
                Ok(coordinator::Reply::Queue(Reply::Taken(taken))) => &taken[..],
                _ => &[],
            };
            let first = taken.first().and_then(|it| it.job.as_ref());
            let ended = Fact::WaitEnded {
                wait,
                has_jobs: !taken.is_empty(),
                starts_with_a_suspect: first.is_some_and(|job| job.suspect),
            };
            let facts = claims(taken, session).chain([ended]);
            self.facts[0].extend(facts.map(|fact| ((resolved.revision, false), fact)));
        }
    }
}

/// The new claims in a response. That to a retry has none.
fn claims(taken: &[Taken], session: i64) -> impl Iterator<Item = Fact> {
    let new = taken.iter().filter(|job| job.attempt != 0);
    new.map(move |job| Fact::Claimed {
        number: job.number,
        token: job.token,
        session,
    })
}

fn report(finish: &QueueFinish) -> Option<(u64, Report)> {
    let done = finish.acks.first().map(|it| (it.number, Report::Done));
    let failed = || Some((finish.nacks.first()?.claim?.number, Report::Failed));
    let extended = || Some((finish.extensions.first()?.claim?.number, Report::Extended));
    done.or_else(failed).or_else(extended)
}

fn listing(state: &State<Coordinator>, queue: &str) -> Listing {
    let all = jobs(state, queue, Which::All(0)).into_iter();
    all.map(|it| (it.number, listed(it))).collect()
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

fn listed(info: JobInfo) -> Listed {
    let stage = match info.status {
        Status::Ready if !info.is_blocked && info.job.suspect => Stage::Suspect,
        Status::Ready if !info.is_blocked => Stage::Ready,
        Status::Claimed(_) => Stage::Claimed(info.token),
        Status::Dead(_) => Stage::Dead,
        Status::Done(_) => Stage::Done,
        _ => Stage::Blocked,
    };
    let group = info.job.group;
    Listed { group, stage }
}
