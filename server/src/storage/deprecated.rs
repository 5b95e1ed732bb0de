//! Ways to save and restore that only programs written for earlier releases use. `restore` and
//! `inspect` re-export them.

use std::path::Path;

use super::{
    inspect::write_snapshot,
    restore::{Numbering, RestoreError, Revisions, from_snapshot_numbered},
    snapshot::{Contents, PartFile, Snapshot},
};
use crate::config::options::{Options, Topology};

/// Restores a snapshot into one member's empty data directory. Uses only the name, the directory
/// and the `initial_` options. Members that restore the same file with the same member list and
/// token form one cluster.
pub fn from_snapshot(
    snapshot: &Snapshot,
    options: &Options,
) -> Result<(Topology, Contents), RestoreError> {
    from_snapshot_with(snapshot, options, Revisions::default())
}

/// Like [`from_snapshot`], with a choice of revisions.
pub fn from_snapshot_with(
    snapshot: &Snapshot,
    options: &Options,
    revisions: Revisions,
) -> Result<(Topology, Contents), RestoreError> {
    let numbering = Numbering {
        revisions,
        ..Numbering::default()
    };
    from_snapshot_numbered(snapshot, options, numbering)
}

/// Writes a snapshot of a stopped member, marked as possibly stale. It includes the whole log,
/// committed or not. Like [`inspect`](super::inspect::inspect), this leaves the directory unchanged
/// and needs space for a checkpoint in `TMPDIR`.
pub fn save_snapshot(data_dir: &Path, to: &mut PartFile) -> Result<(), RestoreError> {
    write_snapshot(data_dir, &mut to.file)
}
