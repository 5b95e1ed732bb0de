//! Transactions: conditions, operations and their results.

use bytes::Bytes;
use conclave_proto::etcd::etcdserverpb::{
    self as pb, compare::TargetUnion, request_op, response_op,
};

use super::{
    Delete, Deleted, Get, GetResponse, Put, PutResponse, check_delete, keys::KeyRange, revision,
};
use crate::error::Error;

/// A transaction: runs one of two lists of operations, depending on whether all conditions hold.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Txn(pub(super) pb::TxnRequest);

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct Op(pb::RequestOp);

/// A transaction condition. For a missing key, the lease, version and revisions are treated as 0,
/// and every value comparison is false.
#[derive(Clone, Debug, PartialEq)]
pub struct Compare(pb::Compare);

/// The result of a [`Txn`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TxnDone {
    /// The revision of the changes; the latest one if there were none.
    pub revision: i64,
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The result of each operation, in order.
    pub results: Vec<OpResult>,
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum OpResult {
    /// The result of a [`Get`].
    Found(GetResponse),
    /// The result of a [`Put`].
    Written(PutResponse),
    /// The result of a [`Delete`].
    Deleted(Deleted),
    /// The result of a nested [`Txn`].
    Txn(TxnDone),
}

impl Txn {
    /// Starts a transaction with these conditions. Without any, it runs the operations of
    /// [`Txn::then`].
    pub fn when(conditions: impl IntoIterator<Item = Compare>) -> Txn {
        Txn(pb::TxnRequest {
            compare: conditions.into_iter().map(|compare| compare.0).collect(),
            ..pb::TxnRequest::default()
        })
    }

    /// Adds operations to run if all conditions hold.
    pub fn then<O: Into<Op>>(mut self, ops: impl IntoIterator<Item = O>) -> Txn {
        self.0.success.extend(ops.into_iter().map(|op| op.into().0));
        self
    }

    /// Adds operations to run if a condition does not hold.
    pub fn otherwise<O: Into<Op>>(mut self, ops: impl IntoIterator<Item = O>) -> Txn {
        self.0.failure.extend(ops.into_iter().map(|op| op.into().0));
        self
    }

    pub(crate) fn encoded_len(&self) -> usize {
        prost::Message::encoded_len(&self.0)
    }
}

/// A condition without its comparison: which property of which keys to compare.
#[derive(Clone, Debug)]
#[must_use = "a condition is incomplete without a comparison"]
pub struct Compared {
    keys: KeyRange,
    target: pb::compare::CompareTarget,
}

impl Compare {
    /// Compares the revision that created the key; 0 if the key does not exist.
    pub fn create_revision(keys: impl Into<KeyRange>) -> Compared {
        Compared::new(keys, pb::compare::CompareTarget::Create)
    }

    /// Compares the revision that last wrote the key; 0 if the key does not exist.
    pub fn mod_revision(keys: impl Into<KeyRange>) -> Compared {
        Compared::new(keys, pb::compare::CompareTarget::Mod)
    }

    /// Compares the number of writes since the key was created; 0 if the key does not exist.
    pub fn version(keys: impl Into<KeyRange>) -> Compared {
        Compared::new(keys, pb::compare::CompareTarget::Version)
    }

    /// Compares the key's lease ID; 0 if it has none.
    pub fn lease(keys: impl Into<KeyRange>) -> Compared {
        Compared::new(keys, pb::compare::CompareTarget::Lease)
    }

    /// Compares the value of the key with bytes.
    pub fn value(keys: impl Into<KeyRange>) -> ComparedValue {
        ComparedValue(keys.into())
    }
}

/// A condition without its comparison: the keys whose values to compare.
#[derive(Clone, Debug)]
#[must_use = "a condition is incomplete without a comparison"]
pub struct ComparedValue(KeyRange);

impl Compared {
    fn new(keys: impl Into<KeyRange>, target: pb::compare::CompareTarget) -> Compared {
        Compared {
            keys: keys.into(),
            target,
        }
    }

    fn compare(self, result: pb::compare::CompareResult, with: i64) -> Compare {
        let with = match self.target {
            pb::compare::CompareTarget::Version => TargetUnion::Version(with),
            pb::compare::CompareTarget::Create => TargetUnion::CreateRevision(with),
            pb::compare::CompareTarget::Mod => TargetUnion::ModRevision(with),
            pb::compare::CompareTarget::Lease => TargetUnion::Lease(with),
            pb::compare::CompareTarget::Value => unreachable!("values are `ComparedValue`"),
        };
        compare(self.keys, self.target, result, with)
    }
}

impl ComparedValue {
    fn compare(self, result: pb::compare::CompareResult, with: impl Into<Bytes>) -> Compare {
        let target = pb::compare::CompareTarget::Value;
        compare(self.0, target, result, TargetUnion::Value(with.into()))
    }
}

fn compare(
    keys: KeyRange,
    target: pb::compare::CompareTarget,
    result: pb::compare::CompareResult,
    with: TargetUnion,
) -> Compare {
    Compare(pb::Compare {
        result: result.into(),
        target: target.into(),
        key: keys.key,
        range_end: keys.end,
        target_union: Some(with),
    })
}

impl From<Get> for Op {
    fn from(get: Get) -> Op {
        Op::new(request_op::Request::RequestRange(get.0))
    }
}

impl From<Put> for Op {
    fn from(put: Put) -> Op {
        Op::new(request_op::Request::RequestPut(put.0))
    }
}

impl From<Delete> for Op {
    fn from(delete: Delete) -> Op {
        Op::new(request_op::Request::RequestDeleteRange(delete.0))
    }
}

impl From<Txn> for Op {
    fn from(txn: Txn) -> Op {
        Op::new(request_op::Request::RequestTxn(txn.0))
    }
}

impl Op {
    fn new(request: request_op::Request) -> Op {
        Op(pb::RequestOp {
            request: Some(request),
        })
    }
}

/// Whether a transaction is read-only, and so safe to retry.
pub(super) fn is_read_only(txn: &pb::TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.all(|op| match &op.request {
        Some(request_op::Request::RequestRange(_)) => true,
        Some(request_op::Request::RequestTxn(txn)) => is_read_only(txn),
        _ => false,
    })
}

pub(super) fn check_deletes(txn: &pb::TxnRequest) -> Result<(), Error> {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.try_for_each(|op| match &op.request {
        Some(request_op::Request::RequestDeleteRange(delete)) => check_delete(delete),
        Some(request_op::Request::RequestTxn(txn)) => check_deletes(txn),
        _ => Ok(()),
    })
}

impl From<pb::TxnResponse> for TxnDone {
    fn from(response: pb::TxnResponse) -> TxnDone {
        let results = response.responses.into_iter();
        TxnDone {
            revision: revision(response.header.as_ref()),
            succeeded: response.succeeded,
            results: results
                .filter_map(|op| op.response.map(op_result))
                .collect(),
        }
    }
}

fn op_result(response: response_op::Response) -> OpResult {
    match response {
        response_op::Response::ResponseRange(range) => OpResult::Found(range.into()),
        response_op::Response::ResponsePut(put) => OpResult::Written(put.into()),
        response_op::Response::ResponseDeleteRange(range) => OpResult::Deleted(range.into()),
        response_op::Response::ResponseTxn(txn) => OpResult::Txn(txn.into()),
    }
}

/// The four comparisons. For a range, the comparison must hold for every key.
macro_rules! comparisons {
    ($of:ty, $with:ty) => {
        impl $of {
            /// Holds if both are equal.
            pub fn equals(self, with: $with) -> Compare {
                self.compare(pb::compare::CompareResult::Equal, with)
            }

            /// Holds if they differ.
            pub fn differs_from(self, with: $with) -> Compare {
                self.compare(pb::compare::CompareResult::NotEqual, with)
            }

            /// Holds if the key's side is greater.
            pub fn exceeds(self, with: $with) -> Compare {
                self.compare(pb::compare::CompareResult::Greater, with)
            }

            /// Holds if the key's side is less.
            pub fn is_below(self, with: $with) -> Compare {
                self.compare(pb::compare::CompareResult::Less, with)
            }
        }
    };
}

comparisons!(Compared, i64);
comparisons!(ComparedValue, impl Into<Bytes>);
