//! The retention workload: a client without a session uses a queue with unique keys, a maximum wait
//! and purges. It is slower than the queue's timers. The replay checks the effects.

use conclave_core::replica::AnswerBody;
use conclave_primitives::{coordinator, queue::Reply as QueueReply};
use conclave_proto::internal::{
    JobClaim, NewJob, Queue, QueueConfigure, QueuePurge, QueuePut, queue_command::Command,
};

use crate::{
    checkers::{
        queue_facts::Report,
        retention::{DEAD_MS_MAX, KEY_KEPT_MS, WAITING_MS_MAX},
    },
    sim::{
        context::{CallInfo, Reply, SimContext},
        link::Pending,
        tally::Operation,
        workloads::{
            dispatch::{claim_of, report, take},
            limited::{command, handle_response},
            pace::{Pace, Paced},
        },
    },
};

pub(crate) const QUEUE: &str = "retention";

#[derive(Debug)]
pub(crate) struct RetentionClient {
    pace: Pace<()>,
    is_set_up: bool,
    claims: Vec<JobClaim>,
    /// The number of a recent job; 0 before the first.
    recent: u64,
}

impl RetentionClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            is_set_up: false,
            claims: Vec::new(),
            recent: 0,
        }
    }

    fn choose(&mut self, context: &mut SimContext) -> Command {
        if !self.is_set_up {
            return set_up();
        }
        match context.rng.below(20) {
            0 => Command::Purge(QueuePurge {
                queue: QUEUE.to_owned(),
                up_to: [0, self.recent][context.rng.index(2)],
                dead_only: context.rng.chance(500_000),
                ..QueuePurge::default()
            }),
            1..=4 => Command::Take(take(QUEUE, 0, 1)),
            5..=10 if !self.claims.is_empty() => {
                let claim = self.claims.remove(0);
                let reports = [Report::Done, Report::Done, Report::Failed];
                report(claim, reports[context.rng.index(reports.len())])
            }
            _ => {
                let job = NewJob {
                    queue: QUEUE.to_owned(),
                    key: ["", "a", "b", "c"][context.rng.index(4)].to_owned(),
                    key_kept_ms: KEY_KEPT_MS,
                    ..NewJob::default()
                };
                Command::Put(QueuePut { jobs: vec![job] })
            }
        }
    }

    fn done(&mut self, reply: QueueReply, context: &mut SimContext) {
        self.is_set_up = true;
        match reply {
            QueueReply::Taken(taken) => self.claims.extend(taken.iter().map(claim_of)),
            QueueReply::Numbers(it) if !it.known.is_empty() => context.did(Operation::KeyKnown),
            QueueReply::Numbers(it) if context.rng.chance(300_000) => {
                self.recent = it.all.first().copied().unwrap_or(0);
            }
            QueueReply::Stepped { changed: 1.., .. } => context.did(Operation::JobsPurged),
            _ => {}
        }
    }
}

fn set_up() -> Command {
    Command::Configure(QueueConfigure {
        queue: QUEUE.to_owned(),
        settings: Some(Queue {
            // So that only the maximum wait makes jobs dead.
            attempts_max: Some(1_000),
            backoff_ms: Some(50),
            jobs_max: Some(16),
            waiting_ms_max: Some(WAITING_MS_MAX),
            dead_ms_max: Some(DEAD_MS_MAX),
            ..Queue::default()
        }),
    })
}

impl Paced for RetentionClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let body = command(self.choose(context));
        self.pace.call(body, CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(10_000, 100_000);
        if let Some((_, AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))))) =
            handle_response(&mut self.pace, reply, idle_us, context)
        {
            self.done(reply, context);
        }
    }
}
