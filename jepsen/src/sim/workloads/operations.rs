//! Two clients of the ordering workload, each with a queue of its own. One has unordered groups, and
//! batches whose members fail. The other enqueues jobs that hold each other back, and cancels or
//! purges them in several steps while it waits for jobs too.

use conclave_core::{
    limits,
    replica::{AnswerBody, Query as Read},
};
use conclave_primitives::{
    coordinator,
    queue::{
        JobInfo, Query, QueryResult, Reply as QueueReply, Search, SearchStep, Status, Taken, Which,
    },
};
use conclave_proto::internal::{
    JobNack, NewJob, Queue, QueueConfigure, QueueDelete, QueueFinish, QueueOrdering, QueuePurge,
    QueuePut, QueueRedrive, queue_command::Command,
};

use crate::{
    checkers::operations::{GROUP_CONCURRENCY, OperationsChecker, check_found, check_stuck},
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        workloads::{
            dispatch::{claim_of, take},
            limited::{command, handle_response, read},
            pace::{Pace, Paced},
        },
    },
};

/// Longer than any run.
const NEVER_MS: u64 = 1 << 40;
/// After this many other jobs, a step of a purge that went oldest first would end with a blocker.
const PADDING: usize = limits::JOBS_PURGED_MAX - 1;
const SOUGHT_GROUP: &str = "0";

#[derive(Debug)]
pub(crate) struct OperationsClient {
    pace: Pace<RequestKind>,
    /// Whether it is the client whose jobs hold each other back.
    is_stuck: bool,
    is_set_up: bool,
    /// Padding is slow to simulate, so a run has it once at most.
    has_padded: bool,
    /// The latest listing, unless a call has followed it.
    jobs: Option<Vec<JobInfo>>,
    claims: Vec<Taken>,
    checker: OperationsChecker,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestKind {
    SetUp,
    Other,
}

impl OperationsClient {
    pub(crate) fn new(actor: usize, is_stuck: bool, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            is_stuck,
            // Its queue needs no settings.
            is_set_up: is_stuck,
            has_padded: false,
            jobs: None,
            claims: Vec::new(),
            checker: OperationsChecker::default(),
        }
    }

    fn queue(&self) -> String {
        format!("operations-{}", self.pace.link.actor)
    }

    fn job(&self) -> NewJob {
        NewJob {
            queue: self.queue(),
            ..NewJob::default()
        }
    }

    fn batch(&mut self) -> String {
        format!("{}-{}", self.queue(), self.pace.fresh_value())
    }

    fn set_up(&self) -> Command {
        let ordering = QueueOrdering {
            group_concurrency: Some(GROUP_CONCURRENCY),
            fair: Some(true),
            unordered: Some(true),
            ..QueueOrdering::default()
        };
        Command::Configure(QueueConfigure {
            queue: self.queue(),
            settings: Some(Queue {
                attempts_max: Some(2),
                backoff_ms: Some(200),
                jobs_max: Some(15),
                ordering: Some(ordering),
                ..Queue::default()
            }),
        })
    }

    fn choose(&mut self, jobs: &[JobInfo], context: &mut SimContext) -> CallBody {
        command(match context.rng.below(14) {
            0 => put(self.grouped(context)),
            1 => put(self.fan_in(context.rng.below(3) as i32)),
            2 => Command::Redrive(QueueRedrive {
                queue: self.queue(),
                ..QueueRedrive::default()
            }),
            3 => {
                let dead = jobs
                    .iter()
                    .filter(|it| matches!(it.status, Status::Dead(_)));
                cancel(dead.map(|it| it.number).collect())
            }
            4 => return self.search(),
            5..=10 if !self.claims.is_empty() => report(&self.claims.remove(0)),
            _ => Command::Take(take(&self.queue(), 50, 3)),
        })
    }

    fn grouped(&self, context: &mut SimContext) -> Vec<NewJob> {
        let job = |_| NewJob {
            group: context.rng.below(2).to_string(),
            priority: context.rng.below(2) as i32,
            body: ["", "fails"][context.rng.index(2)].into(),
            ..self.job()
        };
        (0..3).map(job).collect()
    }

    /// Two members, of which this many fail, and their waiter.
    fn fan_in(&mut self, failing: i32) -> Vec<NewJob> {
        let batch = self.batch();
        let member = |at| NewJob {
            batch: batch.clone(),
            body: if at < failing { "fails" } else { "" }.into(),
            attempts_max: 1,
            ..self.job()
        };
        let waiter = NewJob {
            after: vec![batch.clone()],
            even_if_failed: true,
            priority: failing,
            ..self.job()
        };
        vec![member(0), member(1), waiter]
    }

    fn search(&self) -> CallBody {
        let mut search = Search::default();
        (search.queue, search.group) = (self.queue(), SOUGHT_GROUP.to_owned());
        let step = coordinator::Query::Search(SearchStep::new(search, (0, 0)));
        CallBody::Read(Read::Machine(step))
    }

    /// Cancels the job with the lowest rank, or takes one step of a purge. A late put or delete
    /// cannot disturb that order, since the jobs of each put hold back only each other.
    fn choose_for_stuck(&mut self, jobs: &[JobInfo], context: &mut SimContext) -> CallBody {
        command(match jobs.iter().min_by_key(|it| it.deletion_rank()) {
            None if !self.has_padded && context.rng.chance(100_000) => put(self.padding()),
            None => put(self.stuck()),
            Some(_) if jobs.len() == PADDING => put(self.stuck()),
            Some(_) if context.rng.chance(300_000) => Command::Take(take(&self.queue(), 50, 1)),
            Some(_) if jobs.len() > PADDING / 2 || context.rng.chance(100_000) => self.purge(),
            Some(first) => cancel(vec![first.number]),
        })
    }

    fn purge(&self) -> Command {
        Command::Purge(QueuePurge {
            queue: self.queue(),
            ..QueuePurge::default()
        })
    }

    fn padding(&mut self) -> Vec<NewJob> {
        self.has_padded = true;
        let delayed = NewJob {
            delay_ms: NEVER_MS,
            ..self.job()
        };
        vec![delayed; PADDING]
    }

    /// A group behind a delayed job, and three stages behind it, with the last one first.
    fn stuck(&mut self) -> Vec<NewJob> {
        let (first, second) = (self.batch(), self.batch());
        let job = |batch: &str, after: Option<&String>| NewJob {
            batch: batch.to_owned(),
            after: Vec::from_iter(after.cloned()),
            ..self.job()
        };
        let grouped = |batch, delay_ms| NewJob {
            group: first.clone(),
            delay_ms,
            ..job(batch, None)
        };
        vec![
            job("", Some(&second)),
            grouped(&first, NEVER_MS),
            job(&second, Some(&first)),
            grouped("", 0),
            job("", Some(&first)),
        ]
    }

    fn next_call(&mut self, context: &mut SimContext) -> (RequestKind, CallBody) {
        if !self.is_set_up {
            return (RequestKind::SetUp, command(self.set_up()));
        }
        let body = match self.jobs.take() {
            Some(jobs) if self.is_stuck => self.choose_for_stuck(&jobs, context),
            Some(jobs) => self.choose(&jobs, context),
            None => read(Query::Jobs {
                queue: self.queue(),
                which: Which::All(0),
                limit: 0,
                body_bytes_max: 0,
            }),
        };
        (RequestKind::Other, body)
    }

    fn read(&mut self, result: coordinator::QueryResult, revision: u64, context: &mut SimContext) {
        match result {
            coordinator::QueryResult::Queue(QueryResult::Jobs { jobs, .. }) => {
                context.checks.note(if self.is_stuck {
                    check_stuck(&jobs)
                } else {
                    self.checker.check(&jobs, revision)
                });
                self.jobs = Some(jobs);
            }
            coordinator::QueryResult::Search(found) => {
                context.checks.note(check_found(&found.jobs, SOUGHT_GROUP));
            }
            _ => {}
        }
    }
}

fn put(jobs: Vec<NewJob>) -> Command {
    Command::Put(QueuePut { jobs })
}

fn cancel(numbers: Vec<u64>) -> Command {
    Command::Delete(QueueDelete {
        numbers,
        claimed: true,
        dead_only: false,
        found_at: 0,
    })
}

/// Fails a job with a body, and completes any other.
fn report(taken: &Taken) -> Command {
    let mut finish = QueueFinish::default();
    if taken.job.as_ref().is_some_and(|job| job.body.is_empty()) {
        finish.acks.push(claim_of(taken));
    } else {
        finish.nacks.push(JobNack {
            claim: Some(claim_of(taken)),
            ..JobNack::default()
        });
    }
    Command::Finish(finish)
}

impl Paced for OperationsClient {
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
            Some((_, AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))))) => {
                self.is_set_up |= matches!(kind, RequestKind::SetUp);
                if let QueueReply::Taken(taken) = reply {
                    self.claims.extend(taken);
                }
            }
            Some((revision, AnswerBody::Query(result))) => self.read(result, revision, context),
            _ => {}
        }
    }
}
