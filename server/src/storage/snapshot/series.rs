//! Snapshots with the time in their names, such as `backup-20261225T031500Z.db`.

use std::{
    fs::{self, File, TryLockError},
    io, iter,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use jiff::{Timestamp, civil::DateTime, tz::Offset};

use super::{
    Store,
    header::Header,
    read_back::{if_permitted, read_intact},
    retention::{Verdict, is_damage, judge},
};

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
pub(super) const COMPLETE: &str = ".db";
/// Follows [`COMPLETE`] while a file is being written.
pub(super) const UNFINISHED: &str = ".part";

/// The files of one name in a directory. It touches no others, so several series can share it.
#[derive(Debug)]
pub struct Series {
    directory: PathBuf,
    name: String,
    /// It deletes no file that has another.
    founding_id: u64,
}

impl Series {
    /// As the number to keep, it turns pruning off, so that the keys need not list or delete.
    pub const KEEP_ALL: NonZeroUsize = NonZeroUsize::MAX;

    /// `directory` may be an `s3://` URL. An empty one is the current directory.
    pub fn new(directory: PathBuf, name: &str) -> Self {
        let name = name.to_owned();
        Self {
            directory,
            name,
            founding_id: 0,
        }
    }

    /// The same series for the cluster with this founding ID.
    #[must_use]
    pub fn of_founding(self, founding_id: u64) -> Self {
        Self {
            founding_id,
            ..self
        }
    }

    /// Whether a file with this name is a complete snapshot, of any series or of none.
    pub(crate) fn is_snapshot(file: &str) -> bool {
        file.ends_with(COMPLETE)
    }

    /// Whether a file with this name is one of its complete snapshots.
    pub(crate) fn has(&self, file: &str) -> bool {
        parse(file).is_some_and(|(name, _)| name == self.name)
    }

    /// The path for a new snapshot. Tries to free the disk space that killed runs have left in use.
    pub fn next(&self, now: Timestamp) -> io::Result<PathBuf> {
        // A run that is still writing holds the lock.
        let is_left = |file: File| !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        if !Store::is_url(&self.directory) {
            for (_, unfinished) in self.files(&Store::Disk, UNFINISHED).unwrap_or_default() {
                if File::open(&unfinished).is_ok_and(is_left) {
                    fs::remove_file(unfinished).ok();
                }
            }
        }
        let name = &self.name;
        let time = now.strftime(TIME_FORMAT);
        Ok(self.directory.join(format!("{name}-{time}{COMPLETE}")))
    }

    /// Like [`Self::next`], but first prunes, or a lower `keep` could not free a full disk. That
    /// leaves the newest intact snapshot, and at least `keep` files.
    pub fn make_room(&self, now: Timestamp, keep: NonZeroUsize) -> io::Result<PathBuf> {
        let store = Store::of(&self.directory)?;
        let next = self.next(now)?;
        // A failure must not prevent the save. The pruning after it reports the cause.
        if keep != Self::KEEP_ALL
            && let Ok(saved) = self.own_files(&store, self.founding_id)
        {
            let earlier = saved.map(|(_, file)| file).filter(|it| *it <= next);
            prune_behind_intact(&store, &Vec::from_iter(earlier), keep).ok();
        }
        Ok(next)
    }

    /// Deletes all but the newest `keep` snapshots up to `saved`, which must be intact. Those that a
    /// wrong clock has dated later do not count. Returns the files that it spared, with the reasons.
    pub fn prune(
        &self,
        saved: &Path,
        keep: NonZeroUsize,
    ) -> io::Result<Vec<(PathBuf, &'static str)>> {
        if keep == Self::KEEP_ALL {
            return Ok(Vec::new());
        }
        let store = Store::of(&self.directory)?;
        // The caller may have learned the ID only from this file, or the cluster got it during the save.
        let founding_id = Header::of(&*store.open(saved)?)?.founding_id;
        let all = self.own_files(&store, founding_id)?.map(|(_, file)| file);
        let files = iter::once(saved.to_owned()).chain(all.filter(|it| it.as_path() < saved));
        carry_out(&store, judge(&store, &Vec::from_iter(files), keep)?)
    }

    /// The complete snapshots, newest first.
    pub fn saved(&self) -> io::Result<Vec<(Timestamp, PathBuf)>> {
        self.files(&Store::of(&self.directory)?, "")
    }

    /// The time of the newest snapshot. Fails if that is an object which a restore could not read,
    /// since one that failed its check is kept. As for a save, keys that may not read are excused.
    pub(crate) fn last_success(&self) -> io::Result<Option<Timestamp>> {
        let store = Store::of(&self.directory)?;
        let Some((time, path)) = self.own_files(&store, self.founding_id)?.next() else {
            return Ok(None);
        };
        if let Store::Bucket(_) = store {
            if_permitted("read", read_intact(&store, &path))?;
        }
        Ok(Some(time))
    }

    /// The complete snapshots, newest first, except those that are seen to be of another founding.
    fn own_files<'a>(
        &self,
        store: &'a Store,
        founding_id: u64,
    ) -> io::Result<impl Iterator<Item = (Timestamp, PathBuf)> + use<'a>> {
        let is_own = move |(_, path): &(Timestamp, PathBuf)| {
            let header = store.open(path).and_then(|it| Header::of(&*it));
            !header.is_ok_and(|it| it.is_foreign_to(founding_id))
        };
        Ok(self.files(store, "")?.into_iter().filter(is_own))
    }

    fn files(&self, store: &Store, suffix: &str) -> io::Result<Vec<(Timestamp, PathBuf)>> {
        let dated = |file: &str| {
            let (name, time) = parse(file.strip_suffix(suffix)?)?;
            (name == self.name).then(|| (time, self.directory.join(file)))
        };
        let entries = store.list(&self.directory, &|file| dated(file).is_some())?;
        Ok(entries
            .iter()
            .rev()
            .filter_map(|it| dated(&it.name))
            .collect())
    }
}

/// Splits a file name into the name of its series and its time.
pub(super) fn parse(file: &str) -> Option<(&str, Timestamp)> {
    let (name, time) = file.strip_suffix(COMPLETE)?.rsplit_once('-')?;
    let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
    Some((name, Offset::UTC.to_timestamp(time).ok()?))
}

/// Checking a hash reads the whole file, so it does that only if there is something to delete.
fn prune_behind_intact(store: &Store, files: &[PathBuf], keep: NonZeroUsize) -> io::Result<()> {
    for (index, newest) in files.iter().enumerate() {
        let verdicts = match judge(store, &files[index..], keep) {
            Err(error) if is_damage(&error) => continue,
            judged => judged?,
        };
        if verdicts.iter().all(|(_, reason)| reason.is_some()) || store.is_intact(newest) {
            return carry_out(store, verdicts).map(drop);
        }
    }
    Ok(())
}

fn carry_out(store: &Store, verdicts: Vec<Verdict>) -> io::Result<Vec<(PathBuf, &'static str)>> {
    let mut spared = Vec::new();
    for (path, reason) in verdicts {
        match reason {
            Some(reason) => spared.push((path, reason)),
            None => store.remove(&path)?,
        }
    }
    Ok(spared)
}
