//! Which workloads run together in a seed.
//!
//! Most seeds have only a few. They take less CPU time, and each workload reaches states that the
//! others would disturb, such as an idle cluster. One seed in ten has all of them.

use std::fmt;

use clap::ValueEnum;

use crate::rng::Rng;

/// A group of clients, or a condition under which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Locks and elections, also through etcd's API.
    Locks,
    /// Calls that are guarded by those locks.
    Guards,
    /// Shared locks, semaphores and sets of locks.
    Sharing,
    Barriers,
    /// Linearizable reads and writes of a few keys.
    Registers,
    /// Transactions and ranges.
    Keys,
    /// Watchers of those keys.
    Watches,
    Leases,
    /// Counters and sequences.
    Counters,
    Timestamps,
    Jobs,
    /// A queue with limits, timeouts and results.
    Policies,
    Schedules,
    /// Queues with halting or unordered groups, batches, replaced jobs and an operator.
    Ordering,
    /// A fair queue whose workers wait, disconnect and extend their claims.
    Dispatch,
    /// A queue with retained keys, maximum waits and purges.
    Retention,
    /// The operator changes users, and outsiders call without permission.
    Users,
    /// Two operators add, promote and remove members.
    Members,
    /// The quota is so small that the other workloads exceed it repeatedly.
    Alarms,
    /// A backlog fills the quota, and a producer saturates slow links. It runs with few others.
    Isolation,
    /// An election with priorities and transfers, in which etcd clients and released ones contend.
    Succession,
    /// Slots whose members join, drain, leave and crash.
    Slots,
    /// The bodies of all jobs are payloads, and a queue fills and drains.
    Backlog,
    /// Sick disks are the only faults, and renewals and writes are timed. It runs with few others.
    Disks,
    /// Keys and all kinds of jobs fill the quota or finite disks. It runs alone.
    Space,
    /// Leaders and owners of slots hear no events, and some crash in a loop. It runs alone.
    Owners,
    /// Readers pin and hold a safe point, pause and crash, while others advance it or raise timestamps.
    SafePoints,
    /// Whole fleets of instances and workers fail or die together, and some jobs crash their workers.
    /// It runs alone.
    Penalties,
    /// Jobs with progress, snoozes and timeouts, and searches of finished ones.
    Status,
    /// Groups with rates, pauses and limits of their own, whose workers wait in several queues.
    Tenants,
    /// Workers that take from several queues, and crash.
    Suspects,
    /// Groups and batches without settings, whose claims are cancelled and time out.
    Dependencies,
}

/// These are drawn from a stream of their own, and not for the seeds that tests and planted bugs
/// name. So they do not change what those seeds do.
const ADDED: [Workload; 8] = [
    Workload::Succession,
    Workload::Slots,
    Workload::Backlog,
    Workload::SafePoints,
    Workload::Status,
    Workload::Tenants,
    Workload::Suspects,
    Workload::Dependencies,
];
const NAMED_SEEDS: u64 = 100;

/// These change the settings, so the full mix lacks them.
pub(crate) const SPECIAL: [Workload; 6] = [
    Workload::Penalties,
    Workload::Owners,
    Workload::Alarms,
    Workload::Isolation,
    Workload::Disks,
    Workload::Space,
];

/// The workloads that take so little space that they cannot be why a small queue is rejected.
const BESIDE_ISOLATION: [Workload; 6] = [
    Workload::Locks,
    Workload::Guards,
    Workload::Registers,
    Workload::Timestamps,
    Workload::Users,
    Workload::Isolation,
];

/// Per million seeds.
const FULL_MIX: u64 = 100_000;
const EACH: u64 = 250_000;
const ALARMS: u64 = 150_000;
const ISOLATION: u64 = 80_000;
const APART: u64 = 80_000;

/// A set of workloads.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Mix(u64);

impl Mix {
    /// Draws workloads in addition to the `required` ones.
    pub(crate) fn draw(rng: &mut Rng, seed: u64, required: Self) -> Self {
        let is_full = rng.chance(FULL_MIX);
        let mut mix = Self::default();
        while mix == Self::default() {
            // Changing members rules out some faults, so the full mix does not imply it.
            let is_drawn = |it: &Workload| rng.chance(EACH) || is_full && *it != Workload::Members;
            let others = Self::all().filter(|it| !SPECIAL.contains(it));
            let others = others.filter(|it| !ADDED.contains(it));
            mix = others.filter(is_drawn).collect();
        }
        if seed >= NAMED_SEEDS {
            let mut own = Rng::new(!seed);
            let added = ADDED.into_iter().filter(|_| own.chance(EACH) || is_full);
            mix.0 |= added.collect::<Self>().0;
        }
        if rng.chance(ALARMS) {
            mix.0 |= Self::from_iter([Workload::Alarms]).0;
        }
        let beside = Self::from_iter(BESIDE_ISOLATION);
        if rng.chance(ISOLATION) && required == Self::default() || required.has(Workload::Isolation)
        {
            mix.0 = mix.0 & beside.0 | Self::from_iter([Workload::Locks, Workload::Isolation]).0;
        }
        let apart: [(u32, &[Workload]); 4] = [
            (40, &[Workload::Penalties]),
            (48, &[Workload::Owners]),
            (32, &[Workload::Disks, Workload::Locks, Workload::Backlog]),
            (16, &[Workload::Space]),
        ];
        for (stream, workloads) in apart {
            let is_drawn = seed >= NAMED_SEEDS && Rng::new(seed.rotate_left(stream)).chance(APART);
            if is_drawn && required == Self::default() || required.has(workloads[0]) {
                mix = workloads.iter().copied().collect();
            }
        }
        mix.0 |= required.0;
        let needed = [
            (Workload::Guards, Workload::Locks),
            (Workload::Watches, Workload::Keys),
        ];
        let needed = needed.into_iter().filter(|(it, _)| mix.has(*it));
        Self(mix.0 | needed.map(|(_, it)| it).collect::<Self>().0)
    }

    pub(crate) fn has(self, workload: Workload) -> bool {
        self.0 >> workload as u32 & 1 == 1
    }

    pub(crate) fn workloads(self) -> impl Iterator<Item = Workload> {
        Self::all().filter(move |it| self.has(*it))
    }

    pub(crate) fn all() -> impl Iterator<Item = Workload> {
        Workload::value_variants().iter().copied()
    }
}

impl FromIterator<Workload> for Mix {
    fn from_iter<T: IntoIterator<Item = Workload>>(workloads: T) -> Self {
        Self(
            workloads
                .into_iter()
                .fold(0, |bits, it| bits | 1 << it as u32),
        )
    }
}

impl fmt::Debug for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.workloads()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_two_workloads_meet_and_each_is_sometimes_absent() {
        let draw = |seed| Mix::draw(&mut Rng::new(seed), seed, Mix::default());
        let mixes = Vec::from_iter((0..300).map(draw));
        for one in Mix::all() {
            assert!(mixes.iter().any(|mix| !mix.has(one)), "{one:?}");
            let is_apart = |it| it != Workload::Alarms && SPECIAL.contains(&it);
            let meets = |other: &Workload| !is_apart(one) && !is_apart(*other);
            assert!(mixes.iter().any(|mix| mix.has(one)), "{one:?}");
            for other in Mix::all().filter(meets) {
                assert!(mixes.iter().any(|mix| mix.has(one) && mix.has(other)));
            }
        }
    }
}
