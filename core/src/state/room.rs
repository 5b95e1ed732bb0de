//! Stops writes at their [marks](crate::space), and during the NOSPACE alarm.

use super::State;
use crate::{
    keyspace::Writes,
    limits,
    machine::Machine,
    planted,
    space::{Need, Shares, Tier},
};

impl<M: Machine> State<M> {
    /// Whether there is no space for a command's writes. Deletes always pass, so that releases work
    /// and sessions and waits can end.
    #[inline]
    pub(super) fn lacks_space_for(&self, tier: Tier, writes: &[&Writes]) -> bool {
        let is_alarmed = self.system.is_out_of_space();
        let grows = || writes.iter().map(|it| it.added_bytes()).sum::<i64>() > 0;
        let is_stopped = match tier {
            Tier::Work => None,
            Tier::Locks if !planted!(StopLocksWithKeys) => self.by_marks(|it| !it.admits_locks(0)),
            Tier::Keys | Tier::Locks => self
                .by_marks(|it| is_alarmed || !it.admits_keys() && (it.counts_history() || grows())),
        };
        is_stopped.unwrap_or(is_alarmed) && writes.iter().any(|it| it.has_puts())
    }

    pub(super) fn lacks_space_for_lease(&self) -> bool {
        self.system.is_out_of_space() || self.by_marks(|it| it.admits_keys()) == Some(false)
    }

    /// Sessions have a share of their own, since a worker needs one to drain a queue.
    pub(super) fn lacks_space_for_session(&self) -> bool {
        let share = self.system.quota_bytes / limits::QUOTA_PARTS_SESSIONS;
        let is_stopped = self.by_marks(|it| !it.admits_locks(0));
        is_stopped.unwrap_or_else(|| self.system.is_out_of_space())
            && self.sessions.bytes() >= share
    }

    /// What this state needs on disk.
    pub(crate) fn need(&self) -> Need {
        Need::of(&self.view(), self.machine.footprint())
    }

    /// `None` if the entry has no marks.
    #[inline]
    fn by_marks(&self, decide: impl FnOnce(Shares<'_>) -> bool) -> Option<bool> {
        Shares::of(&self.view(), &self.machine.footprint()).map(decide)
    }
}
