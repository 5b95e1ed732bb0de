//! A simulated server: the real replica and log, on a disk that can crash. It is driven as the
//! server's event loop drives it. Syncs, pauses and restarts take simulated time.
//!
//! In reading order: [`start`], [`requests`], [`iteration`] with [`streams`] and [`leases`],
//! [`log_reads`], [`checkpoints`], [`packs`], [`install`], [`volume`], then [`faults`] and [`damage`].

mod checkpoints;
mod damage;
mod faults;
mod full_disk;
mod install;
mod iteration;
mod leases;
mod log_reads;
mod packs;
mod requests;
mod start;
mod streams;
mod volume;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use conclave_core::{
    checkpoint::{Part, Schedule, SimCheckpoints},
    disk::SimDisk,
    flow::Window,
    ids::{Index, NodeId},
    log::{Batch, Log},
    replica::{Input, Now, Replica, Role},
    roster::Roster,
};
use conclave_primitives::Coordinator;

use self::{install::Receiving, log_reads::SlowReplay, packs::Packs, volume::FiniteDisk};
pub(crate) use self::{
    install::{Step, run_step},
    log_reads::Reading,
    packs::step as pack_step,
};
use super::{
    alarm::Alarm,
    clock::Clock,
    context::{CallInfo, SimContext},
    sickness::{Files, Health},
    slow_leader::SlowDisk,
};
use crate::checkers::early_expiry::Moment;

/// The cluster that all nodes belong to.
pub(crate) const CLUSTER: u64 = 0xC0_9C1A;

#[derive(Debug)]
pub(crate) struct Node {
    index: usize,
    disk: SimDisk,
    checkpoints: SimCheckpoints,
    pack_disk: SimDisk,
    /// What these three share, unless their space is unlimited.
    finite: Option<FiniteDisk>,
    /// From this entry on, its packs have even the payloads that die later.
    complete_from: Index,
    has_installed: bool,
    /// The cluster configuration on disk.
    membership: Arc<Roster>,
    /// The member was removed, and never restarts.
    is_retired: bool,
    clock: Clock,
    /// The offset of its wall clock from true time.
    wrong_ms: i64,
    running: Option<Running>,
    /// The number of starts.
    boot: u64,
    /// The number of pauses.
    pauses: u64,
    paused: bool,
    paused_us: u64,
    /// Syncs take this many times longer than usual.
    slowness: u64,
    /// And this much longer.
    pub(super) slow_disk: SlowDisk,
    /// Whether its replica has ever found the disk slow.
    had_slow_disk: bool,
    health: Health,
    fails_next_sync: bool,
    /// Triggers the next event loop iteration.
    alarm: Alarm,
}

#[derive(Debug)]
struct Running {
    replica: Replica<Coordinator>,
    /// Identifies this start of the process.
    process: u64,
    log: Log<SimDisk>,
    /// `None` unless the seed has payloads.
    packs: Option<Packs>,
    schedule: Schedule,
    /// The checkpoint that is being written.
    checkpoint: Option<Index>,
    /// The parts of the frozen view read so far, for the next checkpoint.
    parts: Vec<Part>,
    /// The checkpoint that is being fetched from another node.
    receiving: Option<Receiving>,
    /// The finished fetch, until its checkpoint is installed.
    received: Option<Receiving>,
    /// A fetch has ended, but the replica has not taken its result yet.
    has_received: bool,
    /// A fetched checkpoint that the log already continues from, but that is not renamed yet.
    adopts: Option<Index>,
    /// Checkpoints sent to other nodes: the receiver, the index, and until when the log after it is
    /// retained.
    sent: Vec<(NodeId, Index, u64)>,
    inbox: Vec<Input<Coordinator>>,
    sync: Option<Sync>,
    /// Batches that are not written to the log yet.
    unsaved: Vec<Batch>,
    /// How many batches have been written to the log before these.
    handed: u64,
    /// The size of those in the last sync.
    sync_bytes: u64,
    /// Calls with bulk data.
    window: Window<requests::Bulk>,
    /// What it has measured and decided about its disk.
    disk_facts: full_disk::Facts,
    callers: BTreeMap<u64, Caller>,
    /// Calls that were abandoned before they arrived.
    hung_up: BTreeSet<(usize, u64)>,
    calls: u64,
    applied: u64,
    /// The commit index that it found at its start.
    saved_commit: Index,
    /// Set if it reads its log slowly until that is applied.
    slow_replay: Option<SlowReplay>,
    /// Whether it was handing over to a higher priority in its last iteration.
    was_yielding: bool,
}

/// A sync in progress. The log cannot be used until it ends.
#[derive(Clone, Copy, Debug)]
struct Sync {
    since_us: u64,
    /// The event loop blocks until it ends.
    blocks: bool,
    /// It ended while the node was paused.
    is_unnoticed: bool,
}

/// The client that waits for a response.
#[derive(Clone, Copy, Debug)]
struct Caller {
    actor: usize,
    id: u64,
    sent: Moment,
    about: CallInfo,
    is_command: bool,
    /// The oldest entry whose state may decide the call.
    oldest: Index,
}

impl Node {
    pub(crate) fn index(&self) -> usize {
        self.index
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused
    }

    pub(crate) fn had_slow_disk(&self) -> bool {
        self.had_slow_disk
    }

    pub(crate) fn health(&self) -> Health {
        self.health
    }

    pub(crate) fn set_health(&mut self, health: Health) {
        self.health = health;
        self.pack_disk
            .fail_reads(health.is_unreadable(Files::Packs));
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.replica()
            .is_some_and(|replica| replica.status().role == Role::Leader)
    }

    pub(crate) fn replica(&self) -> Option<&Replica<Coordinator>> {
        self.running.as_ref().map(|running| &running.replica)
    }

    fn clocks(&self, context: &SimContext) -> Now {
        Now {
            boot_us: self.clock.local(context.now_us),
            date_ms: wall_ms(context.now_us).saturating_add_signed(self.wrong_ms),
        }
    }
}

/// The true wall-clock time.
pub(crate) fn wall_ms(now_us: u64) -> u64 {
    1_800_000_000_000 + now_us / 1_000
}

/// The member ID for a node index.
pub(crate) fn id(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

/// The node index for a member ID.
pub(crate) fn index(id: NodeId) -> usize {
    usize::try_from(id.0 - 1).expect("member IDs are small")
}
