//! A worker that saves progress, also for claims that have ended, and ends its claims in every way.
//! It retries each request that has an ID until it gets a response.

use conclave_core::{ids::SessionId, replica::AnswerBody};
use conclave_primitives::{
    coordinator,
    queue::{Rejection, Reply as QueueReply, Taken},
};
use conclave_proto::internal::{
    CloseSession, JobClaim, JobNack, JobProgress, JobSnooze, QueueCommand, QueueFinish, QueueTake,
    Request, command::Body, queue_command::Command,
};

use super::{QUEUE, new_job};
use crate::{
    rng::Rng,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        tally::Operation,
        workloads::{
            dispatch::{claim_of, take},
            limited::{command, handle_response},
            pace::{Pace, Paced},
        },
    },
};

/// The session is renewed only by its requests.
const TTL_MS: u64 = 4_000;
/// The lengths of values, up to the limit. There are few, so that a value often has the length of
/// the one before it.
const VALUE_BYTES: [usize; 3] = [16, 300, 1_024];

#[derive(Debug)]
pub(crate) struct StatusWorker {
    pace: Pace<()>,
    session: Option<i64>,
    /// The last request ID, and that request until it has a response.
    request: u64,
    unanswered: Option<Body>,
    claims: Vec<JobClaim>,
    /// The last claim that it has ended or abandoned.
    former: Option<JobClaim>,
    /// Whether a job has shown that the cluster accepts progress.
    may_save: bool,
}

impl StatusWorker {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: None,
            request: 0,
            unanswered: None,
            claims: Vec::new(),
            former: None,
            may_save: false,
        }
    }

    fn next_call(&mut self, session_id: i64, context: &mut SimContext) -> CallBody {
        if self.unanswered.is_none() {
            let rng = &mut context.rng;
            if rng.chance(10_000) {
                self.session = None;
                return CallBody::Command(Body::CloseSession(CloseSession {
                    session_id,
                    attachment: 0,
                }));
            }
            if self.may_save && !self.claims.is_empty() && rng.chance(500_000) {
                return command(Command::Finish(self.progress(rng)));
            }
            let chosen = self.choose(rng);
            self.unanswered = Some(self.with_id(session_id, chosen));
        }
        let body = self.unanswered.clone().expect("it was just set");
        if context.rng.chance(150_000) {
            let link = &mut self.pace.link;
            link.send_copy(body.clone(), CallInfo::Other, context);
        }
        CallBody::CommandOf(SessionId(session_id), body)
    }

    fn with_id(&mut self, session_id: i64, command: Command) -> Body {
        self.request += 1;
        coordinator::command(QueueCommand {
            session_id,
            request: Some(Request {
                number: self.request,
                acknowledged: self.request - 1,
                ..Request::default()
            }),
            command: Some(command),
        })
    }

    fn choose(&mut self, rng: &mut Rng) -> Command {
        // An abandoned claim times out.
        if !self.claims.is_empty() && rng.chance(150_000) {
            self.former = self.claims.pop();
        }
        if self.claims.is_empty() || self.claims.len() < 3 && rng.chance(300_000) {
            return Command::Take(QueueTake {
                timeout_ms: 0,
                ..take(QUEUE, 0, 2)
            });
        }
        Command::Finish(self.report(rng))
    }

    /// A value for each of its claims, and sometimes for a former one.
    fn progress(&mut self, rng: &mut Rng) -> QueueFinish {
        let former = self.former.filter(|_| rng.chance(300_000));
        let mut finish = QueueFinish::default();
        for claim in self.claims.iter().copied().chain(former) {
            let width = VALUE_BYTES[rng.index(VALUE_BYTES.len())];
            finish.progress.push(JobProgress {
                claim: Some(claim),
                value: format!("{:<width$}", self.pace.fresh_value()),
            });
        }
        finish
    }

    /// Ends its oldest claim.
    fn report(&mut self, rng: &mut Rng) -> QueueFinish {
        let mut finish = QueueFinish::default();
        if self.may_save && rng.chance(600_000) {
            finish = self.progress(rng);
        }
        let claim = self.claims.remove(0);
        match rng.below(12) {
            0 => finish.releases.push(claim),
            1 | 2 => finish.nacks.push(JobNack {
                claim: Some(claim),
                error: "broken".to_owned(),
                delay_ms: None,
                dead: rng.chance(400_000),
            }),
            3..=6 => finish.snoozes.push(JobSnooze {
                claim: Some(claim),
                delay_ms: 50 * rng.below(4),
                is_undelivered: self.may_save && rng.chance(100_000),
                group: false,
            }),
            7 => {
                finish.acks.push(claim);
                finish.jobs.push(new_job(rng));
                // The response will not say which values were dropped, so none may outlast the ack.
                finish.progress.retain(|it| it.claim == Some(claim));
                finish.progress.extend(self.may_save.then(|| stale(claim)));
            }
            _ => finish.acks.push(claim),
        }
        self.former = Some(claim);
        finish
    }

    fn took(&mut self, taken: &[Taken], context: &mut SimContext) {
        self.claims.extend(taken.iter().map(claim_of));
        let jobs = taken.iter().filter_map(|it| it.job.as_ref());
        for progress in jobs.filter_map(|job| job.progress.as_ref()) {
            self.may_save = true;
            if !progress.is_empty() {
                context.did(Operation::JobResumed);
            }
        }
    }

    /// Forgets the request that has got this response, and the session if that has ended.
    fn answered(&mut self, body: &AnswerBody<coordinator::Coordinator>) {
        self.unanswered = None;
        let has_ended = matches!(
            body,
            AnswerBody::SessionEnded(_)
                | AnswerBody::Machine(Err(coordinator::Rejection::Queue(Rejection::SessionEnded(
                    _
                ))))
        );
        if has_ended {
            self.session = None;
        }
    }
}

/// A value for a claim of the same job that was never valid.
fn stale(claim: JobClaim) -> JobProgress {
    JobProgress {
        claim: Some(JobClaim { token: 1, ..claim }),
        value: "null".to_owned(),
    }
}

impl Paced for StatusWorker {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let Some(session_id) = self.session else {
            return self.pace.open_session(TTL_MS, (), context);
        };
        let body = self.next_call(session_id, context);
        self.pace.call(body, CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        if let Reply::Answer(response) = &reply {
            self.answered(&response.body);
        }
        let idle_us = context.rng.between(10_000, 100_000);
        match handle_response(&mut self.pace, reply, idle_us, context).map(|it| it.1) {
            Some(AnswerBody::SessionOpened { session, .. }) => {
                self.session = Some(session.0);
                self.request = 0;
            }
            Some(AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply)))) => match reply {
                QueueReply::Taken(taken) => self.took(&taken, context),
                QueueReply::Finished(claims) if claims.iter().any(|it| it.is_progress_dropped) => {
                    context.did(Operation::ProgressDropped);
                }
                _ => context.did(Operation::JobFinished),
            },
            _ => {}
        }
    }
}
