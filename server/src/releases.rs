//! Which releases may be members of one cluster with this one.
//!
//! A rolling upgrade is possible only from the last release. For example, a member of 0.1.6 lacks
//! the apply version that a leader of this release switches to at once, and would stop at that entry.
//! So peers compare their releases when they connect, and reject any before `OLDEST_PEER`.

pub use conclave_core::apply_version::is_only_replayed;

/// The first release that supports [`APPLY_VERSION_SERVED_MIN`].
///
/// [`APPLY_VERSION_SERVED_MIN`]: conclave_core::apply_version::APPLY_VERSION_SERVED_MIN
pub(crate) const OLDEST_PEER: &str = "0.1.7";

/// Whether a peer that reports this version is rejected. The first releases report none.
pub(crate) fn is_too_old(version: &str) -> bool {
    numbers(version).lt(numbers(OLDEST_PEER))
}

fn numbers(version: &str) -> impl Iterator<Item = u32> {
    version
        .split(['.', '-', '+'])
        .map_while(|it| it.parse().ok())
}

/// Says that these peers are too old, and what to do about it.
pub fn rejection_of(peers: &str) -> String {
    format!(
        "the release of {peers} is older than {OLDEST_PEER}, so it cannot form a cluster with {}; \
         upgrade all members to {OLDEST_PEER} first, or stop all members and start them all on the \
         new release",
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_their_numbers() {
        for version in ["", "0.1.3", "0.1.6", "0.1", "latest"] {
            assert!(is_too_old(version), "{version}");
        }
        for version in [
            "0.1.7",
            "0.1.10",
            "0.2.0-rc.1",
            "1.0.0",
            env!("CARGO_PKG_VERSION"),
        ] {
            assert!(!is_too_old(version), "{version}");
        }
    }
}
