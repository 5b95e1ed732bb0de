//! Payloads: the bulk of a record, such as a job's body, stored on disk instead of in the state.
//!
//! Applying never looks inside a payload, so it still does no I/O. The record keeps a
//! [`PayloadRef`] with the hash, against which every read is checked. A payload is created once,
//! by the entry that contains it, with an ID above all earlier ones. It is *live* until its record
//! goes, and then *dead* for good.
//!
//! A new payload is *fresh*: it is in memory, and the log is its durable copy. Most die there. The
//! rest are *sealed* when they are too many or a checkpoint begins, and written to a *pack*, a file
//! that never changes. Three rules keep them safe:
//!
//! 1. A checkpoint is written only once the packs hold the payloads that are live in it.
//! 2. The packs learn of a death only once the log has saved that it is committed. So a restarted
//!    member replays past the death of any payload that it lacks, from either checkpoint.
//! 3. Packs are written in the order of their IDs, each durable before the next begins. So a member
//!    that installs a checkpoint needs only the payloads above its highest ID.
//!
//! A live payload that a member still cannot read is [`Missing`], and is fetched from another one.
//!
//! In reading order:
//! - `intake`: decides on the event loop when to seal, and sends [`Cut`]s to the store;
//! - `store`: what all threads use; `fresh` and `catalog` are its two tables; `reads`: its reads;
//! - `upkeep`: writes, merges, verifies and deletes packs; `pack`: their format.

mod catalog;
mod fresh;
mod intake;
mod pack;
mod reads;
mod store;
#[cfg(test)]
mod tests;
mod upkeep;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use self::intake::{Intake, SealPolicy};
pub use self::{
    intake::Cut,
    pack::{name as pack_name, number as pack_number},
    reads::{Found, Missing},
    store::{Pin, Store, Usage},
    upkeep::{Importer, Tolerance},
};
use crate::numbered::NumberSet;

/// Identifies a payload. Never reused within a cluster.
pub type PayloadId = u64;

/// A payload with its contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Payload {
    id: PayloadId,
    hash: u64,
    data: Bytes,
}

/// What a record knows about its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayloadRef {
    /// The payload's ID.
    pub id: PayloadId,
    /// The length of its contents.
    pub bytes: u32,
    /// A hash of its ID and contents.
    pub hash: u64,
}

/// The payloads of a state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Live {
    /// Those that its records refer to.
    pub ids: NumberSet,
    /// No later entry creates a payload with this ID or a lower one.
    pub newest: PayloadId,
}

impl Payload {
    /// Hashes the contents, which must be shorter than 2 GiB.
    pub fn new(id: PayloadId, data: Bytes) -> Self {
        let hash = xxh3_64_with_seed(&data, id);
        Self { id, hash, data }
    }

    /// The payload, if it has this hash.
    pub fn verified(id: PayloadId, hash: u64, data: Bytes) -> Option<Self> {
        Some(Self::new(id, data)).filter(|it| it.hash == hash)
    }

    /// What a record needs to read it.
    pub fn reference(&self) -> PayloadRef {
        PayloadRef {
            id: self.id,
            bytes: self.data.len() as u32,
            hash: self.hash,
        }
    }

    /// Its contents.
    pub fn into_data(self) -> Bytes {
        self.data
    }

    fn bytes(&self) -> u64 {
        self.data.len() as u64
    }
}

impl Live {
    /// Whether neither this state nor any later one has the payload.
    fn is_dead(&self, id: PayloadId) -> bool {
        id <= self.newest && !self.ids.contains(id)
    }
}

/// Removes the first items from a list, until they take at least `bytes_max`.
pub fn take_step<'a, T>(items: &mut &'a [T], bytes_max: u64, size: impl Fn(&T) -> u64) -> &'a [T] {
    let mut bytes = 0;
    let has_room = |item: &&T| {
        let had_room = bytes < bytes_max;
        bytes += size(item);
        had_room
    };
    let (step, rest) = items.split_at(items.iter().take_while(has_room).count());
    *items = rest;
    step
}
