//! A node's packs: the work of the thread that keeps them, their repair, and damage to their files.
//!
//! A step of that work is one event, but the power may fail between any two of its disk operations.

use std::{io, mem, sync::Arc};

use conclave_core::{
    disk::{Disk as _, SimDisk},
    ids::Index,
    limits,
    machine::Machine as _,
    payloads::{Cut, Importer, Payload, PayloadId, Store, Tolerance},
    replica::{AnswerBody, Replica},
    space::Tightness,
};
use conclave_primitives::{
    Coordinator,
    coordinator::{QueryResult, Reply},
    queue::{self, JobNumber, payload},
};
use conclave_proto::internal::Job;

use super::{Node, Running};
use crate::sim::{
    context::{Event, SimContext},
    sickness::Files,
    tally::{Fault, Operation},
};

/// The probability that the power fails while a pack is written, and during a merge, per million.
const POWER_FAILS: u64 = 30_000;
const POWER_FAILS_IN_MERGE: u64 = 100_000;
/// The probability that a cut which follows a death is settled at once, and the node then crashes.
const CRASHES_AFTER_DEATH: u64 = 500_000;
/// The probability that a step damages a file, per million.
const DAMAGES: u64 = 20_000;
/// The probability that an iteration is followed by reading all payloads, per million.
const CHECKS: u64 = 10_000;
/// Only this node's files are damaged, so that the others have every payload.
const DAMAGED_NODE: usize = 0;
/// Where the payloads of a small pack begin.
const INDEX_BYTES: usize = 8_192;
const TICK_US: u64 = 300_000;

/// The store of a running node.
#[derive(Debug)]
pub(super) struct Packs {
    pub(super) store: Arc<Store>,
    /// The newest cut, which each step settles again, as the server does.
    cut: Option<Cut>,
    next_step_us: u64,
    /// The last pack that was verified.
    verified: u64,
    /// Whether the payloads were read since the state became complete.
    is_checked: bool,
    /// The size of the live payloads after the last iteration.
    live: u64,
}

/// Runs a step at a node.
pub(crate) fn step(nodes: &mut [Node], node: usize, context: &mut SimContext) {
    let is_due = |packs: &Packs| packs.next_step_us == context.now_us;
    let Some(store) = nodes[node]
        .packs()
        .filter(|it| is_due(it))
        .map(|it| Arc::clone(&it.store))
    else {
        return;
    };
    nodes[node].plan_step(u64::MAX, TICK_US, context);
    // An uneven disk misses some steps, and a hung one all.
    let delay_us = nodes[node].health.delay_us(Files::Packs, context);
    if nodes[node].paused || delay_us > TICK_US / 4 {
        return;
    }
    let peer = context.rng.index(nodes.len());
    let peer = nodes[peer]
        .packs()
        .filter(|_| peer != node && !context.network.is_cut(peer, node));
    let peer = peer.map(|it| Arc::clone(&it.store));
    let repaired = peer.as_ref().map(|it| read(it, &store.missing_after(0)));
    nodes[node].keep_packs(repaired.unwrap_or_default(), context);
    let may_damage = node == DAMAGED_NODE && !context.settings.members && context.faults_active();
    if let Some(peer) = peer.filter(|_| may_damage && context.rng.chance(DAMAGES)) {
        nodes[node].damage_pack(&peer, context);
    }
}

/// Those of these payloads that a store has.
pub(super) fn read(store: &Store, mut ids: &[PayloadId]) -> Vec<Payload> {
    let found = store.read_some(&mut ids, u64::MAX);
    found.intact.into_values().collect()
}

/// What a store sends to a member that has the payloads up to an ID.
pub(super) fn read_after(store: &Store, mut after: PayloadId) -> Vec<Payload> {
    let mut payloads = Vec::new();
    while let ids @ [.., last] = &store.ids_after(after)[..] {
        payloads.extend(read(store, ids));
        after = *last;
    }
    payloads
}

fn import(store: &Arc<Store>, payloads: Vec<Payload>) -> io::Result<()> {
    let mut importer = Importer::new(Arc::clone(store));
    payloads.into_iter().try_for_each(|it| importer.push(it))?;
    importer.flush()
}

fn crashes(chance: u64, context: &mut SimContext) -> bool {
    context.faults_active() && !context.settings.has_unequal_disks() && context.rng.chance(chance)
}

/// Sometimes lets the power fail within the next few operations of a disk.
fn threaten(disk: &mut SimDisk, chance: u64, context: &mut SimContext) {
    disk.cut_power_after(if crashes(chance, context) {
        context.rng.below(7)
    } else {
        u64::MAX
    });
}

impl Packs {
    fn work(
        &mut self,
        disk: &mut SimDisk,
        repaired: Vec<Payload>,
        is_tight: bool,
        context: &mut SimContext,
    ) -> io::Result<()> {
        let store = &self.store;
        if let Some(cut) = &self.cut {
            threaten(disk, POWER_FAILS, context);
            let before = store.highest();
            store.settle(cut)?;
            if store.highest() > before {
                context.did(Operation::Packed);
            }
        }
        if !repaired.is_empty() {
            import(store, repaired)?;
            context.did(Operation::PayloadRepaired);
        }
        let is_idle = !context.faults_active() || context.rng.chance(300_000);
        let tolerance = if is_tight {
            Tolerance::Low
        } else if is_idle {
            Tolerance::Normal
        } else {
            Tolerance::High
        };
        threaten(disk, POWER_FAILS_IN_MERGE, context);
        while store.merge(tolerance)? {
            context.did(Operation::PacksMerged);
        }
        disk.cut_power_after(u64::MAX);
        store.check_files()?;
        store.verify_suspect();
        // Slowly during faults, so that reads and restarts meet the damage too.
        for _ in 0..if context.faults_active() { 1 } else { 16 } {
            self.verified = store.verify_after(self.verified).map_or(0, |it| it.0);
        }
        Ok(())
    }
}

impl Node {
    pub(super) fn packs(&self) -> Option<&Packs> {
        self.running.as_ref()?.packs.as_ref()
    }

    /// Gives a starting replica its store, if this seed has payloads.
    pub(super) fn open_packs(
        &mut self,
        replica: &mut Replica<Coordinator>,
        saved_commit: Index,
        context: &mut SimContext,
    ) -> Option<Packs> {
        let (disk, memory) = (self.pack_disk.clone(), context.settings.payload_memory?);
        let opened = Store::open(disk.clone(), disk.shared_reader(), memory);
        let store = opened
            .map_err(|error| context.checks.node_failed(self.index, &error))
            .ok()?;
        let inline_bytes_max = self.finite.map_or(0, |_| limits::INLINE_BYTES_MAX);
        replica.keep_payloads(Arc::clone(&store), u64::MAX, inline_bytes_max);
        self.complete_from = self.complete_from.max(saved_commit);
        if self.health.is_unreadable(Files::Packs) {
            // It may delete packs that are ahead of its state, and get those payloads as a repair.
            context.checks.replay.payloads.excuse_all();
        }
        Some(Packs {
            store,
            cut: None,
            next_step_us: u64::MAX,
            verified: 0,
            is_checked: false,
            live: 0,
        })
    }

    /// Schedules a step, unless one is due by `by_us`.
    fn plan_step(&mut self, by_us: u64, within_us: u64, context: &mut SimContext) {
        let Some(packs) = self.running.as_mut().and_then(|it| it.packs.as_mut()) else {
            return;
        };
        if packs.next_step_us <= context.now_us || packs.next_step_us > by_us {
            packs.next_step_us = context.now_us + 1 + context.rng.below(within_us);
            context.schedule(packs.next_step_us, Event::Pack { node: self.index });
        }
    }

    /// Ends an iteration: passes on the replica's cut, and sometimes checks the store.
    pub(super) fn drive_packs(&mut self, context: &mut SimContext) {
        let Some(Running {
            replica,
            packs: Some(packs),
            ..
        }) = &mut self.running
        else {
            return;
        };
        let verdict = context
            .checks
            .replay
            .payloads
            .within_memory(self.index, &packs.store);
        context.checks.note(verdict);
        let is_complete = replica.state().applied() >= self.complete_from;
        let must_check = is_complete && !mem::replace(&mut packs.is_checked, true);
        let (cut, live) = (
            replica.take_cut(),
            replica.state().machine().footprint().payload_bytes,
        );
        let has_deaths = mem::replace(&mut packs.live, live) > live;
        if cut.is_some() && has_deaths && crashes(CRASHES_AFTER_DEATH, context) {
            // Before the next sync, which would save that they are committed.
            packs.cut = cut;
            self.keep_packs(Vec::new(), context);
            if self.running.is_some() {
                self.crash_for_a_while(context);
            }
            return;
        }
        if cut.is_some() || packs.next_step_us == u64::MAX {
            packs.cut = cut.or_else(|| packs.cut.take());
            let within_us = 1 + context.rng.skewed(100_000);
            self.plan_step(context.now_us + within_us, within_us, context);
        }
        if must_check || context.rng.chance(CHECKS) {
            self.check_payloads(context);
        }
    }

    fn keep_packs(&mut self, repaired: Vec<Payload>, context: &mut SimContext) {
        self.share_disk();
        let tightness = self.replica().map(|it| it.disk_tightness().of_packs());
        let is_tight = tightness > Some(Tightness::Ample);
        let Some(packs) = self.running.as_mut().and_then(|it| it.packs.as_mut()) else {
            return;
        };
        match packs.work(&mut self.pack_disk, repaired, is_tight, context) {
            Err(error) => self.packs_failed(&error, context),
            Ok(()) => self.alarm.set(context.now_us, context),
        }
        self.share_disk();
    }

    /// Stores payloads that another node has sent before a checkpoint. Returns whether it could.
    pub(super) fn import(&mut self, payloads: Vec<Payload>, context: &mut SimContext) -> bool {
        let store = self.packs().map(|it| Arc::clone(&it.store));
        let Some(store) = store.filter(|_| !payloads.is_empty()) else {
            return true;
        };
        context.did(Operation::PayloadFetched);
        self.share_disk();
        threaten(&mut self.pack_disk, POWER_FAILS, context);
        let imported = import(&store, payloads);
        match &imported {
            Ok(()) => self.pack_disk.cut_power_after(u64::MAX),
            Err(error) => self.packs_failed(error, context),
        }
        imported.is_ok()
    }

    /// A failure without a power cut or a full disk is a violation.
    fn packs_failed(&mut self, error: &io::Error, context: &mut SimContext) {
        let has_power = self.pack_disk.list().is_ok();
        if has_power && error.kind() == io::ErrorKind::StorageFull {
            context.did(Operation::WritePostponed);
            return self.pack_disk.cut_power_after(u64::MAX);
        } else if has_power {
            return context.checks.node_failed(self.index, error);
        }
        context.tally.fault(Fault::CrashDuringPack);
        self.crash_for_a_while(context);
    }

    /// Damages a file, if the peer has all live payloads on disk that this node has.
    fn damage_pack(&mut self, peer: &Store, context: &mut SimContext) {
        let files = self.pack_disk.list().unwrap_or_default();
        let Some(packs) = self.packs().filter(|_| !files.is_empty()) else {
            return;
        };
        let mut held = packs.store.ids_after(0);
        held.retain(|id| *id <= packs.store.highest());
        let live = context.checks.replay.live_payloads().ids;
        let needed = Vec::from_iter(held.iter().copied().filter(|id| live.contains(*id)));
        if needed.last() > Some(&peer.highest()) || read(peer, &needed).len() < needed.len() {
            return;
        }
        context.tally.fault(Fault::PackDamaged);
        context.checks.replay.payloads.damaged.extend(held);
        let (file, rng) = (&files[context.rng.index(files.len())], &mut context.rng);
        match rng.below(4) {
            0 => self.pack_disk.remove(file).expect("the file is listed"),
            1 => self
                .pack_disk
                .damage(file, |it| it.truncate(rng.index(it.len() + 1))),
            kind => self.pack_disk.damage(file, |bytes| {
                let from = if kind == 2 { 0 } else { INDEX_BYTES };
                let length = if kind == 2 {
                    24
                } else {
                    bytes.len().saturating_sub(from)
                };
                if let Some(byte) = bytes.get_mut(from + rng.index(length.max(1))) {
                    *byte ^= 1;
                }
            }),
        }
    }

    /// Whether damage excuses this node for lacking a payload, its own or that of a node that it
    /// has fetched from.
    fn is_excused(&self, id: PayloadId, context: &SimContext) -> bool {
        (self.index == DAMAGED_NODE || self.has_installed)
            && context.checks.replay.payloads.damaged.contains(&id)
    }

    /// The store must have the payloads of the state. Before `complete_from`, it may lack those that
    /// have died since.
    pub(super) fn check_payloads(&self, context: &mut SimContext) {
        let (Some(replica), Some(packs)) = (self.replica(), self.packs()) else {
            return;
        };
        let (state, replay) = (replica.state(), &context.checks.replay);
        let (own, newest) = (state.payloads().ids, replay.live_payloads().ids);
        let is_complete = state.applied() >= self.complete_from;
        let needed = own.iter().filter(|id| is_complete || newest.contains(*id));
        let needed = needed.filter(|id| !self.is_excused(*id, context));
        let verdict = replay.payloads.holds(self.index, &packs.store, needed);
        context.checks.note(verdict);
    }

    /// At the end, all damage is repaired and the garbage is gone.
    pub(crate) fn check_final_payloads(&self, context: &mut SimContext) {
        let (Some(replica), Some(packs)) = (self.replica(), self.packs()) else {
            return;
        };
        let (checker, live) = (&context.checks.replay.payloads, replica.state().payloads());
        let files = self.pack_disk.list().unwrap_or_default().len();
        let verdict = checker.holds(self.index, &packs.store, live.ids.iter());
        let verdict = verdict.and_then(|()| checker.is_tidy(self.index, &packs.store, files));
        context.checks.note(verdict);
    }
}

impl Running {
    /// Gives the jobs of a response their bodies, as the server does. One that the store lacks comes
    /// from the checker, which stands for the other members.
    pub(super) fn load_bodies(
        &self,
        node: usize,
        response: &mut AnswerBody<Coordinator>,
        context: &mut SimContext,
    ) {
        let Some(packs) = &self.packs else {
            return;
        };
        for (number, job) in jobs_in(response) {
            if job.payload.is_some() {
                let checker = &context.checks.replay.payloads;
                let read = checker.first_lacking(node, &packs.store, [number].into_iter());
                payload::attach(job, checker.contents(number));
                context.checks.note(read.map(drop));
            }
        }
    }
}

fn jobs_in(response: &mut AnswerBody<Coordinator>) -> Vec<(JobNumber, &mut Job)> {
    let listed = match response {
        AnswerBody::Machine(Ok(Reply::Queue(queue::Reply::Taken(taken)))) => {
            let jobs = taken.iter_mut();
            return jobs
                .filter_map(|it| Some((it.number, it.job.as_mut()?)))
                .collect();
        }
        AnswerBody::Query(QueryResult::Queue(queue::QueryResult::Jobs { jobs, .. })) => jobs,
        AnswerBody::Query(QueryResult::Search(found)) => &mut found.jobs,
        _ => return Vec::new(),
    };
    listed
        .iter_mut()
        .map(|it| (it.number, &mut it.job))
        .collect()
}
