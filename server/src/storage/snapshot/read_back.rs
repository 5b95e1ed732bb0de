//! Storage can accept a snapshot that no restore would get back.
//!
//! MinIO stores `prod/a.db` but does not list it if there is an object `prod`, and a proxy may pass
//! uploads but garble downloads. Nobody would notice before the day of the restore.
//!
//! So a save succeeds only if the file is listed in its folder, and is read back with the hash that
//! was sent. A step that the keys do not permit is skipped with a warning. The file always stays.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{Saved, Snapshot, Store};

/// A snapshot that is durable under its name.
#[derive(Debug)]
#[must_use = "it is no backup until it is checked"]
pub struct Published {
    pub(super) saved: Saved,
    /// `None` for a local file, which was read back before it got its name.
    pub(super) object: Option<(Store, PathBuf)>,
}

impl Published {
    /// Finds and reads the snapshot as a restore would. Also returns a warning if the keys do not
    /// permit all of that.
    pub fn check(self) -> io::Result<(Saved, Option<String>)> {
        let Some((store, path)) = &self.object else {
            return Ok((self.saved, None));
        };
        let found = if_permitted("find", find(store, path))?;
        let read = if_permitted("read", read(store, path, &self.saved.hash))?;
        let denied = match (found, &read) {
            (Some(()), Some(_)) => None,
            (Some(()), None) => Some("read it (s3:GetObject)"),
            (None, Some(_)) => Some("list its folder (s3:ListBucket)"),
            (None, None) => Some("list or read it (s3:ListBucket, s3:GetObject)"),
        };
        let warning = denied.map(|what| {
            format!(
                "the backup is not verified, since these keys may not {what}: run `conclave \
                 snapshot list` with the keys for a restore"
            )
        });
        Ok((read.map_or(self.saved, Saved::of), warning))
    }
}

pub(super) fn if_permitted<T>(step: &str, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
        Err(error) => Err(io::Error::other(format!(
            "the file was uploaded and is kept, but a restore could not {step} it: {error}"
        ))),
    }
}

fn find(store: &Store, path: &Path) -> io::Result<()> {
    let is_it = |name: &str| path.file_name().is_some_and(|it| it == name);
    if store.list(&path.with_file_name(""), &is_it)?.is_empty() {
        Err(io::Error::other(
            "the storage does not list it; turn off any cache in front of the storage",
        ))
    } else {
        Ok(())
    }
}

fn read(store: &Store, path: &Path, hash: &str) -> io::Result<Snapshot> {
    let snapshot = read_intact(store, path)?;
    if snapshot.hash == hash {
        Ok(snapshot)
    } else {
        Err(io::Error::other(
            "another snapshot comes back; a second save has replaced it, or a proxy caches the old one",
        ))
    }
}

pub(super) fn read_intact(store: &Store, path: &Path) -> io::Result<Snapshot> {
    let snapshot = store.snapshot(path, Arc::default())?;
    if snapshot.is_verified() {
        Ok(snapshot)
    } else {
        Err(io::Error::other(
            "it comes back corrupt; check the storage, and any proxy in front of it",
        ))
    }
}
