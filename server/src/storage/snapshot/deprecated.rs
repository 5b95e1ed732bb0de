//! What only programs written for earlier releases use.

use std::{
    io, iter,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use super::{Draft, Saved, Store, retention::judge};

impl Draft {
    /// Publishes and checks the snapshot.
    pub fn finish(self) -> io::Result<Saved> {
        Ok(self.publish()?.check()?.0)
    }
}

/// The snapshots of a series beyond the number to keep.
#[derive(Debug)]
pub struct Excess {
    /// Those that may be deleted.
    pub files: Vec<PathBuf>,
    /// Those that must stay, since each may have data that all newer ones lack.
    pub more_complete: Vec<PathBuf>,
}

impl Excess {
    /// Keeps the snapshot that was just `saved`, and the first of the `others`, which are newest
    /// first.
    pub fn of(saved: &Path, others: impl Iterator<Item = PathBuf>, keep: NonZeroUsize) -> Self {
        let all = Vec::from_iter(iter::once(saved.to_owned()).chain(others));
        let verdicts = judge(&Store::Disk, &all, keep).unwrap_or_default();
        let [files, more_complete] = [false, true].map(|stays| {
            let chosen = verdicts
                .iter()
                .filter(|(_, reason)| reason.is_some() == stays);
            chosen.map(|(path, _)| path.clone()).collect()
        });
        Self {
            files,
            more_complete,
        }
    }
}
