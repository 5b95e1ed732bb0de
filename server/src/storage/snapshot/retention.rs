//! Decides which old snapshots may be deleted. One stays if it may have data that the newer ones lack.

use std::{
    io::{self, ErrorKind},
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use conclave_core::ids::Revision;

use super::{
    Store,
    header::{self, Header},
};

const IS_FOREIGN: &str = "it is the backup of another cluster";
const IS_MORE_COMPLETE: &str = "it lacks fewer job bodies than the newer ones";
/// A static bootstrap gives a cluster that starts empty again its old ID.
const IS_AHEAD: &str = "its revision is higher, so it may be the backup of another cluster, or of \
                        data that this one has lost";
const IS_LAST: &str = "it is the last backup of another cluster, or of a release before 0.1.5";
const IS_UNREADABLE: &str = "it cannot be read, so it may be the last backup of another cluster";

/// A file beyond the number to keep, with the reason to spare it, if any.
pub(super) type Verdict = (PathBuf, Option<&'static str>);

struct Backup<'a> {
    path: &'a Path,
    header: Header,
    revision: Revision,
}

/// Judges all but the first `keep` files, which are newest first. Fails if the first is unreadable.
pub(super) fn judge(
    store: &Store,
    files: &[PathBuf],
    keep: NonZeroUsize,
) -> io::Result<Vec<Verdict>> {
    let Some(([newest, others @ ..], excess @ [_, ..])) = files.split_at_checked(keep.get()) else {
        return Ok(Vec::new());
    };
    let mut kept = vec![Backup::read(store, newest)?];
    kept.extend(others.iter().flat_map(|path| Backup::read(store, path)));
    let mut verdicts = Vec::new();
    for path in excess {
        let reason = match Backup::read(store, path) {
            Ok(backup) => backup
                .reason_to_stay(store, &kept)
                .inspect(|_| kept.push(backup)),
            Err(error) => (!is_damage(&error)).then_some(IS_UNREADABLE),
        };
        verdicts.push((path.clone(), reason));
    }
    Ok(verdicts)
}

/// Whether the file is at fault, rather than the access to it.
pub(super) fn is_damage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof
    )
}

impl<'a> Backup<'a> {
    fn read(store: &Store, path: &'a Path) -> io::Result<Self> {
        let file = store.open(path)?;
        Ok(Self {
            path,
            header: Header::of(&*file)?,
            revision: header::revision(&*file)?,
        })
    }

    fn reason_to_stay(&self, store: &Store, newer: &[Self]) -> Option<&'static str> {
        let is_related = |it: &Self| it.header.cluster == self.header.cluster;
        let replaces = |it: &Self| is_related(it) && store.is_intact(it.path);
        // A failed read may have hidden that from the series.
        if self.header.is_foreign_to(newer[0].header.founding_id) {
            Some(IS_FOREIGN)
        } else if newer
            .iter()
            .all(|it| self.header.lost_bodies < it.header.lost_bodies)
        {
            Some(IS_MORE_COMPLETE)
        } else if self.revision > newer[0].revision {
            Some(IS_AHEAD)
        } else if !is_related(&newer[0]) && !newer.iter().any(replaces) {
            Some(IS_LAST)
        } else {
            None
        }
    }
}
