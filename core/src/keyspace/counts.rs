//! Remembers how many keys parts of the keyspace have, so that paging does not count them again.
//!
//! etcd's response to a page of 500 keys says how many keys the whole rest of the range has. Counting
//! them for every page makes a list of a million keys visit a billion.
//!
//! A long range is read in chunks anyway, so each chunk's count is kept as an *interval*. After the first
//! page of `a` to `z`, a member may know these:
//!
//! ```text
//! a         f         m         t       z
//! |  4,096  |  4,096  |  4,096  |       |
//!      ^ the next page starts at c
//! ```
//!
//! The next page reads its keys, counts from there to `f`, adds two intervals, and counts from `t` to the
//! end. It may start anywhere, which matters because a client takes turns among the members.
//!
//! Intervals are exact for one revision. A read at a later revision starts from a copy of them, corrected
//! by the keys that were created and deleted in between. Nothing here is replicated state: forgetting
//! an interval only costs time.

use std::{collections::VecDeque, ops::Bound};

use bytes::Bytes;

use super::{Filter, KeyRange, Keyspace, Piece, RESERVED_PREFIX, changes::Kind};
use crate::{ids::Revision, limits};

/// Revisions whose intervals are kept, in LRU order. Every list in progress needs its own, so with
/// more lists than this, pages count their ranges again.
const REVISIONS_MAX: usize = 32;
/// The memory for the intervals of all revisions. A million keys need about 40 KiB, so it fits
/// `REVISIONS_MAX` lists of that size.
const BYTES_MAX: usize = 2 << 20;
/// The most events by which intervals are corrected, which takes about as long as reading a chunk.
const EVENTS_MAX: usize = 2 * limits::READ_STEPS_MAX;
/// An interval that has grown beyond this is dropped, since a page within it counts up to its end.
const INTERVAL_KEYS_MAX: u64 = 2 * limits::READ_STEPS_MAX as u64;

/// The intervals of the revisions that were read last.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// The one that was used last is at the back.
    revisions: VecDeque<Intervals>,
}

#[derive(Clone, Debug, Default)]
struct Intervals {
    revision: Revision,
    /// In key order, and without overlaps.
    intervals: Vec<Interval>,
    bytes: usize,
}

/// There are `count` keys of clients from `start` up to, but not including, `end`.
#[derive(Clone, Debug)]
struct Interval {
    start: Bytes,
    end: Bytes,
    count: u64,
}

impl Counts {
    /// Like [`Keyspace::piece`], and all chunks together give the same result. But a chunk may end
    /// sooner, or count many more keys than it visits.
    pub(crate) fn piece(
        &mut self,
        keyspace: &Keyspace,
        range: &KeyRange,
        at: Revision,
        filter: &Filter,
        limit: usize,
        steps: usize,
    ) -> Piece {
        let read = |range: &KeyRange| keyspace.piece(range, at, filter, limit, steps);
        // A read that wants every key of its chunk has nothing to skip.
        if limit >= steps || !range.is_of_clients() {
            return read(range);
        }
        let Some(mut intervals) = self.take(at) else {
            let piece = read(range);
            // Only a range of several chunks is worth remembering.
            if piece.next.is_some() && piece.records.len() == limit {
                self.keep(self.derive(keyspace, at));
            }
            return piece;
        };
        let start = range.start();
        let mut piece = Piece::default();
        match intervals.within(range, start).first() {
            Some(interval) if limit == 0 && interval.start == start => {
                piece.next = Some(start.clone())
            }
            _ => piece = intervals.read_up_to_next(range, read),
        }
        if piece.records.len() == limit {
            intervals.skip(range, &mut piece);
        }
        self.keep(intervals);
        piece
    }

    fn take(&mut self, at: Revision) -> Option<Intervals> {
        let position = self.revisions.iter().rposition(|it| it.revision == at)?;
        self.revisions.remove(position)
    }

    fn keep(&mut self, intervals: Intervals) {
        self.revisions.push_back(intervals);
        while self.revisions.len() > REVISIONS_MAX || self.bytes() > BYTES_MAX {
            self.revisions.pop_front();
        }
    }

    fn bytes(&self) -> usize {
        self.revisions.iter().map(|it| it.bytes).sum()
    }

    /// The intervals of a new revision, as far as they follow from those of the nearest earlier one.
    fn derive(&self, keyspace: &Keyspace, at: Revision) -> Intervals {
        let earlier = self.revisions.iter().filter(|it| it.revision < at);
        let nearest = earlier.max_by_key(|it| it.revision);
        let derived = nearest.and_then(|it| it.corrected(keyspace, at));
        Intervals {
            revision: at,
            ..derived.unwrap_or_default()
        }
    }
}

impl Intervals {
    /// How many intervals start at or before this key.
    fn position_after(&self, key: &Bytes) -> usize {
        self.intervals
            .partition_point(|interval| interval.start <= key)
    }

    /// The intervals from this key on that end within the range.
    fn within(&self, range: &KeyRange, from: &Bytes) -> &[Interval] {
        let later = &self.intervals[self
            .intervals
            .partition_point(|interval| interval.start < from)..];
        &later[..later.partition_point(|interval| ends_after(range, &interval.end))]
    }

    /// Reads a chunk that ends before the next interval, and keeps its count.
    fn read_up_to_next(&mut self, range: &KeyRange, read: impl Fn(&KeyRange) -> Piece) -> Piece {
        let next = self.intervals.get(self.position_after(range.start()));
        let end = next.map(|interval| interval.start.clone());
        let end = end.filter(|end| ends_after(range, end));
        let mut piece = match &end {
            Some(end) => read(&range.until(end.clone())),
            None => read(range),
        };
        piece.next = piece.next.or(end);
        self.note(range.start(), &piece);
        piece
    }

    /// Keeps the count of a chunk, which must end before the next interval, unless it starts within one.
    fn note(&mut self, start: &Bytes, piece: &Piece) {
        let position = self.position_after(start);
        let is_within = self.intervals[..position]
            .last()
            .is_some_and(|it| it.end > start);
        if let Some(end) = piece.next.as_ref().filter(|_| !is_within) {
            // Copied, since a key may share its buffer with a whole request.
            let interval = Interval {
                start: Bytes::copy_from_slice(start),
                end: Bytes::copy_from_slice(end),
                count: piece.count,
            };
            self.bytes += interval.bytes();
            self.intervals.insert(position, interval);
        }
    }

    /// Extends a chunk by the intervals that follow it without a gap.
    ///
    /// It takes only half of those that are left in the range. The chunks of a count then get shorter
    /// towards its end, which shows a reader where to begin for the range's last keys.
    fn skip(&self, range: &KeyRange, piece: &mut Piece) {
        let Some(next) = &mut piece.next else {
            return;
        };
        let later = self.within(range, next);
        let mut end = &*next;
        for interval in &later[..later.len().div_ceil(2)] {
            if interval.start != end {
                break;
            }
            piece.count += interval.count;
            piece.steps += 1;
            end = &interval.end;
        }
        *next = end.clone();
    }

    /// The same intervals with their counts at a later revision. `None` if the events in between are
    /// compacted, or too many.
    fn corrected(&self, keyspace: &Keyspace, at: Revision) -> Option<Self> {
        let from = self.revision + 1;
        if from < keyspace.changes.complete_from() {
            return None;
        }
        let mut corrected = self.clone();
        let events = keyspace.changes.since(from);
        let mut events = events.take_while(|event| event.revision <= at);
        for event in events.by_ref().take(EVENTS_MAX) {
            match event.kind {
                Kind::Put if event.is_creation => corrected.add(&event.key, 1),
                Kind::Put => {}
                Kind::Delete => corrected.add(&event.key, -1),
            }
        }
        corrected
            .intervals
            .retain(|interval| interval.count <= INTERVAL_KEYS_MAX);
        corrected.bytes = corrected.intervals.iter().map(Interval::bytes).sum();
        events.next().is_none().then_some(corrected)
    }

    /// Changes the count of the interval that contains a key, if there is one.
    fn add(&mut self, key: &Bytes, keys: i64) {
        let position = self.position_after(key);
        if let Some(interval) = self.intervals[..position].last_mut()
            && interval.end > key
            && !key.starts_with(RESERVED_PREFIX)
        {
            interval.count = interval.count.saturating_add_signed(keys);
        }
    }
}

impl Interval {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.start.len() + self.end.len()
    }
}

/// Whether a range of several keys ends after this key.
fn ends_after(range: &KeyRange, key: &Bytes) -> bool {
    match range.end() {
        Bound::Included(end) | Bound::Excluded(end) => key < end,
        Bound::Unbounded => true,
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::keyspace::Record;

    /// Puts or deletes these keys, in one revision.
    fn write(keyspace: &mut Keyspace, writes: impl IntoIterator<Item = (Bytes, bool)>) {
        let mut overlay = keyspace.overlay();
        for (key, is_put) in writes {
            if is_put {
                overlay.put(key, Bytes::new(), None);
            } else {
                overlay.delete(&key);
            }
        }
        let writes = overlay.into_writes();
        keyspace.keep(writes);
    }

    /// Reads all chunks as a server does. Returns the first records, the count and the steps.
    fn page(
        counts: &mut Counts,
        keyspace: &Keyspace,
        mut range: KeyRange,
        at: Revision,
        limit: usize,
        steps: usize,
    ) -> (Vec<Record>, u64, usize) {
        let (mut records, mut count, mut visited) = (Vec::new(), 0, 0);
        loop {
            let left = limit - records.len();
            let piece = counts.piece(keyspace, &range, at, &Filter::default(), left, steps);
            records.extend(piece.records);
            (count, visited) = (count + piece.count, visited + piece.steps);
            match piece.next {
                Some(next) => range = range.from(next),
                None => return (records, count, visited),
            }
        }
    }

    fn numbered(number: usize) -> Bytes {
        format!("k/{number:06}").into()
    }

    /// Lists `keys` keys on one of three members, while other keys come and go.
    fn steps_of_a_list(keys: usize, is_pinned: bool) -> usize {
        let (mut keyspace, mut counts) = (Keyspace::new(), Counts::default());
        write(&mut keyspace, (0..keys).map(|it| (numbered(it), true)));
        let (first_revision, mut steps) = (keyspace.revision(), 0);
        for from in (0..keys).step_by(3 * 50) {
            let at = if is_pinned {
                first_revision
            } else {
                keyspace.revision()
            };
            let range = KeyRange::new(numbered(from), "k0".into());
            let expected = keyspace.range(&range, Some(at)).count() as u64;
            let (_, count, visited) = page(&mut counts, &keyspace, range, at, 50, 512);
            assert_eq!(count, expected);
            steps += visited;
            let created = [&numbered(keys - from - 1)[..], b"+"].concat();
            let writes = [(numbered(keys - from / 2), false), (created.into(), true)];
            write(&mut keyspace, writes);
        }
        steps
    }

    #[test]
    fn a_list_visits_each_key_a_fixed_number_of_times() {
        for is_pinned in [true, false] {
            let [short, long] = [3_000, 18_000].map(|keys| steps_of_a_list(keys, is_pinned));
            assert!(long < 8 * short, "{is_pinned}: {short} and {long} steps");
        }
    }

    #[test]
    fn intervals_are_not_corrected_by_only_some_of_the_events() {
        let (mut keyspace, mut counts) = (Keyspace::new(), Counts::default());
        let all = KeyRange::new("k/".into(), "k0".into());
        for (keys, is_put, expected) in [(20_000, true, 20_000), (EVENTS_MAX + 1, false, 11_807)] {
            write(
                &mut keyspace,
                (0..keys).rev().map(|it| (numbered(it), is_put)),
            );
            let at = keyspace.revision();
            assert_eq!(
                page(&mut counts, &keyspace, all.clone(), at, 0, 64).1,
                expected
            );
        }
    }

    #[test]
    fn long_keys_do_not_fill_the_memory() {
        let (mut keyspace, mut counts) = (Keyspace::new(), Counts::default());
        let long = |number| [&numbered(number)[..], &[0; 50_000]].concat().into();
        write(&mut keyspace, (0..100).map(|it| (long(it), true)));
        let (all, at) = (KeyRange::new("k/".into(), "k0".into()), keyspace.revision());
        assert_eq!(page(&mut counts, &keyspace, all, at, 0, 2).1, 100);
        assert!(counts.bytes() <= BYTES_MAX);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write(Vec<(Bytes, bool)>),
        /// At so many revisions before the newest.
        Compact(u64),
        Restart,
        /// With that many revisions, a limit and the steps per chunk.
        Read(KeyRange, u64, usize, usize),
    }

    /// Keys on both sides of the internal ones, and among them.
    fn key() -> impl Strategy<Value = Bytes> {
        let prefix = prop::sample::select(vec!["A", "_conclave/", "a"]);
        (prefix, 10..30).prop_map(|(prefix, number)| format!("{prefix}{number}").into())
    }

    fn step() -> impl Strategy<Value = Step> {
        let end = prop_oneof![key(), Just(Bytes::from("\0"))];
        let range = (key(), end).prop_map(|(key, end)| KeyRange::new(key, end));
        prop_oneof![
            6 => vec((key(), prop::bool::weighted(0.7)), 1..20).prop_map(Step::Write),
            1 => (0..3_u64).prop_map(Step::Compact),
            1 => Just(Step::Restart),
            12 => (range, 0..3_u64, 0..4_usize, 1..7_usize)
                .prop_map(|(range, age, limit, steps)| Step::Read(range, age, limit, steps)),
        ]
    }

    proptest! {
        #[test]
        fn pages_are_as_without_intervals(steps in vec(step(), 0..120)) {
            let (mut keyspace, mut counts) = (Keyspace::new(), Counts::default());
            for step in steps {
                let before = |age| keyspace.revision().saturating_sub(age).max(keyspace.compacted());
                match step {
                    Step::Write(writes) => write(&mut keyspace, writes),
                    Step::Compact(age) => {
                        keyspace.compact(before(age)).ok();
                        keyspace.sweep(usize::MAX);
                    }
                    // A member keeps its intervals when it installs a checkpoint.
                    Step::Restart => {
                        keyspace.freeze(true);
                        keyspace = Keyspace::restore(keyspace.read_frozen(usize::MAX).unwrap());
                    }
                    Step::Read(range, age, limit, steps) => {
                        let at = before(age);
                        let all = Vec::from_iter(keyspace.range(&range, Some(at)).cloned());
                        let (records, count, _) = page(&mut counts, &keyspace, range, at, limit, steps);
                        assert_eq!(count, all.len() as u64);
                        assert_eq!(records, all[..limit.min(all.len())]);
                    }
                }
            }
        }
    }
}
