//! The system table: replicated state that has no revisions and is not in the keyspace.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use conclave_proto::internal::{ChangeMembers, CheckpointSystem, Stamp, change_members::Decision};

use crate::{
    auth::Auth,
    ids::{LogTime, NodeId, Revision, SessionId},
    limits,
    roster::{Refusal, Roster},
    session::{EndReason, Secret},
};

/// The apply version since which the dates of entries are reliable.
pub(crate) const DATES_SINCE: u32 = 3;

/// A member as the log knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedMember {
    /// Its name.
    pub name: String,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// The highest apply version that its binary supports.
    pub apply_version: u32,
}

/// A grant that an operator took from its holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForcedRelease {
    /// The session that had the grant.
    pub session: SessionId,
    /// The token of the grant.
    pub token: Revision,
    /// The name of the lock or election.
    pub lock: String,
    /// The owner inside the session.
    pub owner: String,
    /// The reason that the operator gave.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) session: SessionId,
    pub(crate) reason: EndReason,
    pub(crate) secret: Option<Secret>,
}

/// The system table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct System {
    /// The log time of the newest entry; never goes back.
    pub(crate) log_time: LogTime,
    /// The date of the newest entry. Since apply version 3 it goes back only if an operator sets
    /// it.
    pub(crate) date_ms: u64,
    /// Valid only while an entry is applied. `lacks_room`: records without history should not grow.
    /// `is_busy`: the entry has done much work already.
    pub(crate) lacks_room: bool,
    pub(crate) is_busy: bool,
    /// The leader's quota. Valid only while an entry is applied, and 0 before apply version 5.
    pub(crate) quota_bytes: u64,
    /// The number of sessions opened so far, from which ids are made.
    pub(crate) sessions_opened: u64,
    pub(crate) members: BTreeMap<NodeId, PublishedMember>,
    /// Timestamps below this may have been given out; see [`crate::oracle`].
    pub(crate) timestamps_end: u64,
    /// How often a member published itself.
    pub(crate) publications: u64,
    pub(crate) apply_version: u32,
    /// The alarm NOSPACE: the members that raised it, 0 if that is not known.
    pub(crate) out_of_space: BTreeSet<NodeId>,
    /// The newest ones, in order.
    pub(crate) ended: VecDeque<Ended>,
    /// The newest end of each session, and how many of its ends are in `ended`. There can be
    /// several, since a client may choose the id of a lease that has ended.
    pub(crate) ended_by_id: BTreeMap<SessionId, (EndReason, u32)>,
    pub(crate) ended_by_secret: BTreeMap<Secret, EndReason>,
    /// The newest ones, by token.
    pub(crate) forced: BTreeMap<Revision, ForcedRelease>,
    /// Shared with the threads that serve clients, and with views of the state.
    pub(crate) auth: Arc<Auth>,
    pub(crate) roster: Arc<Roster>,
    /// The state comes from a snapshot, and no leader has finished the restore yet.
    pub(crate) is_restoring: bool,
}

impl System {
    /// Users and roles.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.auth
    }

    /// The members after the newest change. Empty before the first: the log does not name the
    /// founders.
    pub fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    /// Log time of the newest entry.
    pub fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// The date of the newest entry in milliseconds since 1970.
    pub fn date_ms(&self) -> u64 {
        self.date_ms
    }

    /// Timestamps below this may have been given out; never goes down.
    pub fn timestamps_end(&self) -> u64 {
        self.timestamps_end
    }

    /// Members that have ever served, in order of id.
    pub fn members(&self) -> &BTreeMap<NodeId, PublishedMember> {
        &self.members
    }

    /// How often a member published itself. Changes whenever `members` may have changed.
    pub fn publications(&self) -> u64 {
        self.publications
    }

    /// The apply version in force, which decides what commands mean. 0 until all members have
    /// served once; it means the same as 1.
    pub fn apply_version(&self) -> u32 {
        self.apply_version
    }

    /// Whether the alarm NOSPACE is raised, so that commands which would grow the state are
    /// refused.
    pub fn is_out_of_space(&self) -> bool {
        !self.out_of_space.is_empty()
    }

    /// The members that raised the alarm NOSPACE.
    pub fn out_of_space(&self) -> &BTreeSet<NodeId> {
        &self.out_of_space
    }

    /// Why a session ended, as long as that is on record.
    pub fn end_reason(&self, id: SessionId) -> EndReason {
        self.ended_by_id
            .get(&id)
            .map_or(EndReason::Unknown, |(reason, _)| *reason)
    }

    /// Why the session that was opened with this secret ended, if it did and that is on record.
    pub fn end_reason_of(&self, secret: Secret) -> Option<EndReason> {
        self.ended_by_secret.get(&secret).copied()
    }

    /// The forced release of the grant with this token, if it is on record.
    pub fn forced_release(&self, token: Revision) -> Option<&ForcedRelease> {
        self.forced.get(&token)
    }

    /// The forced releases on record that took grants from this session.
    pub fn forced_releases_of(&self, session: SessionId) -> impl Iterator<Item = &ForcedRelease> {
        self.forced
            .values()
            .filter(move |record| record.session == session)
    }

    /// Takes over the time of an entry that is about to be applied.
    pub(crate) fn stamp(&mut self, stamp: Stamp) {
        let Stamp {
            log_time_ms,
            date_ms,
            lacks_room,
            agreed_date_ms,
            quota_bytes,
        } = stamp;
        self.log_time = self.log_time.max(log_time_ms);
        self.date_ms = match self.apply_version >= DATES_SINCE {
            // An entry that was proposed before the upgrade has no agreed date.
            true => self.date_ms.max(agreed_date_ms),
            false => date_ms,
        };
        self.lacks_room = lacks_room;
        self.quota_bytes = quota_bytes;
    }

    pub(crate) fn restore_counts(&mut self, counts: CheckpointSystem) {
        let CheckpointSystem {
            log_time_ms,
            date_ms,
            sessions_opened,
            publications,
            apply_version,
            out_of_space,
            timestamps_end,
            is_restoring,
        } = counts;
        self.is_restoring = is_restoring;
        self.timestamps_end = timestamps_end;
        self.log_time = log_time_ms;
        self.date_ms = date_ms;
        self.sessions_opened = sessions_opened;
        self.publications = publications;
        self.apply_version = apply_version;
        self.out_of_space = out_of_space.into_iter().map(NodeId).collect();
    }

    pub(crate) fn count_session(&mut self) -> u64 {
        self.sessions_opened += 1;
        self.sessions_opened
    }

    pub(crate) fn publish(&mut self, node: NodeId, member: PublishedMember) {
        if !self.roster.removed.contains(&node) {
            self.members.insert(node, member);
            self.publications += 1;
        }
    }

    /// Takes over what the leader has decided. `None` if this version does not understand it.
    pub(crate) fn change_members(
        &mut self,
        change: ChangeMembers,
    ) -> Option<Result<Arc<Roster>, Refusal>> {
        let roster = match change.decision? {
            Decision::Accepted(roster) => Roster::from_schema(roster)?,
            Decision::Refused(why) => return Refusal::try_from(why).ok().map(Err),
        };
        self.members.retain(|id, _| roster.seats.contains_key(id));
        self.publications += 1;
        self.roster = Arc::new(roster);
        Some(Ok(Arc::clone(&self.roster)))
    }

    pub(crate) fn raise_apply_version(&mut self, version: u32) {
        if self.apply_version < DATES_SINCE && version >= DATES_SINCE {
            // The date so far came from the clock of one member, which may have been wrong.
            self.date_ms = 0;
        }
        self.apply_version = self.apply_version.max(version);
    }

    pub(crate) fn raise_out_of_space(&mut self, member: NodeId) {
        self.out_of_space.insert(member);
    }

    /// Clears the alarm NOSPACE of one member, or of all. Returns the members for which it was
    /// raised.
    pub(crate) fn clear_out_of_space(&mut self, member: Option<NodeId>) -> Vec<NodeId> {
        self.out_of_space
            .extract_if(.., |raised| member.is_none_or(|member| member == *raised))
            .collect()
    }

    pub(crate) fn record_end(&mut self, ended: Ended) {
        self.ended.push_back(ended);
        let newest = self.ended_by_id.entry(ended.session);
        let (reason, count) = newest.or_insert((ended.reason, 0));
        *reason = ended.reason;
        *count += 1;
        if let Some(secret) = ended.secret {
            self.ended_by_secret.insert(secret, ended.reason);
        }
        if self.ended.len() > limits::ENDED_SESSIONS_KEPT
            && let Some(oldest) = self.ended.pop_front()
        {
            self.forget_end(oldest.session);
            if let Some(secret) = oldest.secret {
                self.ended_by_secret.remove(&secret);
            }
        }
    }

    fn forget_end(&mut self, session: SessionId) {
        if let Some((_, count)) = self.ended_by_id.get_mut(&session) {
            *count -= 1;
            if *count == 0 {
                self.ended_by_id.remove(&session);
            }
        }
    }

    pub(crate) fn record_forced(&mut self, record: ForcedRelease) {
        self.forced.insert(record.token, record);
        if self.forced.len() > limits::FORCED_RELEASES_KEPT {
            self.forced.pop_first();
        }
    }
}
