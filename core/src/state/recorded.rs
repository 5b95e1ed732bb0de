//! The events that core's own commands add to the history.

use conclave_proto::internal::{ChangeMembers, Origin, change_auth, change_members, command::Body};

use super::{State, system::System};
use crate::{
    apply_version::HISTORY_SINCE,
    history::{Audited, Category, Event, Recorder, Subject, event, holder},
    ids::{NodeId, SessionId},
    keyspace::KeyRange,
    machine::Machine,
    session::EndReason,
};

impl<M: Machine> State<M> {
    /// The machine, and a recorder if the apply version has a history.
    pub(super) fn recorder(&mut self) -> (&mut M, Option<Recorder<'_>>) {
        let is_recording = self.system.apply_version >= HISTORY_SINCE;
        let recorder = is_recording.then(|| Recorder {
            records: &self.records,
            sessions: &self.sessions,
            date_ms: self.system.wall_ms,
            history: &mut self.system.history,
            call: &self.call,
            apply_version: self.system.apply_version,
            audited: self.audited.0.get_or_insert_default(),
        });
        (&mut self.machine, recorder)
    }

    pub(super) fn record(&mut self, category: Category, event: Event) {
        if let (_, Some(mut recorder)) = self.recorder() {
            recorder.record(category, event);
        }
    }

    /// Takes the events of the last entry that this member's clients caused, for its log.
    pub(crate) fn take_audited(&mut self) -> Vec<Audited> {
        self.audited.0.take().unwrap_or_default()
    }

    /// Records how a live session ends, unless that is routine: etcd clients let leases expire.
    pub(super) fn record_session_end(&mut self, id: SessionId, reason: EndReason) {
        let Some(session) = self.sessions.get(id).filter(|it| it.is_native()) else {
            return;
        };
        // Ending one's own session is not recorded as administration: any user can do it, and must not
        // evict administrative calls from the history that way.
        let user = self.call.caller.user();
        let is_own = user.is_some() && user == session.owner.as_deref();
        let is_others = user.is_some() && session.owner.is_some() && !is_own;
        let (category, action) = match reason {
            EndReason::Expired => (Category::Sessions, "expired"),
            EndReason::Revoked if is_own || self.system.is_restoring => {
                (Category::Sessions, "revoked")
            }
            EndReason::Revoked => (Category::Administration, "revoked"),
            EndReason::Closed if is_others => (Category::Administration, "closed"),
            EndReason::Closed | EndReason::Unknown => return,
        };
        if let (_, Some(mut recorder)) = self.recorder() {
            let ended = Event {
                holder: Some(holder(recorder.sessions, id)),
                ..event(Subject::Session, format!("{:x}", id.0), action)
            };
            recorder.record(category, recorder.by_caller(ended));
        }
    }
}

/// The event of an administrative command, to be recorded if it succeeds.
pub(super) fn administration(body: &Body, before: &System) -> Option<Event> {
    match body {
        Body::ChangeAuth(change) => change.change.as_ref().map(auth_changed),
        Body::ChangeMembers(change) => members_changed(change, before),
        Body::AcceptClocks(_) => Some(cluster_changed("accepted the members' clocks")),
        Body::RaiseTimestamps(it) => Some(cluster_changed(&format!(
            "raised timestamps to {}",
            it.floor
        ))),
        _ => None,
    }
}

/// The leader's own changes of members have no client, and a member that removes itself may never
/// apply that.
pub(super) fn is_for_leader(body: &Body, origin: Option<Origin>) -> bool {
    let Body::ChangeMembers(change) = body else {
        return false;
    };
    let removes = matches!(change.change, Some(change_members::Change::Remove(_)));
    origin.is_none_or(|it| removes && it.node == change.node)
}

pub(super) fn alarm(was_raised: bool) -> Event {
    cluster_changed(if was_raised {
        "cleared the NOSPACE alarm"
    } else {
        "raised the NOSPACE alarm"
    })
}

fn cluster_changed(what: &str) -> Event {
    changed(Subject::Cluster, "", what.to_owned())
}

fn changed(subject: Subject, name: &str, detail: String) -> Event {
    Event {
        detail,
        ..event(subject, name, "changed")
    }
}

fn auth_changed(change: &change_auth::Change) -> Event {
    use change_auth::Change;
    let (user, role) = (Subject::User, Subject::Role);
    match change {
        Change::Enable(_) => cluster_changed("enabled authentication"),
        Change::Disable(_) => cluster_changed("disabled authentication"),
        Change::AddUser(it) => event(user, &it.name, "added"),
        Change::DeleteUser(name) => event(user, name, "deleted"),
        Change::ChangePassword(it) => changed(user, &it.name, "set the password".to_owned()),
        Change::GrantRole(it) => changed(user, &it.user, format!("granted the role {}", it.role)),
        Change::RevokeRole(it) => changed(user, &it.user, format!("revoked the role {}", it.role)),
        Change::AddRole(name) => event(role, name, "added"),
        Change::DeleteRole(name) => event(role, name, "deleted"),
        Change::GrantPermission(it) => {
            let granted = it.permission.clone().unwrap_or_default();
            let kind = granted.kind().as_str_name().to_ascii_lowercase();
            let keys = describe_range(&granted.key, &granted.end);
            changed(role, &it.role, format!("granted {kind} on {keys}"))
        }
        Change::RevokePermission(it) => {
            let revoked = it.permission.clone().unwrap_or_default();
            let keys = describe_range(&revoked.key, &revoked.end);
            changed(role, &it.role, format!("revoked access to {keys}"))
        }
    }
}

/// A range in wire format, as ASCII text that depends on no Unicode version.
pub(crate) fn describe_range(key: &[u8], end: &[u8]) -> String {
    let (from, to) = (key.escape_ascii(), end.escape_ascii());
    match (key, end) {
        (_, []) => format!("the key {from}"),
        ([] | [0], [0]) => "all keys".to_owned(),
        _ if KeyRange::prefix(key).into_wire().1 == end => format!("the prefix {from}"),
        (_, [0]) => format!("the keys from {from}"),
        _ => format!("the keys from {from} to before {to}"),
    }
}

/// `None` before apply version 8, when the leader named no member in the entry.
fn members_changed(change: &ChangeMembers, before: &System) -> Option<Event> {
    use change_members::{Change, Decision};
    let Some(Decision::Accepted(next)) = &change.decision else {
        return None;
    };
    let action = match &change.change {
        None if change.node == 0 => return None,
        None => "joined",
        Some(Change::Add(_)) => "added",
        Some(Change::Remove(_)) => "removed",
        Some(Change::Promote(_)) => "promoted",
        Some(Change::UpdatePeerUrl(_)) => "changed",
    };
    let node = NodeId(change.node);
    let seat = next.seats.iter().find(|it| it.node == node.0);
    let (name, url) = match (seat, before.roster().seats.get(&node)) {
        (Some(it), _) => (&*it.name, &*it.peer_url),
        (None, Some(it)) => (&*it.name, &*it.peer_url),
        // The state does not list the founders before the first change.
        (None, None) => ("", ""),
    };
    let name = before.members().get(&node).map_or(name, |it| &it.name);
    // The cluster configuration has this scheme for members with TLS too.
    let address = url.strip_prefix("http://").unwrap_or(url);
    let known = [name, address].into_iter().filter(|it| !it.is_empty());
    Some(Event {
        detail: Vec::from_iter(known).join(" at "),
        ..event(Subject::Member, format!("{:x}", change.node), action)
    })
}
