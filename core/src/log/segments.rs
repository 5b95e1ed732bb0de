//! Segment files: naming, preallocation and appending. See the format in [`super`].

use super::{
    Batch, LogError,
    body::{self, LogState},
    record::{self, Link, Position},
};
use crate::{disk::Disk, ids::Index};

/// A block for the record that closes a full segment.
const CLOSING_BYTES: u64 = 4_096;
/// Writing a step's zeros pays off if more than this many syncs then overwrite them.
const SYNCS_PER_STEP_MIN: u64 = 16;
/// The zeros of a step are written from memory, so a wrong number in a segment's header must not
/// decide how many there are. Servers use a quarter of this.
const STEP_BYTES_MAX: u64 = 4 << 20;

/// How segments grow. May change between runs; each segment retains its original layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The segment size in bytes. A larger batch gets a larger segment of its own.
    pub segment_bytes: u64,
    /// The preallocation step in bytes. One above 4 MiB turns preallocation off.
    pub step_bytes: u64,
}

impl Default for Layout {
    /// 16 MiB, in steps of 1 MiB.
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            step_bytes: 1 << 20,
        }
    }
}

impl Layout {
    /// The most space that a segment takes, unless it has a single larger batch.
    pub(super) fn reserved_bytes(self) -> u64 {
        self.segment_bytes.saturating_add(CLOSING_BYTES)
    }

    /// The length of the file if its records end at `end`.
    pub(super) fn length(self, end: u64) -> u64 {
        let steps = end.checked_next_multiple_of(self.step_bytes);
        let steps = steps.filter(|_| self.step_bytes <= STEP_BYTES_MAX);
        steps.unwrap_or(end).min(self.segment_bytes).max(end)
    }

    /// The padding that suits syncs of this size.
    pub(super) fn padding(self, sync_bytes: u64) -> Padding {
        if sync_bytes < self.step_bytes / SYNCS_PER_STEP_MIN {
            Padding::Written
        } else {
            Padding::Hole
        }
    }
}

/// How a file gets the zeros between its last record and the end of the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Padding {
    /// Later syncs then change no metadata.
    Written,
    /// Takes none of the disk's bandwidth.
    Hole,
}

/// A closed segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Older {
    pub(super) number: u64,
    pub(super) length: u64,
    /// The index after the highest entry ever written up to the end of this segment.
    pub(super) behind: Index,
}

/// The active segment.
#[derive(Debug)]
pub(super) struct Tail {
    pub(super) name: String,
    pub(super) layout: Layout,
    /// The position of the next record.
    pub(super) end: Position,
    /// The checksum of the newest record.
    pub(super) previous: u64,
    pub(super) length: u64,
    /// Whether it has only its header.
    pub(super) is_fresh: bool,
    /// See [`Older::behind`].
    pub(super) behind: Index,
}

impl Tail {
    /// Durably creates a segment.
    pub(super) fn begin<D: Disk>(
        disk: &mut D,
        layout: Layout,
        link: &Link,
        state: &LogState,
        padding: Padding,
    ) -> Result<Self, LogError> {
        let mut tail = Self {
            name: segment_name(link.at.segment),
            layout,
            end: link.at,
            previous: link.previous,
            length: 0,
            is_fresh: true,
            behind: state.next,
        };
        let mut header = Vec::new();
        record::begin(&mut header);
        body::put_header(&mut header, state, layout);
        tail.write(disk, &mut header, link.attested, padding)?;
        sync(disk, &tail.name)?;
        disk.sync_directory()
            .map_err(LogError::io("syncing", "."))?;
        tail.is_fresh = true;
        Ok(tail)
    }

    /// Writes the record in the buffer, padding the rest of the step if the file must grow.
    pub(super) fn write<D: Disk>(
        &mut self,
        disk: &mut D,
        buffer: &mut Vec<u8>,
        attested: Position,
        padding: Padding,
    ) -> Result<(), LogError> {
        let link = Link {
            at: self.end,
            previous: self.previous,
            attested,
        };
        let checksum = record::seal(buffer, &link);
        let end = self.end.offset + buffer.len() as u64;
        let mut hole = None;
        if end > self.length {
            self.length = self.layout.length(end);
            match padding {
                Padding::Written => buffer.resize((self.length - self.end.offset) as usize, 0),
                Padding::Hole => hole = Some(end..self.length),
            }
        }
        disk.write(&self.name, self.end.offset, buffer)
            .and_then(|()| hole.map_or(Ok(()), |hole| disk.extend(&self.name, hole)))
            .map_err(LogError::io("writing", &self.name))?;
        self.end.offset = end;
        self.previous = checksum;
        self.is_fresh = false;
        Ok(())
    }
}

/// Closes a segment by recording that the next segment's header is durable.
pub(super) fn close<D: Disk>(disk: &mut D, link: &Link) -> Result<(), LogError> {
    let name = segment_name(link.at.segment);
    let mut record = Vec::new();
    record::begin(&mut record);
    body::put_batch(&mut record, &Batch::default());
    record::seal(&mut record, link);
    disk.write(&name, link.at.offset, &record)
        .map_err(LogError::io("writing", &name))?;
    sync(disk, &name)
}

pub(super) fn sync<D: Disk>(disk: &mut D, name: &str) -> Result<(), LogError> {
    disk.sync(name).map_err(LogError::io("syncing", name))
}

pub(super) fn remove<D: Disk>(disk: &mut D, name: &str) -> Result<(), LogError> {
    disk.remove(name).map_err(LogError::io("removing", name))?;
    disk.sync_directory().map_err(LogError::io("syncing", "."))
}

pub(super) fn segment_name(number: u64) -> String {
    format!("log-{number:020}")
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{fs::File, os::unix::fs::MetadataExt as _};

    use conclave_testkit::Scratch;
    use rustix::fs::{SeekFrom, seek};

    use super::*;
    use crate::{
        disk::FileDisk,
        ids::NodeId,
        log::{EntryKind, Identity, Log, LogEntry, Membership},
    };

    #[test]
    fn only_large_syncs_leave_a_hole_and_its_space_stays_reserved() {
        for (bytes, count, has_hole) in [(50_000, 22, false), (550_000, 2, true)] {
            let scratch = Scratch::new("padding");
            let disk = || FileDisk::open(scratch.join("log")).unwrap();
            let identity = Identity {
                cluster: 1,
                node: NodeId(1),
                incarnation: 1,
            };
            let mut log =
                Log::create(disk(), Layout::default(), identity, Membership::default()).unwrap();
            log.reserve();
            let entry = |index| LogEntry {
                index,
                term: 1,
                kind: EntryKind::Normal,
                data: vec![7; bytes].into(),
            };
            for index in 1..=count {
                let entries = vec![entry(index)];
                log.append(&Batch {
                    entries,
                    ..Batch::default()
                })
                .unwrap();
                log.sync().unwrap();
            }
            log.mark().unwrap();
            drop(log);
            let file = File::open(scratch.join("log").join(segment_name(1))).unwrap();
            let about = file.metadata().unwrap();
            assert_eq!(about.len(), 2 << 20);
            assert!(about.blocks() * 512 >= Layout::default().segment_bytes);
            assert_eq!(
                seek(&file, SeekFrom::Hole(0)).unwrap() < about.len(),
                has_hole
            );
            let (_, recovered) = Log::open(disk(), Layout::default()).unwrap().unwrap();
            assert!(recovered.entries.into_iter().eq((1..=count).map(entry)));
        }
    }
}
