//! Restores a file while its hash is still being computed.
//!
//! SHA-256 takes about as long as all the rest of a restore, and only the last step needs it: the new
//! cluster's ID depends on the hash, and nothing is committed unless the hash matches. So another thread
//! computes it. If it turns out to be wrong, all that was created is removed again, and the caller
//! decides as if nothing had been tried.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, atomic::AtomicU64},
    thread,
};

use super::{Numbering, RestoreError, UNFINISHED, restore_hashed_by};
use crate::{
    config::options::{Options, Topology},
    storage::{
        PAYLOADS,
        snapshot::{Contents, Snapshot},
    },
};

type Restored = Result<(Topology, Contents), RestoreError>;

/// Opens a file like [`Snapshot::of_file`], and meanwhile restores it like
/// [`from_snapshot`](super::from_snapshot). There is an outcome only if the snapshot is
/// [verified](Snapshot::is_verified); otherwise nothing has changed.
///
/// `read_bytes` follows the restore, which a slow disk delays, rather than the hash.
pub fn from_file_while_hashing(
    file: File,
    read_bytes: Arc<AtomicU64>,
    options: &Options,
    numbering: Numbering,
) -> io::Result<(Snapshot, Option<Restored>)> {
    let snapshot = Snapshot::unhashed(Box::new(file), Arc::clone(&read_bytes))?;
    if !snapshot.has_hash() {
        let hash = snapshot.compute_hash(&read_bytes)?;
        return Ok((snapshot.with_hash(hash), None));
    }
    let missing = missing_directories(&options.data_dir());
    let hash = LazyLock::new(|| snapshot.compute_hash(&AtomicU64::new(0)));
    let verified_hash = || match &*hash {
        Ok(hash) if hash.is_intact == Some(true) => Ok(hash.hex.clone()),
        _ => Err(io::Error::other("its hash is wrong")),
    };
    let restored = thread::scope(|scope| {
        scope.spawn(|| LazyLock::force(&hash));
        restore_hashed_by(&snapshot, options, numbering, verified_hash)
    });
    let restored = verified_hash().is_ok().then_some(restored);
    if restored.is_none() {
        // Remove the directories that the restore has created. A failed restore leaves them empty, so
        // one that is not belongs to somebody else by now.
        missing.iter().for_each(|it| drop(fs::remove_dir(it)));
    }
    let computed = match &*hash {
        Ok(hash) => hash.clone(),
        Err(error) => return Err(io::Error::new(error.kind(), error.to_string())),
    };
    drop(hash);
    Ok((snapshot.with_hash(computed), restored))
}

/// The directories that a restore would create, each before its parent.
fn missing_directories(data_dir: &Path) -> Vec<PathBuf> {
    let inner = [UNFINISHED, PAYLOADS].map(|name| data_dir.join(name));
    let all = inner
        .into_iter()
        .chain(data_dir.ancestors().map(Path::to_owned));
    all.filter(|path| !path.exists()).collect()
}
