//! Notices that a path no longer leads to the directory that was opened.
//!
//! A service may start before its volume is mounted. It then opens the empty directory below the
//! mount point, but creates its files by path. Once the volume appears, the next new file would
//! overwrite one of the real data.
//!
//! So the directory stays open, and its device and inode are compared with those at the path before
//! a file is created, renamed or deleted. Only a mount between the two goes unnoticed.

use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// A directory, and the path at which it was opened.
#[derive(Debug)]
pub struct OpenDirectory {
    path: PathBuf,
    /// Also keeps the file system from giving the inode number to another directory.
    file: File,
}

impl OpenDirectory {
    /// Opens an existing directory.
    pub fn new(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        let file = File::open(&path)?;
        Ok(Self { path, file })
    }

    /// The path, wherever it leads now.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The path, to change files with. Fails if the directory [was replaced](Self::is_replaced).
    pub fn checked_path(&self) -> io::Result<&Path> {
        if self.is_replaced() {
            Err(io::Error::other(format!(
                "{} was moved or deleted, or a volume was mounted or unmounted there; start \
                 again once the right directory is in place",
                self.path.display()
            )))
        } else {
            Ok(&self.path)
        }
    }

    /// Whether the path leads to another directory, or to nothing. Any other error proves neither.
    pub fn is_replaced(&self) -> bool {
        let identity = |it: Metadata| (it.dev(), it.ino());
        match fs::metadata(&self.path).map(identity) {
            Ok(found) => self.file.metadata().is_ok_and(|it| identity(it) != found),
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }

    /// Makes the creation, renaming and deletion of its files durable.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}
