//! Who gets a free slot, and who gives one up.
//!
//! Slots should avoid [penalized](crate::contention::penalty) instances, but not at any price. If a
//! shared database fails for a second, five of six instances may be penalized, and the sixth cannot
//! carry all 48 slots. So it gets 16, twice its share, and the other 32 go back to the five.
//!
//! **Rules.** An instance is a value, or a member without one. Its share is the count divided by the
//! number of instances, rounded up. Members that are drained or about to leave do not count.
//! - A free slot goes to the healthy instance with the fewest, unless that has twice its share. Then
//!   it goes to the instance with the fewest of all.
//! - An instance gives up a slot if that slot would go to one with at least two fewer. Slots that are
//!   already moving count as granted, or they would circulate for ever. The largest gives first.
//! - The members of an instance split its slots in the same way. So a host in a crash loop, which
//!   leaves many dead members behind, still has only one share.

use std::{cmp::Reverse, ops::Range};

use bytes::Bytes;
use conclave_core::planted;

use super::index::{Member, Pool};
use crate::contention::instances::{Known, is_penalized};

/// How the slots of one name are spread at present.
pub(super) struct Distribution<'a> {
    /// The members that stay, sorted by instance.
    members: Vec<(&'a Bytes, &'a Member)>,
    instances: Vec<Instance>,
    /// How many slots have been asked to step down.
    moving: usize,
    /// Twice the share.
    limit: usize,
}

struct Instance {
    /// Its part of [`Distribution::members`]; never empty.
    members: Range<usize>,
    kept: usize,
    /// The slots that its members have been asked to give up, including members that are leaving.
    moving: usize,
    is_penalized: bool,
}

impl<'a> Distribution<'a> {
    pub(super) fn of(pool: &'a Pool, known: &Known) -> Self {
        let mut all = Vec::from_iter(&pool.members);
        all.sort_by_key(|(_, it)| it.instance);
        let mut members = Vec::new();
        let mut instances = Vec::new();
        for same in all.chunk_by(|(_, one), (_, next)| {
            one.instance == next.instance && one.instance != 0 && !planted!(ShareBySession)
        }) {
            let start = members.len();
            members.extend(same.iter().copied().filter(|(_, it)| it.stays(known)));
            instances.extend(members.get(start).map(|(_, first)| Instance {
                members: start..members.len(),
                kept: members[start..].iter().map(|(_, it)| it.kept.len()).sum(),
                moving: same.iter().map(|(_, it)| it.stepping_down.len()).sum(),
                is_penalized: is_penalized(known, first.instance) && !planted!(GrantToTheBench),
            }));
        }
        let count = pool.count as usize;
        Self {
            limit: planted!(
                PileUpSlots,
                count,
                2 * count.div_ceil(instances.len().max(1))
            ),
            moving: pool.stepping_down as usize,
            members,
            instances,
        }
    }

    /// The member that gets the next free slot, other than `owner`. The lowest `tie` wins a tie.
    pub(super) fn receiver<T: Ord>(
        &self,
        owner: Option<&Bytes>,
        tie: impl Fn(&Member) -> T,
    ) -> Option<&'a Bytes> {
        let offers = self.instances.iter().filter_map(|instance| {
            let others = self
                .members_of(instance)
                .filter(|(id, _)| Some(*id) != owner);
            let (id, member) = others.min_by_key(|(_, it)| (it.kept.len(), tie(it)))?;
            let is_last_resort = instance.is_penalized || instance.kept >= self.limit;
            Some((is_last_resort, instance.kept, tie(member), id))
        });
        offers.min().map(|(.., id)| id)
    }

    /// The member that must give up a slot, if any.
    pub(super) fn giver(&self) -> Option<&'a Bytes> {
        let size = |it: &&Instance| (it.kept, Reverse(self.largest_member(it).1.joined));
        // If the largest healthy or penalized instance may keep its slots, so may all others of its
        // kind.
        let largest = [false, true].map(|penalized| self.of_kind(penalized).max_by_key(size));
        let givers = largest
            .into_iter()
            .flatten()
            .filter(|it| self.has_too_many(it));
        let uneven = || self.instances.iter().find(|it| self.is_split_unevenly(it));
        let giver = givers.max_by_key(size).or_else(uneven)?;
        Some(self.largest_member(giver).0)
    }

    /// Whether one more slot, after those that are moving, would go to an instance with two fewer.
    fn has_too_many(&self, giver: &Instance) -> bool {
        if giver.is_penalized && planted!(KeepSlotsOnTheBench) {
            return false;
        }
        let left = giver
            .kept
            .saturating_sub(planted!(IgnoreTheRemainder, 2, 1));
        let room = |penalized, level| room(self.of_kind(penalized).map(|it| it.kept), level);
        // Slots fill the healthy instances up to the limit, and only then the penalized ones.
        match self.moving.checked_sub(room(false, self.limit)) {
            None => self.moving < room(false, left),
            // The giver would get the slot back.
            Some(_) if !giver.is_penalized && giver.kept <= self.limit => false,
            Some(overflow) => overflow < room(true, left),
        }
    }

    fn is_split_unevenly(&self, instance: &Instance) -> bool {
        let left = self.largest_member(instance).1.kept.len().saturating_sub(1);
        instance.moving < room(self.members_of(instance).map(|(_, it)| it.kept.len()), left)
    }

    fn of_kind(&self, penalized: bool) -> impl Iterator<Item = &Instance> {
        self.instances
            .iter()
            .filter(move |it| it.is_penalized == penalized)
    }

    fn members_of(&self, instance: &Instance) -> impl Iterator<Item = (&'a Bytes, &'a Member)> {
        self.members[instance.members.clone()].iter().copied()
    }

    fn largest_member(&self, instance: &Instance) -> (&'a Bytes, &'a Member) {
        let found = self
            .members_of(instance)
            .max_by_key(|(_, it)| (it.kept.len(), Reverse(it.joined)));
        found.expect("an instance has a member")
    }
}

/// How many slots it takes until each of these owners has at least `level`.
fn room(kept: impl Iterator<Item = usize>, level: usize) -> usize {
    kept.map(|kept| level.saturating_sub(kept)).sum()
}
