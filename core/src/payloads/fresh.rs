//! The payloads that are in memory.

use std::collections::BTreeMap;

use super::{Live, Payload, PayloadId};

/// An estimate of the memory of a payload beyond its contents, so that many small ones cannot
/// exceed their share.
const OVERHEAD_BYTES: u64 = 128;

#[derive(Debug, Default)]
pub(super) struct Fresh {
    payloads: BTreeMap<PayloadId, Payload>,
    bytes: u64,
}

/// The memory that a payload takes.
pub(super) fn cost(payload: &Payload) -> u64 {
    payload.bytes() + OVERHEAD_BYTES
}

impl Fresh {
    /// Their memory.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn get(&self, id: PayloadId) -> Option<&Payload> {
        self.payloads.get(&id)
    }

    pub(super) fn newest(&self) -> PayloadId {
        self.payloads.last_key_value().map_or(0, |(id, _)| *id)
    }

    pub(super) fn oldest(&self) -> Option<PayloadId> {
        self.payloads.keys().next().copied()
    }

    pub(super) fn after(&self, id: PayloadId) -> impl Iterator<Item = &Payload> {
        let rest = self.payloads.range(id.saturating_add(1)..);
        rest.map(|(_, payload)| payload)
    }

    pub(super) fn up_to(&self, id: PayloadId) -> impl Iterator<Item = &Payload> {
        self.payloads.range(..=id).map(|(_, payload)| payload)
    }

    pub(super) fn insert(&mut self, payload: Payload) {
        self.bytes += cost(&payload);
        let replaced = self.payloads.insert(payload.id, payload);
        self.bytes -= replaced.as_ref().map_or(0, cost);
    }

    /// Drops the dead payloads above `sealed`. Returns the memory of the others above it.
    pub(super) fn sweep(&mut self, sealed: PayloadId, live: &Live) -> u64 {
        let mut unsealed = 0;
        self.payloads.retain(|id, payload| {
            let is_dead = *id > sealed && live.is_dead(*id);
            if is_dead {
                self.bytes -= cost(payload);
            } else if *id > sealed {
                unsealed += cost(payload);
            }
            !is_dead
        });
        unsealed
    }

    pub(super) fn remove(&mut self, id: PayloadId) {
        self.bytes -= self.payloads.remove(&id).as_ref().map_or(0, cost);
    }
}
