//! Reports a replayed entry to the checker of suspects.

use std::collections::{BTreeMap, BTreeSet};

use conclave_core::{
    apply_version::STRICT_ATTEMPTS_SINCE,
    ids::{Revision, SessionId},
    machine::Outcome,
    replica::{Answer, AnswerBody, SessionEventBody},
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator, coordinator,
    queue::{Reply, Which},
};
use conclave_proto::internal::{QueueCommand, queue_command::Command};

use super::queues::{jobs, named};
use crate::{
    checkers::{
        Verdict,
        suspects::{Fact, Suspects},
    },
    sim::workloads::crashes::{ONE_QUEUE, SEVERAL_QUEUES},
};

#[derive(Debug, Default)]
pub(super) struct Crashes {
    checker: Suspects,
    /// The session and the queues of each wait.
    waits: BTreeMap<Revision, (i64, Vec<String>)>,
    /// Those of the current entry.
    facts: Vec<(Revision, Fact)>,
}

impl Crashes {
    /// Notes a command of the current entry.
    pub(super) fn command(&mut self, whole: &QueueCommand, outcome: &Outcome<Answer<Coordinator>>) {
        match (&whole.command, outcome) {
            (Some(Command::Take(take)), Outcome::Waiting(place)) if is_checked(&take.queue) => {
                let wait = (whole.session_id, named(take).cloned().collect());
                self.waits.insert(place.revision, wait);
            }
            (
                Some(command),
                Outcome::Done(Answer {
                    revision,
                    body: AnswerBody::Machine(Ok(reply)),
                    ..
                }),
            ) => {
                if let (
                    Command::Finish(finish),
                    coordinator::Reply::Queue(Reply::Finished(stale)),
                ) = (command, reply)
                {
                    let done = finish.acks.iter().filter(|it| !stale.contains(it));
                    self.facts
                        .extend(done.map(|it| (*revision, Fact::Done(it.number))));
                }
                self.took(reply, whole.session_id);
            }
            _ => {}
        }
    }

    /// Checks the entry whose commands were noted.
    pub(super) fn check(
        &mut self,
        state: &State<Coordinator>,
        applied: &Applied<Coordinator>,
    ) -> Verdict {
        for wait in &applied.resolved {
            if let (Some((session, _)), Ok(reply)) =
                (self.waits.remove(&wait.place.revision), &wait.result)
            {
                self.took(reply, session);
            }
        }
        let ends = applied
            .events
            .iter()
            .filter(|it| matches!(it.body, SessionEventBody::SessionEnded(_)));
        let is_strict = state.system().apply_version() >= STRICT_ATTEMPTS_SINCE;
        let ended = |SessionId(session)| Fact::SessionEnded { session, is_strict };
        self.facts
            .extend(ends.map(|it| (it.revision, ended(it.session))));
        self.facts.sort_by_key(|(revision, _)| *revision);
        self.facts
            .drain(..)
            .try_for_each(|(_, fact)| self.checker.fact(fact))?;
        queues().try_for_each(|queue| self.check_queue(state, queue))
    }

    fn check_queue(&self, state: &State<Coordinator>, queue: &str) -> Verdict {
        let numbers = |which| Vec::from_iter(jobs(state, queue, which).iter().map(|it| it.number));
        let waits = self.waits.values();
        let waits = waits.filter(|(_, names)| names.iter().any(|name| name == queue));
        let waiting = BTreeSet::from_iter(waits.map(|(session, _)| *session));
        // Listing a backlog is slow, and it matters only beside a wait.
        let ready = if waiting.is_empty() {
            Vec::new()
        } else {
            numbers(Which::Next)
        };
        self.checker
            .settled(&numbers(Which::Dead(0)), &ready, &waiting)
    }

    /// The response to a retry has no jobs, and no new claims.
    fn took(&mut self, reply: &coordinator::Reply, session: i64) {
        let coordinator::Reply::Queue(Reply::Taken(taken)) = reply else {
            return;
        };
        self.facts.extend(taken.iter().filter_map(|it| {
            let job = it.job.as_ref().filter(|job| is_checked(&job.queue))?;
            let (number, attempts_max) = (it.number, job.attempts_max);
            Some((
                it.token,
                Fact::Claimed {
                    number,
                    session,
                    attempts_max,
                },
            ))
        }));
    }
}

fn queues() -> impl Iterator<Item = &'static str> {
    ONE_QUEUE.iter().chain(SEVERAL_QUEUES).copied()
}

fn is_checked(queue: &str) -> bool {
    queues().any(|name| name == queue)
}
