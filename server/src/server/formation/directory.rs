//! Notices that the data directory of a waiting server is no longer what it has read.
//!
//! After a power cut, two servers start before their volumes are mounted, and wait for the third.
//! Then the volumes appear. If the servers still took themselves for empty, they would found a
//! cluster, and overwrite the real data. An operator who copies the data back under a waiting server
//! has the same effect.
//!
//! So a server checks its directory in each round, and before each response, request and write. It
//! starts again from data that has appeared all at once, but not from files that may still be arriving:
//! it would take the end of half a log for a write that a crash has interrupted.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path, time::SystemTime};

use conclave_core::disk::OpenDirectory;

use crate::storage::{CHECKPOINTS, LOG, StorageError, failed, members};

/// A data directory as it was when the server read it.
#[derive(Debug)]
pub(super) struct DataDirectory {
    opened: OpenDirectory,
    opened_at: SystemTime,
    device: u64,
    contents: Contents,
}

impl DataDirectory {
    /// `opened` must be from before the server read anything, and it must have finished changing it.
    pub(super) fn new(opened: OpenDirectory) -> Result<Self, StorageError> {
        let path = opened.path();
        Ok(Self {
            opened_at: SystemTime::now(),
            device: fs::metadata(path).map_err(failed(path))?.dev(),
            contents: Contents::of(path).map_err(failed(path))?,
            opened,
        })
    }

    /// Whether another directory has taken its place, from which the server can begin anew. Fails
    /// if it cannot.
    ///
    /// A server that has had data, from its start or because it `has_run` as a member, needs data
    /// there. If its volume was merely unmounted, it would otherwise help to found an empty cluster.
    pub(super) fn has_successor(&self, has_run: bool) -> Result<bool, StorageError> {
        let path = self.opened.path();
        let Err(replaced) = self.unreplaced() else {
            return Ok(false);
        };
        // A directory that was made while the server ran is a copy. Not all file systems tell.
        let is_whole = |it: fs::Metadata| match it.created() {
            Ok(created_at) => created_at < self.opened_at,
            Err(_) => it.dev() != self.device,
        };
        let is_empty = Contents::of(path).map_err(failed(path))?.is_empty();
        if is_empty && (has_run || !self.contents.is_empty()) {
            Err(replaced)
        } else if !is_empty && !fs::metadata(path).is_ok_and(is_whole) {
            Err(changed(path))
        } else {
            Ok(true)
        }
    }

    /// The path, unless the directory was replaced.
    pub(super) fn unreplaced(&self) -> Result<&Path, StorageError> {
        self.opened
            .checked_path()
            .map_err(failed(self.opened.path()))
    }

    /// The path, unless the directory was replaced or its contents have changed.
    pub(super) fn check(&self) -> Result<&Path, StorageError> {
        let path = self.unreplaced()?;
        if Contents::of(path).map_err(failed(path))? == self.contents {
            Ok(path)
        } else {
            Err(changed(path))
        }
    }
}

fn changed(data_dir: &Path) -> StorageError {
    failed(data_dir)(io::Error::other(
        "its files have changed under this server; start it again once they are complete",
    ))
}

/// The parts of a member's data that a waiting server never writes itself.
#[derive(Debug, Default, PartialEq)]
struct Contents {
    members: Option<Vec<u8>>,
    has_log: bool,
    has_checkpoints: bool,
}

impl Contents {
    fn of(data_dir: &Path) -> io::Result<Self> {
        let members = data_dir.join(members::FILE);
        Ok(Self {
            members: members
                .try_exists()?
                .then(|| fs::read(members))
                .transpose()?,
            has_log: data_dir.join(LOG).try_exists()?,
            has_checkpoints: data_dir.join(CHECKPOINTS).try_exists()?,
        })
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
