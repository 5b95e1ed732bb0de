//! Snapshots with the time in their names, such as `backup-20261225T031500Z.db` for `backup.db`.

use std::{
    fs, io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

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

    /// Deletes the oldest snapshots, but never `saved`, which is not the last if the clock went back.
    pub(super) fn prune(&self, saved: &Path, keep: NonZeroUsize) -> io::Result<()> {
        let newest_first = self.files(COMPLETE)?.into_iter().rev();
        let others = newest_first.filter(|it| it != saved);
        others.skip(keep.get() - 1).try_for_each(fs::remove_file)
    }

    fn files(&self, suffix: &str) -> io::Result<Vec<PathBuf>> {
        matching(&self.directory, |name| {
            let time = name.strip_prefix(&self.prefix);
            let time = time.and_then(|it| it.strip_suffix(suffix));
            time.is_some_and(|it| DateTime::strptime(TIME_FORMAT, it).is_ok())
        })
    }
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
