//! The records of a checkpoint, from the disk or from a peer. Whatever the reader accepts, the
//! verifier must accept too, and it must be written in a form that reads back the same.
//!
//! A server trusts the contents of a checkpoint with a valid hash. The target `snapshot` builds a
//! state from records that are not trusted.

#![no_main]

use conclave_core::checkpoint::{FrozenState, SimCheckpoints, Slot, manifest};
use conclave_fuzz::{
    checkpoints::{self, read},
    target,
};

target!(checkpoints::seeds, check);

fn check(input: &[u8]) {
    let records = checkpoints::records(input);
    let mut store = SimCheckpoints::new();
    store.begin(Slot::Incoming, records.iter().cloned());
    let verified = manifest(&store, Slot::Incoming);
    let Ok(state) = read(&records) else {
        return;
    };
    assert_eq!(verified.unwrap().applied, state.applied());
    let summary = |it: &FrozenState| (it.applied(), it.digest(), it.versions(), it.sessions());
    let (expected, written) = (summary(&state), Vec::from_iter(state.into_records()));
    let again = read(&written).expect("what was written can be read");
    assert_eq!(summary(&again), expected);
    assert_eq!(Vec::from_iter(again.into_records()), written);
}
