//! The system table: unversioned replicated state outside the keyspace.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use conclave_proto::internal::{
    ChangeMembers, CheckpointSystem, Marks, QueueDisk, Stamp, change_members::Decision,
};

use crate::{
    apply_version::{HISTORY_GAPS_SINCE, HISTORY_SINCE, WALL_CLOCK_SINCE},
    auth::Auth,
    history::History,
    ids::{LogTime, NodeId, Revision, SessionId},
    limits,
    roster::{Refusal, Roster},
    session::{EndReason, Secret},
};

/// The information that a member has published through the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedMember {
    /// Its name.
    pub name: String,
    /// Its client URLs.
    pub client_urls: Vec<String>,
    /// The highest apply version that its binary supports.
    pub apply_version: u32,
}

/// A grant that an operator revoked from its holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForcedRelease {
    /// The session that held the grant.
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

/// Which [rules for space](crate::space::Rules) apply to an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Generation {
    Current(Marks),
    V7,
    #[default]
    V6,
}

/// The system table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct System {
    /// The log time of the latest entry; never decreases.
    pub(crate) log_time: LogTime,
    /// The latest entry's wall-clock time. Since apply version 3, only an operator can set it back.
    pub(crate) wall_ms: u64,
    /// Valid only while an entry is applied. `lacks_room`: records without history should not grow.
    /// `is_busy`: the entry has done much work already.
    pub(crate) lacks_room: bool,
    pub(crate) is_busy: bool,
    /// The leader's quota. Valid only while an entry is applied, and 0 before apply version 5.
    pub(crate) quota_bytes: u64,
    /// The same for its [ceiling](crate::space), and apply version 7.
    pub(crate) ceiling_bytes: u64,
    /// The same for its limits on [payloads](crate::payloads).
    pub(crate) queue_disk: QueueDisk,
    /// The same for the rules that its stamp calls for.
    pub(crate) generation: Generation,
    /// See [`Context::timer_turn`](crate::machine::Context::timer_turn).
    pub(crate) timer_turn: Option<usize>,
    /// The number of sessions opened so far, from which ids are derived.
    pub(crate) sessions_opened: u64,
    pub(crate) members: BTreeMap<NodeId, PublishedMember>,
    /// Timestamps below this may have been issued; see [`crate::oracle`].
    pub(crate) timestamps_end: u64,
    /// Timestamps below this are no longer issued, even if they are reserved.
    pub(crate) timestamps_floor: u64,
    /// The number of member publications.
    pub(crate) publications: u64,
    pub(crate) apply_version: u32,
    /// The members that raised the NOSPACE alarm; 0 stands for an unknown member.
    pub(crate) out_of_space: BTreeSet<NodeId>,
    /// The most recently ended sessions, in order.
    pub(crate) ended: VecDeque<Ended>,
    /// Each id's latest end reason and its count in `ended`, since lease ids can be reused.
    pub(crate) ended_by_id: BTreeMap<SessionId, (EndReason, u32)>,
    pub(crate) ended_by_secret: BTreeMap<Secret, EndReason>,
    /// The most recent forced releases, by token.
    pub(crate) forced: BTreeMap<Revision, ForcedRelease>,
    pub(crate) history: History,
    /// Shared with the threads that serve clients, and with views of the state.
    pub(crate) auth: Arc<Auth>,
    pub(crate) membership: Arc<Roster>,
    /// The state comes from a snapshot, and no leader has finished the restore yet.
    pub(crate) is_restoring: bool,
    /// Meanwhile, the time of that snapshot's last entry; 0 if it is not known.
    pub(crate) backup_ms: u64,
    /// Meanwhile, whether revisions are to continue at that snapshot's.
    pub(crate) keeps_revisions: bool,
    /// See [`System::founding_id`].
    pub(crate) founding_id: u64,
}

impl System {
    /// Users and roles.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.auth
    }

    /// Past events.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// The configuration after the latest change. Initially empty: the log does not list founders.
    pub fn roster(&self) -> &Arc<Roster> {
        &self.membership
    }

    /// The log time of the latest entry.
    pub fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// The wall-clock time of the latest entry, in milliseconds since the Unix epoch.
    pub fn date_ms(&self) -> u64 {
        self.wall_ms
    }

    /// Timestamps below this may have been issued; never decreases.
    pub fn timestamps_end(&self) -> u64 {
        self.timestamps_end
    }

    /// Members that have ever served, by id.
    pub fn members(&self) -> &BTreeMap<NodeId, PublishedMember> {
        &self.members
    }

    /// A counter that changes whenever `members` may have changed.
    pub(crate) fn publications(&self) -> u64 {
        self.publications
    }

    /// The active apply version. 0, which is equivalent to 1, until all members have served once.
    pub fn apply_version(&self) -> u32 {
        self.apply_version
    }

    /// Whether the NOSPACE alarm is raised, which rejects commands that would grow the state.
    pub fn is_out_of_space(&self) -> bool {
        !self.out_of_space.is_empty()
    }

    /// Tells this cluster from all others. Its cluster ID cannot: equal settings give equal IDs, and
    /// every restore gives a new one. 0 before the first entry of apply version 11.
    pub fn founding_id(&self) -> u64 {
        self.founding_id
    }

    /// The members that raised the NOSPACE alarm.
    pub fn out_of_space(&self) -> &BTreeSet<NodeId> {
        &self.out_of_space
    }

    /// Why a session ended, if still on record.
    pub fn end_reason(&self, id: SessionId) -> EndReason {
        self.ended_by_id
            .get(&id)
            .map_or(EndReason::Unknown, |(reason, _)| *reason)
    }

    /// Why the session opened with this secret ended, if it did and that is still on record.
    pub(crate) fn end_reason_of(&self, secret: Secret) -> Option<EndReason> {
        self.ended_by_secret.get(&secret).copied()
    }

    /// The forced release of the grant with this token, if it is on record.
    pub fn forced_release(&self, token: Revision) -> Option<&ForcedRelease> {
        self.forced.get(&token)
    }

    /// The recorded forced releases of this session's grants.
    pub fn forced_releases_of(&self, session: SessionId) -> impl Iterator<Item = &ForcedRelease> {
        self.forced
            .values()
            .filter(move |record| record.session == session)
    }

    /// Adopts the time of the entry about to be applied.
    pub(crate) fn stamp(&mut self, stamp: Stamp) {
        let Stamp {
            log_time_ms,
            date_ms,
            lacks_room,
            agreed_date_ms,
            quota_bytes,
            ceiling_bytes,
            queue_disk,
            marks,
        } = stamp;
        self.log_time = self.log_time.max(log_time_ms);
        self.wall_ms = if self.apply_version >= WALL_CLOCK_SINCE {
            // The time never goes back, not even for an entry that was proposed before the upgrade, and
            // so has no agreed time.
            self.wall_ms.max(agreed_date_ms)
        } else {
            date_ms
        };
        self.lacks_room = lacks_room;
        self.quota_bytes = quota_bytes;
        self.ceiling_bytes = ceiling_bytes;
        self.queue_disk = queue_disk.unwrap_or_default();
        self.generation = match (marks, ceiling_bytes) {
            (Some(marks), _) => Generation::Current(marks),
            (None, 1..) => Generation::V7,
            (None, 0) => Generation::V6,
        };
    }

    /// Sets the wall-clock time, even backwards.
    pub(crate) fn accept_time(&mut self, wall_ms: u64) {
        self.wall_ms = wall_ms;
        if self.apply_version >= HISTORY_GAPS_SINCE {
            self.history.forget_times_after(wall_ms);
        }
    }

    pub(crate) fn raise_timestamps(&mut self, floor: u64) {
        self.timestamps_floor = self.timestamps_floor.max(floor);
        self.timestamps_end = self.timestamps_end.max(floor);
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
            backup_date_ms,
            keeps_revisions,
            timestamps_floor,
            founding_id,
        } = counts;
        self.founding_id = founding_id;
        self.keeps_revisions = keeps_revisions;
        self.timestamps_floor = timestamps_floor;
        self.backup_ms = backup_date_ms;
        self.is_restoring = is_restoring;
        self.timestamps_end = timestamps_end;
        self.log_time = log_time_ms;
        self.wall_ms = date_ms;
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
        if !self.membership.removed.contains(&node) {
            self.members.insert(node, member);
            self.publications += 1;
        }
    }

    /// Applies the leader's decision. Returns `None` if this version does not understand it.
    pub(crate) fn change_members(
        &mut self,
        change: ChangeMembers,
    ) -> Option<Result<Arc<Roster>, Refusal>> {
        let membership = match change.decision? {
            Decision::Accepted(membership) => Roster::from_schema(membership)?,
            Decision::Refused(why) => return Refusal::try_from(why).ok().map(Err),
        };
        self.members
            .retain(|id, _| membership.seats.contains_key(id));
        self.publications += 1;
        self.membership = Arc::new(membership);
        Some(Ok(Arc::clone(&self.membership)))
    }

    pub(crate) fn raise_apply_version(&mut self, version: u32) {
        // A new cluster has no version yet, and no past.
        if (1..HISTORY_SINCE).contains(&self.apply_version) && version >= HISTORY_SINCE {
            self.history.begin(self.wall_ms);
        }
        if self.apply_version < WALL_CLOCK_SINCE && version >= WALL_CLOCK_SINCE {
            // So far the time came from one member's clock, which may have been wrong.
            self.wall_ms = 0;
        }
        self.apply_version = self.apply_version.max(version);
    }

    pub(crate) fn raise_out_of_space(&mut self, member: NodeId) {
        self.out_of_space.insert(member);
    }

    /// Clears one member's NOSPACE alarm, or all. Returns the members that had raised it.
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
