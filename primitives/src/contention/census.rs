//! Counts the locks and elections that are held, for the metrics. Counting on demand keeps that
//! work out of every acquire and release.

use bytes::Bytes;
use conclave_core::limits::LIST_NAMES_MAX;

use super::{Contenders, Standing};

/// The names that have a holder, apart from slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// A shared lock or a semaphore counts once.
    pub locks: u64,
    /// Those that have a leader.
    pub elections: u64,
}

impl Contenders {
    pub(crate) fn count_held(&self, census: &mut Census, after: Bytes) -> Option<Bytes> {
        for (examined, first) in (1..).zip(self.firsts_after(after)) {
            let holds = |ticket| self.standing(ticket) == Standing::Holds;
            if holds(first) || self.admitted(&first.lock()).any(holds) {
                match self.candidates.get(first) {
                    None => census.locks += 1,
                    Some(campaign) => census.elections += u64::from(!campaign.slot),
                }
            }
            if LIST_NAMES_MAX == examined {
                return Some(first.lock());
            }
        }
        None
    }
}
