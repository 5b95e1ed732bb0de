//! The format of a pack. All numbers are little-endian.
//!
//! | part | contents |
//! |---|---|
//! | index | [`MAGIC`], a count (4 bytes), each payload's ID (8) and length (4), a hash of all that (8) |
//! | one frame per payload | its hash (8), its contents |
//!
//! The index is padded with zeros to blocks of 4,096 bytes, and each block is written twice in a
//! row, so that one flipped bit cannot lose all payloads.
//!
//! A crash may keep any part of unsynced data. So the index is written last, after the frames are
//! synced, and a file with a valid index is complete.

use std::{io, ops::Range};

use bytes::{Buf as _, BufMut as _, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use super::{Payload, PayloadId};
use crate::{
    disk::{Disk, SharedReader, proves_loss},
    planted,
};

const PREFIX: &str = "pack-";
/// The last byte is the format version.
const MAGIC: &[u8; 8] = b"CNCLPAK1";
const HASH_BYTES: usize = 8;
const HEAD_BYTES: usize = MAGIC.len() + 4;
const ENTRY_BYTES: usize = 12;
/// The index is padded to whole disk blocks, so that writing it touches no block of a frame. Part
/// of the format.
const ALIGNMENT: usize = 4_096;
/// Bytes of frames per write. The log shares the disk, and would wait behind a larger write.
const WRITE_BYTES: usize = 512 << 10;
/// Bytes of frames between syncs. A disk may serve nothing else while it flushes its cache, so one
/// sync of a whole pack would delay the log.
const SYNC_BYTES: u64 = 4 << 20;

/// Numbers the packs of a member in the order of their creation.
pub(super) type PackNumber = u64;

/// Where a payload is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PayloadLocation {
    pub(super) pack: PackNumber,
    offset: u32,
    /// The length of its contents.
    pub(super) bytes: u32,
}

/// A pack's payloads, in the order of their IDs.
pub(super) type Index = Vec<(PayloadId, PayloadLocation)>;

impl PayloadLocation {
    /// The position of its frame in the file.
    pub(super) fn range(self) -> Range<u64> {
        let start = u64::from(self.offset);
        start..start + HASH_BYTES as u64 + u64::from(self.bytes)
    }
}

/// The file name of the pack with this number.
pub fn name(pack: u64) -> String {
    format!("{PREFIX}{pack:020}")
}

/// The number of the pack with this file name, if it is one.
pub fn number(file: &str) -> Option<u64> {
    let pack = file.strip_prefix(PREFIX)?.parse().ok()?;
    (name(pack) == file).then_some(pack)
}

/// Writes a pack durably. The payloads are in order, and take less than 4 GiB.
pub(super) fn write(
    disk: &mut dyn Disk,
    pack: PackNumber,
    payloads: &[Payload],
) -> io::Result<Index> {
    let file = name(pack);
    let sizes = payloads.iter().map(|it| (it.id, it.data.len() as u32));
    let index = lay_out(pack, sizes).ok_or(io::ErrorKind::FileTooLarge)?;
    write_frames(disk, &file, payloads)?;
    if !planted!(IndexAnUnsyncedPack) {
        disk.sync(&file)?;
    }
    disk.write(&file, 0, &encode_index(&index))?;
    disk.sync(&file)?;
    if !planted!(ForgetThePackDirectory) {
        disk.sync_directory()?;
    }
    Ok(index)
}

fn write_frames(disk: &mut dyn Disk, file: &str, payloads: &[Payload]) -> io::Result<()> {
    let mut offset = frames_start(payloads.len()) as u64;
    let mut buffer = Vec::new();
    let mut synced = offset;
    for payload in payloads {
        if offset - synced >= SYNC_BYTES {
            disk.sync(file)?;
            synced = offset;
        }
        buffer.put_u64_le(payload.hash);
        buffer.put_slice(&payload.data);
        if buffer.len() >= WRITE_BYTES {
            // Write only whole blocks, or the next write would have to read the last one back.
            let whole = buffer.len() / ALIGNMENT * ALIGNMENT;
            disk.write(file, offset, &buffer[..whole])?;
            offset += whole as u64;
            buffer.drain(..whole);
        }
    }
    disk.write(file, offset, &buffer)
}

fn index_bytes(count: usize) -> usize {
    HEAD_BYTES + count * ENTRY_BYTES + HASH_BYTES
}

fn frames_start(count: usize) -> usize {
    2 * index_bytes(count).next_multiple_of(ALIGNMENT)
}

fn lay_out(
    pack: PackNumber,
    sizes: impl ExactSizeIterator<Item = (PayloadId, u32)>,
) -> Option<Index> {
    let mut end = frames_start(sizes.len()) as u64;
    let location = |(id, bytes)| {
        let offset = u32::try_from(end).ok()?;
        let location = PayloadLocation {
            pack,
            offset,
            bytes,
        };
        end = location.range().end;
        Some((id, location))
    };
    sizes.map(location).collect()
}

fn encode_index(index: &Index) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u32_le(index.len() as u32);
    for (id, location) in index {
        bytes.put_u64_le(*id);
        bytes.put_u32_le(location.bytes);
    }
    bytes.put_u64_le(xxh3_64(&bytes));
    bytes.resize(frames_start(index.len()) / 2, 0);
    let blocks = bytes.chunks(ALIGNMENT).map(|block| block.repeat(2));
    blocks.collect::<Vec<_>>().concat()
}

/// Reads both copies of a pack's index. A copy is `None` if it is corrupt or unreadable, or if the
/// pack is unfinished. Fails if a read error may be why there is no copy at all.
pub(super) fn read_index(
    reader: &SharedReader,
    pack: PackNumber,
) -> io::Result<[Option<Index>; 2]> {
    let file = name(pack);
    let (mut bytes, mut error) = read_blocks(reader, &file, frames_start(0));
    let counts = [0, ALIGNMENT].map(|at| {
        let count = bytes.get(at..)?.strip_prefix(MAGIC)?.try_get_u32_le();
        Some(count.ok()? as usize)
    });
    let length = counts.into_iter().flatten().map(frames_start).max();
    if let Some(length) = length.filter(|it| *it > bytes.len()) {
        let (all, later) = read_blocks(reader, &file, length);
        (bytes, error) = (all, error.or(later));
    }
    let copies = [0, 1].map(|copy| {
        let length = index_bytes(counts[copy]?);
        let blocks = bytes.chunks(ALIGNMENT).skip(copy).step_by(2);
        let index = Vec::from_iter(blocks.take(length.div_ceil(ALIGNMENT))).concat();
        decode_index(pack, index.get(..length)?)
    });
    match (copies, error) {
        ([None, None], Some(error)) if !proves_loss(&error) => Err(error),
        (copies, _) => Ok(copies),
    }
}

/// Reads the start of a file. A block that fails reads as zeros, and the last error is returned.
fn read_blocks(reader: &SharedReader, file: &str, length: usize) -> (Vec<u8>, Option<io::Error>) {
    let read = |range: Range<usize>| reader(file, range.start as u64..range.end as u64);
    if let Ok(bytes) = read(0..length) {
        return (bytes, None);
    }
    let mut bytes = Vec::new();
    let mut failure = None;
    for start in (0..length).step_by(ALIGNMENT) {
        bytes.extend(read(start..start + ALIGNMENT).unwrap_or_else(|error| {
            failure = Some(error);
            vec![0; ALIGNMENT]
        }));
        if bytes.len() < start + ALIGNMENT {
            break;
        }
    }
    (bytes, failure)
}

fn decode_index(pack: PackNumber, bytes: &[u8]) -> Option<Index> {
    let (covered, hash) = bytes.split_last_chunk()?;
    (xxh3_64(covered) == u64::from_le_bytes(*hash)).then_some(())?;
    let entries = covered[HEAD_BYTES..].chunks_exact(ENTRY_BYTES);
    let sizes = entries.map(|mut it| (it.get_u64_le(), it.get_u32_le()));
    // The catalog finds a pack's payloads between its first and last ID, and its walks end only if
    // every ID has a higher number to continue from.
    let ids = sizes.clone().map(|(id, _)| id).chain([PayloadId::MAX]);
    ids.is_sorted_by(|a, b| a < b).then_some(())?;
    lay_out(pack, sizes)
}

/// The payload in a frame, unless that is corrupt. `run` has the file's bytes from `start` on.
pub(super) fn decode_frame(
    (id, location): (PayloadId, PayloadLocation),
    run: &Bytes,
    start: u64,
) -> Option<Payload> {
    let range = location.range();
    let within = (range.start - start) as usize..(range.end - start) as usize;
    let mut data = (within.end <= run.len()).then(|| run.slice(within))?;
    let hash = data.get_u64_le();
    if planted!(TrustAPack) {
        Some(Payload { id, hash, data })
    } else {
        Payload::verified(id, hash, data)
    }
}
