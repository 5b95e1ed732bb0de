//! Passes the leadership to a better member: away from a slow disk (`slow_disk`) or a hung one
//! (`stall`), or to the member that the operator prefers (`priority`). `latency` derives another
//! figure from the sync times.

mod latency;
mod priority;
mod slow_disk;
mod stall;

pub(super) use self::priority::Priorities;
use self::{slow_disk::SyncTimes, stall::Stalls};
use super::{base::Base, leader::Leadership, payloads::Payloads};
use crate::machine::Machine;

#[derive(Debug)]
pub(super) struct Handover {
    pub(super) sync_times: SyncTimes,
    pub(super) stalls: Stalls,
    pub(super) priorities: Priorities,
}

impl Handover {
    pub(super) fn new(heartbeat_ms: u64) -> Self {
        Self {
            sync_times: SyncTimes::default(),
            stalls: Stalls::default(),
            priorities: Priorities::new(heartbeat_ms),
        }
    }

    /// Reports how fit this member is to lead, and hands over if it leads and another is fitter.
    pub(super) fn tick<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leadership: Option<&Leadership>,
        payloads: &Payloads,
        is_behind: bool,
    ) {
        let leads = leadership.is_some();
        let faster = self.sync_times.tick(base, leads, is_behind);
        if let Some(to) = self.stalls.tick(base, leadership, payloads).or(faster) {
            self.priorities.leave_to(base, leads, to);
        }
        let is_healthy = !is_behind && !self.sync_times.is_slow() && !base.holds_old_version();
        self.priorities.tick(base, leadership, is_healthy);
    }
}
