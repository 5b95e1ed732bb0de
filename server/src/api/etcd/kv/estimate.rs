//! Reserves the budget for a response before its keys are read.
//!
//! Some responses must hold all their keys at once: sorted ranges, and the results of writes. Their
//! size is measured by a scan that keeps nothing.

use std::sync::Arc;

use conclave_core::{
    keyspace::{Record, Selection, txn::TxnError},
    limits,
};
use conclave_proto::internal::{self, operation::Operation};
use prost::Message;

use super::{
    super::{Etcd, status::Error},
    chunks::{self, ChunkReader, Consistency},
};
use crate::{
    api::response::{Outgoing, encoding::Encoding},
    budget::{Kind, Reservation, SMALL_BYTES},
    node::{context::ServiceContext, status::ApiError},
    worker,
};

/// A read of up to this many keys needs no reservation until its size is known. That spares small
/// reads a second scan, and their handles take little memory outside the budget.
pub(super) const FEW_KEYS: usize = 256;
/// An upper bound on the encoded size of a key's numbers.
const NUMBERS_BYTES: usize = 48;

/// The memory to scan a range: enough for a chunk's records, and for the largest value.
pub(super) fn window(context: &ServiceContext) -> usize {
    context
        .settings
        .max_request_bytes
        .max(limits::COMMAND_BYTES_MAX)
}

pub(super) async fn reserve_window(context: &ServiceContext) -> Result<Reservation, ApiError> {
    Ok(context.budget.reserve(Kind::Read, window(context)).await?)
}

/// The size of a result.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    keys: usize,
    pub(super) bytes: usize,
}

/// Measures what these ranges return now. A range that cannot be read counts as empty, since the
/// call itself reports that.
pub(super) async fn measure(etcd: &Etcd, ranges: &[&internal::Range]) -> Result<Size, ApiError> {
    let _window = reserve_window(etcd).await?;
    let mut total = Size::default();
    for range in ranges {
        let size = measure_one(etcd, range).await.unwrap_or_default();
        total.keys += size.keys;
        total.bytes += size.bytes;
    }
    Ok(total)
}

async fn measure_one(etcd: &Etcd, range: &internal::Range) -> Result<Size, Error> {
    let filter = Selection::new(range)
        .ok_or(TxnError::UnknownOrder)?
        .filter();
    let mut chunks = ChunkReader::new(range, Consistency::Local);
    let mut all = Size::default();
    let mut largest = 0;
    // A read in key order returns the first keys, so measuring can stop at its limit. A sorted one may
    // return any.
    let enough = if chunks::is_sorted(range) {
        usize::MAX
    } else {
        chunks::limit(range)
    };
    while all.keys < enough
        && let Some(piece) = chunks.next(etcd, filter, usize::MAX).await?
    {
        for record in &piece.records {
            let value = if range.keys_only {
                0
            } else {
                record.value.len()
            };
            let bytes = size_of::<Record>() + NUMBERS_BYTES + record.key.len() + value;
            all.bytes += bytes;
            largest = largest.max(bytes);
        }
        all.keys += piece.records.len();
    }
    let keys = all.keys.min(chunks::limit(range));
    let bytes = all.bytes.min(keys * largest);
    Ok(Size { keys, bytes })
}

/// Reserves for a read with these ranges, of which `held` cannot be sent in segments.
pub(super) async fn reserve_for_read(
    etcd: &Etcd,
    held: &[&internal::Range],
) -> Result<Reservation, Error> {
    if held.is_empty() {
        return Ok(reserve_window(etcd).await?);
    }
    let size = measure(etcd, held).await?;
    // One range is bounded by the state, but a transaction may repeat it.
    if held.len() > 1 && size.keys > limits::TXN_VISITS_MAX {
        return Err(TxnError::TooManyOperations.into());
    }
    let reserved = etcd.budget.reserve(Kind::Read, size.bytes + window(etcd));
    Ok(reserved.await.map_err(ApiError::from)?)
}

/// The permission to propose a write whose result may be large.
pub(crate) struct WritePermit(Option<Reservation>);

impl WritePermit {
    pub(crate) async fn of_put(
        context: &ServiceContext,
        put: &internal::Put,
    ) -> Result<Self, ApiError> {
        if put.previous {
            context.budget.admit_command().await?;
        }
        Ok(Self(None))
    }

    pub(crate) async fn of_delete(
        context: &Arc<ServiceContext>,
        delete: &internal::DeleteRange,
    ) -> Result<Self, ApiError> {
        if delete.previous {
            Self::of(context, Vec::from_iter(returned_by(delete))).await
        } else {
            Ok(Self(None))
        }
    }

    pub(crate) async fn of_txn(
        context: &Arc<ServiceContext>,
        txn: &internal::Txn,
    ) -> Result<Self, ApiError> {
        // A transaction that returns no values, such as an unlock, must not wait for the budget.
        if !returns_values(txn) {
            return Ok(Self(None));
        }
        let mut ranges = Vec::new();
        collect_wide(txn, &mut ranges);
        Self::of(context, ranges).await
    }

    async fn of(
        context: &Arc<ServiceContext>,
        wide: Vec<internal::Range>,
    ) -> Result<Self, ApiError> {
        if !wide.is_empty() {
            let etcd = Etcd(Arc::clone(context));
            let size = Box::pin(measure(&etcd, &Vec::from_iter(&wide))).await?;
            if size.bytes > SMALL_BYTES {
                let reservation = context.budget.reserve(Kind::Result, size.bytes).await?;
                return Ok(Self(Some(reservation)));
            }
        }
        context.budget.admit_command().await?;
        Ok(Self(None))
    }

    /// Builds the response, on the worker thread if it has many keys.
    pub(crate) async fn respond<T: Message + 'static>(
        self,
        response: impl FnOnce() -> T + Send + 'static,
        split: fn(T) -> Encoding,
    ) -> Outgoing<T> {
        let respond = move || Outgoing::split(response(), split);
        match self.0 {
            None => respond(),
            Some(reservation) => {
                let responding = worker::run(async move { respond() });
                Box::pin(responding).await.covered_by(reservation)
            }
        }
    }
}

/// The range whose keys a delete returns, if that may be more than one.
fn returned_by(delete: &internal::DeleteRange) -> Option<internal::Range> {
    (delete.previous && !delete.end.is_empty()).then(|| internal::Range {
        key: delete.key.clone(),
        end: delete.end.clone(),
        ..internal::Range::default()
    })
}

fn returns_values(txn: &internal::Txn) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    operations.any(|operation| match &operation.operation {
        Some(Operation::Range(_)) => true,
        Some(Operation::Put(put)) => put.previous,
        Some(Operation::DeleteRange(delete)) => delete.previous,
        Some(Operation::Txn(txn)) => returns_values(txn),
        None => false,
    })
}

/// Collects the ranges of both branches that may return many keys.
fn collect_wide(txn: &internal::Txn, ranges: &mut Vec<internal::Range>) {
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.operation {
            Some(Operation::Range(it)) if !it.end.is_empty() && chunks::limit(it) > FEW_KEYS => {
                ranges.push(it.clone());
            }
            Some(Operation::DeleteRange(delete)) => ranges.extend(returned_by(delete)),
            Some(Operation::Txn(txn)) => collect_wide(txn, ranges),
            _ => {}
        }
    }
}
