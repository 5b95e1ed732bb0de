//! The cluster's apply version, which the leader raises.
//!
//! A cluster that starts on old data, or on none, is below [`APPLY_VERSION_SERVED_MIN`]. Its leader
//! first applies the old log by its own rules, and then raises the version to that one. It does not
//! wait for absent members, since all that can connect support it. Until then, it proposes nothing
//! else, and no member serves clients. Only a leader that holds the upgrade resigns instead. A later
//! version must wait until every member supports it. Only a new cluster starts with the highest version
//! that its first leader accepts, since it would otherwise run by older rules until its last member is up.
//!
//! A member stops at an unknown command, so a node accepts a newer command only once its version is
//! active. Versions are activated by an entry, which any leader that could append the command has
//! in its log. A node that has not applied that entry may just be lagging, so it catches up with
//! the leader before rejecting the command.

use conclave_proto::internal::command::Body;

use super::{AnswerBody, Failure, base::Base};
use crate::{
    apply_version::APPLY_VERSION_SERVED_MIN, ids::RequestNumber, machine::Machine,
    requests::NotRun, roster::Roster,
};

/// The apply version that a command needs.
fn known_since<M: Machine>(body: &Body) -> u32 {
    match body {
        Body::Machine(bytes) => M::decode(bytes.clone()).map_or(u32::MAX, |it| M::known_since(&it)),
        Body::OpenSession(_)
        | Body::CloseSession(_)
        | Body::ExpireSessions(_)
        | Body::AttachSession(_)
        | Body::WithdrawRequest(_)
        | Body::GrantLease(_)
        | Body::RevokeLease(_)
        | Body::Txn(_)
        | Body::Put(_)
        | Body::DeleteRange(_)
        | Body::GuardedWrite(_)
        | Body::Compact(_)
        | Body::NoSpace(_)
        | Body::ReserveTimestamps(_)
        | Body::RaiseTimestamps(_)
        | Body::AcceptClocks(_)
        | Body::ChangeAuth(_)
        | Body::ChangeMembers(_)
        | Body::PublishMember(_)
        | Body::RaiseApplyVersion(_)
        | Body::FinishRestore(_) => APPLY_VERSION_SERVED_MIN,
    }
}

pub(super) fn is_known_to_all<M: Machine>(base: &Base<M>, body: &Body) -> bool {
    let in_force = base.apply_version();
    // If the newest version is active, commands need not be decoded.
    in_force >= M::apply_version_max() || known_since::<M>(body) <= in_force
}

/// Rejects a request that some members may not know. A new cluster has no upgrade to finish, and
/// merely has yet to agree on a version.
pub(super) fn reject_unknown<M: Machine>(base: &mut Base<M>, number: RequestNumber) {
    let is_held_back = supported(base, base.roster()).is_some_and(|it| it <= base.apply_version());
    if !is_held_back {
        return base.fail(number, Failure::NotAgreed);
    }
    let response = base.answer_now(AnswerBody::NotRun(NotRun::UpgradeUnfinished));
    base.output.answers.push((number, Ok(response)));
}

/// The highest version that all members of this configuration support; `None` if one has never
/// served, since its version is unknown.
fn supported<M: Machine>(base: &Base<M>, roster: &Roster) -> Option<u32> {
    let published = base.state.system().members();
    // A member that was added but never started must not block the upgrade.
    let members = roster.seats.iter();
    let started = members.filter(|(id, it)| !it.is_vacant() || published.contains_key(id));
    let versions = started.map(|(id, _)| published.get(id).map(|member| member.apply_version));
    versions.min().flatten()
}

/// The version that a cluster of this configuration switches to, if any.
pub(super) fn next_version<M: Machine>(base: &Base<M>, roster: &Roster) -> Option<u32> {
    let is_new = base.apply_version() == 0 && base.state.system().members().is_empty();
    let lowest = if is_new {
        base.published_version()
    } else {
        APPLY_VERSION_SERVED_MIN
    };
    let version = supported(base, roster).max(Some(lowest));
    version.filter(|version| *version > base.apply_version())
}

/// Warns if a membership change removes the last member that keeps an upgrade unfinished.
pub(super) fn warn_if_upgrade_ends<M: Machine>(base: &Base<M>, next: &Roster) {
    if next_version(base, base.roster()).is_none()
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
