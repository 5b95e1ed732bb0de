//! Derives the leader of an election from its keys at one revision and the subsequent events.
//!
//! An observer needs no index and can start at any readable revision. It reports each revision that
//! changes the leader, ends leadership, or changes the leader's value, so it misses no proclaimed
//! value after its start.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    ids::Revision,
    keyspace::{Event, KeyRange, Record},
    planted,
};

use super::{Leader, election::leads};
use crate::name::lock_of;

/// Tracks the leader of one election.
#[derive(Clone, Debug)]
pub struct Observer {
    name: Bytes,
    /// In order of succession.
    contenders: BTreeMap<(Revision, Bytes), Record>,
    /// Create revisions by key, since an event may lack the previous version.
    created: BTreeMap<Bytes, Revision>,
}

/// The state of an election as of a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The revision.
    pub revision: Revision,
    /// The leader at that revision.
    pub leader: Option<Leader>,
}

impl Observer {
    /// The range containing all keys of this election, and possibly others.
    pub fn range(name: &str) -> KeyRange {
        KeyRange::prefix(format!("{name}/").as_bytes())
    }

    /// Creates an observer from the records of that range at some revision.
    pub fn new(name: &str, records: impl IntoIterator<Item = Record>) -> Self {
        let mut observer = Self {
            name: Bytes::copy_from_slice(name.as_bytes()),
            contenders: BTreeMap::new(),
            created: BTreeMap::new(),
        };
        for record in records {
            observer.put(record);
        }
        observer
    }

    /// The current leader.
    pub fn leader(&self) -> Option<Leader> {
        let (_, first) = self.contenders.first_key_value()?;
        leads(first).then(|| Leader::of(first))
    }

    /// Applies the next events, in order and in complete revisions, and returns the changes.
    pub fn take(&mut self, events: &[Event]) -> Vec<Observation> {
        let mut observed = Vec::new();
        let is_same = |one: &Event, next: &Event| one.revision == next.revision;
        let is_same = |one: &Event, next: &Event| planted!(ObserveLastOnly) || is_same(one, next);
        for events in events.chunk_by(is_same) {
            let before = self.leader();
            for event in events {
                self.apply_event(event);
            }
            let leader = self.leader();
            if leader != before {
                let revision = events[0].revision;
                observed.push(Observation { revision, leader });
            }
        }
        observed
    }

    fn apply_event(&mut self, event: &Event) {
        if let Some(created) = self.created.remove(&event.key) {
            self.contenders.remove(&(created, event.key.clone()));
        }
        if let Some(after) = &event.after {
            self.put(after.clone());
        }
    }

    fn put(&mut self, record: Record) {
        if lock_of(&record.key).as_ref() == Some(&self.name) {
            let created = record.create_revision;
            let key = record.key.clone();
            self.created.insert(key.clone(), created);
            self.contenders.insert((created, key), record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &'static str, value: &'static str, create: u64, revision: u64) -> Record {
        Record {
            key: key.into(),
            value: value.into(),
            create_revision: create,
            mod_revision: revision,
            version: 1,
            lease: None,
        }
    }

    fn event(revision: u64, before: Option<Record>, after: Option<Record>) -> Event {
        let key = before.iter().chain(&after).next().unwrap().key.clone();
        Event {
            key,
            revision,
            before,
            after,
        }
    }

    fn observed(observations: Vec<Observation>) -> Vec<(u64, Option<Bytes>)> {
        let observed = observations.into_iter();
        observed
            .map(|observed| {
                (
                    observed.revision,
                    observed.leader.map(|leader| leader.value),
                )
            })
            .collect()
    }

    #[test]
    fn observers_are_notified_only_when_the_leader_or_its_value_changes() {
        let (a, b) = (record("n/a", "1", 2, 2), record("n/b", "x", 3, 3));
        let again = record("n/a", "1", 2, 5);
        let deeper = record("n/m/a", "no", 1, 1);
        let mut observer = Observer::new("n", [a.clone(), deeper]);
        assert_eq!(observer.leader().unwrap().value, "1");
        let events = [
            event(3, None, Some(b.clone())),
            event(4, None, Some(record("n/m/b", "no", 4, 4))),
            event(5, Some(a), Some(again.clone())),
            event(6, Some(again), None),
            event(7, Some(b), None),
        ];
        let expected = [(5, Some("1".into())), (6, Some("x".into())), (7, None)];
        assert_eq!(observed(observer.take(&events)), expected);
    }

    #[test]
    fn observers_see_only_the_final_leader_of_a_revision() {
        let (a, b) = (record("n/a", "1", 2, 2), record("n/b", "2", 3, 3));
        let mut observer = Observer::new("n", [a.clone(), b.clone()]);
        let events = [
            event(4, Some(a), None),
            event(4, Some(b), None),
            event(4, None, Some(record("n/a", "3", 4, 4))),
        ];
        assert_eq!(observed(observer.take(&events)), [(4, Some("3".into()))]);
    }
}
