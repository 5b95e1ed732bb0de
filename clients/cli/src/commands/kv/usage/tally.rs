//! Sums up keys one level below a prefix, and keeps only the largest sums.
//!
//! A million keys may have a million different prefixes. But keys arrive in order, so `app/a` and
//! `app/b` are adjacent, and the sum for `app/` is complete when `apple` follows. It then competes
//! for a place among the largest, and is otherwise only counted.

use std::{cmp::Reverse, collections::BTreeMap};

/// The keys with one prefix, or a single key that has no further level.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) name: Vec<u8>,
    pub(super) is_prefix: bool,
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The totals, which include the omitted entries.
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// The largest first, and equal ones by name.
    pub(super) largest: Vec<Entry>,
    /// The number of other entries.
    pub(super) omitted: usize,
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    prefix_bytes: usize,
    /// 0 for no limit.
    limit: usize,
    open: Option<Entry>,
    /// By size, and then by the number of keys before them.
    largest: BTreeMap<(Reverse<u64>, u64), Entry>,
    totals: Usage,
}

impl Tally {
    pub(super) fn new(prefix_bytes: usize, limit: usize) -> Self {
        Self {
            prefix_bytes,
            limit,
            ..Self::default()
        }
    }

    /// Adds the next key, which must have the prefix.
    pub(super) fn add(&mut self, key: &[u8], bytes: u64) {
        let level = next_level(key, self.prefix_bytes);
        let name = level.unwrap_or(key);
        if self.open.as_ref().is_some_and(|it| it.name != name) {
            self.close();
        }
        let entry = self.open.get_or_insert_with(|| Entry {
            name: name.to_vec(),
            is_prefix: level.is_some(),
            keys: 0,
            bytes: 0,
        });
        entry.keys += 1;
        entry.bytes += bytes;
    }

    pub(super) fn finish(mut self) -> Usage {
        self.close();
        Usage {
            largest: self.largest.into_values().collect(),
            ..self.totals
        }
    }

    fn close(&mut self) {
        let Some(entry) = self.open.take() else {
            return;
        };
        let rank = (Reverse(entry.bytes), self.totals.keys);
        self.totals.keys += entry.keys;
        self.totals.bytes += entry.bytes;
        self.largest.insert(rank, entry);
        if self.limit != 0 && self.largest.len() > self.limit {
            self.largest.pop_last();
            self.totals.omitted += 1;
        }
    }
}

/// A key up to the `/` that ends its next level. Slashes right after the prefix end none, or all
/// keys of Kubernetes would be shown as `/`.
fn next_level(key: &[u8], prefix_bytes: usize) -> Option<&[u8]> {
    let rest = key.iter().enumerate().skip(prefix_bytes);
    let mut rest = rest.skip_while(|(_, byte)| **byte == b'/');
    let (end, _) = rest.find(|(_, byte)| **byte == b'/')?;
    Some(&key[..=end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_ends_at_the_first_slash_after_a_name() {
        for (prefix, key, level) in [
            ("", "a/b/c", Some("a/")),
            ("", "a/", Some("a/")),
            ("", "a", None),
            ("", "/registry/pods/a", Some("/registry/")),
            ("a", "a/b/c", Some("a/b/")),
            ("a", "ab/c", Some("ab/")),
            ("a/", "a/", None),
            ("a/", "a//", None),
        ] {
            let found = next_level(key.as_bytes(), prefix.len());
            assert_eq!(found, level.map(str::as_bytes), "{key} under {prefix}");
        }
    }

    #[test]
    fn only_the_largest_entries_are_kept_but_all_are_counted() {
        let mut tally = Tally::new(0, 2);
        for (key, bytes) in [("a", 5), ("a/1", 3), ("a/2", 4), ("b", 1), ("c/1", 5)] {
            tally.add(key.as_bytes(), bytes);
            assert!(tally.largest.len() <= 2);
        }
        let usage = tally.finish();
        let largest = usage
            .largest
            .iter()
            .map(|it| (&it.name[..], it.keys, it.bytes));
        assert!(largest.eq([(&b"a/"[..], 2, 7), (&b"a"[..], 1, 5)]));
        assert_eq!((usage.keys, usage.bytes, usage.omitted), (5, 18, 2));
    }
}
