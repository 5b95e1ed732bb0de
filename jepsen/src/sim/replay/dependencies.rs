//! Reports a replayed entry to the checker of dependencies.

use std::collections::BTreeSet;

use conclave_core::{
    apply_version::STOPPING_HOLDERS_SINCE,
    ids::Revision,
    keyspace::KeyRange,
    machine::Outcome,
    replica::{Answer, AnswerBody, SessionEventBody},
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator, coordinator,
    queue::{ClaimEnd, Event, Reply, Which},
};
use conclave_proto::internal::{
    JobClaim, JobSchedule, QueueCommand, StoppingClaim, queue_command::Command,
};
use prost::Message as _;

use super::queues::jobs;
use crate::{
    checkers::{
        Verdict,
        dependencies::{self, Fact, Job, gave_up_run},
        jobs::Claim,
    },
    sim::workloads::{dependent::QUEUE, scheduler},
};

const STOPPING: &[u8] = b"job-stopping/";

#[derive(Debug, Default)]
pub(super) struct Dependencies {
    checker: dependencies::Dependencies,
    /// Those of the current entry's commands.
    facts: Vec<(Revision, Fact)>,
    /// The scheduler's record after the previous entry.
    schedule: JobSchedule,
}

impl Dependencies {
    /// Notes a command of the current entry. The workload retries none, and never waits.
    pub(super) fn command(&mut self, whole: &QueueCommand, outcome: &Outcome<Answer<Coordinator>>) {
        let Outcome::Done(Answer {
            revision,
            body: AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))),
            ..
        }) = outcome
        else {
            return;
        };
        let session = whole.session_id;
        let mut note = |fact| self.facts.push((*revision, fact));
        match (&whole.command, reply) {
            (Some(Command::Put(put)), Reply::Numbers(numbers)) => {
                let jobs = numbers.all.iter().zip(&put.jobs);
                for (number, new) in jobs.filter(|(_, it)| it.queue == QUEUE) {
                    let job = Job {
                        group: new.group.clone(),
                        batch: new.batch.clone(),
                        after: new.after.concat(),
                    };
                    note(Fact::Put(*number, job));
                }
            }
            (Some(Command::Take(take)), Reply::Taken(taken)) if take.queue == QUEUE => {
                for it in taken {
                    let awaited = it.job.iter().flat_map(|job| &job.awaited);
                    note(Fact::Claimed {
                        claim: Claim {
                            number: it.number,
                            token: it.token,
                        },
                        session,
                        told_done: awaited.flat_map(|it| it.counts).map(|it| it.done).sum(),
                    });
                }
            }
            (Some(Command::Finish(finish)), Reply::Finished(_)) => {
                let acks = finish.acks.iter().map(|it| (it, true));
                let nacks = finish.nacks.iter().flat_map(|it| &it.claim);
                for (claim, is_done) in acks.chain(nacks.map(|it| (it, false))) {
                    let claim = as_claim(claim);
                    note(Fact::Reported {
                        claim,
                        session,
                        is_done,
                    });
                }
            }
            _ => {}
        }
    }

    /// Checks the entry whose commands were noted.
    pub(super) fn check(
        &mut self,
        state: &State<Coordinator>,
        applied: &Applied<Coordinator>,
        has_space: bool,
    ) -> Verdict {
        let of_commands = std::mem::take(&mut self.facts);
        if state.system().apply_version() < STOPPING_HOLDERS_SINCE {
            return Ok(());
        }
        // A stale report may write nothing, and then has the revision of the event before it.
        let mut facts = Vec::from_iter(events(applied).chain(of_commands));
        facts.sort_by_key(|(revision, _)| *revision);
        let facts = facts.into_iter().map(|(_, fact)| fact).collect();
        self.checker
            .entry(state.system().log_time(), facts, has_space)?;
        let dead = Vec::from_iter(
            jobs(state, QUEUE, Which::Dead(0))
                .iter()
                .map(|it| it.number),
        );
        let stopping = BTreeSet::from_iter(stopping(state, QUEUE).map(|(claim, _)| claim));
        self.checker.settled(&stopping, &dead)?;
        self.check_schedule(state)
    }

    fn check_schedule(&mut self, state: &State<Coordinator>) -> Verdict {
        let key = format!("job-schedule/{}", scheduler::NAME);
        let record = state.records().get(key.as_bytes());
        let schedule = record.and_then(|it| JobSchedule::decode(&it.value[..]).ok());
        let before = std::mem::replace(&mut self.schedule, schedule.unwrap_or_default());
        match before.dates.first() {
            Some(run_ms) if self.schedule.overflows > before.overflows => {
                gave_up_run(*run_ms, state.system().date_ms())
            }
            _ => Ok(()),
        }
    }
}

/// The claims of a queue that have ended but keep their places, with their groups.
pub(super) fn stopping(
    state: &State<Coordinator>,
    queue: &str,
) -> impl Iterator<Item = (Claim, String)> {
    let range = KeyRange::prefix(STOPPING);
    let records = Vec::from_iter(state.records().range(&range));
    records.into_iter().filter_map(move |record| {
        let stopping = StoppingClaim::decode(&record.value[..]).ok()?;
        let claim = Claim {
            token: u64::from_be_bytes(*record.key[STOPPING.len()..].first_chunk()?),
            number: u64::from_be_bytes(*record.key.last_chunk()?),
        };
        (stopping.queue == queue).then_some((claim, stopping.group))
    })
}

fn events(applied: &Applied<Coordinator>) -> impl Iterator<Item = (Revision, Fact)> {
    applied.events.iter().filter_map(|event| {
        let fact = match &event.body {
            SessionEventBody::SessionEnded(_) => Fact::SessionEnded(event.session.0),
            SessionEventBody::Machine(coordinator::Event::Queue(Event::ClaimEnded(
                claim,
                end @ (ClaimEnd::Cancelled | ClaimEnd::TimedOut),
            ))) => Fact::Ended {
                claim: as_claim(claim),
                is_cancelled: *end == ClaimEnd::Cancelled,
            },
            _ => return None,
        };
        Some((event.revision, fact))
    })
}

fn as_claim(claim: &JobClaim) -> Claim {
    Claim {
        number: claim.number,
        token: claim.token,
    }
}
