//! Turns the leader's settings and the members' disks into the marks that it stamps on an entry.
//!
//! Applying must give the same result on every member, so it cannot look at a disk. The leader
//! therefore expresses the disks as *marks*: sizes of the state at which a kind of write stops.
//! Suppose that the state takes 100 MiB, and the fullest disk has 30 MiB of headroom above its
//! reserve. The disk has up to three copies of the state, in two checkpoints and one that is being
//! written, so the state may grow by 10 MiB. The *ceiling*, which is the mark for new jobs, is then
//! 110 MiB, unless the quota allows less.
//!
//! | type | what it is |
//! |---|---|
//! | [`Mark`] | names a kind of mark: the ceiling, that for follow-up jobs, or that for keys |
//! | [`Limits`] | the calculator in this file, which holds the state, the settings and the disks |
//! | [`Marks`] | in an entry: the marks for follow-up jobs and keys; the ceiling has its own field |
//! | [`MajorityMarks`] | in [`Marks`]: a second set, for results and other data that is lost if it does not fit |
//! | [`QueueDisk`] | in an entry: the ceiling for payloads, and what determines it |
//! | [`DiskRoom`] | a [`QueueDisk`] together with the current size of the payloads |
//!
//! A mark that a full disk sets is at least 1, because 0 has other meanings:
//!
//! - A size of 0 in [`Marks`] means that no disk has lowered that mark, so that its default
//!   applies.
//! - A ceiling of 0 for payloads means that payloads are turned off, and job bodies stay in the
//!   state.
//! - A ceiling of 0 for the state identifies an entry from before apply version 7.

use conclave_proto::internal::{MajorityMarks, Marks, QueueDisk, queue_disk::Bound};

use super::{
    CHECKPOINTS, DiskRoom, Disks, Footprint, Headroom, Mark, Need, Report, is_short, kept_bytes,
};
use crate::{limits, machine::View};

/// With more headroom than this on every disk, entries need no majority marks, unless a ceiling is
/// near all the same. It is far more than all commands that can be under way need on disk.
const AMPLE_BYTES: i64 = 1 << 30;

/// What the operator has set on one member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) quota: u64,
    /// The retention is fixed, so the history of keys cannot make way.
    pub(crate) counts_history: bool,
    /// `None` if the member has no store for payloads.
    pub(crate) payloads: Option<QueueDisk>,
}

/// Computes the limits that this member would stamp on an entry now.
#[derive(Clone, Copy)]
pub(crate) struct Limits<'a> {
    pub(super) state: View<'a>,
    pub(super) footprint: Footprint,
    pub(super) settings: Settings,
    pub(super) disks: &'a Disks,
    pub(super) need: Need,
    /// The headroom below the ceiling.
    pub(super) headroom: Headroom,
}

impl<'a> Limits<'a> {
    pub(crate) fn new(
        (state, footprint): (View<'a>, Footprint),
        settings: Settings,
        disks: &'a Disks,
    ) -> Self {
        let need = Need::of(&state, footprint);
        let headroom = disks.headroom(Mark::Ceiling, need);
        Self {
            state,
            footprint,
            settings,
            disks,
            need,
            headroom,
        }
    }

    pub(crate) fn report(&self) -> Report {
        Report {
            projected_bytes: kept_bytes(&self.state, false) + self.footprint.uncounted_bytes,
            is_quota_short: self.is_quota_short(),
            is_disk_short: self.is_disk_short(),
            disks_reject_keys: self.disks_reject_keys(),
            payloads: self.disk_room(),
        }
    }

    pub(super) fn is_quota_short(&self) -> bool {
        is_short(
            self.projected_bytes(),
            Mark::Ceiling.of_quota(self.settings.quota),
        )
    }

    pub(crate) fn disks_reject_keys(&self) -> bool {
        self.headroom.checkpoints < 0 && self.disks.headroom(Mark::Keys, self.need).checkpoints < 0
    }

    fn is_disk_short(&self) -> bool {
        self.is_free_space_short() || self.is_setting_short()
    }

    /// Whether some disk stops the largest queues, or is about to.
    pub(super) fn is_free_space_short(&self) -> bool {
        let ceiling = self.lowered(Mark::Ceiling, self.headroom);
        let room = self.disk_room();
        // Even an empty queue is too large if a single put takes half of the room.
        self.headroom.least() <= 2 * limits::COMMAND_BYTES_MAX as i64
            || ceiling.is_some_and(|it| is_short(self.projected_bytes(), it))
            || room.is_bound_by_free_space() && self.are_payloads_near(room.limit_bytes())
    }

    /// Whether the operator's limit for payloads stops the largest queues, or is about to.
    pub(super) fn is_setting_short(&self) -> bool {
        self.settings
            .payloads
            .is_some_and(|it| self.are_payloads_near(it.limit_bytes))
    }

    fn are_payloads_near(&self, limit: u64) -> bool {
        limit != 0 && is_short(self.footprint.payload_bytes, limit)
    }

    pub(super) fn disk_room(&self) -> DiskRoom {
        DiskRoom::new(
            self.queue_disk().unwrap_or_default(),
            self.footprint.payload_bytes,
        )
    }

    /// The ceiling for the projected size. Never 0.
    pub(crate) fn ceiling(&self) -> u64 {
        let lowered = self.lowered(Mark::Ceiling, self.headroom);
        lowered.unwrap_or_else(|| Mark::Ceiling.of_quota(self.settings.quota).max(1))
    }

    /// The ceiling for payloads.
    pub(crate) fn queue_disk(&self) -> Option<QueueDisk> {
        let setting = self.settings.payloads?;
        let limit_bytes = self.payloads_mark(self.headroom);
        // With a setting of 0, bodies are part of the state.
        let is_lowered = match setting.limit_bytes {
            0 => self.lowered(Mark::Ceiling, self.headroom).is_some(),
            setting => limit_bytes < setting,
        };
        let bound = if self.headroom.checkpoints <= 0 {
            Bound::Full
        } else if is_lowered {
            Bound::FreeSpace
        } else {
            Bound::Setting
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
        let [follow_ups, keys] =
            [Mark::FollowUps, Mark::Keys].map(|it| disks.headroom(it, self.need));
        let payloads = Some(self.payloads_mark(follow_ups));
        let payloads = payloads.filter(|it| *it != self.payloads_mark(self.headroom));
        Marks {
            counts_history: self.settings.counts_history,
            follow_ups_bytes: self.lowered(Mark::FollowUps, follow_ups).unwrap_or(0),
            keys_bytes: self.lowered(Mark::Keys, keys).unwrap_or(0),
            follow_up_payloads_bytes: payloads.unwrap_or(0),
            stage_bytes: disks.small_queue_bytes(self.need).unwrap_or(0),
            of_majority: None,
        }
    }

    /// The marks for [`Disks::ignoring_minority`], unless they would make no difference.
    pub(crate) fn majority_marks(&self) -> Option<MajorityMarks> {
        // Far from the ceilings, the threshold admits any command.
        if self.headroom.least() > AMPLE_BYTES && !self.is_disk_short() {
            return None;
        }
        let disks = self.disks.ignoring_minority(self.need);
        let limits = Limits::new((self.state, self.footprint), self.settings, &disks);
        let marks = limits.marks();
        Some(MajorityMarks {
            ceiling_bytes: limits.ceiling(),
            payloads_bytes: limits.payloads_mark(limits.headroom),
            follow_ups_bytes: marks.follow_ups_bytes,
            stage_bytes: marks.stage_bytes,
        })
    }

    /// The mark for the projected size, if the disks allow less than the quota. Never 0.
    fn lowered(&self, mark: Mark, headroom: Headroom) -> Option<u64> {
        let growth = headroom.checkpoints.div_euclid(CHECKPOINTS.cast_signed());
        let on_disk = self.projected_bytes().saturating_add_signed(growth).max(1);
        (on_disk < mark.of_quota(self.settings.quota)).then_some(on_disk)
    }

    /// The mark for the total size of the payloads. It is 0 only if the setting is 0, because that
    /// value turns payloads off.
    fn payloads_mark(&self, headroom: Headroom) -> u64 {
        let used = self.footprint.payload_bytes;
        let setting = self.settings.payloads.map_or(0, |it| it.limit_bytes);
        setting.min(used.saturating_add_signed(headroom.payloads).max(1))
    }

    pub(super) fn projected_bytes(&self) -> u64 {
        kept_bytes(&self.state, self.settings.counts_history) + self.footprint.uncounted_bytes
    }
}
