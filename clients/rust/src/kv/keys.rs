//! Keys, key ranges and key events.

use bytes::Bytes;
use conclave_proto::etcd::mvccpb;

pub use conclave_proto::etcd::mvccpb::KeyValue;

use crate::namespace::strip_fields;

/// One key, or a range of keys in byte order. Strings and byte slices convert into a single key.
#[derive(Clone, Debug, Eq)]
pub struct KeyRange {
    pub(crate) key: Bytes,
    /// The range end in etcd's encoding: empty for a single key, a zero byte for no upper bound.
    pub(crate) end: Bytes,
    /// It has all keys only because a name was empty, which is too little for a delete.
    pub(super) is_unnamed: bool,
}

impl PartialEq for KeyRange {
    fn eq(&self, other: &KeyRange) -> bool {
        (&self.key, &self.end) == (&other.key, &other.end)
    }
}

/// The end of a range that has no upper bound.
const NO_END: &[u8] = b"\0";

impl KeyRange {
    /// One key, which must not be empty.
    pub fn key(key: impl Into<Bytes>) -> KeyRange {
        KeyRange::between(key, Bytes::new())
    }

    /// All keys with this prefix; all keys if it is empty, but a delete then fails and needs
    /// [`KeyRange::all`].
    pub fn prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let key = prefix.into();
        if key.is_empty() {
            return KeyRange::all_by_default();
        }
        let last = key.iter().rposition(|byte| *byte != u8::MAX);
        let end = last.map_or_else(
            || Bytes::from_static(NO_END),
            |last| {
                let mut end = key[..=last].to_vec();
                end[last] += 1;
                end.into()
            },
        );
        KeyRange::between(key, end)
    }

    /// This key and all keys after it.
    pub fn starting_at(key: impl Into<Bytes>) -> KeyRange {
        let key = key.into();
        if key.is_empty() {
            return KeyRange::all_by_default();
        }
        KeyRange::between(key, NO_END)
    }

    /// All keys from `key` (inclusive) to `end` (exclusive).
    pub fn between(key: impl Into<Bytes>, end: impl Into<Bytes>) -> KeyRange {
        KeyRange {
            key: key.into(),
            end: end.into(),
            is_unnamed: false,
        }
    }

    /// All keys.
    pub fn all() -> KeyRange {
        KeyRange::between(NO_END, NO_END)
    }

    fn all_by_default() -> KeyRange {
        KeyRange {
            is_unnamed: true,
            ..KeyRange::all()
        }
    }

    /// What is left of a range of several keys after one of them.
    #[doc(hidden)]
    #[must_use]
    pub fn after(&self, key: &[u8]) -> KeyRange {
        KeyRange::between([key, b"\0"].concat(), self.end.clone())
    }
}

macro_rules! one_key {
    ($($type:ty),*) => {
        $(impl From<$type> for KeyRange {
            fn from(key: $type) -> KeyRange {
                KeyRange::key(Bytes::copy_from_slice(key.as_ref()))
            }
        })*
    };
}

one_key!(&str, &String, String, &[u8], Vec<u8>, &Bytes);

impl From<Bytes> for KeyRange {
    fn from(key: Bytes) -> KeyRange {
        KeyRange::key(key)
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Whether the key was written or deleted.
    pub kind: EventKind,
    /// The key after the event. For a deletion, only `key` and `mod_revision` are set;
    /// `mod_revision` is the revision of the deletion.
    pub kv: KeyValue,
    /// The key before the event, if the watch requested it, the key existed, and that version is
    /// not compacted.
    pub previous: Option<KeyValue>,
}

strip_fields! {
    Event: kv, previous;
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// It was written.
    Put,
    /// It was deleted.
    Delete,
}

impl Event {
    /// Whether this event created the key.
    pub fn is_creation(&self) -> bool {
        self.kind == EventKind::Put && self.kv.create_revision == self.kv.mod_revision
    }
}

impl From<mvccpb::Event> for Event {
    fn from(event: mvccpb::Event) -> Event {
        let kind = match event.r#type() {
            mvccpb::event::EventType::Put => EventKind::Put,
            mvccpb::event::EventType::Delete => EventKind::Delete,
        };
        Event {
            kind,
            kv: event.kv.unwrap_or_default(),
            previous: event.prev_kv,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_range_ends_before_the_first_key_without_the_prefix() {
        let ends: [(&[u8], &[u8]); 4] = [
            (b"a", b"b"),
            (b"a\xff", b"b"),
            (b"ab\xff\xff", b"ac"),
            (b"\xff\xff", b"\0"),
        ];
        for (prefix, end) in ends {
            let range = KeyRange::prefix(prefix);
            assert_eq!((&range.key[..], &range.end[..]), (prefix, end));
        }
        assert_eq!(KeyRange::prefix(""), KeyRange::all());
        assert_eq!(KeyRange::from("a"), KeyRange::key("a"));
        assert_eq!(KeyRange::starting_at("a").end, NO_END);
    }
}
