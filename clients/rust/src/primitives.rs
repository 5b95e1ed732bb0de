//! Locks, elections, slots, counters, sequences, timestamps and safe points.

pub(crate) mod barrier;
pub(crate) mod contention;
pub(crate) mod counter;
pub(crate) mod election;
pub(crate) mod lock;
pub(crate) mod observe;
mod obstacle;
pub(crate) mod safe_point;
pub(crate) mod sequence;
pub(crate) mod slots;
pub(crate) mod timestamps;
pub(crate) mod transfer;
