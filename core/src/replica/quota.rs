//! Quota enforcement: the leader raises an alarm when the state is too large.
//!
//! The quota setting may differ between members, so applying must not depend on it. Only the leader
//! checks it, and proposes the alarm as an entry. Entries already in flight are still applied.

use conclave_proto::internal::{NoSpace, command};

use super::{Replica, commands::own};
use crate::{
    apply_version::{QUOTA_IN_ENTRIES_SINCE, SHARED_SPACE_SINCE},
    machine::Machine,
    space::Space,
};

impl<M: Machine> Replica<M> {
    /// The quota to stamp on an entry; 0 while older members would ignore it.
    pub(super) fn stamped_quota(&self) -> u64 {
        match self.state.system().apply_version() >= QUOTA_IN_ENTRIES_SINCE {
            true => self.config.quota_bytes,
            false => 0,
        }
    }

    /// The ceiling to stamp on an entry; 0 while older members would stop at it.
    pub(super) fn stamped_ceiling(&self) -> u64 {
        match self.state.system().apply_version() >= SHARED_SPACE_SINCE {
            true => self.ceiling(),
            false => 0,
        }
    }

    fn ceiling(&self) -> u64 {
        let kept = match self.config.retention.is_some_and(|it| it.yields_to_space()) {
            true => 0,
            false => self.state.keyspace().history_bytes(),
        };
        Space::ceiling(self.config.quota_bytes, kept)
    }

    /// The use of the quota, by this member's settings.
    pub(crate) fn space(&self) -> Space {
        let (state, footprint) = (self.state.view(), self.state.machine().footprint());
        Space::new(state, footprint, self.config.quota_bytes, self.ceiling())
    }

    /// Proposes the alarm if needed, unless dropping history will do. A cleared alarm is raised
    /// again while the state is too large.
    pub(super) fn guard_quota(&mut self) {
        let is_raised = self.state.system().is_out_of_space();
        // Commands keep arriving while the compaction commits.
        let tolerated = match self.compact_for_space() {
            true => self.consensus.allowance().uncommitted_bytes(),
            false => 0,
        };
        if is_raised || self.state.bytes().saturating_sub(tolerated) <= self.config.quota_bytes {
            return;
        }
        let body = Some(command::Body::NoSpace(NoSpace {
            raised: true,
            member: self.config.node.0,
        }));
        let command = own(body);
        if self.propose_once(vec![command], |leadership| &mut leadership.alarm_entry) {
            let (bytes, quota) = (self.state.bytes(), self.config.quota_bytes);
            tracing::warn!(
                bytes,
                quota,
                "storage quota reached; raising the NOSPACE alarm"
            );
        }
    }
}
