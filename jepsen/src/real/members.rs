//! Adds, removes and replaces members as an operator would. A server is killed in the middle of
//! each change, and network faults continue.

use std::{io, time::Duration};

use conclave_client::Members;
use tokio::time::{Instant, sleep, timeout};

use super::{
    POLL_INTERVAL,
    cluster::{Cluster, name},
    world::World,
};
use crate::{
    checkers::{STAYS_UP, broken},
    rng::Rng,
};

/// Timeout for a membership change under faults.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Removes a running member, which must then exit on its own.
pub(crate) async fn remove(
    node: usize,
    cluster: &mut Cluster,
    world: &World,
    rng: &mut Rng,
) -> io::Result<()> {
    remove_from_cluster(node, cluster, world, rng).await?;
    match cluster.ended(node, WAIT_TIMEOUT).await {
        Some(0) => cluster.wipe(node)?,
        code => world.note(broken(
            STAYS_UP,
            format!("{} was removed, but its exit code is {code:?}", name(node)),
        )),
    }
    Ok(())
}

/// Wipes a member's disk, and replaces it with a new member of the same name and addresses.
pub(crate) async fn replace(
    node: usize,
    cluster: &mut Cluster,
    world: &World,
    rng: &mut Rng,
) -> io::Result<()> {
    cluster.kill(node);
    cluster.wipe(node)?;
    remove_from_cluster(node, cluster, world, rng).await?;
    add(node, cluster, world, rng).await
}

/// Starts a server with an empty directory, and waits until it is a voter.
pub(crate) async fn add(
    node: usize,
    cluster: &mut Cluster,
    world: &World,
    rng: &mut Rng,
) -> io::Result<()> {
    cluster.join(node)?;
    kill_one(600, cluster, rng).await?;
    let until = Instant::now() + WAIT_TIMEOUT;
    while !world.is_broken() {
        let role = cluster.observer().status(node).await.map(|it| it.role);
        if matches!(role.as_deref(), Some("follower" | "leader")) {
            break;
        }
        if Instant::now() >= until {
            world.note(broken("liveness", format!("{} is not a voter", name(node))));
        }
        match cluster.ended(node, POLL_INTERVAL).await {
            // A joining server exits if it reaches no majority for a few seconds.
            Some(1 | 69) if !cluster.data_dir(node).exists() => cluster.start(node)?,
            Some(code) => world.note(broken(
                STAYS_UP,
                format!("{} exited with code {code} while joining", name(node)),
            )),
            None => {}
        }
    }
    Ok(())
}

async fn remove_from_cluster(
    node: usize,
    cluster: &mut Cluster,
    world: &World,
    rng: &mut Rng,
) -> io::Result<()> {
    let operator = cluster.observer().operator().map_err(io::Error::other)?;
    let removal = timeout(WAIT_TIMEOUT, until_unlisted(operator.members(), name(node)));
    let (removed, killed) = tokio::join!(removal, kill_one(60, cluster, rng));
    if removed.is_err() {
        world.note(broken(
            "liveness",
            format!("{} cannot be removed", name(node)),
        ));
    }
    killed
}

async fn until_unlisted(members: Members, name: String) {
    loop {
        if let Ok(all) = members.list().await {
            let Some(member) = all.iter().find(|member| member.name == name) else {
                return;
            };
            // The next list shows the outcome.
            members.remove(member.id).await.ok();
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn kill_one(within_ms: u64, cluster: &mut Cluster, rng: &mut Rng) -> io::Result<()> {
    sleep(Duration::from_millis(rng.below(within_ms))).await;
    let victim = cluster.any_member(rng);
    cluster.kill(victim);
    sleep(Duration::from_millis(rng.below(1_000))).await;
    cluster.start(victim)
}
