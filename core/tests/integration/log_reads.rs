//! Tests reading entries back from the segments, against a list of what was appended.

use conclave_core::{
    disk::{Disk, FileDisk, RangeReader, SimDisk},
    ids::{Index, NodeId},
    log::{Batch, EntryKind, HardState, Identity, Layout, Log, LogEntry, LogError, Membership},
};
use proptest::{collection::vec, prelude::*};

/// Several spans fit in a segment.
const LAYOUT: Layout = Layout {
    segment_bytes: 1 << 20,
    step_bytes: 64 << 10,
};
const IDENTITY: Identity = Identity {
    cluster: 1,
    node: NodeId(1),
    incarnation: 1,
};

fn entry(index: Index, term: u64, bytes: usize) -> LogEntry {
    LogEntry {
        index,
        term,
        kind: EntryKind::Normal,
        data: vec![index as u8; bytes].into(),
    }
}

fn append<D: Disk>(log: &mut Log<D>, entries: Vec<LogEntry>, commit: Index) {
    let hard_state = HardState {
        commit,
        ..HardState::default()
    };
    let batch = Batch {
        hard_state: Some(hard_state),
        entries,
        ..Batch::default()
    };
    log.append(&batch).unwrap();
    log.sync().unwrap();
}

/// Reads from `first` to the end, in pieces.
fn read_all<D: Disk>(
    log: &Log<D>,
    reader: &RangeReader,
    first: Index,
    bytes: u64,
) -> Vec<LogEntry> {
    let mut read = Vec::new();
    loop {
        let location = log.locate(first + read.len() as u64..Index::MAX, bytes);
        match location.read(reader).unwrap() {
            piece if piece.is_empty() => return read,
            piece => read.extend(piece),
        }
    }
}

/// How many entries a batch overwrites, the sizes of its entries, and whether it commits them.
fn batches() -> impl Strategy<Value = Vec<(u64, Vec<usize>, bool)>> {
    let size = prop_oneof![3 => 0..100_usize, 1 => 0..300_000_usize];
    let back = prop_oneof![2 => Just(0), 1 => 0..8_u64];
    vec((back, vec(size, 1..4), prop::bool::weighted(0.2)), 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn reads_skip_overwritten_entries_before_and_after_a_restart(
        batches in batches(),
        skipped in 0..60_usize,
        bytes in 1..600_000_u64,
    ) {
        let disk = SimDisk::new();
        let mut log = Log::create(disk.clone(), LAYOUT, IDENTITY, Membership::default())?;
        let (mut model, mut commit) = (Vec::new(), 0);
        for (term, (back, sizes, commits)) in (1..).zip(batches) {
            let kept = (model.len() as u64).saturating_sub(back).max(commit);
            let entries = (kept + 1..).zip(sizes).map(|(index, size)| entry(index, term, size));
            let entries = Vec::from_iter(entries);
            model.truncate(kept as usize);
            model.extend(entries.clone());
            commit = if commits { model.len() as u64 } else { commit };
            append(&mut log, entries, commit);
        }
        let skipped = skipped % model.len();
        let first = skipped as u64 + 1;
        prop_assert!(read_all(&log, &disk.reader(), first, bytes) == model[skipped..]);

        drop(log);
        let (log, recovered, evicted) = Log::open_lazily(disk.clone(), LAYOUT)?.unwrap();
        prop_assert!(evicted.indexes().eq(1..=commit));
        prop_assert!(recovered.entries == model[commit as usize..]);
        prop_assert!(read_all(&log, &disk.reader(), first, bytes) == model[skipped..]);
    }
}

#[test]
fn real_files_are_read_while_they_are_written_and_compacted() {
    let directory = conclave_testkit::Scratch::new("log-reads");
    let disk = FileDisk::open(directory.join("log")).unwrap();
    let reader = disk.reader();
    let mut log = Log::create(disk, LAYOUT, IDENTITY, Membership::default()).unwrap();
    let entries = Vec::from_iter((1..=30).map(|index| entry(index, 1, 100_001)));
    for (count, entry) in (1..).zip(&entries) {
        append(&mut log, vec![entry.clone()], 0);
        assert!(read_all(&log, &reader, 1, 1) == entries[..count]);
    }
    let location = log.locate(1..5, u64::MAX);
    assert!(location.read(&reader).unwrap() == entries[..4]);
    assert!(log.compact(15).unwrap());
    assert!(matches!(location.read(&reader), Err(LogError::Io { .. })));
    assert!(read_all(&log, &reader, 1, 1).is_empty());
    assert!(read_all(&log, &reader, 16, 1) == entries[15..]);
}

#[test]
fn a_record_that_was_corrupted_after_the_start_is_not_returned() {
    let mut disk = SimDisk::new();
    let mut log = Log::create(
        disk.clone(),
        Layout::default(),
        IDENTITY,
        Membership::default(),
    )
    .unwrap();
    append(&mut log, vec![entry(1, 1, 10_000)], 1);
    let name = disk.list().unwrap().remove(0);
    disk.damage(&name, |bytes| bytes[5_000] ^= 1);
    let read = log.locate(1..2, 1).read(&disk.reader());
    assert!(matches!(read, Err(LogError::Damaged { .. })), "{read:?}");
}
