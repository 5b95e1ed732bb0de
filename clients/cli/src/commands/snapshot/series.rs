//! Snapshots with the time in their names, such as `backup-20261225T031500Z.db` for `backup.db`.

use std::{
    cell::LazyCell,
    fs, io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use conclave_server::snapshot::Snapshot;
use jiff::{Timestamp, civil::DateTime};

/// As in the files of `serve --snapshot-dir`. Names sort by time.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const COMPLETE: &str = ".db";
const UNFINISHED: &str = ".db.part";

/// The files that `snapshot save --keep` writes and deletes. It touches no others.
pub(super) struct Series {
    directory: PathBuf,
    prefix: String,
}

impl Series {
    /// Returns `None` unless `file` is named `NAME.db`.
    pub(super) fn of(file: &Path) -> Option<Self> {
        let name = file.file_name()?.to_str()?.strip_suffix(COMPLETE)?;
        Some(Self {
            directory: file.with_file_name(""),
            prefix: format!("{name}-"),
        })
    }

    /// The path for a new snapshot. Frees the space that killed runs have left in use.
    pub(super) fn next(&self) -> io::Result<PathBuf> {
        for unfinished in self.files(UNFINISHED)? {
            // A run that is still writing holds the lock.
            if fs::File::open(&unfinished).is_ok_and(|file| file.try_lock_shared().is_ok()) {
                fs::remove_file(unfinished)?;
            }
        }
        let (prefix, time) = (&self.prefix, Timestamp::now().strftime(TIME_FORMAT));
        Ok(self.directory.join(format!("{prefix}{time}{COMPLETE}")))
    }

    /// Deletes the oldest of the snapshots up to `saved`. Those that a wrong clock has dated later do
    /// not count. Returns the files that it spared since they have a higher revision: they come from
    /// another cluster, or this one has lost its data.
    pub(super) fn prune(&self, saved: &Path, keep: NonZeroUsize) -> io::Result<Vec<PathBuf>> {
        let newest_first = self.files(COMPLETE)?.into_iter().rev();
        let earlier = newest_first.filter(|it| it.as_path() < saved);
        let saved = LazyCell::new(|| revision(saved));
        let (spared, excess): (Vec<_>, Vec<_>) =
            (earlier.skip(keep.get() - 1)).partition(|it| revision(it) > *saved);
        excess.into_iter().try_for_each(fs::remove_file)?;
        Ok(spared)
    }

    fn files(&self, suffix: &str) -> io::Result<Vec<PathBuf>> {
        matching(&self.directory, |name| {
            let time = name.strip_prefix(&self.prefix);
            let time = time.and_then(|it| it.strip_suffix(suffix));
            time.is_some_and(|it| DateTime::strptime(TIME_FORMAT, it).is_ok())
        })
    }
}

fn revision(path: &Path) -> Option<u64> {
    verified_revision(&Snapshot::open(path).ok()?)
}

/// `None` for a damaged file, which only a restore could read.
pub(super) fn verified_revision(snapshot: &Snapshot) -> Option<u64> {
    snapshot.is_verified().then(|| snapshot.revision().ok())?
}

/// The files named `*.db` in a directory, sorted by name.
pub(super) fn all(directory: &Path) -> io::Result<Vec<PathBuf>> {
    matching(directory, |name| name.ends_with(COMPLETE))
}

fn matching(directory: &Path, is_match: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    // An empty path stands for the current directory.
    for entry in fs::read_dir(directory.join("."))? {
        let name = entry?.file_name();
        let path = directory.join(&name);
        if name.to_str().is_some_and(&is_match) && path.is_file() {
            paths.push(path);
        }
    }
    paths.sort_unstable();
    Ok(paths)
}
