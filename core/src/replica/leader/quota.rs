//! Quota enforcement: the leader raises an alarm when the state is too large.
//!
//! The quota setting may differ between members, so applying must not depend on it. Only the leader
//! checks it, and proposes the alarm as an entry. Entries already in flight are still applied.

use conclave_proto::internal::{NoSpace, command};

use super::Leader;
use crate::{machine::Machine, replica::base::own};

impl<M: Machine> Leader<'_, M> {
    /// Proposes the alarm if needed, unless dropping history will do. A cleared alarm is raised
    /// again while the state is too large.
    pub(super) fn guard_quota(&mut self) {
        let is_raised = self.base.state.system().is_out_of_space();
        // During a compaction, tolerate some excess over the quota, since commands keep arriving while
        // it commits.
        let tolerated = if self.compact_for_space() {
            self.base.consensus.allowance().uncommitted_bytes()
        } else {
            0
        };
        let (bytes, quota) = (self.base.state.bytes(), self.base.config.quota_bytes);
        if is_raised || bytes.saturating_sub(tolerated) <= quota {
            return;
        }
        let alarm = own(command::Body::NoSpace(NoSpace {
            raised: true,
            member: self.base.config.node.0,
        }));
        if self.propose_once(vec![alarm], |it| &mut it.alarm_entry) {
            tracing::warn!(
                bytes,
                quota,
                "storage quota reached; raising the NOSPACE alarm"
            );
        }
    }
}
