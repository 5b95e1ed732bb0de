//! What applying did up to version 4, where today's rule has replaced it.
//!
//! A member still applies such entries when it replays an old log, or until an upgrade is finished,
//! and must get exactly the result of the old release. So all of this is frozen.

use super::{
    State,
    restored::{LARGE_REVISIONS_PER_S, beyond, by_clock_and_margin},
};
use crate::{
    auth::{Denied, Permit},
    ids::{Revision, SessionId},
    machine::Machine,
};

/// The check for a field that refers to a session, which differs from field to field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Legacy {
    Unchecked,
    Owner,
    OwnerAndKeys,
}

impl<M: Machine> State<M> {
    pub(super) fn permits_field_v4(
        &self,
        permit: &Permit<'_>,
        id: SessionId,
        legacy: Legacy,
    ) -> Result<(), Denied> {
        match (self.session_to_check(permit, id), legacy) {
            (None, _) | (_, Legacy::Unchecked) => Ok(()),
            (Some(session), Legacy::Owner) => permit.check_owner(session),
            (Some(session), Legacy::OwnerAndKeys) => self.check_owner_and_keys(permit, id, session),
        }
    }
}

/// The revision at which a restored cluster continues.
pub(super) fn first_revision_v4(saved: Revision, wall_ms: u64) -> Revision {
    let (by_clock, margin) = by_clock_and_margin(wall_ms, LARGE_REVISIONS_PER_S);
    beyond(saved, by_clock, margin)
}
