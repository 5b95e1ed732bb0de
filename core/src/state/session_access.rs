//! Who may use a session or lease: one rule for every request field that names one. Only
//! the secret of a session without an owner overrides it.

use bytes::Bytes;

use super::State;
use crate::{
    auth::{Denied, Permit},
    ids::SessionId,
    keyspace::RESERVED_PREFIX,
    machine::Machine,
    session::Session,
};

/// From this apply version on, [`State::permits_session`] decides for all commands, and guards need
/// a permission.
const ONE_RULE_SINCE: u32 = 5;

/// What a field of a command is checked for before [`ONE_RULE_SINCE`]. Replay and clusters with
/// older members depend on it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Legacy {
    Unchecked,
    Owner,
    OwnerAndKeys,
}

impl<M: Machine> State<M> {
    /// May the caller use this session: renew it, end it, watch it, act for it, or bind to it?
    ///
    /// A session with an owner is for that user alone. One without, which is an etcd lease or was
    /// opened while auth was disabled, is for users with permissions for everything bound to it.
    /// A session that does not exist is rejected later, with a better reason.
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

    /// [`Self::permits_session`] for a field of a command, under the apply version in force.
    pub(super) fn permits_field(
        &self,
        permit: &Permit<'_>,
        id: Option<SessionId>,
        legacy: Legacy,
    ) -> Result<(), Denied> {
        let Some(id) = id else {
            return Ok(());
        };
        if self.has_one_rule() {
            return self.permits_session(permit, id);
        }
        match (self.session_to_check(permit, id), legacy) {
            (None, _) | (_, Legacy::Unchecked) => Ok(()),
            (Some(session), Legacy::Owner) => permit.check_owner(session),
            (Some(session), Legacy::OwnerAndKeys) => self.check_owner_and_keys(permit, id, session),
        }
    }

    /// The user that a session from before `auth enable` goes to with this caller's request. Users
    /// must not share request numbers: one would get the other's responses.
    pub(super) fn new_owner(&self, permit: &Permit<'_>, id: SessionId) -> Option<String> {
        let session = self.session_to_check(permit, id)?;
        let is_unclaimed = session.owner.is_none() && session.secret.is_some();
        match is_unclaimed && self.has_one_rule() {
            true => permit.owner(),
            false => None,
        }
    }

    pub(super) fn has_one_rule(&self) -> bool {
        self.system.apply_version() >= ONE_RULE_SINCE
    }

    /// The leases that a caller sees in a list: its own sessions, and the etcd leases whose keys it
    /// may read. A caller that may read all keys sees all of them.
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

    /// May the caller read all keys on a lease?
    pub(super) fn permits_keys_of(&self, permit: &Permit<'_>, id: SessionId) -> Result<(), Denied> {
        let mut keys = self.clients_keys_of(id);
        keys.try_for_each(|key| permit.read(key, &Bytes::new()))
    }

    /// `None` if there is no such session, or the caller may do everything.
    fn session_to_check(&self, permit: &Permit<'_>, id: SessionId) -> Option<&Session> {
        permit
            .administer()
            .err()
            .and_then(|_| self.sessions.get(id))
    }

    /// A session without a secret may be a lease from etcd's lock service, so etcd's rule for keys
    /// applies to its owner, too.
    fn check_owner_and_keys(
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
        let mut keys = self.clients_keys_of(id);
        keys.try_for_each(|key| permit.write(key, &Bytes::new()))
    }

    /// The keys on a lease, without those that the service adds to them.
    fn clients_keys_of(&self, id: SessionId) -> impl Iterator<Item = &Bytes> {
        let keys = self.keyspace.keys_of(id);
        keys.filter(|key| !key.starts_with(RESERVED_PREFIX))
    }
}
