//! The cluster's apply version, which the leader raises once every member's binary supports it.
//!
//! A member stops at an unknown command, so a node accepts a newer command only once its version is
//! active. Versions are activated by an entry, which any leader that could append the command has
//! in its log. A node that has not applied that entry may just be lagging, so it catches up with
//! the leader before rejecting the command.

use conclave_proto::internal::{change_members::Change, command::Body};

use super::{AnswerBody, Failure, base::Base};
use crate::{
    apply_version::{
        APPLY_VERSION, APPLY_VERSION_FIRST, AUTH_SINCE, FLOORS_SINCE, GUARDS_SINCE,
        LARGE_COMMANDS_SINCE, LOCK_SETS_SINCE, MEMBERSHIP_CHANGES_SINCE, REQUEST_WITHDRAWAL_SINCE,
        TIMESTAMPS_SINCE, WALL_CLOCK_SINCE,
    },
    ids::{NodeId, RequestNumber},
    limits,
    machine::Machine,
    requests::NotRun,
    roster::Roster,
};

/// A larger command needs `LARGE_COMMANDS_SINCE`. Twice the former limit exceeds any request of an
/// earlier version, including overhead.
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
        Body::RaiseTimestamps(_) => FLOORS_SINCE,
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

pub(super) fn is_known_to_all<M: Machine>(base: &Base<M>, body: &Body) -> bool {
    let in_force = base.apply_version();
    // If the newest version is active, commands need not be decoded.
    in_force >= APPLY_VERSION.max(M::apply_version_max())
        || known_since::<M>(body) <= in_force.max(APPLY_VERSION_FIRST)
        || removes_the_last_old_member(base, body)
}

/// Rejects a request that some members may not know.
pub(super) fn reject_unknown<M: Machine>(base: &mut Base<M>, number: RequestNumber) {
    if base.apply_version() == 0 {
        return base.fail(number, Failure::NotAgreed);
    }
    let response = base.answer_now(AnswerBody::NotRun(NotRun::UpgradeUnfinished));
    base.output.answers.push((number, Ok(response)));
}

/// A permanently lost member never upgrades, so allow removing it once all others support that.
fn removes_the_last_old_member<M: Machine>(base: &Base<M>, body: &Body) -> bool {
    let Body::ChangeMembers(asked) = body else {
        return false;
    };
    matches!(asked.change, Some(Change::Remove(_)))
        && supported_by(base, base.roster().others(NodeId(asked.node)))
            >= Some(MEMBERSHIP_CHANGES_SINCE)
}

/// The highest version that all these members support; `None` if one has never served, since its
/// version is unknown.
fn supported_by<M: Machine>(base: &Base<M>, members: impl Iterator<Item = NodeId>) -> Option<u32> {
    let published = base.state.system().members();
    let supported = |id| published.get(&id).map(|member| member.apply_version);
    members.map(supported).min().flatten()
}

/// The version that a cluster of this configuration switches to, if any.
pub(super) fn next_version<M: Machine>(base: &Base<M>, roster: &Roster) -> Option<u32> {
    let published = base.state.system().members();
    // A member that was added but never started must not block the upgrade.
    let members = roster.seats.iter();
    let started = members.filter(|(id, it)| !it.is_vacant() || published.contains_key(id));
    let version = supported_by(base, started.map(|(id, _)| *id));
    version.filter(|version| *version > base.apply_version())
}

/// Warns if a membership change removes the last member that keeps an upgrade unfinished.
pub(super) fn warn_if_upgrade_ends<M: Machine>(base: &Base<M>, next: &Roster) {
    if base.apply_version() > 0
        && next_version(base, base.roster()).is_none()
        && let Some(apply_version) = next_version(base, next)
    {
        tracing::warn!(
            apply_version,
            "removing the only member that holds the upgrade or is not upgraded finishes it"
        );
    }
}

/// Logs a change of the apply version, unless it is older than this process or this member.
pub(super) fn log_switch<M: Machine>(base: &Base<M>, from: u32, is_replaying: bool) {
    let to = base.apply_version();
    if (1..to).contains(&from) && !is_replaying && !base.is_newcomer() {
        tracing::warn!(
            from,
            to,
            "the upgrade is finished: the cluster has switched to a new apply version, and \
             only a restore from an earlier backup can take it back"
        );
    }
}
