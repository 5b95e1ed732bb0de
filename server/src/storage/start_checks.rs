//! Startup checks that prevent serving an empty or stale state instead of the real one.

use std::{
    fs, io,
    path::{self, Path, PathBuf},
};

use conclave_core::{ids::NodeId, replica::Fatal};

use super::{CHECKPOINTS, LOG, OF_ETCD, REPLACED, StorageError, failed, is_new, replace_file};
use crate::{
    config::options::{ClusterState, Options},
    storage::{restore, snapshot},
};

/// Rejects a directory with data that the operator intends to serve but startup would ignore.
pub(crate) fn check_kind(data_dir: &Path) -> Result<(), StorageError> {
    let has = |name| data_dir.join(name).is_dir();
    let path = data_dir.to_owned();
    match (has(CHECKPOINTS), has(OF_ETCD), has(restore::UNFINISHED)) {
        (false, true, _) => Err(StorageError::OfEtcd { path }),
        (false, _, true) => Err(StorageError::RestoreUnfinished { path }),
        (true, true, _) => Err(rejected(
            data_dir,
            "it contains both etcd data (member/) and Conclave data; to serve a snapshot, run \
             `conclave snapshot restore` into an empty directory; to keep Conclave's data, move \
             member/ elsewhere",
        )),
        _ => Ok(()),
    }
}

/// Rejects a data directory if its intended data is in one of its [`neighbours`].
pub(crate) fn check_neighbours(options: &Options) -> Result<(), StorageError> {
    let data_dir = options.data_dir();
    let bootstraps = is_new(&data_dir) && options.initial_cluster_state == ClusterState::New;
    // The default directory of `snapshot restore`, and one named after the member.
    let siblings = ["default.conclave", &options.name].map(|it| data_dir.with_file_name(it));
    let siblings = siblings
        .into_iter()
        .filter(|it| bootstraps && it.join(restore::UNSTARTED).exists());
    let mut neighbours = neighbours(options).chain(siblings);
    let problem = neighbours.find_map(|other| {
        let shown = other.display();
        if other.join(restore::UNSTARTED).exists() {
            Some(format!(
                "a snapshot was restored to {shown} instead; use that as --data-dir"
            ))
        } else if !bootstraps {
            None
        } else if other.join(CHECKPOINTS).is_dir() && other.join(LOG).is_dir() {
            Some(format!(
                "it is empty, but {shown} has data; use that as --data-dir"
            ))
        } else if other.join(OF_ETCD).join("snap").is_dir() || snapshot::is_one(&other) {
            Some(format!(
                "it is empty, but {shown} has a snapshot or etcd data; import that with `conclave \
                 snapshot restore`"
            ))
        } else {
            None
        }
    });
    problem.map_or(Ok(()), |it| {
        Err(rejected(&data_dir, format!("{it}, or move it elsewhere")))
    })
}

/// The parent, the children, and the directory that etcd would use with the same flags.
fn neighbours(options: &Options) -> impl Iterator<Item = PathBuf> {
    let data_dir = options.data_dir();
    let absolute = path::absolute(&data_dir).unwrap_or_default();
    let of_etcd = options
        .data_dir
        .is_none()
        .then(|| data_dir.with_extension("etcd"));
    let entries = fs::read_dir(&data_dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name() != restore::UNFINISHED)
        .map(|entry| entry.path())
        .chain(absolute.parent().map(Path::to_owned))
        .chain(of_etcd)
}

/// Records that a cluster knows this member as `node` with a different data directory.
pub(crate) fn mark_replaced(data_dir: &Path, node: NodeId) -> io::Result<()> {
    let reason = format!("{}\n", Fatal::Replaced { node });
    replace_file(&data_dir.join(REPLACED), reason.as_bytes())
}

/// Rejects a directory after [`mark_replaced`].
pub(crate) fn check_not_replaced(data_dir: &Path) -> Result<(), StorageError> {
    let marker = data_dir.join(REPLACED);
    if !marker.exists() {
        return Ok(());
    }
    let reason = fs::read_to_string(&marker).map_err(failed(&marker))?;
    let reason = reason.trim();
    let marker = marker.display();
    let advice = format!("If that cluster is obsolete, stop its members and delete {marker}");
    Err(rejected(data_dir, format!("{reason}. {advice}")))
}

fn rejected(data_dir: &Path, reason: impl Into<String>) -> StorageError {
    failed(data_dir)(io::Error::other(reason.into()))
}
