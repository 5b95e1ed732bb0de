//! A value that is loaded from files, and reloaded when they change.

use std::{
    fmt, fs,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use crate::Error;

pub(crate) struct Reloading<T> {
    files: Vec<PathBuf>,
    make: Box<dyn Fn() -> Result<T, Error> + Send + Sync>,
    newest: Mutex<Newest<T>>,
}

struct Newest<T> {
    value: Arc<T>,
    stamps: Vec<Option<Stamp>>,
    /// The last read failed, maybe only for lack of a file descriptor.
    needs_retry: bool,
}

/// Changes with a file's content or permissions. Uses ctime, since `cp -p` preserves mtime.
#[cfg(unix)]
type Stamp = (i64, i64, u64, u64);
/// Windows has no ctime.
#[cfg(not(unix))]
type Stamp = (Option<std::time::SystemTime>, u64);

#[cfg(unix)]
fn stamp(file: fs::Metadata) -> Stamp {
    use std::os::unix::fs::MetadataExt as _;
    (file.ctime(), file.ctime_nsec(), file.size(), file.ino())
}

#[cfg(not(unix))]
fn stamp(file: fs::Metadata) -> Stamp {
    (file.modified().ok(), file.len())
}

impl<T> Reloading<T> {
    /// Fails if the initial load fails.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        make: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let stamps = stamps(&files);
        let value = Arc::new(make()?);
        Ok(Self {
            files,
            make: Box::new(make),
            newest: Mutex::new(Newest {
                value,
                stamps,
                needs_retry: false,
            }),
        })
    }

    /// The current value. Keeps the last good one while the files are unusable, as during rotation.
    pub(crate) fn get(&self) -> Arc<T> {
        // Stamp before reading, so that the next call picks up a concurrent change.
        let stamps = stamps(&self.files);
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let has_changed = newest.stamps != stamps;
        if has_changed || newest.needs_retry {
            let made = (self.make)();
            newest.needs_retry = matches!(made, Err(Error::Read { .. }));
            match made {
                Ok(value) => {
                    newest.value = Arc::new(value);
                    tracing::info!(files = ?self.files, "reloaded the TLS files");
                }
                Err(_) if !has_changed => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to reload the TLS files; using the old ones");
                }
            }
            newest.stamps = stamps;
        }
        Arc::clone(&newest.value)
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamps = files.iter().map(|file| fs::metadata(file).ok().map(stamp));
    stamps.collect()
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloading")
            .field("files", &self.files)
            .finish()
    }
}
