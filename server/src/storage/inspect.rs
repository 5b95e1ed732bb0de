//! Inspects a stopped server's data directory without changing it: reports its contents and whether
//! a server would start from it.
//!
//! It runs the startup code up to the first write. Opening a checkpoint's database may also write,
//! so each checkpoint is verified in a copy.

use std::{
    fs::{self, Permissions},
    io::{self, Write},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    sync::atomic::AtomicU64,
};

use conclave_core::{
    checkpoint::{
        self, CheckpointStore as _, FjallCheckpoints, FrozenState, ReadError, RestoreError,
    },
    disk::FileDisk,
    ids::Index,
    log::Log,
    state::State,
};

pub use conclave_core::log;
use tempfile::TempDir;

use crate::config::options::Options;
pub use crate::storage::payloads::BodyCheck;
use crate::storage::{
    self, CHECKPOINTS, StorageError, members, payloads, restore,
    snapshot::{Export, Saver},
};

/// The contents of a data directory.
#[derive(Debug)]
pub struct Inspection {
    /// The contents of the log, if it is intact.
    pub log: Option<log::Inspection>,
    /// Oldest first.
    pub checkpoints: Vec<Checkpoint>,
    /// What startup would load, or why it would fail. The server's flags are not checked.
    pub start: Result<Start, StorageError>,
}

/// A checkpoint in the directory.
#[derive(Debug)]
pub struct Checkpoint {
    /// The index of the newest entry that it includes, according to its name.
    pub at: Index,
    /// Bytes on disk.
    pub bytes: u64,
    /// Its contents, or why it is invalid.
    pub content: Result<Content, String>,
}

/// The contents of a valid checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct Content {
    /// The cluster that it belongs to.
    pub cluster: u64,
    /// The term of its newest entry.
    pub term: u64,
    /// The hash of the history up to its newest entry, equal on all members.
    pub digest: u64,
    /// The number of key versions.
    pub versions: usize,
    /// The number of sessions.
    pub sessions: usize,
}

/// What startup would load.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// The checkpoint; `None` if the log alone is enough.
    pub checkpoint: Option<Index>,
    /// The number of log entries after the checkpoint.
    pub entries: u64,
    /// Whether the state before these entries must come from another member.
    pub needs_leader: bool,
}

impl Inspection {
    /// Whether a server can start from the directory alone, and every checkpoint is valid.
    pub fn is_whole(&self) -> bool {
        let needs_leader = |start: &Start| start.needs_leader;
        !self.start.as_ref().map_or(true, needs_leader)
            && self.checkpoints.iter().all(|one| one.content.is_ok())
    }
}

/// Inspects a data directory while holding its lock, so that no server can start. Copies one
/// checkpoint at a time to `TMPDIR`. Also reads the body of every job, and adds their sizes to
/// `read_bytes`. That check is `None` if the directory has no state that says which jobs there are.
///
/// Fails if the directory cannot be read or is in use ([`StorageError::InUse`]).
pub fn inspect(
    data_dir: &Path,
    read_bytes: &AtomicU64,
) -> Result<(Inspection, Option<BodyCheck>), StorageError> {
    let disk = storage::disk_to_read(data_dir)?;
    let (inspection, checkpoint) = inspect_locked(data_dir, disk.as_ref())?;
    let has_state = inspection.start.as_ref().is_ok_and(|it| !it.needs_leader);
    let Some(log) = inspection.log.as_ref().filter(|_| has_state) else {
        return Ok((inspection, None));
    };
    let log = &log.recovered;
    let store = payloads::open_to_read(data_dir)?;
    let state = checkpoint.map_or_else(|| State::new(log.identity.cluster), State::restore);
    let committed = log
        .entries
        .partition_point(|it| it.index <= log.hard_state.commit);
    let state = restore::replay(data_dir, state, &log.entries[..committed], &store).ok();
    let check = state.map(|state| payloads::check(&state, &store, read_bytes));
    Ok((
        inspection,
        check.transpose().map_err(storage::failed(data_dir))?,
    ))
}

/// Also returns the checkpoint that startup would load. `disk` is the log's, and holds the lock.
fn inspect_locked(
    data_dir: &Path,
    disk: Option<&FileDisk>,
) -> Result<(Inspection, Option<FrozenState>), StorageError> {
    let failed = &storage::failed(data_dir);
    let directory = data_dir.join(CHECKPOINTS);
    let is_begun = directory.is_dir();
    let at = if is_begun {
        let store = FjallCheckpoints::open(directory.clone()).map_err(failed)?;
        store.list().map_err(failed)?
    } else {
        fs::read_dir(data_dir).map_err(failed)?;
        Vec::new()
    };
    let log = disk.map_or(Ok(None), Log::inspect);

    let mut checkpoints = Vec::new();
    let mut loaded = None;
    let mut newest_first = at.into_iter().rev().map(|at| {
        let read = verify(&directory, at);
        checkpoints.push(Checkpoint {
            at,
            bytes: bytes_below(&directory.join(name(at))).unwrap_or_default(),
            content: read.as_ref().map(Content::of).map_err(ToString::to_string),
        });
        (at, read)
    });
    let path = || data_dir.to_owned();
    let (log, start) = match log {
        Ok(Some(log)) => {
            let chosen = checkpoint::choose(&mut newest_first, &log.recovered);
            let start = match chosen {
                Ok(state) => {
                    loaded = state;
                    Ok(Start::from(loaded.as_ref().map(FrozenState::applied), &log))
                }
                Err(RestoreError::NoCheckpoint { .. } | RestoreError::Gap { .. })
                    if has_other_voters(&log.recovered) =>
                {
                    Ok(Start::without_state(&log))
                }
                Err(source) => Err(StorageError::Checkpoint {
                    path: path(),
                    source,
                }),
            };
            (Some(log), start)
        }
        Ok(None) if is_begun || payloads::exist(data_dir) => {
            (None, Err(StorageError::LogGone { path: path() }))
        }
        Ok(None) => (None, Ok(Start::new())),
        Err(source) => {
            let path = path();
            (None, Err(StorageError::Log { path, source }))
        }
    };
    let start = storage::check_kind(data_dir)
        .and_then(|()| storage::check_not_replaced(data_dir))
        .and_then(|()| members::load(data_dir))
        .and(start);
    // Also verify the checkpoints that startup would not have tried.
    newest_first.for_each(drop);
    checkpoints.reverse();
    let inspection = Inspection {
        log,
        checkpoints,
        start,
    };
    Ok((inspection, loaded))
}

fn has_other_voters(log: &log::Recovered) -> bool {
    log.membership.has_other_voters(log.identity.node)
}

/// Writes a snapshot of a stopped member, marked as possibly stale. It includes the whole log,
/// committed or not. Like [`inspect`], this leaves the directory unchanged and needs space for a
/// checkpoint in `TMPDIR`. It writes nothing if `approve` fails.
pub fn write_snapshot(
    data_dir: &Path,
    approve: impl FnOnce(Saver) -> io::Result<()>,
    to: &mut dyn Write,
) -> Result<(), restore::RestoreError> {
    let path = data_dir.to_owned();
    let directory = data_dir.join(CHECKPOINTS);
    let _lock = storage::lock_if_exists(data_dir)?;
    let Some(log) = storage::read_log(data_dir, Log::inspect)?.filter(|_| directory.is_dir())
    else {
        return Err(restore::RestoreError::NoState { path });
    };
    // Check first that a scratch directory can be made, or every checkpoint would seem corrupt.
    let no_scratch = |error| io::Error::other(format!("cannot use TMPDIR for a copy: {error}"));
    scratch()
        .map_err(no_scratch)
        .map_err(storage::failed(data_dir))?;
    let list = storage::open_checkpoints(data_dir)?.list();
    let list = list.map_err(storage::failed(data_dir))?.into_iter().rev();
    let chosen = checkpoint::choose(&mut list.map(|at| (at, verify(&directory, at))), &log);
    let chosen = chosen.map_err(|source| StorageError::Checkpoint { path, source })?;
    let state = chosen.map_or_else(|| State::new(log.identity.cluster), State::restore);
    let store = payloads::open_to_read(data_dir)?;
    let mut state = restore::replay(data_dir, state, &log.entries, &store)?;
    // Without `members.json`, the snapshot lists only a default member.
    let recorded = members::load(data_dir).ok().flatten();
    let mut topology = recorded.map_or_else(|| Options::default().founders(), Ok)?;
    topology.cluster = log.identity.cluster;
    let export = || {
        approve(Saver {
            cluster: topology.cluster,
            founding_id: state.system().founding_id(),
            revision: state.keyspace().revision(),
        })?;
        let export = Export::prepare(restore::parts(&mut state), &topology, true)?;
        let hash = export.write(0, |some| Ok(store.read(some)), |pages| to.write_all(&pages))?;
        to.write_all(&hash)
    };
    let not_written = |error| io::Error::other(format!("cannot write its snapshot: {error}"));
    Ok(export()
        .map_err(not_written)
        .map_err(storage::failed(data_dir))?)
}

impl Start {
    /// Startup from an empty directory.
    fn new() -> Self {
        Self {
            checkpoint: None,
            entries: 0,
            needs_leader: false,
        }
    }

    /// Startup with a log whose preceding entries are in no valid checkpoint.
    fn without_state(log: &log::Inspection) -> Self {
        Self {
            checkpoint: None,
            entries: log.recovered.entries.len() as u64,
            needs_leader: true,
        }
    }

    fn from(checkpoint: Option<Index>, log: &log::Inspection) -> Self {
        let recovered = &log.recovered;
        let next = recovered.first + recovered.entries.len() as u64;
        Self {
            checkpoint,
            entries: next - 1 - checkpoint.unwrap_or(0),
            needs_leader: false,
        }
    }
}

impl Content {
    fn of(state: &FrozenState) -> Self {
        Self {
            cluster: state.cluster(),
            term: state.term(),
            digest: state.digest(),
            versions: state.versions(),
            sessions: state.sessions(),
        }
    }
}

fn verify(directory: &Path, at: Index) -> Result<FrozenState, ReadError> {
    let scratch = scratch()?;
    copy(&directory.join(name(at)), &scratch.path().join(name(at)))?;
    checkpoint::read(&FjallCheckpoints::open(scratch.path().to_owned())?, at)
}

/// A temporary directory that only this user can read.
fn scratch() -> io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.permissions(Permissions::from_mode(0o700));
    builder.prefix("conclave-check-").tempdir()
}

fn name(at: Index) -> String {
    format!("{at:020}")
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

/// Disk usage, excluding holes.
fn bytes_below(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.blocks() * 512);
    }
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        bytes += bytes_below(&entry?.path())?;
    }
    Ok(bytes)
}
