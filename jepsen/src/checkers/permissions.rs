//! A call without the permission is denied, and no member goes back to older permissions.
//!
//! The model knows two things: whether authentication is enabled, and whether the guest has the one
//! role that gives it access. An anonymous caller never has access while authentication is enabled.

use std::{collections::BTreeMap, ops::RangeInclusive};

use conclave_core::ids::Index;

use super::{Verdict, broken};

pub(crate) const DENIED: &str = "denied";
pub(crate) const CURRENT_USERS: &str = "current_users";

/// A caller that lacks the permission at times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outsider {
    Anonymous,
    Guest,
}

/// What decides the outsiders' calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rules {
    pub(crate) is_enabled: bool,
    pub(crate) guest_has_role: bool,
}

impl Rules {
    fn allow(self, who: Outsider) -> bool {
        !self.is_enabled || who == Outsider::Guest && self.guest_has_role
    }
}

#[derive(Debug, Default)]
pub(crate) struct Permissions {
    /// The rules after each committed change of users.
    changes: BTreeMap<Index, Rules>,
    /// By node: the highest index that it has applied, or found as its commit index at a start.
    reached: BTreeMap<usize, Index>,
    /// By node: the highest index that any node had applied at its last start, until it has a leader.
    missed: BTreeMap<usize, Index>,
    /// The same, once it has had one.
    owed: BTreeMap<usize, Index>,
}

impl Permissions {
    /// A committed entry changes users, and perhaps the rules.
    pub(crate) fn changed(&mut self, index: Index, change: impl FnOnce(&mut Rules)) {
        let mut rules = self.rules_at(index);
        change(&mut rules);
        self.changes.insert(index, rules);
    }

    fn rules_at(&self, index: Index) -> Rules {
        let last = self.changes.range(..=index).next_back();
        last.map(|(_, rules)| *rules).unwrap_or_default()
    }

    /// A node has applied an entry, or starts with it as its saved commit index.
    pub(crate) fn reaches(&mut self, node: usize, index: Index) {
        let reached = self.reached.entry(node).or_default();
        *reached = index.max(*reached);
    }

    /// A node starts while the cluster has applied this entry.
    pub(crate) fn starts(&mut self, node: usize, applied: Index) {
        self.missed.insert(node, applied);
        self.owed.remove(&node);
    }

    /// A node has a leader. From now on, it must also know the changes from while it was down.
    pub(crate) fn has_leader(&mut self, node: usize) {
        if let Some(missed) = self.missed.remove(&node) {
            self.owed.insert(node, missed);
        }
    }

    /// A node is ready to serve with the state at `applied`.
    pub(crate) fn serves(&self, node: usize, applied: Index) -> Verdict {
        let reached = self.reached.get(&node).max(self.owed.get(&node));
        let reached = reached.copied().unwrap_or_default();
        match self.changes.range(..=reached).next_back() {
            Some((changed, _)) if applied < *changed => broken(
                CURRENT_USERS,
                format!(
                    "node {node} serves at entry {applied}, without the change of users in entry \
                     {changed}, although it must have reached entry {reached}"
                ),
            ),
            _ => Ok(()),
        }
    }

    /// A call was allowed or denied. The rules at one of the entries `within` must explain that.
    pub(crate) fn decided(
        &self,
        who: Outsider,
        within: RangeInclusive<Index>,
        is_allowed: bool,
    ) -> Verdict {
        let (first, last) = (*within.start(), *within.end());
        let later = self.changes.range(first..).take_while(|it| *it.0 <= last);
        let mut candidates = later.map(|(_, rules)| *rules).chain([self.rules_at(first)]);
        if candidates.any(|rules| rules.allow(who) == is_allowed) {
            return Ok(());
        }
        let verb = if is_allowed { "allowed" } else { "denied" };
        let what = format!("a call of {who:?} was {verb}, against the rules of entries {within:?}");
        broken(DENIED, what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Authentication from entry 10, and the guest's role in entries 20 to 29.
    fn history() -> Permissions {
        let mut permissions = Permissions::default();
        permissions.changed(10, |rules| rules.is_enabled = true);
        permissions.changed(20, |rules| rules.guest_has_role = true);
        permissions.changed(30, |rules| rules.guest_has_role = false);
        permissions
    }

    #[test]
    fn a_decision_needs_rules_that_explain_it() {
        let passes = |who, within, is_allowed| history().decided(who, within, is_allowed).is_ok();
        assert!(passes(Outsider::Anonymous, 5..=15, true));
        assert!(passes(Outsider::Anonymous, 5..=15, false));
        assert!(!passes(Outsider::Anonymous, 5..=9, false));
        assert!(!passes(Outsider::Anonymous, 21..=25, true));
        assert!(passes(Outsider::Guest, 21..=25, true));
        assert!(!passes(Outsider::Guest, 31..=35, true));
    }

    #[test]
    fn a_node_must_not_serve_without_a_change_that_it_had_reached() {
        let mut permissions = history();
        permissions.reaches(0, 25);
        assert_eq!(permissions.serves(0, 20), Ok(()));
        assert_eq!(permissions.serves(1, 0), Ok(()));
        assert_eq!(
            permissions.serves(0, 19).unwrap_err().checker,
            CURRENT_USERS
        );
    }

    #[test]
    fn a_node_with_a_leader_must_know_the_changes_that_it_missed() {
        let mut permissions = history();
        permissions.starts(0, 35);
        assert_eq!(permissions.serves(0, 25), Ok(()));
        permissions.has_leader(0);
        assert!(permissions.serves(0, 25).is_err());
    }
}
