//! Fuzzes snapshots of releases and of etcd, since `--skip-hash-check` accepts corrupt files.

use std::{env, fs, os::unix::fs::FileExt as _};

use conclave_server::storage::snapshot::{Origin, Snapshot};
use conclave_testkit::in_repository;

use crate::support::fixtures::{fixtures, unpacked};

/// Reading an unverified file includes a first start on it, so a panic at startup fails this test.
#[test]
#[ignore = ".ci/run disks"]
fn a_corrupt_snapshot_is_rejected_or_loads_completely() {
    // A step of 1 tries every mask on every byte in use. With a larger one, the seed selects which.
    let number = |name, default: usize| env::var(name).map_or(default, |it| it.parse().unwrap());
    let step = number("CONCLAVE_FUZZ_STEP", 211);
    let first = number("PROPTEST_RNG_SEED", 0) % step;
    let of_etcd = in_repository("tests/etcd/fixture");
    for fixture in fixtures().into_iter().chain([of_etcd]) {
        let directory = unpacked(&fixture);
        let path = directory.path().join("snapshot");
        let read = || Snapshot::open(&path)?.contents();
        let (intact, bytes) = (read().unwrap(), fs::read(&path).unwrap());
        let file = fs::File::options().write(true).open(&path).unwrap();
        let in_use = (0..bytes.len())
            .filter(|at| bytes[at.saturating_sub(8)..=*at].iter().any(|it| *it != 0));
        let masks = [1, 2, 4, 8, 16, 32, 64, 128, 0x55, 0xFF];
        let mut rejected = 0;
        for (at, mask) in in_use
            .flat_map(|at| masks.map(|mask| (at, mask)))
            .skip(first)
            .step_by(step)
        {
            file.write_all_at(&[bytes[at] ^ mask], at as u64).unwrap();
            match read() {
                Ok(mut contents) => {
                    // Key names in etcd's files have no checksum. A corrupt name turns a version
                    // into a separate key, or merges it with another key.
                    if intact.origin == Origin::Etcd && contents.keys.abs_diff(intact.keys) == 1 {
                        contents.keys = intact.keys;
                    }
                    assert_eq!(contents, intact, "mask {mask} at {at}");
                }
                Err(_) => rejected += 1,
            }
            file.write_all_at(&bytes[at..=at], at as u64).unwrap();
        }
        assert!(rejected > 0);
        file.set_len(bytes.len() as u64 - 32).unwrap();
        assert_eq!(read().unwrap(), intact, "without its hash");
    }
}

/// Applying never ended with such a file, if a job awaited a failed batch.
#[test]
fn a_snapshot_whose_highest_job_number_is_too_low_is_rejected() {
    let directory = unpacked(&fixtures().into_iter().max().unwrap());
    let path = directory.path().join("snapshot");
    let mut bytes = fs::read(&path).unwrap();
    let key = b"job-number";
    let at = bytes.windows(key.len()).position(|it| it == key).unwrap() + key.len();
    // The record's value follows: its tag, its length, and the tag of the number.
    let (length, number) = (usize::from(bytes[at + 1]), at + 3);
    bytes[number..number + length - 1].fill(0x80);
    bytes[number + length - 2] = 0;
    fs::write(&path, bytes).unwrap();
    let error = Snapshot::open(&path).unwrap().contents().unwrap_err();
    assert!(error.to_string().contains("corrupt"), "{error}");
}

/// The job would later overwrite that result, whose timer would then be due for ever.
#[test]
fn a_snapshot_with_a_result_of_an_unfinished_job_is_rejected() {
    let fixture = fixtures().into_iter().find(|it| it.ends_with("0.1.4"));
    let directory = unpacked(&fixture.unwrap());
    let path = directory.path().join("snapshot");
    let mut bytes = fs::read(&path).unwrap();
    let key = [&b"job-result/"[..], &15_u64.to_be_bytes()].concat();
    let last = bytes.windows(key.len()).position(|it| it == key).unwrap() + key.len() - 1;
    // Job 14 is ready, 16 has failed, and 31 is yet to be put.
    for job in [14, 16, 31] {
        bytes[last] = job;
        fs::write(&path, &bytes).unwrap();
        let error = Snapshot::open(&path).unwrap().contents().unwrap_err();
        assert!(error.to_string().contains("corrupt"), "{error}");
    }
}

/// Sorting the waiters must end, although only one of them can be first.
#[test]
fn a_snapshot_with_two_chosen_waiters_in_an_election_loads() {
    let fixture = fixtures().into_iter().find(|it| it.ends_with("0.1.4"));
    let directory = unpacked(&fixture.unwrap());
    let path = directory.path().join("snapshot");
    let read = || Snapshot::open(&path).unwrap().contents().unwrap();
    let (intact, mut bytes) = (read(), fs::read(&path).unwrap());
    // In the campaign of a waiter, the tag of `original_revision` becomes that of `chosen`.
    let tag = &mut bytes[30_729];
    assert_eq!(*tag, 6 << 3);
    *tag = 7 << 3;
    fs::write(&path, bytes).unwrap();
    assert_eq!(read(), intact);
}
