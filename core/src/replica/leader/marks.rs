//! Computes the [limits for space](crate::space) that the leader stamps on each entry, from its
//! settings and the members' disks.

use conclave_proto::internal::{Marks, QueueDisk, queue_disk::Bound};

use crate::{
    apply_version::{MARKS_SINCE, PAYLOADS_SINCE, SHARED_SPACE_SINCE},
    machine::Machine,
    payloads::DiskRoom,
    replica::{base::Base, payloads::Payloads},
    space::{self, CHECKPOINTS, Mark, Need, Report, Space, Spare},
};

/// The limits that this member would stamp now.
pub(crate) struct Limits<'a, M: Machine> {
    base: &'a Base<M>,
    payloads: &'a Payloads,
    need: Need,
    /// Below the ceiling.
    spare: Spare,
}

impl<'a, M: Machine> Limits<'a, M> {
    pub(crate) fn of(base: &'a Base<M>, payloads: &'a Payloads) -> Self {
        let need = base.state.need();
        Self {
            base,
            payloads,
            need,
            spare: payloads.disks().spare(Mark::Ceiling, need),
        }
    }

    /// The ceiling, the limit for payloads and the other marks, as far as the apply version has them.
    pub(super) fn stamp(&self) -> (u64, Option<QueueDisk>, Option<Marks>) {
        let has = |since| self.base.apply_version() >= since;
        (
            u64::from(has(SHARED_SPACE_SINCE)) * self.ceiling(),
            self.queue_disk().filter(|_| has(PAYLOADS_SINCE)),
            self.has_marks().then(|| self.marks()),
        )
    }

    pub(crate) fn report(&self) -> Report {
        let (state, quota) = (&self.base.state, self.base.config.quota_bytes);
        let (view, footprint) = (state.view(), state.machine().footprint());
        let queue_disk = self.queue_disk().unwrap_or_default();
        let payloads = DiskRoom::new(queue_disk, footprint.payload_bytes);
        let (is_quota_short, is_disk_short) = match self.has_marks() {
            true => self.shortages(payloads),
            false => (
                Space::new(view, footprint, quota, self.ceiling()).is_short(),
                payloads.is_short(),
            ),
        };
        Report {
            projected_bytes: space::kept_bytes(&view, false) + footprint.uncounted_bytes,
            is_quota_short,
            is_disk_short,
            disks_reject_keys: self.payloads.disks_reject_keys(),
            payloads,
        }
    }

    /// Whether the quota is short, and whether the disks are.
    fn shortages(&self, payloads: DiskRoom) -> (bool, bool) {
        let is_short = |ceiling| space::is_short(self.projected_bytes(), ceiling);
        let limit = payloads.limit_bytes();
        (
            is_short(Mark::Ceiling.of_quota(self.base.config.quota_bytes)),
            self.spare.checkpoints.min(self.spare.payloads) <= 0
                || (self.lowered(Mark::Ceiling, self.spare)).is_some_and(is_short)
                || limit != 0 && space::is_short(payloads.used_bytes(), limit),
        )
    }

    fn ceiling(&self) -> u64 {
        let quota = self.base.config.quota_bytes;
        if !self.has_marks() {
            let history = self.base.state.keyspace().history_bytes();
            return Space::ceiling(quota, u64::from(self.counts_history()) * history);
        }
        let lowered = self.lowered(Mark::Ceiling, self.spare);
        lowered.unwrap_or_else(|| Mark::Ceiling.of_quota(quota).max(1))
    }

    fn queue_disk(&self) -> Option<QueueDisk> {
        if !self.has_marks() {
            return self.payloads.queue_disk_v7();
        }
        let setting = self.payloads.setting()?;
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

    fn marks(&self) -> Marks {
        let disks = self.payloads.disks();
        let [follow_ups, keys] = [Mark::FollowUps, Mark::Keys].map(|it| disks.spare(it, self.need));
        let payloads = Some(self.payloads_mark(follow_ups));
        let payloads = payloads.filter(|it| *it != self.payloads_mark(self.spare));
        Marks {
            counts_history: self.counts_history(),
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
        (on_disk < mark.of_quota(self.base.config.quota_bytes)).then_some(on_disk)
    }

    /// It is 0 only if the setting is, since that keeps new bodies in memory.
    fn payloads_mark(&self, spare: Spare) -> u64 {
        let used = self.base.state.machine().footprint().payload_bytes;
        let setting = self.payloads.setting().map_or(0, |it| it.limit_bytes);
        setting.min(used.saturating_add_signed(spare.payloads).max(1))
    }

    fn projected_bytes(&self) -> u64 {
        let state = &self.base.state;
        space::kept_bytes(&state.view(), self.counts_history())
            + state.machine().footprint().uncounted_bytes
    }

    fn counts_history(&self) -> bool {
        !(self.base.config.retention).is_some_and(|it| it.yields_to_space())
    }

    fn has_marks(&self) -> bool {
        self.base.apply_version() >= MARKS_SINCE
    }
}
