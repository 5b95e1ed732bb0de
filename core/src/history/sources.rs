//! Detects the sources that flood the history with events, in constant time and space.
//!
//! Each category of the history has a fixed size. A queue that fails a million jobs overnight would
//! push out the one failure in another queue that an operator looks for in the morning. To prevent
//! that, `section` stores the events of *busy* sources apart, and limits how much they can push
//! out.
//!
//! Every event has two *sources*: the name that it is about, such as a lock or a queue, and the
//! client that caused it. Each source has a leaky bucket, and an event counts as busy if the bucket
//! of either source is full. For failed attempts, whose category has 3 MiB, the limits are:
//!
//! | source | burst | sustained rate |
//! |---|---|---|
//! | a name | 192 KiB, a sixteenth of the category | 768 KiB per day, a quarter of the category |
//! | a client, for its names that are not busy | four times as much | four times as much |
//!
//! The limit for clients catches one that uses a new name each time, such as `order-1`, `order-2`.
//!
//! There can be any number of sources, so they share a fixed table of buckets, as in a count-min
//! sketch. A source is hashed to two buckets, and is busy only if both are full. A quiet source is
//! thus rarely mistaken for a busy one, and the only harm is that its events may be dropped sooner.
//!
//! A client with endless names would still fill every bucket, and make all other names look busy.
//! So once a client has used half of its burst, its names are charged to a second table, except for
//! those that are busy in the first table already.
//!
//! The constants in this file are part of apply version 7. See also
//! `docs/internals/decisions/history.md`.

use conclave_proto::internal::CheckpointHistorySources;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Category, Event, Subject};

/// The time in which a bucket leaks the size of its category. A source can thus fill a quarter of
/// the category per day without becoming busy.
const CATEGORY_MS: u64 = 4 * 24 * 3_600_000;
/// A bucket is full if it takes longer than this to drain. It holds twice as much, so that a busy
/// source stays busy through a pause.
const FULL_MS: u64 = CATEGORY_MS / 16;
/// A client may cause this many times the events of one name before it is busy. That allows for a
/// few steady names, but catches a client that uses a new one each time.
const NAMES_PER_CLIENT: u64 = 4;
/// Buckets per table: two halves, each indexed by one byte of a source's hash.
const TABLE: usize = 2 * 256;
const SLOTS: usize = 2 * TABLE;

/// The cost of an event: the time in which a bucket leaks the size of that event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share(u64);

impl Share {
    pub(super) fn of(bytes: usize, category: Category) -> Self {
        Self(bytes as u64 * CATEGORY_MS / category.bytes_max() as u64)
    }
}

/// The hash of what an event is about, or of who caused it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source(u64);

impl Source {
    /// A lock, election, queue, schedule, user or role. The slots `NAME/INDEX` count as `NAME`.
    pub(super) fn named(name: &[u8]) -> Self {
        let digits = name.iter().rev().take_while(|it| it.is_ascii_digit());
        let slots = name[..name.len() - digits.count()].strip_suffix(b"/");
        Self(xxh3_64(slots.unwrap_or(name)))
    }

    /// The event's holder, or else its caller. An etcd lease as a holder has neither a user nor an
    /// address, so the caller is used then too.
    fn client_of(event: &Event) -> Self {
        let (user, address) = match &event.holder {
            Some(it) if !it.user.is_empty() || !it.address.is_empty() => (&it.user, &it.address),
            _ => (&event.user, &event.address),
        };
        Self(xxh3_64_with_seed(
            user.as_bytes(),
            xxh3_64(address.as_bytes()),
        ))
    }

    /// The name that an event is about. The names of sessions and key ranges rarely repeat, so
    /// those events are grouped by client instead, and key ranges also by top directory.
    fn name_of(event: &Event) -> Self {
        let of_client = |name| Self(xxh3_64_with_seed(name, Self::client_of(event).0));
        match event.subject() {
            Subject::Session => of_client(b""),
            Subject::Keys => of_client(top_directory(&event.name)),
            _ if !event.schedule.is_empty() => Self::named(event.schedule.as_bytes()),
            _ => Self::named(&event.name),
        }
    }

    /// The positions of this source's two buckets in the first table.
    fn slots(self) -> [usize; 2] {
        let [first, second, ..] = self.0.to_le_bytes().map(usize::from);
        [first, TABLE / 2 + second]
    }
}

/// The first part of a key, such as `app` for `/app/config`. Empty for `config`.
pub(crate) fn top_directory(key: &[u8]) -> &[u8] {
    let mut parts = key.split(|byte| *byte == b'/');
    parts.next_back();
    parts.find(|it| !it.is_empty()).unwrap_or_default()
}

/// Both tables of one category, one after the other. Empty until the first event.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Sources(Vec<Bucket>);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Bucket {
    /// The time at which the bucket will be empty.
    drained_ms: u64,
    /// The time of the last busy event of any name that is hashed to this bucket.
    busy_ms: u64,
}

impl Sources {
    /// Charges an event to its name and, unless that name is busy, to its client. Returns whether
    /// the event counts as busy.
    pub(super) fn charge(&mut self, event: &Event, Share(cost_ms): Share) -> bool {
        self.0.resize(SLOTS, Bucket::default());
        let name = Source::name_of(event);
        let client = Source::client_of(event).slots();
        let now_ms = event.time_ms;
        let is_heavy = self.level_ms(client, now_ms) > FULL_MS / 2;
        let charged = if is_heavy && self.level_ms(name.slots(), now_ms) <= FULL_MS {
            name.slots().map(|slot| TABLE + slot)
        } else {
            name.slots()
        };
        let is_busy = self.fills(charged, cost_ms, now_ms)
            || self.fills(client, cost_ms / NAMES_PER_CLIENT, now_ms);
        if is_busy {
            for slot in name.slots() {
                self.0[slot].busy_ms = self.0[slot].busy_ms.max(now_ms);
            }
        }
        is_busy
    }

    /// Adds to a source's buckets. Returns whether they are full.
    fn fills(&mut self, slots: [usize; 2], cost_ms: u64, now_ms: u64) -> bool {
        for slot in slots {
            let drained_ms = &mut self.0[slot].drained_ms;
            let level_ms = (drained_ms.saturating_sub(now_ms) + cost_ms).min(2 * FULL_MS);
            *drained_ms = now_ms.saturating_add(level_ms);
        }
        self.level_ms(slots, now_ms) > FULL_MS
    }

    /// How long the emptier of two buckets takes to drain.
    fn level_ms(&self, [first, second]: [usize; 2], now_ms: u64) -> u64 {
        let drained_ms = self.0[first].drained_ms.min(self.0[second].drained_ms);
        drained_ms.saturating_sub(now_ms)
    }

    /// No event with this name has counted as busy after this time.
    pub(super) fn busy_until_ms(&self, source: Source) -> u64 {
        let busy_ms = |slot: usize| self.0.get(slot).map_or(0, |it| it.busy_ms);
        let [first, second] = source.slots().map(busy_ms);
        first.min(second)
    }

    pub(super) fn to_schema(&self, dropped_ms: u64) -> CheckpointHistorySources {
        CheckpointHistorySources {
            dropped_ms,
            drained_ms: self.0.iter().map(|it| it.drained_ms).collect(),
            busy_ms: self.0.iter().map(|it| it.busy_ms).collect(),
        }
    }

    /// `None` if the record is malformed.
    pub(super) fn from_schema(stored: CheckpointHistorySources) -> Option<Self> {
        let lengths = (stored.drained_ms.len(), stored.busy_ms.len());
        let bucket = |(drained_ms, busy_ms)| Bucket {
            drained_ms,
            busy_ms,
        };
        let buckets = stored.drained_ms.into_iter().zip(stored.busy_ms);
        matches!(lengths, (0, 0) | (SLOTS, SLOTS)).then(|| Self(buckets.map(bucket).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::event;

    #[test]
    fn slots_count_together_and_a_busy_name_recovers() {
        let mut sources = Sources::default();
        let mut charge = |name: &str, time_ms| {
            let event = Event {
                time_ms,
                ..event(Subject::Lock, name, "")
            };
            sources.charge(&event, Share(FULL_MS / 10))
        };
        let slots = Vec::from_iter((0..12).map(|index| charge(&format!("shards/{index}"), 1)));
        assert_eq!(slots.iter().position(|is_busy| *is_busy), Some(10));
        assert!(!charge("shards7", 1));
        assert!(!charge("shards/0", FULL_MS));
    }

    #[test]
    fn a_client_with_many_busy_names_keeps_its_quiet_ones() {
        let mut sources = Sources::default();
        let mut charge = |name: &str, time_ms| {
            let event = Event {
                time_ms,
                ..event(Subject::Queue, name, "")
            };
            sources.charge(&event, Share(FULL_MS / 100))
        };
        for time_ms in (0..4 * FULL_MS).step_by(10_000) {
            for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
                charge(name, time_ms);
            }
            let is_checked = time_ms >= 2 * FULL_MS && time_ms % 3_600_000 == 0;
            assert!(!is_checked || !charge("billing", time_ms), "{time_ms}");
        }
    }

    #[test]
    fn a_client_with_endless_names_leaves_the_others_quiet() {
        let mut sources = Sources::default();
        let mut charge = |name: &str, address: &str| {
            let event = Event {
                address: address.to_owned(),
                ..event(Subject::Lock, name, "")
            };
            sources.charge(&event, Share(FULL_MS / 10))
        };
        let orders = Vec::from_iter((0..10_000).map(|it| charge(&format!("order-{it}"), "a")));
        assert!(orders[41..].iter().all(|is_busy| *is_busy));
        assert!(!charge("deploy", "b"));
    }
}
