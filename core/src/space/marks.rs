//! Turns the leader's settings and the members' disks into the marks of an entry.
//!
//! Applying must not look at a disk, so the leader expresses the disks as sizes of the state. If the
//! state takes 100 MiB, and a disk has 30 MiB to spare above its reserve, the state may grow by
//! 10 MiB, since it is in three checkpoints. The ceiling is then 110 MiB, unless the quota allows less.

use conclave_proto::internal::{Marks, QueueDisk, queue_disk::Bound};

use super::{
    CHECKPOINTS, DiskRoom, Disks, Footprint, Mark, Need, Report, Spare, is_short, kept_bytes,
};
use crate::machine::View;

/// What the operator has set on one member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) quota: u64,
    /// The retention is fixed, so the history of keys cannot make way.
    pub(crate) counts_history: bool,
    /// `None` if the member has no store for payloads.
    pub(crate) payloads: Option<QueueDisk>,
}

/// The limits that a member would stamp now.
#[derive(Clone, Copy)]
pub(crate) struct Limits<'a> {
    state: View<'a>,
    footprint: Footprint,
    settings: Settings,
    disks: &'a Disks,
    need: Need,
    /// Below the ceiling.
    spare: Spare,
}

impl<'a> Limits<'a> {
    pub(crate) fn new(
        (state, footprint): (View<'a>, Footprint),
        settings: Settings,
        disks: &'a Disks,
    ) -> Self {
        let need = Need::of(&state, footprint);
        let spare = disks.spare(Mark::Ceiling, need);
        Self {
            state,
            footprint,
            settings,
            disks,
            need,
            spare,
        }
    }

    pub(crate) fn report(&self, disks_reject_keys: bool) -> Report {
        let limit = self.queue_disk().unwrap_or_default();
        let used = self.footprint.payload_bytes;
        let is_near = |ceiling| is_short(self.projected_bytes(), ceiling);
        Report {
            projected_bytes: kept_bytes(&self.state, false) + self.footprint.uncounted_bytes,
            is_quota_short: is_near(Mark::Ceiling.of_quota(self.settings.quota)),
            is_disk_short: self.spare.checkpoints.min(self.spare.payloads) <= 0
                || (self.lowered(Mark::Ceiling, self.spare)).is_some_and(is_near)
                || limit.limit_bytes != 0 && is_short(used, limit.limit_bytes),
            disks_reject_keys,
            payloads: DiskRoom::new(limit, used),
        }
    }

    /// The ceiling for the projected size. Never 0.
    pub(crate) fn ceiling(&self) -> u64 {
        let lowered = self.lowered(Mark::Ceiling, self.spare);
        lowered.unwrap_or_else(|| Mark::Ceiling.of_quota(self.settings.quota).max(1))
    }

    /// The ceiling for payloads.
    pub(crate) fn queue_disk(&self) -> Option<QueueDisk> {
        let setting = self.settings.payloads?;
        let limit_bytes = self.payloads_mark(self.spare);
        // With a setting of 0, bodies are part of the state.
        let is_lowered = match setting.limit_bytes {
            0 => self.lowered(Mark::Ceiling, self.spare).is_some(),
            setting => limit_bytes < setting,
        };
        let bound = match is_lowered {
            _ if self.spare.checkpoints <= 0 => Bound::Full,
            true => Bound::FreeSpace,
            false => Bound::Setting,
        };
        Some(QueueDisk {
            limit_bytes,
            bound: bound.into(),
            ..setting
        })
    }

    /// The marks above the ceilings.
    pub(crate) fn marks(&self) -> Marks {
        let disks = self.disks;
        let [follow_ups, keys] = [Mark::FollowUps, Mark::Keys].map(|it| disks.spare(it, self.need));
        let payloads = Some(self.payloads_mark(follow_ups));
        let payloads = payloads.filter(|it| *it != self.payloads_mark(self.spare));
        Marks {
            counts_history: self.settings.counts_history,
            follow_ups_bytes: self.lowered(Mark::FollowUps, follow_ups).unwrap_or(0),
            keys_bytes: self.lowered(Mark::Keys, keys).unwrap_or(0),
            follow_up_payloads_bytes: payloads.unwrap_or(0),
            stage_bytes: disks.stage_bytes(self.need).unwrap_or(0),
        }
    }

    /// The mark for the projected size, if the disks allow less than the quota. Never 0.
    fn lowered(&self, mark: Mark, spare: Spare) -> Option<u64> {
        let growth = spare.checkpoints.div_euclid(CHECKPOINTS.cast_signed());
        let on_disk = self.projected_bytes().saturating_add_signed(growth).max(1);
        (on_disk < mark.of_quota(self.settings.quota)).then_some(on_disk)
    }

    /// It is 0 only if the setting is, since that keeps new bodies in memory.
    fn payloads_mark(&self, spare: Spare) -> u64 {
        let used = self.footprint.payload_bytes;
        let setting = self.settings.payloads.map_or(0, |it| it.limit_bytes);
        setting.min(used.saturating_add_signed(spare.payloads).max(1))
    }

    fn projected_bytes(&self) -> u64 {
        kept_bytes(&self.state, self.settings.counts_history) + self.footprint.uncounted_bytes
    }
}
