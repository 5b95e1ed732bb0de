//! Tells which release a peer runs, from the first frame of its last connection.

use conclave_proto::internal::PeerFrame;

/// Limits what a peer can put into status responses.
const VERSION_CHARS_MAX: usize = 64;

/// What a first frame shows about its sender. Releases before 0.1.3 send no version, and report
/// 0.1.0 elsewhere.
#[derive(Clone, Debug)]
pub(super) enum Release {
    Named(String),
    /// 0.1.0, 0.1.1, or a member of 0.1.2 that has just joined.
    WithoutLineage,
}

impl Release {
    pub(super) fn of_sender(frame: &PeerFrame) -> Self {
        match (frame.version.as_str(), frame.lineage.is_empty()) {
            ("", true) => Self::WithoutLineage,
            ("", false) => Self::Named("0.1.2".to_owned()),
            (version, _) => Self::Named(version.chars().take(VERSION_CHARS_MAX).collect()),
        }
    }

    /// Whether it precedes 0.1.4, and so never reports its load.
    pub(super) fn ignores_surveys(&self) -> bool {
        match self {
            Self::Named(version) => matches!(&**version, "0.1.2" | "0.1.3"),
            Self::WithoutLineage => true,
        }
    }

    /// The version, given the highest apply version that the member has published. A 0.1.1 member
    /// that holds an upgrade at apply version 1 passes for 0.1.0.
    pub(super) fn version(&self, apply_version_max: u32) -> Option<String> {
        match (self, apply_version_max) {
            (Self::Named(version), _) => Some(version.clone()),
            (Self::WithoutLineage, 0) => None,
            (Self::WithoutLineage, 1) => Some("0.1.0".to_owned()),
            (Self::WithoutLineage, 2..=4) => Some("0.1.1".to_owned()),
            (Self::WithoutLineage, 5..) => Some("0.1.2".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::Directory;

    use super::*;

    #[test]
    fn releases_are_told_apart_with_or_without_a_version() {
        let long = "é".repeat(1_000);
        for (version, directories, apply_version_max, expected) in [
            ("", 0, 0, None),
            ("", 0, 1, Some("0.1.0")),
            ("", 0, 4, Some("0.1.1")),
            ("", 1, 5, Some("0.1.2")),
            ("", 0, 5, Some("0.1.2")),
            // These two hold an upgrade.
            ("", 1, 4, Some("0.1.2")),
            ("0.1.3", 1, 4, Some("0.1.3")),
            (&long, 1, 5, Some(&long[..2 * VERSION_CHARS_MAX])),
        ] {
            let frame = PeerFrame {
                version: version.to_owned(),
                lineage: vec![Directory::default(); directories],
                ..PeerFrame::default()
            };
            let found = Release::of_sender(&frame).version(apply_version_max);
            assert_eq!(found.as_deref(), expected);
        }
    }
}
