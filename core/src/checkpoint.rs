//! Checkpoints: the whole replicated state on disk, so that the log need not
//! reach back to the beginning.
//!
//! A checkpoint is the [`FrozenState`] after one entry, written as a sequence of records. The last
//! record is a manifest with the number of records and a hash over all of them. A start takes a
//! checkpoint only if it agrees with its manifest, so one that was written incompletely or damaged
//! later is never used.
//!
//! The two newest checkpoints are kept, with the log after the older one. [`Schedule`] says when
//! the next one is due. The [`Writer`] writes it to a [`CheckpointStore`], on a thread of its own.
//! A start restores the newest one that verifies ([`restore`]).
//!
//! A member that is too far behind, or whose checkpoints are damaged, gets the records of another
//! member's checkpoint. The writer's thread writes them to a slot of their own
//! ([`Slot::Incoming`]), syncs and verifies them. If the log lacks the checkpoint's last
//! entry, it begins anew after it. Only then is the slot renamed to a checkpoint.

mod first;
mod fjall;
mod records;
mod schedule;
mod sim;
mod start;
mod store;
mod writer;

pub use self::fjall::{FjallCheckpoints, OpenCheckpoint};
pub use first::FirstCheckpoint;
pub use records::{Invalid, Reader, Verifier, decode, encode, keyspace_record, records};
pub use schedule::Schedule;
pub use sim::SimCheckpoints;
pub use start::{ReadError, RestoreError, choose, read, restore, verify};
pub use store::{CheckpointStore, Slot};
pub use writer::{Done, Sink, WriteError, Writer, adopt, keep_two};

pub use crate::state::{FrozenState, Part};
