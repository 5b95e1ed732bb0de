//! The release that upgrade tests start from.

use std::path::PathBuf;

use conclave_testkit::in_repository;

/// The highest apply version of the current code.
pub const APPLY_VERSION: u32 = 11;
/// The last release.
pub const LAST_RELEASE: &str = "0.1.7";
/// Its highest apply version.
pub const LAST_APPLY_VERSION: u32 = 10;
/// Whether an upgrade from the last release ends with a switch to a new apply version.
pub const UPGRADE_SWITCHES: bool = LAST_APPLY_VERSION < APPLY_VERSION;

/// The binary of a release.
pub fn released(version: &str) -> PathBuf {
    let path = in_repository(&format!("target/released/conclave-{version}"));
    assert!(path.exists(), "no {}: run .ci/released", path.display());
    path
}
