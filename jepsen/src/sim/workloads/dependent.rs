//! The workload of dependent jobs: workers with sessions serve groups and batches in a queue without
//! settings for either. Their claims are cancelled and time out, and they report on those late. Each
//! batch is enqueued in three calls, so that it may finish in between. The replay checks the effects.

use conclave_core::{ids::SessionId, replica::AnswerBody};
use conclave_primitives::{
    coordinator,
    queue::{Rejection, Reply as QueueReply},
};
use conclave_proto::internal::{
    JobClaim, JobNack, NewJob, Queue, QueueCommand, QueueConfigure, QueueDelete, QueueFinish,
    QueuePolicy, QueuePurge, QueuePut, QueueTake, queue_command::Command,
};

use crate::{
    checkers::dependencies::TTL_MS,
    rng::Rng,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        workloads::{
            dispatch::{claim_of, take},
            limited::handle_response,
            pace::{Pace, Paced},
        },
    },
};

pub(crate) const QUEUE: &str = "dependent";

#[derive(Debug)]
pub(crate) struct DependentClient {
    pace: Pace<()>,
    session: Option<i64>,
    claims: Vec<JobClaim>,
    /// The jobs that are left to enqueue for the current batch, the next one last.
    batch: Vec<NewJob>,
}

impl DependentClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: None,
            claims: Vec::new(),
            batch: Vec::new(),
        }
    }

    fn choose(&mut self, rng: &mut Rng) -> Command {
        let put = |job| Command::Put(QueuePut { jobs: vec![job] });
        match (rng.below(24), self.claims.first()) {
            (0, _) => set_up(),
            (1, _) => Command::Purge(QueuePurge {
                queue: QUEUE.to_owned(),
                dead_only: true,
                ..QueuePurge::default()
            }),
            (2 | 3, _) => put(NewJob {
                group: rng.below(2).to_string(),
                ..job()
            }),
            (4 | 5, _) => put(self.next_of_batch()),
            // The claim stays, so that a report follows.
            (6 | 7, Some(claim)) => Command::Delete(QueueDelete {
                numbers: vec![claim.number],
                claimed: true,
                ..QueueDelete::default()
            }),
            (8..16, Some(_)) => report(self.claims.remove(rng.index(self.claims.len())), rng),
            _ => Command::Take(QueueTake {
                timeout_ms: 0,
                ..take(QUEUE, 0, 2)
            }),
        }
    }

    fn next_of_batch(&mut self) -> NewJob {
        self.batch.pop().unwrap_or_else(|| {
            let batch = self.pace.fresh_value().to_string();
            let waiter = NewJob {
                after: vec![batch.clone()],
                ..job()
            };
            let member = NewJob { batch, ..job() };
            self.batch = vec![waiter, member.clone()];
            member
        })
    }
}

fn job() -> NewJob {
    NewJob {
        queue: QUEUE.to_owned(),
        ..NewJob::default()
    }
}

fn report(claim: JobClaim, rng: &mut Rng) -> Command {
    let mut finish = QueueFinish::default();
    if rng.chance(800_000) {
        finish.acks.push(claim);
    } else {
        finish.nacks.push(JobNack {
            claim: Some(claim),
            dead: rng.chance(500_000),
            ..JobNack::default()
        });
    }
    Command::Finish(finish)
}

fn set_up() -> Command {
    let policy = QueuePolicy {
        attempt_timeout_ms: Some(400),
        ..QueuePolicy::default()
    };
    Command::Configure(QueueConfigure {
        queue: QUEUE.to_owned(),
        settings: Some(Queue {
            attempts_max: Some(3),
            backoff_ms: Some(10),
            jobs_max: Some(24),
            policy: Some(policy),
            ..Queue::default()
        }),
    })
}

impl Paced for DependentClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let Some(session_id) = self.session else {
            return self.pace.open_session(TTL_MS, (), context);
        };
        // These calls also renew the session.
        let body = coordinator::command(QueueCommand {
            session_id,
            request: None,
            command: Some(self.choose(&mut context.rng)),
        });
        let body = CallBody::CommandOf(SessionId(session_id), body);
        self.pace.call(body, CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(5_000, 60_000);
        let response = handle_response(&mut self.pace, reply, idle_us, context);
        match response.map(|(_, body)| body) {
            Some(AnswerBody::SessionOpened { session, .. }) => self.session = Some(session.0),
            Some(AnswerBody::Machine(Ok(coordinator::Reply::Queue(QueueReply::Taken(taken))))) => {
                self.claims.extend(taken.iter().map(claim_of));
            }
            Some(AnswerBody::Machine(Err(coordinator::Rejection::Queue(Rejection::Full(..)))))
            | Some(AnswerBody::Machine(Ok(_)) | AnswerBody::NoSpace)
            | None => {}
            Some(_) => self.session = None,
        }
    }
}
