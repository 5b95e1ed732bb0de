//! Everything that writes to the directory of packs. All of it blocks, and none of it may run on
//! the event loop.

use std::{
    collections::BTreeSet,
    io, mem,
    ops::RangeInclusive,
    sync::{Arc, atomic::Ordering},
};

use super::{
    Cut, Payload, Store,
    catalog::{Catalog, Pack},
    fresh,
    pack::{self, PackNumber},
    store::locked,
    take_step,
};
use crate::{
    disk::{Disk, SharedReader, is_transient},
    planted,
};

/// While payloads keep dying, sparse packs may waste as much as this many packs. The pack at the
/// head of a queue is sparse too, but will soon be deleted without a copy.
const WASTED_PACKS_MAX: u64 = 4;
/// A pack is small below 1/n of the usual size. Each checkpoint may add one, so these are merged to
/// bound the number of files. Larger ones are not worth the copy.
const SMALL_PACK_DIVISOR: u64 = 16;
/// The number of small packs that are worth a merge. With fewer, the same payloads would be copied
/// again after almost every checkpoint.
const SMALL_PACKS_MAX: usize = 8;
/// The most packs that one merge reads, since new payloads wait for it.
const MERGED_PACKS_MAX: usize = 64;
/// Fresh payloads are released this many at a time, since the event loop waits for that.
const RELEASED_AT_ONCE: usize = 1_024;

/// How much wasted space [`Store::merge`] tolerates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tolerance {
    /// Payloads keep dying, so some sparse packs may wait.
    High,
    /// Each pack must be at least half live.
    Normal,
    /// The disk is nearly full, so each must be 7/8 live. The largest queues leave that much room.
    Low,
}

#[derive(Default)]
pub(super) struct Directory {
    /// `None` if the store is read-only or closed.
    disk: Option<Box<dyn Disk + Send>>,
    newest: PackNumber,
    /// Files without a valid index. They stay while a payload is missing, since one of them may be
    /// its last copy.
    unusable: Vec<PackNumber>,
}

impl Directory {
    fn disk(&mut self) -> io::Result<&mut (dyn Disk + Send + 'static)> {
        let closed = || io::Error::other("the directory of job bodies is closed");
        self.disk.as_deref_mut().ok_or_else(closed)
    }

    fn remove(&mut self, pack: PackNumber) -> io::Result<()> {
        match self.disk()?.remove(&pack::name(pack)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// A killed process may have left its last pack complete, but not yet durable.
    fn make_durable(&mut self, pack: PackNumber) -> io::Result<()> {
        self.disk()?.sync(&pack::name(pack))?;
        self.disk()?.sync_directory()
    }
}

impl Store {
    /// Opens a directory of packs. Fresh payloads take up to about `fresh_bytes_max` of memory.
    pub fn open(
        disk: impl Disk + Send + 'static,
        reader: SharedReader,
        fresh_bytes_max: u64,
    ) -> io::Result<Arc<Self>> {
        let store = Self::load(&disk.list()?, reader, fresh_bytes_max);
        let mut directory = locked(&store.directory);
        directory.disk = Some(Box::new(disk));
        let newest = directory.newest;
        if store.catalog().packs.contains_key(&newest) {
            directory.make_durable(newest)?;
        }
        drop(directory);
        Ok(store)
    }

    /// Opens the packs among these files, only to read them.
    pub fn open_to_read(files: &[String], reader: SharedReader) -> Arc<Self> {
        Self::load(files, reader, u64::MAX)
    }

    fn load(files: &[String], reader: SharedReader, fresh_bytes_max: u64) -> Arc<Self> {
        let store = Self::new(reader, fresh_bytes_max);
        let mut directory = locked(&store.directory);
        for number in BTreeSet::from_iter(files.iter().filter_map(|it| pack::number(it))) {
            match pack::read_index(&store.reader, number) {
                Ok([Some(index), _] | [_, Some(index)]) if !index.is_empty() => {
                    store.catalog().add(number, &index);
                }
                Err(error) => {
                    let file = pack::name(number);
                    tracing::warn!(file, %error, "a file with job bodies is unreadable");
                    store.catalog().unread.push(number);
                }
                Ok(_) => directory.unusable.push(number),
            }
            directory.newest = number;
        }
        // Warn about each unusable pack but the newest, which may simply be unfinished.
        for number in directory
            .unusable
            .iter()
            .filter(|it| **it != directory.newest)
        {
            let file = pack::name(*number);
            tracing::warn!(file, "a file with job bodies has no intact index");
        }
        drop(directory);
        store.publish_usage();
        Arc::new(store)
    }

    /// Releases the directory. Writes fail from now on.
    pub fn close(&self) {
        locked(&self.directory).disk = None;
    }

    /// Writes a cut's sealed payloads, and deletes the packs that have only dead ones. Cuts must
    /// come in order. Returns whether a payload in a pack has died.
    pub fn settle(&self, cut: &Cut) -> io::Result<bool> {
        let mut directory = locked(&self.directory);
        // Delete dead packs before writing new ones, since the disk may be nearly full.
        let pinned = self.pinned();
        let has_deaths = self.catalog().forget_dead(&cut.live, pinned);
        self.delete_empty(&mut directory)?;
        let sealed = self.change_fresh(|it| Vec::from_iter(it.up_to(cut.sealed).cloned()));
        let has_written = !sealed.is_empty();
        for payloads in self.split(sealed) {
            // After a restart, some of these payloads are in packs already. Verify those now, while
            // memory has a good copy.
            self.read_packed(payloads.iter().map(|it| it.id).collect());
            self.write_new(&mut directory, payloads.clone())?;
            for some in payloads.chunks(RELEASED_AT_ONCE) {
                self.change_fresh(|fresh| some.iter().for_each(|it| fresh.remove(it.id)));
            }
        }
        self.catalog().note_absent(cut);
        if cut.is_current && self.catalog().missing_count() == 0 {
            directory.unusable.append(&mut self.catalog().unread);
            while let Some(pack) = directory.unusable.pop() {
                directory.remove(pack)?;
            }
        }
        self.delete_empty(&mut directory)?;
        // The deaths up to this cut count as known only if nothing was written: payloads that were just
        // written may have died meanwhile, which the next call finds.
        if pinned == 0 && !has_written {
            self.deaths_known.store(cut.at, Ordering::Relaxed);
        }
        Ok(has_deaths)
    }

    /// Divides payloads among packs, of which none is small unless all are.
    fn split(&self, payloads: Vec<Payload>) -> Vec<Vec<Payload>> {
        let bytes: u64 = payloads.iter().map(Payload::bytes).sum();
        let packs = (bytes / self.pack_bytes).max(1) as usize;
        let parts = payloads.chunks(payloads.len().div_ceil(packs).max(1));
        parts.map(<[Payload]>::to_vec).collect()
    }

    /// Writes a pack with those payloads that no other has intact.
    fn write_new(&self, directory: &mut Directory, mut payloads: Vec<Payload>) -> io::Result<()> {
        let catalog = self.catalog();
        payloads.retain(|it| !catalog.holds(it.id));
        drop(catalog);
        self.write(directory, &payloads)
    }

    fn write(&self, directory: &mut Directory, payloads: &[Payload]) -> io::Result<()> {
        if payloads.is_empty() {
            return Ok(());
        }
        directory.newest += 1;
        let number = directory.newest;
        let written = pack::write(directory.disk()?, number, payloads);
        // The first error is the one to report.
        let index = written.inspect_err(|_| drop(directory.remove(number)))?;
        self.catalog().add(number, &index);
        Ok(())
    }

    fn delete_empty(&self, directory: &mut Directory) -> io::Result<()> {
        let mut catalog = self.catalog();
        let empty = catalog.packs.extract_if(.., |_, pack| pack.live == 0);
        let empty = Vec::from_iter(empty.map(|(number, _)| number));
        drop(catalog);
        empty.into_iter().try_for_each(|it| directory.remove(it))?;
        self.publish_usage();
        Ok(())
    }

    /// Replaces some wasteful packs with one, and returns whether it did.
    pub fn merge(&self, tolerance: Tolerance) -> io::Result<bool> {
        let mut directory = locked(&self.directory);
        let catalog = self.catalog();
        let sources = self.to_merge(&catalog, tolerance);
        let ids = Vec::from_iter(sources.iter().flat_map(|it| catalog.ids_in(*it)));
        drop(catalog);
        if sources.is_empty() || planted!(NeverMergePacks) {
            return Ok(false);
        }
        // Only the intact payloads move. A source pack stays until its others have been repaired or can
        // be read again.
        let payloads = Vec::from_iter(self.read_packed(ids).intact.into_values());
        self.write(&mut directory, &payloads)?;
        self.delete_empty(&mut directory)?;
        Ok(!payloads.is_empty())
    }

    /// The number of the newest pack; 0 if there is none.
    pub fn newest_pack(&self) -> u64 {
        self.catalog().packs.keys().next_back().map_or(0, |it| *it)
    }

    /// Has the next merges rewrite those of these packs that have dead payloads, which erases them.
    pub fn condemn(&self, packs: RangeInclusive<u64>) {
        for (_, pack) in self.catalog().packs.range_mut(packs) {
            pack.is_condemned |= pack.live_bytes < pack.bytes;
        }
    }

    /// Whether any of these packs has yet to be rewritten, and no missing payload prevents that.
    pub fn has_condemned(&self, packs: RangeInclusive<u64>) -> bool {
        let catalog = self.catalog();
        let corrupt = catalog.corrupt_packs();
        catalog
            .packs
            .range(packs)
            .any(|(number, it)| it.is_condemned && !corrupt.contains(*number))
    }

    fn to_merge(&self, catalog: &Catalog, tolerance: Tolerance) -> Vec<PackNumber> {
        let corrupt = catalog.corrupt_packs();
        // Skip packs with a corrupt payload: they would outlast the merge, and be chosen again.
        let packs = catalog
            .packs
            .iter()
            .filter(|(number, _)| !corrupt.contains(**number));
        let eighths_live = if tolerance == Tolerance::Low { 7 } else { 4 };
        let is_sparse = |pack: &Pack| 8 * pack.live_bytes < eighths_live * pack.bytes;
        let is_small = |pack: &Pack| pack.bytes < self.pack_bytes / SMALL_PACK_DIVISOR;
        let sparse = packs.clone().filter(|(_, pack)| is_sparse(pack));
        let wasted: u64 = sparse.map(|(_, it)| it.bytes - it.live_bytes).sum();
        let wants_sparse =
            tolerance != Tolerance::High || wasted > WASTED_PACKS_MAX * self.pack_bytes;
        let wants_small = packs.clone().filter(|(_, it)| is_small(it)).count() >= SMALL_PACKS_MAX;
        let mut chosen = Vec::from_iter(packs.filter(|(_, pack)| {
            pack.is_condemned || wants_sparse && is_sparse(pack) || wants_small && is_small(pack)
        }));
        // The cheapest first.
        chosen.sort_by_key(|(_, pack)| pack.live_bytes);
        chosen.truncate(MERGED_PACKS_MAX);
        let fitting = take_step(&mut &chosen[..], self.pack_bytes / 2, |it| it.1.live_bytes);
        fitting.iter().map(|(number, _)| **number).collect()
    }

    /// Adds the packs that were unreadable at the start, as far as they can be read now.
    fn retry_unread(&self, directory: &mut Directory) -> io::Result<()> {
        let unread = self.catalog().unread.clone();
        for number in unread {
            match pack::read_index(&self.reader, number) {
                Ok([Some(index), _] | [_, Some(index)]) => {
                    directory.make_durable(number)?;
                    self.catalog().add_late(number, &index);
                }
                Ok(_) => directory.unusable.push(number),
                Err(_) => continue,
            }
            self.catalog().unread.retain(|it| *it != number);
        }
        Ok(())
    }

    /// Notes the payloads of packs whose files are gone as missing, and finds those of packs that
    /// were unreadable.
    pub fn check_files(&self) -> io::Result<()> {
        let mut directory = locked(&self.directory);
        self.retry_unread(&mut directory)?;
        let Ok(files) = directory.disk()?.list() else {
            // A failure to list the directory does not prove that any pack is lost.
            return Ok(());
        };
        let present = BTreeSet::from_iter(files.iter().filter_map(|it| pack::number(it)));
        let mut catalog = self.catalog();
        let gone = catalog.packs.keys().filter(|it| !present.contains(it));
        for id in Vec::from_iter(gone.flat_map(|it| catalog.ids_in(*it))) {
            if let Some(location) = catalog.location(id) {
                catalog.note_read(id, location, false);
            }
        }
        drop(catalog);
        self.publish_usage();
        Ok(())
    }

    /// Verifies the rest of a pack in which a read has found damage, if there is one.
    pub fn verify_suspect(&self) {
        let catalog = self.catalog();
        let suspect = catalog.packs.iter().find(|(_, pack)| pack.is_suspect);
        let before = suspect.map(|(number, _)| number.saturating_sub(1));
        drop(catalog);
        if let Some(before) = before {
            self.verify_after(before);
        }
    }

    /// Verifies the first pack above a number. Returns its number and the bytes read, or `None` if
    /// there is no such pack.
    pub fn verify_after(&self, after: u64) -> Option<(u64, u64)> {
        // Keeps the pack from being deleted.
        let _directory = locked(&self.directory);
        let catalog = self.catalog();
        let (&number, pack) = catalog.packs.range(after + 1..).next()?;
        let ids = catalog.ids_in(number);
        let bytes = pack.live_bytes;
        drop(catalog);
        let is_corrupt = match pack::read_index(&self.reader, number) {
            Err(error) if is_transient(&error) => false,
            index => !matches!(index, Ok([Some(_), Some(_)])),
        };
        self.read_packed(ids);
        if let Some(pack) = self.catalog().packs.get_mut(&number) {
            pack.is_condemned |= is_corrupt;
            pack.is_suspect = false;
        }
        Some((number, bytes))
    }
}

/// Gathers payloads from another member or from a snapshot into packs.
#[derive(Debug)]
pub struct Importer {
    store: Arc<Store>,
    payloads: Vec<Payload>,
    bytes: u64,
}

impl Importer {
    /// Writes to this store.
    pub fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            payloads: Vec::new(),
            bytes: 0,
        }
    }

    /// Adds a payload, and writes a pack if there are enough. IDs must ascend between flushes.
    pub fn push(&mut self, payload: Payload) -> io::Result<()> {
        if self.payloads.last().is_some_and(|it| it.id >= payload.id) {
            let text = "job bodies are out of order";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        self.bytes += fresh::cost(&payload);
        self.payloads.push(payload);
        if self.bytes >= self.store.pack_bytes {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Makes all payloads so far durable.
    pub fn flush(&mut self) -> io::Result<()> {
        self.bytes = 0;
        let mut directory = locked(&self.store.directory);
        self.store
            .write_new(&mut directory, mem::take(&mut self.payloads))?;
        self.store.delete_empty(&mut directory)
    }
}
