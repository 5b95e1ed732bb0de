//! Checks that a full disk is plain to see, and that one alone costs no history.
//!
//! It judges by the simulated disks themselves, and not by what the members conclude from them.

use std::collections::BTreeMap;

use super::{Verdict, broken};

const NAME: &str = "full_disks";

/// A put without its bodies may wait this long for the pace of the log.
const PROMPT_US: u64 = 1_000_000;
/// A member repeats a report for a while, and the others believe it for ten seconds.
const REPORT_LASTS_US: u64 = 12_000_000;

/// How a put has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// It entered the log after waiting so long, with or without bodies.
    Proposed { waited_us: u64, has_bodies: bool },
    /// It was rejected as an overload, which clients retry.
    Overloaded,
    /// It was rejected with a cause other than the disk.
    OtherCause,
}

/// A put has ended this way, although its member knew that it does not fit on a disk.
pub(crate) fn put_without_room(end: End) -> Verdict {
    match end {
        End::Proposed {
            waited_us: ..=PROMPT_US,
            has_bodies: false,
        } => Ok(()),
        _ => broken(
            NAME,
            format!("a put that does not fit on a disk was {end:?}"),
        ),
    }
}

#[derive(Debug, Default)]
pub(crate) struct FullDisks {
    /// By node: when its disk last had little room beside the history of keys.
    tight_us: BTreeMap<usize, u64>,
}

impl FullDisks {
    pub(crate) fn is_tight(&mut self, node: usize, now_us: u64) {
        self.tight_us.insert(node, now_us);
    }

    /// A leader compacts the history early for disk space.
    pub(crate) fn compacts(&self, voters: usize, now_us: u64) -> Verdict {
        let tight = self
            .tight_us
            .values()
            .filter(|it| now_us <= **it + REPORT_LASTS_US)
            .count();
        match tight > voters / 2 {
            true => Ok(()),
            false => broken(
                NAME,
                format!("the history was compacted for {tight} of {voters} disks"),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_majority_excuses_a_compaction() {
        let mut disks = FullDisks::default();
        disks.is_tight(0, 0);
        assert!(disks.compacts(3, 1).is_err());
        disks.is_tight(1, 1);
        assert_eq!(disks.compacts(3, 2), Ok(()));
        assert!(disks.compacts(3, REPORT_LASTS_US + 1).is_err());
    }
}
