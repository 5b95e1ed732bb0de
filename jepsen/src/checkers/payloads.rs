//! Every member can read every live payload, a read never returns other contents, and dead payloads
//! leave the disk. A read error must not pass for a loss, which would cost the job an attempt.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::payloads::{Live, Missing, Payload, PayloadId, PayloadRef, Store};

use super::{Verdict, broken};

pub(crate) const NAME: &str = "payloads";
/// What a store counts for a payload beyond its contents.
const OVERHEAD_BYTES: u64 = 128;

#[derive(Debug, Default)]
pub(crate) struct Payloads {
    /// All that the committed log has created.
    created: BTreeMap<PayloadId, Payload>,
    /// The most memory that those of one entry take.
    entry_bytes_max: u64,
    /// Those whose files may have been damaged on purpose.
    pub(crate) damaged: BTreeSet<PayloadId>,
    /// The payloads when the clients stopped.
    pub(crate) at_drain: Live,
}

impl Payloads {
    /// A committed entry has created these.
    pub(crate) fn created(&mut self, payloads: Vec<Payload>) {
        let bytes = |it: &Payload| u64::from(it.reference().bytes) + OVERHEAD_BYTES;
        self.entry_bytes_max = self.entry_bytes_max.max(payloads.iter().map(bytes).sum());
        self.created
            .extend(payloads.into_iter().map(|it| (it.reference().id, it)));
    }

    /// Excuses the loss of any payload so far, on the nodes that may have lost some.
    pub(crate) fn excuse_all(&mut self) {
        self.damaged.extend(self.created.keys());
    }

    pub(crate) fn contents(&self, id: PayloadId) -> Option<Bytes> {
        self.created.get(&id).cloned().map(Payload::into_data)
    }

    /// The first of these payloads that a store has lost. Fails if it has one with other contents.
    pub(crate) fn first_lacking(
        &self,
        node: usize,
        store: &Store,
        ids: impl Iterator<Item = PayloadId>,
    ) -> Result<Option<PayloadId>, super::Violation> {
        let wanted = Vec::from_iter(ids.map(|id| self.created[&id].reference()));
        let found = store.read(&wanted);
        let mut lacking = None;
        for (PayloadRef { id, .. }, data) in wanted.into_iter().zip(found) {
            match data {
                Err(Missing::Unreadable) => {}
                Err(Missing::Lost) => lacking = lacking.or(Some(id)),
                Ok(data) if Some(&data) == self.contents(id).as_ref() => {}
                _ => broken(NAME, format!("node {node} reads a wrong payload {id}"))?,
            }
        }
        Ok(lacking)
    }

    /// A store must have these payloads.
    pub(crate) fn holds(
        &self,
        node: usize,
        store: &Store,
        ids: impl Iterator<Item = PayloadId>,
    ) -> Verdict {
        match self.first_lacking(node, store, ids)? {
            Some(id) => broken(NAME, format!("node {node} lacks the live payload {id}")),
            None => Ok(()),
        }
    }

    /// Applying stops after the entry that exceeds the memory for payloads.
    pub(crate) fn within_memory(&self, node: usize, store: &Store) -> Verdict {
        match store.fresh_bytes() {
            bytes if bytes <= store.fresh_bytes_max() + self.entry_bytes_max => Ok(()),
            bytes => broken(NAME, format!("node {node} has {bytes} bytes in memory")),
        }
    }

    /// At the end, a store with this many files has reclaimed what died before the clients stopped.
    pub(crate) fn is_tidy(&self, node: usize, store: &Store, files: usize) -> Verdict {
        let (held, usage) = (store.ids_after(0), store.usage());
        let is_dead =
            |id: &&PayloadId| **id <= self.at_drain.newest && !self.at_drain.ids.contains(**id);
        let bytes = held.iter().map(|id| self.created[id].reference().bytes);
        let is_sparse = usage.dead_bytes > bytes.map(u64::from).sum();
        match held.iter().find(is_dead) {
            Some(id) => broken(NAME, format!("node {node} keeps the dead payload {id}")),
            None if is_sparse || files != usage.packs || usage.missing > 0 => broken(
                NAME,
                format!("node {node} ends with {files} files: {usage:?}"),
            ),
            None => Ok(()),
        }
    }
}
