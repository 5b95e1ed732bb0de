//! A frozen view of all key versions at one revision, copied incrementally.
//!
//! The walk visits keys in order: each key's past versions by end revision, then its live version.
//! A concurrent write moves a live version to the past, but directly before the key's new live
//! version, so it stays ahead of the walk if it was. The walk therefore visits each version exactly
//! once. Versions that a compaction drops ahead of the walk are copied as they are dropped.

use std::{mem, ops::Bound};

use bytes::Bytes;

use super::{
    Keyspace, Record,
    changes::Changes,
    live::Live,
    order::WriteOrder,
    past_versions::{Past, PastVersions},
};
use crate::ids::Revision;

/// All versions of all keys at one point in time.
#[derive(Clone, Debug, Default)]
pub(crate) struct FrozenKeys {
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) restored_at: Revision,
    pub(crate) digest: u64,
    /// Sorted by key, except for versions that a compaction dropped during the walk.
    pub(crate) live: Vec<Record>,
    /// With their end revisions, in the same order.
    pub(crate) past: Vec<(Revision, Record)>,
    /// The write order of revisions that did not write in key order.
    pub(crate) orders: Vec<WriteOrder>,
}

/// A part of a frozen view: key versions and records.
#[derive(Debug, Default)]
pub struct Versions {
    pub(crate) live: Vec<Record>,
    /// With their end revisions.
    pub(crate) past: Vec<(Revision, Record)>,
    pub(crate) orders: Vec<WriteOrder>,
    /// Records without history.
    pub(crate) records: Vec<Record>,
}

/// The end revision of a live version.
const STILL_LIVE: Revision = Revision::MAX;

/// An incremental walk that visits each version once, except those compacted ahead of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Walk {
    /// The key and end of the last version visited. Starts at the empty key, which no record has.
    at: (Bytes, Revision),
}

impl Walk {
    /// Visits up to `max` versions, or until `meet` returns false. `meet` receives each version
    /// with its end revision or `STILL_LIVE`. Returns whether the walk has finished.
    pub(super) fn advance(
        &mut self,
        live: &Live,
        past: &PastVersions,
        max: usize,
        mut meet: impl FnMut(Revision, &Record) -> bool,
    ) -> bool {
        let at = self.at.clone();
        let from = match &at {
            (key, STILL_LIVE) => Bound::Excluded(&key[..]),
            (key, _) => Bound::Included(&key[..]),
        };
        let mut live = live.range(from, Bound::Unbounded).peekable();
        let mut past = past.after(&at.0, at.1).peekable();
        let mut walked = None;
        for _ in 0..max {
            let is_past = match (past.peek(), live.peek()) {
                (Some(past), Some(live)) => past.record.key <= live.key,
                (Some(_), None) => true,
                (None, Some(_)) => false,
                (None, None) => return true,
            };
            let (ended, record) = if is_past {
                past.next().map(|Past { ended, record }| (*ended, record))
            } else {
                live.next().map(|record| (STILL_LIVE, record))
            }
            .expect("the item was just peeked");
            walked = Some((&record.key, ended));
            if !meet(ended, record) {
                break;
            }
        }
        if let Some((key, ended)) = walked {
            self.at = (key.clone(), ended);
        }
        false
    }

    /// Whether the walk has yet to visit this past version.
    pub(super) fn is_ahead(&self, ended: Revision, record: &Record) -> bool {
        let (key, end) = &self.at;
        (key, *end) < (&record.key, ended)
    }
}

/// A frozen view in progress.
#[derive(Clone, Debug)]
pub(super) struct KeysCursor {
    frozen: FrozenKeys,
    walk: Walk,
    /// The next revision whose write order must be recorded; `None` when done.
    next_order: Option<Revision>,
}

impl KeysCursor {
    pub(super) fn new(keyspace: &Keyspace, with_orders: bool) -> Self {
        let frozen = FrozenKeys {
            revision: keyspace.revision,
            compacted: keyspace.compacted(),
            restored_at: keyspace.restored_at,
            digest: keyspace.digest,
            ..FrozenKeys::default()
        };
        Self {
            next_order: with_orders.then_some(frozen.compacted + 1),
            frozen,
            walk: Walk::default(),
        }
    }

    /// Records the write order of about `max` events. Returns whether it has finished.
    pub(super) fn note_orders(&mut self, changes: &Changes, max: usize) -> bool {
        let frozen = &mut self.frozen;
        self.next_order = self
            .next_order
            .and_then(|next| changes.note_orders(next, frozen.revision, max, &mut frozen.orders));
        self.next_order.is_none()
    }

    /// Visits up to `max` versions. Returns whether it has finished.
    pub(super) fn walk(&mut self, live: &Live, past: &PastVersions, max: usize) -> bool {
        let frozen = &mut self.frozen;
        self.walk.advance(live, past, max, |ended, record| {
            frozen.take(ended, record);
            true
        })
    }

    /// Copies a past version that is about to be dropped, unless already visited.
    pub(super) fn rescue(&mut self, ended: Revision, record: &Record) {
        if self.walk.is_ahead(ended, record) {
            self.frozen.take(ended, record);
        }
    }

    /// Takes the versions read since the last call. The final result omits them.
    pub(super) fn take_read(&mut self) -> Versions {
        Versions {
            live: mem::take(&mut self.frozen.live),
            past: mem::take(&mut self.frozen.past),
            orders: mem::take(&mut self.frozen.orders),
            records: Vec::new(),
        }
    }

    pub(super) fn into_frozen(self) -> FrozenKeys {
        self.frozen
    }
}

impl FrozenKeys {
    /// Adds a version, if it existed when the view began.
    fn take(&mut self, ended: Revision, record: &Record) {
        if record.mod_revision > self.revision {
            return;
        }
        if ended > self.revision {
            self.live.push(record.clone());
        } else {
            self.past.push((ended, record.clone()));
        }
    }
}
