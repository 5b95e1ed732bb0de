//! Turns writes of any offset and length into writes of whole blocks.

use std::{io, mem, ops::Range, path::PathBuf};

use super::direct::{BLOCK, BLOCK_U64, DirectFile};

/// How many bytes of an existing file are loaded at a time, so that sequential writes do not each
/// read their last block first. It matches the step in which the log grows.
const READ_AHEAD_BYTES: u64 = 1 << 20;
/// A buffer up to this size serves the next blocks too, since a new one costs a page fault for each
/// block. The log grows in steps of a megabyte.
const REUSED_BYTES_MAX: usize = 2 << 20;

/// A file that buffers writes until [`BlockFile::sync`], or until another region must be loaded.
#[derive(Debug)]
pub(super) struct BlockFile {
    file: DirectFile,
    /// The logical length, which may end within a block.
    length: u64,
    /// From here on, the file is known to be a hole.
    data_end: u64,
    part: Blocks,
    /// The dirty blocks of `part`.
    unwritten: Option<Range<usize>>,
    is_synced: bool,
}

/// A run of the file's blocks.
#[derive(Debug, Default)]
struct Blocks {
    /// The block-aligned file offset.
    start: u64,
    bytes: Vec<u8>,
}

impl BlockFile {
    /// Opens a file. Creates it if it is missing, with mode 0600.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let file = DirectFile::open(path)?;
        let length = file.length()?;
        Ok(Self {
            length,
            data_end: length,
            file,
            part: Blocks::default(),
            unwritten: None,
            is_synced: true,
        })
    }

    /// Writes at an offset. A gap after the end of the file reads as zeros.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = offset + bytes.len() as u64;
        if self.part.range(offset, end).is_none() {
            self.write_out()?;
            self.part = self.load_around(offset, end)?;
        }
        let range = self.part.range(offset, end);
        let range = range.ok_or(io::ErrorKind::FileTooLarge)?;
        self.part.bytes[range.clone()].copy_from_slice(bytes);
        let blocks = range.start / BLOCK * BLOCK..range.end.next_multiple_of(BLOCK);
        // Blocks between two writes are unchanged, so rewriting them is harmless.
        self.unwritten = Some(match self.unwritten.take() {
            Some(others) => others.start.min(blocks.start)..others.end.max(blocks.end),
            None => blocks,
        });
        self.length = self.length.max(end);
        self.data_end = self.data_end.max(end);
        self.is_synced = false;
        Ok(())
    }

    /// Appends a hole, up to this length.
    pub(super) fn extend(&mut self, length: u64) -> io::Result<()> {
        // On ext4, setting the same length would free the space that is reserved beyond it.
        if length > self.length {
            self.file.set_len(length)?;
            (self.length, self.is_synced) = (length, false);
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.write_out()?;
        self.file.sync()?;
        self.is_synced = true;
        Ok(())
    }

    pub(super) fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Overlays buffered writes on content read from the file system.
    pub(super) fn complete(&self, content: &mut Vec<u8>) -> io::Result<()> {
        let Some(unwritten) = &self.unwritten else {
            return Ok(());
        };
        let too_large = |_| io::ErrorKind::FileTooLarge;
        let length = usize::try_from(self.length).map_err(too_large)?;
        let start = usize::try_from(self.part.start).map_err(too_large)? + unwritten.start;
        content.resize(length.max(start + unwritten.len()), 0);
        content[start..start + unwritten.len()]
            .copy_from_slice(&self.part.bytes[unwritten.clone()]);
        content.truncate(length);
        Ok(())
    }

    fn write_out(&mut self) -> io::Result<()> {
        let Some(blocks) = self.unwritten.clone() else {
            return Ok(());
        };
        let bytes = &self.part.bytes[blocks.clone()];
        let at = self.part.start + blocks.start as u64;
        self.file.write(at, bytes)?;
        if at + bytes.len() as u64 > self.length {
            self.file.set_len(self.length)?;
        }
        self.unwritten = None;
        Ok(())
    }

    /// The blocks for a write, without reading what it overwrites. So a write that extends the file
    /// from the end of the previous one reads nothing.
    fn load_around(&mut self, offset: u64, end: u64) -> io::Result<Blocks> {
        // If the last block must be read anyway, read ahead for the sequential writes that follow.
        let ahead = match end % BLOCK_U64 {
            0 => end,
            _ => self.length.min(offset + READ_AHEAD_BYTES),
        };
        let start = offset / BLOCK_U64 * BLOCK_U64;
        let head = self.part.range(start, offset);
        let head = head.map(|head| self.part.bytes[head].to_vec());
        let mut part = mem::take(&mut self.part).into_zeros(start, end.max(ahead))?;
        let part_end = start + part.bytes.len() as u64;
        match head {
            Some(head) => part.bytes[..head.len()].copy_from_slice(&head),
            None => self.load(&mut part, start..offset)?,
        }
        self.load(&mut part, end..part_end)?;
        Ok(part)
    }

    /// Reads a region into zeroed blocks that cover it. A hole at its end is not read.
    fn load(&mut self, part: &mut Blocks, region: Range<u64>) -> io::Result<()> {
        let into = &mut part.bytes[(region.start - part.start) as usize..];
        self.file
            .read(region.start..self.data_end.min(region.end), into)
    }
}

impl Blocks {
    /// The blocks that cover another region of the file, which starts with a block.
    fn into_zeros(self, start: u64, end: u64) -> io::Result<Self> {
        let length = end.next_multiple_of(BLOCK_U64) - start;
        let length = usize::try_from(length).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let mut bytes = self.bytes;
        if bytes.capacity() < length || bytes.capacity() > REUSED_BYTES_MAX {
            bytes = Vec::with_capacity(length);
        }
        bytes.clear();
        bytes.resize(length, 0);
        Ok(Self { start, bytes })
    }

    /// Maps a file range into the buffer, if fully contained.
    fn range(&self, offset: u64, end: u64) -> Option<Range<usize>> {
        let begin = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        let end = usize::try_from(end - self.start).ok()?;
        (end <= self.bytes.len()).then_some(begin..end)
    }
}
