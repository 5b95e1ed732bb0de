//! Snapshots without a valid hash, as `--skip-hash-check` accepts them, including the trial restore.
//!
//! The first byte of an input selects its form. The rest is a file, or else the records of a
//! checkpoint, which are exported or put into a file of version 0.1.0. In a file, few mutations get
//! past the checks of its pages, and none can change the length of a record.
//!
//! A file that is accepted must have the same contents once it has a hash, and an exported one must
//! have the revision and the sessions that were written.

#![no_main]

use std::{fs, io::Write as _, sync::Arc};

use aws_lc_rs::digest::{SHA256, digest};
use conclave_core::checkpoint;
use conclave_fuzz::{checkpoints, repair, seeds, target};
use conclave_proto::internal::checkpoint_record::Record;
use conclave_server::{
    fuzzing::export,
    storage::snapshot::{Contents, Snapshot},
};

target!(seeds, check);

const FILE: u8 = 0;
const RECORDS: u8 = 1;
const FIRST_FORMAT: u8 = 2;
/// The offsets of the two meta records in a database with pages of 4 KiB, and their size.
const METAS: [usize; 2] = [16, 4_096 + 16];
const META_BYTES: usize = 56;
/// A file without its hash has a multiple of this size.
const BLOCK_BYTES: usize = 512;

fn seeds() -> Vec<Vec<u8>> {
    let files = seeds::fixtures().map(|it| (FILE, fs::read(it.path().join("snapshot")).unwrap()));
    let files = files.inspect(|(_, it)| assert!(check_file(it).is_some(), "a fixture is intact"));
    let records = checkpoints::seeds()
        .into_iter()
        .flat_map(|it| [(RECORDS, it.clone()), (FIRST_FORMAT, it)]);
    files
        .chain(records)
        .map(|(form, it)| [vec![form], it].concat())
        .collect()
}

fn check(input: &[u8]) {
    match input {
        [FILE, file @ ..] => _ = check_file(file),
        [RECORDS, records @ ..] => check_records(records),
        [FIRST_FORMAT, records @ ..] => _ = check_file(&in_first_format(records)),
        _ => {}
    }
}

fn in_first_format(input: &[u8]) -> Vec<u8> {
    let mut file = b"conclave snapshot 1\n".to_vec();
    for record in checkpoints::records(input) {
        file.extend((record.len() as u32).to_be_bytes());
        file.extend_from_slice(&record);
    }
    file.resize((file.len() + 4).next_multiple_of(BLOCK_BYTES), 0);
    file
}

/// Returns the contents if the file is accepted.
fn check_file(file: &[u8]) -> Option<Contents> {
    let mut file = file[..file.len() / BLOCK_BYTES * BLOCK_BYTES].to_vec();
    for at in METAS {
        if let Some(meta) = file
            .get_mut(at..at + META_BYTES + 8)
            .filter(|it| it[0] == 0xED)
        {
            let fnv =
                |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
            let checksum = meta[..META_BYTES].iter().fold(0xCBF2_9CE4_8422_2325, fnv);
            repair(&mut meta[META_BYTES..], checksum);
        }
    }
    let contents = read(&file)?;
    file.extend(digest(&SHA256, &file).as_ref());
    assert_eq!(read(&file), Some(contents));
    Some(contents)
}

fn check_records(input: &[u8]) {
    let (records, mut revision) = (checkpoints::records(input), 0);
    for record in records.iter().filter_map(|it| checkpoint::decode(it)) {
        match record {
            Record::Manifest(manifest) => revision = manifest.revision,
            // An export trusts its state.
            Record::Unversioned(it)
                if !conclave_primitives::is_well_formed(
                    &checkpoint::keyspace_record(it.clone()).1,
                ) =>
            {
                return;
            }
            _ => {}
        }
    }
    let Ok(state) = checkpoints::read(&records) else {
        return;
    };
    let sessions = state.sessions() as u64;
    if let Some(contents) = read(&export(state).unwrap()) {
        assert_eq!((contents.revision, contents.leases), (revision, sessions));
    }
}

/// Reads a file as `snapshot status` does.
fn read(bytes: &[u8]) -> Option<Contents> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    let snapshot = Snapshot::of_file(file, Arc::default()).ok()?;
    let revision = snapshot.revision();
    snapshot.apply_version().ok()?;
    let contents = snapshot.contents().ok()?;
    assert_eq!(revision.unwrap(), contents.revision);
    Some(contents)
}
