//! The waits of one queue, by the jobs that they accept.

use std::collections::{BTreeMap, BTreeSet};

use conclave_core::{ids::Revision, planted};

use super::ready::Ready;
use crate::queue::suspects::SuspectLoad;

/// The jobs that a wait can get.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) enum Accepts {
    All,
    /// Its worker already has [suspects](crate::queue::suspects), which limits the further ones
    /// that it may get.
    Limited(SuspectLoad),
    /// It is [parked](crate::queue::commands::parking).
    Nothing,
}

/// Each wait by the revision at which it began, and by what it [`Accepts`].
#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Waiters {
    all: BTreeSet<Revision>,
    /// The waits of workers that have suspects, with the number of those.
    with_suspects: BTreeMap<Revision, u32>,
    /// Those of them whose suspects allow another, by that number.
    with_room: BTreeSet<(u32, Revision)>,
    parked: BTreeSet<Revision>,
    /// How many of them are *shared*, which means that they wait in other queues too.
    shared: u64,
}

impl Waiters {
    pub(in crate::queue) fn set(&mut self, wait: Revision, accepts: Accepts, is_shared: bool) {
        self.remove(wait, is_shared);
        self.shared += u64::from(is_shared);
        match accepts {
            Accepts::All => drop(self.all.insert(wait)),
            Accepts::Limited(load) => {
                self.with_suspects.insert(wait, load.count);
                if !load.is_full() && !planted!(WaitForAFreeWorker) {
                    self.with_room.insert((load.count, wait));
                }
            }
            Accepts::Nothing => drop(self.parked.insert(wait)),
        }
    }

    pub(in crate::queue) fn remove(&mut self, wait: Revision, is_shared: bool) {
        if !self.all.remove(&wait) && !self.parked.remove(&wait) {
            let Some(count) = self.with_suspects.remove(&wait) else {
                return;
            };
            self.with_room.remove(&(count, wait));
        }
        self.shared -= u64::from(is_shared);
    }

    pub(in crate::queue) fn shared(&self) -> u64 {
        self.shared
    }

    pub(in crate::queue) fn len(&self) -> usize {
        self.open() + self.parked.len()
    }

    /// How many are not parked.
    pub(in crate::queue) fn open(&self) -> usize {
        self.all.len() + self.with_suspects.len()
    }

    /// Whether any wait accepts one of these jobs.
    #[inline]
    pub(in crate::queue) fn want(&self, ready: &Ready) -> bool {
        !self.all.is_empty() && !ready.is_empty()
            || !self.with_suspects.is_empty() && self.first_for(ready).is_some()
    }

    /// The oldest of those. If only suspects are ready, those with the fewest suspects come first.
    pub(in crate::queue) fn first_for(&self, ready: &Ready) -> Option<Revision> {
        if ready.len() > ready.suspects().len() {
            let limited = self
                .with_suspects
                .keys()
                .next()
                .filter(|_| !planted!(WaitBehindASuspect));
            return self.all.first().into_iter().chain(limited).min().copied();
        }
        let (_, limit) = ready.suspects().first_key_value()?;
        let limited = self.with_room.first().filter(|(count, _)| count < limit);
        self.all.first().copied().or_else(|| Some(limited?.1))
    }
}
