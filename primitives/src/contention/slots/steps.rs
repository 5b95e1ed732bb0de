//! The next step towards an even spread, and when it is due. [`super::balance`] chooses the members.

use bytes::Bytes;
use conclave_core::{
    apply_version::{PENALTY_LIMITS_SINCE, SLOT_MOVES_SINCE},
    ids::LogTime,
    machine::Context,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    balance::Distribution,
    index::{Member, Pool},
    v7, v8,
};
use crate::contention::instances::{Known, is_drained};

/// A time that has passed. A timer at 0 would run all steps at once, however many there are.
const OVERDUE: LogTime = 1;

/// The next change to the slots of a name. Who gets the slot, or which slot is given up, is chosen only
/// when the step runs, since that depends on the apply version.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    /// Grant this slot.
    Grant(u32),
    /// Ask the member with this ID to give up a slot.
    StepDown(Bytes),
}

impl Member {
    pub(super) fn stays(&self, known: &Known) -> bool {
        !self.is_draining && !is_drained(known, self.instance)
    }

    /// Its oldest grant, so that a slot which has just been moved to it does not move on.
    pub(super) fn next_to_give_up(&self) -> Option<u32> {
        self.kept.values().next().copied()
    }
}

impl Pool {
    /// The members that are neither about to leave nor drained, with their IDs.
    pub(super) fn staying<'a>(
        &'a self,
        known: &'a Known,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Member)> + Clone {
        self.members.iter().filter(|(_, it)| it.stays(known))
    }

    /// Whether a member has joined, or a step has been due, since the switch to apply version 9.
    pub(super) fn shares_by_instance(&self) -> bool {
        self.members.values().any(|it| it.shares_by_instance)
    }

    /// The successor that a transfer of this slot has chosen, if it can still take it.
    pub(super) fn promised_to<'a>(&'a self, index: u32, known: &'a Known) -> Option<&'a Bytes> {
        let found = self
            .staying(known)
            .find(|(_, it)| it.promised.contains(&index));
        found.map(|(id, _)| id)
    }

    /// The member that should get this slot, other than its owner.
    ///
    /// A tie goes to one that has just joined, since a deployment is about to replace the others.
    /// Then a hash decides, so that the odd slots of many names do not pile up on one instance.
    pub(super) fn next_owner<'a>(
        &'a self,
        name: &[u8],
        index: u32,
        known: &'a Known,
        context: &Context<'_>,
    ) -> Option<&'a Bytes> {
        let seed = xxh3_64_with_seed(name, index.into());
        let owner = self.owners.get(&index).map(|(id, _)| id);
        let tie = |it: &Member| {
            let hash = xxh3_64_with_seed(&it.instance.to_be_bytes(), seed);
            (it.gather_until_ms < context.now(), hash, it.joined)
        };
        match context.view().system.apply_version() {
            PENALTY_LIMITS_SINCE.. => Distribution::of(self, known).receiver(owner, tie),
            SLOT_MOVES_SINCE.. => v8::receiver(self, known, owner, tie),
            _ => v7::next_owner(self),
        }
    }

    pub(super) fn next_step(&self, known: &Known) -> Option<(LogTime, Step)> {
        let mut going = self.members.iter().filter(|(_, it)| !it.stays(known));
        if let Some((id, _)) = going.find(|(_, it)| !it.kept.is_empty()) {
            return Some((OVERDUE, Step::StepDown(id.clone())));
        }
        let (first_gathered, last_gathered) = self.gathering();
        self.staying(known).next()?;
        if let Some(index) = self.free.first() {
            return Some((first_gathered, Step::Grant(*index)));
        }
        let giver = if self.shares_by_instance() {
            Distribution::of(self, known).giver()
        } else {
            v8::giver(self, known)
        };
        Some((last_gathered, Step::StepDown(giver?.clone())))
    }
}
