//! Which permissions a command or a query needs, by etcd's rules for keys and leases. The machine
//! says the same for its own commands and queries.

use bytes::Bytes;
use conclave_proto::internal::{
    Command, Compare, DeleteRange, GuardedWrite, Put, Txn, command::Body, guarded_write::Write,
    operation::Operation,
};

use super::State;
use crate::{
    auth::{Denied, Permit},
    ids::SessionId,
    keyspace::RESERVED_PREFIX,
    machine::Machine,
    replica::Query,
};

impl<M: Machine> State<M> {
    /// Whether a client may give this command. Those of the machine are checked when they run,
    /// after the look-up whether they have run before.
    pub(super) fn permits(&self, permit: &Permit<'_>, body: &Body) -> Result<(), Denied> {
        match body {
            // Any user may, and members may propose the last ones.
            Body::OpenSession(_)
            | Body::GrantLease(_)
            | Body::Machine(_)
            | Body::ExpireSessions(_)
            | Body::PublishMember(_)
            | Body::RaiseApplyVersion(_)
            | Body::FinishRestore(_)
            | Body::ReserveTimestamps(_) => Ok(()),
            // Raft follows a roster unconditionally, so the leader has checked the caller.
            Body::ChangeMembers(_) => Ok(()),
            Body::CloseSession(close) => self.permits_session(permit, SessionId(close.session_id)),
            Body::AttachSession(attach) => {
                self.permits_session(permit, SessionId(attach.session_id))
            }
            Body::WithdrawRequest(withdraw) => {
                self.permits_session(permit, SessionId(withdraw.session_id))
            }
            Body::RevokeLease(revoke) => self.permits_lease(permit, SessionId(revoke.session_id)),
            Body::Txn(txn) => self.permits_txn(permit, txn),
            Body::Put(put) => self.permits_put(permit, put),
            Body::DeleteRange(delete) => permits_delete(permit, delete),
            Body::GuardedWrite(GuardedWrite { guard: _, write }) => match write {
                Some(Write::Txn(txn)) => self.permits_txn(permit, txn),
                Some(Write::Put(put)) => self.permits_put(permit, put),
                Some(Write::DeleteRange(delete)) => permits_delete(permit, delete),
                None => Ok(()),
            },
            Body::Compact(_) | Body::NoSpace(_) | Body::AcceptClocks(_) | Body::ChangeAuth(_) => {
                permit.administer()
            }
        }
    }

    /// Whether a client may ask this.
    pub(crate) fn permits_query(
        &self,
        permit: &Permit<'_>,
        query: &Query<M>,
    ) -> Result<(), Denied> {
        match query {
            Query::Barrier | Query::Auth | Query::Swept(_) | Query::Alarms | Query::Session(_) => {
                Ok(())
            }
            // The ids would let others guess which sessions there are.
            Query::Sessions { .. } => permit.administer(),
            Query::SessionIds => {
                let keys = |(id, _)| self.clients_keys_of(id);
                self.sessions
                    .iter()
                    .flat_map(keys)
                    .try_for_each(|key| permit.read(key, &Bytes::new()))
            }
            Query::KeysOf(id) => {
                let mut keys = self.clients_keys_of(*id);
                keys.try_for_each(|key| permit.read(key, &Bytes::new()))
            }
            Query::Range { range, .. } => {
                let (key, end) = range.clone().into_wire();
                permit.read(&key, &end)
            }
            Query::Compare(compares) => permits_compares(permit, compares),
            Query::Machine(query) => self.machine.permits_query(permit, self.view(), query),
        }
    }

    /// A session belongs to its user. Of one that is only a lease, a client must be able to write
    /// all keys.
    pub(crate) fn permits_lease(&self, permit: &Permit<'_>, id: SessionId) -> Result<(), Denied> {
        self.permits_session(permit, id)?;
        let is_lease = |session: &crate::session::Session| session.secret.is_none();
        if !self.sessions.get(id).is_some_and(is_lease) {
            return Ok(());
        }
        let mut keys = self.clients_keys_of(id);
        keys.try_for_each(|key| permit.write(key, &Bytes::new()))
    }

    /// The keys on a lease, without those that the service adds to them.
    fn clients_keys_of(&self, id: SessionId) -> impl Iterator<Item = &Bytes> {
        let keys = self.keyspace.keys_of(id);
        keys.filter(|key| !key.starts_with(RESERVED_PREFIX))
    }

    /// What does not exist is refused later, with a better reason.
    pub(super) fn permits_session(&self, permit: &Permit<'_>, id: SessionId) -> Result<(), Denied> {
        let session = self.sessions.get(id);
        session.map_or(Ok(()), |session| permit.use_session(session))
    }

    fn permits_put(&self, permit: &Permit<'_>, put: &Put) -> Result<(), Denied> {
        permit.write(&put.key, &Bytes::new())?;
        if put.previous {
            permit.read(&put.key, &Bytes::new())?;
        }
        match put.lease {
            0 => Ok(()),
            lease => self.permits_lease(permit, SessionId(lease)),
        }
    }

    /// As in etcd, both branches are checked, whichever is taken.
    fn permits_txn(&self, permit: &Permit<'_>, txn: &Txn) -> Result<(), Denied> {
        permits_compares(permit, &txn.compares)?;
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.operation {
                Some(Operation::Put(put)) => self.permits_put(permit, put)?,
                Some(Operation::DeleteRange(delete)) => permits_delete(permit, delete)?,
                Some(Operation::Range(range)) => permit.read(&range.key, &range.end)?,
                Some(Operation::Txn(txn)) => self.permits_txn(permit, txn)?,
                None => {}
            }
        }
        Ok(())
    }
}

fn permits_delete(permit: &Permit<'_>, delete: &DeleteRange) -> Result<(), Denied> {
    permit.write(&delete.key, &delete.end)?;
    match delete.previous {
        true => permit.read(&delete.key, &delete.end),
        false => Ok(()),
    }
}

fn permits_compares(permit: &Permit<'_>, compares: &[Compare]) -> Result<(), Denied> {
    let mut compares = compares.iter();
    compares.try_for_each(|compare| permit.read(&compare.key, &compare.end))
}

/// Whether the command runs in the name of a client. What a leader proposes on its own account has
/// no origin, and a change of members is the leader's decision.
pub(super) fn is_of_client(command: &Command) -> bool {
    command.origin.is_some() && !matches!(command.body, Some(Body::ChangeMembers(_)))
}
