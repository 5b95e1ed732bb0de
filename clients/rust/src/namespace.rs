//! Namespaces: a prefix that the client adds to keys and names, and strips from results.

use std::sync::Arc;

use bytes::Bytes;
use conclave_proto::{
    etcd::{
        etcdserverpb::{self as pb, request_op::Request, response_op::Response},
        mvccpb::KeyValue,
    },
    v1::{self, Contender, Guard, Leader},
};

use crate::error::Error;

/// The range end that means "no upper bound", and also the lowest key.
const ZERO: &[u8] = b"\0";

/// The prefix of a client's keys and names. The default is empty and changes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Namespace(Arc<str>);

/// A request with keys.
pub(crate) trait Keyed {
    /// Moves all keys and ranges into the namespace.
    fn enter(&mut self, namespace: &Namespace);
}

/// A result with keys or names.
pub(crate) trait Strip {
    /// Makes all keys and names relative to the namespace.
    fn strip(&mut self, namespace: &Namespace);
}

impl Namespace {
    pub(crate) fn nested(&self, prefix: &str) -> Namespace {
        Namespace([&self.0, prefix].concat().into())
    }

    /// The full name of a primitive. An empty name stays empty, so that it remains invalid.
    pub(crate) fn name(&self, name: impl Into<String>) -> String {
        let mut name = name.into();
        if !name.is_empty() {
            name.insert_str(0, &self.0);
        }
        name
    }

    /// The inverse of [`Namespace::name`].
    pub(crate) fn relative<'a>(&self, name: &'a str) -> &'a str {
        name.strip_prefix(&*self.0).unwrap_or(name)
    }

    pub(crate) fn guard(&self, name: impl Into<String>, token: u64) -> Guard {
        Guard {
            allow_shared: false,
            ..self.shared_guard(name, token)
        }
    }

    /// A guard that also accepts a shared holder.
    pub(crate) fn shared_guard(&self, name: impl Into<String>, token: u64) -> Guard {
        Guard {
            name: self.name(name),
            token,
            allow_shared: true,
        }
    }

    /// Whether a full key or name is in the namespace.
    pub(crate) fn contains(&self, full: impl AsRef<[u8]>) -> bool {
        full.as_ref().starts_with(self.0.as_bytes())
    }

    /// The cursor for a list by name; an empty `after` starts at the namespace.
    pub(crate) fn after(&self, after: &str) -> String {
        [&self.0, after].concat()
    }

    /// Cuts a page of a list by name at the end of the namespace, and strips the rest. Returns
    /// whether the namespace may continue on the next page.
    pub(crate) fn page<T: Strip>(&self, items: &mut Vec<T>, name: fn(&T) -> &str) -> bool {
        let listed = items.len();
        items.retain(|item| self.contains(name(item)));
        items.strip(self);
        items.len() == listed
    }

    /// Whether a relative key is one of the server's internal keys, which clients cannot write.
    pub(crate) fn is_reserved(&self, key: &[u8]) -> bool {
        const RESERVED: &[u8] = b"_conclave/";
        let full = self.0.as_bytes().iter().chain(key);
        full.take(RESERVED.len()).eq(RESERVED)
    }

    /// Fails in a namespace. Jobs are addressed by cluster-wide numbers, which no prefix confines.
    pub(crate) fn allow_queues(&self) -> Result<(), Error> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(self.rejects("job queues are cluster-wide"))
        }
    }

    pub(crate) fn rejects(&self, why: &str) -> Error {
        Error::InvalidArgument {
            reason: "INVALID_NAMESPACE".to_owned(),
            message: format!("{why}: use a client without the namespace `{}`", self.0),
        }
    }

    pub(crate) fn entered<T: Keyed>(&self, mut request: T) -> T {
        if !self.0.is_empty() {
            request.enter(self);
        }
        request
    }

    pub(crate) fn stripped<T: Strip>(&self, mut result: T) -> T {
        if !self.0.is_empty() {
            result.strip(self);
        }
        result
    }

    /// An empty key stays empty, so that the server rejects it. An empty end means a single key.
    fn key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            *key = [self.0.as_bytes(), key].concat().into();
        }
    }

    fn range(&self, key: &mut Bytes, end: &mut Bytes) {
        self.key(key);
        if end != ZERO {
            return self.key(end);
        }
        let mut bound = self.0.as_bytes().to_vec();
        if let Some(last) = bound.last_mut() {
            // UTF-8 has no byte 0xff, so this cannot overflow.
            *last += 1;
            *end = bound.into();
        }
    }
}

impl Keyed for pb::RangeRequest {
    fn enter(&mut self, namespace: &Namespace) {
        namespace.range(&mut self.key, &mut self.range_end);
    }
}

impl Keyed for pb::PutRequest {
    fn enter(&mut self, namespace: &Namespace) {
        namespace.key(&mut self.key);
    }
}

impl Keyed for pb::DeleteRangeRequest {
    fn enter(&mut self, namespace: &Namespace) {
        namespace.range(&mut self.key, &mut self.range_end);
    }
}

impl Keyed for pb::TxnRequest {
    fn enter(&mut self, namespace: &Namespace) {
        for compare in &mut self.compare {
            namespace.range(&mut compare.key, &mut compare.range_end);
        }
        let ops = self.success.iter_mut().chain(&mut self.failure);
        for request in ops.filter_map(|op| op.request.as_mut()) {
            match request {
                Request::RequestRange(range) => range.enter(namespace),
                Request::RequestPut(put) => put.enter(namespace),
                Request::RequestDeleteRange(delete) => delete.enter(namespace),
                Request::RequestTxn(txn) => txn.enter(namespace),
            }
        }
    }
}

impl Keyed for pb::WatchCreateRequest {
    fn enter(&mut self, namespace: &Namespace) {
        // Servers read an empty key in a watch as the lowest key, which is outside the namespace.
        if self.key.is_empty() {
            self.key = Bytes::from_static(ZERO);
        }
        namespace.range(&mut self.key, &mut self.range_end);
    }
}

/// A key.
impl Strip for Bytes {
    fn strip(&mut self, namespace: &Namespace) {
        if namespace.contains(&self) {
            *self = self.slice(namespace.0.len()..);
        }
    }
}

/// A name.
impl Strip for String {
    fn strip(&mut self, namespace: &Namespace) {
        if namespace.contains(&self) {
            self.drain(..namespace.0.len());
        }
    }
}

impl<T: Strip> Strip for Option<T> {
    fn strip(&mut self, namespace: &Namespace) {
        if let Some(item) = self {
            item.strip(namespace);
        }
    }
}

impl<T: Strip> Strip for Vec<T> {
    fn strip(&mut self, namespace: &Namespace) {
        self.iter_mut().for_each(|item| item.strip(namespace));
    }
}

impl Strip for pb::ResponseOp {
    fn strip(&mut self, namespace: &Namespace) {
        match &mut self.response {
            Some(Response::ResponseRange(range)) => range.strip(namespace),
            Some(Response::ResponsePut(put)) => put.strip(namespace),
            Some(Response::ResponseDeleteRange(delete)) => delete.strip(namespace),
            Some(Response::ResponseTxn(txn)) => txn.strip(namespace),
            None => {}
        }
    }
}

/// Implements [`Strip`] for types, given their fields that contain keys or names.
macro_rules! strip_fields {
    ($($type:ty: $($field:ident),+;)*) => {
        $(impl $crate::namespace::Strip for $type {
            fn strip(&mut self, namespace: &$crate::namespace::Namespace) {
                $($crate::namespace::Strip::strip(&mut self.$field, namespace);)+
            }
        })*
    };
}
pub(crate) use strip_fields;

strip_fields! {
    KeyValue: key;
    pb::RangeResponse: kvs;
    pb::PutResponse: prev_kv;
    pb::DeleteRangeResponse: prev_kvs;
    pb::TxnResponse: responses;
    Contender: key;
    Leader: key;
    v1::LockInfo: name, holder, other_holders, waiters;
    v1::Deadlock: waits;
    v1::DeadlockWait: lock, waiter, blocker;
    v1::BarrierInfo: name;
    v1::ElectionInfo: name, leader, candidates, step_down;
    v1::StepDown: name;
    v1::SlotsInfo: name, blocked;
    v1::BlockedSlot: key;
    v1::CounterInfo: name;
    v1::SafePointInfo: name;
}
