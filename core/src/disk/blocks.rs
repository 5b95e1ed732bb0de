//! A file that is written in whole blocks and bypasses the page cache.
//!
//! A log is not read while it is written, and each write waits for the disk anyway. The page cache
//! would only add work: a copy, a dirty page, and a search for it at the next sync. Direct writes
//! took a third less time when this was measured (docs/internals/decisions/speed.md).

use std::{
    fs::{File, OpenOptions},
    io,
    ops::Range,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::PathBuf,
};

use rustix::fs::OFlags;

/// The block size in bytes: at least the alignment that any disk requires.
const BLOCK: usize = 4096;
/// How many bytes of an existing file are loaded at a time.
const AHEAD: u64 = 1 << 20;
#[cfg(target_os = "linux")]
const DIRECT: OFlags = OFlags::DIRECT;
#[cfg(not(target_os = "linux"))]
const DIRECT: OFlags = OFlags::empty();

/// See the module. [`BlockFile::sync`] writes the data to the disk. Before that, data is written
/// only if another part of the file has to be loaded.
#[derive(Debug)]
pub(super) struct BlockFile {
    path: PathBuf,
    file: File,
    /// False if the file system supports writes only through the page cache.
    is_direct: bool,
    /// The length that the caller has written; it may end within a block.
    length: u64,
    part: Part,
    /// The blocks of `part` that have yet to be written.
    unwritten: Option<Range<usize>>,
    is_synced: bool,
}

/// The content of some blocks of the file, in aligned memory.
#[derive(Debug, Default)]
struct Part {
    /// Its offset in the file, at the beginning of a block.
    start: u64,
    /// One block longer than the content, so that this can begin at an aligned address.
    room: Box<[u8]>,
    begin: usize,
}

impl BlockFile {
    /// Opens a file. Creates it if it is missing, with mode 0600.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let (file, is_direct) = match open(&path, DIRECT) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                (open(&path, OFlags::empty())?, false)
            }
            file => (file?, !DIRECT.is_empty()),
        };
        Ok(Self {
            length: file.metadata()?.len(),
            path,
            file,
            is_direct,
            part: Part::default(),
            unwritten: None,
            is_synced: true,
        })
    }

    /// Writes at an offset, which may be at the end of the file or before it.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = offset + bytes.len() as u64;
        if self.part.range(offset, end).is_none() {
            self.write_out()?;
            self.part = self.load(offset, end)?;
        }
        let range = self.part.range(offset, end);
        let range = range.ok_or(io::ErrorKind::FileTooLarge)?;
        self.part.bytes_mut()[range.clone()].copy_from_slice(bytes);
        let blocks = range.start / BLOCK * BLOCK..range.end.next_multiple_of(BLOCK);
        // The blocks between two writes have not changed, so writing them again does no harm.
        self.unwritten = Some(match self.unwritten.take() {
            Some(others) => others.start.min(blocks.start)..others.end.max(blocks.end),
            None => blocks,
        });
        self.length = self.length.max(end);
        self.is_synced = false;
        Ok(())
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.write_out()?;
        self.file.sync_data()?;
        self.is_synced = true;
        Ok(())
    }

    pub(super) fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Adds unwritten data to the content that was read from the file system.
    pub(super) fn complete(&self, content: &mut Vec<u8>) -> io::Result<()> {
        let Some(unwritten) = &self.unwritten else {
            return Ok(());
        };
        let too_large = |_| io::ErrorKind::FileTooLarge;
        let length = usize::try_from(self.length).map_err(too_large)?;
        let start = usize::try_from(self.part.start).map_err(too_large)? + unwritten.start;
        content.resize(length.max(start + unwritten.len()), 0);
        content[start..start + unwritten.len()]
            .copy_from_slice(&self.part.bytes()[unwritten.clone()]);
        content.truncate(length);
        Ok(())
    }

    fn write_out(&mut self) -> io::Result<()> {
        let Some(blocks) = self.unwritten.clone() else {
            return Ok(());
        };
        let (bytes, at) = (
            &self.part.bytes()[blocks.clone()],
            self.part.start + blocks.start as u64,
        );
        if let Err(error) = self.file.write_all_at(bytes, at) {
            self.file = self.through_the_cache(error)?;
            self.is_direct = false;
            self.file.write_all_at(bytes, at)?;
        }
        if at + bytes.len() as u64 > self.length {
            self.file.set_len(self.length)?;
        }
        self.unwritten = None;
        Ok(())
    }

    /// Loads the part of the file for a write. It loads more than that, since the next writes
    /// follow behind.
    fn load(&mut self, offset: u64, end: u64) -> io::Result<Part> {
        const BLOCK_U64: u64 = BLOCK as u64;
        let start = offset / BLOCK_U64 * BLOCK_U64;
        let ahead = self.length.min(start + AHEAD);
        let length = end.max(ahead).next_multiple_of(BLOCK_U64) - start;
        let there = self.length.min(start + length);
        let length = usize::try_from(length).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let mut part = Part::zeros(start, length);
        let mut at = start;
        while at < there {
            // Reads whole blocks, as direct access requires.
            let rest = &mut part.bytes_mut()[(at - start) as usize..];
            match self.file.read_at(rest, at) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => at += read as u64,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.file = self.through_the_cache(error)?;
                    self.is_direct = false;
                }
            }
        }
        Ok(part)
    }

    /// Opens the file again without direct access, if `error` can come from that. Some file systems
    /// report only at the first read or write that they do not support it, or not with this block
    /// size.
    fn through_the_cache(&self, error: io::Error) -> io::Result<File> {
        if error.kind() != io::ErrorKind::InvalidInput || !self.is_direct {
            return Err(error);
        }
        self.file.sync_data()?;
        open(&self.path, OFlags::empty())
    }
}

impl Part {
    fn zeros(start: u64, length: usize) -> Self {
        let room = vec![0; length + BLOCK].into_boxed_slice();
        let begin = room.as_ptr().align_offset(BLOCK);
        Self { start, room, begin }
    }

    fn bytes(&self) -> &[u8] {
        let length = self.room.len().saturating_sub(BLOCK);
        &self.room[self.begin..self.begin + length]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        let length = self.room.len().saturating_sub(BLOCK);
        &mut self.room[self.begin..self.begin + length]
    }

    /// The range of these bytes in the part, if it has all of them.
    fn range(&self, offset: u64, end: u64) -> Option<Range<usize>> {
        let begin = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        let end = usize::try_from(end - self.start).ok()?;
        (end <= self.bytes().len()).then_some(begin..end)
    }
}

fn open(path: &PathBuf, flags: OFlags) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(flags.bits().cast_signed())
        .open(path)
}
