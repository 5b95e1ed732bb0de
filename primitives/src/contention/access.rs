//! Permission checks for the commands of locks and elections.

use conclave_core::{
    apply_version::RELEASE_WITHOUT_PERMISSION_SINCE,
    auth::{Denied, Permit},
    ids::SessionId,
    machine::View,
};

use super::{Command, Contenders, sets::Set, slots};
use crate::{name::contender_key, permissions::write_keys};

impl Contenders {
    pub(super) fn permits_command(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        command: &Command,
    ) -> Result<(), Denied> {
        match self.permits_names(permit, command) {
            Err(_) if self.releases_own_contender(permit, view, command) => Ok(()),
            permitted => permitted,
        }
    }

    fn permits_names(&self, permit: &Permit<'_>, command: &Command) -> Result<(), Denied> {
        let name = match command {
            Command::LockAcquire(command) => &command.name,
            Command::LockAcquireSet(command) => {
                let mut locks = command.locks.iter();
                return locks.try_for_each(|lock| write_keys(permit, &lock.name));
            }
            Command::LockDowngrade(command) => &command.name,
            Command::LockRelease(command) => {
                // A release needs permission for every lock of its set: it releases them all, and needs
                // no live session to end their lock-delays.
                let set = self.sets.get(command.token).into_iter();
                let set = set.filter(|set| set.session.0 == command.session_id);
                for ticket in set.flat_map(Set::tickets) {
                    write_keys(permit, &ticket.lock_name())?;
                }
                &command.name
            }
            Command::LockCancel(command) => &command.name,
            Command::LockForceRelease(_) => return permit.administer(),
            Command::ElectCampaign(command) => &command.name,
            Command::ElectProclaim(command) => &command.name,
            Command::ElectResign(command) => &command.name,
            Command::ElectTransfer(command) => &command.name,
            Command::SlotsJoin(command) => &command.name,
            Command::SlotsLeave(command) => &command.name,
            Command::SlotsDrain(command) => &command.name,
        };
        write_keys(permit, name)
    }

    /// Whether the command only leaves a place of the caller's own session. The token
    /// must match, since a rejection would reveal why another holder was removed.
    fn releases_own_contender(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        command: &Command,
    ) -> bool {
        let (name, session, owner, token, request) = match command {
            Command::LockRelease(it) => (&it.name, it.session_id, &it.owner, Some(it.token), 0),
            Command::ElectResign(it) => (&it.name, it.session_id, &it.owner, Some(it.token), 0),
            Command::LockCancel(it) => (&it.name, it.session_id, &it.owner, None, it.hold),
            Command::SlotsLeave(it) => (&it.name, it.session_id, &it.owner, None, 0),
            _ => return false,
        };
        let session = SessionId(session);
        // Anyone may name a session that has ended or has no owner, and it may have left lock-delays.
        let is_own = view.sessions.get(session).is_some_and(|it| permit.owns(it));
        if view.system.apply_version() < RELEASE_WITHOUT_PERMISSION_SINCE || !is_own {
            return false;
        }
        if let Command::SlotsLeave(_) = command {
            let key = slots::member_key(name, session, owner);
            return key.is_ok_and(|key| view.records.get(&key).is_some());
        }
        let Ok(key) = contender_key(name, session, owner) else {
            return false;
        };
        // Look for a set too, since one may have lost this key, and still block its other locks.
        let set = match token {
            Some(token) => self.sets.of(&key, token),
            None => self.sets.of_request(&key, session, request),
        };
        set.is_some()
            || view.keyspace.get(&key).is_some_and(|place| {
                place.lease == Some(session) && token.is_none_or(|it| it == place.create_revision)
            })
    }
}
