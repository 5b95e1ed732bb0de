//! Creates nodes, and starts them from their disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use conclave_core::{
    allowance::Allowance,
    checkpoint::{self, Schedule, SimCheckpoints},
    disk::SimDisk,
    flow::Window,
    log::{Evicted, Identity, Log, LogError, Membership, Recovered},
    replica::{Config, Replica},
    roster::Roster,
    state::State,
};

use conclave_primitives::Coordinator;

use super::{CLUSTER, FiniteDisk, Node, Running, SlowReplay, id};
use crate::sim::{
    alarm::{Alarm, Owner},
    clock::{self, Clock},
    context::{Event, SimContext, StallFree},
    settings::{ELECTION_MS, HEARTBEAT_MS, RETENTION},
    sickness::Health,
    slow_leader::SlowDisk,
    tally::{Fault, Operation},
};

type OpenedLog = (Log<SimDisk>, Recovered, Evicted);

/// A tenth of the real one, so that a preferred member takes over between two faults.
const FITNESS_INTERVAL: Duration = Duration::from_millis(100);

/// Possible wall-clock offsets. Only a minority of nodes has a wrong wall clock.
const WALL_CLOCK_OFFSETS_MS: [i64; 4] = [0, 3_600_000, -3_600_000, 100_000_000_000];

fn wrong_ms(index: usize, context: &mut SimContext) -> i64 {
    let drawn = WALL_CLOCK_OFFSETS_MS[context.rng.index(WALL_CLOCK_OFFSETS_MS.len())];
    // With membership changes, any member may become the only one.
    if index < (context.settings.nodes - 1) / 2 && !context.settings.members {
        drawn
    } else {
        0
    }
}

impl Node {
    /// Creates a node with a new data directory, and schedules its start.
    pub(crate) fn new(index: usize, membership: Arc<Roster>, context: &mut SimContext) -> Self {
        let rate = clock::draw_rate(&mut context.rng);
        let clock = Clock::new(0, context.rng.below(1 << 40), rate);
        context.stall_free.push(StallFree::new(clock));
        let disk = SimDisk::new();
        let identity = Identity {
            cluster: CLUSTER,
            node: id(index),
            incarnation: context.rng.next(),
        };
        let initial_members = Membership {
            voters: membership.voters().collect(),
            ..Membership::default()
        };
        if let Err(error) = Log::create(
            disk.clone(),
            context.settings.layout(),
            identity,
            initial_members,
        ) {
            context.checks.node_failed(index, &error);
        }
        let soon = context.now_us + context.rng.below(50_000);
        context.schedule(soon, Event::Start { node: index });
        Self {
            index,
            disk,
            checkpoints: SimCheckpoints::new(),
            pack_disk: SimDisk::new(),
            finite: FiniteDisk::new(index, context),
            complete_from: 0,
            has_installed: false,
            membership,
            is_retired: false,
            clock,
            wrong_ms: wrong_ms(index, context),
            running: None,
            boot: 0,
            pauses: 0,
            paused: false,
            paused_us: 0,
            slowness: 1,
            slow_disk: SlowDisk::default(),
            had_slow_disk: false,
            health: Health::default(),
            fails_next_sync: false,
            alarm: Alarm::new(Owner::Node(index)),
        }
    }

    /// Recovers from the disk and starts the node.
    pub(crate) fn start(&mut self, context: &mut SimContext) {
        if self.running.is_some() || self.is_retired {
            return;
        }
        self.maybe_reboot(context);
        self.damage_checkpoint(context);
        self.damage_log(context);
        let (log, recovered, evicted) = match self.open_log(context) {
            Ok(Some(opened)) => opened,
            Ok(None) => return context.checks.node_failed(self.index, &"log is missing"),
            Err(error) => return context.checks.node_failed(self.index, &error),
        };
        let state = match checkpoint::restore(&mut self.checkpoints, &recovered, &evicted) {
            Ok(state) => state,
            Err(error) => return context.checks.node_failed(self.index, &error),
        };
        if !self.may_start(state.is_some(), context) {
            return;
        }
        self.boot += 1;
        let restored = state.as_ref().map_or(0, State::applied);
        context.trace(format_args!("node {} starts from {restored}", self.index));
        if restored > 0 {
            context.did(Operation::Restored);
        }
        if let Some(state) = &state {
            context.checks.restored(self.index, state);
        }
        let process = context.rng.next();
        let config = self.config(process, context);
        let allowance = Allowance::default().with_log_cache(context.settings.log_cache_bytes);
        let now = self.clocks(context);
        let saved_commit = recovered.hard_state.commit;
        let mut replica = Replica::new(config, allowance, evicted, recovered, state, now);
        draw_priority(&mut replica, context);
        let packs = self.open_packs(&mut replica, saved_commit, context);
        context.checks.has_status(self.index, replica.status());
        context.stall_free[self.index].start(self.clock, context.now_us);
        let settings = &context.settings;
        self.running = Some(Running {
            replica,
            process,
            log,
            packs,
            schedule: Schedule::new(settings.checkpoint_every, settings.log_bytes_max, restored),
            checkpoint: None,
            parts: Vec::new(),
            receiving: None,
            received: None,
            has_received: false,
            adopts: None,
            sent: Vec::new(),
            inbox: Vec::new(),
            sync: None,
            unsaved: Vec::new(),
            handed: 0,
            sync_bytes: 0,
            window: Window::new(allowance),
            disk_facts: Default::default(),
            callers: BTreeMap::new(),
            hung_up: BTreeSet::new(),
            calls: 0,
            applied: restored,
            saved_commit,
            was_yielding: false,
            slow_replay: SlowReplay::draw(saved_commit.saturating_sub(restored), context),
        });
        self.paused = false;
        self.measure(context);
        self.alarm.stop();
        self.alarm.set(context.now_us, context);
    }

    /// Sometimes the machine has rebooted, and not only the process.
    fn maybe_reboot(&mut self, context: &mut SimContext) {
        if self.boot > 0 && context.rng.chance(300_000) {
            context.tally.fault(Fault::Reboot);
            self.clock = self
                .clock
                .restarted(context.now_us, context.rng.below(10_000_000));
        }
    }

    /// Opens the log, lazily unless all of it stays in memory, and shows it to the checkers.
    fn open_log(&self, context: &mut SimContext) -> Result<Option<OpenedLog>, LogError> {
        let Some(whole) = Log::inspect(&self.disk)? else {
            return Ok(None);
        };
        context.checks.starts(self.index, &whole.recovered.entries);
        context
            .checks
            .finds_commit(self.index, whole.recovered.hard_state.commit);
        if context.settings.log_cache_bytes < u64::MAX {
            return Log::open_lazily(self.disk.clone(), context.settings.layout());
        }
        let opened = Log::open(self.disk.clone(), context.settings.layout())?;
        Ok(opened.map(|(log, recovered)| (log, recovered, Evicted::default())))
    }

    fn config(&self, process: u64, context: &mut SimContext) -> Config {
        Config {
            node: id(self.index),
            boot: process,
            seed: context.rng.next(),
            heartbeat_ms: HEARTBEAT_MS,
            election_ms: ELECTION_MS,
            name: format!("n{}", self.index),
            client_urls: vec![format!("http://n{}:2379", self.index)],
            retention: Some(RETENTION),
            quota_bytes: context.settings.quota_bytes,
            watch_queue_bytes: context.settings.watch_queue_bytes,
            hold_upgrade: context.settings.holds_upgrade_at(context.now_us),
            roster: Arc::clone(&self.membership),
            login_key: bytes::Bytes::new(),
        }
    }

    /// A node may start without state only if its checkpoints were corrupted at rest.
    fn may_start(&self, has_state: bool, context: &mut SimContext) -> bool {
        let is_damaged = context.without_state == Some(self.index);
        if has_state {
            if is_damaged {
                // The log was complete, so the checkpoints were not needed.
                context.without_state = None;
            }
            return true;
        }
        if is_damaged {
            context.tally.fault(Fault::CheckpointsLost);
        } else {
            context.checks.checkpoint_missing(self.index);
        }
        is_damaged
    }
}

fn draw_priority(replica: &mut Replica<Coordinator>, context: &mut SimContext) {
    if context.settings.priorities {
        replica.set_leader_priority(context.rng.below(4) as u32);
        replica.set_fitness_interval(FITNESS_INTERVAL);
    }
}
