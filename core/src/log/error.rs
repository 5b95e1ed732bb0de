//! Log errors, with advice for operators.

use std::io;

/// Why the log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The disk failed.
    #[error("{doing} `{file}` failed")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file; `.` is the directory.
        file: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The disk is full. Once space is freed, a restart recovers everything that was synced.
    #[error("{doing} `{file}` failed: the disk is full; free up space and restart")]
    Full {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        file: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// Durable data is missing or corrupt.
    #[error(
        "`{file}` is corrupt at byte {offset}: {reason}; nothing was changed: restore this \
         directory to its previous state, or replace the member"
    )]
    Damaged {
        /// The file.
        file: String,
        /// The end of the intact data.
        offset: u64,
        /// How this was detected.
        reason: &'static str,
    },
    /// The checksums match, but the contents are invalid, which indicates a bug.
    #[error(
        "`{file}` is inconsistent at byte {offset}: {reason}; nothing was changed: report a bug \
         with a copy of the directory, and restore it to its previous state"
    )]
    Corrupt {
        /// The file.
        file: String,
        /// The offset of the record.
        offset: u64,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The format version is unsupported.
    #[error("`{file}` has log format version {found}, but this binary reads version {supported}")]
    Version {
        /// The file.
        file: String,
        /// The file's version.
        found: u32,
        /// The version that this binary reads.
        supported: u32,
    },
    /// A file has a malformed segment name.
    #[error("`{file}` is not a valid log segment name (`log-` and 20 digits); move it away")]
    Name {
        /// The file.
        file: String,
    },
    /// A log already exists.
    #[error("the directory already contains a log")]
    Exists,
    /// The data is invalid and was not written.
    #[error("cannot write {reason}")]
    Invalid {
        /// What is wrong with it.
        reason: &'static str,
    },
    /// An earlier disk failure has disabled all writes.
    #[error("the log is closed after a disk failure")]
    Poisoned,
}

impl LogError {
    /// Adds the operation and file name to a disk error.
    pub(super) fn io(doing: &'static str, file: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| {
            let file = file.to_owned();
            if crate::disk::is_full(&source) {
                Self::Full {
                    doing,
                    file,
                    source,
                }
            } else {
                Self::Io {
                    doing,
                    file,
                    source,
                }
            }
        }
    }
}
