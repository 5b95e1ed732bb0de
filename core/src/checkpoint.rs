//! Checkpoints: on-disk copies of the replicated state, which allow the log to be compacted.
//!
//! A checkpoint is the [`FrozenState`] after one entry, written as a sequence of records. The last
//! record is a manifest with the record count and a hash over all records, so an incomplete or
//! corrupt checkpoint is never used.
//!
//! The two newest checkpoints are retained, along with the log after the older one. [`Schedule`]
//! decides when the next is due, and the [`Writer`] thread writes it to a [`CheckpointStore`].
//! Startup restores the newest valid one ([`restore`]).
//!
//! A member that is too far behind, or whose checkpoints are corrupt, fetches another member's. The
//! writer thread stores it in [`Slot::Incoming`], then syncs and verifies it. If the log lacks the
//! checkpoint's last entry, the log restarts after that entry. Only then is the slot renamed.

mod first;
mod fjall;
mod records;
mod schedule;
mod sim;
mod start;
mod store;
mod writer;

pub use self::fjall::FjallCheckpoints;
pub use first::{Continuation, FirstCheckpoint};
pub use records::{Invalid, Reader, Verifier, bodies, decode, encode, keyspace_record, records};
pub use schedule::Schedule;
pub use sim::SimCheckpoints;
pub use start::{ReadError, RestoreError, choose, manifest, read, restore, verify};
pub use store::{CheckpointStore, Slot};
pub use writer::{Done, Sink, WriteError, Writer, adopt, keep_only, keep_two, make_room};

pub use crate::state::{FrozenState, Part};
