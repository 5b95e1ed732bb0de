//! The ordering workload: a client without a session has a queue of its own, which either halts on
//! dead jobs or has fair, concurrent groups. It lists the queue after every other call.

use conclave_core::replica::AnswerBody;
use conclave_primitives::{
    coordinator,
    queue::{JobInfo, Query, QueryResult, Reply as QueueReply, Status, Which},
};
use conclave_proto::internal::{
    JobClaim, JobNack, NewJob, Queue, QueueConfigure, QueueFinish, QueueOrdering, QueuePut,
    QueueRedrive, QueueTake, queue_command::Command,
};

use crate::{
    checkers::ordering::{Listed, OrderChecker, concurrency},
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        workloads::{
            limited::{command, handle_response, read},
            pace::{Pace, Paced},
        },
    },
};

const CLAIM_MS: u64 = 1_500;

#[derive(Debug)]
pub(crate) struct OrderedClient {
    pace: Pace<RequestKind>,
    halts: bool,
    is_set_up: bool,
    must_list: bool,
    claims: Vec<JobClaim>,
    checker: OrderChecker,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestKind {
    SetUp,
    Replace,
    List,
    Other,
}

impl OrderedClient {
    pub(crate) fn new(actor: usize, halts: bool, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            halts,
            is_set_up: false,
            must_list: false,
            claims: Vec::new(),
            checker: OrderChecker::new(halts),
        }
    }

    fn queue(&self) -> String {
        format!("ordered-{}", self.pace.link.actor)
    }

    fn job(&self) -> NewJob {
        NewJob {
            queue: self.queue(),
            ..NewJob::default()
        }
    }

    fn set_up(&self) -> Command {
        let ordering = QueueOrdering {
            halt_on_dead: Some(self.halts),
            group_concurrency: Some(concurrency(self.halts)),
            fair: Some(!self.halts),
            unordered: None,
        };
        Command::Configure(QueueConfigure {
            queue: self.queue(),
            settings: Some(Queue {
                backoff_ms: Some(50),
                jobs_max: Some(12),
                ordering: Some(ordering),
                ..Queue::default()
            }),
        })
    }

    fn choose(&mut self, context: &mut SimContext) -> (RequestKind, Command) {
        let put = |jobs| Command::Put(QueuePut { jobs });
        let other = match context.rng.below(12) {
            0 | 1 => {
                let job = NewJob {
                    key: "key".to_owned(),
                    replace: true,
                    ..self.job()
                };
                return (RequestKind::Replace, put(vec![job]));
            }
            2 => put(self.grouped(context)),
            3 => put(self.fan_in()),
            4 => Command::Redrive(QueueRedrive {
                queue: self.queue(),
                ..QueueRedrive::default()
            }),
            5..=9 if !self.claims.is_empty() => self.finish(context),
            _ => Command::Take(QueueTake {
                queue: self.queue(),
                max: 4,
                wait_ms: Some(50),
                timeout_ms: CLAIM_MS,
                ..QueueTake::default()
            }),
        };
        (RequestKind::Other, other)
    }

    fn grouped(&self, context: &mut SimContext) -> Vec<NewJob> {
        let job = NewJob {
            group: context.rng.below(2).to_string(),
            attempts_max: 2,
            ..self.job()
        };
        vec![job; 3]
    }

    /// A waiter, whose body names its batch, and two members.
    fn fan_in(&mut self) -> Vec<NewJob> {
        let batch = self.pace.fresh_value().to_string();
        let waiter = NewJob {
            body: batch.clone().into(),
            after: vec![batch.clone()],
            ..self.job()
        };
        let member = NewJob {
            batch,
            ..self.job()
        };
        vec![waiter, member.clone(), member]
    }

    fn finish(&mut self, context: &mut SimContext) -> Command {
        let claim = self.claims.remove(context.rng.index(self.claims.len()));
        let mut finish = QueueFinish::default();
        if context.rng.chance(750_000) {
            self.checker.acking(claim.number, claim.token);
            finish.acks.push(claim);
        } else {
            finish.nacks.push(JobNack {
                claim: Some(claim),
                dead: context.rng.chance(500_000),
                ..JobNack::default()
            });
        }
        Command::Finish(finish)
    }

    fn next_call(&mut self, context: &mut SimContext) -> (RequestKind, CallBody) {
        if !self.is_set_up {
            return (RequestKind::SetUp, command(self.set_up()));
        }
        self.must_list = !self.must_list;
        if !self.must_list {
            let (kind, chosen) = self.choose(context);
            return (kind, command(chosen));
        }
        let all = Query::Jobs {
            queue: self.queue(),
            which: Which::All(0),
            limit: 0,
            body_bytes_max: 0,
        };
        (RequestKind::List, read(all))
    }

    fn done(&mut self, kind: RequestKind, reply: QueueReply, revision: u64) {
        match (kind, reply) {
            (RequestKind::SetUp, _) => self.is_set_up = true,
            (RequestKind::Replace, QueueReply::Numbers(numbers)) => {
                self.checker.replaced(numbers.all[0], revision);
            }
            (_, QueueReply::Taken(taken)) => self.claims.extend(taken.iter().map(|job| JobClaim {
                number: job.number,
                token: job.token,
                ..JobClaim::default()
            })),
            _ => {}
        }
    }
}

fn listed(info: JobInfo) -> Listed {
    Listed {
        number: info.number,
        after: String::from_utf8_lossy(&info.job.body).into_owned(),
        is_claimed: matches!(info.status, Status::Claimed(_)),
        is_dead: matches!(info.status, Status::Dead(_)),
        is_held: info.job.obstacles.is_some_and(|it| !it.held_for.is_empty()),
        group: info.job.group,
        batch: info.job.batch,
    }
}

impl Paced for OrderedClient {
    type Call = RequestKind;

    fn pace(&mut self) -> &mut Pace<Self::Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let (kind, body) = self.next_call(context);
        self.pace.call(body, CallInfo::Other, kind, context);
    }

    fn ended(&mut self, kind: RequestKind, _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(5_000, 50_000);
        match handle_response(&mut self.pace, reply, idle_us, context) {
            Some((revision, AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))))) => {
                self.done(kind, reply, revision);
            }
            Some((
                revision,
                AnswerBody::Query(coordinator::QueryResult::Queue(QueryResult::Jobs {
                    jobs, ..
                })),
            )) => {
                let jobs = Vec::from_iter(jobs.into_iter().map(listed));
                context.checks.note(self.checker.check(&jobs, revision));
            }
            _ => {}
        }
    }
}
