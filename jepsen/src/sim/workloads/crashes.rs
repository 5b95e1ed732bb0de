//! Workers that run several jobs at once, and die: one when a bad job ends, and all of them at a bad
//! release and at its rollback. The replay checks what that costs the healthy jobs. They serve one
//! queue, or several.

use std::ops::Range;

use conclave_core::{ids::SessionId, replica::AnswerBody};
use conclave_primitives::{coordinator, queue::Reply as QueueReply};
use conclave_proto::internal::{
    CloseSession, JobClaim, NewJob, Queue, QueueCommand, QueueConfigure, QueuePut, QueueTake,
    Request, command::Body, queue_command::Command,
};

use crate::{
    checkers::queue_facts::Report,
    rng::Rng,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        tally::Fault,
        workloads::{
            dispatch::{claim_of, report, take},
            limited::{command, handle_response},
            pace::{Pace, Paced},
            queue_lists::QueueList,
        },
    },
};

pub(crate) const ONE_QUEUE: &[&str] = &["crashes"];
pub(crate) const SEVERAL_QUEUES: &[&str] = &["crashes-a", "crashes-b", "crashes-c"];
/// The session is renewed only by its takes.
const TTL_MS: u64 = 1_500;
const WAIT_MS: u64 = 100;
/// The times of two releases and of one rollback.
const KILLS_US: [u64; 3] = [8_000_000, 20_000_000, 22_500_000];

/// Whether all processes that ran throughout this time were killed.
pub(crate) fn is_fleet_killed(during_us: Range<u64>) -> bool {
    KILLS_US.iter().any(|at_us| during_us.contains(at_us))
}

/// Bad jobs come alone, and three in a row.
fn is_bad(number: u64) -> bool {
    matches!(number % 150, 20 | 90..=92)
}

#[derive(Debug)]
pub(crate) struct CrashingWorker {
    pace: Pace<Call>,
    queues: QueueList,
    /// How many of those it has set up.
    set_up: usize,
    places: usize,
    process: Option<Process>,
}

#[derive(Debug)]
struct Process {
    session_id: i64,
    started_us: u64,
    /// The ID of the current take.
    request: u64,
    /// Its jobs, and when each ends.
    running: Vec<(JobClaim, u64)>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Call {
    SetUp,
    Take,
    Other,
}

impl CrashingWorker {
    pub(crate) fn new(
        actor: usize,
        queues: &'static [&'static str],
        context: &mut SimContext,
    ) -> Self {
        Self {
            pace: Pace::new(actor, context),
            queues: QueueList::new(queues),
            set_up: 0,
            places: context.rng.between(2, 16) as usize,
            process: None,
        }
    }

    /// The next call of the process; `None` if there is none, and a new one must start.
    fn choose(&mut self, context: &mut SimContext) -> Option<(Call, CallBody)> {
        let process = self.process.as_mut()?;
        let ended = process
            .running
            .iter()
            .position(|(_, end_us)| *end_us <= context.now_us);
        let ended = ended.map(|at| process.running.remove(at).0);
        if ended.is_some_and(|it| is_bad(it.number))
            || is_fleet_killed(process.started_us..context.now_us)
        {
            context.tally.fault(Fault::ClientDeath);
            let close = CloseSession {
                session_id: self.process.take()?.session_id,
                attachment: 0,
            };
            // Without the wait for the expiry, a bad job reaches its last run within the simulation.
            let close = (Call::Other, CallBody::Command(Body::CloseSession(close)));
            return context.rng.chance(700_000).then_some(close);
        }
        let free = self.places.saturating_sub(process.running.len());
        Some(match ended {
            Some(claim) => (Call::Other, command(report(claim, Report::Done))),
            None if free == 0 || context.rng.chance(300_000) => {
                (Call::Other, command(put(&self.queues, &mut context.rng)))
            }
            None => {
                let take = QueueTake {
                    timeout_ms: 0,
                    ..take("", WAIT_MS, free as u32)
                };
                let take = self.queues.name_in(take, &mut context.rng);
                (Call::Take, process.request(take))
            }
        })
    }

    /// A take without a response is retried.
    fn took(&mut self, reply: &Reply, context: &mut SimContext) {
        let (Reply::Answer(response), Some(process)) = (reply, &mut self.process) else {
            return;
        };
        let AnswerBody::Machine(Ok(coordinator::Reply::Queue(QueueReply::Taken(taken)))) =
            &response.body
        else {
            self.process = None;
            return;
        };
        process.request += 1;
        self.queues.took(taken, context);
        for job in taken {
            let end_us = context.now_us + context.rng.between(100_000, 700_000);
            process.running.push((claim_of(job), end_us));
        }
    }
}

impl Process {
    fn request(&self, take: QueueTake) -> CallBody {
        let body = coordinator::command(QueueCommand {
            session_id: self.session_id,
            request: Some(Request {
                number: self.request,
                acknowledged: self.request - 1,
                ..Request::default()
            }),
            command: Some(Command::Take(take)),
        });
        CallBody::CommandOf(SessionId(self.session_id), body)
    }
}

fn put(queues: &QueueList, rng: &mut Rng) -> Command {
    let jobs = (0..4).map(|_| NewJob {
        queue: queues.any(rng).to_owned(),
        group: ["a", "", "", "", "", "", "", ""][rng.index(8)].to_owned(),
        attempts_max: [1, 2, 2, 2, 3, 3, 12][rng.index(7)],
        ..NewJob::default()
    });
    Command::Put(QueuePut {
        jobs: jobs.collect(),
    })
}

/// The queues share a backlog of 40 jobs.
fn set_up(queue: &str, queues: usize) -> Command {
    Command::Configure(QueueConfigure {
        queue: queue.to_owned(),
        settings: Some(Queue {
            backoff_ms: Some(1),
            jobs_max: Some(40 / queues as u64),
            dead_ms_max: Some(100),
            ..Queue::default()
        }),
    })
}

impl Paced for CrashingWorker {
    type Call = Call;

    fn pace(&mut self) -> &mut Pace<Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let queues = self.queues.all();
        let next = match queues.get(self.set_up) {
            Some(queue) => Some((Call::SetUp, command(set_up(queue, queues.len())))),
            None => self.choose(context),
        };
        match next {
            Some((call, body)) => self.pace.call(body, CallInfo::Other, call, context),
            None => self.pace.open_session(TTL_MS, Call::Other, context),
        }
    }

    fn ended(&mut self, call: Call, pending: Pending, reply: Reply, context: &mut SimContext) {
        if let Call::Take = call {
            self.took(&reply, context);
        }
        let idle_us = context.rng.between(5_000, 40_000);
        match (
            call,
            handle_response(&mut self.pace, reply, idle_us, context),
        ) {
            (_, Some((_, AnswerBody::SessionOpened { session, .. }))) => {
                self.process = Some(Process {
                    session_id: session.0,
                    started_us: pending.sent_us,
                    request: 1,
                    running: Vec::new(),
                });
            }
            (Call::SetUp, Some(_)) => self.set_up += 1,
            _ => {}
        }
    }
}
