//! Where snapshots are kept. A path that starts with `s3://` is in a bucket.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::Path,
    sync::{Arc, Mutex, atomic::AtomicU64},
};

use conclave_s3::{Bucket, Entry, Url};

use super::{Snapshot, invalid, medium::Medium};

/// The file system or a bucket. All methods block, those of a bucket for a bounded time.
#[derive(Debug)]
pub enum Store {
    /// The file system.
    Disk,
    /// S3-compatible storage.
    Bucket(Bucket),
}

impl Store {
    /// Whether a path is meant as an `s3://` URL.
    pub fn is_url(path: &Path) -> bool {
        path.starts_with("s3:")
    }

    /// The store that has this path. Checks a URL and its settings, but makes no request.
    pub fn of(path: &Path) -> io::Result<Self> {
        if Self::is_url(path) {
            Bucket::of(&url(path)?).map(Self::Bucket)
        } else if path.to_string_lossy().contains("://") {
            let text = "expected a path, or a URL that begins with s3://";
            Err(io::Error::new(ErrorKind::InvalidInput, text))
        } else {
            Ok(Self::Disk)
        }
    }

    /// The wanted regular files in a directory, sorted by name. Fails if the directory or bucket is
    /// missing. An empty path is the current directory.
    pub fn list(
        &self,
        directory: &Path,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> io::Result<Vec<Entry>> {
        let mut entries = match self {
            Self::Disk => list_files(directory, is_wanted)?,
            Self::Bucket(bucket) => bucket.list(&url(directory)?)?,
        };
        entries.retain(|it| is_wanted(&it.name));
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    /// Like [`Snapshot::of_file`], for a file of this store. It makes no local copy of an object.
    pub fn snapshot(&self, path: &Path, read_bytes: Arc<AtomicU64>) -> io::Result<Snapshot> {
        Snapshot::of_medium(self.open(path)?, read_bytes)
    }

    /// The size of a file.
    pub fn size(&self, path: &Path) -> io::Result<u64> {
        self.open(path)?.size()
    }

    /// Reads the whole file.
    pub(super) fn is_intact(&self, path: &Path) -> bool {
        self.snapshot(path, Arc::default())
            .is_ok_and(|it| it.is_verified())
    }

    pub(super) fn open(&self, path: &Path) -> io::Result<Box<dyn Medium>> {
        match self {
            Self::Disk if fs::metadata(path)?.is_file() => Ok(Box::new(File::open(path)?)),
            Self::Disk => Err(invalid("it is not a regular file")),
            Self::Bucket(bucket) => match bucket.open(&url(path)?) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    Err(invalid("it is empty"))
                }
                opened => Ok(Box::new(Mutex::new(opened?))),
            },
        }
    }

    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        match self {
            Self::Disk => fs::remove_file(path),
            Self::Bucket(bucket) => bucket.remove(&url(path)?),
        }
    }
}

pub(super) fn url(path: &Path) -> io::Result<Url> {
    path.to_str().unwrap_or_default().parse()
}

fn list_files(directory: &Path, is_wanted: &dyn Fn(&str) -> bool) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(directory.join("."))? {
        let name = entry?.file_name().into_string().ok();
        let Some(name) = name.filter(|it| is_wanted(it)) else {
            continue;
        };
        let path = directory.join(&name);
        match fs::metadata(&path) {
            Ok(file) if file.is_file() => entries.push(Entry {
                name,
                bytes: file.len(),
                modified: file.modified()?,
            }),
            // A directory that can be listed, but not entered, must not look empty.
            Err(error) if error.kind() != ErrorKind::NotFound && !path.is_symlink() => {
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(entries)
}
