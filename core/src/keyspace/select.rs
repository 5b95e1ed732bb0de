//! etcd's range request options: filters, sort order, limit and count.
//!
//! A range is read in chunks, in key order, since [`Keyspace::piece`] does bounded work. A
//! [`Selection`] collects the chunks. A transaction reads its range as a single chunk.
//!
//! [`Keyspace::piece`]: super::Keyspace::piece

use std::cmp::Ordering;

use bytes::Bytes;
use conclave_proto::internal::{
    Range,
    range::{By, Order},
};

use super::{Record, as_signed};

/// Filters the returned records. Does not affect the count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The lowest and highest mod revision, both inclusive; 0 means no bound.
    pub modified: (i64, i64),
    /// The same for the create revision.
    pub created: (i64, i64),
}

impl Filter {
    /// Whether a record passes.
    pub fn passes(&self, record: &Record) -> bool {
        let inside = |revision, (min, max)| {
            let revision = as_signed(revision);
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        inside(record.mod_revision, self.modified) && inside(record.create_revision, self.created)
    }

    fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// A chunk of a range, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    /// The records that passed the filter, up to the limit.
    pub records: Vec<Record>,
    /// The number of keys that existed.
    pub count: u64,
    /// The number of keys visited, including those that did not exist at that revision.
    pub steps: usize,
    /// The start key of the next chunk; `None` after the last.
    pub next: Option<Bytes>,
}

impl Piece {
    pub(super) fn add(&mut self, record: &Record, filter: &Filter, limit: usize) {
        self.count += 1;
        if self.records.len() < limit && filter.passes(record) {
            self.records.push(record.clone());
        }
    }
}

/// The result of a range request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// In the requested order, and without values if so requested.
    pub records: Vec<Record>,
    /// The number of keys in the range, regardless of limit and filter.
    pub count: u64,
    /// Whether the limit excluded records that passed the filter.
    pub more: bool,
}

/// Collects the chunks of a range and applies the request's options.
#[derive(Clone, Debug)]
pub struct Selection {
    filter: Filter,
    /// The sort key and whether to sort descending; `None` for key order.
    order: Option<(By, bool)>,
    /// Whether to sort all matching records. Otherwise only the first `limit + 1` are read and
    /// sorted, as etcd does for a request with a sort key but no direction or filter.
    sorts_all: bool,
    limit: usize,
    keys_only: bool,
    count_only: bool,
    records: Vec<Record>,
    passed: usize,
    count: u64,
}

impl Selection {
    /// Creates an empty selection for a request. Returns `None` if its sort order is unknown.
    pub fn new(range: &Range) -> Option<Self> {
        let order = Order::try_from(range.order).ok()?;
        let by = By::try_from(range.by).ok()?;
        let filter = Filter {
            modified: (range.min_mod_revision, range.max_mod_revision),
            created: (range.min_create_revision, range.max_create_revision),
        };
        let sorted = match (by, order) {
            (By::Key, Order::None | Order::Ascend) => None,
            (by, order) => Some((by, order == Order::Descend)),
        };
        Some(Self {
            filter,
            order: sorted,
            sorts_all: sorted.is_some() && (order != Order::None || !filter.is_none()),
            limit: match usize::try_from(range.limit) {
                Ok(0) | Err(_) => usize::MAX,
                Ok(limit) => limit,
            },
            keys_only: range.keys_only,
            count_only: range.count_only,
            records: Vec::new(),
            passed: 0,
            count: 0,
        })
    }

    /// The filter for the next chunk.
    pub fn filter(&self) -> Filter {
        self.filter
    }

    /// How many records the next chunk needs: without sorting, up to `limit + 1`, to detect more.
    pub fn wanted(&self) -> usize {
        if self.count_only {
            0
        } else if self.sorts_all {
            usize::MAX
        } else {
            let enough = self.limit.saturating_add(1);
            enough.saturating_sub(self.records.len())
        }
    }

    /// Adds the next chunk, read with [`Self::filter`] and a limit of [`Self::wanted`].
    pub fn add(&mut self, piece: Piece) {
        self.count += piece.count;
        self.passed += piece.records.len();
        self.records.extend(piece.records);
        // Keeps memory near the limit. Sorting after every chunk would take quadratic time.
        if self.sorts_all && self.records.len() > self.limit.saturating_add(self.limit / 4) {
            self.sort();
            self.records.truncate(self.limit);
        }
    }

    /// The result, once all chunks are added.
    pub fn finish(mut self) -> Found {
        self.sort();
        self.records.truncate(self.limit);
        if self.keys_only {
            for record in &mut self.records {
                record.value = Bytes::new();
            }
        }
        Found {
            records: self.records,
            count: self.count,
            more: self.passed > self.limit,
        }
    }

    /// Stable, so equal records stay in key order.
    fn sort(&mut self) {
        let Some((by, is_descending)) = self.order else {
            return;
        };
        self.records.sort_by(|a, b| {
            let ordering = compare(by, a, b);
            if is_descending {
                ordering.reverse()
            } else {
                ordering
            }
        });
    }
}

fn compare(by: By, a: &Record, b: &Record) -> Ordering {
    match by {
        By::Key => a.key.cmp(&b.key),
        By::Version => a.version.cmp(&b.version),
        By::Create => a.create_revision.cmp(&b.create_revision),
        By::Mod => a.mod_revision.cmp(&b.mod_revision),
        By::Value => a.value.cmp(&b.value),
    }
}
