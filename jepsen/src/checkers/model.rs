//! A naive reference model of plain keys, which stores every version of every key in lists.
//!
//! It executes the committed commands in order and records the events of each revision. It retains
//! compacted revisions, since old responses are checked against them. The events of other clients'
//! keys, such as locks, are copied instead: see [`Model::others`].

mod txn;

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use conclave_core::{
    ids::{Revision, SessionId},
    keyspace::{
        Event, REVISION_FRESH, Record, RevisionError,
        txn::{OperationReply, TxnError, TxnReply},
    },
};

use self::txn::Run;

/// The result of a command on plain keys.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Txn(Result<TxnReply, TxnError>),
    /// A put or a delete.
    Operation(Result<OperationReply, TxnError>),
    Compacted(Result<(), RevisionError>),
    /// Rejected for lack of space.
    NoSpace,
}

/// The result of a range read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) records: Vec<Record>,
    pub(crate) count: u64,
}

#[derive(Debug)]
pub(crate) struct Model {
    revision: Revision,
    compacted: Revision,
    /// All versions of each key, with the revision of each change.
    keys: BTreeMap<Bytes, Vec<(Revision, Option<Record>)>>,
    /// By revision, including other clients' keys. Sorted by key, with deletes before puts.
    events: BTreeMap<Revision, Vec<Event>>,
    /// The live sessions and their attached keys.
    pub(super) sessions: BTreeMap<SessionId, Vec<Bytes>>,
    /// Whether the no-space alarm is active.
    pub(crate) is_out_of_space: bool,
}

impl Default for Model {
    fn default() -> Self {
        Self {
            revision: REVISION_FRESH,
            compacted: 0,
            keys: BTreeMap::new(),
            events: BTreeMap::new(),
            sessions: BTreeMap::new(),
            is_out_of_space: false,
        }
    }
}

impl Model {
    /// The newest revision.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision of the newest compaction; 0 before the first.
    pub(crate) fn compacted(&self) -> Revision {
        self.compacted
    }

    /// A key's record at a revision.
    pub(super) fn get(&self, key: &[u8], at: Revision) -> Option<&Record> {
        let versions = self.keys.get(key)?;
        let behind = versions.partition_point(|(since, _)| *since <= at);
        versions[..behind].last()?.1.as_ref()
    }

    /// The records of a range at a revision.
    pub(super) fn range(&self, start: &[u8], end: &[u8], at: Revision) -> Vec<&Record> {
        let from = (Bound::Included(start), Bound::Unbounded);
        let all = self.keys.range::<[u8], _>(from);
        let between = all.take_while(|(key, _)| is_between(key, start, end));
        let inside = between.filter(|(key, _)| covers(key, start, end));
        inside.filter_map(|(key, _)| self.get(key, at)).collect()
    }

    /// The first `limit` records of a range at a revision, and the total count.
    pub(crate) fn seen(&self, start: &[u8], end: &[u8], at: Revision, limit: usize) -> Seen {
        let all = self.range(start, end, at);
        Seen {
            count: all.len() as u64,
            records: all.into_iter().take(limit).cloned().collect(),
        }
    }

    /// The matching events in `from..=upto`, in order.
    pub(crate) fn events(
        &self,
        (from, upto): (Revision, Revision),
        mut wanted: impl FnMut(&Event) -> bool,
    ) -> Vec<&Event> {
        if from > upto {
            return Vec::new();
        }
        let all = self.events.range(from..=upto).flat_map(|(_, all)| all);
        all.filter(|event| wanted(event)).collect()
    }

    /// The events of a revision, in order.
    pub(crate) fn events_of(&self, revision: Revision) -> &[Event] {
        self.events.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// Whether a revision can be read.
    pub(super) fn readable(&self, asked: Revision) -> Result<(), RevisionError> {
        let (compacted, newest) = (self.compacted, self.revision);
        if asked < compacted {
            return Err(RevisionError::Compacted { asked, compacted });
        }
        if asked > newest {
            Err(RevisionError::Future { asked, newest })
        } else {
            Ok(())
        }
    }

    /// Runs a compaction.
    pub(crate) fn compact(&mut self, asked: Revision) -> Outcome {
        let compacted = self.compacted;
        let outcome = if asked <= compacted {
            Err(RevisionError::Compacted { asked, compacted })
        } else {
            self.readable(asked)
        };
        if outcome.is_ok() {
            self.compacted = asked;
        }
        Outcome::Compacted(outcome)
    }

    /// Appends a revision produced by commands that the model does not execute.
    pub(crate) fn others(&mut self, mut events: Vec<Event>) {
        in_order(&mut events);
        self.revision += 1;
        self.events.insert(self.revision, events);
    }

    pub(crate) fn opened(&mut self, session: SessionId) {
        self.sessions.insert(session, Vec::new());
    }

    pub(crate) fn is_alive(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// The keys attached to a session, in order.
    pub(crate) fn keys_of(&self, session: SessionId) -> Vec<Bytes> {
        self.sessions.get(&session).cloned().unwrap_or_default()
    }

    /// The keys attached to a session at a revision.
    pub(super) fn bound(&self, session: SessionId, at: Revision) -> Vec<Bytes> {
        let is_bound = |record: &&Record| record.lease == Some(session);
        let all = self.range(b"\0", b"\0", at);
        let bound = all.into_iter().filter(is_bound);
        bound.map(|record| record.key.clone()).collect()
    }

    /// Ends a session and deletes its keys. Returns whether it had any.
    pub(crate) fn ended(&mut self, session: SessionId) -> bool {
        let mut run = Run::new(self);
        for key in self.keys_of(session) {
            run.write(key, None);
        }
        let writes = run.into_writes();
        let had_keys = !writes.is_empty();
        self.keep(writes);
        self.sessions.remove(&session);
        had_keys
    }

    /// Commits `writes` as a new revision, unless it is empty.
    fn keep(&mut self, writes: BTreeMap<Bytes, Option<Record>>) {
        if writes.is_empty() {
            return;
        }
        let (before, now) = (self.revision, self.revision + 1);
        let mut events = Vec::new();
        for (key, after) in writes {
            let old = self.get(&key, before).cloned();
            self.bind(&key, old.as_ref(), after.as_ref());
            let is_new = after.as_ref().is_none_or(|new| new.create_revision == now);
            let event = |before, after| Event {
                key: key.clone(),
                revision: now,
                before,
                after,
            };
            if old.is_some() && is_new {
                events.push(event(old.clone(), None));
            }
            if let Some(after) = &after {
                let before = old.filter(|_| !is_new);
                events.push(event(before, Some(after.clone())));
            }
            self.keys.entry(key).or_default().push((now, after));
        }
        self.revision = now;
        self.events.insert(now, events);
    }

    fn bind(&mut self, key: &Bytes, before: Option<&Record>, after: Option<&Record>) {
        let lease = |record: Option<&Record>| record.and_then(|record| record.lease);
        if let Some(keys) = lease(before).and_then(|old| self.sessions.get_mut(&old)) {
            keys.retain(|bound| bound != key);
        }
        if let Some(keys) = lease(after).and_then(|new| self.sessions.get_mut(&new)) {
            keys.push(key.clone());
            keys.sort();
        }
    }
}

/// Sorts the events of one revision, so that they can be compared.
pub(crate) fn in_order(events: &mut [Event]) {
    events.sort_by(|a, b| (&a.key, a.after.is_some()).cmp(&(&b.key, b.after.is_some())));
}

/// As in the API, a range excludes reserved keys unless it starts within the reserved prefix.
pub(super) fn covers(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    let leaves_out = key.starts_with(b"_conclave/") && !start.starts_with(b"_conclave");
    is_between(key, start, end) && !leaves_out
}

fn is_between(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}
