//! A member's payloads, for readers on any thread.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use super::{Live, Payload, PayloadId, catalog::Catalog, fresh::Fresh, upkeep::Directory};
use crate::{disk::SharedReader, ids::Index};

/// Fresh payloads may take as much memory as this many packs, which determines the size of a pack.
/// New payloads then have room while earlier ones are being written.
pub(super) const PACKS_IN_MEMORY: u64 = 4;
/// The most IDs that [`Store::ids_after`] or [`Store::missing_after`] returns. It bounds how long
/// they hold the store's locks.
const STEP_PAYLOADS_MAX: usize = 4_096;

/// The fresh payloads and the packs of one member.
///
/// The event loop uses only the fresh ones, and never waits for the disk.
pub struct Store {
    fresh: Mutex<Fresh>,
    /// [`Fresh::bytes`], which the event loop checks before each entry.
    fresh_bytes: AtomicU64,
    catalog: Mutex<Catalog>,
    pub(super) reader: SharedReader,
    /// Locked before any other field, and for as long as files are written.
    pub(super) directory: Mutex<Directory>,
    pub(super) pack_bytes: u64,
    pins: Mutex<Vec<Weak<AtomicU64>>>,
    pub(super) usage: Mutex<Usage>,
    pub(super) deaths_known: AtomicU64,
}

/// The state of the packs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of packs.
    pub packs: usize,
    /// The size of their files.
    pub file_bytes: u64,
    /// The size of the payloads in them that are known to be dead.
    pub dead_bytes: u64,
    /// The size of those that are neither dead nor known to be corrupt.
    pub intact_bytes: u64,
    /// The number of live payloads that are absent, corrupt or unreadable.
    pub missing: usize,
    /// Whether that includes all absent ones, which it does once the member has caught up.
    pub knows_absent: bool,
}

/// Keeps dead payloads in the packs until it is dropped; see [`Store::pin`].
#[derive(Debug)]
pub struct Pin(Arc<AtomicU64>);

impl Pin {
    /// Releases the payloads above this ID.
    pub fn narrow(&self, up_to: PayloadId) {
        self.0.fetch_min(up_to, Ordering::SeqCst);
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// A lock is poisoned only by a panic, which ends the process in release builds.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Store {
    pub(super) fn new(reader: SharedReader, fresh_bytes_max: u64) -> Self {
        Self {
            fresh: Mutex::default(),
            fresh_bytes: AtomicU64::new(0),
            catalog: Mutex::default(),
            reader,
            directory: Mutex::default(),
            pack_bytes: (fresh_bytes_max / PACKS_IN_MEMORY).max(1),
            pins: Mutex::default(),
            usage: Mutex::default(),
            deaths_known: AtomicU64::new(0),
        }
    }

    /// The memory of the fresh payloads.
    pub fn fresh_bytes(&self) -> u64 {
        self.fresh_bytes.load(Ordering::Relaxed)
    }

    /// Above this, applying waits for the packs.
    pub fn fresh_bytes_max(&self) -> u64 {
        self.pack_bytes * PACKS_IN_MEMORY
    }

    /// The state of the packs. Does not block.
    pub fn usage(&self) -> Usage {
        *locked(&self.usage)
    }

    /// Adds payloads that an entry has created.
    pub fn keep(&self, payloads: Vec<Payload>) {
        self.change_fresh(|fresh| payloads.into_iter().for_each(|it| fresh.insert(it)));
    }

    /// Frees the fresh payloads that have died, for a store without an event loop.
    pub fn forget_dead(&self, live: &Live) {
        self.sweep(0, live);
    }

    /// Keeps every payload readable that is live when the state is next frozen.
    pub fn pin(&self) -> Pin {
        let up_to = Arc::new(AtomicU64::new(PayloadId::MAX));
        locked(&self.pins).push(Arc::downgrade(&up_to));
        Pin(up_to)
    }

    /// The next IDs above this one, of payloads in memory or in a pack.
    pub fn ids_after(&self, id: PayloadId) -> Vec<PayloadId> {
        // Memory first, since a payload leaves it only once a pack has it.
        let fresh = locked(&self.fresh);
        let mut ids = Vec::from_iter(fresh.after(id).map(|it| it.id).take(STEP_PAYLOADS_MAX));
        drop(fresh);
        let catalog = self.catalog();
        ids.extend(catalog.after(id).map(|(id, _)| id).take(STEP_PAYLOADS_MAX));
        ids.sort_unstable();
        ids.dedup();
        ids.truncate(STEP_PAYLOADS_MAX);
        ids
    }

    /// The highest ID in a pack. Unless files were damaged, the packs have all live ones below it.
    pub fn highest(&self) -> PayloadId {
        self.catalog().highest()
    }

    /// The highest ID in memory or in a pack.
    pub fn newest(&self) -> PayloadId {
        let fresh = locked(&self.fresh).newest();
        fresh.max(self.highest())
    }

    /// The next IDs above this one, of missing payloads.
    pub fn missing_after(&self, id: PayloadId) -> Vec<PayloadId> {
        self.catalog().missing_after(id, STEP_PAYLOADS_MAX)
    }

    /// The entry up to which all payloads that have died are known to be dead in the packs.
    pub fn deaths_known(&self) -> Index {
        self.deaths_known.load(Ordering::Relaxed)
    }

    pub(super) fn fresh(&self) -> MutexGuard<'_, Fresh> {
        locked(&self.fresh)
    }

    pub(super) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        locked(&self.catalog)
    }

    pub(super) fn publish_usage(&self) {
        let catalog = self.catalog();
        let packs = catalog.packs.values();
        *locked(&self.usage) = Usage {
            packs: packs.len(),
            file_bytes: packs.clone().map(|it| it.file_bytes).sum(),
            dead_bytes: packs.map(|it| it.bytes - it.live_bytes).sum(),
            intact_bytes: catalog.intact_bytes(),
            missing: catalog.missing_count(),
            knows_absent: catalog.knows_absent,
        };
    }

    /// The highest pinned ID.
    pub(super) fn pinned(&self) -> PayloadId {
        let mut pins = locked(&self.pins);
        pins.retain(|pin| pin.strong_count() > 0);
        let held = pins.iter().filter_map(Weak::upgrade);
        held.map(|it| it.load(Ordering::SeqCst)).max().unwrap_or(0)
    }

    pub(super) fn change_fresh<T>(&self, change: impl FnOnce(&mut Fresh) -> T) -> T {
        let mut fresh = locked(&self.fresh);
        let result = change(&mut fresh);
        self.fresh_bytes.store(fresh.bytes(), Ordering::Relaxed);
        result
    }

    pub(super) fn sweep(&self, sealed: PayloadId, live: &Live) -> u64 {
        self.change_fresh(|fresh| fresh.sweep(sealed, live))
    }

    pub(super) fn has_packed(&self, sealed: PayloadId) -> bool {
        locked(&self.fresh).up_to(sealed).next().is_none()
    }
}
