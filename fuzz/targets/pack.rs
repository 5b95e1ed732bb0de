//! Packs of job bodies. Each file is three parts of the input: the two copies of its index without
//! their padding, and its frames.
//!
//! A merge must keep every payload that could be read, and so must a copy into another store.

#![no_main]

use std::{collections::BTreeMap, fs, sync::Arc};

use bytes::Buf as _;
use conclave_core::{
    disk::{Disk as _, SimDisk},
    payloads::{Importer, Payload, Store, Tolerance, pack_name},
};
use conclave_fuzz::{join, repair, seeds, split, target};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

target!(seeds, check);

/// The sizes of the format; see `core/src/payloads/pack.rs`.
const BLOCK_BYTES: usize = 4_096;
const HEAD_BYTES: usize = 12;
const ENTRY_BYTES: usize = 12;

fn seeds() -> Vec<Vec<u8>> {
    let mut inputs = Vec::new();
    for fixture in seeds::fixtures() {
        for path in seeds::entries(&fixture.path().join("data/payloads")) {
            let file = fs::read(path).unwrap();
            if let Some(end) = end_of_entries(&file) {
                let index = &file[..end + 8];
                let parts = [index, index, &file[2 * BLOCK_BYTES..]];
                assert_eq!(assemble(parts), file, "the repair follows the format");
                let pack = join(parts);
                inputs.extend([join([&pack, &pack]), pack]);
            }
        }
    }
    inputs
}

fn check(input: &[u8]) {
    let mut disk = SimDisk::new();
    for (number, parts) in (1..=8).zip(split(input).as_chunks().0) {
        disk.write(&pack_name(number), 0, &assemble(*parts))
            .unwrap();
    }
    let store = open(&disk);
    let intact = read_all(&store);
    let mut verified = 0;
    while let Some((number, _)) = store.verify_after(verified) {
        verified = number;
    }
    store.reread_corrupt();
    while store.merge(Tolerance::Low).unwrap() {}
    assert_eq!(read_all(&open(&disk)), intact, "after merging");

    let other = SimDisk::new();
    let mut importer = Importer::new(open(&other));
    for payload in intact.values() {
        assert_eq!(
            store.read(&[payload.reference()]),
            [Ok(payload.clone().into_data())]
        );
        importer.push(payload.clone()).unwrap();
    }
    importer.flush().unwrap();
    assert_eq!(read_all(&open(&other)), intact, "after copying");
}

fn open(disk: &SimDisk) -> Arc<Store> {
    Store::open(disk.clone(), disk.shared_reader(), 40_000).unwrap()
}

fn read_all(store: &Store) -> BTreeMap<u64, Payload> {
    store
        .read_some(&mut &store.ids_after(0)[..], u64::MAX)
        .intact
}

/// Where the hash of an index begins, if the index has room for it.
fn end_of_entries(index: &[u8]) -> Option<usize> {
    let count = index.get(8..)?.try_get_u32_le().ok()? as usize;
    Some(HEAD_BYTES + count * ENTRY_BYTES).filter(|end| end + 8 <= index.len())
}

/// Lays out a file, and repairs its hashes.
fn assemble(parts: [&[u8]; 3]) -> Vec<u8> {
    let [mut first, mut second, mut frames] = parts.map(<[u8]>::to_vec);
    let padded = first.len().max(second.len()).next_multiple_of(BLOCK_BYTES);
    for index in [&mut second, &mut first] {
        index.resize(padded, 0);
        if let Some(end) = end_of_entries(index) {
            let hash = xxh3_64(&index[..end]);
            repair(&mut index[end..], hash);
            repair_frames(&index[HEAD_BYTES..end], &mut frames);
        }
    }
    let blocks = first.chunks(BLOCK_BYTES).zip(second.chunks(BLOCK_BYTES));
    Vec::from_iter(blocks.flat_map(<[_; 2]>::from).chain([&frames[..]])).concat()
}

fn repair_frames(entries: &[u8], mut frames: &mut [u8]) {
    for mut entry in entries.chunks(ENTRY_BYTES) {
        let (id, bytes) = (entry.get_u64_le(), entry.get_u32_le() as usize);
        let Some(frame) = frames.split_off_mut(..8 + bytes) else {
            return;
        };
        let hash = xxh3_64_with_seed(&frame[8..], id);
        repair(frame, hash);
    }
}
