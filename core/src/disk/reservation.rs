//! Allocates space before it is written, so that another program cannot take it.
//!
//! The space for the next file belongs to an empty *spare*, which is renamed into use. Deleting it
//! instead would hand its space to whoever is filling the disk.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
};

/// The file that holds the reserved space.
pub(super) const SPARE: &str = "spare";
/// The unit of a file's count of blocks.
const BLOCK_BYTES: u64 = 512;

/// See [`Disk::reserve`](super::Disk::reserve).
pub(super) fn reserve(directory: &Path, name: &str, bytes: u64) -> io::Result<()> {
    let path = directory.join(name);
    let spare = directory.join(SPARE);
    if !path.try_exists()? && spare.exists() {
        open_empty(&spare)?;
        fs::rename(&spare, &path)?;
    }
    allocate(&open(&path)?, bytes)?;
    allocate(&open_empty(&spare)?, bytes)
}

/// See [`Disk::release`](super::Disk::release).
pub(super) fn release(path: &Path) -> io::Result<()> {
    free_unused(&File::options().write(true).open(path)?)
}

fn free_unused(file: &File) -> io::Result<()> {
    file.set_len(file.metadata()?.len())
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

fn open_empty(path: &Path) -> io::Result<File> {
    let file = open(path)?;
    if file.metadata()?.len() > 0 {
        file.set_len(0)?;
    }
    Ok(file)
}

fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    // On a full disk, some file systems refuse even what the file already has.
    if file.metadata()?.blocks() * BLOCK_BYTES < bytes {
        #[cfg(target_os = "linux")]
        if let Err(error) =
            rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, bytes)
        {
            // On ext4, a failed attempt keeps all the space that was left.
            free_unused(file)?;
            return Err(error.into());
        }
    }
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use conclave_testkit::Scratch;

    use super::*;

    const BYTES: u64 = 1 << 20;

    #[test]
    fn the_spare_becomes_the_next_file_and_no_length_changes() {
        let directory = Scratch::new("spare");
        let about = |name| fs::metadata(directory.join(name)).unwrap();
        fs::write(directory.join("one"), "kept").unwrap();
        fs::write(directory.join(SPARE), "junk").unwrap();
        reserve(&directory, "one", BYTES).unwrap();
        let spare = about(SPARE).ino();
        reserve(&directory, "two", BYTES).unwrap();
        assert_eq!(about("two").ino(), spare);
        for (name, length) in [("one", 4), ("two", 0), (SPARE, 0)] {
            assert_eq!(about(name).len(), length, "{name}");
            assert!(about(name).blocks() * BLOCK_BYTES >= BYTES, "{name}");
        }
        release(&directory.join("one")).unwrap();
        assert!(about("one").blocks() * BLOCK_BYTES < BYTES);
        assert_eq!(fs::read(directory.join("one")).unwrap(), b"kept");
    }
}
