//! The queue policy workload: a client without a session uses a queue with limits, timeouts and
//! results. It never retries, so claims whose response is lost time out.

use bytes::Bytes;
use conclave_client::requests::Outcome;
use conclave_core::replica::{AnswerBody, Query as Read};
use conclave_primitives::{
    coordinator,
    queue::{JobInfo, Query, QueryResult, Reply as QueueReply},
};
use conclave_proto::internal::{
    JobClaim, JobExtension, JobResult, JobSnooze, NewJob, Queue, QueueCommand, QueueConfigure,
    QueueDelete, QueueFinish, QueuePolicy, QueuePut, QueueTake, queue_command::Command,
};

use crate::{
    checkers::{
        jobs::Claim,
        policies::{ATTEMPT_TIMEOUT_MS, BURST_MAX, CONCURRENCY_MAX, Policies, RATE_MAX},
    },
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{Pending, has_no_space, outcome},
        tally::Operation,
        workloads::pace::{Pace, Paced},
    },
};

const QUEUE: &str = "limited";
/// Longer than the attempt timeout.
const CLAIM_MS: u64 = 3 * ATTEMPT_TIMEOUT_MS;

#[derive(Debug)]
pub(crate) struct LimitedClient {
    pace: Pace<(RequestKind, u64)>,
    is_set_up: bool,
    claims: Vec<Claim>,
    /// The call that must come next.
    next: Option<RequestKind>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestKind {
    SetUp,
    Put,
    Take,
    Ack(Claim),
    Snooze(Claim, u64),
    Extend(Claim),
    Cancel(Claim),
    /// Reads a job after an ack or an extension.
    Show(Claim, bool),
}

impl LimitedClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            is_set_up: false,
            claims: Vec::new(),
            next: None,
        }
    }

    fn choose(&mut self, context: &mut SimContext) -> RequestKind {
        // Setting the same policy again must not refill the bucket.
        if !self.is_set_up || context.rng.chance(30_000) {
            return RequestKind::SetUp;
        }
        let Some(claim) = self
            .claims
            .first()
            .copied()
            .filter(|_| context.rng.chance(750_000))
        else {
            return if context.rng.chance(400_000) {
                RequestKind::Put
            } else {
                RequestKind::Take
            };
        };
        match context.rng.below(8) {
            0 => RequestKind::Extend(claim),
            // The claim stays, so that a report follows.
            1 => RequestKind::Cancel(claim),
            2 => RequestKind::Snooze(self.claims.remove(0), context.rng.between(1, 2_000)),
            _ => RequestKind::Ack(self.claims.remove(0)),
        }
    }

    fn done(
        &mut self,
        (what, called_us): (RequestKind, u64),
        reply: QueueReply,
        revision: u64,
        context: &mut SimContext,
    ) {
        let policies = &mut context.checks.policies;
        match (what, reply) {
            (RequestKind::SetUp, _) => self.is_set_up = true,
            (RequestKind::Take, QueueReply::Taken(taken)) => {
                for job in taken {
                    let claim = Claim {
                        number: job.number,
                        token: job.token,
                    };
                    policies.taken(claim, called_us, context.now_us);
                    self.claims.push(claim);
                }
            }
            (RequestKind::Cancel(claim), QueueReply::Numbers(numbers))
                if !numbers.all.is_empty() =>
            {
                policies.cancelled(claim.number, revision);
                context.did(Operation::JobCancelled);
            }
            (RequestKind::Snooze(claim, delay_ms), QueueReply::Finished(stale))
                if stale.is_empty() =>
            {
                policies.reported(claim, revision, called_us, delay_ms);
                context.did(Operation::JobSnoozed);
            }
            (RequestKind::Ack(claim) | RequestKind::Extend(claim), QueueReply::Finished(stale))
                if stale.is_empty() =>
            {
                policies.reported(claim, revision, called_us, 0);
                self.next = Some(RequestKind::Show(
                    claim,
                    matches!(what, RequestKind::Ack(_)),
                ));
            }
            _ => {}
        }
    }
}

fn shown(claim: Claim, is_acked: bool, job: &JobInfo, context: &mut SimContext) {
    let verdict = match &job.finished {
        Some(finished) if is_acked => {
            context.did(Operation::JobResult);
            let kept = (!finished.result_dropped).then_some(&finished.result[..]);
            Policies::result(claim.number, kept, &result(claim))
        }
        None if job.token == claim.token => Policies::time_left(claim.number, job.left_ms),
        _ => Ok(()),
    };
    context.checks.note(verdict);
}

fn result(claim: Claim) -> Bytes {
    claim.token.to_be_bytes().to_vec().into()
}

fn body(what: RequestKind) -> CallBody {
    let of = |Claim { number, token }| {
        Some(JobClaim {
            number,
            token,
            ..JobClaim::default()
        })
    };
    let mut finish = QueueFinish::default();
    match what {
        RequestKind::SetUp => return command(set_up()),
        RequestKind::Put => {
            let job = NewJob {
                queue: QUEUE.to_owned(),
                ..NewJob::default()
            };
            return command(Command::Put(QueuePut { jobs: vec![job; 2] }));
        }
        RequestKind::Take => {
            return command(Command::Take(QueueTake {
                queue: QUEUE.to_owned(),
                max: 2,
                wait_ms: Some(150),
                timeout_ms: CLAIM_MS,
                ..QueueTake::default()
            }));
        }
        RequestKind::Cancel(claim) => {
            let numbers = vec![claim.number];
            return command(Command::Delete(QueueDelete {
                numbers,
                claimed: true,
                dead_only: false,
                found_at: 0,
            }));
        }
        RequestKind::Show(claim, _) => return read(Query::Numbers(vec![claim.number])),
        RequestKind::Ack(claim) => finish.results.push(JobResult {
            claim: of(claim),
            result: result(claim),
            dropped: false,
        }),
        RequestKind::Snooze(claim, delay_ms) => finish.snoozes.push(JobSnooze {
            claim: of(claim),
            delay_ms,
            ..JobSnooze::default()
        }),
        RequestKind::Extend(claim) => finish.extensions.push(JobExtension {
            claim: of(claim),
            timeout_ms: CLAIM_MS,
        }),
    }
    command(Command::Finish(finish))
}

fn set_up() -> Command {
    let policy = QueuePolicy {
        jitter_percent: Some(50),
        attempt_timeout_ms: Some(ATTEMPT_TIMEOUT_MS),
        result_kept_ms: Some(1_000),
        concurrency_max: Some(CONCURRENCY_MAX),
        rate_max: Some(RATE_MAX),
        burst_max: Some(BURST_MAX),
        ..QueuePolicy::default()
    };
    Command::Configure(QueueConfigure {
        queue: QUEUE.to_owned(),
        settings: Some(Queue {
            attempts_max: Some(3),
            backoff_ms: Some(100),
            jobs_max: Some(6),
            dead_ms_max: Some(500),
            policy: Some(policy),
            ..Queue::default()
        }),
    })
}

/// A queue command without a session.
pub(crate) fn command(command: Command) -> CallBody {
    CallBody::Command(coordinator::command(QueueCommand {
        command: Some(command),
        ..QueueCommand::default()
    }))
}

pub(crate) fn read(query: Query) -> CallBody {
    CallBody::Read(Read::Machine(coordinator::Query::Queue(query)))
}

/// Returns the revision and body of a successful response. The client then idles in any case.
pub(crate) fn handle_response<C>(
    pace: &mut Pace<C>,
    reply: Reply,
    idle_us: u64,
    context: &mut SimContext,
) -> Option<(u64, AnswerBody<coordinator::Coordinator>)> {
    let is_served = has_no_space(&reply);
    let response = match outcome(reply) {
        (Outcome::Answered(response), _) => Some((response.revision, response.body)),
        (Outcome::NotApplied | Outcome::Unknown, hint) if !is_served => {
            pace.failed(hint, context);
            return None;
        }
        _ => None,
    };
    pace.link.served(context);
    pace.idle(idle_us, context);
    response
}

impl Paced for LimitedClient {
    type Call = (RequestKind, u64);

    fn pace(&mut self) -> &mut Pace<Self::Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let what = self.next.take().unwrap_or_else(|| self.choose(context));
        self.pace
            .call(body(what), CallInfo::Other, (what, context.now_us), context);
    }

    fn ended(&mut self, call: Self::Call, _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(10_000, 120_000);
        match (
            call.0,
            handle_response(&mut self.pace, reply, idle_us, context),
        ) {
            (_, Some((revision, AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply)))))) => {
                self.done(call, reply, revision, context);
            }
            (
                RequestKind::Show(claim, is_acked),
                Some((
                    _,
                    AnswerBody::Query(coordinator::QueryResult::Queue(QueryResult::Jobs {
                        jobs,
                        ..
                    })),
                )),
            ) => {
                jobs.iter()
                    .for_each(|job| shown(claim, is_acked, job, context));
            }
            _ => {}
        }
    }
}
