//! Which permissions a command or a query needs, by etcd's rules for keys and leases. The machine
//! says the same for its own commands and queries.

use bytes::Bytes;
use conclave_proto::internal::{
    Command, Compare, DeleteRange, Guard, GuardedWrite, Put, Txn, command::Body,
    guarded_write::Write, operation::Operation,
};

use super::{State, session_access::Legacy};
use crate::{
    auth::{Denied, Permit},
    ids::SessionId,
    machine::Machine,
    session::Secret,
    state::query::Query,
};

impl<M: Machine> State<M> {
    /// Whether a client may give this command. Those of the machine are checked when they run,
    /// after the look-up whether they have run before.
    pub(super) fn permits(&self, permit: &Permit<'_>, body: &Body) -> Result<(), Denied> {
        let session = |id, legacy| self.permits_field(permit, Some(SessionId(id)), legacy);
        match body {
            // Any user may, and members may propose the last ones.
            Body::GrantLease(_)
            | Body::Machine(_)
            | Body::ExpireSessions(_)
            | Body::PublishMember(_)
            | Body::RaiseApplyVersion(_)
            | Body::FinishRestore(_)
            | Body::ReserveTimestamps(_) => Ok(()),
            // Raft follows a roster unconditionally, so the leader has checked the caller.
            Body::ChangeMembers(_) => Ok(()),
            Body::OpenSession(open) => {
                let opened = Secret::new(&open.secret).and_then(|it| self.sessions.opened_with(it));
                self.permits_field(permit, opened, Legacy::Unchecked)
            }
            Body::CloseSession(close) => session(close.session_id, Legacy::Owner),
            // The secret is the proof, whatever others have bound to a session without an owner.
            Body::AttachSession(attach) => {
                let secret = Secret::new(&attach.secret);
                match self.sessions.get(SessionId(attach.session_id)) {
                    Some(it) if secret.is_some() && it.secret == secret => permit.check_owner(it),
                    _ => session(attach.session_id, Legacy::Owner),
                }
            }
            Body::WithdrawRequest(withdraw) => session(withdraw.session_id, Legacy::Owner),
            Body::RevokeLease(revoke) => session(revoke.session_id, Legacy::OwnerAndKeys),
            Body::Txn(txn) => self.permits_txn(permit, txn),
            Body::Put(put) => self.permits_put(permit, put),
            Body::DeleteRange(delete) => permits_delete(permit, delete),
            Body::GuardedWrite(GuardedWrite { guard, write }) => {
                self.permits_guard(permit, guard.as_ref())?;
                match write {
                    Some(Write::Txn(txn)) => self.permits_txn(permit, txn),
                    Some(Write::Put(put)) => self.permits_put(permit, put),
                    Some(Write::DeleteRange(delete)) => permits_delete(permit, delete),
                    None => Ok(()),
                }
            }
            Body::Compact(_) | Body::NoSpace(_) | Body::AcceptClocks(_) | Body::ChangeAuth(_) => {
                permit.administer()
            }
        }
    }

    /// Whether a client may act for the session that sends a command of the machine.
    pub(super) fn permits_sender(
        &self,
        permit: &Permit<'_>,
        command: &M::Command,
    ) -> Result<(), Denied> {
        let legacy = M::request(command).map_or(Legacy::Unchecked, |_| Legacy::Owner);
        self.permits_field(permit, M::sessions(command).sender, legacy)
    }

    /// Whether a client may give a command of the machine, apart from its sender.
    pub(super) fn permits_effects(
        &self,
        permit: &Permit<'_>,
        command: &M::Command,
    ) -> Result<(), Denied> {
        self.machine.permits(permit, self.view(), command)?;
        self.permits_guard(permit, M::guard(command))?;
        self.permits_field(permit, M::sessions(command).lease, Legacy::Owner)
    }

    /// Whether a client may give a command, and renew this session with it.
    pub(crate) fn permits_renewing(
        &self,
        permit: &Permit<'_>,
        body: &Body,
        renewed: SessionId,
    ) -> Result<(), Denied> {
        if permit.administer().is_ok() {
            return Ok(());
        }
        self.permits_session(permit, renewed)?;
        if let Body::Machine(bytes) = body
            && let Some(command) = M::decode(bytes.clone())
        {
            return self.permits_effects(permit, &command);
        }
        self.permits(permit, body)
    }

    /// Whether a client may ask this.
    pub(crate) fn permits_query(
        &self,
        permit: &Permit<'_>,
        query: &Query<M>,
    ) -> Result<(), Denied> {
        match query {
            Query::Barrier | Query::Auth | Query::Swept(_) | Query::Alarms => Ok(()),
            // Lists omit what the caller may not see.
            Query::Sessions { .. } | Query::SessionIds => Ok(()),
            Query::Session(id) => self.permits_session(permit, *id),
            Query::KeysOf(id) => self.permits_keys_of(permit, *id),
            Query::Range { range, .. } => {
                let (key, end) = range.clone().into_wire();
                permit.read(&key, &end)
            }
            Query::Compare(compares) => permits_compares(permit, compares),
            Query::Machine(query) => {
                if let Some(id) = M::queried_session(query) {
                    self.permits_session(permit, id)?;
                }
                self.machine.permits_query(permit, self.view(), query)
            }
        }
    }

    fn permits_guard(&self, permit: &Permit<'_>, guard: Option<&Guard>) -> Result<(), Denied> {
        let guard = guard.filter(|_| self.has_one_rule());
        guard.map_or(Ok(()), |guard| M::permits_guard(permit, guard))
    }

    fn permits_put(&self, permit: &Permit<'_>, put: &Put) -> Result<(), Denied> {
        permit.write(&put.key, &Bytes::new())?;
        if put.previous {
            permit.read(&put.key, &Bytes::new())?;
        }
        let lease = (put.lease != 0).then_some(SessionId(put.lease));
        self.permits_field(permit, lease, Legacy::OwnerAndKeys)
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
