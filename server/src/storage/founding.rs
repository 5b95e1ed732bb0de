//! Prepares the data directory of a server that founds a cluster with `--members`.
//!
//! If all servers have lost their disks, they found a cluster again, but databases still remember
//! the fencing tokens of the former one. Those tokens are revisions, so a cluster that began at
//! revision 1 would grant locks whose tokens are rejected. A new cluster's files are therefore
//! written by the code of a restore, even without a snapshot. Its revisions then continue from the
//! wall clock, unless `--keep-revisions` is set. They are *staged* in a subdirectory, and moved
//! into place only if the founding goes ahead.
//!
//! The directory now looks as if an operator had restored it, so three files record the difference:
//!
//! | file | contents | removed |
//! |---|---|---|
//! | `founding` | the cluster ID, and the number of voters to await | once those have joined |
//! | `founder` | the cluster ID | only if the founding is abandoned |
//! | `beside-backups` | the cluster ID, and the time of founding | likewise |
//!
//! - `founding` keeps the new cluster from serving too early, also after a restart. With three
//!   listed servers, it says that two must vote. Servers that join meanwhile write the file too. It
//!   also tells [`abandon`] that staged files are from a founding, and not an operator's restore.
//! - `founder` says that no operator has ordered this restore. That matters if a member of the
//!   former cluster turns up. After an operator's restore, it is a leftover and is ignored. After a
//!   founding, it shows that the founding was a mistake, so a founder that is still alone stops
//!   (`peers::handshake`).
//! - `beside-backups` exists only if the cluster began empty although the folder of
//!   `--restore-from` had other snapshots. That may be a mistake, so a metric reports the time.
//!
//! Each file names its cluster, so one that is left over has no effect on a later cluster. The
//! rules for when a server may found are in `docs/internals/decisions/formation.md`.

use std::{fs, io, path::Path};

use conclave_core::{
    apply_version::{APPLY_VERSION_LATEST, APPLY_VERSION_SERVED_MIN},
    checkpoint::Continuation,
};
use conclave_proto::internal::{CheckpointSystem, checkpoint_record::Record};

use super::{
    CHECKPOINTS, StorageError, failed, remove_file, replace_file,
    restore::{self, RestoreError},
    snapshot::Snapshot,
};
use crate::{
    config::options::{Settings, Topology},
    random::random,
    wall_clock,
};

const FILE: &str = "founding";
const FOUNDER: &str = "founder";
const BESIDE_BACKUPS: &str = "beside-backups";

/// What a new cluster begins with.
pub(crate) enum Seed<'a> {
    Nothing {
        keeps_revisions: bool,
        /// Whether the folder of `--restore-from` has snapshots, none of which match.
        is_beside_backups: bool,
    },
    Snapshot {
        snapshot: &'a Snapshot,
        keeps_founding: bool,
    },
}

/// Prepares a cluster of only this member, for [`commit`]. The caller holds the directory lock.
pub(crate) fn stage(
    settings: &Settings,
    seed: Seed<'_>,
    voters_needed: usize,
) -> Result<(), RestoreError> {
    let path = &settings.data_dir;
    let own = settings.topology.own();
    let alone = vec![(own.name.clone(), own.peer_url.clone())];
    let topology = Topology::new(&own.name, alone, &random().to_string())?;
    let (keeps_revisions, is_beside_backups) = match seed {
        Seed::Nothing {
            keeps_revisions,
            is_beside_backups,
        } => (keeps_revisions, is_beside_backups),
        Seed::Snapshot { .. } => (false, false),
    };
    let cluster = topology.cluster;
    let now_ms = wall_clock::now_ms();
    let beside_backups_ms = if is_beside_backups { now_ms } else { 0 };
    record(path, cluster, voters_needed)
        .and_then(|()| replace_file(&path.join(FOUNDER), format!("{cluster:x}").as_bytes()))
        .and_then(|()| write_number(path, BESIDE_BACKUPS, cluster, beside_backups_ms))
        .map_err(failed(path))?;
    let continuation = Continuation {
        keeps_revisions,
        keeps_founding: matches!(
            seed,
            Seed::Snapshot {
                keeps_founding: true,
                ..
            }
        ),
        ..Continuation::default()
    };
    let staged = restore::stage(path, continuation, |sink, importer| {
        let Seed::Snapshot { snapshot, .. } = seed else {
            sink(Record::System(CheckpointSystem {
                apply_version: if settings.hold_upgrade {
                    APPLY_VERSION_SERVED_MIN
                } else {
                    APPLY_VERSION_LATEST
                },
                ..CheckpointSystem::default()
            }))?;
            return Ok((1, topology, ()));
        };
        if !snapshot.is_verified() {
            return Err(io::Error::other("its hash is missing or wrong"));
        }
        let contents = snapshot.read_all(sink, &mut |payload| importer.push(payload))?;
        Ok((contents.revision, topology, ()))
    });
    staged.map(drop)
}

/// Moves the staged files into place. From then on, the directory is that of a member.
pub(crate) fn commit(data_dir: &Path) -> Result<(), StorageError> {
    restore::commit(data_dir, restore::UNSTARTED).map_err(failed(data_dir))
}

/// Removes what [`stage`] has left, unless it was committed.
pub(crate) fn abandon(data_dir: &Path) -> Result<(), StorageError> {
    let has = |name| data_dir.join(name).exists();
    if !has(FILE) || has(CHECKPOINTS) || has(super::members::FILE) {
        return Ok(());
    }
    restore::unstage(data_dir)
        .and_then(|()| remove_file(data_dir, BESIDE_BACKUPS))
        .and_then(|()| remove_file(data_dir, FOUNDER))
        .and_then(|()| remove_file(data_dir, FILE))
        .map_err(failed(data_dir))
}

/// Writes how many voters a cluster awaits to the file `founding`. 0 removes the file.
pub(crate) fn record(data_dir: &Path, cluster: u64, voters_needed: usize) -> io::Result<()> {
    write_number(data_dir, FILE, cluster, voters_needed as u64)
}

/// Whether this server has founded the cluster by itself, rather than on an operator's order.
pub(crate) fn is_founder(data_dir: &Path, cluster: u64) -> bool {
    fs::read_to_string(data_dir.join(FOUNDER)).is_ok_and(|it| it == format!("{cluster:x}"))
}

/// How many voters this cluster awaits before it serves, or 0.
pub(crate) fn voters_needed(data_dir: &Path, cluster: u64) -> usize {
    read_number(data_dir, FILE, cluster) as usize
}

/// The time in the file `beside-backups`, in Unix milliseconds, or 0.
pub(crate) fn beside_backups_ms(data_dir: &Path, cluster: u64) -> u64 {
    read_number(data_dir, BESIDE_BACKUPS, cluster)
}

/// Stores a number that holds only for one cluster. 0 is stored as no file.
fn write_number(data_dir: &Path, name: &str, cluster: u64, number: u64) -> io::Result<()> {
    match number {
        0 => remove_file(data_dir, name),
        _ => replace_file(
            &data_dir.join(name),
            format!("{cluster:x} {number}\n").as_bytes(),
        ),
    }
}

fn read_number(data_dir: &Path, name: &str, cluster: u64) -> u64 {
    let text = fs::read_to_string(data_dir.join(name)).unwrap_or_default();
    let number = text.trim().strip_prefix(&format!("{cluster:x} "));
    number.and_then(|it| it.parse().ok()).unwrap_or(0)
}
