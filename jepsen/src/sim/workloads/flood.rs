//! One client fills a small quota, in one of several ways. Another uses a small queue, which must
//! always accept its job.

use conclave_core::replica::AnswerBody;
use conclave_primitives::{
    coordinator::{self, Rejection},
    queue::{self, Reply as QueueReply},
};
use conclave_proto::internal::{
    CounterAdd, CounterCommand, JobClaim, JobNack, NewJob, QueueFinish, QueuePurge, QueuePut,
    SequenceCommand, SequenceNext, counter_command, queue_command::Command, sequence_command,
};

use crate::{
    checkers::isolation,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{Pending, has_no_space},
        tally::Operation,
        workloads::{
            dispatch::{claim_of, take},
            limited::{command, handle_response},
            pace::{Pace, Paced},
            saturation,
        },
    },
};

pub(crate) const QUOTA_BYTES: u64 = 2 << 20;
const QUEUE: &str = "flood-first";
const NEXT_STAGE: &str = "flood-next";
const SMALL_QUEUE: &str = "beside-flood";

const STYLES: [Style; 5] = [
    Style::Failing,
    Style::Stuck,
    Style::Draining,
    Style::Sequence,
    Style::Counters,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    /// Small jobs fill the queue, and then each fails with a long error.
    Failing,
    /// Jobs move on to a stage without workers.
    Stuck,
    /// Jobs fill the queue, and then leave it through a stage with workers.
    Draining,
    Sequence,
    Counters,
}

#[derive(Debug)]
pub(crate) struct FloodClient {
    pace: Pace<bool>,
    style: Style,
    /// `None` while it enqueues.
    takes_from: Option<&'static str>,
    claims: Vec<JobClaim>,
}

impl FloodClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            style: STYLES[context.rng.index(STYLES.len())],
            takes_from: None,
            claims: Vec::new(),
        }
    }

    /// The next call, and whether it must find space.
    fn choose(&mut self, context: &mut SimContext) -> (CallBody, bool) {
        let count = context.rng.between(1, 30) as usize;
        let claims = std::mem::take(&mut self.claims);
        let must_work = self.style == Style::Draining && !claims.is_empty();
        let command = command(match (self.style, self.takes_from) {
            (Style::Sequence, _) => return (next_in_sequence(), false),
            (Style::Counters, _) => return (new_counter(self.pace.fresh_value()), false),
            (_, Some(queue)) if claims.is_empty() => Command::Take(take(queue, 0, count as u32)),
            (_, None) if claims.is_empty() => Command::Put(QueuePut {
                jobs: jobs(QUEUE, count),
            }),
            (Style::Failing, _) => Command::Finish(QueueFinish {
                nacks: claims.into_iter().map(nack).collect(),
                ..QueueFinish::default()
            }),
            (_, from) => Command::Finish(QueueFinish {
                jobs: jobs(
                    NEXT_STAGE,
                    if from == Some(QUEUE) { claims.len() } else { 0 },
                ),
                acks: claims,
                ..QueueFinish::default()
            }),
        });
        (command, must_work)
    }

    /// The queue to take from next, now that the last one has yielded no claims.
    fn next_source(
        &self,
        was_rejected: bool,
        was_empty: bool,
        context: &mut SimContext,
    ) -> Option<&'static str> {
        match (self.style, self.takes_from) {
            (Style::Stuck, _) => context.rng.chance(600_000).then_some(QUEUE),
            (_, None) => was_rejected.then_some(QUEUE),
            (Style::Draining, Some(QUEUE)) if was_empty => None,
            (Style::Draining, Some(NEXT_STAGE)) if was_empty => Some(QUEUE),
            (Style::Draining, _) => Some(NEXT_STAGE),
            (_, same) => same,
        }
    }
}

fn jobs(queue: &str, count: usize) -> Vec<NewJob> {
    let job = NewJob {
        queue: queue.to_owned(),
        ..NewJob::default()
    };
    vec![job; count]
}

pub(super) fn nack(claim: JobClaim) -> JobNack {
    JobNack {
        claim: Some(claim),
        error: "e".repeat(1_000),
        delay_ms: Some(600_000),
        ..JobNack::default()
    }
}

fn next_in_sequence() -> CallBody {
    CallBody::Command(coordinator::command(SequenceCommand {
        name: "flood".to_owned(),
        command: Some(sequence_command::Command::Next(SequenceNext {
            value: vec![0; 8 << 10].into(),
            ..SequenceNext::default()
        })),
        ..SequenceCommand::default()
    }))
}

fn new_counter(number: u64) -> CallBody {
    CallBody::Command(coordinator::command(CounterCommand {
        name: format!("{number:01000}"),
        command: Some(counter_command::Command::Add(CounterAdd::default())),
        ..CounterCommand::default()
    }))
}

pub(super) fn is_full(reply: &Reply) -> bool {
    matches!(reply, Reply::Answer(response) if matches!(
        response.body,
        AnswerBody::Machine(Err(Rejection::Queue(queue::Rejection::Full(..))))
    ))
}

impl Paced for FloodClient {
    type Call = bool;

    fn pace(&mut self) -> &mut Pace<bool> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let (body, must_work) = self.choose(context);
        self.pace.call(body, CallInfo::Other, must_work, context);
    }

    fn ended(&mut self, must_work: bool, _: Pending, reply: Reply, context: &mut SimContext) {
        let is_rejected = is_full(&reply) || has_no_space(&reply);
        if is_rejected {
            context.did(Operation::SpaceShort);
        }
        if is_rejected && must_work {
            context
                .checks
                .note(isolation::lacks_space("a stage that drains"));
        }
        let idle_us = context
            .rng
            .below(if is_rejected { 200_000 } else { 20_000 });
        let mut is_empty = false;
        if let Some((
            _,
            AnswerBody::Machine(Ok(coordinator::Reply::Queue(QueueReply::Taken(it)))),
        )) = handle_response(&mut self.pace, reply, idle_us, context)
        {
            is_empty = it.is_empty();
            self.claims.extend(it.iter().map(claim_of));
        }
        if self.claims.is_empty() {
            self.takes_from = self.next_source(is_rejected, is_empty, context);
        }
    }
}

/// Enqueues a job and purges it, in turn.
#[derive(Debug)]
pub(crate) struct SmallQueueClient {
    pace: Pace<()>,
    puts: bool,
}

impl SmallQueueClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            puts: false,
        }
    }
}

impl Paced for SmallQueueClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        self.puts = !self.puts;
        let body = if self.puts {
            saturation::put(SMALL_QUEUE, 3_000)
        } else {
            command(Command::Purge(QueuePurge {
                queue: SMALL_QUEUE.to_owned(),
                ..QueuePurge::default()
            }))
        };
        self.pace.call(body, CallInfo::Other, (), context);
    }

    /// The NOSPACE alarm, which would stop keys, rejects its puts too.
    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        if is_full(&reply) {
            context.checks.note(isolation::lacks_space("a small queue"));
        } else if has_no_space(&reply) {
            context.checks.note(isolation::lacks_space("keys"));
        }
        handle_response(&mut self.pace, reply, 100_000, context);
    }
}
