//! The releases that upgrade tests start from.

use std::path::PathBuf;

use conclave_testkit::in_repository;

/// The highest apply version of the current code.
pub const APPLY_VERSION: u32 = 10;
/// The last release, and its highest apply version.
pub const LAST_RELEASE: (&str, u32) = ("0.1.6", 9);
/// The releases before it.
pub const OLDER_RELEASES: [(&str, u32); 6] = [
    ("0.1.0", 1),
    ("0.1.1", 4),
    ("0.1.2", 5),
    ("0.1.3", 6),
    ("0.1.4", 7),
    ("0.1.5", 8),
];
/// The last release with an older apply version, so that an upgrade from it ends with a switch.
pub const RELEASE_BEFORE_SWITCH: (&str, u32) = if LAST_RELEASE.1 < APPLY_VERSION {
    LAST_RELEASE
} else {
    OLDER_RELEASES[OLDER_RELEASES.len() - 1]
};
const _: () = assert!(RELEASE_BEFORE_SWITCH.1 < APPLY_VERSION);

/// The last release, and [`RELEASE_BEFORE_SWITCH`] if that is another.
pub fn recent_releases() -> Vec<(&'static str, u32)> {
    let mut releases = vec![LAST_RELEASE, RELEASE_BEFORE_SWITCH];
    releases.dedup();
    releases
}

/// The binary of a release.
pub fn released(version: &str) -> PathBuf {
    let path = in_repository(&format!("target/released/conclave-{version}"));
    assert!(path.exists(), "no {}: run .ci/released", path.display());
    path
}
