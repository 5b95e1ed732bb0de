//! A frozen view of all versions of all keys at one revision, copied in small steps.
//!
//! The walk goes over the keys in order. For each key it goes over the past versions in the order
//! of their ends, and then to the live one. Writes during the walk can end a live version, which
//! then moves to the past. But its new position is directly before the key's live version, so it is
//! still ahead of the walk if it was before. So the walk meets each version of the view exactly
//! once. The only versions that it would miss are those that a compaction drops ahead of it, so
//! these are copied when they are dropped.

use std::{collections::BTreeSet, mem, ops::Bound};

use bytes::Bytes;

use super::{
    Keyspace, Record,
    changes::Changes,
    history::{History, Past},
    live::Live,
    order::WriteOrder,
};
use crate::ids::Revision;

/// All versions of all keys at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct FrozenKeys {
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) restored_at: Revision,
    pub(crate) digest: u64,
    /// In order of key, except for versions that a compaction dropped during the walk.
    pub(crate) live: Vec<Record>,
    /// Each with the revision that ended it, in the same order.
    pub(crate) past: Vec<(Revision, Record)>,
    /// The order of writes for revisions that did not write in order of key.
    pub(crate) orders: Vec<WriteOrder>,
}

/// Versions of keys, and records: a part of a frozen view.
#[derive(Debug, Default)]
pub struct Versions {
    pub(crate) live: Vec<Record>,
    /// Each with the revision that ended it.
    pub(crate) past: Vec<(Revision, Record)>,
    pub(crate) orders: Vec<WriteOrder>,
    /// Records without history.
    pub(crate) records: Vec<Record>,
}

/// Stands for the end of a version that is still live.
const LIVES: Revision = Revision::MAX;

/// A walk over all versions of all keys, in steps. It meets each version once, except those that a
/// compaction drops ahead of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Walk {
    /// The last version that it has met, by key and end. It begins with the empty key, which no
    /// record has.
    at: (Bytes, Revision),
}

impl Walk {
    /// Walks on over `max` versions, or until `meet` returns false. `meet` gets each version with
    /// the revision that ended it, or `LIVES`. Returns whether the walk has come to the end.
    pub(super) fn go_on(
        &mut self,
        live: &BTreeSet<Live>,
        past: &History,
        max: usize,
        mut meet: impl FnMut(Revision, &Record) -> bool,
    ) -> bool {
        let at = self.at.clone();
        let from = match &at {
            (key, LIVES) => Bound::Excluded(&key[..]),
            (key, _) => Bound::Included(&key[..]),
        };
        let mut live = live.range::<[u8], _>((from, Bound::Unbounded)).peekable();
        let mut past = past.after(&at.0, at.1).peekable();
        let mut walked = None;
        for _ in 0..max {
            let is_past = match (past.peek(), live.peek()) {
                (Some(past), Some(Live(live))) => past.record.key <= live.key,
                (Some(_), None) => true,
                (None, Some(_)) => false,
                (None, None) => return true,
            };
            let (ended, record) = match is_past {
                true => past.next().map(|Past { ended, record }| (*ended, record)),
                false => live.next().map(|Live(record)| (LIVES, record)),
            }
            .expect("it was there to be seen");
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

    /// Whether the walk has yet to meet this past version.
    pub(super) fn is_ahead(&self, ended: Revision, record: &Record) -> bool {
        let (key, end) = &self.at;
        (key, *end) < (&record.key, ended)
    }
}

/// A frozen view that is still being read.
#[derive(Clone, Debug)]
pub(super) struct KeysCursor {
    frozen: FrozenKeys,
    walk: Walk,
    /// The next revision whose order of writes has to be noted; `None` when all are.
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

    /// Notes the order of writes of about `max` events. Returns whether it has come to the end.
    pub(super) fn note_orders(&mut self, changes: &Changes, max: usize) -> bool {
        let frozen = &mut self.frozen;
        self.next_order = self
            .next_order
            .and_then(|next| changes.note_orders(next, frozen.revision, max, &mut frozen.orders));
        self.next_order.is_none()
    }

    /// Walks on over `max` versions. Returns whether it has come to the end.
    pub(super) fn walk(&mut self, live: &BTreeSet<Live>, past: &History, max: usize) -> bool {
        let frozen = &mut self.frozen;
        self.walk.go_on(live, past, max, |ended, record| {
            frozen.take(ended, record);
            true
        })
    }

    /// Copies a past version that is about to be dropped, if the walk has not met it yet.
    pub(super) fn rescue(&mut self, ended: Revision, record: &Record) {
        if self.walk.is_ahead(ended, record) {
            self.frozen.take(ended, record);
        }
    }

    /// Takes out what was read since the last call. The complete view will lack it.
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
