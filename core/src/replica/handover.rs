//! Passes the leadership to a better member: away from a slow disk (`slow_disk`), or to the member
//! that the operator prefers (`priority`).

mod priority;
mod slow_disk;

pub(super) use self::priority::Priorities;
use self::slow_disk::SyncTimes;
use super::{base::Base, leader::Leadership};
use crate::machine::Machine;

#[derive(Debug)]
pub(super) struct Handover {
    pub(super) sync_times: SyncTimes,
    pub(super) priorities: Priorities,
}

impl Handover {
    pub(super) fn new(heartbeat_ms: u64) -> Self {
        Self {
            sync_times: SyncTimes::default(),
            priorities: Priorities::new(heartbeat_ms),
        }
    }

    /// Reports how fit this member is to lead, and hands over if it leads and another is fitter.
    pub(super) fn tick<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leadership: Option<&Leadership>,
        is_behind: bool,
    ) {
        let leads = leadership.is_some();
        if let Some(faster) = self.sync_times.tick(base, leads, is_behind) {
            self.priorities.leave_to(base, leads, faster);
        }
        let is_healthy = !is_behind && !self.sync_times.is_slow();
        self.priorities.tick(base, leadership, is_healthy);
    }
}
