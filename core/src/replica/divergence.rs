//! Detects members whose state differs after applying the same entries.
//!
//! Members exchange state digests every [`limits::DIGEST_EVERY`] entries. A member whose digest
//! differs from the majority's has diverged, through a bug or faulty memory, and stops. Lost
//! messages are harmless: a digest covers the entire history, so the next comparison catches up.

use std::collections::BTreeMap;

use conclave_proto::internal::{StateDigest, peer_message::Message};

use super::{Fatal, base::Base};
use crate::{
    ids::{Index, NodeId},
    limits,
    machine::Machine,
};

/// How far ahead of the local log a digest may be, since it can arrive before the entries. With
/// this limit, a faulty member that sends distant indexes displaces at most half of the digests.
const AHEAD_MAX: u64 = limits::DIGESTS_KEPT as u64 / 2 * limits::DIGEST_EVERY;

/// The digests received from members.
#[derive(Debug, Default)]
pub(super) struct Digests {
    /// The latest digests by index, since members reach an index at different times.
    said: BTreeMap<Index, BTreeMap<NodeId, u64>>,
    /// This member's newest digest, if it has not been sent.
    unsent: Option<StateDigest>,
}

impl Digests {
    /// Records a member's digest. The first one for an index wins.
    fn note(&mut self, node: NodeId, index: Index, digest: u64) {
        let said = self.said.entry(index).or_default();
        said.entry(node).or_insert(digest);
        if self.said.len() > limits::DIGESTS_KEPT {
            self.said.pop_first();
        }
    }

    /// The size of the largest group that agrees on a digest at `index` other than this member's.
    fn against(&self, me: NodeId, index: Index) -> usize {
        let Some(said) = self.said.get(&index) else {
            return 0;
        };
        let Some(mine) = said.get(&me) else {
            return 0;
        };
        let others = said.values().filter(|digest| *digest != mine);
        let agree = |digest| said.values().filter(|other| *other == digest).count();
        others.map(agree).max().unwrap_or(0)
    }

    /// Records and compares this member's digest, if one is due after the entry just applied.
    pub(super) fn note_own<M: Machine>(&mut self, base: &Base<M>) -> Result<(), Fatal> {
        let index = base.state.applied();
        if !index.is_multiple_of(limits::DIGEST_EVERY) {
            return Ok(());
        }
        let digest = base.state.digest();
        self.unsent = Some(StateDigest { index, digest });
        self.note(base.config.node, index, digest);
        self.compare(base, index)
    }

    /// Records and compares another member's digest.
    pub(super) fn receive<M: Machine>(
        &mut self,
        base: &Base<M>,
        from: NodeId,
        said: StateDigest,
    ) -> Result<(), Fatal> {
        if !base.roster().is_voter(from) {
            return Ok(());
        }
        let StateDigest { index, digest } = said;
        let ahead = index.saturating_sub(base.consensus.last_index());
        if ahead > AHEAD_MAX || !index.is_multiple_of(limits::DIGEST_EVERY) {
            return Ok(());
        }
        self.note(from, index, digest);
        self.compare(base, index)
    }

    fn compare<M: Machine>(&self, base: &Base<M>, index: Index) -> Result<(), Fatal> {
        let node = base.config.node;
        let against = self.against(node, index);
        let majority = base.roster().voters().count() / 2 + 1;
        if against >= majority {
            return Err(Fatal::Diverged { node, index });
        }
        if against > 0 {
            tracing::error!(index, against, "another member's state has diverged");
        }
        Ok(())
    }

    /// Sends the newest digest to the other members, once.
    pub(super) fn broadcast<M: Machine>(&mut self, base: &mut Base<M>) {
        if let Some(digest) = self.unsent.take() {
            base.broadcast(&Message::StateDigest(digest));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);

    fn against(said: &[(u64, u64)]) -> usize {
        let mut digests = Digests::default();
        for (node, digest) in said {
            digests.note(NodeId(*node), 128, *digest);
        }
        digests.against(ME, 128)
    }

    #[test]
    fn a_digest_is_outvoted_only_by_members_that_agree_with_each_other() {
        assert_eq!(against(&[(1, 7), (2, 7), (3, 7)]), 0);
        assert_eq!(against(&[(1, 7), (2, 7), (3, 8)]), 1);
        assert_eq!(against(&[(1, 7), (2, 8), (3, 8)]), 2);
        assert_eq!(against(&[(1, 7), (2, 8), (3, 9)]), 1);
        assert_eq!(against(&[(2, 8), (3, 8)]), 0, "it has said nothing yet");
    }

    #[test]
    fn the_first_digest_of_a_member_counts_and_the_oldest_are_dropped() {
        let mut digests = Digests::default();
        digests.note(ME, 128, 7);
        digests.note(ME, 128, 8);
        digests.note(NodeId(2), 128, 8);
        assert_eq!(digests.against(ME, 128), 1);
        for index in 2..100 {
            digests.note(ME, index * 128, 7);
        }
        assert_eq!(digests.said.len(), limits::DIGESTS_KEPT);
        assert_eq!(digests.against(ME, 128), 0);
    }
}
