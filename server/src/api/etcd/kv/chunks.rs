//! Reads a range in chunks, over many event loop iterations. The first chunk pins the revision; the
//! rest are read locally at that revision.

use bytes::Bytes;
use conclave_core::{
    ids::{Revision, Term},
    keyspace::{Filter, KeyRange, Piece},
    replica::{AnswerBody, Query},
};
use conclave_primitives::Coordinator;
use conclave_proto::{etcd::etcdserverpb::RangeRequest, internal};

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

pub(super) struct ChunkReader {
    /// The range from the start of the last chunk.
    range: KeyRange,
    /// The start of the next chunk; `None` after the last.
    next: Option<Bytes>,
    /// `None` for the latest revision, until the first chunk is read.
    pub(super) at: Option<Revision>,
    consistency: Consistency,
    pub(super) seen: Seen,
}

impl ChunkReader {
    pub(super) fn new(range: &internal::Range, consistency: Consistency) -> Self {
        Self {
            range: KeyRange::new(range.key.clone(), range.end.clone()),
            next: Some(Bytes::new()),
            at: u64::try_from(range.revision).ok().filter(|at| *at > 0),
            consistency,
            seen: Seen::default(),
        }
    }

    /// Starts the next chunk at this key, which must not precede the last chunk.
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

/// The most keys that a request returns.
pub(super) fn limit(range: &internal::Range) -> usize {
    match usize::try_from(range.limit) {
        _ if range.count_only => 0,
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    }
}
