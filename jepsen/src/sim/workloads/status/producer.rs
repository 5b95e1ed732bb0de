//! Sets the queue up, enqueues its jobs, and changes them as an operator would.

use conclave_core::replica::AnswerBody;
use conclave_primitives::{coordinator, queue::Reply as QueueReply};
use conclave_proto::internal::{
    Queue, QueueConfigure, QueueDelete, QueuePolicy, QueuePut, QueueRedrive, QueueReschedule,
    queue_command::Command,
};

use super::{QUEUE, new_job};
use crate::{
    checkers::job_status::{ATTEMPT_TIMEOUT_MS, BACKOFF_MS, BACKOFF_MS_MAX},
    rng::Rng,
    sim::{
        context::{CallInfo, Reply, SimContext},
        link::Pending,
        workloads::{
            limited::{command, handle_response},
            pace::{Pace, Paced},
        },
    },
};

#[derive(Debug)]
pub(crate) struct StatusProducer {
    pace: Pace<()>,
    is_set_up: bool,
    /// The job that it has last enqueued or changed.
    latest: u64,
}

impl StatusProducer {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            is_set_up: false,
            latest: 0,
        }
    }

    fn choose(&self, rng: &mut Rng) -> Command {
        match rng.below(12) {
            0 => Command::Redrive(QueueRedrive {
                queue: QUEUE.to_owned(),
                ..QueueRedrive::default()
            }),
            1 => Command::Delete(QueueDelete {
                numbers: vec![self.latest],
                claimed: true,
                ..QueueDelete::default()
            }),
            2 | 3 => Command::Reschedule(QueueReschedule {
                numbers: vec![self.latest],
                claimed: rng.chance(500_000),
                clear_progress: rng.chance(500_000),
                ..QueueReschedule::default()
            }),
            _ => put(rng),
        }
    }
}

/// Some jobs replace an earlier one, and some of those retain their key when they are done.
fn put(rng: &mut Rng) -> Command {
    let mut job = new_job(rng);
    if rng.chance(400_000) {
        job.key = rng.below(3).to_string();
        job.key_kept_ms = 500 * rng.below(2);
        job.replace = true;
    }
    Command::Put(QueuePut { jobs: vec![job] })
}

fn set_up() -> Command {
    let policy = QueuePolicy {
        backoff_ms_max: Some(BACKOFF_MS_MAX),
        attempt_timeout_ms: Some(ATTEMPT_TIMEOUT_MS),
        result_kept_ms: Some(4_000),
        ..QueuePolicy::default()
    };
    Command::Configure(QueueConfigure {
        queue: QUEUE.to_owned(),
        settings: Some(Queue {
            attempts_max: Some(1_000),
            backoff_ms: Some(BACKOFF_MS),
            jobs_max: Some(12),
            policy: Some(policy),
            ..Queue::default()
        }),
    })
}

impl Paced for StatusProducer {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let body = if self.is_set_up {
            command(self.choose(&mut context.rng))
        } else {
            command(set_up())
        };
        self.pace.call(body, CallInfo::Meddling, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(20_000, 200_000);
        let response = handle_response(&mut self.pace, reply, idle_us, context);
        if let Some((_, AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply))))) = response {
            self.is_set_up = true;
            if let QueueReply::Numbers(numbers) = reply {
                self.latest = numbers.all.first().copied().unwrap_or(0);
            }
        }
    }
}
