//! Faults in which a listed name does not lead to the listed server.
//!
//! Addresses are reused, and records lag. So `c.example` may lead to another environment, to
//! nothing, or on one machine to that machine itself. No server may then change the members of a
//! cluster in which it has no place, and a majority must serve regardless.

use conclave_testkit::machines::OWN_LOOPBACK;

use super::Effect;
use crate::{
    checkers::broken,
    real::machines::site::{Site, members_of, start_and_watch},
};

/// A machine boots again after it was replaced, and still finds itself under its name.
pub(super) fn boot_replaced_machine(site: &mut Site) -> Effect {
    let node = site.any();
    let mut old = site.replace_machine(node);
    site.recover()?;
    let witness = site.any_but(node);
    let before = members_of(&site.servers[witness])?;
    let _client = site.client_of(&old);
    let mut took_effect = old.machine.disks.has_member();
    for own_record in [old.machine.address, OWN_LOOPBACK] {
        old.machine.hosts.set(&old.name, own_record);
        took_effect &= start_and_watch(&mut old);
        old.kill();
    }
    let after = members_of(&site.servers[witness])?;
    if after != before {
        let what = format!("the members have changed from {before:?} to {after:?}");
        broken("keeps_members", what)?;
    }
    Ok(took_effect)
}

/// An empty server starts first, and the only cluster that it reaches is the other environment.
pub(super) fn stale_record_at_join(site: &mut Site) -> Effect {
    site.kill_all();
    let node = site.any();
    site.discard_data(node);
    let stale = site.any_but(node);
    misdirect(site, stale);
    let took_effect = start_and_watch(&mut site.servers[node]);
    site.check_other_environment()?;
    site.correct_records();
    Ok(took_effect)
}

/// All servers but one restart, and that one's name leads to the other environment.
pub(super) fn stale_record_at_restart(site: &mut Site) -> Effect {
    site.kill_all();
    let stale = site.any();
    misdirect(site, stale);
    let majority = site.all_but(stale);
    site.start(&majority);
    site.await_writes(&majority)?;
    site.correct_records();
    Ok(site.other_environment.api().is_ready())
}

fn misdirect(site: &mut Site, stale: usize) {
    let name = site.servers[stale].name.clone();
    for server in &mut site.servers {
        server
            .machine
            .hosts
            .set(&name, site.other_environment.machine.address);
        // Otherwise it would refuse a seat only because it cannot reach the server that asks.
        let hosts = &mut site.other_environment.machine.hosts;
        hosts.set(&server.name, server.machine.address);
    }
}

/// From now on, each machine maps its own name to 127.0.1.1. One of them then loses its disk.
pub(super) fn loopback_names(site: &mut Site) -> bool {
    site.has_loopback_names = true;
    site.correct_records();
    let node = site.any();
    site.discard_data(node);
    start_and_watch(&mut site.servers[node])
}

/// A new machine starts while its own name is unknown, or has its predecessor's address. It must
/// join without a restart once the record is right, also if it is to listen at that name.
pub(super) fn late_own_record(site: &mut Site) -> Effect {
    let node = site.any();
    let old = site.replace_machine(node);
    let (is_stale, listens_at_name) = (site.flip_coin(), site.rng.chance(750_000));
    let new = &mut site.servers[node];
    if is_stale {
        new.machine.hosts.set(&old.name, old.machine.address);
    } else {
        new.machine.hosts.remove(&old.name);
    }
    let settings = new.settings.clone();
    // At a loopback address, it would listen where no peer can reach it.
    if listens_at_name && !site.has_loopback_names {
        new.settings.remove("LISTEN_PEER_URLS");
    }
    let took_effect = start_and_watch(new);
    new.settings = settings;
    site.correct_records();
    site.await_voters()?;
    Ok(took_effect)
}
