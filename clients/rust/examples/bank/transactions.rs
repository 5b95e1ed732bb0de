//! Transactions across several Conclave or etcd clusters, modeled on Google's Percolator. Each
//! transaction reads a snapshot from its start, and writes all of its keys or none.
//!
//! Each cluster has four kinds of keys, under `bank/`:
//!
//! - `data/K@TIMESTAMP`: a version of K's value, with the commit timestamp;
//! - `lock/K`: a pending value, and the transaction that writes it;
//! - `done/START`: the commit timestamp of the transaction that began at START, kept while any of
//!   its locks may remain;
//! - `safe/TIMESTAMP`: the safe point. Older transactions can neither read nor lock.
//!
//! One of the written keys is the primary, where the commit is decided atomically. The primary's
//! lock is bound to a lease: if its owner dies before committing, the lock expires and the
//! transaction can no longer commit. A transaction that finds another's lock checks the primary and
//! rolls that lock forward or back.
//!
//! A restore takes back writes that a running process has seen, and ends its session. So a
//! transaction checks its pin before it commits. The first cluster also has a key `alive/SESSION`
//! for each process, which fences the writes that would arrive after a restore.

mod collection;

use std::{collections::BTreeMap, ptr, sync::Arc, time::Duration};

use conclave_client::{
    Client, Compare, Delete, Get, KeyRange, KeyValue, Lease, Op, OpResult, Pin, Put, SafePoint,
    Session, SessionOptions, SortBy, Txn, TxnDone, Watch,
};
use serde_json::{Value, json};
use tokio::{sync::Mutex, time::sleep};

/// How long the locks and the pin of a crashed process block others.
const TTL: Duration = Duration::from_secs(5);
/// The backoff between attempts to learn the outcome of a commit.
const PAUSE: Duration = Duration::from_millis(10);

/// Why a transaction failed. Only after `Unknown` may it have written anything.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another transaction wrote one of the keys after this one began, or this one lost its lease
    /// or its fence. Retry.
    #[error("another transaction was faster")]
    Conflict,
    /// The transaction lost its pin, as in a long pause, and its versions may be deleted. Retry.
    #[error("the transaction is older than the safe point")]
    TooOld,
    /// That happened while it was committing, and the record of the outcome may be deleted too.
    #[error("the transaction may or may not have committed")]
    Unknown,
    /// A collection lost its session, as in a restore, and has stopped. Retry.
    #[error("the session has ended")]
    Fenced,
    /// A cluster failed to respond, or rejected a request, before the commit.
    #[error("nothing was written: {0}")]
    Cluster(#[from] conclave_client::Error),
}

/// A key-value store sharded over clusters. Keys are strings without `@`.
#[derive(Clone, Debug)]
pub struct Store {
    timestamps: Client,
    clusters: Vec<Client>,
    session: Arc<Mutex<Option<(Session, Fence)>>>,
}

/// A key that ends with its session. Get it before the reads on which a write relies.
#[derive(Clone, Debug)]
struct Fence {
    key: String,
    revision: i64,
}

/// A transaction that reads a snapshot from its start. Dropping it uncommitted changes nothing.
#[derive(Debug)]
pub struct Transaction<'a> {
    store: &'a Store,
    start: u64,
    /// Keeps the versions that it reads from being deleted.
    pub pin: Pin,
    fence: Fence,
    writes: BTreeMap<String, Option<String>>,
}

/// A pending write.
#[derive(Clone, Debug)]
struct Lock {
    /// Uniquely identifies this lock among all locks on its key.
    revision: i64,
    /// The start timestamp, which identifies its transaction.
    start: u64,
    primary: String,
    /// `None` deletes the key.
    value: Option<String>,
}

impl Store {
    /// Processes that share keys must list the same clusters in the same order. The first one
    /// provides timestamps, so it must be a Conclave cluster.
    pub fn new(clusters: Vec<Client>) -> Store {
        let timestamps = clusters.first().expect("at least one cluster").clone();
        Store {
            timestamps,
            clusters,
            session: Arc::default(),
        }
    }

    /// Begins a transaction.
    pub async fn begin(&self) -> Result<Transaction<'_>, Error> {
        let (safe_point, fence) = self.enter().await?;
        let pin = safe_point.pin().await?;
        Ok(Transaction {
            store: self,
            start: pin.timestamp(),
            pin,
            fence,
            writes: BTreeMap::new(),
        })
    }

    /// The store's safe point, in a session that is still alive.
    pub async fn safe_point(&self) -> Result<SafePoint, Error> {
        Ok(self.enter().await?.0)
    }

    /// The safe point and the fence of a session that is still alive.
    async fn enter(&self) -> Result<(SafePoint, Fence), Error> {
        let mut current = self.session.lock().await;
        let alive = match current.take().filter(|(it, _)| !it.remaining().is_zero()) {
            Some(alive) => alive,
            None => self.open_session().await?,
        };
        let (session, fence) = current.insert(alive);
        Ok((session.safe_point("bank"), fence.clone()))
    }

    async fn open_session(&self) -> Result<(Session, Fence), Error> {
        let options = SessionOptions {
            ttl: TTL,
            ..SessionOptions::default()
        };
        let session = self.timestamps.session(options).await?;
        let key = format!("bank/alive/{:x}", session.id());
        let put = Txn::when([]).then([Put::new(key.clone(), "").lease(session.id())]);
        let revision = self.timestamps.kv().txn(put).await?.revision;
        Ok((session, Fence { key, revision }))
    }

    /// The condition for a write to one of `self.clusters`. Only the first has the session.
    fn is_alive(&self, cluster: &Client, fence: &Fence) -> Option<Compare> {
        let is_first = ptr::eq(cluster, self.clusters.first()?);
        is_first.then(|| Compare::mod_revision(fence.key.clone()).equals(fence.revision))
    }

    async fn delete(&self, cluster: &Client, keys: KeyRange, fence: &Fence) -> Result<(), Error> {
        let change = Txn::when(self.is_alive(cluster, fence)).then([Delete::new(keys)]);
        let changed = cluster.kv().txn(change).await?;
        changed.succeeded.then_some(()).ok_or(Error::Fenced)
    }

    /// Reads the newest version of a key below a past timestamp, which needs a pin or a hold.
    pub async fn get_at(&self, key: &str, at: u64) -> Result<Option<String>, Error> {
        loop {
            let look = Txn::when([is_readable(at)]).then([Get::new(lock_of(key)), newest(key, at)]);
            let looked = self.cluster(key).kv().txn(look).await?;
            if !looked.succeeded {
                return Err(Error::TooOld);
            }
            match Lock::find(&looked.results[0]) {
                // Its transaction may have committed before that time.
                Some(lock) if lock.start < at => self.settle(key, &lock).await?,
                _ => return Ok(found(&looked.results[1]).and_then(|kv| value(&parsed(kv)))),
            }
        }
    }

    fn cluster(&self, key: &str) -> &Client {
        let sum: usize = key.bytes().map(usize::from).sum();
        &self.clusters[sum % self.clusters.len()]
    }

    /// Resolves another transaction's lock: waits for it to commit or abort, and then finishes any
    /// work that it left undone for this key.
    async fn settle(&self, key: &str, lock: &Lock) -> Result<(), Error> {
        let (_, fence) = self.enter().await?;
        let (home, primary) = (self.cluster(&lock.primary), lock_of(&lock.primary));
        let look = Txn::when([]).then([Get::new(primary.clone()), Get::new(done(lock.start))]);
        let looked = home.kv().txn(look).await?;
        let is_open = Lock::find(&looked.results[0]).is_some_and(|held| held.start == lock.start);
        if is_open {
            let change = Watch::new(primary).from_revision(looked.revision + 1);
            home.watch(change).await?.next().await?;
            return Ok(());
        }
        let commit = found(&looked.results[1]).map(|kv| text(kv).parse().expect("a timestamp"));
        self.unlock(key, lock, commit, &fence).await?;
        Ok(())
    }

    /// Removes a lock, and installs its value if `commit` is set. If the lock or the fence is gone,
    /// the results are the commit record, and a safe point that has passed the transaction.
    async fn unlock(
        &self,
        key: &str,
        lock: &Lock,
        commit: Option<u64>,
        fence: &Fence,
    ) -> Result<TxnDone, Error> {
        let is_there = Compare::mod_revision(lock_of(key)).equals(lock.revision);
        let mut changes: Vec<Op> = vec![Delete::new(lock_of(key)).into()];
        if let Some(commit) = commit {
            changes.push(Put::new(version(key, commit), json!(lock.value).to_string()).into());
            if key == lock.primary {
                changes.push(Put::new(done(lock.start), commit.to_string()).into());
            }
        }
        let is_alive = self.is_alive(self.cluster(key), fence);
        let change = Txn::when(is_alive.into_iter().chain([is_there]))
            .then(changes)
            .otherwise([Get::new(done(lock.start)), Get::new(safe_above(lock.start))]);
        Ok(self.cluster(key).kv().txn(change).await?)
    }
}

impl Transaction<'_> {
    /// Reads a key.
    pub async fn get(&self, key: &str) -> Result<Option<String>, Error> {
        match self.writes.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.store.get_at(key, self.start).await,
        }
    }

    /// Writes a key when the transaction commits.
    pub fn put(&mut self, key: &str, value: impl Into<String>) {
        self.writes.insert(key.to_owned(), Some(value.into()));
    }

    /// Deletes a key when the transaction commits.
    pub fn delete(&mut self, key: &str) {
        self.writes.insert(key.to_owned(), None);
    }

    /// Commits all writes atomically, or none on failure. A transaction that only reads must commit
    /// too, before it trusts what it has read.
    pub async fn commit(self) -> Result<(), Error> {
        let Some(primary) = self.writes.keys().next() else {
            return Ok(self.pin.check().await?);
        };
        // Dropping the lease deletes the primary's lock.
        let lease = self.store.cluster(primary).lease(TTL).await?;
        let mut locks = Vec::new();
        // All transactions lock their keys in the same order, which prevents deadlocks.
        for key in self.writes.keys() {
            let lease = if key == primary { lease.id() } else { 0 };
            locks.push((key, self.lock(key, primary, lease).await?));
        }
        // Any later transaction that must see the new values will find the locks.
        let commit = self.store.timestamps.timestamp().await?;
        // Otherwise the reads and the locks could be from different sides of a restore.
        self.pin.check().await?;
        let mut locks = locks.into_iter();
        if let Some((key, lock)) = locks.next() {
            self.decide(key, &lock, commit, lease).await?;
        }
        // Committed. If this cleanup fails, other transactions finish it when they find the locks.
        let (store, fence) = (self.store, &self.fence);
        let mut is_clean = true;
        for (key, lock) in locks {
            let unlocked = store.unlock(key, &lock, Some(commit), fence).await;
            is_clean &= unlocked.is_ok_and(|it| it.succeeded);
        }
        // If a lock may remain, the commit record is left to the collector.
        if is_clean {
            let (home, record) = (store.cluster(primary), KeyRange::from(done(self.start)));
            store.delete(home, record, fence).await.ok();
        }
        Ok(())
    }

    async fn lock(&self, key: &str, primary: &str, lease: i64) -> Result<Lock, Error> {
        let value = &self.writes[key];
        let text = json!({ "start": self.start, "primary": primary, "value": value }).to_string();
        let newer = KeyRange::between(version(key, self.start), version(key, u64::MAX));
        loop {
            let change = Txn::when([
                Compare::create_revision(lock_of(key)).equals(0),
                Compare::create_revision(newer.clone()).equals(0),
                is_readable(self.start),
            ]);
            let change = change
                .then([Put::new(lock_of(key), text.clone()).lease(lease)])
                .otherwise([Get::new(lock_of(key)), Get::new(safe_above(self.start))]);
            let changed = self.store.cluster(key).kv().txn(change).await?;
            if changed.succeeded {
                return Ok(Lock {
                    revision: changed.revision,
                    start: self.start,
                    primary: primary.to_owned(),
                    value: value.clone(),
                });
            }
            if found(&changed.results[1]).is_some() {
                return Err(Error::TooOld);
            }
            let other = Lock::find(&changed.results[0]).ok_or(Error::Conflict)?;
            self.store.settle(key, &other).await?;
        }
    }

    /// Commits at the primary, retrying on errors until the outcome is known.
    async fn decide(&self, key: &str, lock: &Lock, commit: u64, lease: Lease) -> Result<(), Error> {
        let mut lease = Some(lease);
        let mut rejection = Error::Conflict;
        loop {
            let attempt = self.store.unlock(key, lock, Some(commit), &self.fence);
            match attempt.await {
                Ok(it) if it.succeeded || found(&it.results[0]).is_some() => return Ok(()),
                Ok(it) if found(&it.results[1]).is_some() => return Err(Error::Unknown),
                Ok(_) => return Err(rejection),
                Err(Error::Cluster(error)) if error.is_retryable() => {}
                Err(error) => {
                    // The error may be permanent. Dropping the lease frees the lock and ends this.
                    lease.take();
                    rejection = error;
                }
            }
            sleep(PAUSE).await;
        }
    }
}

impl Lock {
    fn find(result: &OpResult) -> Option<Lock> {
        found(result).and_then(Lock::parse)
    }

    fn parse(kv: &KeyValue) -> Option<Lock> {
        let lock = parsed(kv);
        Some(Lock {
            revision: kv.mod_revision,
            start: lock["start"].as_u64().expect("a lock of this program"),
            primary: value(&lock["primary"])?,
            value: value(&lock["value"]),
        })
    }
}

fn lock_of(key: &str) -> String {
    format!("bank/lock/{key}")
}

fn version(key: &str, timestamp: u64) -> String {
    format!("bank/data/{key}@{timestamp:020}")
}

/// The version that a read at this timestamp sees.
fn newest(key: &str, at: u64) -> Get {
    let versions = KeyRange::between(version(key, 0), version(key, at));
    Get::new(versions).descending(SortBy::Key).limit(1)
}

/// With the timestamp in the key, a late write cannot lower it.
fn safe(timestamp: u64) -> String {
    format!("bank/safe/{timestamp:020}")
}

fn safe_above(timestamp: u64) -> KeyRange {
    KeyRange::between(safe(timestamp + 1), safe(u64::MAX))
}

fn is_readable(timestamp: u64) -> Compare {
    Compare::create_revision(safe_above(timestamp)).equals(0)
}

fn done(start: u64) -> String {
    format!("bank/done/{start:020}")
}

fn found(result: &OpResult) -> Option<&KeyValue> {
    match result {
        OpResult::Found(found) => found.kvs.first(),
        _ => None,
    }
}

fn text(kv: &KeyValue) -> &str {
    std::str::from_utf8(&kv.value).expect("text of this program")
}

fn parsed(kv: &KeyValue) -> Value {
    serde_json::from_str(text(kv)).expect("JSON of this program")
}

fn value(json: &Value) -> Option<String> {
    json.as_str().map(str::to_owned)
}
