//! Checks that quorums consist of voters.
//!
//! An entry is applied only after a majority of the voters of one cluster configuration has logged
//! it: the proposing leader's configuration, or a later one. Learners and removed members do not
//! count. No two members use different configurations with the same version, as they would if one
//! adopted an uncommitted configuration.

use std::collections::{BTreeMap, BTreeSet};

use conclave_core::{
    ids::{Index, NodeId, Term},
    roster::Roster,
};

use super::{Verdict, broken};

const NAME: &str = "majority";

#[derive(Debug, Default)]
pub(crate) struct Majority {
    /// By version.
    memberships: BTreeMap<u64, Roster>,
    /// For each unapplied entry: its leader's configuration version, and the nodes that logged it.
    logged: BTreeMap<(Index, Term), (u64, BTreeSet<NodeId>)>,
}

impl Majority {
    /// Records a configuration that a member uses or that the committed log contains.
    pub(crate) fn uses(&mut self, membership: &Roster) -> Verdict {
        let first = self.memberships.entry(membership.version);
        match first.or_insert_with(|| membership.clone()) {
            first if first == membership => Ok(()),
            first => broken(
                NAME,
                format!("configs conflict: {first:?} and {membership:?}"),
            ),
        }
    }

    /// A member with this configuration version logs an entry. The leader does so first.
    pub(crate) fn logs(&mut self, node: NodeId, version: u64, entry: (Index, Term)) {
        let logged = self.logged.entry(entry);
        let (_, holders) = logged.or_insert_with(|| (version, BTreeSet::new()));
        holders.insert(node);
    }

    /// The first member applies an entry.
    pub(crate) fn applied(&mut self, entry: (Index, Term)) -> Verdict {
        let (version, holders) = self.logged.remove(&entry).unwrap_or_default();
        self.logged = self.logged.split_off(&entry);
        let is_majority = |(_, membership): (_, &Roster)| {
            2 * membership
                .voters()
                .filter(|id| holders.contains(id))
                .count()
                > membership.voters().count()
        };
        if self.memberships.range(version..).any(is_majority) {
            Ok(())
        } else {
            broken(
                NAME,
                format!("entry {entry:?} is applied, but only {holders:?} have it"),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_non_member_in_a_quorum_and_conflicting_configs() {
        let mut majority = Majority::default();
        majority
            .uses(&Roster::of_voters((1..=3).map(NodeId)))
            .unwrap();
        for (node, index) in [(1, 1), (2, 1), (1, 2), (4, 2)] {
            majority.logs(NodeId(node), 0, (index, 1));
        }
        assert!(majority.applied((1, 1)).is_ok());
        assert!(majority.applied((2, 1)).is_err());
        assert!(majority.uses(&Roster::of_voters([NodeId(1)])).is_err());
    }
}
