//! The data that releases have written; see `tests/released/README.md`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use conclave_harness::Directory;
use conclave_testkit::in_repository;

/// One fixture per release.
pub fn fixtures() -> Vec<PathBuf> {
    let entries = fs::read_dir(in_repository("tests/released")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let fixtures: Vec<_> = paths.filter(|path| path.is_dir()).collect();
    assert!(!fixtures.is_empty());
    fixtures
}

/// Unpacks a fixture into a new directory, which then contains `data` and `snapshot`.
pub fn unpacked(fixture: &Path) -> Directory {
    let directory = Directory::new("released");
    let unpacked = Command::new("tar")
        .arg("-xzf")
        .arg(fixture.join("stored.tar.gz"))
        .arg("-C")
        .arg(directory.path())
        .output()
        .unwrap();
    assert!(unpacked.status.success(), "{unpacked:?}");
    directory
}
