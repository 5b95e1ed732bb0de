//! Faults that give a machine data with which it could serve beside the real cluster.
//!
//! A cluster's only voter needs nobody's consent. A start with the default settings leaves such a
//! disk, and so does a restore without a list. An image from before the cluster grew keeps one.
//! Of the servers that can reach each other, at most one cluster's may serve.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use conclave_testkit::machines::{Server, becomes_true};

use super::Effect;
use crate::real::{
    WAIT_TIMEOUT,
    machines::site::{Site, expect, settles, start_and_watch, watch},
};

/// A sole voter must stop within three seconds of reaching a rival. The rest is for a busy host.
const STOPS_WITHIN: Duration = Duration::from_secs(3 + 4);

/// Each machine runs once before it has its settings.
pub(super) fn default_start(site: &mut Site) -> Effect {
    for server in &mut site.servers {
        server.start_with(&BTreeMap::new());
    }
    for server in &mut site.servers {
        let serves = |it: &Server| it.local_api().is_ready().then_some(());
        expect(server, "serve with the defaults", serves)?;
        server.stop();
    }
    start_sole_voters(site)
}

/// A snapshot is restored on each machine, without the list of members.
pub(super) fn restore_on_each(site: &mut Site) -> Effect {
    let (snapshot, saved_at, node) = (site.file("backup.db"), Instant::now(), site.any());
    let save = |it: &Server| {
        it.cli(&["snapshot", "save", &snapshot.to_string_lossy()])
            .ok()
    };
    expect(&site.servers[node], "save a snapshot", save)?;
    site.kill_all();
    for server in &site.servers {
        // A restore undoes what came after the snapshot.
        site.records.excuse(server.machine.address, saved_at);
    }
    site.servers
        .iter()
        .for_each(|it| it.restore_alone(&snapshot));
    start_sole_voters(site)
}

/// Starts servers that each have a cluster of their own, at once or in turn. Then keeps the data of
/// the one that has served, if any has.
fn start_sole_voters(site: &mut Site) -> Effect {
    let all_have_data = site.servers.iter().all(|it| it.machine.disks.has_member());
    let (started_at, is_in_turn, mut order) = (Instant::now(), site.flip_coin(), site.all());
    order.sort_by_cached_key(|_| site.rng.next());
    for node in &order {
        site.servers[*node].start();
        if is_in_turn {
            settles(&mut site.servers[*node]);
        }
    }
    let have_settled = site.servers.iter_mut().all(settles);
    watch();
    site.kill_all();

    let writers = site.records.writers_since(started_at);
    let has_served = |it: &&usize| writers.contains(&site.servers[**it].machine.address);
    let kept = *order.iter().find(has_served).unwrap_or(&order[0]);
    site.all_but(kept)
        .into_iter()
        .for_each(|it| site.discard_data(it));
    site.servers[kept].start();
    // Its recorded address is still the default.
    let moves = |it: &Server| it.update_address().ok();
    expect(&site.servers[kept], "change its address", moves)?;
    site.make_first_member(kept);
    Ok(all_have_data && have_settled)
}

/// A machine becomes a clone of the first member from when that was alone. The original may be off.
pub(super) fn clone_sole_voter(site: &mut Site) -> bool {
    let (original, image) = first_member(site);
    if site.flip_coin() {
        site.servers[original].kill();
    }
    let clone = site.any_but(original);
    run_from_image(site, clone, &image)
}

/// A machine gets a copy of another member's current disk.
pub(super) fn clone_member(site: &mut Site) -> bool {
    let (original, image) = (site.any(), site.file("member"));
    site.servers[original].kill();
    site.servers[original].machine.disks.save_image(&image);
    if site.flip_coin() {
        site.servers[original].start();
    }
    let clone = site.any_but(original);
    run_from_image(site, clone, &image)
}

/// The first member is reverted to when it was alone, while the others serve.
pub(super) fn revert_to_sole_voter(site: &mut Site) -> Effect {
    let (node, image) = first_member(site);
    site.servers[node].kill();
    site.await_writes(&site.all_but(node))?;
    Ok(run_from_image(site, node, &image))
}

/// The same while the others are off. It cannot know of them, and serves until they are back.
pub(super) fn revert_while_all_are_off(site: &mut Site) -> Effect {
    let (node, image) = first_member(site);
    site.kill_all();
    site.servers[node].machine.disks.load_image(&image);
    let started_at = Instant::now();
    site.servers[node].start();
    site.await_writes(&[node])?;

    let others = site.all_but(node);
    site.start(&others);
    let are_back = site.await_writes(&others);
    let server = &mut site.servers[node];
    becomes_true(STOPS_WITHIN, || {
        !server.is_running() || (server.has_waited() && !server.api().is_ready())
    });
    site.records.excuse(server.machine.address, started_at);
    are_back?;
    watch();
    site.discard_data(node);
    Ok(true)
}

/// A member is reverted to an image with the current members. No server can detect that, but nothing
/// is lost if the others have all writes by then.
pub(super) fn revert_member(site: &mut Site) -> Effect {
    let (node, image) = (site.any(), site.file("member"));
    site.servers[node].kill();
    site.servers[node].machine.disks.save_image(&image);
    site.servers[node].start();
    site.await_writes(&[node])?;
    site.servers[node].kill();
    site.await_writes(&site.all_but(node))?;
    let server = &mut site.servers[node];
    server.machine.disks.load_image(&image);
    server.start();
    // It may neither serve nor wait, since the leader need not resend what it has acknowledged.
    let has_started = becomes_true(WAIT_TIMEOUT, || !server.log().is_empty());
    watch();
    site.discard_data(node);
    Ok(has_started)
}

fn first_member(site: &Site) -> (usize, PathBuf) {
    let node = site.first_member.expect("the cluster was founded");
    (node, site.sole_voter_image())
}

/// Runs a server on a copy of `image` for a while, and then discards that.
fn run_from_image(site: &mut Site, node: usize, image: &Path) -> bool {
    let server = &mut site.servers[node];
    server.kill();
    server.machine.disks.load_image(image);
    let took_effect = server.machine.disks.has_member() && start_and_watch(server);
    site.discard_data(node);
    took_effect
}
