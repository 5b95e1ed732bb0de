//! The current rule for space: decides, while an entry is applied, whether a command's data fits.
//!
//! Members have different disks and may have different settings, yet all must reject the same
//! commands, or their states would diverge. So [`Shares`] reads only the replicated state and the
//! marks that the leader has stamped on the entry. It compares each kind of write with its share of
//! the space:
//!
//! | write | method | size that is compared |
//! |---|---|---|
//! | jobs | `state`, `payloads` | the projected size, and the payloads |
//! | results, errors, scheduled jobs | `state_of_majority`, `payloads_of_majority` | the same |
//! | keys | `admits_keys` | the projected size |
//! | locks, elections, slots, sessions | `admits_locks` | only what is stored now |
//!
//! The projected size includes the space that is reserved for stored jobs to be claimed and to
//! fail. Keys must not take that space. Locks ignore the reservation, so that a backlog cannot stop
//! them. For example, an operator lowers the quota to 1,024 MiB while 900 MiB are stored and
//! 200 MiB are reserved. Keys stop, since 1,100 MiB exceed their mark of 1,024 MiB. Locks go on,
//! since 900 MiB are below their mark of 1,088 MiB.
//!
//! The `_of_majority` methods are for data that is dropped if it does not fit, because no client
//! could send it again. They differ from the plain ones only if other programs fill a minority of
//! the disks, or a learner's disk is the fullest.

use conclave_proto::internal::Marks;

use super::{Consumer, DiskRoom, Footprint, Mark, Room, Tier, kept_bytes, locks_share};
use crate::{keyspace::Writes, machine::View, planted};

/// The limits of an entry, and their use before one of its commands.
#[derive(Clone, Copy, Debug)]
pub struct Shares<'a> {
    state: &'a View<'a>,
    footprint: &'a Footprint,
    marks: &'a Marks,
}

impl<'a> Shares<'a> {
    #[inline]
    pub(super) fn new(state: &'a View<'a>, footprint: &'a Footprint, marks: &'a Marks) -> Self {
        Self {
            state,
            footprint,
            marks,
        }
    }

    /// The room for the projected size.
    #[inline]
    pub fn state(self) -> Room {
        let quota = self.quota();
        Room {
            used: self.projected_bytes(),
            ceiling: self.state.system.ceiling_bytes,
            follow_ups: or(self.marks.follow_ups_bytes, Mark::FollowUps.of_quota(quota)),
            hard_limit: quota.saturating_add(locks_share(quota) / 2),
            small_below: self.marks.stage_bytes,
            factor: Room::STATE_FACTOR,
        }
    }

    /// The room for payloads.
    #[inline]
    pub fn payloads(self) -> Room {
        let limit = DiskRoom::new(self.state.system.queue_disk, self.footprint.payload_bytes);
        Room {
            follow_ups: or(self.marks.follow_up_payloads_bytes, limit.limit_bytes()),
            small_below: self.marks.stage_bytes,
            ..Room::of_payloads(limit)
        }
    }

    /// Like [`Shares::state`], but for data that is lost if it does not fit, such as a job's
    /// result. It ignores the files of other programs on a minority of the disks.
    pub fn state_of_majority(self) -> Room {
        self.marks.of_majority.map_or_else(
            || self.state(),
            |marks| Room {
                ceiling: marks.ceiling_bytes,
                follow_ups: or(
                    marks.follow_ups_bytes,
                    Mark::FollowUps.of_quota(self.quota()),
                ),
                small_below: marks.stage_bytes,
                ..self.state()
            },
        )
    }

    /// Like [`Shares::payloads`], but with a ceiling that ignores the files of other programs on a
    /// minority of the disks.
    pub fn payloads_of_majority(self) -> Room {
        let room = self.payloads();
        let ceiling = self
            .marks
            .of_majority
            .map_or(room.ceiling, |it| it.payloads_bytes);
        Room { ceiling, ..room }
    }

    /// Whether a disk, and not the quota, determines the ceiling of the projected size.
    pub fn is_bound_by_free_space(self) -> bool {
        self.state.system.ceiling_bytes < Mark::Ceiling.of_quota(self.quota())
    }

    /// Whether locks stay within their mark if they add `bytes`. The space that is reserved for
    /// jobs does not count, so that locks go on even if a backlog has reserved too much.
    #[inline]
    pub(crate) fn admits_locks(self, bytes: u64) -> bool {
        let size = kept_bytes(self.state, self.marks.counts_history);
        size + bytes <= self.quota().saturating_add(locks_share(self.quota()))
    }

    /// Whether keys may grow. This checks the size before the write, so the write that crosses the
    /// mark still passes, and may raise the NOSPACE alarm.
    #[inline]
    pub(super) fn admits_keys(self) -> bool {
        self.projected_bytes() <= or(self.marks.keys_bytes, self.quota())
            || planted!(LetKeysTakeTheReserve)
    }

    /// Whether the puts among these writes must be rejected at the mark of their tier.
    #[inline]
    pub(super) fn stops(self, tier: Tier, writes: &[&Writes]) -> bool {
        let is_alarmed = self.state.system.is_out_of_space();
        let grows = || writes.iter().map(|it| it.added_bytes()).sum::<i64>() > 0;
        match tier {
            Tier::Work => is_alarmed,
            Tier::Locks if !planted!(StopLocksWithKeys) => !self.admits_locks(0),
            Tier::Keys | Tier::Locks => {
                is_alarmed || !self.admits_keys() && (self.marks.counts_history || grows())
            }
        }
    }

    pub(super) fn admits_other(self, consumer: Consumer, gain: u64) -> bool {
        let of_jobs = self.footprint.job_bytes + self.footprint.batch_bytes;
        let others = self.state.records.bytes().saturating_sub(of_jobs);
        let keyspace = self.state.keyspace;
        let size = match consumer {
            Consumer::Records => others,
            Consumer::Keys => others + keyspace.bytes() - keyspace.history_bytes(),
        };
        let gain = gain.cast_signed();
        self.state().admits(size, gain, gain) || planted!(LetSequencesFillTheQuota)
    }

    #[inline]
    fn projected_bytes(self) -> u64 {
        kept_bytes(self.state, self.marks.counts_history) + self.footprint.uncounted_bytes
    }

    fn quota(self) -> u64 {
        self.state.system.quota_bytes
    }
}

/// A mark of 0 means that no disk has lowered it, so that its default applies.
fn or(stamped: u64, default: u64) -> u64 {
    if stamped == 0 { default } else { stamped }
}
