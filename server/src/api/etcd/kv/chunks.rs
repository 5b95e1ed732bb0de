//! Reads a range in chunks, over many iterations of the event loop.
//!
//! Scanning a million keys in one step would block the node for about as long as an election
//! timeout. So one query visits at most 4,096 keys, and [`ChunkReader`] asks for one such *chunk*
//! after the other. The first chunk fixes the revision. The others are read locally at that
//! revision, so the result is consistent although writes go on.
//!
//! Chunks come in ascending key order, which is wasteful for a request for the *last* keys, such as
//! the highest 10 of a million. It would get all records only to drop them. So after its first
//! chunk, the reader only counts the rest, and then reads from the last chunk that leaves enough:
//!
//! ```text
//! | 4,096 | 4,096 | 4,096 |  ...  | 4,096 | 576 |
//!   read   <-------- only counted ------->  read
//! ```
//!
//! A member caches the number of keys in each chunk that it has counted
//! (`core/src/keyspace/counts.rs`), so the next such request need not even visit most keys. A
//! request that filters by revisions skips nothing, since any of its last keys may fail the filter.
//! See `docs/internals/decisions/chunked-range-reads.md`.

use bytes::Bytes;
use conclave_core::{
    ids::{Revision, Term},
    keyspace::{Filter, KeyRange, Piece},
    replica::{AnswerBody, Query},
};
use conclave_primitives::Coordinator;
use conclave_proto::{
    etcd::etcdserverpb::RangeRequest,
    internal::{
        self,
        range::{By, Order},
    },
};

use super::{
    super::{Etcd, status::Error},
    UNEXPECTED_RESPONSE,
};
use crate::node::context::Answer;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consistency {
    /// Reads up-to-date state, confirmed by a quorum.
    Linearizable,
    /// Reads this member's applied state.
    Local,
}

impl Consistency {
    pub(super) fn of(request: &RangeRequest) -> Self {
        if request.serializable {
            Self::Local
        } else {
            Self::Linearizable
        }
    }

    pub(super) async fn ask(
        self,
        etcd: &Etcd,
        query: impl Fn() -> Query<Coordinator>,
    ) -> Result<Answer, Error> {
        Ok(match self {
            Self::Linearizable => etcd.read(query).await?,
            Self::Local => etcd.read_local(query()).await?,
        })
    }
}

/// The revision and term at which a read began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    pub(super) revision: Revision,
    pub(super) term: Term,
}

#[derive(Clone)]
pub(super) struct ChunkReader {
    /// The part of the range from the start of the chunk that was read last.
    range: KeyRange,
    /// The start of the next chunk; `None` after the last.
    next: Option<Bytes>,
    /// `None` for the latest revision, until the first chunk is read.
    pub(super) at: Option<Revision>,
    consistency: Consistency,
    pub(super) seen: Seen,
    /// How many keys at the end of the range the request needs. `None` if it is not a request for
    /// the last keys, and once the others have been skipped.
    last_keys: Option<u64>,
}

impl ChunkReader {
    pub(super) fn new(range: &internal::Range, consistency: Consistency) -> Self {
        Self {
            range: KeyRange::new(range.key.clone(), range.end.clone()),
            next: Some(Bytes::new()),
            at: u64::try_from(range.revision).ok().filter(|at| *at > 0),
            consistency,
            seen: Seen::default(),
            last_keys: last_keys(range),
        }
    }

    /// Starts the next chunk at this key, which must not precede the chunk that was read last.
    pub(super) fn seek(&mut self, key: Bytes) {
        self.next = Some(key);
    }

    /// Returns the next chunk, with at most `limit` records that match `filter`.
    pub(super) async fn next(
        &mut self,
        etcd: &Etcd,
        filter: Filter,
        limit: usize,
    ) -> Result<Option<Piece>, Error> {
        let has_begun = self.seen.revision != 0;
        match self.last_keys.take_if(|_| has_begun && self.next.is_some()) {
            Some(keys) if filter == Filter::default() => {
                Box::pin(self.skip_to_last(etcd, keys)).await.map(Some)
            }
            _ => self.read(etcd, filter, limit).await,
        }
    }

    /// Counts the rest of the range, and skips as many whole chunks as possible while leaving at
    /// least `keys` keys to read. Returns a chunk without records, whose count is that of the
    /// skipped keys.
    async fn skip_to_last(&mut self, etcd: &Etcd, keys: u64) -> Result<Piece, Error> {
        let mut counting = self.clone();
        let mut starts = Vec::new();
        let mut count = 0;
        while let Some(start) = counting.next.clone()
            && let Some(piece) = counting.read(etcd, Filter::default(), 0).await?
        {
            starts.push((start, count));
            count += piece.count;
        }
        let mut skipped = Piece::default();
        if let Some((start, before)) = starts.into_iter().rfind(|it| it.1 + keys <= count) {
            (self.next, skipped.count) = (Some(start), before);
        }
        Ok(skipped)
    }

    async fn read(
        &mut self,
        etcd: &Etcd,
        filter: Filter,
        limit: usize,
    ) -> Result<Option<Piece>, Error> {
        let Some(key) = self.next.take() else {
            return Ok(None);
        };
        if !key.is_empty() {
            self.range = self.range.clone().from(key);
        }
        let query = || Query::Range {
            range: self.range.clone(),
            revision: self.at,
            filter,
            limit,
        };
        let response = self.consistency.ask(etcd, query).await?;
        let AnswerBody::Range(Ok(mut piece)) = response.body else {
            return Err(UNEXPECTED_RESPONSE);
        };
        if self.seen.revision == 0 {
            self.seen = Seen {
                revision: response.revision,
                term: response.term,
            };
        }
        self.at.get_or_insert(response.revision);
        self.consistency = Consistency::Local;
        self.next = piece.next.take();
        Ok(Some(piece))
    }
}

/// Whether the request needs an order other than ascending by key.
pub(super) fn is_sorted(range: &internal::Range) -> bool {
    range.by() != By::Key || range.order() == Order::Descend
}

/// How many keys at the end of the range a request in descending key order needs: its limit, and
/// one extra key, which decides the response's `more`.
fn last_keys(range: &internal::Range) -> Option<u64> {
    let is_descending = (range.by(), range.order()) == (By::Key, Order::Descend);
    (is_descending && range.limit > 0 && !range.count_only).then(|| range.limit.unsigned_abs() + 1)
}

/// How many records to ask for if the request's limit leaves room for `left`. One extra record
/// decides the response's `more`, unless `has_more` is already known or only a count is wanted.
pub(super) fn wanted(range: &internal::Range, left: usize, has_more: bool) -> usize {
    left.saturating_add(usize::from(!has_more && !range.count_only))
}

/// The most keys that a request returns.
pub(super) fn limit(range: &internal::Range) -> usize {
    match usize::try_from(range.limit) {
        _ if range.count_only => 0,
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    }
}
