//! Measures a file system.

use std::{io, path::Path};

/// A file system at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// What can still be written.
    pub free_bytes: u64,
    /// That, and the size of all files.
    pub total_bytes: u64,
}

impl Volume {
    /// Stands for a file system that reports no size.
    pub(crate) const AMPLE: Self = Self {
        free_bytes: 1 << 60,
        total_bytes: 1 << 60,
    };

    /// The free inodes that a directory's file system reports, if it counts any. One that creates them
    /// on demand may always report none, so this proves nothing.
    pub(crate) fn free_inodes(directory: &Path) -> Option<u64> {
        let stats = rustix::fs::statvfs(directory).ok()?;
        (stats.f_files != 0).then_some(stats.f_favail)
    }

    /// Measures the file system that a directory is on.
    pub fn of(directory: &Path) -> io::Result<Self> {
        let stats = rustix::fs::statvfs(directory)?;
        let for_root = stats.f_bfree.saturating_sub(stats.f_bavail);
        let bytes = |blocks: u64| {
            blocks
                .saturating_mul(stats.f_frsize)
                .min(Self::AMPLE.total_bytes)
        };
        Ok(match stats.f_blocks {
            0 => Self::AMPLE,
            blocks => Self {
                free_bytes: bytes(stats.f_bavail),
                total_bytes: bytes(blocks.saturating_sub(for_root)),
            },
        })
    }
}
