//! Reads key events from the history.

use bytes::Bytes;

use super::{
    KeyRange, Keyspace, Record,
    changes::{Entry, Kind},
};
use crate::ids::Revision;

/// A revision's net effect on a key. Several writes to a key in one command produce one event, or
/// two if an existing key was deleted and recreated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key.
    pub key: Bytes,
    /// The revision.
    pub revision: Revision,
    /// The replaced or deleted version. May be missing at the compacted revision.
    pub before: Option<Record>,
    /// The new version; `None` if the key was deleted.
    pub after: Option<Record>,
}

impl Event {
    /// Its size, for event queue limits.
    pub fn bytes(&self) -> u64 {
        let versions = self.before.iter().chain(&self.after);
        versions.map(Record::bytes).sum::<u64>() + self.key.len() as u64
    }
}

/// A watcher's event filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interest {
    /// The watched keys.
    pub range: KeyRange,
    /// Whether to include puts.
    pub puts: bool,
    /// Whether to include deletions.
    pub deletes: bool,
}

impl Interest {
    fn includes(&self, kind: Kind) -> bool {
        match kind {
            Kind::Put => self.puts,
            Kind::Delete => self.deletes,
        }
    }

    /// Whether the event matches. Its key must be within the range's bounds.
    pub fn takes_event(&self, event: &Event) -> bool {
        let kind = match event.after {
            Some(_) => Kind::Put,
            None => Kind::Delete,
        };
        self.includes(kind) && !self.range.excludes(&event.key)
    }
}

/// A batch of events and the revision to continue from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Excerpt {
    /// In order. A revision's events are never split across batches.
    pub events: Vec<Event>,
    /// The revision to continue from. All earlier events are included.
    pub next: Revision,
    /// The number of changes scanned.
    pub looked_at: usize,
}

impl Keyspace {
    /// The lowest revision from which all events are known: the compacted revision or, between
    /// restoring a checkpoint and the next compaction, the one after it.
    pub fn complete_from(&self) -> Revision {
        self.changes.complete_from()
    }

    /// Whether all events matching `of` are known since `from`.
    pub fn knows_all(&self, of: &Interest, from: Revision) -> bool {
        if from >= self.complete_from() {
            return true;
        }
        // A live key last written before `from` has had no event since, unless a restore undid one.
        let single = of.range.as_single().filter(|_| from >= self.restored_at);
        single
            .and_then(|key| self.get(key))
            .is_some_and(|record| record.mod_revision < from)
    }

    /// The events of a revision. They must be known, see [`Self::complete_from`].
    pub fn events_of(&self, revision: Revision) -> impl Iterator<Item = Event> {
        let entries = self.changes.of(revision);
        entries.map(|entry| self.event(entry))
    }

    /// The keys that a revision changed, each with a closure that builds its event. A key can
    /// appear twice. The events must be known; see [`Self::complete_from`].
    pub(crate) fn changed_by(
        &self,
        revision: Revision,
    ) -> impl Iterator<Item = (&Bytes, impl FnOnce() -> Event)> {
        let entries = self.changes.of(revision);
        entries.map(|entry| (&entry.key, || self.event(entry)))
    }

    /// The events since `from`, which must all be known. Stops after about `max` changes or
    /// `max_bytes` of events, but always at a revision boundary.
    pub fn events_since(
        &self,
        of: &Interest,
        from: Revision,
        max: usize,
        max_bytes: u64,
    ) -> Excerpt {
        let mut taking = ExcerptBuilder {
            keyspace: self,
            of,
            max,
            max_bytes,
            bytes: 0,
            excerpt: Excerpt {
                next: from,
                ..Excerpt::default()
            },
        };
        let is_whole = match of.range.as_single() {
            Some(key) => taking.follow_key(key),
            None => taking.follow_all(),
        };
        if is_whole {
            taking.excerpt.next = self.revision + 1;
        }
        taking.excerpt
    }

    fn event(&self, entry: &Entry) -> Event {
        let Entry {
            revision,
            kind,
            key,
            ..
        } = entry;
        let after = match kind {
            Kind::Put => self.made_at(key, *revision),
            Kind::Delete => None,
        };
        let is_new = after.is_some_and(|after| after.create_revision == *revision);
        let before = if is_new {
            None
        } else {
            self.past.ended_at(key, *revision)
        };
        Event {
            key: key.clone(),
            revision: *revision,
            before: before.cloned(),
            after: after.cloned(),
        }
    }

    /// The version of a key that a revision wrote.
    fn made_at(&self, key: &Bytes, revision: Revision) -> Option<&Record> {
        let live = self.get(key);
        live.filter(|record| record.mod_revision == revision)
            .or_else(|| {
                let (_, record) = self.past.first_of(key, revision + 1)?;
                (record.mod_revision == revision).then_some(record)
            })
    }

    /// Derives a key's events at `revision` from its versions, matching the change index.
    /// `revision` must be above the compacted one.
    fn changes_of(&self, key: &Bytes, revision: Revision) -> impl Iterator<Item = Entry> {
        let made = self.made_at(key, revision);
        let has_ended = self.past.ended_at(key, revision).is_some();
        let is_deleted = has_ended && made.is_none_or(|made| made.create_revision == revision);
        let kinds = [
            is_deleted.then_some(Kind::Delete),
            made.is_some().then_some(Kind::Put),
        ];
        let kinds = kinds.into_iter().flatten();
        kinds.map(move |kind| Entry::new(revision, kind, key.clone()))
    }

    /// The first revision at or after `from` that changed a key, if its event is known.
    fn next_change(&self, key: &Bytes, from: Revision) -> Option<Revision> {
        match self.past.first_of(key, from) {
            Some((_, record)) if record.mod_revision >= from => Some(record.mod_revision),
            Some((ended, _)) => Some(ended),
            None => {
                let live = self.get(key)?;
                (live.mod_revision >= from).then_some(live.mod_revision)
            }
        }
    }
}

/// Builds an [`Excerpt`].
struct ExcerptBuilder<'a> {
    keyspace: &'a Keyspace,
    of: &'a Interest,
    max: usize,
    max_bytes: u64,
    bytes: u64,
    excerpt: Excerpt,
}

impl ExcerptBuilder<'_> {
    fn is_full(&self) -> bool {
        self.excerpt.looked_at >= self.max || self.bytes >= self.max_bytes
    }

    fn visit(&mut self, entry: &Entry) {
        self.excerpt.looked_at += 1;
        if self.of.includes(entry.kind) && self.of.range.contains(&entry.key) {
            let mut event = self.keyspace.event(entry);
            if event.revision <= self.keyspace.compacted() {
                // Omit the previous version: some members may already have dropped it, and all must
                // report the same event.
                event.before = None;
            }
            self.bytes += event.bytes();
            self.excerpt.events.push(event);
        }
    }

    /// Scans all changes. Returns whether it reached the end.
    fn follow_all(&mut self) -> bool {
        for entry in self.keyspace.changes.since(self.excerpt.next) {
            if entry.revision > self.excerpt.next {
                self.excerpt.next = entry.revision;
                if self.is_full() {
                    return false;
                }
            }
            self.visit(entry);
        }
        true
    }

    /// Scans the versions of one key. Returns whether it reached the end.
    fn follow_key(&mut self, key: &Bytes) -> bool {
        let keyspace = self.keyspace;
        let mut from = self.excerpt.next;
        loop {
            let revision = if from == keyspace.compacted() {
                // The versions this revision deleted may be gone, so use the change index.
                Some(from)
            } else {
                keyspace.next_change(key, from)
            };
            let Some(revision) = revision else {
                return true;
            };
            if self.is_full() {
                self.excerpt.next = revision;
                return false;
            }
            if revision == keyspace.compacted() {
                for entry in keyspace.changes.of(revision) {
                    self.visit(entry);
                }
            } else {
                for entry in keyspace.changes_of(key, revision) {
                    self.visit(&entry);
                }
            }
            self.excerpt.looked_at += 1;
            from = revision + 1;
        }
    }
}
