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
    #[error("{doing} `{file}` failed: the disk is full; make space and start again")]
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
        "`{file}` is damaged at byte {offset}: {reason}; nothing was changed: restore this \
         directory as it was (this version cannot yet replace a member)"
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
        "`{file}` contradicts itself at byte {offset}: {reason}; nothing was changed: please \
         report this with a copy of the directory, and restore it as it was"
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
    #[error(
        "`{file}` has version {found} of the log format; this program reads version {supported}"
    )]
    Version {
        /// The file.
        file: String,
        /// The file's version.
        found: u32,
        /// The version that this binary reads.
        supported: u32,
    },
    /// A file has a malformed segment name.
    #[error("`{file}` is not the name of a log segment (`log-` and 20 digits); move it away")]
    Name {
        /// The file.
        file: String,
    },
    /// A log already exists.
    #[error("the directory holds a log already")]
    Exists,
    /// The data is invalid and was not written.
    #[error("refused to write {reason}")]
    Invalid {
        /// What is wrong with it.
        reason: &'static str,
    },
    /// An earlier disk failure has disabled all writes.
    #[error("the log is closed since its disk failed")]
    Poisoned,
}

impl LogError {
    /// Adds the operation and file name to a disk error.
    pub(super) fn io(doing: &'static str, file: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| {
            let file = file.to_owned();
            match source.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full {
                    doing,
                    file,
                    source,
                },
                _ => Self::Io {
                    doing,
                    file,
                    source,
                },
            }
        }
    }
}
