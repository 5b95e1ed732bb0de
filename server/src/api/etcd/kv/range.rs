//! Key reads. A large range is read in chunks over many event loop iterations. The first chunk pins
//! the revision; the rest are read locally at that revision.

use std::sync::Arc;

use conclave_core::{
    ids::{Revision, Term},
    keyspace::{Filter, Found, KeyRange, Piece, RevisionError, Selection, txn as rules},
    replica::{AnswerBody, Query},
};
use conclave_primitives::Primitives;
use conclave_proto::{
    etcd::{
        etcdserverpb::{
            RangeRequest, RangeResponse, RangeStreamResponse, ResponseOp, TxnRequest, TxnResponse,
            range_request::{SortOrder, SortTarget},
            request_op::Request as RequestKind,
            response_op::Response as ResponseKind,
        },
        mvccpb::KeyValue,
    },
    internal::{self, operation::Operation},
};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{
    super::{Etcd, signed, status::Error},
    UNEXPECTED_RESPONSE, convert,
};
use crate::node::{caller, context::Answer, status::Refusal};

/// Maximum attempts for a read of the latest revision that races with a compaction.
const ATTEMPTS_MAX: usize = 3;
/// Stream messages buffered for the client.
const STREAMED_AHEAD: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consistency {
    /// Reads up-to-date state, confirmed by a quorum.
    Linearizable,
    /// Reads this member's applied state.
    Local,
}

impl Consistency {
    fn of(request: &RangeRequest) -> Self {
        if request.serializable {
            Self::Local
        } else {
            Self::Linearizable
        }
    }

    async fn ask(
        self,
        etcd: &Etcd,
        query: impl Fn() -> Query<Primitives>,
    ) -> Result<Answer, Error> {
        Ok(match self {
            Self::Linearizable => etcd.read(query).await?,
            Self::Local => etcd.read_local(query()).await?,
        })
    }
}

pub(super) async fn range(etcd: &Etcd, request: RangeRequest) -> Result<RangeResponse, Error> {
    let consistency = Consistency::of(&request);
    let range = convert::range(request);
    rules::check_range(&range)?;
    let mut attempt = 1;
    let (seen, found) = loop {
        match read(etcd, &range, consistency).await {
            Err(Error::Revision(RevisionError::Compacted { .. }))
                if range.revision <= 0 && attempt < ATTEMPTS_MAX =>
            {
                attempt += 1;
            }
            outcome => break outcome?,
        }
    };
    Ok(convert::found(etcd.header(seen.revision, seen.term), found))
}

/// The revision and term at which a read began.
#[derive(Clone, Copy, Debug)]
struct Seen {
    revision: Revision,
    term: Term,
}

async fn read(
    etcd: &Etcd,
    range: &internal::Range,
    consistency: Consistency,
) -> Result<(Seen, Found), Error> {
    let mut selection = Selection::new(range).ok_or(rules::TxnError::UnknownOrder)?;
    let mut pieces = ChunkReader::new(etcd, range, consistency);
    while let Some(piece) = pieces.next(selection.filter(), selection.wanted()).await? {
        selection.add(piece);
    }
    Ok((pieces.seen, selection.finish()))
}

/// Reads a range chunk by chunk.
struct ChunkReader<'a> {
    etcd: &'a Etcd,
    /// The unread part of the range.
    rest: Option<KeyRange>,
    at: Option<Revision>,
    consistency: Consistency,
    seen: Seen,
}

impl<'a> ChunkReader<'a> {
    fn new(etcd: &'a Etcd, range: &internal::Range, consistency: Consistency) -> Self {
        Self {
            etcd,
            rest: Some(KeyRange::new(range.key.clone(), range.end.clone())),
            at: u64::try_from(range.revision).ok().filter(|at| *at > 0),
            consistency,
            seen: Seen {
                revision: 0,
                term: 0,
            },
        }
    }

    /// Returns the next chunk, with at most `limit` records that match `filter`.
    async fn next(&mut self, filter: Filter, limit: usize) -> Result<Option<Piece>, Error> {
        let Some(range) = self.rest.take() else {
            return Ok(None);
        };
        let at = self.at;
        let query = || Query::Range {
            range: range.clone(),
            revision: at,
            filter,
            limit,
        };
        let answer = self.consistency.ask(self.etcd, query).await?;
        let AnswerBody::Range(Ok(mut piece)) = answer.body else {
            return Err(UNEXPECTED_RESPONSE);
        };
        if self.seen.revision == 0 {
            self.seen = Seen {
                revision: answer.revision,
                term: answer.term,
            };
        }
        self.at.get_or_insert(answer.revision);
        self.consistency = Consistency::Local;
        self.rest = piece.next.take().map(|key| range.from(key));
        Ok(Some(piece))
    }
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
) -> Result<TxnResponse, Error> {
    permits_branches(etcd, txn)?;
    let mut attempt = 1;
    loop {
        match try_txn(etcd, txn, consistency).await {
            Err(Error::Revision(RevisionError::Compacted { asked, .. }))
                if attempt < ATTEMPTS_MAX && !asks_for(txn, asked) =>
            {
                attempt += 1;
            }
            outcome => return outcome,
        }
    }
}

/// As in etcd, requires read permission for both branches. Each read is checked again when it runs.
fn permits_branches(etcd: &Etcd, txn: &internal::Txn) -> Result<(), Error> {
    let auth = Arc::clone(&etcd.handle.status().auth);
    let current = caller::current();
    let permit = auth.permit(&current).map_err(Refusal::Denied)?;
    for operation in txn.success.iter().chain(&txn.failure) {
        if let Some(Operation::Range(range)) = &operation.operation {
            permit
                .read(&range.key, &range.end)
                .map_err(Refusal::Denied)?;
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
) -> Result<TxnResponse, Error> {
    let query = || Query::Compare(txn.compares.clone());
    let answer = consistency.ask(etcd, query).await?;
    let AnswerBody::Compared(succeeded) = answer.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let succeeded = succeeded?;
    let branch = if succeeded {
        &txn.success
    } else {
        &txn.failure
    };
    let mut responses = Vec::with_capacity(branch.len());
    for operation in branch {
        let Some(Operation::Range(range)) = &operation.operation else {
            return Err(UNEXPECTED_RESPONSE);
        };
        let mut range = range.clone();
        range.revision = revision_in_txn(etcd, range.revision, answer.revision)?;
        let (_, found) = read(etcd, &range, Consistency::Local).await?;
        let found = convert::found(convert::header_of(answer.revision), found);
        responses.push(ResponseOp {
            response: Some(ResponseKind::ResponseRange(found)),
        });
    }
    Ok(TxnResponse {
        header: etcd.header(answer.revision, answer.term),
        succeeded,
        responses,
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

type Streamed = Result<RangeStreamResponse, Status>;

/// Streams a range in key order while reading it.
pub(super) fn stream(
    etcd: &Etcd,
    request: RangeRequest,
) -> Result<ReceiverStream<Streamed>, Error> {
    let consistency = Consistency::of(&request);
    let (is_sorted, is_filtered) = (is_sorted(&request), is_filtered(&request));
    let range = convert::range(request);
    rules::check_range(&range)?;
    if is_sorted {
        return Err(Error::StreamSorted);
    }
    if is_filtered {
        return Err(Error::StreamFiltered);
    }
    let (sender, receiver) = mpsc::channel(STREAMED_AHEAD);
    let etcd = etcd.clone();
    caller::spawn(async move {
        let mut sending = StreamBatcher {
            sender,
            bytes_max: etcd.settings.max_request_bytes,
            batch: Vec::new(),
            bytes: 0,
        };
        if let Err(error) = send(&etcd, &range, consistency, &mut sending).await {
            // Fails only if the client has disconnected.
            sending.sender.send(Err(error.into_status())).await.ok();
        }
    });
    Ok(ReceiverStream::new(receiver))
}

/// Whether the request needs an order other than by key. A target without an order is ignored.
fn is_sorted(request: &RangeRequest) -> bool {
    match SortOrder::try_from(request.sort_order) {
        Ok(SortOrder::None) => false,
        Ok(SortOrder::Ascend) => request.sort_target != i32::from(SortTarget::Key),
        _ => true,
    }
}

fn is_filtered(request: &RangeRequest) -> bool {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    filters != [0; 4]
}

async fn send(
    etcd: &Etcd,
    range: &internal::Range,
    consistency: Consistency,
    sending: &mut StreamBatcher,
) -> Result<(), Error> {
    let mut pieces = ChunkReader::new(etcd, range, consistency);
    let mut left = match usize::try_from(range.limit) {
        _ if range.count_only => 0,
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    };
    let mut last = RangeResponse::default();
    while let Some(piece) = pieces
        .next(Filter::default(), left.saturating_add(1))
        .await?
    {
        last.count += signed(piece.count);
        last.more |= piece.records.len() > left && !range.count_only;
        for mut record in piece.records.into_iter().take(left) {
            if range.keys_only {
                record.value = Default::default();
            }
            left -= 1;
            sending.add(convert::key_value(record)).await;
        }
        if sending.sender.is_closed() {
            return Ok(());
        }
    }
    last.header = etcd.header(pieces.seen.revision, pieces.seen.term);
    sending.flush(last).await;
    Ok(())
}

/// Records read but not yet sent.
struct StreamBatcher {
    sender: mpsc::Sender<Streamed>,
    bytes_max: usize,
    batch: Vec<KeyValue>,
    bytes: usize,
}

impl StreamBatcher {
    async fn add(&mut self, key_value: KeyValue) {
        let bytes = key_value.encoded_len();
        if !self.batch.is_empty() && self.bytes + bytes > self.bytes_max {
            self.flush(RangeResponse::default()).await;
        }
        self.bytes += bytes;
        self.batch.push(key_value);
    }

    async fn flush(&mut self, mut response: RangeResponse) {
        self.bytes = 0;
        response.kvs = std::mem::take(&mut self.batch);
        let message = RangeStreamResponse {
            range_response: Some(response),
        };
        // Fails only if the client has disconnected, which the caller checks after each chunk.
        self.sender.send(Ok(message)).await.ok();
    }
}
