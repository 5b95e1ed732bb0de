//! Reads payloads from memory or from the packs, and notes those that are missing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    Payload, PayloadId, PayloadRef, Store,
    pack::{self, PayloadLocation},
    store::locked,
    take_step,
};
use crate::{
    disk::{is_transient, proves_loss},
    planted,
};

/// One read covers the frames of a pack that are at most this far apart. Reads take whole blocks of
/// this size anyway, so such a gap costs less than a second read.
const GAP_BYTES_MAX: u64 = 4 << 10;
/// One read ends at about this size. Its payloads share a buffer, which any one of them keeps in
/// memory.
const READ_BYTES: u64 = 1 << 20;

/// Why a read has no contents for a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// It is dead, its hash is wrong, or its file is short or absent.
    Lost,
    /// A read failed, so it may still exist.
    Unreadable,
}

/// The result of reading some payloads. Those that it does not name are lost.
#[derive(Debug, Default)]
pub struct Found {
    /// The payloads that were read and verified.
    pub intact: BTreeMap<PayloadId, Payload>,
    /// See [`Missing::Unreadable`].
    pub unreadable: BTreeSet<PayloadId>,
}

impl Store {
    /// The contents of these payloads, if all are in memory. Does not block.
    pub fn read_fresh(&self, wanted: &[PayloadRef]) -> Option<Vec<Bytes>> {
        let fresh = self.fresh();
        let data = |it: &PayloadRef| {
            let found = fresh.get(it.id).filter(|found| found.reference() == *it);
            Some(found?.data.clone())
        };
        wanted.iter().map(data).collect()
    }

    /// The verified contents of each payload. Blocks.
    pub fn read(&self, wanted: &[PayloadRef]) -> Vec<Result<Bytes, Missing>> {
        let found = self.find(wanted.iter().map(|it| it.id));
        let mut has_foreign = false;
        let data = |wanted: &PayloadRef| match found.intact.get(&wanted.id) {
            Some(payload) if payload.reference() == *wanted => Ok(payload.data.clone()),
            Some(_) => {
                // The frame holds a payload of another cluster. Disown it instead of marking it as
                // corrupt, since the next verification would find the frame intact.
                self.catalog().disown(wanted.id);
                has_foreign = true;
                Err(Missing::Lost)
            }
            None if found.unreadable.contains(&wanted.id) => Err(Missing::Unreadable),
            None => Err(Missing::Lost),
        };
        let contents = wanted.iter().map(data).collect();
        if has_foreign {
            self.publish_usage();
        }
        contents
    }

    /// Reads the first of these payloads, about `bytes_max` of them, and removes their IDs. Blocks.
    pub fn read_some(&self, ids: &mut &[PayloadId], bytes_max: u64) -> Found {
        let first = take_step(ids, bytes_max, |id| self.bytes_of(*id).unwrap_or(0));
        self.find(first.iter().copied())
    }

    /// Reads the missing payloads that have a location again, and so finds those that are intact
    /// after all. Blocks.
    pub fn reread_corrupt(&self) {
        let mut after = 0;
        while let ids @ [.., last] = &self.missing_after(after)[..] {
            let mut unread = ids;
            while !unread.is_empty() {
                self.read_some(&mut unread, READ_BYTES);
            }
            after = *last;
        }
    }

    fn bytes_of(&self, id: PayloadId) -> Option<u64> {
        let fresh = self.fresh().get(id).map(Payload::bytes);
        fresh.or_else(|| Some(self.catalog().location(id)?.bytes.into()))
    }

    fn find(&self, ids: impl Iterator<Item = PayloadId>) -> Found {
        let mut in_memory = Vec::new();
        let mut others = Vec::new();
        let fresh = self.fresh();
        for id in ids {
            match fresh.get(id) {
                Some(payload) => in_memory.push((id, payload.clone())),
                None => others.push(id),
            }
        }
        drop(fresh);
        let mut found = self.read_packed(others);
        found.intact.extend(in_memory);
        found
    }

    /// Reads payloads from the packs, and notes which are missing.
    pub(super) fn read_packed(&self, mut ids: Vec<PayloadId>) -> Found {
        let mut found = Found::default();
        // A merge may move a payload during the read.
        while !ids.is_empty() {
            let catalog = self.catalog();
            let mut locations = Vec::new();
            for id in ids.drain(..) {
                match catalog.location(id) {
                    Some(location) => locations.push((id, location)),
                    None if catalog.unread.is_empty() => {}
                    None => found.unreadable.extend([id]),
                }
            }
            drop(catalog);
            locations.sort_unstable_by_key(|(_, location)| *location);
            locations.dedup();
            let is_near = |(_, a): &(_, PayloadLocation), (_, b): &(_, PayloadLocation)| {
                let (a_range, b_range) = (a.range(), b.range());
                a.pack == b.pack
                    && b_range.start - a_range.end <= GAP_BYTES_MAX
                    && a_range.start / READ_BYTES == b_range.start / READ_BYTES
            };
            for run in locations.chunk_by(is_near) {
                ids.extend(self.read_run(run, &mut found));
            }
        }
        found
    }

    /// Reads neighboring frames. Returns the IDs that have moved.
    fn read_run(&self, run: &[(PayloadId, PayloadLocation)], found: &mut Found) -> Vec<PayloadId> {
        let (first, last) = (run[0].1, run[run.len() - 1].1);
        let file = pack::name(first.pack);
        let start = first.range().start;
        let (bytes, error) = match (self.reader)(&file, start..last.range().end) {
            // After a transient error, the payloads count only as unreadable, since no repair would
            // help.
            Err(error) if is_transient(&error) => {
                found.unreadable.extend(run.iter().map(|(id, _)| id));
                return Vec::new();
            }
            // Read the frames one by one, so that a bad sector does not lose the neighboring payloads
            // too.
            Err(_) if run.len() > 1 => {
                let moved = run.chunks(1).flat_map(|one| self.read_run(one, found));
                return moved.collect();
            }
            Err(error) => (Bytes::new(), Some(error)),
            Ok(bytes) => (bytes.into(), None),
        };
        let may_exist = error.as_ref().is_some_and(|it| !proves_loss(it));
        let may_exist = may_exist && !planted!(TakeAnErrorForALoss);
        let frames = decode_run(run, &bytes, start);
        let mut catalog = self.catalog();
        let mut moved = Vec::new();
        let missing = catalog.missing_count();
        for ((id, location), payload) in run.iter().zip(frames) {
            let is_there = catalog.note_read(*id, *location, payload.is_some());
            match payload {
                Some(payload) => found.intact.extend([(*id, payload)]),
                None if !is_there => moved.push(*id),
                None => found.unreadable.extend(may_exist.then_some(id)),
            }
        }
        if missing == 0 && catalog.missing_count() > 0 {
            let error = error.map(tracing::field::display);
            tracing::warn!(
                file,
                error,
                "a file with job bodies is corrupt or unreadable"
            );
        }
        locked(&self.usage).missing = catalog.missing_count();
        moved
    }
}

/// The payload in each frame, unless that is corrupt. `bytes` are the file's from `start` on.
fn decode_run(
    run: &[(PayloadId, PayloadLocation)],
    bytes: &Bytes,
    start: u64,
) -> Vec<Option<Payload>> {
    let mut frames = Vec::from_iter(run.iter().map(|it| pack::decode_frame(*it, bytes, start)));
    // Copy the payloads if they fill less than half of the buffer, or a few small ones would keep a
    // large buffer alive.
    let is_sparse = 2 * run.iter().map(|(_, it)| it.bytes as usize).sum::<usize>() < bytes.len();
    for payload in frames.iter_mut().flatten().filter(|_| is_sparse) {
        payload.data = Bytes::copy_from_slice(&payload.data);
    }
    frames
}
