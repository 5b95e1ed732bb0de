//! Moves the leadership away from a member whose background disk I/O hangs.
//!
//! Two threads use the disk without blocking the event loop: one writes job bodies to packs, and
//! one reads evicted log entries. If either hangs, or the packs have no disk space, the leader
//! still sends heartbeats, so no election happens. Yet the cluster cannot work, and this module
//! watches for the two ways in which that shows:
//!
//! - **Applying has stopped.** The member is *stalled* once it has applied none of its committed
//!   entries for two election timeouts, which is one second by default. Such a leader renews no
//!   session, since an entry that it has not applied may end that session. Within a TTL, all
//!   clients would lose their locks.
//! - **The packs lag.** The leader holds back the new jobs of the whole cluster while too many
//!   payloads wait in its memory. Applying then goes on without those jobs, and the first check
//!   notices nothing. So a pack has its own time limit: five seconds, or two election timeouts if
//!   that is longer.
//!
//! In both cases the leader hands over to a voter whose log is up to date. For lagging packs alone,
//! it does so only if that voter's packs keep up. All members may have the same trouble, so the
//! pause between one member's transfers doubles, up to 30 s. See also
//! `docs/internals/decisions/slow-disks.md`.

use crate::{
    ids::NodeId,
    machine::Machine,
    planted,
    replica::{base::Base, leader::Leadership, payloads::Payloads},
};

/// A member is stalled once it has applied none of its committed entries for this many election
/// timeouts. That is about as long as it takes to replace a leader that is silent.
const ELECTIONS_STALLED: u64 = 2;
/// How long a leader may hold back the cluster's new jobs for one pack before it hands over. Longer
/// than the limit for applying, since a pack is a large write, and locks and keys still work.
const PACK_US_MAX: u64 = 5_000_000;
/// The pause between two transfers by one member doubles up to this, since all may be stalled.
const PAUSE_US_MAX: u64 = 30_000_000;
/// If no transfer follows within this time after a pause has ended, the next pause is the shortest
/// again. The warning is repeated as often.
const FORGET_AFTER_US: u64 = 60_000_000;

/// Whether this member is stuck, and when it may next hand over for that reason.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    /// How long the applied index has stood still although committed entries are waiting.
    applying: Wait,
    /// How long the same payload has been the oldest to wait for a pack, while the packs lag.
    packing: Wait,
    is_stalled: bool,
    /// Whether the current stall was logged.
    has_warned: bool,
    next_warning_us: u64,
    pause_us: u64,
    next_transfer_us: u64,
}

/// Measures how long some work has waited for the same item. It counts ticks, so that a pause of the
/// whole process does not count.
#[derive(Debug, Default)]
struct Wait {
    item: Option<u64>,
    waited_us: u64,
}

impl Wait {
    fn tick(&mut self, item: Option<u64>, tick_us: u64) -> u64 {
        let is_same = item.is_some() && item == self.item;
        self.waited_us = if is_same { self.waited_us + tick_us } else { 0 };
        self.item = item;
        self.waited_us
    }
}

impl Stalls {
    /// Whether this member has stopped applying its committed entries.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Checks for progress. A leader that has made none returns a member to hand over to.
    pub(super) fn tick<M: Machine>(
        &mut self,
        base: &Base<M>,
        leadership: Option<&Leadership>,
        payloads: &Payloads,
    ) -> Option<NodeId> {
        let applied = base.state.applied();
        let patience_us = ELECTIONS_STALLED * base.election_us();
        let is_due = base.consensus.has_state() && applied < base.consensus.committed();
        let waited_us = self
            .applying
            .tick(is_due.then_some(applied), base.tick_us());
        self.is_stalled = waited_us >= patience_us;
        // New jobs wait for the leader's packs, so lagging packs may never get to stop applying.
        let packing_us = self.packing.tick(payloads.lagging_from(), base.tick_us());
        let cause = match payloads.lagging_from() {
            Some(_) => "job bodies are not being written",
            None => "the log is not being read",
        };
        self.log(cause, base.now.boot_us);
        let is_stuck = self.is_stalled || packing_us >= patience_us.max(PACK_US_MAX);
        if !is_stuck || base.now.boot_us < self.next_transfer_us || planted!(IgnoreAStall) {
            return None;
        }
        let to = next_voter(base, leadership?, payloads)?;
        if !self.is_stalled && payloads.lags_at(to) {
            // Do not hand over to a voter whose packs lag too: it would also hold back new jobs, and
            // might even stall.
            return None;
        }
        tracing::warn!(%to, cause, "this leader waits for its disk; transferring leadership");
        self.pause(patience_us, base.now.boot_us);
        Some(to)
    }

    fn pause(&mut self, shortest_us: u64, now_us: u64) {
        let is_repeated = now_us < self.next_transfer_us + FORGET_AFTER_US;
        let doubled_us = if is_repeated { 2 * self.pause_us } else { 0 };
        self.pause_us = doubled_us.min(PAUSE_US_MAX).max(shortest_us);
        self.next_transfer_us = now_us + self.pause_us;
    }

    fn log(&mut self, cause: &str, now_us: u64) {
        if self.is_stalled && now_us >= self.next_warning_us {
            (self.has_warned, self.next_warning_us) = (true, now_us + FORGET_AFTER_US);
            tracing::warn!(cause, "this member has stalled; check its disk");
        } else if !self.is_stalled && self.has_warned {
            self.has_warned = false;
            tracing::info!("this member applies entries again");
        }
    }
}

/// Chooses the voter to hand over to, preferring those whose packs keep up. Among equals it takes
/// the next one in the order of IDs, so that two stalled members do not pass the leadership back
/// and forth.
fn next_voter<M: Machine>(
    base: &Base<M>,
    leadership: &Leadership,
    payloads: &Payloads,
) -> Option<NodeId> {
    let own = base.config.node;
    let is_fit = |id: &NodeId| *id != own && leadership.is_in_sync(base, *id);
    let fit = base.roster().voters().filter(is_fit);
    fit.min_by_key(|id| (payloads.lags_at(*id), *id < own, *id))
}
