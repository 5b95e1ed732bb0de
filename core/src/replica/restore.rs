//! Finishes a restore: the cluster serves only after its first leader logs an entry for that. See
//! `state/restored.rs` for the entry's effects.

use conclave_proto::internal::{Command, FinishRestore, Forward, command::Body};

use super::{Replica, commands::own};
use crate::{apply_version::APPLY_VERSION, ids::NodeId, machine::Machine};

impl<M: Machine> Replica<M> {
    /// Proposes the entry once this leader knows a majority of the clocks. Drops forwarded requests
    /// rather than reject them, since it could still accept a duplicate.
    pub(super) fn finish_restore(&mut self, forwarded: Vec<(NodeId, Forward)>) {
        let voters = self.roster().voters().count();
        if self.may_propose()
            && self.wall_clock.has_majority(self.now, voters)
            && self.agree_on_version(forwarded)
        {
            let login_key = self.config.login_key.clone();
            let command = own(Some(Body::FinishRestore(FinishRestore { login_key })));
            self.propose_once(vec![command], |leadership| &mut leadership.restore_entry);
        }
    }

    /// Upgrades data of an earlier release first, unless a member holds the upgrade, so that the
    /// restore follows the newest rules. Returns whether that is settled. Members that are absent or
    /// run an earlier release publish nothing now, and are awaited only briefly.
    fn agree_on_version(&mut self, forwarded: Vec<(NodeId, Forward)>) -> bool {
        if self.state.system().apply_version() >= APPLY_VERSION {
            return true;
        }
        let is_publication = |it: &Command| matches!(it.body, Some(Body::PublishMember(_)));
        let mut publications = Vec::new();
        for (from, mut forward) in forwarded {
            forward.commands.retain(is_publication);
            self.take_forwarded(from, forward, &mut publications);
        }
        if !publications.is_empty() {
            self.propose(publications);
        }
        self.publish_self();
        self.raise_apply_version();
        let (now_us, deadline_us) = (self.now.boot_us, self.request_deadline_us());
        let is_known = self.common_version(self.roster()).is_some();
        self.leadership.as_mut().is_some_and(|leadership| {
            is_known || *leadership.versions_until_us.get_or_insert(deadline_us) <= now_us
        })
    }
}
