//! Snapshot files, interchangeable with etcd's: an etcd database followed by its SHA-256.
//!
//! `bolt` implements the database format, and `schema` its contents. `export` turns the state
//! into a file, and `import` a file into checkpoint records; `first_format` imports the files of
//! version 0.1.0. `audit` checks files without a valid hash, and `pipe` handles streams.
//!
//! A `store` is a disk or a bucket, whose files are read as a `medium` and written as a `draft`.
//! `read_back` checks that a restore would get a new file. `series` names periodic backups,
//! `retention` judges old ones by their `header`, and `source` finds the one to restore.

mod audit;
mod bolt;
mod draft;
mod export;
mod first_format;
mod header;
mod import;
mod medium;
mod ownership;
mod pipe;
mod read_back;
mod retention;
mod schema;
mod series;
pub(crate) mod source;
mod store;

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read as _},
    os::unix::fs::OpenOptionsExt as _,
    panic,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use aws_lc_rs::digest::{Context, SHA256};
use conclave_core::{
    apply_version::APPLY_VERSION_FIRST, ids::Revision, keyspace::RESERVED_PREFIX, payloads::Payload,
};
use conclave_proto::internal::checkpoint_record::Record;

pub(crate) use self::export::Export;
pub use self::{
    draft::{Draft, Saved},
    ownership::{Saver, check_replaceable},
    pipe::{Piped, link_target},
    read_back::Published,
    series::Series,
    store::Store,
};
use self::{header::Header, medium::Medium};
pub use crate::config::backups::Backups;

const HASH_BYTES: u64 = 32;
/// A file's length, excluding the hash, is a multiple of this.
const BLOCK_BYTES: u64 = 512;
/// Bytes per sequential read of a snapshot. Large enough to amortize a system call, and small next
/// to the file.
const BUFFER_BYTES: usize = 1 << 20;

/// Receives checkpoint records one at a time.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(Record) -> io::Result<()>;

/// A snapshot file that is open for reading.
#[derive(Debug)]
pub struct Snapshot {
    file: Box<dyn Medium>,
    read_bytes: Arc<AtomicU64>,
    header: Header,
    /// The size of the file.
    pub bytes: u64,
    /// The hex SHA-256 of the file, excluding its trailing hash.
    pub hash: String,
    /// Whether the trailing hash matches; `None` if there is none, as in etcd's `member/snap/db`.
    pub is_intact: Option<bool>,
    /// Whether it was saved without a quorum and may lack acknowledged writes.
    pub is_possibly_stale: bool,
}

/// The fields `hash` and `is_intact` of a [`Snapshot`].
#[derive(Clone, Debug)]
pub(crate) struct Hash {
    pub(crate) hex: String,
    pub(crate) is_intact: Option<bool>,
}

/// The software that wrote a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// This server, in any version.
    Conclave,
    /// etcd.
    Etcd,
    /// An etcd that was restored from a Conclave snapshot and has since changed keys. The file's
    /// queues, counters and sequences no longer match the keys and are skipped.
    EtcdAfterConclave,
}

/// A summary of a snapshot's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The software that wrote it.
    pub origin: Origin,
    /// The newest revision.
    pub revision: Revision,
    /// The number of client keys at that revision.
    pub keys: u64,
    /// The number of leases and sessions.
    pub leases: u64,
    /// The number of users.
    pub users: u64,
    /// The number of queue, counter and sequence records.
    pub records: u64,
}

impl Snapshot {
    /// Opens a file and reads it once to compute its hash.
    pub fn open(path: &Path) -> io::Result<Self> {
        Store::Disk.snapshot(path, Arc::default())
    }

    /// Like [`Self::open`], for a regular file that is open. This call and later reads of the records
    /// add to `read_bytes`.
    pub fn of_file(file: File, read_bytes: Arc<AtomicU64>) -> io::Result<Self> {
        Self::of_medium(Box::new(file), read_bytes)
    }

    fn of_medium(file: Box<dyn Medium>, read_bytes: Arc<AtomicU64>) -> io::Result<Self> {
        let snapshot = Self::unhashed(file, read_bytes)?;
        let hash = snapshot.compute_hash(&snapshot.read_bytes)?;
        Ok(snapshot.with_hash(hash))
    }

    /// Opens a file, which counts as unverified until [`Self::with_hash`].
    pub(crate) fn unhashed(file: Box<dyn Medium>, read_bytes: Arc<AtomicU64>) -> io::Result<Self> {
        let bytes = file.size()?;
        // Reading the header also rejects other file types before they are read in full.
        let header = Header::of(&*file)?;
        Ok(Self {
            file,
            read_bytes,
            bytes,
            hash: String::new(),
            is_intact: None,
            is_possibly_stale: header.is_possibly_stale,
            header,
        })
    }

    /// Whether its size leaves room for a trailing hash.
    pub(crate) fn has_hash(&self) -> bool {
        self.bytes % BLOCK_BYTES == HASH_BYTES
    }

    /// Reads the whole file, and adds to `read_bytes` meanwhile.
    pub(crate) fn compute_hash(&self, read_bytes: &AtomicU64) -> io::Result<Hash> {
        let file = &*self.file;
        let has_hash = self.has_hash();
        let covered = self.bytes - if has_hash { HASH_BYTES } else { 0 };
        let mut sum = Context::new(&SHA256);
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, file.starting_at(0).take(covered));
        while let chunk @ [_, ..] = reader.fill_buf()? {
            sum.update(chunk);
            let length = chunk.len();
            reader.consume(length);
            read_bytes.fetch_add(length as u64, Ordering::Relaxed);
        }
        let sum = sum.finish();
        let mut given = [0; HASH_BYTES as usize];
        if has_hash {
            file.read_exact_at(&mut given, covered)?;
        }
        Ok(Hash {
            hex: hex(sum.as_ref()),
            is_intact: has_hash.then(|| sum.as_ref() == given),
        })
    }

    pub(crate) fn with_hash(self, hash: Hash) -> Self {
        Self {
            hash: hash.hex,
            is_intact: hash.is_intact,
            ..self
        }
    }

    /// Whether the file ends with its hash.
    pub fn is_verified(&self) -> bool {
        self.is_intact == Some(true)
    }

    /// The apply version of the cluster that saved it; `None` if that was etcd. Fails if this release
    /// does not support it.
    pub fn apply_version(&self) -> io::Result<Option<u32>> {
        if first_format::is_one(&*self.file) {
            Ok(Some(APPLY_VERSION_FIRST))
        } else {
            import::apply_version(&bolt::Reader::open(&*self.file)?)
        }
    }

    /// The newest revision. Unlike [`Self::contents`], it needs little memory, and checks little.
    pub fn revision(&self) -> io::Result<Revision> {
        header::revision(&*self.file)
    }

    /// Reads everything that a restore would, and counts it. A file that is not
    /// [verified](Self::is_verified) is loaded in full, which takes as much memory as a server.
    pub fn contents(&self) -> io::Result<Contents> {
        if self.is_verified() {
            return self.read(&mut |_| Ok(()));
        }
        if first_format::is_one(&*self.file) {
            audit::check_first_format(&*self.file)?;
            return audit::simulate_restore(self);
        }
        let contents = audit::simulate_restore(self)?;
        audit::check_complete(&bolt::Reader::open(&*self.file)?)?;
        Ok(contents)
    }

    /// The number of jobs whose bodies were already lost when it was saved.
    pub fn lost_bodies(&self) -> u64 {
        self.header.lost_bodies
    }

    /// Like [`Self::read_all`], but only verifies the payloads.
    pub(crate) fn read(&self, sink: Sink<'_>) -> io::Result<Contents> {
        self.read_all(sink, &mut |_| Ok(()))
    }

    /// Passes all records to the sink, and then their payloads. Keeps key names in memory, but no
    /// values.
    pub(crate) fn read_all(
        &self,
        sink: Sink<'_>,
        payloads: &mut dyn FnMut(Payload) -> io::Result<()>,
    ) -> io::Result<Contents> {
        let mut wanted = Vec::new();
        let (mut keys, mut leases, mut users, mut records) = (0, 0, 0, 0);
        let mut counting = |record: Record| {
            match &record {
                Record::Version(it) if it.ended_revision == 0 => {
                    keys += u64::from(!it.key.starts_with(RESERVED_PREFIX));
                }
                Record::Session(_) => leases += 1,
                Record::User(_) => users += 1,
                Record::Unversioned(it) => {
                    records += 1;
                    wanted.extend(export::payload_of(it));
                }
                _ => {}
            }
            sink(record)
        };
        let (origin, revision) = if first_format::is_one(&*self.file) {
            (
                Origin::Conclave,
                first_format::read(&*self.file, &mut counting)?,
            )
        } else {
            let mut reader = bolt::Reader::open(&*self.file)?;
            reader.read_bytes = Arc::clone(&self.read_bytes);
            let found = import::read(&reader, &mut counting)?;
            import::payloads(&reader, wanted, payloads)?;
            found
        };
        Ok(Contents {
            origin,
            revision,
            keys,
            leases,
            users,
            records,
        })
    }
}

/// Whether a file starts like a snapshot.
pub(crate) fn is_one(path: &Path) -> bool {
    let begins_so = |file: File| first_format::is_one(&file) || bolt::Reader::open(&file).is_ok();
    path.is_file() && File::open(path).is_ok_and(begins_so)
}

/// A snapshot being written as `NAME.part`, readable only by its owner. It is removed if dropped
/// unfinished, so a file with the final name is always complete.
#[derive(Debug)]
pub struct PartFile {
    /// The file to write to.
    pub file: File,
    /// `None` once the file has its final name.
    part: Option<PathBuf>,
    path: PathBuf,
}

impl PartFile {
    /// Creates the file, or reuses one left by a killed process. Fails if another is writing it.
    /// A symbolic link stays, and its target gets the snapshot.
    pub fn create(path: &Path) -> io::Result<Self> {
        // Following the path here also lets the kernel refuse another user's link in a shared
        // directory.
        let is_file = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            found => found?.is_file(),
        };
        let target = link_target(path)?.filter(|_| is_file);
        let path = &target.ok_or_else(|| invalid("it is not a regular file"))?;
        let part = path.with_added_extension("part");
        let file = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&part)?;
        if let Err(fs::TryLockError::WouldBlock) = file.try_lock() {
            return Err(io::Error::other("another process is writing it"));
        }
        file.set_len(0)?;
        Ok(Self {
            file,
            part: Some(part),
            path: path.to_owned(),
        })
    }

    /// Syncs and verifies the file, then renames it to its final name.
    pub fn finish(mut self) -> io::Result<Snapshot> {
        let part = self.part.as_ref().expect("finish is called only once");
        let snapshot = thread::scope(|scope| {
            let syncing = thread::Builder::new().spawn_scoped(scope, || self.file.sync_all())?;
            let snapshot = Snapshot::open(part);
            let synced = syncing.join();
            synced.unwrap_or_else(|panic| panic::resume_unwind(panic))?;
            snapshot
        })?;
        if !snapshot.is_verified() {
            return Err(invalid("it does not end with its hash"));
        }
        fs::rename(part, &self.path)?;
        self.part = None;
        File::open(self.path.with_file_name("."))?.sync_all()?;
        Ok(snapshot)
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if let Some(part) = &self.part {
            // Ignore this error in favor of the one that aborted the write.
            fs::remove_file(part).ok();
        }
    }
}

fn hex(hash: &[u8]) -> String {
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn invalid(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}
