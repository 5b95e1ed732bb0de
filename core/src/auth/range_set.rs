//! A set of keys, stored as disjoint, non-adjacent ranges.

use bytes::Bytes;

/// Sorted ranges. An end of `None` is unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RangeSet(Vec<(Bytes, Option<Bytes>)>);

impl RangeSet {
    pub(super) const NONE: Self = Self(Vec::new());

    /// The union of ranges given in wire format.
    pub(super) fn union<'a>(ranges: impl Iterator<Item = (&'a Bytes, &'a Bytes)>) -> Self {
        let mut all: Vec<_> = ranges.map(|(key, end)| half_open(key, end)).collect();
        all.sort();
        let mut merged: Vec<(Bytes, Option<Bytes>)> = Vec::new();
        for (start, end) in all {
            match merged.last_mut() {
                Some((_, None)) => break,
                Some((_, Some(last))) if start <= *last => {
                    let longer = end.as_ref().is_none_or(|end| end > last);
                    if longer {
                        merged.last_mut().expect("the set is not empty").1 = end;
                    }
                }
                _ => merged.push((start, end)),
            }
        }
        Self(merged)
    }

    /// Whether the set contains the entire range. An empty range counts as its start key.
    pub(super) fn cover(&self, key: &Bytes, end: &Bytes) -> bool {
        let (start, end) = half_open(key, end);
        let next = self.0.partition_point(|(first, _)| *first <= start);
        let Some((_, last)) = next.checked_sub(1).map(|at| &self.0[at]) else {
            return false;
        };
        match (last, end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(last), Some(end)) => end <= *last,
        }
    }

    /// Whether the ranges contain every key of a set, in which `first_from` finds the lowest from a key
    /// on. It looks at one key for each range, so a large set costs no more than a small one.
    pub(super) fn cover_each<'k>(&self, first_from: impl Fn(&[u8]) -> Option<&'k Bytes>) -> bool {
        let mut from = Bytes::new();
        while let Some(key) = first_from(&from) {
            match self.first_from(key).filter(|(start, _)| start == key) {
                Some((_, Some(end))) => from = end,
                Some((_, None)) => break,
                None => return false,
            }
        }
        true
    }

    /// The first range that has keys from `key` on, without those before it.
    pub(super) fn first_from(&self, key: &Bytes) -> Option<(Bytes, Option<Bytes>)> {
        let is_before = |(_, end): &(_, Option<Bytes>)| end.as_ref().is_some_and(|end| end <= key);
        let (start, end) = self.0.get(self.0.partition_point(is_before))?;
        Some((start.max(key).clone(), end.clone()))
    }
}

/// Converts a range in wire format to `[start, end)`.
fn half_open(key: &Bytes, end: &Bytes) -> (Bytes, Option<Bytes>) {
    // Keys are never empty.
    let key = if key.is_empty() {
        &Bytes::from_static(b"\0")
    } else {
        key
    };
    let end = match &end[..] {
        [0] => None,
        _ if end > key => Some(end.clone()),
        _ => Some([key, &b"\0"[..]].concat().into()),
    };
    (key.clone(), end)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn union(ranges: &[(&'static str, &'static str)]) -> RangeSet {
        let ranges: Vec<(Bytes, Bytes)> = ranges
            .iter()
            .map(|(key, end)| ((*key).into(), (*end).into()))
            .collect();
        RangeSet::union(ranges.iter().map(|(key, end)| (key, end)))
    }

    #[test]
    fn the_union_of_permitted_ranges_covers_a_range() {
        let set = union(&[("b", "c"), ("a", "b"), ("k", ""), ("k1", "k2"), ("x", "\0")]);
        let covers = |key: &'static str, end: &'static str| set.cover(&key.into(), &end.into());
        for (key, end) in [
            ("a", "c"),
            ("a", ""),
            ("b7", "b9"),
            ("k", ""),
            ("x", "\0"),
            ("y", "z"),
            ("b", "a"),
        ] {
            assert!(covers(key, end), "{key} {end}");
        }
        for (key, end) in [
            ("a", "c1"),
            ("c", ""),
            ("k", "k1"),
            ("k0", ""),
            ("a", "\0"),
            ("\0", "\0"),
            ("", ""),
        ] {
            assert!(!covers(key, end), "{key} {end}");
        }
        assert!(union(&[("\0", "\0")]).cover(&"\0".into(), &"\0".into()));
        assert!(!union(&[]).cover(&"a".into(), &"".into()));
    }

    #[test]
    fn a_set_is_covered_if_each_key_is_and_takes_one_lookup_for_each_range() {
        let ranges = union(&[("b", "d"), ("e", ""), ("g", "\0")]);
        let all = ["a", "b", "c", "cc", "d", "e", "e\0", "g", "h"].map(Bytes::from);
        for bits in 0..1 << all.len() {
            let chosen = all.iter().enumerate().filter(|(at, _)| bits & 1 << at != 0);
            let keys = Vec::from_iter(chosen.map(|(_, key)| key));
            let lookups = Cell::new(0);
            let is_covered = ranges.cover_each(|from| {
                lookups.set(lookups.get() + 1);
                keys.iter().copied().find(|key| key[..] >= *from)
            });
            let one_by_one = keys.iter().all(|key| ranges.cover(key, &Bytes::new()));
            assert_eq!(is_covered, one_by_one, "{keys:?}");
            assert!(lookups.get() <= 3);
        }
    }
}
