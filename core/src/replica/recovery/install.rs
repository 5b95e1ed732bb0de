//! Installs the leader's checkpoint on a member that needs compacted entries or whose own
//! checkpoints are corrupt.
//!
//! The driver fetches it ([`Fetch`]). Once it is durable and verified, the member gives up its old
//! state ([`discard_state`](crate::replica::Replica::discard_state)), so that the two are never in
//! memory together. The driver then loads the new one and passes it in, and the member continues as
//! if it had started from it. Pending requests with an ID are looked up in the new state; the outcome
//! of the others is unknown.

use super::Recovery;
use crate::{
    ids::{Index, NodeId, Term},
    machine::Machine,
    replica::{base::Base, payloads::Payloads, saving::Saving},
};

/// A checkpoint that this member needs. A driver that stores payloads must make those of the
/// checkpoint durable before its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The member to fetch it from.
    pub from: NodeId,
    /// The checkpoint must include this entry.
    pub at_least: Index,
}

/// The checkpoint that this member needs, if any.
#[derive(Debug, Default)]
pub(super) struct Install {
    wanted: Option<Wanted>,
    is_under_way: bool,
    /// When to retry after a failure.
    retry_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Wanted {
    /// The checkpoint must include this entry.
    at_least: Index,
    /// The local commit index when the need arose.
    committed: Index,
}

impl Install {
    pub(super) fn is_wanted(&self) -> bool {
        self.wanted.is_some()
    }
}

impl Recovery {
    /// Records that this member needs a checkpoint that includes this entry.
    pub(crate) fn want_checkpoint<M: Machine>(&mut self, base: &Base<M>, at_least: Index) {
        self.install.wanted = Some(Wanted {
            at_least,
            committed: base.consensus.committed(),
        });
    }

    /// Starts fetching the needed checkpoint, unless a fetch is in progress.
    pub(crate) fn plan_fetch<M: Machine>(&mut self, base: &mut Base<M>, payloads: &mut Payloads) {
        let install = &mut self.install;
        let gets_entries = |wanted: Wanted| wanted.committed < base.consensus.committed();
        if base.consensus.has_state() && install.wanted.is_some_and(gets_entries) {
            // New entries have arrived, so the leader can continue this log after all.
            install.wanted = None;
        }
        if let Some(Wanted { at_least, .. }) = install.wanted
            && let Some(from) = base.consensus.leader()
            && from != base.config.node
            && !install.is_under_way
            && install.retry_us <= base.now.boot_us
            && payloads.pack_for_fetch(base)
        {
            install.is_under_way = true;
            base.output.fetch = Some(Fetch { from, at_least });
        }
    }

    /// Records the end of a fetch, whatever its outcome.
    pub(crate) fn fetch_ended<M: Machine>(&mut self, base: &Base<M>) {
        self.install.is_under_way = false;
        self.install.retry_us = base.now.boot_us + base.election_us();
    }

    /// Whether to install a checkpoint of this cluster that ends with this entry.
    pub(crate) fn needs<M: Machine>(
        &mut self,
        base: &Base<M>,
        saving: &Saving,
        cluster: u64,
        at: (Index, Term),
    ) -> bool {
        if cluster != base.state.cluster() {
            tracing::error!(index = at.0, "received a checkpoint from another cluster");
            return false;
        }
        let holds = base.consensus.holds(at);
        if base.consensus.has_state() {
            if holds || at.0 <= base.consensus.committed() {
                // The log has caught up without this checkpoint.
                return false;
            }
        } else if !holds && at.0 <= base.consensus.committed() {
            // The checkpoint ends before the log begins, which leaves a gap.
            self.want_checkpoint(base, base.consensus.before_first());
            return false;
        }
        assert!(saving.is_done(), "a log write is in progress");
        true
    }

    /// Records that the state is now that of a fetched checkpoint.
    pub(crate) fn installed<M: Machine>(&mut self, base: &Base<M>) {
        self.check_replay(base);
        self.install.wanted = None;
    }
}
