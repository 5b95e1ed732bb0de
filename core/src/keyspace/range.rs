//! Key ranges, with etcd's semantics.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::{RESERVED, RESERVED_PREFIX};

/// A range of keys. It may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    start: Bytes,
    /// Never below `start`.
    end: Bound<Bytes>,
    /// Whether the range excludes internal keys.
    of_clients: bool,
}

impl KeyRange {
    /// The range `[key, end)` in wire format. An empty `end` selects only `key`; a single zero byte
    /// selects all keys from `key` on. The range is empty if `end <= key`.
    ///
    /// Internal keys are included only if the range starts among them: a client that reads or
    /// copies everything wants client-written keys, and could not write the others back.
    pub fn new(key: Bytes, end: Bytes) -> Self {
        let end = match &end[..] {
            [] => return Self::single(key),
            [0] => Bound::Unbounded,
            _ => Bound::Excluded(end.max(key.clone())),
        };
        Self {
            of_clients: !key.starts_with(RESERVED),
            start: key,
            end,
        }
    }

    /// A single key.
    pub fn single(key: Bytes) -> Self {
        Self {
            start: key.clone(),
            end: Bound::Included(key),
            of_clients: false,
        }
    }

    /// All keys that start with `prefix`, including internal ones. An empty prefix matches all.
    pub fn prefix(prefix: &[u8]) -> Self {
        let end = match prefix.iter().rposition(|byte| *byte != u8::MAX) {
            Some(last) => {
                let mut end = prefix[..=last].to_vec();
                end[last] += 1;
                Bound::Excluded(end.into())
            }
            None => Bound::Unbounded,
        };
        Self {
            start: Bytes::copy_from_slice(prefix),
            end,
            of_clients: false,
        }
    }

    /// Converts the range to wire format; see [`KeyRange::new`].
    pub(crate) fn into_wire(self) -> (Bytes, Bytes) {
        let end = match self.end {
            Bound::Included(_) => Bytes::new(),
            Bound::Excluded(end) => end,
            Bound::Unbounded => Bytes::from_static(b"\0"),
        };
        (self.start, end)
    }

    /// The same range without the keys before `key`.
    pub fn from(self, key: Bytes) -> Self {
        let start = self.start.max(key);
        let end = match self.end {
            Bound::Included(end) | Bound::Excluded(end) if end < start => {
                Bound::Excluded(start.clone())
            }
            end => end,
        };
        Self { start, end, ..self }
    }

    /// The same range without `key` and the keys after it. `key` must be within its bounds.
    pub(super) fn until(&self, key: Bytes) -> Self {
        Self {
            start: self.start.clone(),
            end: Bound::Excluded(key),
            ..*self
        }
    }

    /// Whether it is a range of several keys that excludes the internal ones.
    pub(super) fn is_of_clients(&self) -> bool {
        self.of_clients
    }

    /// Whether the range contains a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        RangeBounds::<[u8]>::contains(&self.bounds(), key) && !self.excludes(key)
    }

    /// Whether the range excludes this key even within its bounds.
    pub(crate) fn excludes(&self, key: &[u8]) -> bool {
        self.of_clients && key.starts_with(RESERVED_PREFIX)
    }

    /// The size of its bounds.
    pub(crate) fn bytes(&self) -> usize {
        let end = match &self.end {
            Bound::Included(end) | Bound::Excluded(end) => end.len(),
            Bound::Unbounded => 0,
        };
        self.start.len() + end
    }

    /// The key, if this is a single-key range.
    pub(crate) fn as_single(&self) -> Option<&Bytes> {
        matches!(self.end, Bound::Included(_)).then_some(&self.start)
    }

    pub(crate) fn start(&self) -> &Bytes {
        &self.start
    }

    pub(crate) fn end(&self) -> Bound<&Bytes> {
        self.end.as_ref()
    }

    /// The bounds for an ordered map. The range may [exclude](Self::excludes) keys between them.
    pub(super) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (
            Bound::Included(&self.start),
            self.end.as_ref().map(|end| &end[..]),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(
            Bytes::from_static(key.as_bytes()),
            Bytes::from_static(end.as_bytes()),
        )
    }

    #[test]
    fn an_empty_range_end_selects_a_single_key() {
        let one = range("b", "");
        assert!(one.contains(b"b"));
        assert!(!one.contains(b"a") && !one.contains(b"b\0"));
    }

    #[test]
    fn a_range_end_of_one_zero_byte_is_unbounded() {
        let tail = range("b", "\0");
        assert!(tail.contains(b"b") && tail.contains(b"\xff\xff"));
        assert!(!tail.contains(b"a"));
    }

    #[test]
    fn the_range_end_is_exclusive() {
        let span = range("a", "c");
        assert!(span.contains(b"a") && span.contains(b"b\xff"));
        assert!(!span.contains(b"c"));
    }

    #[test]
    fn client_ranges_exclude_internal_keys_unless_they_name_them() {
        let service = b"_conclave/elect/a/1";
        assert!(!range("\0", "\0").contains(service) && !range("_", "`").contains(service));
        assert!(range("_", "`").contains(b"_conclave") && range("_", "`").contains(b"_d"));
        assert!(range("_conclave/", "_conclave0").contains(service));
        assert!(range("_conclave/elect/a/1", "").contains(service));
        assert!(KeyRange::prefix(b"").contains(service));
        assert!(
            !range("\0", "\0")
                .from("_conclave/e".into())
                .contains(service)
        );
    }

    #[test]
    fn a_range_whose_end_is_not_above_its_start_is_empty() {
        for empty in [range("b", "b"), range("b", "a")] {
            assert!(!empty.contains(b"a") && !empty.contains(b"b"));
        }
    }

    #[test]
    fn a_range_can_be_continued_from_a_later_key() {
        let later = range("a", "d").from("c".into());
        assert!(later.contains(b"c") && !later.contains(b"b") && !later.contains(b"d"));
        for empty in [range("a", "c"), range("a", "")] {
            let empty = empty.from("e".into());
            assert!(!empty.contains(b"a") && !empty.contains(b"e"));
        }
        assert!(!range("b", "c").from("a".into()).contains(b"a"));
        assert!(range("a", "\0").from("b".into()).contains(b"z"));
    }

    #[test]
    fn a_prefix_range_contains_exactly_the_keys_with_that_prefix() {
        let prefix = KeyRange::prefix(b"ab");
        assert!(prefix.contains(b"ab") && prefix.contains(b"ab\xff\xff"));
        assert!(!prefix.contains(b"aa") && !prefix.contains(b"ac"));

        let carried = KeyRange::prefix(b"a\xff");
        assert!(carried.contains(b"a\xff\xff"));
        assert!(!carried.contains(b"b") && !carried.contains(b"a\xfe"));

        assert!(KeyRange::prefix(b"\xff\xff").contains(b"\xff\xff\xff"));
        assert!(KeyRange::prefix(b"").contains(b"anything"));
    }
}
