//! The files of a removed member, which a server keeps while it joins as a new one. They may hold
//! the last copy of something.
//!
//! They move to `removed-CLUSTER-MEMBER/`, itself a data directory. Packs may have their own volume,
//! so they move to a directory of that name in `payloads/`, to which the former links.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::Path,
};

use conclave_core::{disk::Volume, ids::NodeId, payloads::pack_name};

use super::{
    CHECKPOINTS, LINEAGE, LOG, PAYLOADS, REPLACED, make_durable, mark_replaced, members, payloads,
    rename, restore,
};
use crate::config::options::Topology;

/// Turns the directory of a member of `cluster` into that of a new member. After a crash at any
/// point, it still counts as that of a removed member, and this can be repeated.
pub(crate) fn set_aside(
    data_dir: &Path,
    cluster: u64,
    node: NodeId,
    successor: &Topology,
) -> io::Result<()> {
    mark_replaced(data_dir, node)?;
    let name = format!("{}{node}", prefix(cluster));
    let aside = data_dir.join(&name);
    let packs = data_dir.join(PAYLOADS);
    make_durable(&aside)?;
    make_durable(&packs.join(&name))?;
    if !aside.join(PAYLOADS).is_symlink() {
        symlink(
            Path::new("..").join(PAYLOADS).join(&name),
            aside.join(PAYLOADS),
        )?;
    }
    for pack in payloads::packs(&packs)?.into_iter().map(pack_name) {
        rename(&packs.join(&pack), &packs.join(&name).join(&pack))?;
    }
    fs::File::open(packs)?.sync_all()?;
    for file in [LOG, CHECKPOINTS, LINEAGE, members::FILE] {
        let (from, to) = (data_dir.join(file), aside.join(file));
        if from.is_dir() {
            // Remove what was set aside from an earlier directory of the same member.
            restore::remove(&to)?;
        }
        if from.exists() {
            rename(&from, &to)?;
        }
    }
    members::write(data_dir, successor)?;
    fs::remove_file(data_dir.join(REPLACED))?;
    tracing::info!(directory = %aside.display(), "moved the files of the removed member aside");
    fs::File::open(data_dir)?.sync_all()
}

/// Deletes what former members of this cluster have left. Those of other clusters stay.
pub(crate) fn delete(data_dir: &Path, cluster: u64) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let name = entry?.file_name();
        if name.to_string_lossy().starts_with(&prefix(cluster)) {
            restore::remove(&data_dir.join(PAYLOADS).join(&name))?;
            restore::remove(&data_dir.join(&name))?;
            tracing::info!(directory = %name.display(), "deleted the files of the removed member");
        }
    }
    Ok(())
}

fn prefix(cluster: u64) -> String {
    format!("removed-{cluster:x}-")
}

/// How many bytes are lacking for a second copy of the member's state and job bodies.
pub(crate) fn lacking_bytes(data_dir: &Path) -> io::Result<u64> {
    let packs = data_dir.join(PAYLOADS);
    let state = bytes_in(&data_dir.join(CHECKPOINTS))? + bytes_in(&data_dir.join(LOG))?;
    let lacks = |path, bytes: u64| Volume::of(path).map(|it| bytes.saturating_sub(it.free_bytes));
    if packs.exists() && packs.metadata()?.dev() != data_dir.metadata()?.dev() {
        Ok(lacks(data_dir, state)? + lacks(&packs, bytes_in(&packs)?)?)
    } else {
        lacks(data_dir, state + bytes_in(&packs)?)
    }
}

fn bytes_in(path: &Path) -> io::Result<u64> {
    if path.is_dir() {
        fs::read_dir(path)?.map(|it| bytes_in(&it?.path())).sum()
    } else {
        Ok(path.metadata().map_or(0, |it| it.blocks() * 512))
    }
}
