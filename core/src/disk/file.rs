//! The [`Disk`] implementation for the real file system.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io,
    ops::Range,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    Disk, OpenDirectory, RangeReader, SharedReader, Volume,
    blocks::BlockFile,
    direct,
    reservation::{self, SPARE},
};

/// The lock file, held while a process uses the directory.
const LOCK: &str = "LOCK";

/// A directory of the real file system. Only one process can use it at a time.
///
/// If its path comes to lead to another directory, it changes no file there, but fails.
#[derive(Debug)]
pub struct FileDisk {
    directory: OpenDirectory,
    /// The file written last. Only one is kept open, to save file descriptors.
    current: Option<Current>,
    /// The last reservation has found no space or no inode.
    is_full: bool,
    /// Holds the lock until dropped.
    _lock: File,
}

#[derive(Debug)]
struct Current {
    name: String,
    file: BlockFile,
}

impl FileDisk {
    /// Opens a directory. Creates it and its parents if they are missing, with mode 0700.
    ///
    /// Fails with [`io::ErrorKind::ResourceBusy`] if another `FileDisk`, of this
    /// or any other process, holds it.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        sync_parent(&path)?;
        let lock = lock(&path)?;
        Ok(Self {
            directory: OpenDirectory::new(path)?,
            current: None,
            is_full: false,
            _lock: lock,
        })
    }

    /// Opens an existing directory read-only and excludes writers. Creates nothing, not even the
    /// lock file.
    ///
    /// Fails with [`io::ErrorKind::ResourceBusy`] if another process uses it.
    pub fn open_to_read(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        let directory = OpenDirectory::new(&path)?;
        let lock = match File::open(path.join(LOCK)) {
            Ok(lock) => held(lock.try_lock_shared(), lock, &path)?,
            // The lock file is created before anything else, so no process uses this directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => File::open(&path)?,
            Err(error) => return Err(error),
        };
        Ok(Self {
            directory,
            current: None,
            is_full: false,
            _lock: lock,
        })
    }

    /// A reader for this directory.
    pub fn reader(&self) -> RangeReader {
        let reader = self.shared_reader();
        Box::new(move |name, range| reader(name, range))
    }

    /// Like [`FileDisk::reader`], for several threads.
    pub fn shared_reader(&self) -> SharedReader {
        let path = self.directory.path().to_owned();
        Arc::new(move |name, range| direct::read(path.join(name), range))
    }

    /// The open file with that name, created if it is missing.
    fn open_file(&mut self, name: &str) -> io::Result<&mut BlockFile> {
        if self.current.as_ref().is_none_or(|open| open.name != name) {
            // Sync before closing: the kernel reports a failed write-back only to open descriptors.
            if let Some(mut open) = self.current.take()
                && !open.file.is_synced()
            {
                open.file.sync()?;
            }
            self.current = Some(Current {
                name: name.to_owned(),
                file: BlockFile::open(self.directory.checked_path()?.join(name))?,
            });
        }
        let current = self.current.as_mut().map(|open| &mut open.file);
        current.ok_or_else(|| io::Error::other("no file is open"))
    }
}

impl Disk for FileDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.directory.path())? {
            let entry = entry?;
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
                && ![LOCK, SPARE].contains(&name.as_str())
            {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut content = fs::read(self.directory.path().join(name))?;
        if let Some(open) = self.current.as_ref().filter(|open| open.name == name) {
            open.file.complete(&mut content)?;
        }
        Ok(content)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.open_file(name)?.write(offset, bytes)
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.open_file(name)?.sync()
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        self.directory.sync()
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.current.take_if(|open| open.name == name);
        fs::remove_file(self.directory.checked_path()?.join(name))
    }

    fn extend(&mut self, name: &str, zeros: Range<u64>) -> io::Result<()> {
        self.open_file(name)?.extend(zeros.end)
    }

    fn reserve(&mut self, name: &str, bytes: u64) {
        let path = self.directory.checked_path();
        let reserved = path.and_then(|it| reservation::reserve(it, name, bytes));
        self.is_full = reserved.as_ref().is_err_and(super::is_full);
        if let Err(error) = reserved {
            tracing::debug!(file = name, %error, "cannot allocate space ahead");
        }
    }

    fn release(&mut self, name: &str) {
        let path = self.directory.checked_path();
        if let Err(error) = path.and_then(|it| reservation::release(&it.join(name))) {
            tracing::debug!(file = name, %error, "cannot free unused space");
        }
    }

    fn free_bytes(&self) -> Option<u64> {
        Volume::of(self.directory.path())
            .ok()
            .map(|it| if self.is_full { 0 } else { it.free_bytes })
    }
}

fn lock(path: &Path) -> io::Result<File> {
    let lock = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path.join(LOCK))?;
    held(lock.try_lock(), lock, path)
}

/// Returns the lock file if locking succeeded.
fn held(taken: Result<(), TryLockError>, lock: File, path: &Path) -> io::Result<File> {
    match taken {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!(
                "the data directory `{}` is in use by another process",
                path.display()
            ),
        )),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Makes the directory's existence durable.
fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        None => return Ok(()),
        Some(parent) if parent.as_os_str() == OsStr::new("") => Path::new("."),
        Some(parent) => parent,
    };
    match File::open(parent) {
        Ok(parent) => parent.sync_all(),
        // The parent may be unreadable. The directory's creator must then have synced it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use proptest::prelude::*;

    use conclave_testkit::Scratch;

    use super::*;

    #[test]
    fn writes_are_read_back_and_files_grow() {
        let scratch = Scratch::new("write");
        let data = scratch.join("data");
        let mut disk = FileDisk::open(data.join("a/b")).unwrap();
        disk.write("one", 0, b"hello").unwrap();
        disk.write("two", 2, b"x").unwrap();
        disk.write("one", 8, b"!").unwrap();
        disk.sync("one").unwrap();
        disk.sync("two").unwrap();
        disk.sync_directory().unwrap();
        assert_eq!(disk.list().unwrap(), ["one", "two"]);
        assert_eq!(disk.read("one").unwrap(), b"hello\0\0\0!");
        assert_eq!(disk.read("two").unwrap(), b"\0\0x");
        disk.remove("one").unwrap();
        assert_eq!(disk.list().unwrap(), ["two"]);
        let kind = disk.read("one").unwrap_err().kind();
        assert_eq!(kind, io::ErrorKind::NotFound);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// Covers block boundaries and buffer reloads.
        #[test]
        fn writes_at_any_offset_and_length_are_read_back(
            steps in prop::collection::vec(
                (0usize..2, 0usize..20_000, 1usize..10_000, 1u8.., 0u8..8),
                1..40,
            ),
        ) {
            let scratch = Scratch::new("blocks");
            let data = scratch.join("data");
            let mut disk = FileDisk::open(&data).unwrap();
            let mut written = [vec![], vec![]];
            for (file, offset, length, byte, then) in steps {
                let (name, content) = (["a", "b"][file], &mut written[file]);
                content.resize(content.len().max(offset + length), 0);
                content[offset..offset + length].fill(byte);
                disk.write(name, offset as u64, &vec![byte; length]).unwrap();
                if byte % 4 == 0 {
                    let end = content.len() as u64;
                    disk.extend(name, end..end + length as u64).unwrap();
                    content.resize(content.len() + length, 0);
                }
                prop_assert_eq!(&disk.read(name).unwrap(), &*content);
                if then < 4 {
                    disk.sync(name).unwrap();
                    prop_assert_eq!(&fs::read(data.join(name)).unwrap(), &*content);
                }
                if then == 0 {
                    disk.current = None;
                }
            }
        }
    }

    #[test]
    fn reads_and_writes_may_be_larger_than_a_bounce_buffer() {
        let scratch = Scratch::new("large");
        let mut disk = FileDisk::open(scratch.join("data")).unwrap();
        let content = Vec::from_iter((0..5_000_001).map(|at: u32| (at % 251) as u8));
        disk.write("a", 0, &content[..7]).unwrap();
        disk.write("a", 7, &content[7..]).unwrap();
        disk.sync("a").unwrap();
        assert!(disk.read("a").unwrap() == content);
        let read = |range| disk.reader()("a", range).unwrap();
        assert!(read(4_097..4_500_000) == content[4_097..4_500_000]);
        assert!(read(1..u64::MAX) == content[1..]);
        assert!(read(6_000_000..7_000_000).is_empty());
    }

    #[test]
    fn the_directory_is_private_and_locked_by_one_process() {
        let scratch = Scratch::new("lock");
        let data = scratch.join("data");
        let first = FileDisk::open(&data).unwrap();
        let mode = fs::metadata(&data).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        let error = FileDisk::open(&data).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
        assert!(error.to_string().contains("in use by another process"));
        drop(first);
        FileDisk::open(&data).unwrap();
    }

    #[test]
    fn readers_share_the_directory_change_nothing_and_exclude_writers() {
        let scratch = Scratch::new("look");
        let data = scratch.join("data");
        let missing = FileDisk::open_to_read(&data).unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
        let mut writing = FileDisk::open(&data).unwrap();
        writing.write("a", 0, b"x").unwrap();
        writing.sync("a").unwrap();
        let error = FileDisk::open_to_read(&data).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
        drop(writing);
        let looking = FileDisk::open_to_read(&data).unwrap();
        let beside = FileDisk::open_to_read(&data).unwrap();
        assert_eq!(beside.read("a").unwrap(), b"x");
        FileDisk::open(&data).unwrap_err();
        drop((looking, beside));
        fs::remove_file(data.join(LOCK)).unwrap();
        let looking = FileDisk::open_to_read(&data).unwrap();
        assert_eq!(looking.list().unwrap(), ["a"]);
        assert!(!data.join(LOCK).exists());
    }

    #[test]
    fn no_file_changes_in_a_directory_that_has_taken_the_place_of_the_open_one() {
        let scratch = Scratch::new("replaced");
        let data = scratch.join("data");
        let mut disk = FileDisk::open(&data).unwrap();
        fs::rename(&data, scratch.join("hidden")).unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(data.join("a"), "real").unwrap();
        disk.reserve("b", 1 << 20);
        assert!(disk.write("a", 0, b"x").is_err() && disk.remove("a").is_err());
        assert_eq!(fs::read(data.join("a")).unwrap(), b"real");
        assert_eq!(fs::read_dir(&data).unwrap().count(), 1);
    }

    #[test]
    fn the_listing_omits_directories_and_the_lock_file() {
        let scratch = Scratch::new("list");
        let data = scratch.join("data");
        let mut disk = FileDisk::open(&data).unwrap();
        fs::create_dir(data.join("checkpoint")).unwrap();
        disk.write("b", 0, b"").unwrap();
        disk.write("a", 0, b"").unwrap();
        assert_eq!(disk.list().unwrap(), ["a", "b"]);
    }
}
