//! Changes the group rates of the queues, and pauses, resumes and limits their groups.

use conclave_proto::internal::{
    GroupRate, Queue, QueueConfigure, QueueConfigureGroup, queue_command::Command,
};

use super::{GROUPS, QUEUES, any};
use crate::{
    rng::Rng,
    sim::{
        context::{CallInfo, Reply, SimContext},
        link::Pending,
        tally::Operation,
        workloads::{
            limited::{command, handle_response},
            pace::{Pace, Paced},
        },
    },
};

/// Starts, and their period in milliseconds. Some intervals are no whole number of nanoseconds.
const RATES: [(u32, u64); 6] = [
    (7, 1_000),
    (3, 1_000),
    (2, 1_000),
    (3, 2_000),
    (1, 1_000),
    (1, 60_000),
];

#[derive(Debug)]
pub(crate) struct GroupOperator {
    pace: Pace<()>,
}

impl GroupOperator {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
        }
    }
}

fn choose(rng: &mut Rng) -> Command {
    let queue = any(&QUEUES, rng);
    if rng.chance(200_000) {
        let settings = Queue {
            group_rate: Some(rate(200_000, rng)),
            ..Queue::default()
        };
        return Command::Configure(QueueConfigure {
            queue,
            settings: Some(settings),
        });
    }
    let mut change = QueueConfigureGroup {
        queue,
        group: any(&GROUPS, rng),
        ..QueueConfigureGroup::default()
    };
    if rng.chance(600_000) {
        let is_paused = rng.chance(400_000);
        change.paused = Some(is_paused);
        change.pause_ms = (is_paused && rng.chance(850_000)).then(|| 100 * rng.below(10));
    }
    // Most groups have no limits of their own, since those keep their records from being deleted.
    if rng.chance(400_000) {
        change.rate = Some(rate(700_000, rng));
    }
    if rng.chance(400_000) {
        change.concurrency = Some(rng.below(10).saturating_sub(6) as u32);
    }
    Command::ConfigureGroup(change)
}

/// A rate with all its fields. With this chance per million, it removes the limit.
fn rate(removals: u64, rng: &mut Rng) -> GroupRate {
    let (starts, period_ms) = RATES[rng.index(RATES.len())];
    GroupRate {
        rate_max: Some(if rng.chance(removals) { 0 } else { starts }),
        rate_period_ms: Some(period_ms),
        burst_max: Some(rng.between(1, 3) as u32),
    }
}

impl Paced for GroupOperator {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let body = command(choose(&mut context.rng));
        self.pace.call(body, CallInfo::Meddling, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(1_000, 300_000);
        if handle_response(&mut self.pace, reply, idle_us, context).is_some() {
            context.did(Operation::GroupLimited);
        }
    }
}
