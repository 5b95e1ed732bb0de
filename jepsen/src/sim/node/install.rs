//! Fetching and installing a checkpoint from another node.
//!
//! The sender streams chunks in order, and any failure breaks the stream. The receiver writes the
//! chunks as they arrive, syncs and verifies them, has its replica discard the old state, and
//! loads the new one. Once the log records the install, the checkpoint is renamed. A crash can occur between any two steps.

use bytes::Bytes;
use conclave_core::{
    checkpoint::{self, CheckpointStore as _, Slot},
    ids::Index,
    payloads::{Payload, PayloadId},
    replica::{Fetch, Input, Role},
    state::State,
};
use conclave_primitives::Coordinator;

use super::{Node, Running, index, packs};
use crate::sim::{
    context::{Event, SimContext},
    sickness::Files,
    tally::{Fault, Operation},
};

/// The probability of a crash during a fetch, and again before the rename, per million.
const CRASHES: u64 = 250_000;
/// The probability that a verified checkpoint cannot be loaded, per million.
const LOAD_FAILS: u64 = 100_000;
/// The probability that the leader resigns while it sends a checkpoint, per million.
const RESIGNS: u64 = 400_000;
/// The probability that sending a checkpoint takes the maximum time, per million.
const LONG: u64 = 500_000;
/// The maximum time to send a checkpoint, per byte of retained log; clients write less in that
/// time. It is shorter than the checkpoint interval if little log is retained, and otherwise
/// longer.
const TAKES_US_PER_KEPT_BYTE: u64 = 12;
const TAKES_US_MAX: u64 = 4_000_000;
/// How long the sender retains the log after a checkpoint that it has sent.
const KEEPS_LOG_US: u64 = 2_000_000;
/// How long the effects of the last fault may last.
const SETTLED_US: u64 = 2_000_000;

#[derive(Debug)]
pub(crate) enum Step {
    /// A node receives a request for its newest checkpoint.
    Requested {
        by: usize,
        fetch: u64,
        at_least: Index,
        /// The highest payload that the receiver has.
        after: PayloadId,
    },
    /// Records arrive.
    Chunk(Chunk),
    /// The receiver notices that its stream has broken.
    Broken { fetch: u64 },
    /// The received checkpoint is on disk.
    Stored { fetch: u64 },
    /// Its state is in memory.
    Loaded { fetch: u64 },
    /// The installed checkpoint is renamed.
    Adopted { boot: u64 },
    /// A crash during a fetch or an install. Random crashes rarely hit these.
    Crash { boot: u64 },
    /// The sender transfers leadership.
    Resign,
}

/// Some records of a checkpoint.
#[derive(Debug)]
pub(crate) struct Chunk {
    from: usize,
    /// The sender's boot number.
    from_boot: u64,
    fetch: u64,
    /// Its position in the stream.
    number: usize,
    /// They are stored before the records.
    payloads: Vec<Payload>,
    records: Vec<Bytes>,
    is_last: bool,
}

/// A checkpoint that a node is receiving or has received.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receiving {
    fetch: u64,
    from: usize,
    is_begun: bool,
    /// The number of chunks before the first lost one.
    unbroken: usize,
    /// When the fetch ended, the sender was no longer the leader.
    leads_no_more: bool,
}

/// Runs a step at a node.
pub(crate) fn run_step(nodes: &mut [Node], node: usize, step: Step, context: &mut SimContext) {
    match step {
        Step::Requested {
            by,
            fetch,
            at_least,
            after,
        } => {
            check_need(&nodes[by], &nodes[node], context);
            nodes[node].send_checkpoint(by, fetch, (at_least, after), context);
        }
        Step::Chunk(chunk) => {
            let sender = &nodes[chunk.from];
            let is_sent = sender.running.is_some() && sender.boot == chunk.from_boot;
            let lost = context.network.conditions().lost / 10;
            if !is_sent || context.network.is_cut(chunk.from, node) || context.rng.chance(lost) {
                return break_stream(node, chunk.fetch, context);
            }
            nodes[node].receive(chunk, context);
        }
        Step::Broken { fetch } => nodes[node].fetch_broken(fetch, context),
        Step::Stored { fetch } => nodes[node].fetched(fetch, context),
        Step::Loaded { fetch } => nodes[node].loaded(fetch, context),
        Step::Adopted { boot } if boot == nodes[node].boot => nodes[node].adopt(context),
        Step::Crash { boot } if boot == nodes[node].boot => nodes[node].crash_now(context),
        Step::Adopted { .. } | Step::Crash { .. } => {}
        Step::Resign => nodes[node].enqueue_input(Input::Resign, context),
    }
}

/// After recovery, only a node that lacks entries the leader has compacted may fetch a checkpoint.
fn check_need(by: &Node, leader: &Node, context: &mut SimContext) {
    let is_calm = context.now_us >= context.settings.heal_us + SETTLED_US;
    let (Some(by_replica), Some(leader)) = (by.replica(), leader.replica()) else {
        return;
    };
    let applied = by_replica.state().applied();
    let begins_behind = leader.log_begins_behind();
    let leads = leader.status().role == Role::Leader;
    if is_calm && leads && applied > 0 && applied >= begins_behind {
        context
            .checks
            .needless_fetch(by.index(), applied, begins_behind);
    }
}

fn break_stream(receiver: usize, fetch: u64, context: &mut SimContext) {
    let at_us = context.now_us + context.rng.between(1_000, 1_000_000);
    let step = Step::Broken { fetch };
    context.schedule(
        at_us,
        Event::Install {
            node: receiver,
            step,
        },
    );
}

impl Node {
    /// Requests a checkpoint from another node.
    pub(super) fn fetch(&mut self, fetch: Fetch, context: &mut SimContext) {
        let Some(running) = &mut self.running else {
            return;
        };
        if running.schedule.is_busy() {
            // The node is writing a checkpoint of its own.
            return self.enqueue_input(Input::Fetched(None), context);
        }
        context.fetches += 1;
        let Fetch { from, at_least } = fetch;
        let (by, fetch, from) = (self.index, context.fetches, index(from));
        running.schedule.receive();
        running.receiving = Some(Receiving {
            fetch,
            from,
            is_begun: false,
            unbroken: 0,
            leads_no_more: false,
        });
        context.trace(format_args!(
            "node {by} requests a checkpoint up to {at_least} from node {from}"
        ));
        if context.network.is_cut(by, from) {
            return break_stream(by, fetch, context);
        }
        let at_us = context.arrival();
        let step = Step::Requested {
            by,
            fetch,
            at_least,
            after: self.packs().map_or(0, |it| it.store.highest()),
        };
        context.schedule(at_us, Event::Install { node: from, step });
        self.crash_within(400_000, context);
        if context.faults_active() && context.rng.chance(RESIGNS) {
            let at_us = at_us + context.rng.below(100_000);
            let step = Step::Resign;
            context.schedule(at_us, Event::Install { node: from, step });
        }
    }

    fn send_checkpoint(
        &mut self,
        to: usize,
        fetch: u64,
        (at_least, after): (Index, PayloadId),
        context: &mut SimContext,
    ) {
        let Some(running) = &mut self.running else {
            return break_stream(to, fetch, context);
        };
        let at = running.schedule.newest();
        let has_name = at > 0 && running.adopts.is_none();
        if !has_name || at < at_least {
            running.schedule.want(at_least);
            return break_stream(to, fetch, context);
        }
        if self.health.is_unreadable(Files::Checkpoints) {
            return break_stream(to, fetch, context);
        }
        if self.health.is_unreadable(Files::Packs) {
            // The receiver gets them later, as a repair.
            context.checks.replay.payloads.excuse_all();
        }
        let mut records = Vec::new();
        let mut take = |record: &[u8]| {
            records.push(Bytes::copy_from_slice(record));
            true
        };
        if let Err(error) = self.checkpoints.read(at.into(), &mut take) {
            return context.checks.node_failed(self.index, &error);
        }
        let chunks = context.rng.between(1, 30) as usize;
        let length = records.len().div_ceil(chunks);
        let last = records.len().div_ceil(length) - 1;
        let takes_us_max =
            (context.settings.log_bytes_max * TAKES_US_PER_KEPT_BYTE).min(TAKES_US_MAX);
        let whole_us = if context.rng.chance(LONG) {
            takes_us_max
        } else {
            context.rng.skewed(300_000).min(takes_us_max)
        };
        let until_us = context.now_us + whole_us + KEEPS_LOG_US;
        running.sent.push((super::id(to), at, until_us));
        let pace_us = whole_us / (last as u64 + 1);
        let store = running.packs.as_ref().map(|it| &it.store);
        let payloads = store
            .map(|it| packs::read_after(it, after))
            .unwrap_or_default();
        let mut payloads = payloads.chunks(payloads.len().div_ceil(last + 1).max(1));
        let mut at_us = context.arrival();
        for (number, records) in records.chunks(length).enumerate() {
            let chunk = Chunk {
                from: self.index,
                from_boot: self.boot,
                fetch,
                number,
                payloads: payloads.next().unwrap_or_default().to_vec(),
                records: records.to_vec(),
                is_last: number == last,
            };
            let step = Step::Chunk(chunk);
            context.schedule(at_us, Event::Install { node: to, step });
            at_us += 1 + context.rng.below(2 * pace_us + 1);
        }
    }

    fn receive(&mut self, chunk: Chunk, context: &mut SimContext) {
        if !self.receives(chunk.fetch) {
            return;
        }
        let running = self.running.as_mut();
        let receiving = running.and_then(|running| running.receiving.as_mut());
        let Some(receiving) = receiving else {
            return;
        };
        let is_begun = std::mem::replace(&mut receiving.is_begun, true);
        let is_next = receiving.unbroken == chunk.number;
        receiving.unbroken += usize::from(is_next);
        let has_payloads = !is_next || self.import(chunk.payloads, context);
        if self.running.is_none() {
            return;
        } else if !is_begun {
            // The checkpoint thread works in order, so it renames the installed one first.
            self.adopt(context);
            let newest = self.running.as_ref().map_or(0, |it| it.schedule.newest());
            checkpoint::make_room(&mut self.checkpoints, newest).expect("they are in memory");
            self.checkpoints.begin(Slot::Incoming, std::iter::empty());
        }
        let bytes = chunk.records.iter().map(|it| it.len() as u64).sum();
        if !has_payloads || self.share_disk() < bytes {
            self.checkpoints
                .remove(Slot::Incoming)
                .expect("it is in memory");
            return self.fetch_broken(chunk.fetch, context);
        }
        self.checkpoints
            .append(Slot::Incoming, chunk.records.into_iter());
        if chunk.is_last {
            // The sender has omitted what was dead by then.
            self.complete_from = context.checks.replay.last_applied();
            self.has_installed = true;
            let at_us = context.now_us + context.rng.skewed(200_000);
            let step = Step::Stored { fetch: chunk.fetch };
            let node = self.index;
            context.schedule(at_us, Event::Install { node, step });
        }
    }

    /// Whether the node still waits for this fetch.
    fn receives(&self, fetch: u64) -> bool {
        let receiving = self.running.as_ref().and_then(|running| running.receiving);
        receiving.is_some_and(|receiving| receiving.fetch == fetch)
    }

    fn fetch_broken(&mut self, fetch: u64, context: &mut SimContext) {
        if self.receives(fetch) {
            context.tally.fault(Fault::FetchBroken);
            self.hand_over(None, context);
        }
    }

    fn fetched(&mut self, fetch: u64, context: &mut SimContext) {
        if !self.receives(fetch) {
            return;
        }
        self.checkpoints.sync(Slot::Incoming);
        // Fails if a chunk was lost and the last one arrived before the break was detected.
        let Ok(manifest) = checkpoint::manifest(&self.checkpoints, Slot::Incoming) else {
            return self.hand_over(None, context);
        };
        let is_awake = !self.paused;
        let running = self
            .running
            .as_mut()
            .filter(|it| is_awake && it.is_at_rest());
        let (later_us, step) = match running.map(|it| it.replica.discard_state(&manifest)) {
            None => (1_000, Step::Stored { fetch }),
            Some(None) => return self.hand_over(None, context),
            Some(Some(_)) => (context.rng.skewed(200_000), Step::Loaded { fetch }),
        };
        let node = self.index;
        context.schedule(context.now_us + later_us, Event::Install { node, step });
        self.alarm.set(context.now_us, context);
    }

    fn loaded(&mut self, fetch: u64, context: &mut SimContext) {
        if !self.receives(fetch) {
            return;
        }
        if context.faults_active()
            && Self::may_lose_state(context)
            && context.rng.chance(LOAD_FAILS)
        {
            context.tally.fault(Fault::FailedLoad);
            context.without_state = Some(self.index);
            return self.hand_over(None, context);
        }
        match checkpoint::read(&self.checkpoints, Slot::Incoming) {
            Ok(frozen) => self.hand_over(Some(State::restore(frozen)), context),
            Err(error) => context.checks.node_failed(self.index, &error),
        }
    }

    fn hand_over(&mut self, state: Option<State<Coordinator>>, context: &mut SimContext) {
        if let Some(running) = &mut self.running {
            running.has_received = true;
            running.received = running.receiving.take();
            if let Some(received) = &mut running.received {
                let leader = running.replica.status().leader.map(index);
                received.leads_no_more = leader.is_some_and(|leader| leader != received.from);
            }
        }
        self.enqueue_input(Input::Fetched(state.map(Box::new)), context);
    }

    /// The replica has installed the fetched checkpoint, and the log records that.
    pub(super) fn installed(&mut self, at: Index, context: &mut SimContext) {
        let Some(running) = &mut self.running else {
            return;
        };
        context.trace(format_args!("node {} installs {at}", self.index));
        context.did(Operation::Installed);
        context.checks.restored(self.index, running.replica.state());
        if running
            .received
            .take()
            .is_some_and(|received| received.leads_no_more)
        {
            context.did(Operation::InstalledUnderAnother);
        }
        if context.without_state == Some(self.index) {
            context.without_state = None;
        }
        running.schedule.install(at);
        running.adopts = Some(at);
        self.check_payloads(context);
        let (node, boot) = (self.index, self.boot);
        let at_us = context.now_us + context.rng.skewed(200_000);
        let step = Step::Adopted { boot };
        context.schedule(at_us, Event::Install { node, step });
        self.crash_within(100_000, context);
    }

    /// Sometimes crashes the node within this time.
    fn crash_within(&self, time_us: u64, context: &mut SimContext) {
        if context.faults_active() && context.rng.chance(CRASHES) {
            let at_us = context.now_us + context.rng.below(time_us);
            let (node, boot) = (self.index, self.boot);
            let step = Step::Crash { boot };
            context.schedule(at_us, Event::Install { node, step });
        }
    }

    fn crash_now(&mut self, context: &mut SimContext) {
        if self.running.is_some() && context.faults_active() {
            self.crash_for_a_while(context);
        }
    }

    /// Renames the installed checkpoint, if the rename is pending.
    pub(super) fn adopt(&mut self, context: &mut SimContext) {
        let Some(running) = &mut self.running else {
            return;
        };
        let Some(at) = running.adopts.take() else {
            return;
        };
        running.replica.checkpointed(at);
        if let Err(error) = checkpoint::adopt(&mut self.checkpoints, at) {
            context.checks.node_failed(self.index, &error);
        }
    }

    /// Counts a crash during a fetch or an install.
    pub(super) fn count_crash(running: &Running, context: &mut SimContext) {
        if running
            .receiving
            .is_some_and(|receiving| receiving.is_begun)
        {
            context.tally.fault(Fault::CrashDuringFetch);
        }
        if running.adopts.is_some() {
            context.tally.fault(Fault::CrashDuringInstall);
        }
    }
}
