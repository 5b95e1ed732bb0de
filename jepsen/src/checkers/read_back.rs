//! Entries that a member reads from its disk are those that it logged last, without gaps.

use std::collections::BTreeMap;

use conclave_core::{ids::Index, log::LogEntry};

use super::{Verdict, broken};

const NAME: &str = "read_back";

/// A copy of each node's log.
#[derive(Debug, Default)]
pub(crate) struct ReadBack {
    logs: BTreeMap<usize, BTreeMap<Index, LogEntry>>,
}

impl ReadBack {
    /// A node logs consecutive entries, which replace its entries from the same index on.
    pub(crate) fn logs(&mut self, node: usize, entries: &[LogEntry]) {
        let log = self.logs.entry(node).or_default();
        if let Some(first) = entries.first() {
            log.split_off(&first.index);
        }
        log.extend(entries.iter().map(|entry| (entry.index, entry.clone())));
    }

    /// A node asked its disk for the entries from `first` on, and got these.
    pub(crate) fn read(&self, node: usize, first: Index, entries: &[LogEntry]) -> Verdict {
        let logged = |index| self.logs.get(&node)?.get(&index);
        let mut read = (first..).zip(entries);
        match read.find(|(index, entry)| logged(*index) != Some(entry)) {
            Some((index, LogEntry { term, .. })) => broken(
                NAME,
                format!("node {node} read an entry of term {term} that is not its entry {index}"),
            ),
            None if entries.is_empty() => broken(NAME, format!("node {node} lacks entry {first}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use conclave_core::log::EntryKind;

    use super::*;

    #[test]
    fn overwritten_skipped_and_missing_entries_are_rejected() {
        let entry = |index, term| LogEntry {
            index,
            term,
            kind: EntryKind::Normal,
            data: Default::default(),
        };
        let mut checker = ReadBack::default();
        checker.logs(0, &[entry(1, 1), entry(2, 1)]);
        checker.logs(0, &[entry(2, 2)]);
        assert_eq!(checker.read(0, 1, &[entry(1, 1), entry(2, 2)]), Ok(()));
        assert!(checker.read(0, 1, &[entry(1, 1), entry(2, 1)]).is_err());
        assert!(checker.read(0, 1, &[entry(2, 2)]).is_err());
        assert!(checker.read(0, 1, &[]).is_err());
    }
}
