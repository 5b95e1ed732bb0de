//! Key reads: ranges, and transactions that only read.
//!
//! A read first assumes that its result is small. If that is wrong, it drops what it has and starts
//! again as a [`LargeRead`]. The first attempt has confirmed that this member is up to date, so the
//! second reads locally.

use std::sync::Arc;

use conclave_core::{
    ids::Revision,
    keyspace::{Found, RevisionError, Selection, txn as rules},
    replica::{AnswerBody, Query},
};
use conclave_proto::{
    etcd::etcdserverpb::{
        RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse,
        request_op::Request as RequestKind, response_op::Response as ResponseKind,
    },
    internal::{self, operation::Operation},
};

use super::{
    super::{Etcd, signed, status::Error},
    UNEXPECTED_RESPONSE,
    chunks::{ChunkReader, Consistency, Seen},
    convert, encode,
    estimate::FEW_KEYS,
    large::LargeRead,
};
use crate::{
    api::response::{Outgoing, encoding::Encoding},
    node::{caller, status::ApiError},
};

/// Maximum attempts for a read of the latest revision that races with a compaction. A retry usually
/// succeeds, but a long read could lose to frequent compactions for ever.
const ATTEMPTS_MAX: usize = 3;

pub(super) async fn range(
    etcd: &Etcd,
    request: RangeRequest,
) -> Result<Outgoing<RangeResponse>, Error> {
    let consistency = Consistency::of(&request);
    let range = convert::range(request);
    rules::check_range(&range)?;
    let mut attempt = 1;
    loop {
        match try_range(etcd, &range, consistency).await {
            Err(Error::Revision(RevisionError::Compacted { .. })) if range.revision <= 0 => {
                attempt = next_attempt(attempt)?;
            }
            outcome => return outcome,
        }
    }
}

/// The client did not ask for the compacted revision, so it finally gets an error that it retries.
fn next_attempt(attempt: usize) -> Result<usize, Error> {
    if attempt < ATTEMPTS_MAX {
        Ok(attempt + 1)
    } else {
        Err(Error::ReadOutdated)
    }
}

async fn try_range(
    etcd: &Etcd,
    range: &internal::Range,
    consistency: Consistency,
) -> Result<Outgoing<RangeResponse>, Error> {
    if let Some((seen, found)) = read_few(etcd, range, consistency, FEW_KEYS).await? {
        let response = convert::found(etcd.header(seen.revision, seen.term), found);
        if let Some(response) = Outgoing::split(response, encode::range).if_room(&etcd.budget) {
            return Ok(response);
        }
    }
    Box::pin(large_range(etcd, range)).await
}

async fn large_range(
    etcd: &Etcd,
    range: &internal::Range,
) -> Result<Outgoing<RangeResponse>, Error> {
    let mut reading = LargeRead::begin(etcd, vec![range]).await?;
    let mut selected = reading.read(range).await?;
    selected.totals.header = etcd.header(selected.seen.revision, selected.seen.term);
    Ok(reading.respond(encode::range_with(selected.totals, selected.kvs)))
}

/// Reads a range, unless that needs more than `keys_max` records.
async fn read_few(
    etcd: &Etcd,
    range: &internal::Range,
    consistency: Consistency,
    mut keys_max: usize,
) -> Result<Option<(Seen, Found)>, Error> {
    let mut selection = Selection::new(range).ok_or(rules::TxnError::UnknownOrder)?;
    let mut chunks = ChunkReader::new(range, consistency);
    while let Some(piece) = chunks
        .next(
            etcd,
            selection.filter(),
            selection.wanted().min(keys_max + 1),
        )
        .await?
    {
        let Some(left) = keys_max.checked_sub(piece.records.len()) else {
            return Ok(None);
        };
        keys_max = left;
        selection.add(piece);
    }
    Ok(Some((chunks.seen, selection.finish())))
}

/// The consistency of a transaction with only ranges, which needs no log entry; otherwise `None`.
/// It is local if all of its ranges are.
pub(super) fn of_txn(request: &TxnRequest) -> Option<Consistency> {
    let mut all = Vec::with_capacity(request.success.len() + request.failure.len());
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(RequestKind::RequestRange(range)) => all.push(Consistency::of(range)),
            _ => return None,
        }
    }
    let is_local = !all.is_empty() && !all.contains(&Consistency::Linearizable);
    Some(if is_local {
        Consistency::Local
    } else {
        Consistency::Linearizable
    })
}

/// Runs a read-only transaction at a single revision.
pub(super) async fn txn(
    etcd: &Etcd,
    txn: &internal::Txn,
    consistency: Consistency,
) -> Result<Outgoing<TxnResponse>, Error> {
    permits_branches(etcd, txn)?;
    let mut attempt = 1;
    loop {
        match try_txn(etcd, txn, consistency).await {
            Err(Error::Revision(RevisionError::Compacted { asked, .. }))
                if !asks_for(txn, asked) =>
            {
                attempt = next_attempt(attempt)?;
            }
            outcome => return outcome,
        }
    }
}

/// As in etcd, requires read permission for both branches. Each read is checked again when it runs.
fn permits_branches(etcd: &Etcd, txn: &internal::Txn) -> Result<(), Error> {
    let auth = Arc::clone(&etcd.handle.status().auth);
    let current = caller::current();
    let permit = auth.permit(&current).map_err(ApiError::Denied)?;
    for operation in txn.success.iter().chain(&txn.failure) {
        if let Some(Operation::Range(range)) = &operation.operation {
            permit
                .read(&range.key, &range.end)
                .map_err(ApiError::Denied)?;
        }
    }
    Ok(())
}

/// Whether the transaction itself requests this compacted revision, or a negative one. Otherwise it
/// raced with a compaction, and a retry can succeed.
fn asks_for(txn: &internal::Txn, revision: Revision) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    revision == 0
        || operations.any(|operation| {
            matches!(&operation.operation, Some(Operation::Range(range)) if range.revision == signed(revision))
        })
}

async fn try_txn(
    etcd: &Etcd,
    txn: &internal::Txn,
    consistency: Consistency,
) -> Result<Outgoing<TxnResponse>, Error> {
    match small_txn(etcd, txn, consistency).await? {
        Some(response) => Ok(response),
        None => Box::pin(large_txn(etcd, txn)).await,
    }
}

async fn small_txn(
    etcd: &Etcd,
    txn: &internal::Txn,
    consistency: Consistency,
) -> Result<Option<Outgoing<TxnResponse>>, Error> {
    let (mut response, revision, branch) = compare(etcd, txn, consistency).await?;
    let mut keys_max = FEW_KEYS;
    for range in ranges(branch) {
        let range = at_revision(etcd, range, revision)?;
        let Some((_, found)) = read_few(etcd, &range, Consistency::Local, keys_max).await? else {
            return Ok(None);
        };
        keys_max -= found.records.len();
        let found = convert::found(convert::header_of(revision), found);
        response.responses.push(ResponseOp {
            response: Some(ResponseKind::ResponseRange(found)),
        });
    }
    Ok(Outgoing::split(response, encode::txn).if_room(&etcd.budget))
}

async fn large_txn(etcd: &Etcd, txn: &internal::Txn) -> Result<Outgoing<TxnResponse>, Error> {
    let all = ranges(&txn.success).chain(ranges(&txn.failure)).collect();
    let mut reading = LargeRead::begin(etcd, all).await?;
    let (response, revision, branch) = compare(etcd, txn, Consistency::Local).await?;
    let mut response = Encoding::of(response);
    for range in ranges(branch) {
        let mut selected = reading.read(&at_revision(etcd, range, revision)?).await?;
        selected.totals.header = convert::header_of(revision);
        let range = encode::range_with(selected.totals, selected.kvs);
        response = response.then(encode::range_in_txn(range));
    }
    Ok(reading.respond(response))
}

/// Returns the response without results, the revision to read at, and the branch to run.
async fn compare<'a>(
    etcd: &Etcd,
    txn: &'a internal::Txn,
    consistency: Consistency,
) -> Result<(TxnResponse, Revision, &'a [internal::Operation]), Error> {
    let query = || Query::Compare(txn.compares.clone());
    let compared = consistency.ask(etcd, query).await?;
    let AnswerBody::Compared(succeeded) = compared.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let response = TxnResponse {
        header: etcd.header(compared.revision, compared.term),
        succeeded: succeeded?,
        responses: Vec::new(),
    };
    let branch = if response.succeeded {
        &txn.success
    } else {
        &txn.failure
    };
    Ok((response, compared.revision, branch))
}

fn ranges(branch: &[internal::Operation]) -> impl Iterator<Item = &internal::Range> {
    branch.iter().filter_map(range_of)
}

fn range_of(operation: &internal::Operation) -> Option<&internal::Range> {
    match &operation.operation {
        Some(Operation::Range(range)) => Some(range),
        _ => None,
    }
}

fn at_revision(
    etcd: &Etcd,
    range: &internal::Range,
    newest: Revision,
) -> Result<internal::Range, Error> {
    Ok(internal::Range {
        revision: revision_in_txn(etcd, range.revision, newest)?,
        ..range.clone()
    })
}

/// The revision for one range of a transaction that reads at revision `newest`.
fn revision_in_txn(etcd: &Etcd, asked: i64, newest: Revision) -> Result<i64, Error> {
    match u64::try_from(asked) {
        Ok(0) => Ok(signed(newest)),
        Ok(asked) if asked > newest => Err(RevisionError::Future { asked, newest }.into()),
        Ok(_) => Ok(asked),
        Err(_) => match etcd.below_compaction() {
            RevisionError::Compacted { compacted: 0, .. } => Ok(signed(newest)),
            error => Err(error.into()),
        },
    }
}
