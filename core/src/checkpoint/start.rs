//! Selects and restores a checkpoint at startup.

use std::io;

use super::{CheckpointStore, FrozenState, Invalid, Reader, Slot, records::Verifier};
use crate::{
    ids::{Index, Term},
    log::Recovered,
    machine::Machine,
    state::State,
};

/// Restores the newest valid checkpoint, or the empty state if there is none and the log is
/// complete.
///
/// Returns `None` if neither is possible. The member keeps its term, vote and log, and fetches a
/// checkpoint from the leader. A sole member has no leader to fetch from and gets an error.
///
/// Changes nothing on disk, except to finish installing a received checkpoint that the log already
/// continues from.
pub fn restore<M: Machine>(
    store: &mut impl CheckpointStore,
    recovered: &Recovered,
) -> Result<Option<State<M>>, RestoreError> {
    let list = store.list().map_err(RestoreError::Store)?;
    let mut newest_first = list.into_iter().rev().map(|at| (at, read(store, at)));
    let chosen = match choose(&mut newest_first, recovered) {
        Ok(chosen) => chosen,
        Err(RestoreError::NoCheckpoint { .. } | RestoreError::Gap { .. })
            if let Some(frozen) = incoming(store, recovered) =>
        {
            super::adopt(store, frozen.applied).map_err(RestoreError::Store)?;
            Some(frozen)
        }
        Err(RestoreError::NoCheckpoint { .. } | RestoreError::Gap { .. })
            if recovered
                .membership
                .has_other_voters(recovered.identity.node) =>
        {
            tracing::warn!("no intact checkpoint; will request one from the leader");
            return Ok(None);
        }
        Err(refusal) => return Err(refusal),
    };
    let new = || State::new(recovered.identity.cluster);
    Ok(Some(chosen.map_or_else(new, State::restore)))
}

/// The received checkpoint, if the log continues from it.
fn incoming(store: &impl CheckpointStore, recovered: &Recovered) -> Option<FrozenState> {
    let frozen = read(store, Slot::Incoming).ok()?;
    check(&frozen, recovered).is_ok().then_some(frozen)
}

/// Returns the first valid checkpoint from `newest_first`, reading no more than needed. `None`
/// means that there is none and the log is complete.
pub fn choose(
    newest_first: &mut impl Iterator<Item = (Index, Result<FrozenState, ReadError>)>,
    recovered: &Recovered,
) -> Result<Option<FrozenState>, RestoreError> {
    for (at, read) in newest_first {
        match read {
            Ok(frozen) => {
                check(&frozen, recovered)?;
                return Ok(Some(frozen));
            }
            // Includes incomplete checkpoints.
            Err(reason) => tracing::warn!(checkpoint = at, %reason, "skipped a checkpoint"),
        }
    }
    match recovered.first {
        1 => Ok(None),
        first => Err(RestoreError::NoCheckpoint { first }),
    }
}

/// Reads and verifies a checkpoint.
pub fn read(store: &impl CheckpointStore, slot: impl Into<Slot>) -> Result<FrozenState, ReadError> {
    let slot = slot.into();
    let mut reader = Reader::default();
    each(store, slot, |record| reader.take(record))?;
    let frozen = reader.finish()?;
    match slot {
        Slot::At(at) if frozen.applied != at => Err(Invalid::Mismatch.into()),
        _ => Ok(frozen),
    }
}

/// Verifies a newly written checkpoint. Unlike [`read`], does not interpret or retain its records.
pub fn verify(store: &impl CheckpointStore, at: Index) -> Result<(), ReadError> {
    let mut verifier = Verifier::default();
    each(store, at.into(), |record| verifier.take(record))?;
    match verifier.finish()?.applied == at {
        true => Ok(()),
        false => Err(Invalid::Mismatch.into()),
    }
}

fn each(
    store: &impl CheckpointStore,
    slot: Slot,
    mut take: impl FnMut(&[u8]) -> Result<(), Invalid>,
) -> Result<(), ReadError> {
    let mut taken = Ok(());
    store.read(slot, &mut |record| {
        taken = take(record);
        taken.is_ok()
    })?;
    Ok(taken?)
}

/// Checks that the log continues from the checkpoint.
fn check(frozen: &FrozenState, recovered: &Recovered) -> Result<(), RestoreError> {
    let FrozenState {
        cluster,
        applied,
        term,
        ..
    } = *frozen;
    if cluster != recovered.identity.cluster {
        return Err(RestoreError::OtherCluster { found: cluster });
    }
    let next = recovered.first + recovered.entries.len() as u64;
    if applied >= next {
        return Err(RestoreError::LogTooShort { applied, next });
    }
    let first = recovered.first;
    match term_at(recovered, applied) {
        _ if applied + 1 < first => Err(RestoreError::Gap { applied, first }),
        Some(found) if found != term => Err(RestoreError::OtherHistory { applied }),
        _ => Ok(()),
    }
}

fn term_at(recovered: &Recovered, index: Index) -> Option<Term> {
    if index == recovered.last_included.0 {
        return Some(recovered.last_included.1);
    }
    let place = usize::try_from(index.checked_sub(recovered.first)?).ok()?;
    recovered.entries.get(place).map(|entry| entry.term)
}

/// Why a checkpoint cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// It cannot be read.
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
    /// It is incomplete or corrupt.
    #[error(transparent)]
    Invalid(#[from] Invalid),
}

/// The advice appended to the errors below.
const REMEDY: &str = "nothing was changed: restore this directory to its previous state";

/// Why a member cannot start from its checkpoints and its log.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The checkpoints cannot be listed.
    #[error("cannot list checkpoints")]
    Store(#[source] io::Error),
    /// The log was compacted, and no valid checkpoint covers the removed entries.
    #[error(
        "the log starts at entry {first}, and no intact checkpoint covers the earlier entries; \
         {REMEDY}"
    )]
    NoCheckpoint {
        /// The first entry of the log.
        first: Index,
    },
    /// The only valid checkpoint ends before the log begins.
    #[error("the checkpoint ends at entry {applied}, but the log starts at {first}; {REMEDY}")]
    Gap {
        /// The checkpoint's last entry.
        applied: Index,
        /// The first entry of the log.
        first: Index,
    },
    /// The log has lost entries that were durable.
    #[error("the checkpoint has entry {applied}, but the log ends before entry {next}; {REMEDY}")]
    LogTooShort {
        /// The checkpoint's last entry.
        applied: Index,
        /// The index after the log's last entry.
        next: Index,
    },
    /// The checkpoint and the log have different histories.
    #[error("the checkpoint and the log differ at entry {applied}; {REMEDY}")]
    OtherHistory {
        /// The checkpoint's last entry.
        applied: Index,
    },
    /// The checkpoint belongs to another cluster.
    #[error("the checkpoint belongs to another cluster ({found:x}); {REMEDY}")]
    OtherCluster {
        /// The checkpoint's cluster id.
        found: u64,
    },
}
