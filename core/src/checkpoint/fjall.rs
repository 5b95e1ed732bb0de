//! Stores each checkpoint as a fjall database, in a directory named after its last entry.
//!
//! Records are ingested once, in order, directly into tables, which fjall syncs on completion. This
//! bypasses the memtables and the journal, where fjall may miss corruption. We do not rely on
//! fjall's checks anyway, since the manifest verifies the records.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ::fjall::{
    Database, Keyspace, KeyspaceCreateOptions, LsmError, PersistMode, config::BlockSizePolicy,
};
use bytes::Bytes;

use super::{CheckpointStore, Slot};
use crate::{disk::OpenDirectory, ids::Index};

/// The only keyspace in a database, keyed by record position.
const RECORDS: &str = "records";
/// The staging directory. Renamed once durable, so an incomplete checkpoint never has a final name.
const UNFINISHED: &str = "unfinished";
/// A small cache suffices, since a scan reads each record once.
const CACHE_BYTES: u64 = 1 << 20;
/// The size of a table's data blocks. Large blocks save system calls in a scan, and would slow down
/// only point reads, which checkpoints do not need.
const BLOCK_BYTES: u32 = 64 << 10;
/// The directory of [`Slot::Incoming`].
const INCOMING: &str = "incoming";

/// A [`CheckpointStore`] backed by fjall. Clones share the same directory.
#[derive(Clone, Debug)]
pub struct FjallCheckpoints {
    root: Arc<OpenDirectory>,
    /// The databases open for reading. fjall cannot open one twice, so readers share them.
    read: Arc<Mutex<BTreeMap<Slot, Shared>>>,
}

/// A database shared by its readers.
struct Shared {
    readings: usize,
    records: Keyspace,
    _database: Database,
}

impl fmt::Debug for Shared {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shared = formatter.debug_struct("Shared");
        shared.field("readings", &self.readings).finish()
    }
}

/// A guard that prevents removal of the checkpoint.
struct ReadGuard<'a> {
    store: &'a FjallCheckpoints,
    slot: Slot,
}

impl Drop for ReadGuard<'_> {
    /// The last reader closes the database, under the lock so that nothing reopens it meanwhile.
    fn drop(&mut self) {
        let mut read = self.store.being_read();
        let Some(shared) = read.get_mut(&self.slot) else {
            return;
        };
        shared.readings -= 1;
        if shared.readings == 0 {
            read.remove(&self.slot);
        }
    }
}

impl FjallCheckpoints {
    /// Opens the directory, creating it if needed. The caller must ensure exclusive access.
    pub fn open(path: PathBuf) -> io::Result<Self> {
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => {
                made?;
                sync_directory(path.parent().unwrap_or_else(|| Path::new(".")))?;
            }
        }
        let root = Arc::new(OpenDirectory::new(path)?);
        let read = Arc::default();
        Ok(Self { root, read })
    }

    /// Checks the path even for a read, since fjall writes to a database when it opens it.
    fn directory(&self, slot: Slot) -> io::Result<PathBuf> {
        let root = self.root.checked_path()?;
        Ok(match slot {
            Slot::At(at) => root.join(format!("{at:020}")),
            Slot::Incoming => root.join(INCOMING),
        })
    }

    /// Opens a checkpoint's records. Drop them before the guard, which may close the database.
    fn open_records(&self, slot: Slot) -> io::Result<(ReadGuard<'_>, Keyspace)> {
        let mut read = self.being_read();
        let shared = match read.entry(slot) {
            Entry::Occupied(shared) => shared.into_mut(),
            Entry::Vacant(place) => {
                let directory = self.directory(slot)?;
                // fjall would create a missing database.
                fs::metadata(&directory)?;
                let (database, records) = open(&directory).map_err(plain)?;
                place.insert(Shared {
                    readings: 0,
                    records,
                    _database: database,
                })
            }
        };
        shared.readings += 1;
        Ok((ReadGuard { store: self, slot }, shared.records.clone()))
    }

    fn being_read(&self) -> MutexGuard<'_, BTreeMap<Slot, Shared>> {
        // No code panics while it holds this lock.
        self.read.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CheckpointStore for FjallCheckpoints {
    fn list(&self) -> io::Result<Vec<Index>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(self.root.path())? {
            let name = entry?.file_name();
            let at = name.to_str().and_then(|name| name.parse().ok());
            if let Some(at) = at
                && name == *format!("{at:020}")
            {
                found.push(at);
            }
        }
        found.sort_unstable();
        Ok(found)
    }

    fn read(&self, slot: Slot, take: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<()> {
        let (_guard, records) = self.open_records(slot)?;
        for record in records.iter() {
            if !take(record.value().map_err(plain)?.as_ref()) {
                break;
            }
        }
        Ok(())
    }

    fn write(&mut self, slot: Slot, rows: &mut dyn Iterator<Item = Bytes>) -> io::Result<()> {
        self.remove(slot)?;
        let directory = self.root.checked_path()?.join(UNFINISHED);
        remove_directory(&directory)?;
        DirBuilder::new().mode(0o700).create(&directory)?;
        let written = ingest(&directory, rows).map_err(plain);
        let written = written
            .and_then(|()| sync_directories(&directory))
            .and_then(|()| fs::rename(&directory, self.directory(slot)?));
        // Remove the unfinished checkpoint, which may have filled the disk. If that fails too, the
        // first error is the one to report.
        written.inspect_err(|_| drop(remove_directory(&directory)))?;
        self.root.sync()
    }

    fn adopt(&mut self, at: Index) -> io::Result<()> {
        self.remove(Slot::At(at))?;
        fs::rename(
            self.directory(Slot::Incoming)?,
            self.directory(Slot::At(at))?,
        )?;
        self.root.sync()
    }

    fn remove(&mut self, slot: Slot) -> io::Result<()> {
        let read = self.being_read();
        if read.contains_key(&slot) {
            Ok(())
        } else {
            remove_directory(&self.directory(slot)?)
        }
    }
}

fn ingest(directory: &Path, rows: &mut dyn Iterator<Item = Bytes>) -> ::fjall::Result<()> {
    let (database, records) = open(directory)?;
    let mut ingestion = records.start_ingestion()?;
    for (place, record) in (0u64..).zip(rows) {
        ingestion.write(place.to_be_bytes(), &record[..])?;
    }
    ingestion.finish()?;
    database.persist(PersistMode::SyncAll)
}

fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn open(directory: &Path) -> ::fjall::Result<(Database, Keyspace)> {
    let database = Database::builder(directory)
        .cache_size(CACHE_BYTES)
        .worker_threads(1)
        .open()?;
    // Checkpoints are scanned, so large blocks save system calls and filters are useless.
    let options = || {
        KeyspaceCreateOptions::default()
            .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
            .expect_point_read_hits(true)
    };
    let records = database.keyspace(RECORDS, options)?;
    Ok((database, records))
}

/// Syncs directories recursively: fjall creates keyspace directories after syncing their parent.
fn sync_directories(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_directories(&entry.path())?;
        }
    }
    sync_directory(path)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Extracts the I/O error, which fjall wraps in two ways, so that a full disk can be detected.
fn plain(error: ::fjall::Error) -> io::Error {
    match error {
        ::fjall::Error::Io(error) | ::fjall::Error::Storage(LsmError::Io(error)) => error,
        error => io::Error::other(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        checkpoint::{self, FrozenState},
        keyspace::{FrozenKeys, Record},
        records::FrozenRecords,
        session::Sessions,
        system::System,
    };

    const RECORDS: u32 = 20_000;

    /// A store in a temporary directory.
    struct Store {
        checkpoints: FjallCheckpoints,
        _directory: conclave_testkit::Scratch,
    }

    impl Store {
        fn new(name: &str) -> Self {
            let directory = conclave_testkit::Scratch::new(name);
            let checkpoints = FjallCheckpoints::open(directory.join("store")).unwrap();
            Self {
                checkpoints,
                _directory: directory,
            }
        }

        fn write(&mut self, at: Index) {
            self.checkpoints.write(at.into(), &mut records()).unwrap();
        }

        fn read(&self, at: Index) -> io::Result<Vec<Bytes>> {
            let mut read = Vec::new();
            self.checkpoints.read(at.into(), &mut |record| {
                read.push(Bytes::copy_from_slice(record));
                true
            })?;
            Ok(read)
        }
    }

    fn records() -> impl Iterator<Item = Bytes> {
        (0..RECORDS).map(|number| format!("record {number}").into())
    }

    #[test]
    fn records_are_read_back_in_order() {
        let mut store = Store::new("order");
        store.write(7);
        store.write(12);
        assert_eq!(store.checkpoints.list().unwrap(), [7, 12]);
        assert_eq!(store.read(7).unwrap(), records().collect::<Vec<_>>());
        let mut taken = 0;
        store
            .checkpoints
            .read(12.into(), &mut |_| {
                taken += 1;
                taken < 3
            })
            .unwrap();
        assert_eq!(taken, 3);
        store.checkpoints.remove(7.into()).unwrap();
        store.checkpoints.remove(7.into()).unwrap();
        assert_eq!(store.checkpoints.list().unwrap(), [12]);
        assert_eq!(store.read(7).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(store.checkpoints.list().unwrap(), [12]);
    }

    #[test]
    fn a_new_checkpoint_replaces_an_incomplete_one_at_the_same_index() {
        let mut store = Store::new("again");
        store
            .checkpoints
            .write(7.into(), &mut records().take(5))
            .unwrap();
        store.write(7);
        assert_eq!(store.read(7).unwrap().len(), RECORDS as usize);
    }

    #[test]
    fn an_interrupted_checkpoint_is_not_listed() {
        let mut store = Store::new("interrupted");
        let mut rows = records().chain(std::iter::once_with(|| panic!("interrupted")));
        let write = std::panic::AssertUnwindSafe(|| store.checkpoints.write(7.into(), &mut rows));
        std::panic::catch_unwind(write).unwrap_err();
        assert_eq!(store.checkpoints.list().unwrap(), []);
        assert!(store.checkpoints.root.path().join(UNFINISHED).exists());
        store.write(8);
        assert_eq!(store.checkpoints.list().unwrap(), [8]);
        assert!(!store.checkpoints.root.path().join(UNFINISHED).exists());
        assert_eq!(store.read(8).unwrap().len(), RECORDS as usize);
    }

    #[test]
    fn a_checkpoint_can_be_read_by_several_readers_at_once() {
        let mut store = Store::new("shared");
        store.write(7);
        let mut whole = 0;
        let read = |_: &[u8]| {
            whole += usize::from(
                store
                    .read(7)
                    .is_ok_and(|read| read.len() == RECORDS as usize),
            );
            whole < 2
        };
        store.checkpoints.read(7.into(), &mut { read }).unwrap();
        assert_eq!(whole, 2);
        assert_eq!(store.read(7).unwrap().len(), RECORDS as usize);
        assert!(store.checkpoints.being_read().is_empty());
        store.checkpoints.remove(7.into()).unwrap();
        assert_eq!(store.checkpoints.list().unwrap(), []);
    }

    #[test]
    fn a_record_of_several_megabytes_is_read_back() {
        let mut store = Store::new("long");
        let long = Bytes::from(vec![7; 3 << 20]);
        let mut row = [long.clone()].into_iter();
        store.checkpoints.write(1.into(), &mut row).unwrap();
        assert_eq!(store.read(1).unwrap(), [long]);
    }

    #[test]
    fn an_adopted_incoming_checkpoint_replaces_the_existing_one() {
        let mut store = Store::new("incoming");
        store
            .checkpoints
            .write(7.into(), &mut records().take(5))
            .unwrap();
        store
            .checkpoints
            .write(Slot::Incoming, &mut records())
            .unwrap();
        assert_eq!(store.checkpoints.list().unwrap(), [7]);
        store.checkpoints.adopt(7).unwrap();
        assert_eq!(store.checkpoints.list().unwrap(), [7]);
        assert_eq!(store.read(7).unwrap().len(), RECORDS as usize);
        store.checkpoints.adopt(8).unwrap_err();
    }

    #[test]
    fn a_checkpoint_is_not_removed_while_it_is_read() {
        let mut store = Store::new("read");
        store.write(7);
        let mut handle = store.checkpoints.clone();
        let mut taken = 0;
        store
            .checkpoints
            .read(7.into(), &mut |_| {
                if taken == 0 {
                    handle.remove(7.into()).unwrap();
                }
                taken += 1;
                true
            })
            .unwrap();
        assert_eq!(
            (taken, store.checkpoints.list().unwrap()),
            (RECORDS, vec![7])
        );
        handle.remove(7.into()).unwrap();
        assert_eq!(store.checkpoints.list().unwrap(), [0; 0]);
    }

    fn frozen() -> FrozenState {
        let record = |number: u32| Record {
            key: format!("key {number:06}").into(),
            value: format!("value {number}").into(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: None,
        };
        let frozen = FrozenKeys {
            live: (0..RECORDS).map(record).collect(),
            ..FrozenKeys::default()
        };
        FrozenState {
            cluster: 1,
            applied: 7,
            term: 1,
            digest: 3,
            keyspace: frozen,
            records: FrozenRecords::default(),
            sessions: Sessions::default(),
            system: System::default(),
        }
    }

    #[test]
    fn corruption_never_causes_a_panic_or_wrong_data() {
        let mut store = Store::new("damage");
        store
            .checkpoints
            .write(7.into(), &mut frozen().into_records())
            .unwrap();
        let written = format!("{:?}", frozen());
        let mut files = Vec::new();
        files_below(&store.checkpoints.directory(7.into()).unwrap(), &mut files);
        assert!(files.len() > 4, "{files:?}");
        let whole: Vec<_> = files.iter().map(content).collect();
        for (file, bytes) in files.iter().zip(&whole) {
            for damaged in damages(bytes) {
                restore(
                    &store.checkpoints.directory(7.into()).unwrap(),
                    &files,
                    &whole,
                );
                match &damaged {
                    Some(damaged) => fs::write(file, damaged).unwrap(),
                    None => fs::remove_file(file).unwrap(),
                }
                if let Ok(read) = checkpoint::read(&store.checkpoints, 7) {
                    assert!(format!("{read:?}") == written, "{}", file.display());
                }
            }
        }
    }

    fn restore(directory: &Path, files: &[PathBuf], whole: &[Vec<u8>]) {
        fs::remove_dir_all(directory).unwrap();
        for (file, bytes) in files.iter().zip(whole) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, bytes).unwrap();
        }
    }

    /// Omits the 64 MiB of zeros at the end of a journal.
    fn content(file: &PathBuf) -> Vec<u8> {
        let mut bytes = fs::read(file).unwrap();
        let length = bytes.iter().rposition(|byte| *byte != 0);
        bytes.truncate(length.map_or(0, |last| last + 1));
        bytes
    }

    fn files_below(path: &Path, files: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(path).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                files_below(&path, files);
            } else {
                files.push(path);
            }
        }
    }

    /// Flips, zeroes, truncates and removes.
    fn damages(bytes: &[u8]) -> impl Iterator<Item = Option<Vec<u8>>> {
        let length = bytes.len().min(1 << 20);
        let places = (0..length).step_by((length / 40).max(1));
        let flipped = places.map(move |place| {
            let mut flipped = bytes.to_vec();
            flipped[place] ^= 0xff;
            Some(flipped)
        });
        let cut = bytes[..bytes.len() / 2].to_vec();
        let zeroed = vec![0; bytes.len()];
        flipped.chain([Some(cut), Some(zeroed), None])
    }
}
