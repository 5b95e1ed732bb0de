//! The parameters of a run, derived from its seed. Not every seed enables every fault: some bugs
//! need faults in one area and none in another.

use conclave_core::{limits, log::Layout, replica::Retention};

use super::{
    mix::{Mix, Workload},
    workloads::{flood, saturation},
};
use crate::{
    checkers::liveness::{DRAIN_US, RECOVERY_US},
    rng::Rng,
};

/// Heartbeat interval and election timeout of the nodes, with the defaults of `conclave serve`.
pub(crate) const HEARTBEAT_MS: u64 = 100;
/// How long a watcher waits for a message before it considers its stream broken.
pub(crate) const WATCH_TIMEOUT_US: u64 = 1_500_000;

/// See [`HEARTBEAT_MS`].
pub(crate) const ELECTION_MS: u64 = 500;

/// History retention; short, so that leaders compact in every run.
pub(crate) const RETENTION: Retention = Retention {
    revisions: 200,
    ms: 5_000,
    bytes: 256 << 10,
};

/// Network reliability and latency during the fault phase.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkConditions {
    /// Per million messages.
    pub(crate) lost: u64,
    /// Per million messages.
    pub(crate) doubled: u64,
    /// Per million messages; these take much longer than usual.
    pub(crate) late: u64,
    /// The typical latency.
    pub(crate) delay_us: u64,
    /// The maximum extra delay of a late message.
    pub(crate) late_us: u64,
}

impl NetworkConditions {
    pub(crate) const CALM: Self = Self {
        lost: 0,
        doubled: 0,
        late: 0,
        delay_us: 300,
        late_us: 0,
    };
}

/// Finite disks. All their sizes are 1/128 of a server's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceSettings {
    /// The size of the first node's disk, and how much larger each further one is.
    pub(crate) disk_bytes: u64,
    pub(crate) step_bytes: u64,
    /// What another program always keeps on each.
    pub(crate) foreign_bytes: u64,
    /// Whether anything but one cycle of queues competes for the space.
    is_crowded: bool,
    /// The reservations of jobs stop keys before those can raise the alarm, so some seeds have none.
    pub(crate) has_jobs: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The number of nodes, including removed ones.
    pub(crate) nodes: usize,
    pub(crate) mix: Mix,
    pub(crate) locks: usize,
    pub(crate) registers: u64,
    pub(crate) network: NetworkConditions,
    /// The typical sync latency.
    pub(crate) sync_us: u64,
    /// Entries between two checkpoints of a node.
    pub(crate) checkpoint_every: u64,
    /// Bytes of log retained for lagging nodes.
    pub(crate) log_bytes_max: u64,
    /// Bytes of log that nodes keep in memory; the rest is read from disk.
    pub(crate) log_cache_bytes: u64,
    /// The memory for payloads that are not in a pack; `None` if all jobs stay in their records.
    pub(crate) payload_memory: Option<u64>,
    /// The leader's disk slows down after the other faults.
    pub(crate) slow_leader: bool,
    /// Disks get [sick](super::sickness) during the fault phase.
    pub(crate) sick_disks: bool,
    /// At first, all of them at once.
    pub(crate) all_uneven: bool,
    pub(crate) space: Option<SpaceSettings>,
    /// Members have leader priorities, which change with each start.
    pub(crate) priorities: bool,
    /// The quota for the size of the state.
    pub(crate) quota_bytes: u64,
    /// The maximum bytes of events queued for one watch stream.
    pub(crate) watch_queue_bytes: u64,
    /// Members stay at the lowest apply version that is served.
    pub(crate) hold_upgrade: bool,
    /// Members that start from this time on no longer do, so the last restart upgrades the cluster.
    upgrade_us: Option<u64>,
    /// Authentication is enabled at times.
    pub(crate) users: bool,
    /// Members are added and removed.
    pub(crate) members: bool,
    /// The typical interval between faults.
    pub(crate) fault_gap_us: u64,
    /// The disabled kinds of faults, as a bit set.
    pub(crate) left_out: u64,
    /// When faults stop.
    pub(crate) heal_us: u64,
    /// When clients stop starting operations.
    pub(crate) drain_us: u64,
    pub(crate) end_us: u64,
}

impl Settings {
    /// Whether the cluster runs out of space at times.
    pub(crate) fn has_small_quota(&self) -> bool {
        self.quota_bytes < flood::QUOTA_BYTES
    }

    /// Whether a member that starts at this time holds the upgrade.
    pub(crate) fn holds_upgrade_at(&self, now_us: u64) -> bool {
        self.hold_upgrade && self.upgrade_us.is_none_or(|it| now_us < it)
    }

    /// Whether many clients and another program fill finite disks.
    pub(crate) fn is_crowded(&self) -> bool {
        self.space.is_some_and(|it| it.is_crowded)
    }

    /// Whether the data could outgrow a member's disk while that member is down.
    pub(crate) fn has_unequal_disks(&self) -> bool {
        self.space.is_some_and(|it| it.step_bytes > 0)
    }

    /// Small segments, so that compacting the log always has something to remove.
    pub(crate) fn layout(&self) -> Layout {
        Layout {
            segment_bytes: self.space.map_or(8 << 10, |_| 128 << 10),
            step_bytes: 2 << 10,
        }
    }

    /// Makes the quota run out before the disks.
    fn with_large_disks(self, has_jobs: bool) -> Self {
        Self {
            space: self.space.map(|space| SpaceSettings {
                disk_bytes: 4 * space.disk_bytes,
                has_jobs,
                ..space
            }),
            quota_bytes: flood::QUOTA_BYTES,
            ..self
        }
    }

    fn with_finite_disks(self, rng: &mut Rng) -> Self {
        let (step_bytes, foreign_bytes) = *pick(rng, &[(0, 0), (0, 2 << 20), (2 << 20, 0)]);
        let space = SpaceSettings {
            disk_bytes: rng.between(3 << 20, 6 << 20) + foreign_bytes,
            step_bytes,
            foreign_bytes,
            is_crowded: rng.chance(750_000),
            has_jobs: true,
        };
        Self {
            space: Some(space),
            quota_bytes: *pick(rng, &[1, 4]) * flood::QUOTA_BYTES,
            payload_memory: Some(512 << 10),
            // The clients need most of the time to fill the space.
            fault_gap_us: 4 * self.fault_gap_us,
            network: NetworkConditions::CALM,
            checkpoint_every: self.checkpoint_every.max(500),
            // The data could outgrow the smallest disk while its member is away.
            left_out: if step_bytes == 0 {
                self.left_out
            } else {
                u64::MAX
            },
            hold_upgrade: false,
            slow_leader: false,
            ..self
        }
    }

    /// Generates the settings for a seed.
    pub(crate) fn draw(rng: &mut Rng, seed: u64, sim_seconds: u64, required: Mix) -> Self {
        let mix = Mix::draw(rng, seed, required);
        let settings = Self::draw_for(rng, sim_seconds, mix);
        if mix.has(Workload::Space) {
            let settings = settings.with_finite_disks(rng);
            return match seed % 10 {
                0 => settings.with_large_disks(false),
                5 => settings.with_large_disks(true),
                _ => settings,
            };
        }
        if mix.has(Workload::Disks) {
            return Self {
                sick_disks: true,
                all_uneven: rng.chance(300_000),
                network: NetworkConditions::CALM,
                // A member that needs a checkpoint would not be healthy by the next sickness.
                log_bytes_max: 1 << 30,
                payload_memory: Some(8 << 10),
                hold_upgrade: false,
                slow_leader: false,
                ..settings
            };
        }
        if mix.has(Workload::Owners) || mix.has(Workload::Penalties) {
            return Self {
                // The sick instances go on in a healthy cluster.
                heal_us: settings.heal_us / 2,
                hold_upgrade: false,
                slow_leader: false,
                ..settings
            };
        }
        if !mix.has(Workload::Isolation) {
            return settings;
        }
        Self {
            quota_bytes: flood::QUOTA_BYTES,
            hold_upgrade: false,
            slow_leader: false,
            priorities: false,
            // Checkpoints of a full state would take most of the CPU time.
            checkpoint_every: settings.checkpoint_every.max(500),
            heal_us: settings.heal_us.saturating_sub(saturation::LASTS_US),
            ..settings
        }
    }

    fn draw_for(rng: &mut Rng, sim_seconds: u64, mix: Mix) -> Self {
        let end_us = sim_seconds * 1_000_000;
        // Recovery and draining get the times that `liveness` allows.
        let drain_us = end_us.saturating_sub(DRAIN_US);
        let heal_us = drain_us.saturating_sub(RECOVERY_US);
        Self {
            nodes: if rng.chance(700_000) { 3 } else { 5 },
            mix,
            locks: rng.between(1, 4) as usize,
            registers: rng.between(1, 3),
            network: NetworkConditions {
                lost: *pick(rng, &[0, 2_000, 10_000, 30_000]),
                doubled: *pick(rng, &[0, 2_000, 20_000]),
                late: *pick(rng, &[0, 1_000, 10_000]),
                delay_us: *pick(rng, &[100, 300, 1_000, 2_000]),
                late_us: *pick(rng, &[100_000, 1_000_000, 3_000_000]),
            },
            sync_us: *pick(rng, &[100, 300, 1_000]),
            checkpoint_every: *pick(rng, &[30, 100, 500, 1_000_000]),
            log_bytes_max: *pick(rng, &[16 << 10, 64 << 10, 1 << 30]),
            quota_bytes: if mix.has(Workload::Alarms) {
                *pick(rng, &[40 << 10, 60 << 10])
            } else {
                limits::QUOTA_BYTES_DEFAULT
            },
            watch_queue_bytes: *pick(rng, &[1 << 10, 4 << 10, limits::WATCH_QUEUE_BYTES_MAX]),
            hold_upgrade: rng.chance(150_000),
            upgrade_us: (mix.has(Workload::Succession)
                || mix.has(Workload::Slots)
                || mix.has(Workload::Backlog))
            .then_some(heal_us / 8),
            users: mix.has(Workload::Users),
            members: mix.has(Workload::Members),
            fault_gap_us: *pick(rng, &[500_000, 1_000_000, 2_000_000]),
            left_out: if rng.chance(500_000) {
                0
            } else {
                rng.next() & rng.next()
            },
            log_cache_bytes: *pick(rng, &[0, 4 << 10, 64 << 10, u64::MAX]),
            slow_leader: rng.chance(300_000),
            // From a stream of its own, so that the seeds without them still find their planted bugs.
            priorities: Rng::new(rng.clone().next()).chance(200_000),
            payload_memory: mix
                .has(Workload::Backlog)
                .then(|| *pick(rng, &[8 << 10, 64 << 10])),
            sick_disks: mix.has(Workload::Backlog) && rng.chance(300_000),
            all_uneven: false,
            space: None,
            heal_us,
            drain_us,
            end_us,
        }
    }
}

fn pick<'a, T>(rng: &mut Rng, choices: &'a [T]) -> &'a T {
    &choices[rng.index(choices.len())]
}
