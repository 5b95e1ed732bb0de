//! Converts etcd requests to log commands, and results to etcd responses.

use conclave_core::{
    ids::Revision,
    keyspace::{
        Found, Record,
        txn::{OperationReply, TxnReply},
    },
};
use conclave_primitives::contention::is_forced_out;
use conclave_proto::{
    FORCED_OUT_VALUE,
    etcd::{
        etcdserverpb::{
            Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
            RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
            TxnResponse,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op, response_op,
        },
        mvccpb::KeyValue,
    },
    internal::{self, compare::Target, operation::Operation},
};

use super::super::signed;

pub(crate) fn put(request: PutRequest) -> internal::Put {
    internal::Put {
        key: request.key,
        value: request.value,
        lease: request.lease,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
        previous: request.prev_kv,
    }
}

pub(crate) fn delete(request: DeleteRangeRequest) -> internal::DeleteRange {
    internal::DeleteRange {
        key: request.key,
        end: request.range_end,
        previous: request.prev_kv,
    }
}

/// Both schemas number sort orders alike, so unknown values can be copied too.
pub(crate) fn range(request: RangeRequest) -> internal::Range {
    internal::Range {
        key: request.key,
        end: request.range_end,
        revision: request.revision,
        limit: request.limit,
        order: request.sort_order,
        by: request.sort_target,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    }
}

pub(crate) fn txn(request: TxnRequest) -> internal::Txn {
    let operations = |list: Vec<RequestOp>| list.into_iter().map(operation).collect();
    internal::Txn {
        compares: request.compare.into_iter().map(compare).collect(),
        success: operations(request.success),
        failure: operations(request.failure),
    }
}

fn operation(request: RequestOp) -> internal::Operation {
    use request_op::Request;
    let operation = request.request.map(|request| match request {
        Request::RequestRange(request) => Operation::Range(range(request)),
        Request::RequestPut(request) => Operation::Put(put(request)),
        Request::RequestDeleteRange(request) => Operation::DeleteRange(delete(request)),
        Request::RequestTxn(request) => Operation::Txn(txn(request)),
    });
    internal::Operation { operation }
}

/// Converts a compare, following etcd for invalid ones: a missing or mismatched value is zero, an
/// unknown target equals everything, and an unknown relation always holds.
fn compare(request: Compare) -> internal::Compare {
    let target = CompareTarget::try_from(request.target);
    let union = request.target_union;
    let target = match (target, union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(version))) => {
            Target::Version(version)
        }
        (Ok(CompareTarget::Version), _) => Target::Version(0),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(revision))) => {
            Target::CreateRevision(revision)
        }
        (Ok(CompareTarget::Create), _) => Target::CreateRevision(0),
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(revision))) => {
            Target::ModRevision(revision)
        }
        (Ok(CompareTarget::Mod), _) => Target::ModRevision(0),
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(value))) => Target::Value(value),
        (Ok(CompareTarget::Value), _) => Target::Value(Default::default()),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(lease))) => Target::Lease(lease),
        (Ok(CompareTarget::Lease), _) => Target::Lease(0),
        (Err(_), _) => return constant(request.key, equals(request.result)),
    };
    let Ok(result) = CompareResult::try_from(request.result) else {
        if let Target::Value(_) = target {
            // Even with an unknown relation, a value compare never holds for a missing key.
            return internal::Compare {
                key: request.key,
                end: request.range_end,
                result: CompareResult::Greater.into(),
                target: Some(Target::Version(0)),
            };
        }
        return constant(request.key, true);
    };
    internal::Compare {
        key: request.key,
        result: result.into(),
        target: Some(target),
        end: request.range_end,
    }
}

fn equals(result: i32) -> bool {
    !matches!(
        CompareResult::try_from(result),
        Ok(CompareResult::NotEqual | CompareResult::Greater | CompareResult::Less)
    )
}

/// A compare that is always true or always false, since versions are never negative.
fn constant(key: bytes::Bytes, holds: bool) -> internal::Compare {
    let result = if holds {
        CompareResult::Greater
    } else {
        CompareResult::Less
    };
    internal::Compare {
        key,
        result: result.into(),
        target: Some(Target::Version(-1)),
        end: Default::default(),
    }
}

pub(crate) fn key_value(mut record: Record) -> KeyValue {
    // etcd's observers take the first key of an election for its leader, and print its value.
    if is_forced_out(&record) {
        record.value = FORCED_OUT_VALUE.into();
    }
    KeyValue {
        key: record.key,
        create_revision: signed(record.create_revision),
        mod_revision: signed(record.mod_revision),
        version: signed(record.version),
        value: record.value,
        lease: record.lease.map_or(0, |lease| lease.0),
    }
}

/// A key as a range returns it.
pub(super) fn selected(mut record: Record, keys_only: bool) -> KeyValue {
    if keys_only {
        record.value = bytes::Bytes::new();
    }
    key_value(record)
}

pub(crate) fn deleted(
    header: Option<ResponseHeader>,
    deleted: u64,
    previous: Vec<Record>,
) -> DeleteRangeResponse {
    DeleteRangeResponse {
        header,
        deleted: signed(deleted),
        prev_kvs: previous.into_iter().map(key_value).collect(),
    }
}

pub(crate) fn found(header: Option<ResponseHeader>, found: Found) -> RangeResponse {
    RangeResponse {
        header,
        kvs: found.records.into_iter().map(key_value).collect(),
        more: found.more,
        count: signed(found.count),
    }
}

/// The response to a transaction that left the keyspace at `revision`.
pub(crate) fn transacted(
    header: Option<ResponseHeader>,
    reply: TxnReply,
    revision: Revision,
) -> TxnResponse {
    let before = if has_written(&reply) {
        revision - 1
    } else {
        revision
    };
    results(
        header,
        reply,
        &mut Seen {
            before,
            wrote: false,
        },
    )
}

/// Tracks the revision that each operation of a transaction reports. After the first write, that is
/// the transaction's own revision.
struct Seen {
    before: Revision,
    wrote: bool,
}

impl Seen {
    fn header(&self) -> Option<ResponseHeader> {
        header_of(self.before + u64::from(self.wrote))
    }
}

/// The header of a single operation within a transaction.
pub(crate) fn header_of(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision: signed(revision),
        ..ResponseHeader::default()
    })
}

fn results(header: Option<ResponseHeader>, reply: TxnReply, seen: &mut Seen) -> TxnResponse {
    let results = reply.results.into_iter();
    TxnResponse {
        header,
        succeeded: reply.succeeded,
        responses: results.map(|result| response(result, seen)).collect(),
    }
}

fn response(result: OperationReply, seen: &mut Seen) -> ResponseOp {
    use response_op::Response;
    let response = match result {
        OperationReply::Put(previous) => {
            seen.wrote = true;
            Response::ResponsePut(PutResponse {
                header: seen.header(),
                prev_kv: previous.map(key_value),
            })
        }
        OperationReply::DeleteRange {
            deleted: count,
            previous,
        } => {
            seen.wrote |= count > 0;
            Response::ResponseDeleteRange(deleted(seen.header(), count, previous))
        }
        OperationReply::Range(result) => Response::ResponseRange(found(seen.header(), result)),
        OperationReply::Txn(reply) => {
            let header = Some(ResponseHeader::default());
            Response::ResponseTxn(results(header, reply, seen))
        }
    };
    ResponseOp {
        response: Some(response),
    }
}

fn has_written(reply: &TxnReply) -> bool {
    reply.results.iter().any(|result| match result {
        OperationReply::Put(_) => true,
        OperationReply::DeleteRange { deleted, .. } => *deleted > 0,
        OperationReply::Range(_) => false,
        OperationReply::Txn(reply) => has_written(reply),
    })
}
