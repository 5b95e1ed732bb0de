//! The cluster's apply version, which the leader raises once every member's binary supports it.
//!
//! A member stops at an unknown command, so a node accepts a newer command only once its version is
//! active. Versions are activated by an entry, which any leader that could append the command has
//! in its log. A node that has not applied that entry may just be lagging, so it catches up with
//! the leader before rejecting the command.

use std::sync::Arc;

use conclave_proto::internal::{Command, RaiseApplyVersion, change_members::Change, command::Body};

use super::{
    Answer, AnswerBody, Failure, Replica,
    commands::own,
    reads::{PendingRead, PendingReadBody},
};
use crate::{
    apply_version::{
        APPLY_VERSION, APPLY_VERSION_FIRST, AUTH_SINCE, CLIENT_ADDRESSES_SINCE, GUARDS_SINCE,
        LARGE_COMMANDS_SINCE, LOCK_SETS_SINCE, MEMBERSHIP_CHANGES_SINCE, REQUEST_WITHDRAWAL_SINCE,
        TIMESTAMPS_SINCE, WALL_CLOCK_SINCE,
    },
    auth::Caller,
    ids::{NodeId, RequestNumber, SessionId},
    limits,
    machine::Machine,
    requests::NotRun,
    roster::Roster,
};

/// Exceeds any request of an earlier version, including overhead.
const LARGE_FROM_BYTES: usize = 2 * limits::COMMAND_BYTES_MAX;

/// The apply version that introduced a command.
fn known_since<M: Machine>(body: &Body) -> u32 {
    match body {
        _ if body.encoded_len() > LARGE_FROM_BYTES => LARGE_COMMANDS_SINCE,
        Body::Machine(bytes) => {
            let command = M::decode(bytes.clone());
            command.map_or(u32::MAX, |command| M::known_since(&command))
        }
        Body::GuardedWrite(write) if write.guard.as_ref().is_some_and(|it| it.allow_shared) => {
            LOCK_SETS_SINCE
        }
        Body::WithdrawRequest(_) => REQUEST_WITHDRAWAL_SINCE,
        Body::GuardedWrite(_) => GUARDS_SINCE,
        Body::ReserveTimestamps(_) => TIMESTAMPS_SINCE,
        Body::AcceptClocks(_) => WALL_CLOCK_SINCE,
        Body::ChangeAuth(_) => AUTH_SINCE,
        Body::ChangeMembers(_) | Body::FinishRestore(_) => MEMBERSHIP_CHANGES_SINCE,
        Body::OpenSession(_)
        | Body::CloseSession(_)
        | Body::ExpireSessions(_)
        | Body::Txn(_)
        | Body::PublishMember(_)
        | Body::Compact(_)
        | Body::NoSpace(_)
        | Body::RaiseApplyVersion(_)
        | Body::AttachSession(_)
        | Body::Put(_)
        | Body::DeleteRange(_)
        | Body::GrantLease(_)
        | Body::RevokeLease(_) => APPLY_VERSION_FIRST,
    }
}

/// A command from a client of this node.
#[derive(Debug)]
pub(super) struct Submission {
    pub(super) number: RequestNumber,
    pub(super) body: Body,
    pub(super) renews: Option<SessionId>,
    pub(super) caller: Caller,
    pub(super) address: Option<Arc<str>>,
}

impl<M: Machine> Replica<M> {
    pub(super) fn take_input_command(
        &mut self,
        number: RequestNumber,
        body: Body,
        renews: Option<SessionId>,
        caller: Caller,
    ) {
        let address = self.audit.addresses.remove(&number);
        self.take_command(Submission {
            number,
            body,
            renews,
            caller,
            address,
        });
    }

    /// Accepts a command that every member knows. Otherwise catches up first, before rejecting it.
    pub(super) fn take_command(&mut self, command: Submission) {
        if self.is_behind() {
            self.fail_as_behind(command.number);
        } else if self.is_known_to_all(&command.body) && self.permits_piggybacked(&command).is_ok()
        {
            // Older members do not know these fields.
            let version = self.state.system().apply_version();
            let address = command
                .address
                .filter(|_| version >= CLIENT_ADDRESSES_SINCE);
            let caller = match version >= AUTH_SINCE {
                true => command.caller.to_schema(),
                false => None,
            };
            let origin = self.origin(command.number);
            let taken = Command {
                origin: Some(origin),
                body: Some(command.body),
                caller,
                address: address.as_deref().unwrap_or_default().to_owned(),
            };
            self.arrived.commands.push((command.number, taken));
            self.arrived.piggybacked.extend(command.renews);
        } else if self.may_read() {
            self.reads.add(PendingRead {
                deadline_us: self.request_deadline_us(),
                body: PendingReadBody::Command(command),
            });
        } else {
            self.fail_as_behind(command.number);
        }
    }

    /// Accepts or rejects a command after catching up with the leader.
    pub(super) fn accept_or_reject(&mut self, command: Submission) {
        match self.is_known_to_all(&command.body) {
            true if command.renews.is_some() => self.reject_piggybacked(&command),
            true => self.take_command(command),
            false => self.reject_unknown(command.number),
        }
    }

    /// Rejects a request that some members may not know.
    pub(super) fn reject_unknown(&mut self, number: RequestNumber) {
        if self.state.system().apply_version() == 0 {
            return self.fail(number, Failure::NotAgreed);
        }
        let response = Answer {
            revision: self.state.keyspace().revision(),
            term: self.state.term(),
            has_waited: false,
            body: AnswerBody::NotRun(NotRun::UpgradeUnfinished),
        };
        self.output.answers.push((number, Ok(response)));
    }

    fn is_known_to_all(&self, body: &Body) -> bool {
        let in_force = self.state.system().apply_version();
        // If the newest version is active, commands need not be decoded.
        in_force >= APPLY_VERSION.max(M::apply_version_max())
            || known_since::<M>(body) <= in_force.max(APPLY_VERSION_FIRST)
            || self.removes_the_last_old_member(body)
    }

    /// A permanently lost member never upgrades, so allow removing it once all others support that.
    fn removes_the_last_old_member(&self, body: &Body) -> bool {
        let Body::ChangeMembers(asked) = body else {
            return false;
        };
        matches!(asked.change, Some(Change::Remove(_)))
            && self.supported_by(self.roster().others(NodeId(asked.node)))
                >= Some(MEMBERSHIP_CHANGES_SINCE)
    }

    /// The highest version that all these members support; `None` if one has never served, since
    /// its version is unknown.
    fn supported_by(&self, members: impl Iterator<Item = NodeId>) -> Option<u32> {
        let published = self.state.system().members();
        let supported = |id| published.get(&id).map(|member| member.apply_version);
        members.map(supported).min().flatten()
    }

    /// The version that a cluster of this configuration switches to, if any.
    fn next_version(&self, roster: &Roster) -> Option<u32> {
        let system = self.state.system();
        // A member that was added but never started must not block the upgrade.
        let members = roster.seats.iter();
        let started =
            members.filter(|(id, it)| !it.is_vacant() || system.members().contains_key(id));
        let version = self.supported_by(started.map(|(id, _)| *id));
        version.filter(|version| *version > system.apply_version())
    }

    /// Warns if a membership change removes the last member that keeps an upgrade unfinished.
    pub(super) fn warn_if_upgrade_ends(&self, next: &Roster) {
        if self.state.system().apply_version() > 0
            && self.next_version(self.roster()).is_none()
            && let Some(apply_version) = self.next_version(next)
        {
            tracing::warn!(
                apply_version,
                "removing the only member that holds the upgrade or is not upgraded finishes it"
            );
        }
    }

    /// Logs a change of the apply version, unless it is older than this process or this member.
    pub(super) fn log_switch_from(&self, from: u32) {
        let to = self.state.system().apply_version();
        if (1..to).contains(&from) && !self.is_replaying() && !self.is_newcomer() {
            tracing::warn!(
                from,
                to,
                "the upgrade is finished: the cluster has switched to a new apply version, and \
                 only a restore from an earlier backup can take it back"
            );
        }
    }

    /// Proposes raising the version, if possible and not already proposed.
    pub(super) fn raise_apply_version(&mut self) {
        if self.leadership.is_none() {
            return;
        }
        let Some(version) = self.next_version(self.roster()) else {
            return;
        };
        let body = Some(Body::RaiseApplyVersion(RaiseApplyVersion { version }));
        let command = own(body);
        self.propose_once(vec![command], |leadership| &mut leadership.version_entry);
    }
}
