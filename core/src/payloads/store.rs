//! A member's payloads, for readers on any thread.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;

use super::{
    Live, Payload, PayloadId, PayloadRef,
    catalog::Catalog,
    fresh::Fresh,
    pack::{self, Place},
    take_step,
    upkeep::Directory,
};
use crate::disk::{SharedReader, is_transient};

/// Fresh payloads may take as much memory as this many packs.
pub(super) const PACKS_IN_MEMORY: u64 = 4;
/// One read covers the frames of a pack that are at most this far apart.
const GAP_BYTES_MAX: u64 = 4 << 10;
/// It ends at this size, since its payloads share one buffer.
const READ_BYTES: u64 = 1 << 20;
/// The most IDs that [`Store::ids_after`] or [`Store::missing_after`] returns.
const STEP_PAYLOADS_MAX: usize = 4_096;

/// The fresh payloads and the packs of one member.
///
/// The event loop uses only the fresh ones, and never waits for the disk.
pub struct Store {
    fresh: Mutex<Fresh>,
    /// [`Fresh::bytes`], which the event loop checks before each entry.
    fresh_bytes: AtomicU64,
    catalog: Mutex<Catalog>,
    pub(super) reader: SharedReader,
    /// Locked before any other field, and for as long as files are written.
    pub(super) directory: Mutex<Directory>,
    pub(super) pack_bytes: u64,
    pins: Mutex<Vec<Weak<AtomicU64>>>,
    usage: Mutex<Usage>,
}

/// The state of the packs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of packs.
    pub packs: usize,
    /// The size of their files.
    pub file_bytes: u64,
    /// The size of the payloads in them that are known to be dead.
    pub dead_bytes: u64,
    /// The size of those that are neither dead nor known to be corrupt.
    pub intact_bytes: u64,
    /// The number of live payloads that are absent or corrupt.
    pub missing: usize,
    /// Whether that includes all absent ones, which it does once the member has caught up.
    pub knows_absent: bool,
}

/// Keeps dead payloads in the packs until it is dropped; see [`Store::pin`].
#[derive(Debug)]
pub struct Pin(Arc<AtomicU64>);

impl Pin {
    /// Releases the payloads above this ID.
    pub fn narrow(&self, up_to: PayloadId) {
        self.0.fetch_min(up_to, Ordering::SeqCst);
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// A lock is poisoned only by a panic, which ends the process in release builds.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Store {
    pub(super) fn new(reader: SharedReader, fresh_bytes_max: u64) -> Self {
        Self {
            fresh: Mutex::default(),
            fresh_bytes: AtomicU64::new(0),
            catalog: Mutex::default(),
            reader,
            directory: Mutex::default(),
            pack_bytes: (fresh_bytes_max / PACKS_IN_MEMORY).max(1),
            pins: Mutex::default(),
            usage: Mutex::default(),
        }
    }

    /// The memory of the fresh payloads.
    pub fn fresh_bytes(&self) -> u64 {
        self.fresh_bytes.load(Ordering::Relaxed)
    }

    /// Above this, applying waits for the packs.
    pub fn fresh_bytes_max(&self) -> u64 {
        self.pack_bytes * PACKS_IN_MEMORY
    }

    /// The state of the packs. Does not block.
    pub fn usage(&self) -> Usage {
        *locked(&self.usage)
    }

    /// Adds payloads that an entry has created.
    pub fn keep(&self, payloads: Vec<Payload>) {
        self.change_fresh(|fresh| payloads.into_iter().for_each(|it| fresh.insert(it)));
    }

    /// Frees the fresh payloads that have died, for a store without an event loop.
    pub fn forget_dead(&self, live: &Live) {
        self.sweep(0, live);
    }

    /// Keeps every payload readable that is live when the state is next frozen.
    pub fn pin(&self) -> Pin {
        let up_to = Arc::new(AtomicU64::new(PayloadId::MAX));
        locked(&self.pins).push(Arc::downgrade(&up_to));
        Pin(up_to)
    }

    /// The contents of these payloads, if all are in memory. Does not block.
    pub fn read_fresh(&self, wanted: &[PayloadRef]) -> Option<Vec<Bytes>> {
        let fresh = locked(&self.fresh);
        let data = |it: &PayloadRef| {
            let found = fresh.get(it.id).filter(|found| found.reference() == *it);
            Some(found?.data.clone())
        };
        wanted.iter().map(data).collect()
    }

    /// The verified contents of each payload; `None` if it is missing or dead. Blocks.
    ///
    /// # Errors
    ///
    /// Fails only if the process lacks memory or file descriptors.
    pub fn read(&self, wanted: &[PayloadRef]) -> io::Result<Vec<Option<Bytes>>> {
        let found = self.find(wanted.iter().map(|it| it.id))?;
        let mut has_foreign = false;
        let data = |wanted: &PayloadRef| {
            let payload = found.get(&wanted.id)?;
            if payload.reference() != *wanted {
                // Not as corrupt, since the next verification would find the frame intact.
                self.catalog().disown(wanted.id);
                has_foreign = true;
                return None;
            }
            Some(payload.data.clone())
        };
        let contents = wanted.iter().map(data).collect();
        if has_foreign {
            self.publish_usage();
        }
        Ok(contents)
    }

    /// Reads the first of these payloads, about `bytes_max` of them, and removes their IDs. Omits
    /// those that it lacks. Blocks, and fails like [`Store::read`].
    pub fn read_some(&self, ids: &mut &[PayloadId], bytes_max: u64) -> io::Result<Vec<Payload>> {
        let first = take_step(ids, bytes_max, |id| self.bytes_of(*id).unwrap_or(0));
        Ok(self.find(first.iter().copied())?.into_values().collect())
    }

    /// The next IDs above this one, of payloads in memory or in a pack.
    pub fn ids_after(&self, id: PayloadId) -> Vec<PayloadId> {
        // Memory first, since a payload leaves it only once a pack has it.
        let fresh = locked(&self.fresh);
        let mut ids = Vec::from_iter(fresh.after(id).map(|it| it.id).take(STEP_PAYLOADS_MAX));
        drop(fresh);
        let catalog = self.catalog();
        ids.extend(catalog.after(id).map(|(id, _)| id).take(STEP_PAYLOADS_MAX));
        ids.sort_unstable();
        ids.dedup();
        ids.truncate(STEP_PAYLOADS_MAX);
        ids
    }

    /// The highest ID in a pack. Unless files were damaged, the packs have all live ones below it.
    pub fn highest(&self) -> PayloadId {
        self.catalog().highest()
    }

    /// The highest ID in memory or in a pack.
    pub fn newest(&self) -> PayloadId {
        let fresh = locked(&self.fresh).newest();
        fresh.max(self.highest())
    }

    /// The next IDs above this one, of missing payloads.
    pub fn missing_after(&self, id: PayloadId) -> Vec<PayloadId> {
        self.catalog().missing_after(id, STEP_PAYLOADS_MAX)
    }

    /// Reads the missing payloads that have a place again, and so finds those that are intact after
    /// all. Blocks, and fails like [`Store::read`].
    pub fn reread_corrupt(&self) -> io::Result<()> {
        let mut after = 0;
        while let ids @ [.., last] = &self.missing_after(after)[..] {
            let mut unread = ids;
            while !unread.is_empty() {
                self.read_some(&mut unread, READ_BYTES)?;
            }
            after = *last;
        }
        Ok(())
    }

    fn bytes_of(&self, id: PayloadId) -> Option<u64> {
        let fresh = locked(&self.fresh).get(id).map(Payload::bytes);
        fresh.or_else(|| Some(self.catalog().place(id)?.bytes.into()))
    }

    fn find(
        &self,
        ids: impl Iterator<Item = PayloadId>,
    ) -> io::Result<BTreeMap<PayloadId, Payload>> {
        let (mut found, mut others) = (BTreeMap::new(), Vec::new());
        let fresh = locked(&self.fresh);
        for id in ids {
            match fresh.get(id) {
                Some(payload) => drop(found.insert(id, payload.clone())),
                None => others.push(id),
            }
        }
        drop(fresh);
        let packed = self.read_packed(others)?.into_iter();
        found.extend(packed.map(|payload| (payload.id, payload)));
        Ok(found)
    }

    /// Reads payloads from the packs, in any order, and notes which are corrupt.
    pub(super) fn read_packed(&self, mut ids: Vec<PayloadId>) -> io::Result<Vec<Payload>> {
        let mut found = Vec::with_capacity(ids.len());
        // A merge may move a payload during the read.
        while !ids.is_empty() {
            let catalog = self.catalog();
            let placed = ids
                .drain(..)
                .filter_map(|id| Some((id, catalog.place(id)?)));
            let mut places = Vec::from_iter(placed);
            drop(catalog);
            places.sort_unstable_by_key(|(_, place)| *place);
            places.dedup();
            let is_near = |(_, a): &(_, Place), (_, b): &(_, Place)| {
                let (a_range, b_range) = (a.range(), b.range());
                a.pack == b.pack
                    && b_range.start - a_range.end <= GAP_BYTES_MAX
                    && a_range.start / READ_BYTES == b_range.start / READ_BYTES
            };
            for run in places.chunk_by(is_near) {
                ids.extend(self.read_run(run, &mut found)?);
            }
        }
        Ok(found)
    }

    /// Reads neighboring frames. Returns the IDs that have moved.
    fn read_run(
        &self,
        run: &[(PayloadId, Place)],
        found: &mut Vec<Payload>,
    ) -> io::Result<Vec<PayloadId>> {
        let (first, last) = (run[0].1, run[run.len() - 1].1);
        let (file, start) = (pack::name(first.pack), first.range().start);
        let (bytes, error) = match (self.reader)(&file, start..last.range().end) {
            Err(error) if is_transient(&error) => return Err(error),
            // A bad sector must not take its neighbors along.
            Err(_) if run.len() > 1 => {
                let moved = run.chunks(1).map(|one| self.read_run(one, found));
                return Ok(moved.collect::<io::Result<Vec<_>>>()?.concat());
            }
            Err(error) => (Bytes::new(), Some(error)),
            Ok(bytes) => (bytes.into(), None),
        };
        let mut frames =
            Vec::from_iter(run.iter().map(|it| pack::decode_frame(*it, &bytes, start)));
        // Or a few small payloads would keep a large buffer alive.
        let is_sparse =
            2 * run.iter().map(|(_, it)| it.bytes as usize).sum::<usize>() < bytes.len();
        for payload in frames.iter_mut().flatten().filter(|_| is_sparse) {
            payload.data = Bytes::copy_from_slice(&payload.data);
        }
        let (mut catalog, mut moved) = (self.catalog(), Vec::new());
        let missing = catalog.missing_count();
        for ((id, place), payload) in run.iter().zip(frames) {
            let is_there = catalog.note_read(*id, *place, payload.is_some());
            match payload {
                Some(payload) => found.push(payload),
                None => moved.extend((!is_there).then_some(*id)),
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
        Ok(moved)
    }

    pub(super) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        locked(&self.catalog)
    }

    pub(super) fn publish_usage(&self) {
        let catalog = self.catalog();
        let packs = catalog.packs.values();
        *locked(&self.usage) = Usage {
            packs: packs.len(),
            file_bytes: packs.clone().map(|it| it.file_bytes).sum(),
            dead_bytes: packs.map(|it| it.bytes - it.live_bytes).sum(),
            intact_bytes: catalog.intact_bytes(),
            missing: catalog.missing_count(),
            knows_absent: catalog.knows_absent,
        };
    }

    /// The highest pinned ID.
    pub(super) fn pinned(&self) -> PayloadId {
        let mut pins = locked(&self.pins);
        pins.retain(|pin| pin.strong_count() > 0);
        let held = pins.iter().filter_map(Weak::upgrade);
        held.map(|it| it.load(Ordering::SeqCst)).max().unwrap_or(0)
    }

    pub(super) fn change_fresh<T>(&self, change: impl FnOnce(&mut Fresh) -> T) -> T {
        let mut fresh = locked(&self.fresh);
        let result = change(&mut fresh);
        self.fresh_bytes.store(fresh.bytes(), Ordering::Relaxed);
        result
    }

    pub(super) fn sweep(&self, sealed: PayloadId, live: &Live) -> u64 {
        self.change_fresh(|fresh| fresh.sweep(sealed, live))
    }

    pub(super) fn has_packed(&self, sealed: PayloadId) -> bool {
        locked(&self.fresh).up_to(sealed).next().is_none()
    }
}
