//! Reports what the data directory of a stopped server holds, and whether a server would start from
//! it. This never changes the directory.
//!
//! The verdict comes from the same code as a start, up to the point where a start begins to write.
//! Opening a checkpoint's database may write as well, so each checkpoint is verified in a copy.

use std::{
    env,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use conclave_core::{
    checkpoint::{
        self, CheckpointStore as _, FjallCheckpoints, FrozenState, ReadError, RestoreError,
    },
    disk::FileDisk,
    ids::Index,
    log::Log,
};

pub use conclave_core::log;

use crate::{
    members,
    storage::{CHECKPOINTS, LOG, StorageError, check_kind, random},
};

/// The contents of a data directory.
#[derive(Debug)]
pub struct Inspection {
    /// The contents of the log, if it is undamaged.
    pub log: Option<log::Inspection>,
    /// Oldest first.
    pub checkpoints: Vec<Checkpoint>,
    /// What a start would load, or why it would fail. Whether the server's flags fit the directory
    /// is not checked.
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
    /// How many versions of keys it holds.
    pub versions: usize,
    /// How many sessions it holds.
    pub sessions: usize,
}

/// What a start would load.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// The checkpoint; `None` if the log alone is enough.
    pub checkpoint: Option<Index>,
    /// How many entries of the log follow the checkpoint.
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

/// Inspects a data directory, and locks it meanwhile so that no server can start. Checkpoints are
/// copied, one at a time, to the system's directory for temporary files (`TMPDIR`).
///
/// Fails if the directory cannot be read, or is in use ([`StorageError::InUse`]).
pub fn inspect(data_dir: &Path) -> Result<Inspection, StorageError> {
    let failed = |source| StorageError::Io {
        path: data_dir.to_owned(),
        source,
    };
    // Keeps the directory locked until the end of this function.
    let disk = match data_dir.join(LOG) {
        log if log.is_dir() => Some(reading(data_dir, &log)?),
        _ => None,
    };
    let directory = data_dir.join(CHECKPOINTS);
    let is_begun = directory.is_dir();
    let at = if is_begun {
        let store = FjallCheckpoints::open(directory.clone()).map_err(failed)?;
        store.list().map_err(failed)?
    } else {
        fs::read_dir(data_dir).map_err(failed)?;
        Vec::new()
    };
    let log = match &disk {
        Some(disk) => Log::inspect(disk),
        None => Ok(None),
    };

    let mut checkpoints = Vec::new();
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
                Ok(state) => Ok(Start::from(state.map(|state| state.applied()), &log)),
                Err(RestoreError::NoCheckpoint { .. } | RestoreError::Gap { .. })
                    if log
                        .recovered
                        .membership
                        .has_other_voters(log.recovered.identity.node) =>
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
        Ok(None) if is_begun => (None, Err(StorageError::LogGone { path: path() })),
        Ok(None) => (None, check_kind(data_dir).map(|()| Start::new())),
        Err(source) => {
            let path = path();
            (None, Err(StorageError::Log { path, source }))
        }
    };
    let start = members::load(data_dir).and(start);
    // Also verifies the checkpoints that a start would not have tried.
    newest_first.for_each(drop);
    checkpoints.reverse();
    Ok(Inspection {
        log,
        checkpoints,
        start,
    })
}

impl Start {
    /// The start in an empty directory.
    fn new() -> Self {
        Self {
            checkpoint: None,
            entries: 0,
            needs_leader: false,
        }
    }

    /// The start with a log whose preceding entries are in no valid checkpoint.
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

fn reading(data_dir: &Path, log: &Path) -> Result<FileDisk, StorageError> {
    FileDisk::open_to_read(log).map_err(|source| {
        let path = data_dir.to_owned();
        match source.kind() {
            io::ErrorKind::ResourceBusy => StorageError::InUse { path },
            _ => StorageError::Io { path, source },
        }
    })
}

fn verify(directory: &Path, at: Index) -> Result<FrozenState, ReadError> {
    let scratch = Scratch::new()?;
    copy(&directory.join(name(at)), &scratch.0.join(name(at)))?;
    checkpoint::read(&FjallCheckpoints::open(scratch.0.clone())?, at)
}

/// A directory that is removed when this is dropped.
#[derive(Debug)]
struct Scratch(PathBuf);

impl Scratch {
    fn new() -> io::Result<Self> {
        let path = env::temp_dir().join(format!("conclave-check-{:x}", random()));
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, a temporary directory is left over, which does no harm.
        fs::remove_dir_all(&self.0).ok();
    }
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

/// The size of the files on disk, without holes.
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
