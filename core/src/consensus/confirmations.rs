//! Leadership confirmation by a quorum: raft-rs' ReadIndex, with a unique context per request.

use raft::ReadState;

use super::Consensus;
use crate::ids::Index;

impl Consensus {
    /// Requests a leadership confirmation. `sequence` must be unique within this process, or a late
    /// response to an earlier request could confirm a deposed leader (etcd issue 20418). The node
    /// and boot ids make it unique across the cluster.
    pub(crate) fn confirm(&mut self, sequence: u64) {
        let mut context = self.context_prefix();
        context.extend_from_slice(&sequence.to_be_bytes());
        self.raw.read_index(context);
    }

    pub(super) fn confirmed(&self, state: &ReadState) -> Option<(u64, Index)> {
        let sequence = state
            .request_ctx
            .strip_prefix(self.context_prefix().as_slice())?;
        Some((u64::from_be_bytes(sequence.try_into().ok()?), state.index))
    }

    fn context_prefix(&self) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(24);
        prefix.extend_from_slice(&self.raw.raft.id.to_be_bytes());
        prefix.extend_from_slice(&self.config.boot.to_be_bytes());
        prefix
    }
}
