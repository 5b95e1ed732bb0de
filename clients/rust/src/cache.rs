//! A local copy of all keys with a prefix: read once, then updated by a watch.

mod history;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;

use self::history::History;
use crate::{
    client::Client,
    error::Error,
    kv::{
        Kv,
        keys::{Event, EventKind, KeyRange, KeyValue},
        pages::read_pages,
        watch::{Watch, WatchStream},
    },
    transport::shutdown::spawn_or_release,
};

/// The pause after a failed read.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often a read starts over because its revision was compacted.
const RESTARTS_MAX: u32 = 3;

/// A local copy of all keys with a prefix, kept current in the background. Created by
/// [`Client::cache`]. Clones share the copy, and dropping the last one stops the updates.
///
/// The cache never gives up. During an outage it keeps its last state, and it reads all keys again
/// after a restore, or a compaction of changes that it missed. A cluster that was recreated without its data does not end a
/// watch, so the cache also compares a sample of the keys with the cluster's history: every two
/// seconds, or less often if the prefix is large.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// let mut config = client.cache("config/").await?;
/// println!("{:?}", config.snapshot().get("config/color"));
/// loop {
///     let snapshot = config.changed().await;
///     println!("{} keys at revision {}", snapshot.len(), snapshot.revision());
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Cache {
    snapshots: watch::Receiver<CacheSnapshot>,
    _updates: Arc<AbortOnDropHandle<()>>,
}

/// The keys of a [`Cache`] at one revision. It never changes, and never contains only part of a
/// transaction.
///
/// Taking or cloning a snapshot copies nothing. If one is still alive at the next change, the cache
/// copies its index of the keys once, so drop snapshots of large prefixes early.
#[derive(Clone, Debug)]
pub struct CacheSnapshot {
    revision: i64,
    keys: Arc<BTreeMap<Bytes, KeyValue>>,
    /// How often the keys were read again. Changes between two reads were not observed.
    #[cfg_attr(
        not(feature = "discovery"),
        allow(dead_code, reason = "only service watches read it")
    )]
    pub(crate) reloads: u64,
    stale: Option<Error>,
}

impl Cache {
    pub(crate) async fn open(client: &Client, range: KeyRange) -> Result<Cache, Error> {
        let (follower, snapshot) = Follower::start(client, &range).await?;
        let (sender, snapshots) = watch::channel(snapshot);
        let updates = Box::pin(update(client.clone(), range, follower, sender.clone()));
        let release = move || sender.send_modify(|it| it.stale = Some(Error::RuntimeStopped));
        let updates = spawn_or_release(client.transport.runtime(), updates, release);
        Ok(Cache {
            snapshots,
            _updates: Arc::new(AbortOnDropHandle::new(updates)),
        })
    }

    /// Returns the latest state, without a call to the cluster. It may lag behind the cluster, even
    /// behind this client's own writes.
    pub fn snapshot(&self) -> CacheSnapshot {
        self.snapshots.borrow().clone()
    }

    /// Waits for a state that this method has not returned yet: after a change of the keys or of
    /// [`CacheSnapshot::stale`], or after a reload. A slow caller skips to the latest state. Cancel
    /// safe.
    pub async fn changed(&mut self) -> CacheSnapshot {
        if self.snapshots.changed().await.is_err() {
            // The client's runtime has shut down, which the last state has reported.
            return std::future::pending().await;
        }
        self.snapshots.borrow_and_update().clone()
    }
}

impl CacheSnapshot {
    /// The revision at which the cluster had exactly these keys. It decreases only if the cluster
    /// has lost its history.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Looks up a key, which includes the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.keys.get(key.as_ref())
    }

    /// Iterates over the keys in byte order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &KeyValue> + ExactSizeIterator {
        self.keys.values()
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Why the cache was not being updated, such as an outage or a revoked permission. It takes
    /// several seconds to detect an outage.
    pub fn stale(&self) -> Option<&Error> {
        self.stale.as_ref()
    }

    fn apply(&mut self, events: Vec<Event>) {
        let keys = Arc::make_mut(&mut self.keys);
        for Event { kind, kv, .. } in events {
            self.revision = kv.mod_revision;
            match kind {
                EventKind::Put => insert(keys, &kv),
                EventKind::Delete => drop(keys.remove(&kv.key)),
            }
        }
    }
}

/// Reads all keys of a range. Linearizable.
pub(crate) async fn load(kv: &Kv, range: &KeyRange) -> Result<CacheSnapshot, Error> {
    let mut restarts = 0;
    loop {
        let mut keys = BTreeMap::new();
        match read_pages(kv, range, &mut None, |kv| insert(&mut keys, &kv)).await {
            Err(Error::Compacted { .. }) if restarts < RESTARTS_MAX => restarts += 1,
            revision => {
                return Ok(CacheSnapshot {
                    revision: revision?,
                    keys: Arc::new(keys),
                    reloads: 0,
                    stale: None,
                });
            }
        }
    }
}

/// Copies the bytes, since a decoded key keeps the buffer of its entire response alive.
fn insert(keys: &mut BTreeMap<Bytes, KeyValue>, kv: &KeyValue) {
    let stored = keys.get(&kv.key).map(|stored| stored.key.clone());
    let key = stored.unwrap_or_else(|| Bytes::copy_from_slice(&kv.key));
    let kv = KeyValue {
        key: key.clone(),
        value: Bytes::copy_from_slice(&kv.value),
        ..*kv
    };
    keys.insert(key, kv);
}

/// Follows the changes after one read of the keys.
struct Follower {
    watch: WatchStream,
    history: History,
}

impl Follower {
    async fn start(client: &Client, range: &KeyRange) -> Result<(Follower, CacheSnapshot), Error> {
        let snapshot = load(&client.kv(), range).await?;
        let history = History::new(client.kv(), range.clone(), &snapshot);
        let watch = Watch::new(range.clone()).from_revision(snapshot.revision + 1);
        let watch = client.watch(watch).await?;
        Ok((Follower { watch, history }, snapshot))
    }

    /// Applies changes until the keys must be read again.
    async fn follow(mut self, sender: &watch::Sender<CacheSnapshot>) {
        let mut check_at = Instant::now() + self.history.interval();
        loop {
            tokio::select! {
                events = self.watch.next() => {
                    let Ok(events) = events else { return };
                    self.history.note(&events);
                    sender.send_modify(|snapshot| snapshot.apply(events));
                }
                () = sleep_until(check_at) => {
                    let cached = history::sample_of(&sender.borrow());
                    let checked = self.history.is_intact(self.watch.revision(), cached).await;
                    check_at = Instant::now() + match checked {
                        Ok(true) => self.history.interval(),
                        Ok(false) => return,
                        Err(_) => RETRY_PAUSE,
                    };
                    set_stale(sender, checked.err());
                }
            }
        }
    }
}

async fn update(
    client: Client,
    range: KeyRange,
    mut follower: Follower,
    sender: watch::Sender<CacheSnapshot>,
) {
    for reloads in 1.. {
        let earliest_reload = Instant::now() + RETRY_PAUSE;
        follower.follow(&sender).await;
        sleep_until(earliest_reload).await;
        let (next, snapshot) = loop {
            match Follower::start(&client, &range).await {
                Ok(started) => break started,
                Err(error) => set_stale(&sender, Some(error)),
            }
            sleep(RETRY_PAUSE).await;
        };
        tracing::debug!(?range, snapshot.revision, "reloaded the cache");
        follower = next;
        sender.send_replace(CacheSnapshot {
            reloads,
            ..snapshot
        });
    }
}

/// Notifies readers only when the cache becomes stale or current, not for each failed attempt.
fn set_stale(sender: &watch::Sender<CacheSnapshot>, error: Option<Error>) {
    sender.send_if_modified(|snapshot| {
        let is_changed = snapshot.stale.is_some() != error.is_some();
        if let (true, Some(error)) = (is_changed, &error) {
            tracing::warn!(%error, "cannot update the cache; keeping its last state");
        }
        snapshot.stale = error;
        is_changed
    });
}
