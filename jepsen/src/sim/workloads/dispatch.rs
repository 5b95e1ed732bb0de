//! The dispatch workload: workers of a fair queue wait for jobs, and extend their claims as a stream
//! does. A worker whose call ends without a response also plays the member's part, and reports
//! that, which parks the wait. It retries later. Jobs also expire and are cancelled. The replay
//! checks the effects.
//!
//! The same workers serve the queues of [`tenants`].

use conclave_core::{ids::SessionId, replica::AnswerBody};
use conclave_primitives::{
    coordinator,
    queue::{Reply as QueueReply, Taken},
};
use conclave_proto::internal::{
    JobClaim, JobExtension, JobNack, JobSnooze, NewJob, Queue, QueueCommand, QueueConfigure,
    QueueDelete, QueueFinish, QueueOrdering, QueuePark, QueuePut, QueueTake, Request,
    queue_command::Command,
};

use crate::{
    checkers::queue_facts::{CLAIM_MS, Report},
    rng::Rng,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        tally::Operation,
        workloads::{
            limited::{command, handle_response},
            pace::{Pace, Paced},
            queue_lists::QueueList,
            tenants,
        },
    },
};

pub(crate) const QUEUE: &str = "dispatch";
/// The session is renewed only by its takes and reports.
const TTL_MS: u64 = 4_000;
const WAIT_MS: u64 = 1_000;

/// The queues that a worker serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Serves {
    Dispatch,
    Tenants,
}

#[derive(Debug)]
pub(crate) struct DispatchClient {
    pace: Pace<RequestKind>,
    serves: Serves,
    queues: QueueList,
    /// How many of those it has set up.
    set_up: usize,
    session: Option<i64>,
    /// The ID of the current take.
    request: u64,
    /// The call whose end has yet to be reported.
    closed: Option<QueuePark>,
    claims: Vec<JobClaim>,
    /// The claims that it has let expire, and when it reports that it has stopped their jobs.
    abandoned: Vec<(JobClaim, u64)>,
    /// Its latest jobs, of which it cancels some.
    enqueued: Vec<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestKind {
    SetUp,
    Take(QueuePark),
    /// A take without a session, which does not wait.
    Try,
    /// With the operation that it counts as.
    Other(Operation),
}

impl DispatchClient {
    pub(crate) fn new(actor: usize, serves: Serves, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            serves,
            queues: QueueList::new(match serves {
                Serves::Dispatch => &[QUEUE],
                Serves::Tenants => &tenants::QUEUES,
            }),
            set_up: 0,
            session: None,
            request: 1,
            closed: None,
            claims: Vec::new(),
            abandoned: Vec::new(),
            enqueued: Vec::new(),
        }
    }

    /// A command other than a take, or `None` for a take.
    fn choose(&mut self, context: &mut SimContext) -> Option<(Operation, Command)> {
        // Phases with a backlog alternate with those in which workers wait.
        let puts = if context.now_us % 6_000_000 < 3_000_000 {
            6
        } else {
            1
        };
        if context.rng.below(12) < puts {
            let put = match self.serves {
                Serves::Dispatch => put(&mut context.rng),
                Serves::Tenants => tenants::put(&mut context.rng),
            };
            return Some((Operation::JobPut, put));
        }
        if self.enqueued.len() > 2 && context.rng.chance(200_000) {
            let delete = QueueDelete {
                numbers: Vec::from_iter(self.enqueued.drain(..self.enqueued.len() - 2).next_back()),
                ..QueueDelete::default()
            };
            return Some((Operation::JobCancelled, Command::Delete(delete)));
        }
        if self
            .abandoned
            .first()
            .is_some_and(|(_, at_us)| *at_us <= context.now_us)
        {
            let (claim, _) = self.abandoned.remove(0);
            return Some((Operation::JobFinished, report(claim, Report::Failed)));
        }
        let claim = *self.claims.first()?;
        if context.rng.chance(400_000) {
            return Some((Operation::JobExtended, report(claim, Report::Extended)));
        }
        self.claims.remove(0);
        let may_snooze = self.serves == Serves::Tenants;
        if may_snooze && context.rng.chance(60_000) {
            let snooze = Report::SnoozedGroup(context.rng.below(1_500));
            return Some((Operation::GroupSnoozed, report(claim, snooze)));
        }
        let outcome = match context.rng.below(10) {
            0 => {
                self.abandoned
                    .push((claim, context.now_us + 1_200 * CLAIM_MS));
                return None;
            }
            1 => Report::Failed,
            _ => Report::Done,
        };
        Some((Operation::JobFinished, report(claim, outcome)))
    }

    /// Takes jobs, usually with a session.
    fn take(&mut self, context: &mut SimContext) {
        let may_try = self.serves == Serves::Tenants && !self.queues.has_take();
        if may_try && context.rng.chance(250_000) {
            let take = self.queues.name_in(take("", 0, 4), &mut context.rng);
            let body = command(Command::Take(take));
            return self
                .pace
                .call(body, CallInfo::Other, RequestKind::Try, context);
        }
        let opening = RequestKind::Other(Operation::SessionOpened);
        match self.session {
            Some(session) => self.wait(session, context),
            None => self.pace.open_session(TTL_MS, opening, context),
        }
    }

    /// Starts the current take, or retries it. The call often ends before the wait does.
    fn wait(&mut self, session_id: i64, context: &mut SimContext) {
        let call = QueuePark {
            session_id,
            request: self.request,
            tag: self.pace.fresh_value() | 1 << 63,
        };
        let take = QueueTake {
            tag: call.tag,
            ..take("", WAIT_MS, context.rng.between(1, 2) as u32)
        };
        let take = self.queues.name_in(take, &mut context.rng);
        let body = coordinator::command(QueueCommand {
            session_id,
            request: Some(Request {
                number: self.request,
                acknowledged: self.request - 1,
                ..Request::default()
            }),
            command: Some(Command::Take(take)),
        });
        let body = CallBody::CommandOf(SessionId(session_id), body);
        let (timeout_us, kind) = (
            context.rng.between(50_000, 600_000),
            RequestKind::Take(call),
        );
        self.pace
            .call_for(timeout_us, body, CallInfo::Other, kind, context);
    }

    fn took(&mut self, call: QueuePark, reply: &Reply, context: &mut SimContext) {
        if !matches!(reply, Reply::Answer(_)) {
            self.closed = Some(call);
            return;
        }
        self.request += 1;
        if taken_in(reply).is_none() {
            (self.session, self.request) = (None, 1);
        }
        self.keep_claims(reply, context);
    }

    /// Ends the current take.
    fn keep_claims(&mut self, reply: &Reply, context: &mut SimContext) {
        let taken = taken_in(reply).unwrap_or_default();
        self.claims.extend(taken.iter().map(claim_of));
        self.queues.took(taken, context);
    }
}

fn taken_in(reply: &Reply) -> Option<&[Taken]> {
    let Reply::Answer(response) = reply else {
        return None;
    };
    match &response.body {
        AnswerBody::Machine(Ok(coordinator::Reply::Queue(QueueReply::Taken(taken)))) => Some(taken),
        _ => None,
    }
}

fn put(rng: &mut Rng) -> Command {
    let group = rng.below(6).min(4);
    let job = NewJob {
        queue: QUEUE.to_owned(),
        group: group.to_string(),
        // These die as soon as they have lost two workers.
        attempts_max: if group < 3 { 2 } else { 0 },
        ..NewJob::default()
    };
    Command::Put(QueuePut { jobs: vec![job] })
}

/// A take whose claims time out.
pub(crate) fn take(queue: &str, wait_ms: u64, max: u32) -> QueueTake {
    QueueTake {
        queue: queue.to_owned(),
        max,
        wait_ms: Some(wait_ms),
        timeout_ms: CLAIM_MS,
        ..QueueTake::default()
    }
}

pub(crate) fn claim_of(job: &Taken) -> JobClaim {
    JobClaim {
        number: job.number,
        token: job.token,
        ..JobClaim::default()
    }
}

pub(crate) fn report(claim: JobClaim, report: Report) -> Command {
    let mut finish = QueueFinish::default();
    match report {
        Report::Done => finish.acks.push(claim),
        Report::Failed => finish.nacks.push(JobNack {
            claim: Some(claim),
            ..JobNack::default()
        }),
        Report::Extended => finish.extensions.push(JobExtension {
            claim: Some(claim),
            timeout_ms: CLAIM_MS,
        }),
        Report::SnoozedGroup(delay_ms) => finish.snoozes.push(JobSnooze {
            claim: Some(claim),
            delay_ms,
            group: true,
            ..JobSnooze::default()
        }),
    }
    Command::Finish(finish)
}

fn set_up(context: &mut SimContext) -> Command {
    let ordering = QueueOrdering {
        fair: Some(true),
        group_concurrency: Some(context.rng.between(1, 2) as u32),
        ..QueueOrdering::default()
    };
    Command::Configure(QueueConfigure {
        queue: QUEUE.to_owned(),
        settings: Some(Queue {
            attempts_max: Some(1_000),
            backoff_ms: Some(10),
            jobs_max: Some(12),
            waiting_ms_max: Some(1_500),
            dead_ms_max: Some(100),
            ordering: Some(ordering),
            ..Queue::default()
        }),
    })
}

impl Paced for DispatchClient {
    type Call = RequestKind;

    fn pace(&mut self) -> &mut Pace<RequestKind> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let (kind, chosen, about) = if self.set_up < self.queues.all().len() {
            let set_up = match self.serves {
                Serves::Dispatch => set_up(context),
                Serves::Tenants => tenants::set_up(self.set_up, &mut context.rng),
            };
            (RequestKind::SetUp, set_up, CallInfo::Other)
        } else if let Some(call) = self.closed.take() {
            let kind = RequestKind::Other(Operation::WaitParked);
            (kind, Command::Park(call), CallInfo::Meddling)
        } else if let Some((operation, chosen)) = self.choose(context) {
            (RequestKind::Other(operation), chosen, CallInfo::Other)
        } else {
            return self.take(context);
        };
        // Only a report in the claim's session says that its worker has stopped.
        let body = match (chosen, self.session) {
            (chosen @ Command::Finish(_), Some(session_id)) => {
                let body = coordinator::command(QueueCommand {
                    session_id,
                    request: None,
                    command: Some(chosen),
                });
                CallBody::CommandOf(SessionId(session_id), body)
            }
            (chosen, _) => command(chosen),
        };
        self.pace.call(body, about, kind, context);
    }

    fn ended(&mut self, kind: RequestKind, _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = match kind {
            RequestKind::Other(Operation::WaitParked) => context.rng.between(10_000, 400_000),
            _ => context.rng.between(5_000, 60_000),
        };
        match kind {
            RequestKind::Take(call) => self.took(call, &reply, context),
            RequestKind::Try => self.keep_claims(&reply, context),
            _ => {}
        }
        match (
            kind,
            handle_response(&mut self.pace, reply, idle_us, context),
        ) {
            (_, Some((_, AnswerBody::SessionOpened { session, .. }))) => {
                self.session = Some(session.0);
            }
            (RequestKind::SetUp, Some(_)) => self.set_up += 1,
            (RequestKind::Other(operation), Some((_, body))) => {
                if let AnswerBody::Machine(Ok(coordinator::Reply::Queue(QueueReply::Numbers(put)))) =
                    body
                    && operation == Operation::JobPut
                {
                    self.enqueued.extend(put.all);
                }
                context.did(operation);
            }
            _ => {}
        }
    }
}
