//! Reads ranges whose responses need the budget.
//!
//! gRPC sends a message's length first, so the whole range is scanned before anything is sent. A
//! range in key order is divided into segments. Those for which the budget has no spare room are
//! dropped, and read again when the client has received the ones before. A slow reader then holds
//! one segment. A sorted range is held whole.

use std::sync::Arc;

use bytes::Bytes;
use conclave_core::{
    ids::Revision,
    keyspace::{Filter, RevisionError, Selection, txn::TxnError},
};
use conclave_proto::{
    etcd::{etcdserverpb::RangeResponse, mvccpb::KeyValue},
    internal,
};
use futures_util::FutureExt as _;
use tonic::Status;

use super::{
    super::{Etcd, signed, status::Error},
    chunks::{self, ChunkReader, Consistency, Seen, is_sorted},
    convert, encode,
    estimate::{self, FEW_KEYS},
};
use crate::{
    api::response::{Outgoing, encoding::Encoding},
    budget::Reservation,
    worker,
};

/// A segment ends once its keys take this much memory. A slow reader holds one, while smaller ones
/// would need more reads.
const SEGMENT_BYTES: usize = 256 << 10;

/// The result of a range.
pub(super) struct Selected {
    pub(super) seen: Seen,
    /// Without a header and keys.
    pub(super) totals: RangeResponse,
    pub(super) kvs: Encoding,
}

/// Reads the ranges of one response from this member's state.
pub(super) struct LargeRead<'a> {
    etcd: &'a Etcd,
    reservation: Reservation,
    /// The part of the reservation that segments may still use.
    free_bytes: usize,
}

impl<'a> LargeRead<'a> {
    /// Waits for the budget to read any of these ranges.
    pub(super) async fn begin(
        etcd: &'a Etcd,
        mut ranges: Vec<&internal::Range>,
    ) -> Result<Self, Error> {
        ranges.retain(|it| is_sorted(it) && !it.end.is_empty() && chunks::limit(it) > FEW_KEYS);
        Ok(Self {
            etcd,
            reservation: estimate::reserve_for_read(etcd, &ranges).await?,
            free_bytes: estimate::window(etcd),
        })
    }

    pub(super) async fn read(&mut self, range: &internal::Range) -> Result<Selected, Error> {
        let selection = Selection::new(range).ok_or(TxnError::UnknownOrder)?;
        if is_sorted(range) {
            self.read_sorted(range, selection).await
        } else {
            self.read_in_order(range, selection.filter()).await
        }
    }

    pub(super) fn respond<T>(self, response: Encoding) -> Outgoing<T> {
        Outgoing::large(response).covered_by(self.reservation)
    }

    async fn read_sorted(
        &self,
        range: &internal::Range,
        mut selection: Selection,
    ) -> Result<Selected, Error> {
        let mut chunks = ChunkReader::new(range, Consistency::Local);
        while let Some(piece) = chunks
            .next(self.etcd, selection.filter(), selection.wanted())
            .await?
        {
            // Add the piece on the worker thread, since that may sort the selection.
            let add = async move {
                selection.add(piece);
                selection
            };
            selection = worker::run(add).await;
        }
        let seen = chunks.seen;
        let finish = async move {
            let mut totals = convert::found(None, selection.finish());
            totals.kvs.shrink_to_fit();
            let kvs = encode::kvs(std::mem::take(&mut totals.kvs));
            Selected { seen, totals, kvs }
        };
        Ok(worker::run(finish).await)
    }

    async fn read_in_order(
        &mut self,
        range: &internal::Range,
        filter: Filter,
    ) -> Result<Selected, Error> {
        let mut chunks = ChunkReader::new(range, Consistency::Local);
        let mut totals = RangeResponse::default();
        let mut kvs = Encoding::default();
        let mut left = chunks::limit(range);
        let mut source = None;
        while let Some(piece) = chunks
            .next(self.etcd, filter, chunks::wanted(range, left, totals.more))
            .await?
        {
            let source = source.get_or_insert_with(|| {
                Arc::new(Source {
                    etcd: self.etcd.clone(),
                    range: range.clone(),
                    filter,
                    revision: chunks.at.unwrap_or_default(),
                })
            });
            totals.count += signed(piece.count);
            totals.more |= piece.records.len() > left;
            let records = piece.records.into_iter().take(left);
            left -= records.len();
            let mut rest = records.map(|record| convert::selected(record, range.keys_only));
            while let Some((segment, keys)) = Segment::take(source, &mut rest) {
                kvs = kvs.then(self.hold_or_defer(segment, encode::kvs(keys)));
            }
        }
        let seen = chunks.seen;
        Ok(Selected { seen, totals, kvs })
    }

    fn hold_or_defer(&mut self, segment: Segment, kvs: Encoding) -> Encoding {
        if let Some(free_bytes) = self.free_bytes.checked_sub(kvs.memory_bytes()) {
            self.free_bytes = free_bytes;
            return kvs;
        }
        if self.reservation.try_grow(kvs.memory_bytes()) {
            kvs
        } else {
            kvs.deferred(move || segment.load().boxed())
        }
    }
}

/// The read that some segments belong to.
struct Source {
    etcd: Etcd,
    range: internal::Range,
    filter: Filter,
    revision: Revision,
}

/// Consecutive keys of a response.
struct Segment {
    source: Arc<Source>,
    first: Bytes,
    last: Bytes,
    count: usize,
}

impl Segment {
    fn take(
        source: &Arc<Source>,
        rest: &mut impl Iterator<Item = KeyValue>,
    ) -> Option<(Self, Vec<KeyValue>)> {
        let mut kvs = Vec::new();
        let mut bytes = 0;
        while bytes < SEGMENT_BYTES
            && let Some(kv) = rest.next()
        {
            bytes += size_of::<KeyValue>() + kv.key.len() + kv.value.len();
            kvs.push(kv);
        }
        kvs.shrink_to_fit();
        // Copied, since a key may share its buffer with a large value.
        let segment = Self {
            source: Arc::clone(source),
            first: Bytes::copy_from_slice(&kvs.first()?.key),
            last: Bytes::copy_from_slice(&kvs.last()?.key),
            count: kvs.len(),
        };
        Some((segment, kvs))
    }

    /// Reads the keys again. If their revision was compacted meanwhile, the latest one has the same
    /// keys unless one of them changed.
    async fn load(self) -> Result<Encoding, Status> {
        let mut read = self.read(Some(self.source.revision)).await;
        if let Err(Error::Revision(RevisionError::Compacted { .. })) = read {
            read = self.read(None).await;
        }
        match read {
            Ok(kvs) if self.is_same(&kvs) => Ok(encode::kvs(kvs)),
            Ok(_) | Err(Error::Revision(_)) => Err(Error::ReadOutdated.into_status()),
            Err(error) => Err(error.into_status()),
        }
    }

    async fn read(&self, at: Option<Revision>) -> Result<Vec<KeyValue>, Error> {
        let Source {
            etcd,
            range,
            filter,
            ..
        } = &*self.source;
        // A read counts all keys of its range, also beyond its limit.
        let segment = internal::Range {
            key: self.first.clone(),
            end: [&self.last[..], &[0]].concat().into(),
            ..internal::Range::default()
        };
        let mut chunks = ChunkReader::new(&segment, Consistency::Local);
        chunks.at = at;
        let mut kvs = Vec::with_capacity(self.count);
        while kvs.len() < self.count
            && let Some(piece) = chunks.next(etcd, *filter, self.count - kvs.len()).await?
        {
            let records = piece.records.into_iter();
            kvs.extend(records.map(|record| convert::selected(record, range.keys_only)));
        }
        Ok(kvs)
    }

    /// Keys that were not written since the revision existed then, with the same values. If there
    /// are as many within the same bounds, none is missing either.
    fn is_same(&self, kvs: &[KeyValue]) -> bool {
        let revision = signed(self.source.revision);
        kvs.len() == self.count
            && kvs.last().is_some_and(|kv| kv.key == self.last)
            && kvs.iter().all(|kv| kv.mod_revision <= revision)
    }
}
