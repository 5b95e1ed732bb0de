//! The job queue workload. A client enqueues, claims and finishes jobs. It retries each request
//! until it gets a response or its session ends.

use conclave_client::requests::{Outcome, Requests};
use conclave_core::{ids::SessionId, replica::AnswerBody, requests::NotRun};
use conclave_primitives::{
    coordinator,
    queue::{Rejection, Reply as QueueReply, Taken},
};
use conclave_proto::internal::{
    JobClaim, JobNack, NewJob, Queue, QueueCommand, QueueConfigure, QueueFinish, QueuePut,
    QueueTake, Request, queue_command::Command,
};

use crate::{
    checkers::jobs::{ATTEMPTS_MAX, Claim, Jobs, Spec},
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{FinalRejection, NO_SPACE_BACKOFF_US, Pending, has_no_space, outcome},
        node::wall_ms,
        tally::Operation,
        workloads::pace::{Pace, Paced},
    },
};

/// Long enough for a session that is renewed only by its calls.
const TTL_MS: u64 = 8_000;
/// How long a job waits after its first failure.
const BACKOFF_MS: u64 = 100;
/// Finishing a job in the first queue may enqueue one in the second.
pub(crate) const QUEUES: [&str; 2] = ["in", "out"];

#[derive(Debug)]
pub(crate) struct JobClient {
    pace: Pace<()>,
    session: Option<(i64, Requests)>,
    /// The number of queues configured so far.
    set_up: usize,
    claims: Vec<Claimed>,
    pending_request: Option<PendingRequest>,
}

#[derive(Clone, Copy, Debug)]
struct Claimed {
    claim: Claim,
    queue: usize,
    attempt: u32,
    /// Whether the claim has a timeout.
    ends: bool,
}

/// A request with an ID and no response yet.
#[derive(Clone, Debug)]
struct PendingRequest {
    number: u64,
    /// The time of the first attempt.
    called_us: u64,
    what: RequestKind,
}

#[derive(Clone, Debug)]
enum RequestKind {
    SetUp,
    /// Bodies and settings of new jobs.
    Put(Vec<(u64, Spec)>),
    Take {
        queue: usize,
        max: u32,
        wait_ms: u64,
        timeout_ms: u64,
    },
    Finish {
        claimed: Claimed,
        end: End,
    },
}

#[derive(Clone, Copy, Debug)]
enum End {
    /// With an optional follow-up job.
    Acked(Option<(u64, Spec)>),
    Failed {
        delay_ms: Option<u64>,
    },
    Released,
}

impl JobClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: None,
            set_up: 0,
            claims: Vec::new(),
            pending_request: None,
        }
    }

    fn choose(&mut self, context: &mut SimContext) -> RequestKind {
        if self.set_up < QUEUES.len() {
            return RequestKind::SetUp;
        }
        if !self.claims.is_empty() && context.rng.chance(700_000) {
            let claimed = self.claims[context.rng.index(self.claims.len())];
            let end = match context.rng.below(10) {
                0 => End::Released,
                1 => End::Failed { delay_ms: None },
                2 => End::Failed {
                    delay_ms: Some(context.rng.between(0, 500)),
                },
                _ if claimed.queue == 0 && context.rng.chance(500_000) => {
                    let body = self.pace.fresh_value();
                    let spec = Spec {
                        queue: 1,
                        ..Spec::default()
                    };
                    let jobs = &mut context.checks.jobs;
                    jobs.begins(context.now_us, body, spec, Some(claimed.claim));
                    End::Acked(Some((body, spec)))
                }
                _ => End::Acked(None),
            };
            if matches!(end, End::Acked(_)) {
                context.checks.jobs.begins_to_ack(claimed.claim);
            }
            return RequestKind::Finish { claimed, end };
        }
        if context.rng.chance(450_000) {
            let count = context.rng.between(1, 3);
            let jobs = (0..count).map(|_| self.job(context));
            return RequestKind::Put(jobs.collect());
        }
        RequestKind::Take {
            queue: context.rng.index(QUEUES.len()),
            max: context.rng.between(1, 3) as u32,
            wait_ms: context.rng.between(0, 1_000),
            timeout_ms: if context.rng.chance(300_000) {
                context.rng.between(1, 2_000)
            } else {
                0
            },
        }
    }

    fn job(&mut self, context: &mut SimContext) -> (u64, Spec) {
        let body = self.pace.fresh_value();
        let rng = &mut context.rng;
        let mut spec = Spec {
            priority: rng.below(3) as i32,
            ..Spec::default()
        };
        match rng.below(7) {
            0 => spec.delay_ms = rng.between(1, 2_000),
            1 => spec.group = rng.between(1, 3),
            2 => spec.key = rng.between(1, 3),
            3 => spec.due_us = context.now_us + rng.between(0, 20_000_000),
            _ => {}
        }
        context.checks.jobs.begins(context.now_us, body, spec, None);
        (body, spec)
    }

    /// Retries the pending request, or starts a new one.
    fn send_request(&mut self, context: &mut SimContext) {
        if self.pending_request.is_none() {
            let what = self.choose(context);
            let Some((_, requests)) = &mut self.session else {
                return;
            };
            self.pending_request = Some(PendingRequest {
                number: requests.begin(),
                called_us: context.now_us,
                what,
            });
        }
        let (Some((session, requests)), Some(pending)) = (&self.session, &self.pending_request)
        else {
            return;
        };
        let number = requests.number(pending.number);
        let body = coordinator::command(QueueCommand {
            session_id: *session,
            request: Some(Request {
                attachment: number.attachment,
                number: number.request,
                acknowledged: number.acknowledged,
                unfinished: number.unfinished,
            }),
            command: Some(command(&pending.what, self.set_up)),
        });
        let session = SessionId(*session);
        if context.rng.chance(100_000) {
            self.pace
                .link
                .send_copy(body.clone(), CallInfo::Other, context);
        }
        let body = CallBody::CommandOf(session, body);
        self.pace.call(body, CallInfo::Other, (), context);
    }

    /// The request was applied.
    fn done(&mut self, reply: QueueReply, revision: u64, context: &mut SimContext) {
        let Some(pending) = self.end_request() else {
            return;
        };
        let jobs = &mut context.checks.jobs;
        let verdict = match (pending.what, reply) {
            (RequestKind::SetUp, _) => {
                self.set_up += 1;
                Ok(())
            }
            (RequestKind::Put(put), QueueReply::Numbers(numbers)) => {
                context.tally.operation(Operation::JobPut);
                let mut put = put.iter().zip(numbers.all);
                put.try_for_each(|((body, _), number)| jobs.put(*body, number, revision))
            }
            (
                RequestKind::Take {
                    queue, timeout_ms, ..
                },
                QueueReply::Taken(taken),
            ) => {
                context.tally.operation(if taken.is_empty() {
                    Operation::NoJob
                } else {
                    Operation::JobTaken
                });
                let taken = taken.iter().map(|taken| claimed(taken, queue, timeout_ms));
                let taken: Vec<_> = taken.collect();
                self.claims
                    .extend(taken.iter().map(|(claimed, _)| *claimed));
                let now_us = context.now_us;
                taken.iter().try_for_each(|(claimed, reported)| {
                    jobs.taken(now_us, claimed.claim, *reported)
                })
            }
            (RequestKind::Finish { claimed, end }, reply) => {
                self.forget(claimed.claim);
                match reply {
                    QueueReply::Finished(stale) if !stale.is_empty() => {
                        context.tally.operation(Operation::StaleClaim);
                        not_acked(jobs, claimed, end);
                        if claimed.ends {
                            Ok(())
                        } else {
                            Jobs::stale(claimed.claim)
                        }
                    }
                    reply => {
                        context.tally.operation(Operation::JobFinished);
                        finished(jobs, claimed, end, &reply, (pending.called_us, revision))
                    }
                }
            }
            (what, reply) => unreachable!("unexpected response to {what:?}: {reply:?}"),
        };
        context.checks.note(verdict);
    }

    /// The request was rejected without effect.
    fn rejected(&mut self, is_stale: bool, context: &mut SimContext) {
        let Some(pending) = self.end_request() else {
            return;
        };
        let jobs = &mut context.checks.jobs;
        match pending.what {
            RequestKind::Put(put) => put.iter().for_each(|(body, _)| jobs.rejected(*body)),
            RequestKind::Finish { claimed, end } => {
                not_acked(jobs, claimed, end);
                if is_stale {
                    self.forget(claimed.claim);
                    context.did(Operation::StaleClaim);
                    if !claimed.ends {
                        context.checks.note(Jobs::stale(claimed.claim));
                    }
                }
            }
            RequestKind::SetUp | RequestKind::Take { .. } => {}
        }
    }

    fn end_request(&mut self) -> Option<PendingRequest> {
        let pending = self.pending_request.take()?;
        if let Some((_, requests)) = &mut self.session {
            requests.end(pending.number);
        }
        Some(pending)
    }

    fn forget(&mut self, claim: Claim) {
        self.claims.retain(|other| other.claim != claim);
    }

    /// The session and its claims have ended. The outcome of the last request stays unknown.
    fn lost(&mut self) {
        self.pending_request = None;
        self.session = None;
        self.claims.clear();
    }
}

fn command(what: &RequestKind, set_up: usize) -> Command {
    match what {
        RequestKind::SetUp => Command::Configure(QueueConfigure {
            queue: QUEUES[set_up].to_owned(),
            settings: Some(Queue {
                attempts_max: Some(ATTEMPTS_MAX),
                backoff_ms: Some(BACKOFF_MS),
                ..Queue::default()
            }),
        }),
        RequestKind::Put(jobs) => Command::Put(QueuePut {
            jobs: jobs.iter().map(new_job).collect(),
        }),
        RequestKind::Take {
            queue,
            max,
            wait_ms,
            timeout_ms,
        } => Command::Take(QueueTake {
            queue: QUEUES[*queue].to_owned(),
            max: *max,
            wait_ms: Some(*wait_ms),
            timeout_ms: *timeout_ms,
            ..QueueTake::default()
        }),
        RequestKind::Finish { claimed, end } => {
            let claim = JobClaim {
                number: claimed.claim.number,
                token: claimed.claim.token,
                ..JobClaim::default()
            };
            let mut finish = QueueFinish::default();
            match end {
                End::Acked(next) => {
                    finish.acks.push(claim);
                    finish.jobs = next.iter().map(new_job).collect();
                }
                End::Failed { delay_ms } => finish.nacks.push(JobNack {
                    claim: Some(claim),
                    error: "broken".to_owned(),
                    delay_ms: *delay_ms,
                    dead: false,
                }),
                End::Released => finish.releases.push(claim),
            }
            Command::Finish(finish)
        }
    }
}

fn new_job((body, spec): &(u64, Spec)) -> NewJob {
    let name = |number: u64| match number {
        0 => String::new(),
        number => number.to_string(),
    };
    NewJob {
        queue: QUEUES[spec.queue].to_owned(),
        body: body.to_be_bytes().to_vec().into(),
        priority: spec.priority,
        delay_ms: spec.delay_ms,
        due_ms: match spec.due_us {
            0 => 0,
            due_us => wall_ms(due_us),
        },
        group: name(spec.group),
        key: name(spec.key),
        ..NewJob::default()
    }
}

/// The number in the body of a job.
pub(crate) fn body(bytes: &[u8]) -> u64 {
    let bytes = bytes.try_into().expect("only this workload enqueues jobs");
    u64::from_be_bytes(bytes)
}

/// A claimed job, with its attempt and body if the response includes them.
fn claimed(taken: &Taken, queue: usize, timeout_ms: u64) -> (Claimed, Option<(u32, u64)>) {
    let claimed = Claimed {
        claim: Claim {
            number: taken.number,
            token: taken.token,
        },
        queue,
        attempt: taken.attempt,
        ends: timeout_ms != 0,
    };
    let reported = taken.job.as_ref();
    (
        claimed,
        reported.map(|job| (taken.attempt, body(&job.body))),
    )
}

/// The ack was not applied, so its follow-up job was not enqueued.
fn not_acked(jobs: &mut Jobs, claimed: Claimed, end: End) {
    if let End::Acked(next) = end {
        jobs.not_acked(claimed.claim);
        if let Some((body, _)) = next {
            jobs.rejected(body);
        }
    }
}

fn finished(
    jobs: &mut Jobs,
    claimed: Claimed,
    end: End,
    reply: &QueueReply,
    (called_us, revision): (u64, u64),
) -> crate::checkers::Verdict {
    match end {
        End::Acked(next) => {
            jobs.acked(claimed.claim)?;
            if let (Some((body, _)), QueueReply::Numbers(numbers)) = (next, reply) {
                jobs.put(body, numbers.all[0], revision)?;
            }
        }
        End::Failed { delay_ms } => {
            // The response to a retry omits the attempt; then the shortest backoff is assumed.
            let doubled = BACKOFF_MS << claimed.attempt.saturating_sub(1);
            let delay_ms = delay_ms.unwrap_or(doubled);
            jobs.failed(claimed.claim, called_us, delay_ms);
        }
        End::Released => {}
    }
    Ok(())
}

impl Paced for JobClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        match self.session {
            None => self.pace.open_session(TTL_MS, (), context),
            Some(_) => self.send_request(context),
        }
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        if has_no_space(&reply) {
            // The server stores this rejection as the request's response.
            self.rejected(false, context);
            context.did(Operation::NoSpace);
            self.pace.link.served(context);
            return self.pace.idle(NO_SPACE_BACKOFF_US, context);
        }
        match outcome(reply) {
            (Outcome::Answered(response), _) => match response.body {
                AnswerBody::SessionOpened { session, .. } => {
                    self.session = Some((session.0, Requests::default()));
                }
                AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))) => {
                    self.done(reply, response.revision, context);
                }
                other => unreachable!("unexpected response: {other:?}"),
            },
            (Outcome::Refused(FinalRejection::Rejected(coordinator::Rejection::Queue(why))), _) => {
                match why {
                    Rejection::StaleClaims(_) => self.rejected(true, context),
                    Rejection::Full(..) => self.rejected(false, context),
                    _ => self.lost(),
                }
            }
            (Outcome::Refused(FinalRejection::NotRun(NotRun::UpgradeUnfinished)), _) => {
                context.did(Operation::NotUpgraded);
            }
            (Outcome::Refused(_), _) => self.lost(),
            (Outcome::NotApplied, hint) => return self.pace.failed(hint, context),
            (Outcome::Unknown, hint) => return self.pace.failed(hint, context),
        }
        self.pace.link.served(context);
        let idle_us = context.rng.skewed(30_000);
        self.pace.idle(idle_us, context);
    }
}
