//! Selects and restores a checkpoint at startup.

use std::io;

use conclave_proto::internal::CheckpointManifest;

use super::{CheckpointStore, FrozenState, Invalid, Reader, Slot, records::Verifier};
use crate::{
    ids::{Index, Term},
    log::{Evicted, Recovered},
    machine::Machine,
    state::State,
};

/// Restores the newest valid checkpoint, or the empty state if there is none and the log is
/// complete. The log consists of the `evicted` entries and those of `recovered`.
///
/// Returns `None` if neither is possible. The member keeps its term, vote and log, and fetches a
/// checkpoint from the leader. A sole member has no leader to fetch from and gets an error.
///
/// Changes nothing on disk, except to finish installing a received checkpoint that the log already
/// continues from.
pub fn restore<M: Machine>(
    store: &mut impl CheckpointStore,
    recovered: &Recovered,
    evicted: &Evicted,
) -> Result<Option<State<M>>, RestoreError> {
    let log = WholeLog { evicted, recovered };
    let list = store.list().map_err(RestoreError::Store)?;
    let mut newest_first = list
        .into_iter()
        .rev()
        .map(|at| (at, read_for::<M>(store, at.into())));
    let chosen = match first_valid(&mut newest_first, log) {
        Ok(chosen) => chosen,
        Err(error @ (RestoreError::NoCheckpoint { .. } | RestoreError::Gap { .. })) => {
            let Some(frozen) = incoming::<M>(store, log) else {
                let own = recovered.identity.node;
                if !recovered.membership.has_other_voters(own) {
                    return Err(error);
                }
                tracing::warn!("no intact checkpoint; will request one from the leader");
                return Ok(None);
            };
            super::adopt(store, frozen.applied).map_err(RestoreError::Store)?;
            Some(frozen)
        }
        Err(error) => return Err(error),
    };
    let new = || State::new(recovered.identity.cluster);
    Ok(Some(chosen.map_or_else(new, State::restore)))
}

/// The received checkpoint, if the log continues from it.
fn incoming<M: Machine>(store: &impl CheckpointStore, log: WholeLog<'_>) -> Option<FrozenState> {
    let frozen = read_for::<M>(store, Slot::Incoming).ok()?;
    log.check(&frozen).is_ok().then_some(frozen)
}

/// Returns the first valid checkpoint from `newest_first`, reading no more than needed. `None`
/// means that there is none and the log is complete.
pub fn choose(
    newest_first: &mut impl Iterator<Item = (Index, Result<FrozenState, ReadError>)>,
    recovered: &Recovered,
) -> Result<Option<FrozenState>, RestoreError> {
    let evicted = &Evicted::default();
    first_valid(newest_first, WholeLog { evicted, recovered })
}

fn first_valid(
    newest_first: &mut impl Iterator<Item = (Index, Result<FrozenState, ReadError>)>,
    log: WholeLog<'_>,
) -> Result<Option<FrozenState>, RestoreError> {
    for (at, read) in newest_first {
        match read {
            Ok(frozen) => {
                log.check(&frozen)?;
                return Ok(Some(frozen));
            }
            // A checkpoint that was never completed is skipped here too.
            Err(reason) => tracing::warn!(checkpoint = at, %reason, "skipped a checkpoint"),
        }
    }
    match log.first() {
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

/// Like [`read`], and checks that the machine supports the checkpoint's apply version.
pub(super) fn read_for<M: Machine>(
    store: &impl CheckpointStore,
    slot: Slot,
) -> Result<FrozenState, ReadError> {
    let frozen = read(store, slot)?;
    match frozen.system.apply_version() {
        needed if needed > M::apply_version_max() => Err(Invalid::ApplyVersion { needed }.into()),
        _ => Ok(frozen),
    }
}

/// Verifies a newly written checkpoint. Unlike [`read`], does not interpret or retain its records.
pub fn verify(store: &impl CheckpointStore, at: Index) -> Result<(), ReadError> {
    if manifest(store, at.into())?.applied == at {
        Ok(())
    } else {
        Err(Invalid::Mismatch.into())
    }
}

/// Verifies a checkpoint like [`verify`], and returns its manifest.
pub fn manifest(store: &impl CheckpointStore, slot: Slot) -> Result<CheckpointManifest, ReadError> {
    let mut verifier = Verifier::default();
    each(store, slot, |record| verifier.take(record))?;
    Ok(verifier.finish()?)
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

/// The two consecutive parts of a recovered log.
#[derive(Clone, Copy)]
struct WholeLog<'a> {
    evicted: &'a Evicted,
    recovered: &'a Recovered,
}

impl WholeLog<'_> {
    /// Checks that the log continues from the checkpoint.
    fn check(self, frozen: &FrozenState) -> Result<(), RestoreError> {
        let FrozenState {
            cluster,
            applied,
            term,
            ..
        } = *frozen;
        if cluster != self.recovered.identity.cluster {
            return Err(RestoreError::OtherCluster { found: cluster });
        }
        let next = self.recovered.first + self.recovered.entries.len() as u64;
        if applied >= next {
            return Err(RestoreError::LogTooShort { applied, next });
        }
        let first = self.first();
        match self.term(applied) {
            _ if applied + 1 < first => Err(RestoreError::Gap { applied, first }),
            Some(found) if found != term => Err(RestoreError::OtherHistory { applied }),
            _ => Ok(()),
        }
    }

    fn first(self) -> Index {
        let first = self.evicted.indexes().next();
        first.unwrap_or(self.recovered.first)
    }

    fn term(self, index: Index) -> Option<Term> {
        let Self { evicted, recovered } = self;
        if index == recovered.last_included.0 {
            return Some(recovered.last_included.1);
        }
        let Some(position) = index.checked_sub(recovered.first) else {
            return evicted.term(index);
        };
        let entry = recovered.entries.get(usize::try_from(position).ok()?)?;
        Some(entry.term)
    }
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
