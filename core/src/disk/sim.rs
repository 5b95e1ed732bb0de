//! A simulated in-memory disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::Disk;

/// A crash loses or preserves each sector atomically.
const SECTOR_BYTES: usize = 512;

/// An in-memory disk that can crash, fail, fill up and be corrupted.
///
/// Clones share state, so a test can crash a disk it has handed out; [`SimDisk::fork`] makes a
/// copy. It is deterministic: the caller decides what survives a crash, always in the same order.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Debug, Default)]
struct State {
    files: BTreeMap<u64, Content>,
    /// The visible directory: maps names to keys of `files`.
    names: BTreeMap<String, u64>,
    /// The durable directory.
    durable_names: BTreeMap<String, u64>,
    files_made: u64,
    capacity: Option<u64>,
    syncs_to_fail: u32,
    lies: bool,
    fails_reads: bool,
    power: Power,
}

#[derive(Clone, Copy, Debug, Default)]
enum Power {
    #[default]
    On,
    /// On for this many more operations.
    OnFor(u64),
    Off,
}

/// A file's visible contents, with undo data for unsynced writes.
#[derive(Clone, Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    durable_length: usize,
    unsynced: BTreeMap<usize, Sector>,
}

/// A sector with unsynced writes.
#[derive(Clone, Debug)]
struct Sector {
    /// Its durable bytes; fewer than a sector where the file ended.
    durable: Vec<u8>,
    /// A sync failed, so the kernel considers the sector clean: syncs skip it until rewritten.
    given_up: bool,
}

impl SimDisk {
    /// An empty disk of unlimited size.
    pub fn new() -> Self {
        Self::default()
    }

    /// A reader for this disk.
    pub fn reader(&self) -> super::RangeReader {
        let reader = self.shared_reader();
        Box::new(move |name, range| reader(name, range))
    }

    /// Like [`SimDisk::reader`], for several threads.
    pub fn shared_reader(&self) -> super::SharedReader {
        let disk = self.clone();
        Arc::new(move |name, range| {
            let mut state = disk.state();
            state.check_power()?;
            if state.fails_reads {
                return Err(rustix::io::Errno::TIMEDOUT.into());
            }
            let bytes = &state.named(name)?.bytes;
            let within = |offset: u64| offset.min(bytes.len() as u64) as usize;
            Ok(bytes[within(range.start)..within(range.end)].to_vec())
        })
    }

    /// An independent copy.
    pub fn fork(&self) -> Self {
        let state = self.state().clone();
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Simulates a power failure and restart. `keep` decides whether each unsynced sector, length
    /// and directory change survives. The result is durable. Clears injected sync and power faults.
    pub fn crash(&mut self, keep: &mut dyn FnMut() -> bool) {
        let mut state = self.state();
        state.crash_directory(keep);
        for content in state.files.values_mut() {
            content.crash(keep);
        }
        state.power = Power::On;
        state.syncs_to_fail = 0;
    }

    /// Lets this many mutating operations succeed. The next fails halfway, and then everything
    /// fails until [`SimDisk::crash`].
    pub fn cut_power_after(&mut self, operations: u64) {
        self.state().power = Power::OnFor(operations);
    }

    /// Makes the next `count` file or directory syncs fail with EIO. The data stays visible, but
    /// unless it is rewritten, a crash may lose it even after a later successful sync.
    pub fn fail_syncs(&mut self, count: u32) {
        self.state().syncs_to_fail = count;
    }

    /// Lets the disk's readers time out, or work again.
    pub fn fail_reads(&mut self, fails: bool) {
        self.state().fails_reads = fails;
    }

    /// Makes all further syncs succeed without effect, to prove that a test detects data loss.
    pub fn lie_about_syncs(&mut self) {
        self.state().lies = true;
    }

    /// Limits the total size of all files, or removes the limit. A write beyond it is truncated and
    /// fails with ENOSPC.
    pub fn limit(&mut self, bytes: Option<u64>) {
        self.state().capacity = bytes;
    }

    /// The total size of all files.
    pub fn used_bytes(&self) -> u64 {
        self.state().used() as u64
    }

    /// Durably corrupts a file. Panics if it does not exist.
    pub fn damage(&mut self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let content = state.named(name).expect("the file to corrupt exists");
        change(&mut content.bytes);
        content.unsynced.clear();
        content.durable_length = content.bytes.len();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Only `damage` can panic under the lock, and then the test fails anyway.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.state();
        state.check_power()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut state = self.state();
        state.check_power()?;
        Ok(state.named(name)?.bytes.clone())
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        state.check_power()?;
        let interrupted = state.spend_power();
        let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let room = state.room();
        let content = state.named_or_made(name);
        let longest = content.bytes.len().saturating_add(room);
        let fitting = longest.saturating_sub(offset).min(bytes.len());
        content.write(offset, &bytes[..fitting]);
        interrupted?;
        if fitting < bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.spend_power()?;
        let fails = state.spend_failure();
        let lies = state.lies;
        let content = state.named(name)?;
        if fails.is_err() {
            content.give_up();
        } else if !lies {
            content.sync();
        }
        fails
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        let mut state = self.state();
        state.spend_power()?;
        state.spend_failure()?;
        if !state.lies {
            state.durable_names = state.names.clone();
            state.forget_unnamed();
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.check_power()?;
        let interrupted = state.spend_power();
        state.names.remove(name).ok_or(io::ErrorKind::NotFound)?;
        interrupted
    }
}

impl State {
    fn named(&mut self, name: &str) -> io::Result<&mut Content> {
        let file = self.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.files.entry(*file).or_default())
    }

    fn named_or_made(&mut self, name: &str) -> &mut Content {
        if !self.names.contains_key(name) {
            self.files_made += 1;
            self.names.insert(name.to_owned(), self.files_made);
        }
        self.files.entry(self.names[name]).or_default()
    }

    /// The free space in bytes.
    fn room(&self) -> usize {
        let Some(capacity) = self.capacity else {
            return usize::MAX;
        };
        usize::try_from(capacity)
            .unwrap_or(usize::MAX)
            .saturating_sub(self.used())
    }

    fn used(&self) -> usize {
        let named = self.names.values().filter_map(|file| self.files.get(file));
        named.map(|content| content.bytes.len()).sum()
    }

    fn check_power(&self) -> io::Result<()> {
        match self.power {
            Power::On | Power::OnFor(_) => Ok(()),
            Power::Off => Err(io::Error::other("simulated power failure")),
        }
    }

    fn spend_power(&mut self) -> io::Result<()> {
        if let Power::OnFor(operations) = self.power {
            self.power = match operations.checked_sub(1) {
                Some(left) => Power::OnFor(left),
                None => Power::Off,
            };
        }
        self.check_power()
    }

    fn spend_failure(&mut self) -> io::Result<()> {
        match self.syncs_to_fail.checked_sub(1) {
            None => Ok(()),
            Some(left) => {
                self.syncs_to_fail = left;
                Err(rustix::io::Errno::IO.into())
            }
        }
    }

    fn crash_directory(&mut self, keep: &mut dyn FnMut() -> bool) {
        let names: BTreeSet<_> = self.names.keys().chain(self.durable_names.keys()).collect();
        let mut left = BTreeMap::new();
        for name in names {
            let (old, new) = (self.durable_names.get(name), self.names.get(name));
            let file = match (old, new) {
                (old, new) if old == new => old,
                // The file was removed and recreated. A crash can preserve either change.
                (Some(_), Some(_)) if keep() => new.filter(|_| keep()),
                (Some(_), Some(_)) => old,
                _ if keep() => new,
                _ => old,
            };
            if let Some(file) = file {
                left.insert(name.clone(), *file);
            }
        }
        self.names = left.clone();
        self.durable_names = left;
        self.forget_unnamed();
    }

    fn forget_unnamed(&mut self) {
        let named = self.names.values().chain(self.durable_names.values());
        let named: BTreeSet<u64> = named.copied().collect();
        self.files.retain(|file, _| named.contains(file));
    }
}

impl Content {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        let length = self.bytes.len();
        for number in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let from = (number * SECTOR_BYTES).min(length);
            let to = (from + SECTOR_BYTES).min(length);
            let sector = self.unsynced.entry(number).or_insert_with(|| Sector {
                durable: self.bytes[from..to].to_vec(),
                given_up: false,
            });
            sector.given_up = false;
        }
        self.bytes.resize(length.max(end), 0);
        self.bytes[offset..end].copy_from_slice(bytes);
    }

    fn sync(&mut self) {
        self.unsynced.retain(|_, sector| sector.given_up);
        self.durable_length = self.bytes.len();
    }

    fn give_up(&mut self) {
        for sector in self.unsynced.values_mut() {
            sector.given_up = true;
        }
    }

    fn crash(&mut self, keep: &mut dyn FnMut() -> bool) {
        for (number, sector) in std::mem::take(&mut self.unsynced) {
            if !keep() {
                let from = number * SECTOR_BYTES;
                let to = (from + SECTOR_BYTES).min(self.bytes.len());
                self.bytes[from..to].fill(0);
                self.bytes[from..from + sector.durable.len()].copy_from_slice(&sector.durable);
            }
        }
        // A file grows in several steps, and a crash can come after any of them.
        let mut length = self.bytes.len();
        while length > self.durable_length && !keep() {
            length = self.durable_length + (length - self.durable_length) / 2;
        }
        self.bytes.truncate(length);
        self.durable_length = length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> impl FnMut() -> bool {
        || true
    }

    fn nothing() -> impl FnMut() -> bool {
        || false
    }

    /// A disk with one durable file of three sectors of `a`.
    fn prepared() -> SimDisk {
        let mut disk = SimDisk::new();
        disk.write("f", 0, &[b'a'; 3 * SECTOR_BYTES]).unwrap();
        disk.sync("f").unwrap();
        disk.sync_directory().unwrap();
        disk
    }

    #[test]
    fn synced_data_survives_a_crash() {
        let mut disk = prepared();
        disk.crash(&mut nothing());
        assert_eq!(disk.read("f").unwrap(), [b'a'; 3 * SECTOR_BYTES]);
    }

    #[test]
    fn a_crash_keeps_or_loses_each_unsynced_sector() {
        let mut disk = prepared();
        disk.write("f", 100, &[b'b'; 3 * SECTOR_BYTES]).unwrap();
        let mut asked = 0;
        // `keep` is called for sectors 0 to 3 in order, then for the length.
        disk.crash(&mut || {
            asked += 1;
            asked % 2 == 1
        });
        let bytes = disk.read("f").unwrap();
        assert_eq!(bytes.len(), 3 * SECTOR_BYTES + 100);
        assert_eq!((bytes[99], bytes[100], bytes[511]), (b'a', b'b', b'b'));
        assert_eq!((bytes[512], bytes[1023]), (b'a', b'a'));
        assert_eq!((bytes[1024], bytes[1535]), (b'b', b'b'));
        assert_eq!(bytes[1536..], [0; 100]);
    }

    #[test]
    fn a_crash_loses_an_unsynced_length_and_file_name() {
        let mut disk = prepared();
        disk.write("f", 3 * SECTOR_BYTES as u64, b"more").unwrap();
        disk.write("g", 0, b"new").unwrap();
        disk.sync("g").unwrap();
        disk.crash(&mut nothing());
        assert_eq!(disk.read("f").unwrap().len(), 3 * SECTOR_BYTES);
        assert_eq!(disk.list().unwrap(), ["f"]);
    }

    #[test]
    fn a_crash_can_undo_an_unsynced_removal() {
        let mut disk = prepared();
        disk.remove("f").unwrap();
        disk.write("f", 0, b"another").unwrap();
        let mut other = disk.fork();
        disk.crash(&mut nothing());
        assert_eq!(disk.read("f").unwrap(), [b'a'; 3 * SECTOR_BYTES]);
        other.crash(&mut all());
        assert_eq!(other.read("f").unwrap(), b"another");
    }

    #[test]
    fn data_of_a_failed_sync_is_lost_unless_written_again() {
        let mut disk = prepared();
        disk.write("f", 0, b"b").unwrap();
        disk.fail_syncs(1);
        let error = disk.sync("f").unwrap_err();
        assert_eq!(error.raw_os_error(), Some(5));
        disk.sync("f").unwrap();
        assert_eq!(disk.read("f").unwrap()[0], b'b');
        let mut rewritten = disk.fork();
        disk.crash(&mut nothing());
        assert_eq!(disk.read("f").unwrap()[0], b'a');
        rewritten.write("f", 0, b"b").unwrap();
        rewritten.sync("f").unwrap();
        rewritten.crash(&mut nothing());
        assert_eq!(rewritten.read("f").unwrap()[0], b'b');
    }

    #[test]
    fn a_full_disk_writes_what_fits() {
        let mut disk = prepared();
        disk.limit(Some(3 * SECTOR_BYTES as u64 + 2));
        let error = disk.write("g", 0, b"abc").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(disk.read("g").unwrap(), b"ab");
        disk.write("f", 0, b"over what is there").unwrap();
        disk.limit(None);
        disk.write("g", 0, b"abc").unwrap();
    }

    #[test]
    fn after_a_power_cut_every_operation_fails_until_the_crash() {
        let mut disk = prepared();
        disk.cut_power_after(1);
        disk.write("f", 0, b"b").unwrap();
        disk.sync("f").unwrap_err();
        disk.write("f", 1, b"b").unwrap_err();
        disk.list().unwrap_err();
        disk.crash(&mut nothing());
        assert_eq!(disk.read("f").unwrap()[..2], *b"aa");
    }

    #[test]
    fn clones_share_their_files_and_forks_do_not() {
        let disk = prepared();
        let mut fork = disk.fork();
        disk.clone().damage("f", |bytes| bytes.truncate(1));
        assert_eq!(disk.read("f").unwrap(), b"a");
        assert_eq!(fork.read("f").unwrap().len(), 3 * SECTOR_BYTES);
        fork.remove("f").unwrap();
        assert_eq!(disk.list().unwrap(), ["f"]);
    }
}
