//! The event loop's side of the store: takes new payloads, and decides when they go to disk.
//!
//! Most jobs are finished moments after they were enqueued, so writing every payload to a pack
//! would be wasted work. New payloads stay in memory instead, with the log as their durable copy.
//! But memory is limited, and a checkpoint lets the log be deleted, so the survivors must reach a
//! pack eventually. There are two steps:
//!
//! - A *cut* records which payloads are live after some entry, and frees the dead ones that are
//!   only in memory. It happens every second while anything changes, and whenever a pack's worth of
//!   payloads has arrived.
//! - A cut may also *seal* the payloads that are left, which assigns them to the next pack. It does
//!   so if they fill half a pack, or if the caller needs all of them on disk, as for a checkpoint.
//!
//! For example, a pack has 16 MiB with the default quota, so a cut is due when 16 MiB have arrived.
//! If workers have finished 15 MiB of those jobs, the cut frees them, and the other 1 MiB stays in
//! memory. If the workers are down, the cut seals all 16 MiB.
//!
//! The thread that writes the packs gets a cut only once the log has durably recorded that the
//! cut's entry is committed. Otherwise it could delete a payload whose job is live again after a
//! restart.

use std::{collections::VecDeque, sync::Arc};

use super::{Live, Payload, PayloadId, Store, fresh};
use crate::{ids::Index, planted};

/// The state's payloads after one entry, for [`Store::settle`].
#[derive(Debug)]
pub struct Cut {
    pub(super) at: Index,
    pub(super) live: Live,
    /// The fresh payloads up to this ID go to disk.
    pub(super) sealed: PayloadId,
    /// Whether the member has caught up. An older state has payloads that died later, and are gone.
    pub(super) is_current: bool,
}

/// When a cut seals the live payloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SealPolicy {
    /// It seals them however few they are.
    All,
    /// It seals them only if they fill at least half a pack.
    IfMany,
}

#[derive(Debug)]
pub(crate) struct Intake {
    store: Arc<Store>,
    sealed: PayloadId,
    /// The memory of the fresh payloads above `sealed`.
    unsealed_bytes: u64,
    /// The number of payloads that have been created so far.
    created: u64,
    /// The cuts whose entries the durable log does not yet show as committed. There are at most
    /// two.
    waiting: VecDeque<Cut>,
}

impl Intake {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            sealed: 0,
            unsealed_bytes: 0,
            created: 0,
            waiting: VecDeque::new(),
        }
    }

    pub(crate) fn keep(&mut self, payloads: Vec<Payload>) {
        self.created += payloads.len() as u64;
        self.unsealed_bytes += payloads.iter().map(fresh::cost).sum::<u64>();
        self.store.keep(payloads);
    }

    /// Changes whenever a payload is created.
    pub(crate) fn created(&self) -> u64 {
        self.created
    }

    /// The number of live payloads that the store lacks, if it knows that.
    pub(crate) fn missing(&self) -> Option<u64> {
        let usage = self.store.usage();
        usage.knows_absent.then_some(usage.missing as u64)
    }

    /// Whether enough payloads have arrived for a cut.
    pub(crate) fn is_cut_due(&self) -> bool {
        self.unsealed_bytes >= self.store.pack_bytes
    }

    /// Whether puts should wait for the disk.
    pub(crate) fn lags(&self) -> bool {
        self.store.fresh_bytes() > self.store.fresh_bytes_max() / 4 * 3
    }

    /// The first payload that awaits a pack, if puts should wait.
    pub(crate) fn lagging_from(&self) -> Option<PayloadId> {
        self.lags().then(|| self.store.fresh().oldest())?
    }

    /// Whether applying must wait for the disk.
    pub(crate) fn is_overfull(&self) -> bool {
        self.store.fresh_bytes() > self.store.fresh_bytes_max() && !planted!(OutrunThePacks)
    }

    /// Frees the dead payloads of the state after entry `at`, and prepares a cut.
    pub(crate) fn cut(&mut self, at: Index, live: Live, is_current: bool, policy: SealPolicy) {
        self.unsealed_bytes = self.store.sweep(self.sealed, &live);
        if policy == SealPolicy::All || self.unsealed_bytes >= self.store.pack_bytes / 2 {
            self.sealed = self.sealed.max(live.newest);
            self.unsealed_bytes = 0;
        }
        // A new cut supersedes the waiting ones, so it replaces the newest of them. The oldest
        // stays: under load, each cut could otherwise be replaced before its commit index is
        // durable, and none would ever reach the packs.
        if self.waiting.len() > 1 {
            self.waiting.pop_back();
        }
        self.waiting.push_back(Cut {
            at,
            live,
            sealed: self.sealed,
            is_current,
        });
    }

    /// The highest sealed ID.
    pub(crate) fn sealed(&self) -> PayloadId {
        self.sealed
    }

    /// Whether the packs have the payloads that were sealed up to this ID.
    pub(crate) fn has_packed(&self, sealed: PayloadId) -> bool {
        self.store.has_packed(sealed)
    }

    pub(crate) fn has_unsealed(&self) -> bool {
        self.unsealed_bytes > 0
    }

    /// The newest cut whose entry a restart would know to be committed.
    pub(crate) fn take_cut(&mut self, is_saved: impl Fn(Index) -> bool) -> Option<Cut> {
        let is_saved = |cut: &&Cut| is_saved(cut.at) || planted!(TrustAnUnsavedDeath);
        let saved = self.waiting.iter().take_while(is_saved).count();
        self.waiting.drain(..saved).next_back()
    }
}
