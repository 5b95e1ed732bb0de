//! What `snapshot status` and `snapshot restore` read: a file, an object, standard input or a pipe.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _},
    os::{fd::AsFd as _, unix::fs::FileTypeExt as _},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use conclave_server::storage::snapshot::{Snapshot, Store};

use crate::common::progress::Progress;

pub(super) enum Input<'a> {
    File(File),
    Object(Store, &'a Path),
}

impl<'a> Input<'a> {
    pub(super) fn open(path: &'a Path, scratch: &Path) -> io::Result<Self> {
        match Store::of(path)? {
            Store::Disk => open_file(path, scratch).map(Self::File),
            store => Ok(Self::Object(store, path)),
        }
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        match self {
            Self::File(file) => Ok(file.metadata()?.len()),
            Self::Object(store, path) => store.size(path),
        }
    }

    /// Reads it once to compute its hash.
    pub(super) fn snapshot(self, read_bytes: Arc<AtomicU64>) -> io::Result<Snapshot> {
        match self {
            Self::File(file) => Snapshot::of_file(file, read_bytes),
            Self::Object(store, path) => store.snapshot(path, read_bytes),
        }
    }
}

/// Opens a snapshot as a regular file. A stream is copied to an unnamed one in `scratch`, since a
/// snapshot is not read in order.
fn open_file(path: &Path, scratch: &Path) -> io::Result<File> {
    let is_readable = |kind: fs::FileType| kind.is_file() || kind.is_fifo();
    let file = if path == "-" {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else if is_readable(fs::metadata(path)?.file_type()) {
        File::open(path)?
    } else {
        return Err(io::Error::other("it is not a regular file or a pipe"));
    };
    if file.is_terminal() {
        return Err(io::Error::other(
            "it is a terminal; redirect it, or name a file",
        ));
    }
    if file.metadata()?.is_file() {
        return Ok(file);
    }
    let received = Arc::new(AtomicU64::new(0));
    let shown = Arc::clone(&received);
    let _progress =
        Progress::show(move || format!("received {} MiB", shown.load(Ordering::Relaxed) >> 20));
    Snapshot::spool(file, scratch, &received)
}
