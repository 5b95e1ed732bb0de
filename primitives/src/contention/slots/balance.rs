//! Which slot moves next, and who gets it.

use std::cmp::Reverse;

use bytes::Bytes;
use conclave_core::{ids::LogTime, planted};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::index::{Group, Member};
use crate::contention::instances::{Known, is_benched, is_drained};

/// A time that has passed. A timer at 0 would run all steps at once, however many there are.
const OVERDUE: LogTime = 1;

/// The rest is chosen when the step runs, since it depends on the apply version.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    /// Grant this slot.
    Grant(u32),
    /// Ask the member with this ID to give up a slot.
    StepDown(Bytes),
}

impl Member {
    fn stays(&self, known: &Known) -> bool {
        !self.is_draining && !is_drained(known, self.instance)
    }

    /// Its oldest grant, so that a slot which has just been moved to it does not move on.
    pub(super) fn next_to_give_up(&self) -> Option<u32> {
        self.kept.values().next().copied()
    }
}

impl Group {
    /// The members that are neither about to leave nor drained, with their IDs.
    pub(super) fn staying<'a>(
        &'a self,
        known: &'a Known,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Member)> + Clone {
        self.members.iter().filter(|(_, it)| it.stays(known))
    }

    /// Those of them that have a share: the least doubtful ones.
    fn sharing<'a>(
        &'a self,
        known: &'a Known,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Member)> + Clone {
        let doubt = |it: &Member| {
            let is_benched = is_benched(known, it.instance) && !planted!(GrantToTheBench);
            (
                is_benched,
                is_benched && self.of_instances[&it.instance] > 1,
            )
        };
        let least = self.staying(known).map(|(_, it)| doubt(it)).min();
        (self.staying(known)).filter(move |(_, it)| Some(doubt(it)) == least)
    }

    /// The successor that a transfer of this slot has chosen, if it can still take it.
    pub(super) fn promised_to<'a>(&'a self, index: u32, known: &'a Known) -> Option<&'a Bytes> {
        let found = self
            .staying(known)
            .find(|(_, it)| it.promised.contains(&index));
        found.map(|(id, _)| id)
    }

    /// The member with the fewest slots, other than the owner of this one.
    ///
    /// A tie goes to one that has just joined, since a deployment is about to replace the others.
    /// Then a hash decides, so that the odd slots of many names do not pile up on one instance.
    pub(super) fn next_owner<'a>(
        &'a self,
        name: &[u8],
        index: u32,
        known: &'a Known,
        now: LogTime,
    ) -> Option<&'a Bytes> {
        let seed = xxh3_64_with_seed(name, index.into());
        let owner = self.owners.get(&index).map(|(id, _)| id);
        let others = self.sharing(known).filter(|(id, _)| Some(*id) != owner);
        let found = others.min_by_key(|(_, it)| {
            let hash = xxh3_64_with_seed(&it.instance.to_be_bytes(), seed);
            (it.kept.len(), it.gather_until_ms < now, hash, it.joined)
        });
        found.map(|(id, _)| id)
    }

    pub(super) fn next_step(&self, known: &Known) -> Option<(LogTime, Step)> {
        let mut going = self.members.iter().filter(|(_, it)| !it.stays(known));
        if let Some((id, _)) = going.find(|(_, it)| !it.kept.is_empty()) {
            return Some((OVERDUE, Step::StepDown(id.clone())));
        }
        let (first_gathered, last_gathered) = self.gathering();
        let sharing = self.sharing(known);
        let (id, largest) = sharing
            .clone()
            .max_by_key(|(_, it)| (it.kept.len(), Reverse(it.joined)))?;
        if let Some(index) = self.free.first() {
            return Some((first_gathered, Step::Grant(*index)));
        }
        // Slots that are blocked, or that benched members keep, are not there to be shared.
        let kept = sharing.map(|(_, it)| it.kept.len());
        let count = kept.clone().sum::<usize>() + self.stepping_down as usize;
        let members = kept.clone().count();
        let (share, remainder) = (count / members, count % members);
        let above = kept.filter(|kept| *kept > share).count();
        let has_excess =
            largest.kept.len() > share + 1 || !planted!(IgnoreTheRemainder) && above > remainder;
        has_excess.then(|| (last_gathered, Step::StepDown(id.clone())))
    }
}
