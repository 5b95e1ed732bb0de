//! Which pack holds each payload, and how much of each pack is still needed.

use std::{collections::BTreeMap, ops::RangeInclusive};

use super::{
    Cut, Live, PayloadId,
    pack::{Index, PackNumber, PayloadLocation},
};
use crate::numbered::{NumberMap, NumberSet};

#[derive(Debug, Default)]
pub(super) struct Catalog {
    locations: NumberMap<PayloadLocation>,
    pub(super) packs: BTreeMap<PackNumber, Pack>,
    /// Payloads whose last read failed. They keep their location, in case the failure passes.
    corrupt: NumberSet,
    /// Live payloads without a location, as of the last current cut.
    absent: NumberSet,
    /// Whether the last cut was current. Otherwise more may be absent.
    pub(super) knows_absent: bool,
    /// Packs whose index could not be read yet. They may have any payload that has no location.
    pub(super) unread: Vec<PackNumber>,
}

#[derive(Debug)]
pub(super) struct Pack {
    ids: RangeInclusive<PayloadId>,
    pub(super) file_bytes: u64,
    /// The contents of all its payloads.
    pub(super) bytes: u64,
    /// The contents of those that have their location here, and their number.
    pub(super) live_bytes: u64,
    pub(super) live: usize,
    /// It is to be rewritten, to replace a corrupt copy of its index or to erase dead payloads.
    pub(super) is_condemned: bool,
    /// A read has found new damage in it, so there may be more.
    pub(super) is_suspect: bool,
}

impl Catalog {
    pub(super) fn location(&self, id: PayloadId) -> Option<PayloadLocation> {
        self.locations.get(id).copied()
    }

    /// Whether a pack has this payload intact, as far as is known.
    pub(super) fn holds(&self, id: PayloadId) -> bool {
        self.location(id).is_some() && !self.corrupt.contains(id)
    }

    pub(super) fn highest(&self) -> PayloadId {
        self.locations.last_number().unwrap_or(0)
    }

    pub(super) fn after(
        &self,
        id: PayloadId,
    ) -> impl Iterator<Item = (PayloadId, PayloadLocation)> {
        let rest = self.locations.entries_from(id.saturating_add(1));
        rest.map(|(id, location)| (id, *location))
    }

    /// The payloads that have their location in this pack.
    pub(super) fn ids_in(&self, number: PackNumber) -> Vec<PayloadId> {
        let Some(pack) = self.packs.get(&number) else {
            return Vec::new();
        };
        let all = self.locations.entries_from(*pack.ids.start());
        let within = all.take_while(|(id, _)| pack.ids.contains(id));
        let own = within.filter(|(_, location)| location.pack == number);
        own.map(|(id, _)| id).take(pack.live).collect()
    }

    /// Adds a durable pack, whose payloads supersede their older copies.
    pub(super) fn add(&mut self, number: PackNumber, index: &Index) {
        self.add_with(number, index, |_, _| true);
    }

    /// Adds an older pack, and takes from it only the payloads that have no location.
    pub(super) fn add_late(&mut self, number: PackNumber, index: &Index) {
        self.add_with(number, index, |catalog, id| catalog.location(id).is_none());
    }

    fn add_with(
        &mut self,
        number: PackNumber,
        index: &Index,
        takes: impl Fn(&Self, PayloadId) -> bool,
    ) {
        let (Some((first, _)), Some((last, end))) = (index.first(), index.last()) else {
            return;
        };
        let bytes = index.iter().map(|(_, it)| u64::from(it.bytes)).sum();
        let mut pack = Pack {
            ids: *first..=*last,
            file_bytes: end.range().end,
            bytes,
            live_bytes: 0,
            live: 0,
            is_condemned: false,
            is_suspect: false,
        };
        for (id, location) in index {
            if takes(self, *id) {
                self.remove(*id);
                self.locations.insert(*id, *location);
                pack.live_bytes += u64::from(location.bytes);
                pack.live += 1;
            }
        }
        self.packs.insert(number, pack);
    }

    fn remove(&mut self, id: PayloadId) {
        self.corrupt.remove(id);
        self.absent.remove(id);
        if let Some(location) = self.locations.remove(id)
            && let Some(pack) = self.packs.get_mut(&location.pack)
        {
            pack.live_bytes -= u64::from(location.bytes);
            pack.live -= 1;
        }
    }

    /// Drops the location of a live payload, since the frame there is that of another cluster.
    pub(super) fn disown(&mut self, id: PayloadId) {
        self.remove(id);
        self.absent.insert(id);
    }

    /// Forgets the dead payloads above `pinned`. Returns whether there were any.
    pub(super) fn forget_dead(&mut self, live: &Live, pinned: PayloadId) -> bool {
        let held = self.locations.numbers();
        let is_dead = |id: &PayloadId| *id > pinned && live.is_dead(*id);
        let dead = Vec::from_iter(held.difference(&live.ids).filter(is_dead));
        dead.iter().for_each(|id| self.remove(*id));
        !dead.is_empty()
    }

    /// Notes which live payloads have no location. The cut's sealed ones must have been added.
    pub(super) fn note_absent(&mut self, cut: &Cut) {
        (self.absent, self.knows_absent) = (NumberSet::default(), cut.is_current);
        if cut.is_current {
            let held = self.locations.numbers();
            let lacking = cut.live.ids.difference(&held);
            let sealed = lacking.take_while(|id| *id <= cut.sealed);
            sealed.for_each(|id| self.absent.insert(id));
        }
    }

    /// Records the outcome of a read at a location. Returns false if the payload has moved.
    pub(super) fn note_read(
        &mut self,
        id: PayloadId,
        location: PayloadLocation,
        is_intact: bool,
    ) -> bool {
        let is_there = self.location(id) == Some(location);
        if is_there && is_intact {
            self.corrupt.remove(id);
        } else if is_there && !self.corrupt.contains(id) {
            self.corrupt.insert(id);
            self.packs
                .entry(location.pack)
                .and_modify(|it| it.is_suspect = true);
        }
        is_there
    }

    pub(super) fn intact_bytes(&self) -> u64 {
        let corrupt = self.corrupt.iter().filter_map(|id| self.location(id));
        let live: u64 = self.packs.values().map(|it| it.live_bytes).sum();
        live - corrupt.map(|it| u64::from(it.bytes)).sum::<u64>()
    }

    pub(super) fn missing_count(&self) -> usize {
        self.corrupt.len() + self.absent.len()
    }

    /// The first `max` missing payloads above an ID.
    pub(super) fn missing_after(&self, id: PayloadId, max: usize) -> Vec<PayloadId> {
        let rest = id.saturating_add(1)..=PayloadId::MAX;
        let sets = [&self.corrupt, &self.absent].into_iter();
        let mut ids = Vec::from_iter(sets.flat_map(|set| set.range(rest.clone()).take(max)));
        ids.sort_unstable();
        ids.truncate(max);
        ids
    }

    /// The packs that hold a corrupt payload.
    pub(super) fn corrupt_packs(&self) -> NumberSet {
        let mut packs = NumberSet::default();
        let locations = self.corrupt.iter().filter_map(|id| self.location(id));
        locations.for_each(|location| packs.insert(location.pack));
        packs
    }
}
