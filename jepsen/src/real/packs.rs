//! Faults of the packs, in which a server keeps the bodies of jobs.

use std::{fs, io, path::PathBuf, time::Duration};

use conclave_core::payloads::pack_number;
use tokio::time::{Instant, sleep};

use super::{
    POLL_INTERVAL,
    cluster::{Cluster, name},
    until,
    world::World,
};
use crate::{checkers::broken, rng::Rng};

/// A server logs this after each repair.
const REPAIRED: &str = "replaced missing or corrupt job bodies";
/// Damage that causes no repair within this time has hit only finished jobs.
const NOTICED_WITHIN: Duration = Duration::from_secs(10);
/// Longer than a server's longest pause between two attempts.
const REPAIRED_WITHIN: Duration = Duration::from_secs(90);

fn packs(cluster: &Cluster, node: usize) -> io::Result<Vec<PathBuf>> {
    let mut packs = Vec::new();
    for entry in fs::read_dir(cluster.data_dir(node).join("payloads"))? {
        let entry = entry?;
        if entry.file_name().to_str().and_then(pack_number).is_some() {
            packs.push(entry.path());
        }
    }
    Ok(packs)
}

/// Kills a member, corrupts or deletes each of its packs, and starts it again. It must then repair
/// them. Returns whether it had to.
pub(super) async fn damage(
    node: usize,
    cluster: &mut Cluster,
    world: &World,
    rng: &mut Rng,
) -> io::Result<bool> {
    // The others must have the bodies, and be a majority.
    if cluster.members().len() < 3 || packs(cluster, node)?.is_empty() {
        return Ok(false);
    }
    // A repair needs new connections, which TLS refuses at a date before its certificates.
    for other in 0..cluster.size() {
        if let Some(shim) = cluster.shim(other) {
            shim.shift_wall_clock(0)?;
        }
    }
    cluster.kill(node);
    for path in packs(cluster, node)? {
        let mut bytes = fs::read(&path)?;
        let at = rng.index(bytes.len().max(1));
        match rng.below(3) {
            0 if at < bytes.len() => bytes[at] ^= 1,
            1 => bytes.truncate(at),
            _ => {
                fs::remove_file(path)?;
                continue;
            }
        }
        fs::write(path, bytes)?;
    }
    let repairs = |cluster: &Cluster| io::Result::Ok(cluster.log(node)?.matches(REPAIRED).count());
    let (before, began) = (repairs(cluster)?, Instant::now());
    cluster.start(node)?;
    while repairs(cluster)? == before && began.elapsed() < NOTICED_WITHIN {
        sleep(POLL_INTERVAL).await;
    }
    let is_whole = async || {
        let status = cluster.observer().status(node).await;
        match status.and_then(|it| it.queue_disk) {
            Some(disk) if disk.missing_bodies == 0 => Ok(()),
            disk => broken("repair", format!("{} lacks bodies: {disk:?}", name(node))),
        }
    };
    world.note(until(REPAIRED_WITHIN, is_whole).await);
    Ok(repairs(cluster)? > before)
}
