//! The key-value API: reads, writes and transactions.
//!
//! Reads are retried until a server responds. A write is retried only if the previous attempt
//! definitely had no effect, since a second put would be a second change. If that is unknown, the
//! call fails with [`Error::OutcomeUnknown`]. A transaction that compares a previously read
//! revision is safe to retry.

pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod pages;
pub(crate) mod txn;
pub(crate) mod watch;
pub mod watch_state;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use conclave_proto::{
    etcd::etcdserverpb::{self as pb, kv_client::KvClient, range_request},
    v1::{
        self, Guard, WriteKeysRequest, keys_client::KeysClient, write_keys_request::Write,
        write_keys_response::Written as Wrote,
    },
};
use tokio::time::timeout;
use tonic::Status;

use self::{
    keys::{KeyRange, KeyValue},
    txn::{Txn, TxnDone, check_deletes, is_read_only},
};
use crate::{
    error::{Error, incomplete, invalid},
    namespace::{Namespace, Strip},
    transport::{
        CALL_TIMEOUT, READ_TIMEOUT, RESPONSE_BYTES_MAX, TIMEOUT_MAX, Transport,
        idle_timeout::{Line, probe},
        impl_with_header,
    },
};

impl_with_header! {
    Native, v1: WriteKeysResponse,
}

/// Reads of more keys than this may be slow.
const KEYS_MANY: i64 = 1_000;

/// Reads and writes a cluster's keys. Created by [`crate::Client::kv`].
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// use conclave_client::{Compare, Delete, Get, KeyRange, Put, Txn};
///
/// let kv = client.kv();
/// kv.put(Put::new("config/color", "green")).await?;
/// let found = kv.get("config/color").await?;
/// assert_eq!(&found.kvs[0].value[..], b"green");
///
/// // Change the key, unless somebody else has changed it meanwhile.
/// let seen = found.kvs[0].mod_revision;
/// let done = kv
///     .txn(Txn::when([Compare::mod_revision("config/color").equals(seen)])
///         .then([Put::new("config/color", "blue")])
///         .otherwise([Get::new("config/color")]))
///     .await?;
/// println!("mine: {}", done.succeeded);
///
/// let first = kv.get(Get::new(KeyRange::prefix("config/")).limit(100)).await?;
/// kv.delete(Delete::new(KeyRange::prefix("config/"))).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Kv {
    pub(crate) transport: Arc<Transport>,
    pub(crate) namespace: Namespace,
    guard: Option<Guard>,
    timeout: Duration,
}

/// A read of one key or a range.
#[derive(Clone, Debug, PartialEq)]
pub struct Get(pb::RangeRequest);

/// A write of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Put(pb::PutRequest);

/// A deletion of one key or a range.
#[derive(Clone, Debug, PartialEq)]
pub struct Delete(pb::DeleteRangeRequest);

/// The order of the keys that a read returns. The default is by key, ascending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// By key.
    Key,
    /// By the number of writes since the key was created.
    Version,
    /// By the revision that created the key.
    CreateRevision,
    /// By the revision that last wrote the key.
    ModRevision,
    /// By value.
    Value,
}

/// The result of a [`Get`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GetResponse {
    /// The cluster's latest revision at the time of the read. A watch from the next revision misses
    /// nothing.
    pub revision: i64,
    /// The keys with their values.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit truncated the result.
    pub more: bool,
    /// The number of keys in the range, regardless of the limit.
    pub count: i64,
}

/// The result of a [`Put`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PutResponse {
    /// The revision of this write.
    pub revision: i64,
    /// The key before this write, if requested with [`Put::previous`] and the key existed.
    pub previous: Option<KeyValue>,
}

/// The result of a [`Delete`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Deleted {
    /// The revision of the deletion; the latest one if no key was deleted.
    pub revision: i64,
    /// The number of deleted keys.
    pub deleted: i64,
    /// The deleted keys, if requested with [`Delete::previous`].
    pub previous: Vec<KeyValue>,
}

impl Kv {
    pub(crate) fn new(transport: Arc<Transport>, namespace: Namespace) -> Kv {
        Kv {
            transport,
            namespace,
            guard: None,
            timeout: CALL_TIMEOUT,
        }
    }

    /// Writes only while this token holds the named lock or election. Once it is lost, puts,
    /// deletes and transactions fail with [`Error::NotHolder`] and change nothing. etcd servers do
    /// not support this.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client, lock: conclave_client::LockGuard)
    /// #     -> Result<(), conclave_client::Error> {
    /// use conclave_client::Put;
    ///
    /// let kv = client.kv().guarded(lock.name(), lock.token());
    /// kv.put(Put::new("config/color", "green")).await?;
    /// # Ok(()) }
    /// ```
    pub fn guarded(mut self, name: impl Into<String>, token: u64) -> Kv {
        self.guard = Some(self.namespace.guard(name, token));
        self
    }

    /// Like [`Kv::guarded`], but also accepts a shared holder or a semaphore's.
    pub fn guarded_shared(mut self, name: impl Into<String>, token: u64) -> Kv {
        self.guard = Some(self.namespace.shared_guard(name, token));
        self
    }

    /// Sets how long a call waits for a response, including retries, before it fails. An attempt in
    /// progress may run longer. The default is 5 s, and the maximum one day.
    pub fn timeout(mut self, timeout: Duration) -> Kv {
        self.timeout = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Converts a response into a result with keys relative to the namespace.
    fn result<T: From<A>, A: Strip>(&self, response: A) -> T {
        self.namespace.stripped(response).into()
    }

    /// Sends a write that the server applies only while the guard's token is held.
    async fn write(&self, guard: &Guard, write: Write) -> Result<Option<Wrote>, Error> {
        let request = WriteKeysRequest {
            guard: Some(guard.clone()),
            write: Some(write),
        };
        let call = |line| {
            let request = request.clone();
            async move {
                let mut keys = KeysClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                keys.write(request).await
            }
        };
        Ok(self.transport.once(self.timeout, call).await?.written)
    }

    /// Reads keys. Linearizable, unless [`Get::serializable`] is set.
    ///
    /// # Errors
    /// [`Error::Compacted`] for a compacted revision; [`Error::Server`] with `OUT_OF_RANGE` for a
    /// future revision.
    pub async fn get(&self, get: impl Into<Get>) -> Result<GetResponse, Error> {
        let request = self.namespace.entered(get.into().0);
        if is_large(&request) {
            let call = |line: Line| {
                let request = request.clone();
                let mut read = client(line.clone());
                while_server_alive(line, async move { read.range(request).await })
            };
            let response = self
                .transport
                .read(self.timeout, self.timeout, call)
                .await?;
            return Ok(self.result(response));
        }
        let call = |line| {
            let request = request.clone();
            async move { client(line).range(request).await }
        };
        let response = self
            .transport
            .read(self.timeout, READ_TIMEOUT, call)
            .await?;
        Ok(self.result(response))
    }

    /// Writes one key.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`] if the given lease does not exist; [`Error::OutcomeUnknown`] if no
    /// server responded.
    pub async fn put(&self, put: Put) -> Result<PutResponse, Error> {
        let request = self.namespace.entered(put.0);
        if let Some(guard) = &self.guard {
            return match self.write(guard, Write::Put(request)).await? {
                Some(Wrote::Put(response)) => Ok(self.result(response)),
                _ => Err(incomplete("put")),
            };
        }
        let call = |line| {
            let request = request.clone();
            async move { client(line).put(request).await }
        };
        Ok(self.result(self.transport.once(self.timeout, call).await?))
    }

    /// Deletes keys. Succeeds even if none match.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if no server responded.
    pub async fn delete(&self, delete: impl Into<Delete>) -> Result<Deleted, Error> {
        let request = self.namespace.entered(delete.into().0);
        check_delete(&request)?;
        if let Some(guard) = &self.guard {
            return match self.write(guard, Write::Delete(request)).await? {
                Some(Wrote::Delete(response)) => Ok(self.result(response)),
                _ => Err(incomplete("delete")),
            };
        }
        let call = |line| {
            let request = request.clone();
            async move { client(line).delete_range(request).await }
        };
        Ok(self.result(self.transport.once(self.timeout, call).await?))
    }

    /// Checks the conditions, and runs the operations of the matching branch atomically: all at one
    /// revision, or none.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for too many operations, or two puts of the same key;
    /// [`Error::OutcomeUnknown`] if no server responded.
    pub async fn txn(&self, txn: Txn) -> Result<TxnDone, Error> {
        let request = self.namespace.entered(txn.0);
        check_deletes(&request)?;
        if let Some(guard) = &self.guard {
            return match self.write(guard, Write::Txn(request)).await? {
                Some(Wrote::Txn(response)) => Ok(self.result(response)),
                _ => Err(incomplete("txn")),
            };
        }
        if is_read_only(&request) {
            let call = |line: Line| {
                let request = request.clone();
                let mut read = client(line.clone());
                while_server_alive(line, async move { read.txn(request).await })
            };
            let response = self
                .transport
                .read(self.timeout, self.timeout, call)
                .await?;
            return Ok(self.result(response));
        }
        let call = |line| {
            let request = request.clone();
            async move { client(line).txn(request).await }
        };
        Ok(self.result(self.transport.once(self.timeout, call).await?))
    }

    /// Compacts history below a revision; current keys are kept. With `physical`, the call waits
    /// until the responding server has removed the old versions.
    ///
    /// # Errors
    /// [`Error::Compacted`] if history was already compacted to that revision; [`Error::Server`]
    /// with `OUT_OF_RANGE` for a future revision.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<(), Error> {
        self.transport.allow_write()?;
        let request = pb::CompactionRequest { revision, physical };
        let call = |line: Line| {
            let mut kv = client(line.clone());
            while_server_alive(line, async move { kv.compact(request).await })
        };
        let is_done = |error: &Error| matches!(error, Error::Compacted { .. });
        self.transport
            .complete(self.timeout, self.timeout, is_done, call)
            .await
    }
}

/// Awaits a slow call for as long as its server is alive. While the server is silent, this probes
/// it with small reads, whose responses count as activity. The call fails if they get none.
async fn while_server_alive<T>(
    line: Line,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    // Both futures are large. Boxing them costs little, since such calls are rare.
    let mut call = Box::pin(call);
    loop {
        if let Ok(result) = timeout(READ_TIMEOUT, &mut call).await {
            return result;
        }
        if line.activity().silence() >= READ_TIMEOUT {
            tokio::select! {
                biased;
                result = &mut call => return result,
                _ = Box::pin(revision_reached(line.clone(), Bytes::new())) => {}
            }
        }
    }
}

/// Probes a server by reading one key. Returns its revision, or `None` if it rejects the read.
pub(crate) async fn revision_reached(line: Line, key: Bytes) -> Result<Option<i64>, Status> {
    let read = pb::RangeRequest {
        // An empty key is invalid.
        key: if key.is_empty() {
            Bytes::from_static(b"\0")
        } else {
            key
        },
        keys_only: true,
        ..pb::RangeRequest::default()
    };
    let response = probe(client(line).range(read)).await?;
    Ok(response.map(|response| revision(response.header.as_ref())))
}

fn client(line: Line) -> KvClient<Line> {
    KvClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

impl Get {
    /// Reads one key, or a range.
    pub fn new(keys: impl Into<KeyRange>) -> Get {
        let KeyRange { key, end, .. } = keys.into();
        Get(pb::RangeRequest {
            key,
            range_end: end,
            ..pb::RangeRequest::default()
        })
    }

    /// Returns at most this many keys; 0 for all.
    pub fn limit(mut self, limit: i64) -> Get {
        self.0.limit = limit;
        self
    }

    /// Reads the keys as they were at this revision.
    pub fn at_revision(mut self, revision: i64) -> Get {
        self.0.revision = revision;
        self
    }

    /// Sorts by this field, ascending.
    pub fn ascending(self, by: SortBy) -> Get {
        self.sorted(by, range_request::SortOrder::Ascend)
    }

    /// Sorts by this field, descending.
    pub fn descending(self, by: SortBy) -> Get {
        self.sorted(by, range_request::SortOrder::Descend)
    }

    fn sorted(mut self, by: SortBy, order: range_request::SortOrder) -> Get {
        let target = match by {
            SortBy::Key => range_request::SortTarget::Key,
            SortBy::Version => range_request::SortTarget::Version,
            SortBy::CreateRevision => range_request::SortTarget::Create,
            SortBy::ModRevision => range_request::SortTarget::Mod,
            SortBy::Value => range_request::SortTarget::Value,
        };
        self.0.set_sort_target(target);
        self.0.set_sort_order(order);
        self
    }

    /// Omits the values.
    pub fn keys_only(mut self) -> Get {
        self.0.keys_only = true;
        self
    }

    /// Returns only [`GetResponse::count`], no keys.
    pub fn count_only(mut self) -> Get {
        self.0.count_only = true;
        self
    }

    /// Reads the server's local state: faster, but possibly stale.
    pub fn serializable(mut self) -> Get {
        self.0.serializable = true;
        self
    }

    /// Returns only keys last written in this inclusive revision range; 0 means unbounded.
    pub fn mod_revisions(mut self, min: i64, max: i64) -> Get {
        (self.0.min_mod_revision, self.0.max_mod_revision) = (min, max);
        self
    }

    /// Returns only keys created in this inclusive revision range; 0 means unbounded.
    pub fn create_revisions(mut self, min: i64, max: i64) -> Get {
        (self.0.min_create_revision, self.0.max_create_revision) = (min, max);
        self
    }
}

impl Put {
    /// Writes a value. If the key is bound to a lease, this unbinds it, unless [`Put::lease`] or
    /// [`Put::keep_lease`] is set.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put {
        Put(pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..pb::PutRequest::default()
        })
    }

    /// Binds the key to a lease: the key is deleted when the lease ends.
    pub fn lease(mut self, id: i64) -> Put {
        self.0.lease = id;
        self
    }

    /// Keeps the lease of the key, which must exist.
    pub fn keep_lease(mut self) -> Put {
        self.0.ignore_lease = true;
        self
    }

    /// Keeps the value of the key and changes only its lease. The key must exist, and the value
    /// given to [`Put::new`] must be empty.
    pub fn keep_value(mut self) -> Put {
        self.0.ignore_value = true;
        self
    }

    /// Returns the previous key-value pair in [`PutResponse::previous`].
    pub fn previous(mut self) -> Put {
        self.0.prev_kv = true;
        self
    }
}

impl Delete {
    /// Deletes one key, or a range.
    pub fn new(keys: impl Into<KeyRange>) -> Delete {
        let range = keys.into();
        Delete(pb::DeleteRangeRequest {
            // See `check_delete`.
            key: if range.is_unnamed {
                Bytes::new()
            } else {
                range.key
            },
            range_end: range.end,
            prev_kv: false,
        })
    }

    /// Returns the deleted keys, in [`Deleted::previous`].
    pub fn previous(mut self) -> Delete {
        self.0.prev_kv = true;
        self
    }
}

impl<K: Into<KeyRange>> From<K> for Get {
    fn from(keys: K) -> Get {
        Get::new(keys)
    }
}

impl<K: Into<KeyRange>> From<K> for Delete {
    fn from(keys: K) -> Delete {
        Delete::new(keys)
    }
}

/// Explains the empty key of a delete, which any server would reject.
fn check_delete(delete: &pb::DeleteRangeRequest) -> Result<(), Error> {
    if delete.key.is_empty() {
        let advice =
            "the key or prefix of a delete is empty; for every key, pass `KeyRange::all()`";
        return Err(invalid(advice.to_owned()));
    }
    Ok(())
}

/// Whether a read may be slow because it returns many keys or must sort the entire range.
fn is_large(read: &pb::RangeRequest) -> bool {
    let is_bounded = (1..=KEYS_MANY).contains(&read.limit) && read.sort_order == 0;
    !(read.range_end.is_empty() || read.count_only || is_bounded)
}

impl From<pb::RangeResponse> for GetResponse {
    fn from(response: pb::RangeResponse) -> GetResponse {
        GetResponse {
            revision: revision(response.header.as_ref()),
            kvs: response.kvs,
            more: response.more,
            count: response.count,
        }
    }
}

impl From<pb::PutResponse> for PutResponse {
    fn from(response: pb::PutResponse) -> PutResponse {
        PutResponse {
            revision: revision(response.header.as_ref()),
            previous: response.prev_kv,
        }
    }
}

impl From<pb::DeleteRangeResponse> for Deleted {
    fn from(response: pb::DeleteRangeResponse) -> Deleted {
        Deleted {
            revision: revision(response.header.as_ref()),
            deleted: response.deleted,
            previous: response.prev_kvs,
        }
    }
}

fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
