//! Authorization for sessions and leases: one rule for every request field that refers to one. Only
//! the secret of an unowned session overrides it.

use super::{State, legacy::Legacy};
use crate::{
    apply_version::UNIFIED_SESSION_ACCESS_SINCE,
    auth::{Denied, Permit},
    ids::SessionId,
    machine::Machine,
    session::Session,
};

impl<M: Machine> State<M> {
    /// Checks that the caller may renew, end, watch, act for or bind to this session.
    ///
    /// Only the owner may use an owned session. An unowned one (an etcd lease, or one opened with
    /// authentication disabled) requires permissions for everything bound to it. A missing session
    /// is rejected later, with a better error.
    pub(crate) fn permits_session(&self, permit: &Permit<'_>, id: SessionId) -> Result<(), Denied> {
        match self.session_to_check(permit, id) {
            None => Ok(()),
            Some(session) if session.owner.is_some() => {
                self.check_owner_and_keys(permit, id, session)
            }
            Some(_) => {
                self.check_keys(permit, id)?;
                let mut records = self.records.of_session(id);
                records.try_for_each(|record| self.machine.permits_record(permit, record))
            }
        }
    }

    /// [`Self::permits_session`] for a command field, under the active apply version.
    pub(super) fn permits_field(
        &self,
        permit: &Permit<'_>,
        id: Option<SessionId>,
        legacy: Legacy,
    ) -> Result<(), Denied> {
        let Some(id) = id else {
            return Ok(());
        };
        if self.has_unified_access() {
            return self.permits_session(permit, id);
        }
        self.permits_field_v4(permit, id, legacy)
    }

    /// The user who, with this request, becomes the owner of a session opened before `auth enable`.
    /// Users must not share request IDs, or one would get the other's responses.
    pub(super) fn new_owner(&self, permit: &Permit<'_>, id: SessionId) -> Option<String> {
        let session = self.session_to_check(permit, id)?;
        let is_unclaimed = session.owner.is_none() && session.secret.is_some();
        if is_unclaimed && self.has_unified_access() {
            permit.owner()
        } else {
            None
        }
    }

    pub(super) fn has_unified_access(&self) -> bool {
        self.system.apply_version() >= UNIFIED_SESSION_ACCESS_SINCE
    }

    /// The leases visible to a caller: its own sessions and the etcd leases whose keys it may read,
    /// or all of them if it may read all keys.
    pub(crate) fn visible_leases(&self, permit: &Permit<'_>) -> Vec<SessionId> {
        let sees_all = permit.read_all(b"").is_ok();
        let visible = self.sessions.iter().filter(|(id, session)| {
            let is_lease = session.owner.is_none() && session.secret.is_none();
            sees_all
                || permit.owns(session)
                || is_lease && self.permits_keys_of(permit, *id).is_ok()
        });
        visible.map(|(id, _)| id).collect()
    }

    /// Checks that the caller may read all keys on a lease.
    pub(super) fn permits_keys_of(&self, permit: &Permit<'_>, id: SessionId) -> Result<(), Denied> {
        permit.read_each(|from| self.keyspace.first_key_of(id, from))
    }

    /// `None` if there is no such session, or the caller may do everything.
    pub(super) fn session_to_check(&self, permit: &Permit<'_>, id: SessionId) -> Option<&Session> {
        permit
            .administer()
            .err()
            .and_then(|_| self.sessions.get(id))
    }

    /// A session without a secret may be a lease from etcd's lock service, so etcd's key rule
    /// applies to its owner too.
    pub(super) fn check_owner_and_keys(
        &self,
        permit: &Permit<'_>,
        id: SessionId,
        session: &Session,
    ) -> Result<(), Denied> {
        permit.check_owner(session)?;
        match session.secret {
            Some(_) => Ok(()),
            None => self.check_keys(permit, id),
        }
    }

    fn check_keys(&self, permit: &Permit<'_>, id: SessionId) -> Result<(), Denied> {
        permit.write_each(|from| self.keyspace.first_key_of(id, from))
    }
}
