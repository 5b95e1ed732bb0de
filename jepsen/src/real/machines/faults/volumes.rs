//! Faults that change what is at the path of a running server's data directory.
//!
//! After a power cut, a service may start before its volume is mounted. It finds an empty directory,
//! and a moment later the real data is at the same path. The server must neither overwrite that
//! data, nor keep telling the others that it has none.

use conclave_testkit::machines::{Server, becomes_true};

use super::Effect;
use crate::{
    checkers::broken,
    real::{
        WAIT_TIMEOUT,
        machines::site::{Site, expect, members_of, settles, start_and_watch},
    },
};

/// All machines boot without their volumes. Those of all but the last appear while their servers
/// wait for it. They are a majority, and must serve the data without a restart.
pub(super) fn mount_under_waiting(site: &mut Site) -> Effect {
    site.kill_all();
    for server in &mut site.servers {
        server.machine.disks.unmount();
    }
    let last = site.any();
    let early = site.all_but(last);
    site.start(&early);
    let mut took_effect = true;
    for node in &early {
        took_effect &= settles(&mut site.servers[*node]) && site.servers[*node].has_waited();
    }
    for node in &early {
        site.servers[*node].machine.disks.mount();
    }
    start_and_watch(&mut site.servers[last]);
    site.check_writes(&early)?;
    site.discard_data(last);
    site.servers[last].machine.disks.mount();
    Ok(took_effect)
}

/// A machine boots without its volume, and replaces its former member. Then that one's data appears.
pub(super) fn mount_under_member(site: &mut Site) -> Effect {
    let node = site.any();
    site.servers[node].kill();
    site.servers[node].machine.disks.unmount();
    site.servers[node].start();
    site.await_voters()?;
    let witness = site.any_but(node);
    let before = members_of(&site.servers[witness])?;
    let disks = &mut site.servers[node].machine.disks;
    let had_member = disks.has_member();
    disks.mount();
    let took_effect = had_member && disks.has_member();
    // That data is a removed member's, so a server that starts from it replaces itself once more.
    let has_changed = |it: &Server| it.api().members().filter(|it| *it != before);
    expect(
        &site.servers[witness],
        "see the server replace itself",
        has_changed,
    )?;
    site.await_voters()?;
    Ok(took_effect)
}

/// A member loses its volume for a while, and then restarts with it.
pub(super) fn unmount_under_member(site: &mut Site) -> Effect {
    let node = site.any();
    site.await_writes(&[node])?;
    let server = &mut site.servers[node];
    server.machine.disks.unmount();
    let took_effect = !server.machine.disks.has_member();
    if !becomes_true(WAIT_TIMEOUT, || !server.is_running()) {
        broken(
            "keeps_data",
            format!("{} runs without its volume", server.name),
        )?;
    }
    server.stop();
    server.machine.disks.mount();
    Ok(took_effect)
}
