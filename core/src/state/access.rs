//! Authorization of core's commands and queries, following etcd's rules for keys and leases. The
//! state machine authorizes its own.

use bytes::Bytes;
use conclave_proto::internal::{
    Command, Compare, DeleteRange, Guard, GuardedWrite, Put, Txn, command::Body,
    guarded_write::Write, operation::Operation,
};

use super::{State, legacy::Legacy};
use crate::{
    auth::{Denied, Permit},
    ids::SessionId,
    machine::Machine,
    session::Secret,
    state::query::Query,
};

impl<M: Machine> State<M> {
    /// Authorizes a command. State machine commands are checked later, after deduplication.
    pub(super) fn permits(&self, permit: &Permit<'_>, body: &Body) -> Result<(), Denied> {
        let session = |id, legacy| self.permits_field(permit, Some(SessionId(id)), legacy);
        match body {
            // Allowed for any user; the last ones are proposed by members.
            Body::GrantLease(_)
            | Body::Machine(_)
            | Body::ExpireSessions(_)
            | Body::PublishMember(_)
            | Body::RaiseApplyVersion(_)
            | Body::FinishRestore(_)
            | Body::ReserveTimestamps(_) => Ok(()),
            // Raft adopts a configuration unconditionally, so the leader has checked the caller.
            Body::ChangeMembers(_) => Ok(()),
            Body::OpenSession(open) => {
                let opened = Secret::new(&open.secret).and_then(|it| self.sessions.opened_with(it));
                self.permits_field(permit, opened, Legacy::Unchecked)
            }
            Body::CloseSession(close) => session(close.session_id, Legacy::Owner),
            // The secret suffices, whatever others have bound to an unowned session.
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
            Body::Compact(_)
            | Body::NoSpace(_)
            | Body::AcceptClocks(_)
            | Body::RaiseTimestamps(_)
            | Body::ChangeAuth(_) => permit.administer(),
        }
    }

    /// Checks that the caller may act for the session that sends a state machine command.
    pub(super) fn permits_sender(
        &self,
        permit: &Permit<'_>,
        command: &M::Command,
    ) -> Result<(), Denied> {
        let legacy = M::request(command).map_or(Legacy::Unchecked, |_| Legacy::Owner);
        self.permits_field(permit, M::sessions(command).sender, legacy)
    }

    /// Authorizes a state machine command, apart from its sender.
    pub(super) fn permits_effects(
        &self,
        permit: &Permit<'_>,
        command: &M::Command,
    ) -> Result<(), Denied> {
        self.machine.permits(permit, self.view(), command)?;
        self.permits_guard(permit, M::guard(command))?;
        self.permits_field(permit, M::sessions(command).lease, Legacy::Owner)
    }

    /// Authorizes a command and its piggybacked renewal of this session.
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

    /// Authorizes a query.
    pub(crate) fn permits_query(
        &self,
        permit: &Permit<'_>,
        query: &Query<M>,
    ) -> Result<(), Denied> {
        match query {
            Query::Barrier | Query::Auth | Query::Swept(_) | Query::Alarms => Ok(()),
            // Lists omit what the caller may not see.
            Query::Sessions { .. } | Query::SessionIds | Query::Browse(_) => Ok(()),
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
        let guard = guard.filter(|_| self.has_unified_access());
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
    if delete.previous {
        permit.read(&delete.key, &delete.end)
    } else {
        Ok(())
    }
}

fn permits_compares(permit: &Permit<'_>, compares: &[Compare]) -> Result<(), Denied> {
    let mut compares = compares.iter();
    compares.try_for_each(|compare| permit.read(&compare.key, &compare.end))
}

/// Whether the command runs on behalf of a client. The leader's own commands have no origin, and a
/// membership change is the leader's decision.
pub(super) fn is_of_client(command: &Command) -> bool {
    command.origin.is_some() && !matches!(command.body, Some(Body::ChangeMembers(_)))
}
