//! The segments of a log. An input is the number of the first segment in one byte, and then the
//! files as parts.
//!
//! A log that is rejected must stay as it is. One that opens must give the same entries in every
//! way of reading it, and must still have them after another write and a power failure.

#![no_main]

use conclave_core::{
    disk::{Disk as _, SimDisk},
    ids::NodeId,
    log::{Batch, EntryKind, HardState, Identity, Layout, Log, LogEntry, Membership, Recovered},
};
use conclave_fuzz::{join, repair, split, target};
use xxhash_rust::xxh3::xxh3_64_with_seed;

target!(seeds, check);

/// As in the tests of recovery. The segments in the fixtures are too large to be inputs.
const TINY: Layout = Layout {
    segment_bytes: 1_024,
    step_bytes: 256,
};
/// The fields of a record before its body; see `conclave_core::log`.
const FRAME_BYTES: usize = 48;

/// A log after each step of a short life, with every part that a batch can have.
fn seeds() -> Vec<Vec<u8>> {
    let identity = Identity {
        cluster: 1,
        node: NodeId(3),
        incarnation: 9,
    };
    let membership = Membership {
        admitted: true,
        incarnations: [(NodeId(1), 11)].into(),
        voters: vec![NodeId(1), NodeId(3)],
    };
    let disk = SimDisk::new();
    let mut log = Log::create(disk.clone(), TINY, identity, membership.clone()).unwrap();
    let steps = [1, 2, 3, 3, 4, 5, 6, 7, 20, 21, 22, 23, 24, 25].map(|index| {
        let batch = Batch {
            hard_state: Some(HardState {
                term: 1,
                vote: 3,
                commit: index - 1,
            }),
            membership: (index == 4).then(|| membership.clone()),
            last_included: (index == 20).then_some((19, 1)),
            entries: vec![entry(index), entry(index + 1)],
        };
        log.append(&batch).unwrap();
        log.sync().unwrap();
        log.compact(index.saturating_sub(16)).unwrap();
        let first: u8 = disk.list().unwrap()[0]["log-".len()..].parse().unwrap();
        let mut oldest = files(&disk).remove(0);
        repair_records(&mut oldest, first.into(), &mut None);
        assert_eq!(oldest, files(&disk)[0], "the repair follows the format");
        [vec![first], join(files(&disk))].concat()
    });
    steps.into()
}

fn entry(index: u64) -> LogEntry {
    LogEntry {
        index,
        term: 1,
        kind: EntryKind::Normal,
        data: vec![b'x'; 20].into(),
    }
}

fn files(disk: &SimDisk) -> Vec<Vec<u8>> {
    Vec::from_iter(disk.list().unwrap().iter().map(|it| disk.read(it).unwrap()))
}

fn check(input: &[u8]) {
    let Some((first, segments)) = input.split_first() else {
        return;
    };
    let (mut disk, mut previous) = (SimDisk::new(), None);
    for (number, segment) in (u64::from(*first)..).zip(split(segments)) {
        let (name, mut file) = (format!("log-{number:020}"), segment.to_vec());
        repair_records(&mut file, number, &mut previous);
        disk.write(&name, 0, &file).unwrap();
        disk.sync(&name).unwrap();
    }
    disk.sync_directory().unwrap();
    let original = disk.fork();
    let Ok(Some((log, recovered))) = Log::open(disk.clone(), TINY) else {
        return assert_eq!(files(&disk), files(&original));
    };
    assert_eq!(
        Log::inspect(&original).unwrap().unwrap().recovered,
        recovered
    );
    check_lazy_reads(&original, &recovered);
    check_write(log, disk, recovered);
}

/// Gives each record its position, the checksum of the previous one, and its own.
fn repair_records(file: &mut [u8], segment: u64, previous: &mut Option<u64>) {
    let word = |bytes: &[u8], at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
    for at in (0..file.len().saturating_sub(FRAME_BYTES)).step_by(8) {
        let record = &mut file[at..];
        let covered = (FRAME_BYTES + (word(record, 0) >> 32) as usize).next_multiple_of(8);
        if !record.starts_with(b"CLog") || record.len() < covered + 8 {
            continue;
        }
        record[8..16].copy_from_slice(&segment.to_le_bytes());
        record[16..24].copy_from_slice(&(at as u64).to_le_bytes());
        if let Some(previous) = *previous {
            repair(&mut record[24..], previous);
        }
        let checksum = xxh3_64_with_seed(&record[..covered], segment);
        repair(&mut record[covered..], checksum);
        // The record that closes a segment attests the next one, and is outside the chain.
        if word(record, 32) <= segment {
            *previous = Some(checksum);
        }
    }
}

fn check_lazy_reads(disk: &SimDisk, whole: &Recovered) {
    let (log, rest, evicted) = Log::open_lazily(disk.clone(), TINY).unwrap().unwrap();
    let committed = log.locate(evicted.indexes(), u64::MAX).read(&disk.reader());
    assert_eq!([committed.unwrap(), rest.entries].concat(), whole.entries);
}

fn check_write(mut log: Log<SimDisk>, mut disk: SimDisk, mut expected: Recovered) {
    let next = expected.first + expected.entries.len() as u64;
    if next < u64::MAX {
        let batch = Batch {
            entries: vec![entry(next)],
            ..Batch::default()
        };
        log.append(&batch).unwrap();
        log.sync().unwrap();
        expected.entries.push(entry(next));
    }
    disk.crash(&mut || false);
    assert_eq!(Log::open(disk, TINY).unwrap().unwrap().1, expected);
}
