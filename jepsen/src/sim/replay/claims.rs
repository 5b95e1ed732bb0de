//! Reports a replayed entry to the checker of the sessions' claims, whatever their queues.

use std::{collections::BTreeMap, mem};

use conclave_core::{
    ids::Revision,
    machine::{Machine as _, Outcome},
    replica::{Answer, AnswerBody, SessionEventBody},
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator,
    coordinator::{self, Event},
    queue,
    queue::{Query, QueryResult, Reply, Taken},
};
use conclave_proto::internal::{JobClaim, QueueCommand, queue_command::Command};

use crate::checkers::{
    Verdict,
    jobs::Claim,
    session_claims::{ClaimFacts, SessionClaims},
};

#[derive(Debug, Default)]
pub(super) struct Claims {
    checker: SessionClaims,
    /// The session of each wait.
    waits: BTreeMap<Revision, i64>,
    facts: ClaimFacts,
}

impl Claims {
    /// Notes a command of the current entry.
    pub(super) fn command(&mut self, whole: &QueueCommand, outcome: &Outcome<Answer<Coordinator>>) {
        let session = whole.session_id;
        match (&whole.command, outcome) {
            _ if session == 0 => {}
            (_, Outcome::Waiting(place)) => drop(self.waits.insert(place.revision, session)),
            (Some(Command::Finish(finish)), _) => {
                let failed = finish.nacks.iter().flat_map(|it| &it.claim);
                let kept = finish.results.iter().flat_map(|it| &it.claim);
                let snoozed = finish.snoozes.iter().flat_map(|it| &it.claim);
                let all = finish.acks.iter().chain(&finish.releases).chain(failed);
                let all = all.chain(kept).chain(snoozed);
                self.facts
                    .reported
                    .extend(all.map(|it| (claim(it), session)));
            }
            (_, Outcome::Done(response)) => {
                if let AnswerBody::Machine(Ok(coordinator::Reply::Queue(Reply::Taken(taken)))) =
                    &response.body
                {
                    self.took(taken, session);
                }
            }
        }
    }

    /// Checks the entry whose commands were noted.
    pub(super) fn check(
        &mut self,
        state: &State<Coordinator>,
        applied: &Applied<Coordinator>,
    ) -> Verdict {
        for resolved in &applied.resolved {
            if let Ok(coordinator::Reply::Queue(Reply::Taken(taken))) = &resolved.result
                && let Some(session) = self.waits.remove(&resolved.place.revision)
            {
                self.took(taken, session);
            }
        }
        let mut facts = mem::take(&mut self.facts);
        for event in &applied.events {
            match &event.body {
                SessionEventBody::SessionEnded(_) => facts.ended_sessions.insert(event.session.0),
                SessionEventBody::Machine(Event::Queue(queue::Event::ClaimEnded(ended, _))) => {
                    facts.announced.insert((claim(ended), event.session.0))
                }
                SessionEventBody::Machine(Event::Queue(queue::Event::Changed {
                    number, ..
                })) => facts
                    .changed
                    .insert(*number, token(state, *number))
                    .is_none(),
                _ => false,
            };
        }
        self.checker.entry(facts)
    }

    /// The response to a retry has no jobs, and no new claims.
    fn took(&mut self, taken: &[Taken], session: i64) {
        for it in taken {
            let (number, token) = (it.number, it.token);
            let begun = it.job.as_ref().map(|_| (Claim { number, token }, session));
            self.facts.begun.extend(begun);
        }
    }
}

pub(super) fn claim(&JobClaim { number, token, .. }: &JobClaim) -> Claim {
    Claim { number, token }
}

/// The token of a job's claim; 0 if it has none.
fn token(state: &State<Coordinator>, number: u64) -> u64 {
    let query = coordinator::Query::Queue(Query::Numbers(vec![number]));
    let found = state.machine().query(state.view(), query);
    let coordinator::QueryResult::Queue(QueryResult::Jobs { jobs, .. }) = found else {
        unreachable!("a query for jobs returns jobs");
    };
    jobs.first().map_or(0, |job| job.token)
}
