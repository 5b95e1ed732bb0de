//! Checks that a full disk is plain to see, and that one alone costs no history.
//!
//! It judges by the simulated disks themselves, and not by what the members conclude from them.

use std::collections::BTreeSet;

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
    /// Each measurement: its node, its time, and the free space beyond the reserve.
    measured: Vec<(usize, u64, u64)>,
}

impl FullDisks {
    pub(crate) fn measured(&mut self, node: usize, now_us: u64, spare_bytes: u64) {
        self.measured.push((node, now_us, spare_bytes));
    }

    /// A leader compacts the history early, for a state that needs at most this much disk space.
    pub(crate) fn compacts(&self, needed: u64, voters: usize, now_us: u64) -> Verdict {
        let tight = self
            .measured
            .iter()
            .filter(|(_, at_us, spare)| now_us <= at_us + REPORT_LASTS_US && *spare < needed);
        let tight = BTreeSet::from_iter(tight.map(|(node, ..)| node)).len();
        if tight > voters / 2 {
            Ok(())
        } else {
            broken(
                NAME,
                format!("the history was compacted for {tight} of {voters} disks"),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_majority_excuses_a_compaction() {
        let mut disks = FullDisks::default();
        disks.measured(0, 0, 5);
        disks.measured(1, 0, 50);
        assert!(disks.compacts(10, 3, 1).is_err());
        disks.measured(1, 1, 5);
        assert_eq!(disks.compacts(10, 3, 2), Ok(()));
        assert!(disks.compacts(10, 3, REPORT_LASTS_US + 1).is_err());
    }
}
