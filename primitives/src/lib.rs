//! The primitives of Conclave (locks, elections, counters, barriers, job queues, sequences) as
//! deterministic procedures on the replicated keyspace and on records without history. This crate is
//! internal to Conclave, and any release may change it.
//!
//! In reading order:
//!
//! - [`name`]: names and owners, and the keys built from them;
//! - `permissions`: the key ranges that represent primitives in role permissions;
//! - `primitive`: the traits of a primitive and of its queries;
//! - `invariant`: assertions that release builds keep;
//! - [`contention`]: locks, elections and slots;
//! - `waits`: the waiting requests of counters and barriers;
//! - [`counter`]: counters that clients can wait on;
//! - [`barrier`]: barriers that release their parties together;
//! - [`queue`]: job queues;
//! - [`sequence`]: sequentially numbered keys;
//! - [`safe_point`]: the timestamps below which a store may delete old versions;
//! - [`described`]: rejections as reported to clients;
//! - `visibility`: what a user may see of the history;
//! - [`coordinator`]: all primitives as one machine, and the encoding of its commands.
//!
//! [`Coordinator`] is the [`Machine`](conclave_core::machine::Machine) that core replicates. Its
//! only state is indexes derived from keys and records. It uses no clock, network or disk.

pub mod barrier;
pub mod contention;
pub mod coordinator;
pub mod counter;
pub mod described;
mod invariant;
pub mod name;
mod permissions;
mod primitive;
pub mod queue;
pub mod safe_point;
pub mod sequence;
mod visibility;
mod waits;

use std::collections::BTreeSet;

use conclave_core::{
    keyspace::{KeyRange, Keyspace, Record},
    records::Records,
};
pub use coordinator::Coordinator;
pub use invariant::invariant_failures;
pub use name::Invalid;
pub use permissions::see_grants;
pub use visibility::visible_part;

/// Whether a primitive could have written this record. Primitives trust their records and panic on
/// malformed ones, so records from a snapshot must be checked.
pub fn is_well_formed(record: &Record) -> bool {
    contention::is_well_formed(record)
        || counter::is_well_formed(record)
        || barrier::is_well_formed(record)
        || queue::is_well_formed(record)
        || sequence::is_well_formed(record)
        || safe_point::is_well_formed(record)
}

/// Whether [well-formed](is_well_formed) records agree with each other, as far as applying relies
/// on that.
pub fn are_consistent(records: &Records) -> bool {
    queue::are_consistent(records)
}

/// The same for keys. A contender's campaign is looked up by its create revision, so each companion
/// key must share that revision with its candidate, and with no other contender.
pub fn are_keys_consistent(keyspace: &Keyspace) -> bool {
    let all = KeyRange::prefix(b"");
    let candidate = |it: &Record| Some((it.create_revision, name::candidate_of(&it.key)?));
    let candidates = Vec::from_iter(keyspace.range(&all, None).filter_map(candidate));
    let tokens = BTreeSet::from_iter(candidates.iter().map(|(token, _)| *token));
    let contenders = keyspace
        .range(&all, None)
        .filter(|it| tokens.contains(&it.create_revision) && name::lock_of(&it.key).is_some())
        .map(|it| (it.create_revision, it.key.clone()));
    tokens.len() == candidates.len() && contenders.eq(candidates)
}
