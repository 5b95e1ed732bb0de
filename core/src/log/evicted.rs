//! What stays in memory of entries whose data is only on disk.

use std::{collections::VecDeque, ops::Range};

use super::LogEntry;
use crate::ids::{Index, Term};

/// The oldest entries of a log, all committed, without their data. Its size depends on the number
/// of terms, not of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evicted {
    /// The first index of each term, oldest first.
    terms: VecDeque<(Index, Term)>,
    /// The index after the last entry, if there are any.
    end: Index,
    /// The membership entries among them that recovery found, with their data.
    pub(crate) changes: Vec<LogEntry>,
}

impl Evicted {
    /// The indexes of the entries; `0..0` if there are none.
    pub fn indexes(&self) -> Range<Index> {
        self.terms.front().map_or(0..0, |first| first.0..self.end)
    }

    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        let run = self.terms.partition_point(|(first, _)| *first <= index);
        let (_, term) = self.terms.get(run.checked_sub(1)?)?;
        (index < self.end).then_some(*term)
    }

    /// Adds the entry after the last one.
    pub(crate) fn push(&mut self, index: Index, term: Term) {
        debug_assert!(self.terms.is_empty() || index == self.end, "gap in the log");
        if self.terms.back().is_none_or(|last| last.1 != term) {
            self.terms.push_back((index, term));
        }
        self.end = index + 1;
    }

    /// Forgets the entries from `index` on.
    pub(super) fn truncate(&mut self, index: Index) {
        if index < self.end {
            self.terms.retain(|(first, _)| *first < index);
            self.changes.retain(|change| change.index < index);
            self.end = index;
        }
    }

    /// Forgets the entries up to `index`.
    pub(crate) fn compact(&mut self, index: Index) {
        let next = self.term(index + 1).map(|term| (index + 1, term));
        self.terms.retain(|(first, _)| *first > index + 1);
        if let Some(next) = next {
            self.terms.push_front(next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_survive_truncation_and_compaction() {
        let mut evicted = Evicted::default();
        (5..35).for_each(|index| evicted.push(index, index / 10 + 1));
        let terms = |evicted: &Evicted, of: [Index; 4]| of.map(|it| evicted.term(it).unwrap_or(0));
        assert_eq!(terms(&evicted, [4, 5, 34, 35]), [0, 1, 4, 0]);
        evicted.compact(2);
        assert_eq!(evicted.indexes(), 5..35);
        evicted.compact(14);
        evicted.truncate(30);
        assert_eq!(terms(&evicted, [14, 15, 29, 30]), [0, 2, 3, 0]);
        evicted.compact(19);
        assert_eq!(evicted.indexes(), 20..30);
        evicted.compact(29);
        assert_eq!(evicted.indexes(), 0..0);
    }
}
