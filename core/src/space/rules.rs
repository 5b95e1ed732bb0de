//! Chooses the generation of rules by which an entry is applied.
//!
//! A member that replays an old log must reject exactly what the release that wrote it rejected.
//! The apply version in force does not say which rules those are: a leader may stamp an entry
//! under version 7 that is applied just after the switch to 8. So the entry's stamp decides, once
//! for all of its commands, and every question about space goes through [`Rules`].

use super::{Consumer, Footprint, Shares, Space, Tier};
use crate::{keyspace::Writes, limits, machine::View, system::Generation};

/// The rules for the entry that is being applied, with the use of space before a command.
#[derive(Clone, Copy, Debug)]
pub enum Rules<'a> {
    /// From apply version 8 on, as [the module](super) describes.
    Current(Shares<'a>),
    /// Frozen: queues share the space below a ceiling, and the NOSPACE alarm stops all else.
    V7(Space),
    /// Frozen, for version 6 and all before: queues stop at half of the quota, and all else at the alarm.
    V6,
}

impl<'a> Rules<'a> {
    #[inline(always)]
    pub(crate) fn of(state: &'a View<'a>, footprint: &'a Footprint) -> Self {
        match &state.system.generation {
            Generation::Current(marks) => Self::Current(Shares::new(state, footprint, marks)),
            Generation::V7 => Self::V7(Space::of_entry(state, footprint)),
            Generation::V6 => Self::V6,
        }
    }

    /// Whether a consumer other than a queue may gain these bytes.
    pub(crate) fn admits_other(self, consumer: Consumer, gain: u64) -> bool {
        match self {
            Self::Current(shares) => shares.admits_other(consumer, gain),
            Self::V7(space) => space.admits_other(consumer, gain),
            Self::V6 => true,
        }
    }

    /// Whether the keys of slots may take these further bytes.
    pub fn admits_slots(self, state: &View<'_>, bytes: u64) -> bool {
        match self {
            Self::Current(shares) => shares.admits_locks(bytes),
            Self::V7(_) | Self::V6 => state.bytes() + bytes <= state.system.quota_bytes,
        }
    }
}

/// Whether there is no space for a command's writes. Deletes always pass, so that releases work
/// and sessions and waits can end.
#[inline]
pub(crate) fn rejects_writes(
    (state, footprint): (View<'_>, Footprint),
    tier: Tier,
    writes: &[&Writes],
) -> bool {
    let is_stopped = match Rules::of(&state, &footprint) {
        Rules::Current(shares) => shares.stops(tier, writes),
        Rules::V7(_) | Rules::V6 => state.system.is_out_of_space(),
    };
    is_stopped && writes.iter().any(|it| it.has_puts())
}

/// Whether there is no space for another of etcd's leases.
pub(crate) fn rejects_lease((state, footprint): (View<'_>, Footprint)) -> bool {
    let is_alarmed = state.system.is_out_of_space();
    match Rules::of(&state, &footprint) {
        Rules::Current(shares) => is_alarmed || !shares.admits_keys(),
        Rules::V7(_) | Rules::V6 => is_alarmed,
    }
}

/// The same for a session. Sessions have a share of their own, since a worker needs one to drain a queue.
pub(crate) fn rejects_session((state, footprint): (View<'_>, Footprint)) -> bool {
    let is_stopped = match Rules::of(&state, &footprint) {
        Rules::Current(shares) => !shares.admits_locks(0),
        Rules::V7(_) | Rules::V6 => state.system.is_out_of_space(),
    };
    is_stopped && state.sessions.bytes() >= state.system.quota_bytes / limits::QUOTA_PARTS_SESSIONS
}
