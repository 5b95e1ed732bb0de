//! The simulator's main loop, which dispatches events to nodes and clients in time order.

use std::{fmt, sync::Arc};

use conclave_core::{
    log::LogEntry,
    roster::Roster,
    watch::{Notice, StreamId},
};

use super::{
    alarm::Owner,
    context::{Event, Reply, SimContext},
    faults,
    members::{self, Resizer},
    mix::{Mix, Workload},
    node::{self, Node, id},
    settings::Settings,
    sickness, slow_leader,
    tally::{Operation, Tally},
    workloads::{
        backlog::BacklogClient,
        barrier::BarrierClient,
        client::LockClient,
        counter::CounterClient,
        crashes::{CrashingWorker, ONE_QUEUE, SEVERAL_QUEUES},
        dependent::DependentClient,
        disk_probe::DiskProbe,
        dispatch::{DispatchClient, Serves},
        flood::{FloodClient, SmallQueueClient},
        guarded::GuardedClient,
        jobs::JobClient,
        kv::KvClient,
        leading::{
            candidate::{Candidate, Kind},
            dispatcher::Dispatcher,
            etcd::EtcdCandidate,
            instance::{Instance, Role},
            member::Member,
            mover::Mover,
        },
        lease::LeaseClient,
        limited::LimitedClient,
        meddler::Meddler,
        operations::OperationsClient,
        operator::Operator,
        ordered::OrderedClient,
        outsider::OutsiderClient,
        pace::Paced,
        plain::PlainClient,
        register::RegisterClient,
        retention::RetentionClient,
        safe_points::SafePointClient,
        saturation::Saturation,
        scheduler::Scheduler,
        sets::SetClient,
        space::{Filler, LockProbe, Style},
        status::{KeptSearcher, StatusProducer, StatusWorker},
        tenants::GroupOperator,
        timestamps::TimestampClient,
        watch::WatchClient,
    },
};
use crate::{
    checkers::{Violation, liveness::RECOVERY_US},
    rng::Rng,
};

/// After the end of the run, nodes have this long to apply what any of them had applied by then.
/// The leader may still propose entries meanwhile, such as a compaction.
const SETTLES_US: u64 = 1_000_000;

#[derive(Debug)]
pub(crate) struct World {
    context: SimContext,
    nodes: Vec<Node>,
    actors: Vec<Box<dyn Actor>>,
    /// The highest index that any node had applied at the end of the run.
    end: Option<u64>,
}

/// A simulated client, or the operator.
trait Actor: fmt::Debug {
    /// Called for each alarm event, including obsolete ones.
    fn wake(&mut self, context: &mut SimContext);

    /// Handles a response.
    fn handle_reply(&mut self, id: u64, reply: Reply, context: &mut SimContext);

    /// Handles a notice on a watch stream, or a broken stream (`None`).
    fn reported(&mut self, _stream: StreamId, _notice: Option<Notice>, _context: &mut SimContext) {}

    /// Whether it has to be served once faults have stopped.
    fn must_be_served(&self) -> bool {
        true
    }
}

impl<T: Paced + fmt::Debug> Actor for T {
    fn wake(&mut self, context: &mut SimContext) {
        Paced::wake(self, context);
    }

    fn handle_reply(&mut self, id: u64, reply: Reply, context: &mut SimContext) {
        Paced::handle_reply(self, id, reply, context);
    }

    fn must_be_served(&self) -> bool {
        Paced::must_be_served(self)
    }
}

impl Actor for LockClient {
    fn wake(&mut self, context: &mut SimContext) {
        self.wake(context);
    }

    fn handle_reply(&mut self, id: u64, reply: Reply, context: &mut SimContext) {
        self.handle_reply(id, reply, context);
    }

    fn must_be_served(&self) -> bool {
        !self.is_gone()
    }
}

impl Actor for WatchClient {
    fn wake(&mut self, context: &mut SimContext) {
        self.wake(context);
    }

    fn handle_reply(&mut self, _: u64, _: Reply, _: &mut SimContext) {}

    fn reported(&mut self, stream: StreamId, notice: Option<Notice>, context: &mut SimContext) {
        self.reported(stream, notice, context);
    }
}

impl Actor for Saturation {
    fn wake(&mut self, context: &mut SimContext) {
        self.wake(context);
    }

    fn handle_reply(&mut self, id: u64, reply: Reply, context: &mut SimContext) {
        self.handle_reply(id, &reply, context);
    }

    fn must_be_served(&self) -> bool {
        false
    }
}

impl Actor for DiskProbe {
    fn wake(&mut self, context: &mut SimContext) {
        self.wake(context);
    }

    fn handle_reply(&mut self, id: u64, reply: Reply, context: &mut SimContext) {
        self.handle_reply(id, &reply, context);
    }

    fn must_be_served(&self) -> bool {
        false
    }
}

/// The lowest and highest number of a kind of actor, and their constructor.
type Group = (u64, u64, fn(usize, &mut SimContext) -> Box<dyn Actor>);

macro_rules! groups {
    ($($least:literal..=$most:literal $Actor:ident$(($option:expr))?),+) => {
        &[$(($least, $most, |at, context| Box::new($Actor::new(at, $($option,)? context)))),+]
    };
}

fn groups_of(workload: Workload) -> &'static [Group] {
    match workload {
        Workload::Locks => groups![4..=10 LockClient, 0..=3 PlainClient],
        Workload::Guards => groups![1..=1 GuardedClient],
        Workload::Sharing => groups![5..=5 SetClient(false), 1..=1 SetClient(true), 1..=1 Meddler],
        Workload::Barriers => groups![4..=4 BarrierClient],
        Workload::Registers => groups![2..=4 RegisterClient],
        Workload::Keys => groups![2..=4 KvClient],
        Workload::Watches => groups![1..=3 WatchClient],
        Workload::Leases => groups![1..=3 LeaseClient],
        Workload::Counters => groups![1..=3 CounterClient],
        Workload::Timestamps => groups![1..=3 TimestampClient],
        Workload::SafePoints => groups![2..=4 SafePointClient],
        Workload::Jobs => groups![1..=3 JobClient],
        Workload::Policies => groups![2..=2 LimitedClient],
        Workload::Schedules => groups![1..=1 Scheduler],
        Workload::Ordering => {
            groups![1..=1 OrderedClient(true), 1..=1 OrderedClient(false), 1..=1 OperationsClient(false), 1..=1 OperationsClient(true)]
        }
        Workload::Dispatch => groups![3..=3 DispatchClient(Serves::Dispatch)],
        Workload::Retention => groups![1..=2 RetentionClient],
        Workload::Status => groups![1..=1 StatusProducer, 2..=3 StatusWorker, 1..=1 KeptSearcher],
        Workload::Tenants => groups![1..=1 GroupOperator, 3..=5 DispatchClient(Serves::Tenants)],
        Workload::Suspects => groups![2..=3 CrashingWorker(SEVERAL_QUEUES)],
        Workload::Dependencies => groups![2..=3 DependentClient],
        Workload::Users => groups![2..=2 OutsiderClient],
        Workload::Members => groups![2..=2 Resizer],
        Workload::Alarms => &[],
        Workload::Isolation => groups![1..=1 FloodClient, 1..=1 SmallQueueClient, 1..=1 Saturation],
        Workload::Succession => groups![
            3..=4 Candidate(Kind::Current), 1..=2 Candidate(Kind::Released), 0..=1 Candidate(Kind::Service),
            0..=2 EtcdCandidate, 1..=1 Dispatcher(false)
        ],
        Workload::Backlog => groups![1..=2 BacklogClient],
        Workload::Disks => groups![1..=1 DiskProbe],
        Workload::Space => groups![
            1..=1 LockProbe, 1..=1 Filler(Style::Cycle), 0..=3 Filler(Style::Keys),
            0..=1 Filler(Style::Results), 0..=1 Filler(Style::Errors), 0..=1 Filler(Style::Replacements),
            0..=1 Filler(Style::KeptKeys), 0..=1 Filler(Style::Batches), 0..=1 Filler(Style::Pipeline)
        ],
        Workload::Slots => groups![3..=5 Member, 1..=1 Dispatcher(true)],
        Workload::Penalties => groups![
            3..=6 Instance(Role::Pod), 0..=2 Instance(Role::SickPod), 2..=2 Instance(Role::Site),
            1..=3 CrashingWorker(ONE_QUEUE)
        ],
        Workload::Owners => groups![
            2..=2 Instance(Role::Backup), 1..=1 Instance(Role::Preferred),
            2..=3 Instance(Role::Host), 1..=1 Instance(Role::SickHost), 1..=1 Mover
        ],
    }
}

/// Creates the operator, and the clients of the seed's workloads.
fn actors(context: &mut SimContext) -> Vec<Box<dyn Actor>> {
    let mut actors: Vec<Box<dyn Actor>> = vec![Box::new(Operator::new(0, context))];
    for (least, most, new) in context.settings.mix.workloads().flat_map(groups_of) {
        for _ in 0..context.rng.between(*least, *most) {
            actors.push(new(actors.len(), context));
        }
    }
    actors
}

/// The result of a seed.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) violation: Option<Violation>,
    /// In true time.
    pub(crate) violation_us: u64,
    pub(crate) tally: Tally,
    pub(crate) trace: String,
    /// The committed log; see [`World::with_recording`].
    pub(crate) log: Option<Vec<LogEntry>>,
}

impl World {
    /// A seed's world, with the `required` workloads in addition to those that it draws.
    pub(crate) fn new(seed: u64, sim_seconds: u64, required: Mix, trace: bool) -> Self {
        let mut rng = Rng::new(seed);
        let settings = Settings::draw(&mut rng, seed, sim_seconds, required);
        let members = settings.members;
        let mut context = SimContext::new(rng, settings, trace);
        let settings = context.settings.clone();
        context.trace(format_args!("seed {seed}: {settings:?}"));
        let founders = Arc::new(Roster::of_voters((0..settings.nodes).map(id)));
        let nodes = (0..settings.nodes)
            .map(|node| Node::new(node, Arc::clone(&founders), &mut context))
            .collect();
        let actors = actors(&mut context);
        let (heal_us, drain_us) = (context.settings.heal_us, context.settings.drain_us);
        context.schedule(context.settings.fault_gap_us, Event::InjectFault);
        if members {
            context.schedule(0, Event::Members);
        }
        if settings.slow_leader && !members {
            context.schedule(heal_us + slow_leader::BEGINS_US, Event::SlowLeaderBegins);
        }
        if settings.sick_disks {
            context.schedule(sickness::ALL_UNEVEN_US.start, Event::Sickness);
        }
        context.schedule(heal_us, Event::Heal);
        context.schedule(drain_us, Event::Drain);
        Self {
            context,
            nodes,
            actors,
            end: None,
        }
    }

    /// Keeps the committed log for the outcome.
    pub(crate) fn with_recording(mut self) -> Self {
        self.context.checks.replay.recorded = Some(Vec::new());
        self
    }

    /// Runs to the end, or to the first violation.
    pub(crate) fn run(mut self) -> Outcome {
        while let Some(event) = self.context.advance() {
            let beyond_us = self
                .context
                .now_us
                .checked_sub(self.context.settings.end_us);
            if beyond_us.is_some() && self.end.is_none() {
                self.end = self.applied().max().flatten();
            }
            if beyond_us.is_some_and(|us| us > SETTLES_US || self.has_settled()) {
                self.finish();
                break;
            }
            self.handle_event(event);
            if self.context.checks.violation().is_some() {
                break;
            }
        }
        let violation = self.context.checks.violation().cloned();
        if let Some(violation) = &violation {
            self.context
                .trace(format_args!("{}: {}", violation.checker, violation.what));
        }
        let coverage = self.context.checks.sharing.coverage;
        self.context.tally.cover(coverage);
        let checks = &self.context.checks;
        let (election, slots) = (checks.succession.coverage, checks.slots.coverage);
        self.context.tally.cover_leading(election, slots);
        self.context
            .tally
            .cover_status(checks.replay.status_coverage());
        if self.context.settings.hold_upgrade && checks.is_upgraded() {
            self.context.did(Operation::UpgradedMidway);
        }
        Outcome {
            violation,
            violation_us: self.context.now_us,
            tally: self.context.tally.clone(),
            trace: self.context.trace.take(),
            log: self.context.checks.replay.recorded.take(),
        }
    }

    fn handle_event(&mut self, event: Event) {
        let Self {
            context,
            nodes,
            actors,
            end: _,
        } = self;
        match event {
            Event::Peer { from, to, message } => {
                context.trace(format_args!("{from} -> {to}: {message:?}"));
                nodes[to].peer(from, message, context);
            }
            Event::Transmitted { node } => context.transmit(node),
            Event::PeerDied { node, peer } => nodes[node].peer_died(peer, context),
            Event::PeerLost { node, peer } => nodes[node].peer_lost(peer, context),
            Event::Alarm {
                owner: Owner::Node(node),
            } => nodes[node].iterate(context),
            Event::Alarm {
                owner: Owner::Actor(actor),
            } => actors[actor].wake(context),
            Event::Synced { node, boot } => nodes[node].synced(boot, context),
            Event::CheckpointWritten { node, boot } => {
                nodes[node].checkpoint_written(boot, context);
            }
            Event::LogRead { node, reading } => nodes[node].log_read(&reading, context),
            Event::Measure { node } => nodes[node].measure_again(context),
            Event::Sickness => sickness::step(nodes, context),
            Event::SlowLeaderBegins => slow_leader::begin(nodes, context),
            Event::SlowLeaderEnds { node, term } => {
                slow_leader::end(&mut nodes[node], term, context);
            }
            Event::Install { node, step } => node::run_step(nodes, node, step, context),
            Event::Pack { node } => node::pack_step(nodes, node, context),
            Event::Start { node } => nodes[node].start(context),
            Event::Resume { node, pause } => nodes[node].resume(Some(pause), context),
            Event::DiskRecovers { node } => nodes[node].slow_down(1),
            Event::Call { node, call } => nodes[node].call(*call, context),
            Event::Abandoned { node, actor, id } => nodes[node].abandoned(actor, id, context),
            Event::Withdraw {
                node,
                process,
                plain,
            } => nodes[node].withdraw(process, plain, context),
            Event::WatchRequest {
                node,
                stream,
                request,
            } => nodes[node].stream_request(stream, request, context),
            Event::Reported {
                actor,
                stream,
                notice,
            } => actors[actor].reported(stream, notice, context),
            Event::StreamClosed { node, stream } => nodes[node].stream_closed(stream, context),
            Event::Reply { actor, id, reply } => actors[actor].handle_reply(id, reply, context),
            Event::Members => members::reconcile(nodes, context),
            Event::InjectFault => faults::inject(nodes, actors.len(), context),
            Event::NetworkHeals { since } => context.network.end(since),
            Event::Heal => self.heal(),
            Event::Drain => self.drain(),
        }
    }

    fn heal(&mut self) {
        self.context.trace(format_args!("all faults stop"));
        self.context.network.calm();
        self.context.checks.liveness.healed(self.context.now_us);
        for node in &mut self.nodes {
            node.heal(&mut self.context);
        }
    }

    fn drain(&mut self) {
        self.context
            .trace(format_args!("clients stop starting operations"));
        self.context.draining = true;
        let replay = &mut self.context.checks.replay;
        replay.payloads.at_drain = replay.live_payloads();
        let living = (0..self.actors.len()).filter(|actor| self.actors[*actor].must_be_served());
        let liveness = &self.context.checks.liveness;
        let verdict = liveness.recovered(living, RECOVERY_US);
        self.context.checks.note(verdict);
        let verdict = members::all_are_promoted(self.context.checks.membership());
        self.context.checks.note(verdict);
        // A slow disk ends only just before this, and may have set its node back. That node had
        // caught up after the other faults, since it led, and `finish` checks that it does so again.
        let servers = self.context.servers.iter().map(|node| &self.nodes[*node]);
        for node in servers.filter(|node| !node.slow_disk.was_injected) {
            if node
                .replica()
                .is_some_and(|replica| replica.status().is_behind)
            {
                self.context.checks.still_behind(node.index());
            }
        }
    }

    /// Whether all nodes have applied the same entries.
    fn has_settled(&self) -> bool {
        let mut applied = self.applied();
        let first = applied.next().flatten();
        applied.all(|index| index == first)
    }

    /// The index that each node has applied; `None` while it is down.
    fn applied(&self) -> impl Iterator<Item = Option<u64>> {
        let replicas = self
            .context
            .servers
            .iter()
            .map(|node| self.nodes[*node].replica());
        replicas.map(|replica| Some(replica?.state().applied()))
    }

    fn finish(&mut self) {
        let replicas: Vec<_> = self
            .context
            .servers
            .iter()
            .map(|node| &self.nodes[*node])
            .map(|node| (id(node.index()), node.replica()))
            .collect();
        let (now_us, locks) = (self.context.now_us, self.context.settings.locks);
        let upto = self.end.unwrap_or(0);
        self.context
            .checks
            .check_final(now_us, locks, upto, &replicas);
        for node in self.context.servers.clone() {
            self.nodes[node].check_final_payloads(&mut self.context);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    #[test]
    #[ignore = ".ci/run seeds"]
    fn the_same_seed_gives_the_same_trace() {
        let is_included = |it: &_| !crate::sim::mix::SPECIAL.contains(it);
        let mix = Mix::all().filter(is_included).collect();
        let run = |seed| World::new(seed, 26, mix, true).run();
        let (one, other) = (run(3), run(3));
        assert!(
            one.trace.len() > 100_000,
            "trace is too short: {} bytes",
            one.trace.len()
        );
        assert!(one.trace == other.trace, "two runs of one seed differ");
        assert!(run(4).trace != one.trace);
    }

    #[test]
    #[ignore = ".ci/run seeds"]
    fn only_outsiders_are_denied_while_authentication_is_toggled() {
        // In some seeds, faults prevent the operator from getting that far.
        let turned_on_and_off = (1..=12).filter(|&seed| {
            let outcome = World::new(seed, 40, Mix::from_iter([Workload::Users]), true).run();
            assert_eq!(outcome.violation, None, "seed {seed}");
            ["Enable(", "Disable(", "Denied("]
                .iter()
                .all(|it| outcome.trace.contains(it))
        });
        assert_eq!(turned_on_and_off.take(3).count(), 3);
    }

    #[test]
    fn the_workloads_of_queue_checkers_and_guards_get_past_their_set_up() {
        let mix = Mix::from_iter([Workload::Dispatch, Workload::Retention, Workload::Guards]);
        let operations = vec![
            "job_extended",
            "jobs_purged",
            "job_key_known",
            "wait_parked",
            "guard_accepted",
        ];
        assert_all_occur(mix, 1..=10, 40, operations);
    }

    /// Runs these seeds for `seconds` each, without a violation, until each operation has occurred.
    fn assert_all_occur(mix: Mix, seeds: RangeInclusive<u64>, seconds: u64, mut unseen: Vec<&str>) {
        let are_all_seen = seeds.into_iter().any(|seed| {
            let outcome = World::new(seed, seconds, mix, false).run();
            assert_eq!(outcome.violation, None, "seed {seed}");
            let missing = outcome.tally.missing();
            unseen.retain(|it| missing.contains(it));
            unseen.is_empty()
        });
        assert!(are_all_seen, "{unseen:?}");
    }

    #[test]
    fn jobs_resume_time_out_and_are_found_at_the_quota() {
        let mix = Mix::from_iter([Workload::Status, Workload::Alarms]);
        let operations = vec![
            "job_resumed",
            "progress_dropped",
            "progress_stale",
            "progress_of_old_body",
            "timeout_wait_lengthened",
            "kept_job_found",
        ];
        assert_all_occur(mix, 1..=20, 40, operations);
    }

    #[test]
    #[ignore = ".ci/run seeds"]
    fn groups_are_limited_and_takes_span_queues() {
        let mix = Mix::from_iter([Workload::Tenants, Workload::Suspects]);
        let operations = vec![
            "group_limited",
            "group_snoozed",
            "taken_from_several_queues",
        ];
        assert_all_occur(mix, 1..=10, 40, operations);
    }

    #[test]
    fn candidates_move_preempt_and_are_forced_out_and_slots_move() {
        let mix = Mix::from_iter([Workload::Succession, Workload::Slots]);
        let operations = vec![
            "candidate_moved",
            "leader_preempted",
            "leader_forced_out",
            "chosen_elected",
            "etcd_elected",
            "slot_moved",
            "slots_even",
        ];
        assert_all_occur(mix, 1..=10, 40, operations);
    }

    #[test]
    #[ignore = ".ci/run seeds"]
    fn a_backlog_is_packed_merged_fetched_and_repaired() {
        let operations = vec![
            "payloads_packed",
            "packs_merged",
            "payloads_fetched",
            "payloads_repaired",
            "crash_during_pack",
        ];
        let mix = Mix::from_iter([Workload::Backlog]);
        assert_all_occur(mix, 1..=20, 40, operations);
    }

    #[test]
    #[ignore = ".ci/run seeds"]
    fn the_isolation_workload_fills_the_quota_and_saturates_the_links() {
        let outcome = World::new(1, 60, Mix::from_iter([Workload::Isolation]), false).run();
        assert_eq!(outcome.violation, None);
        let missing = outcome.tally.missing();
        assert!(!missing.contains(&"space_short") && !missing.contains(&"saturated_links"));
    }

    #[test]
    #[ignore = ".ci/run seeds"]
    fn each_kind_of_sick_disk_costs_one_member() {
        let kinds = ["log", "packs", "checkpoints"]
            .map(|files| ["uneven", "hung", "unreadable"].map(|it| format!("{it}_{files}")));
        let operations = Vec::from_iter(kinds.iter().flatten().map(String::as_str));
        let mix = Mix::from_iter([Workload::Disks]);
        assert_all_occur(mix, 1..=20, 60, operations);
    }

    #[test]
    #[ignore = ".ci/run seeds"]
    fn locks_and_cycles_go_on_while_the_quota_and_the_disks_are_full() {
        let operations = vec![
            "disk_filled",
            "write_postponed",
            "locked_during_alarm",
            "cycle_moved",
        ];
        let mix = Mix::from_iter([Workload::Space]);
        assert_all_occur(mix, 1..=40, 60, operations);
    }

    #[test]
    fn deaf_owners_learn_of_losses_from_their_renewals() {
        let outcome = World::new(1, 60, Mix::from_iter([Workload::Owners]), false).run();
        assert_eq!(outcome.violation, None);
        let missing = outcome.tally.missing();
        assert!(
            !missing.contains(&"loss_heard_on_renewal")
                && !missing.contains(&"renewed_without_news")
        );
    }

    /// In this seed, all workloads share a quota of 60 KiB.
    #[test]
    #[ignore = ".ci/run seeds"]
    fn leases_may_be_rejected_for_as_long_as_the_quota_is_used_up() {
        let outcome = World::new(216_261_248_071_330, 60, Mix::default(), false).run();
        assert_eq!(outcome.violation, None);
    }

    /// In this seed, a crash leaves three checkpoints on a disk without room for a fourth.
    #[test]
    #[ignore = ".ci/run seeds"]
    fn a_member_makes_room_for_the_checkpoint_that_it_fetches() {
        let outcome = World::new(1_014, 60, Mix::from_iter([Workload::Space]), false).run();
        assert_eq!(outcome.violation, None);
    }

    /// In this seed, its slow disk makes the node need a second checkpoint just before the drain.
    #[test]
    fn a_former_leader_catches_up_once_its_disk_is_fast_again() {
        let outcome = World::new(7_712_054, 60, Mix::default(), false).run();
        assert_eq!(outcome.violation, None);
    }

    #[test]
    #[ignore = ".ci/run seeds"]
    fn a_few_simulated_seeds_find_no_violation() {
        let mut operations = 0;
        for seed in 1..=6 {
            let outcome = World::new(seed, 40, Mix::default(), false).run();
            assert_eq!(outcome.violation, None, "seed {seed}");
            operations += outcome.tally.operations();
        }
        assert!(operations > 6 * 40 * 50, "too few operations: {operations}");
    }
}
