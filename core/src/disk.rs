//! The file system interface: one flat directory of files.
//!
//! [`FileDisk`] is the production implementation. [`SimDisk`] tracks unsynced data, so that a
//! simulated crash can lose any part of it.

mod blocks;
mod bounce;
mod direct;
mod directory;
mod file;
mod reservation;
mod sim;
mod volume;

use std::{io, ops::Range, panic::RefUnwindSafe, sync::Arc};

use rustix::io::Errno;

pub use directory::OpenDirectory;
pub use file::FileDisk;
pub use sim::SimDisk;
pub use volume::Volume;

/// Reads a range of a named file, from any thread, while its [`Disk`] is in use. The range must have
/// been synced. If the file is too short, fewer bytes are returned.
pub type RangeReader = Box<dyn Fn(&str, Range<u64>) -> io::Result<Vec<u8>> + Send>;

/// A [`RangeReader`] that several threads can use at once.
pub type SharedReader =
    Arc<dyn Fn(&str, Range<u64>) -> io::Result<Vec<u8>> + Send + Sync + RefUnwindSafe>;

/// Whether a read failed for lack of memory or file descriptors, which says nothing about the file.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)
    )
}

/// Whether a failed read shows that the data is gone, because the file is absent or short. No other
/// error does: a bad sector may be `EIO` or `ENODATA`, and so may an outage of network storage.
pub(crate) fn proves_loss(error: &io::Error) -> bool {
    use io::ErrorKind::{NotFound, UnexpectedEof};
    matches!(error.kind(), NotFound | UnexpectedEof)
}

/// Whether a write failed for lack of space or inodes.
pub fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// A directory of files.
///
/// Nothing is durable until a sync returns `Ok`: [`Disk::sync`] for a file's contents,
/// [`Disk::sync_directory`] for its existence. After a failed sync the caller must stop, since data
/// written after the last good sync may be lost even if a later one succeeds (Rebello et al., "Can
/// Applications Recover from fsync Failures?", USENIX ATC 2020).
pub trait Disk {
    /// The names of all files, in order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Reads an entire file.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Writes at an offset. Creates or extends the file as needed.
    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes the content and length of a file durable.
    fn sync(&mut self, name: &str) -> io::Result<()>;
    /// Makes the set of file names durable.
    fn sync_directory(&mut self) -> io::Result<()>;
    /// Removes a file.
    fn remove(&mut self, name: &str) -> io::Result<()>;
    /// Appends zeros to a file that ends at the start of the range, if possible without writing them.
    fn extend(&mut self, name: &str, zeros: Range<u64>) -> io::Result<()> {
        self.write(
            name,
            zeros.start,
            &vec![0; (zeros.end - zeros.start) as usize],
        )
    }
    /// Sets aside the space for a file to grow to this size, and for the next such file, as far as
    /// that is possible. A missing file may be created empty. No length or content changes.
    fn reserve(&mut self, _name: &str, _bytes: u64) {}
    /// Frees the space that was reserved for a synced file and that it does not use.
    fn release(&mut self, _name: &str) {}
    /// The free space at this moment, if that is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}
