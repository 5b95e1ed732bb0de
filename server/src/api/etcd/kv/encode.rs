//! Divides large responses into their fields, so that they can be encoded piece by piece.

use std::mem::take;

use conclave_proto::etcd::{
    etcdserverpb::{
        DeleteRangeResponse, RangeResponse, ResponseOp, TxnResponse, response_op::Response,
    },
    mvccpb::KeyValue,
};

use crate::api::response::encoding::Encoding;

/// The field numbers in `rpc.proto`.
const RANGE_KVS: u32 = 2;
const DELETE_PREV_KVS: u32 = 3;
const TXN_RESPONSES: u32 = 3;
const OP_RANGE: u32 = 1;
const OP_PUT: u32 = 2;
const OP_DELETE: u32 = 3;
const OP_TXN: u32 = 4;

pub(super) fn range(mut response: RangeResponse) -> Encoding {
    let kvs = kvs(take(&mut response.kvs));
    range_with(response, kvs)
}

/// Some keys of a [`RangeResponse`].
pub(super) fn kvs(kvs: Vec<KeyValue>) -> Encoding {
    Encoding::repeated(RANGE_KVS, kvs)
}

/// A response whose keys are given separately.
pub(super) fn range_with(mut response: RangeResponse, kvs: Encoding) -> Encoding {
    let head = RangeResponse {
        header: response.header.take(),
        ..RangeResponse::default()
    };
    Encoding::of(head).then(kvs).then(Encoding::of(response))
}

pub(crate) fn deleted(mut response: DeleteRangeResponse) -> Encoding {
    let previous = Encoding::repeated(DELETE_PREV_KVS, take(&mut response.prev_kvs));
    Encoding::of(response).then(previous)
}

pub(crate) fn txn(mut response: TxnResponse) -> Encoding {
    let operations = take(&mut response.responses).into_iter().map(operation);
    Encoding::of(response).then(operations.collect())
}

/// The result of a range, as a field of a [`TxnResponse`].
pub(super) fn range_in_txn(range: Encoding) -> Encoding {
    range.nested(OP_RANGE).nested(TXN_RESPONSES)
}

fn operation(operation: ResponseOp) -> Encoding {
    let result = match operation.response {
        Some(Response::ResponseRange(it)) => return range_in_txn(range(it)),
        Some(Response::ResponsePut(it)) => Encoding::of(it).nested(OP_PUT),
        Some(Response::ResponseDeleteRange(it)) => deleted(it).nested(OP_DELETE),
        Some(Response::ResponseTxn(it)) => txn(it).nested(OP_TXN),
        None => Encoding::default(),
    };
    result.nested(TXN_RESPONSES)
}
