//! Reports a replayed entry to the checker of suspects.

use std::collections::BTreeMap;

use conclave_core::{
    ids::Revision,
    machine::Outcome,
    replica::{Answer, AnswerBody, SessionEventBody},
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator, coordinator,
    queue::{Reply, Which},
};
use conclave_proto::internal::{QueueCommand, queue_command::Command};

use super::queues::jobs;
use crate::{
    checkers::{
        Verdict,
        suspects::{Fact, Suspects},
    },
    sim::workloads::crashes::QUEUE,
};

#[derive(Debug, Default)]
pub(super) struct Crashes {
    checker: Suspects,
    /// The session of each wait.
    waits: BTreeMap<Revision, i64>,
    /// Those of the current entry.
    facts: Vec<(Revision, Fact)>,
}

impl Crashes {
    /// Notes a command of the current entry.
    pub(super) fn command(&mut self, whole: &QueueCommand, outcome: &Outcome<Answer<Coordinator>>) {
        match (&whole.command, outcome) {
            (Some(Command::Take(take)), Outcome::Waiting(place)) if take.queue == QUEUE => {
                self.waits.insert(place.revision, whole.session_id);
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
            if let (Some(session), Ok(reply)) =
                (self.waits.remove(&wait.place.revision), &wait.result)
            {
                self.took(reply, session);
            }
        }
        let ends = applied
            .events
            .iter()
            .filter(|it| matches!(it.body, SessionEventBody::SessionEnded(_)));
        self.facts
            .extend(ends.map(|it| (it.revision, Fact::SessionEnded(it.session.0))));
        self.facts.sort_by_key(|(revision, _)| *revision);
        self.facts
            .drain(..)
            .try_for_each(|(_, fact)| self.checker.fact(fact))?;
        let numbers = |which| Vec::from_iter(jobs(state, QUEUE, which).iter().map(|it| it.number));
        let waiting = self.waits.values().copied().collect();
        self.checker
            .settled(&numbers(Which::Dead(0)), &numbers(Which::Next), &waiting)
    }

    /// The response to a retry has no jobs, and no new claims.
    fn took(&mut self, reply: &coordinator::Reply, session: i64) {
        let coordinator::Reply::Queue(Reply::Taken(taken)) = reply else {
            return;
        };
        self.facts.extend(taken.iter().filter_map(|it| {
            let job = it.job.as_ref().filter(|job| job.queue == QUEUE)?;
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
