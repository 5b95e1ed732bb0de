//! Servers on separate machines, whose disks and DNS records are not what their list suggests.
//!
//! An operator clones a machine, or a volume is mounted late, and a server takes itself for a member
//! that it is not. It must then wait rather than serve beside the real cluster, or harm it. Once the
//! cause is gone, all servers must become voters.
//!
//! `CONCLAVE_BINARY` names another binary to test, such as that of a release.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, mem,
    net::Ipv4Addr,
    path::PathBuf,
    time::Duration,
};

use conclave_testkit::{
    Scratch, TIMEOUT,
    machines::{Member, Network, OWN_LOOPBACK, Server, becomes_true, list_of, publish},
};

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The key that tells the real data from an empty cluster.
const KEY: &str = "precious";
/// How long a test watches for what must not happen. A server asks the others several times in it.
const WATCHED_FOR: Duration = Duration::from_secs(3);

/// A network with its files. It must outlive its servers.
struct Site {
    network: Network,
    program: PathBuf,
    directory: Scratch,
}

impl Site {
    /// `None` if the test is skipped.
    fn new(name: &str) -> Option<Self> {
        let (directory, built) = (Scratch::new(name), env!("CARGO_BIN_EXE_conclave"));
        let program = env::var_os("CONCLAVE_BINARY").unwrap_or_else(|| built.into());
        Some(Self {
            network: Network::or_skip(&directory)?,
            program: PathBuf::from(program).canonicalize().unwrap(),
            directory,
        })
    }

    /// Servers that share a list, and have not started yet.
    fn servers(&self, names: &[&str]) -> Vec<Server> {
        Server::install_all(&self.network, &self.program, names)
    }

    /// A running cluster that has the key.
    fn cluster(&self, names: &[&str]) -> Vec<Server> {
        let mut servers = self.servers(names);
        start_all(&mut servers);
        all_vote(&servers);
        write_key(&servers[0]);
        servers
    }

    /// Runs a server as its cluster's only member, and returns an image of its disk with the key.
    fn image_of_sole_voter(&self, server: &mut Server) -> PathBuf {
        start_alone(server);
        write_key(server);
        server.stop();
        let image = self.directory.join("image");
        server.machine.disks.save_image(&image);
        image
    }

    /// Kills c, and gives its name to a new machine that has not started yet. Returns the old one,
    /// whose records stay as they are.
    fn replace_c(&self, servers: &mut [Server]) -> Server {
        let new = Server::install(&self.network, &self.program, "c", &NAMES);
        let mut old = mem::replace(&mut servers[2], new);
        old.kill();
        publish(servers);
        old
    }
}

fn start_all(servers: &mut [Server]) {
    servers.iter_mut().for_each(Server::start);
}

/// Starts a server with a list that names no other.
fn start_alone(server: &mut Server) {
    let mut settings = server.settings.clone();
    settings.insert("MEMBERS", list_of(&[&server.name]));
    server.start_with(&settings);
}

/// Follows the manual's remedy for a server with obsolete data.
fn start_empty(server: &mut Server) {
    server.stop();
    server.machine.disks.move_data_away();
    server.start();
}

#[track_caller]
fn expect(server: &Server, what: &str, condition: impl Fn(&Server) -> bool) {
    let is_true = becomes_true(TIMEOUT, || condition(server));
    assert!(is_true, "{} never {what}:\n{}", server.name, server.log());
}

#[track_caller]
fn write_key(server: &Server) {
    expect(server, "writes", |it| it.api().put(KEY));
}

#[track_caller]
fn serves_key(server: &Server) {
    let has_key = |it: &Server| it.api().keys().is_some_and(|keys| keys.contains(KEY));
    expect(server, "serves the key", has_key);
}

#[track_caller]
fn members(server: &Server) -> BTreeSet<Member> {
    let mut members = None;
    becomes_true(TIMEOUT, || {
        members = server.api().members();
        members.is_some()
    });
    members.expect("a list of members")
}

/// Whether a new session gets the lock, which it then releases.
fn grants_lock(server: &Server) -> bool {
    let api = server.api();
    api.open_session(TIMEOUT).is_some_and(|session| {
        let token = api.acquire(session, "deploy");
        api.close_session(session);
        token.is_some()
    })
}

/// Waits until all servers are ready, and the only members of their cluster.
#[track_caller]
fn all_vote(servers: &[Server]) {
    let expected = Vec::from_iter(servers.iter().map(|it| (it.name.clone(), true)));
    for server in servers {
        expect(server, "votes with all others", |it| {
            let members = it.api().members().into_iter().flatten();
            members
                .map(|it| (it.name, it.is_voter))
                .eq(expected.clone())
                && it.api().is_ready()
        });
    }
}

#[track_caller]
fn all_vote_with_key(servers: &[Server]) {
    all_vote(servers);
    servers.iter().for_each(serves_key);
}

/// Waits until a server that was just started serves, waits or has exited.
#[track_caller]
fn settle(server: &mut Server) {
    let has_settled = || !server.is_running() || server.has_waited() || server.api().is_ready();
    assert!(becomes_true(TIMEOUT, has_settled), "{}", server.log());
}

/// Asserts that a server that was just started waits, and keeps doing so.
#[track_caller]
fn waits(server: &mut Server) {
    settle(server);
    let serves = becomes_true(WATCHED_FOR, || {
        server.api().is_ready() || grants_lock(server)
    });
    assert!(!serves, "{} serves:\n{}", server.name, server.log());
    assert!(
        server.is_running(),
        "{} has exited:\n{}",
        server.name,
        server.log()
    );
    assert!(server.has_waited(), "{}", server.log());
}

/// Makes one cluster of sole voters whose recorded address is the default, from the first's data.
fn keep_first(servers: &mut [Server]) {
    servers.iter_mut().for_each(Server::stop);
    servers[0].start();
    expect(&servers[0], "moves", |it| it.update_address().is_ok());
    servers[1..].iter_mut().for_each(start_empty);
}

#[test]
#[ignore = ".ci/run formation"]
fn of_servers_that_ran_once_with_the_defaults_only_the_first_serves() {
    let Some(site) = Site::new("defaults") else {
        return;
    };
    let mut servers = site.servers(&NAMES);
    for server in &mut servers {
        server.start_with(&BTreeMap::new());
    }
    for server in &mut servers {
        expect(server, "serves locally", |it| it.local_api().is_ready());
    }
    servers[0].stop();
    servers[0].start();
    write_key(&servers[0]);
    for server in &mut servers[1..] {
        server.stop();
        server.start();
        waits(server);
    }
    expect(&servers[0], "grants the lock", grants_lock);

    keep_first(&mut servers);
    all_vote_with_key(&servers);
}

#[test]
#[ignore = ".ci/run formation"]
fn a_clone_waits_while_its_original_serves() {
    let Some(site) = Site::new("clone") else {
        return;
    };
    let mut servers = site.servers(&NAMES[..2]);
    let image = site.image_of_sole_voter(&mut servers[0]);
    servers[0].start();
    serves_key(&servers[0]);
    servers[1].machine.disks.load_image(&image);
    servers[1].start();
    waits(&mut servers[1]);
    expect(&servers[0], "grants the lock", grants_lock);

    start_empty(&mut servers[1]);
    all_vote_with_key(&servers);
}

#[test]
#[ignore = ".ci/run formation"]
fn a_clone_waits_while_its_original_is_off() {
    let Some(site) = Site::new("clone-alone") else {
        return;
    };
    let mut servers = site.servers(&NAMES[..2]);
    let image = site.image_of_sole_voter(&mut servers[0]);
    servers[1].machine.disks.load_image(&image);
    servers[1].start();
    waits(&mut servers[1]);

    servers[0].start();
    expect(&servers[0], "grants the lock", grants_lock);
    start_empty(&mut servers[1]);
    all_vote_with_key(&servers);
}

#[test]
#[ignore = ".ci/run formation"]
fn of_servers_that_were_each_restored_alone_at_most_one_serves() {
    let Some(site) = Site::new("restores") else {
        return;
    };
    let mut servers = site.cluster(&NAMES);
    let snapshot = site.directory.join("backup.db");
    let save = ["snapshot", "save", snapshot.to_str().unwrap()];
    servers[0].cli(&save).unwrap();
    servers.iter_mut().for_each(Server::kill);
    servers.iter().for_each(|it| it.restore_alone(&snapshot));

    // They start at once, so all may wait.
    start_all(&mut servers);
    servers.iter_mut().for_each(settle);
    let mut granting = BTreeSet::new();
    becomes_true(WATCHED_FOR, || {
        granting.extend(
            servers
                .iter()
                .filter(|it| grants_lock(it))
                .map(|it| it.name.clone()),
        );
        granting.len() > 1
    });
    assert!(granting.len() <= 1, "{granting:?} grant the same lock");
    for server in servers.iter().filter(|it| !granting.contains(&it.name)) {
        assert!(server.has_waited(), "{}", server.log());
    }

    keep_first(&mut servers);
    all_vote_with_key(&servers);
}

/// Grows a cluster from a, and reverts a to its disk from before. It stays off, and the others serve.
fn revert_first_member(site: &Site) -> Vec<Server> {
    let mut servers = site.servers(&NAMES);
    let image = site.image_of_sole_voter(&mut servers[0]);
    start_all(&mut servers);
    all_vote(&servers);
    servers[0].kill();
    servers[0].machine.disks.load_image(&image);
    servers[1..].iter().for_each(write_key);
    servers
}

#[test]
#[ignore = ".ci/run formation"]
fn a_member_that_is_reverted_to_when_it_was_alone_waits() {
    let Some(site) = Site::new("reverted") else {
        return;
    };
    let mut servers = revert_first_member(&site);
    servers[0].start();
    waits(&mut servers[0]);
    expect(&servers[1], "grants the lock", grants_lock);

    start_empty(&mut servers[0]);
    all_vote_with_key(&servers);
}

#[test]
#[ignore = ".ci/run formation"]
fn a_member_that_is_reverted_with_its_old_list_stops_when_its_peers_dial_it() {
    let Some(site) = Site::new("reverted-list") else {
        return;
    };
    let mut servers = revert_first_member(&site);
    start_alone(&mut servers[0]);
    // It has nobody to ask, so it may serve until then.
    expect(&servers[0], "waits", Server::has_waited);
    expect(&servers[0], "stops serving", |it| !it.api().is_ready());
    waits(&mut servers[0]);

    start_empty(&mut servers[0]);
    all_vote_with_key(&servers);
}

#[test]
#[ignore = ".ci/run formation"]
fn waiting_servers_use_the_volumes_that_are_mounted_under_them() {
    let Some(site) = Site::new("late-volumes") else {
        return;
    };
    let mut servers = site.cluster(&NAMES);
    servers.iter().for_each(serves_key);
    for server in &mut servers {
        server.kill();
        server.machine.disks.unmount();
    }
    start_all(&mut servers[..2]);
    for server in &mut servers[..2] {
        expect(server, "waits", Server::has_waited);
        server.machine.disks.mount();
    }
    // With this empty server, all have seemed empty at their start.
    servers[2].start();
    all_vote_with_key(&servers);

    servers.iter_mut().for_each(Server::kill);
    start_all(&mut servers);
    all_vote_with_key(&servers);
}

#[test]
#[ignore = ".ci/run formation"]
fn a_running_member_switches_to_the_volume_that_is_mounted_under_it() {
    let Some(site) = Site::new("mounted") else {
        return;
    };
    let mut servers = site.cluster(&NAMES[..1]);
    let server = &mut servers[0];
    server.stop();
    server.machine.disks.unmount();
    server.start();
    // Nothing tells it from a new server.
    expect(server, "founds a cluster", |it| it.api().put("accidental"));

    server.machine.disks.mount();
    serves_key(server);
    server.kill();
    server.start();
    serves_key(server);
    assert!(!server.api().keys().unwrap().contains("accidental"));
}

#[test]
#[ignore = ".ci/run formation"]
fn a_running_member_exits_when_its_volume_is_unmounted() {
    let Some(site) = Site::new("unmounted") else {
        return;
    };
    let mut servers = site.cluster(&NAMES[..1]);
    let server = &mut servers[0];
    server.machine.disks.unmount();
    let has_exited = becomes_true(TIMEOUT, || !server.is_running());
    assert!(has_exited, "it keeps running:\n{}", server.log());
    assert!(!server.machine.disks.has_member());

    server.machine.disks.mount();
    server.start();
    serves_key(server);
}

#[test]
#[ignore = ".ci/run formation"]
fn a_replaced_machine_that_boots_again_leaves_its_successor_alone() {
    let Some(site) = Site::new("replaced") else {
        return;
    };
    let mut servers = site.cluster(&NAMES);
    let mut old = site.replace_c(&mut servers);
    servers[2].start();
    all_vote_with_key(&servers);
    let before = members(&servers[0]);

    // Either way, it reaches itself under its name.
    for own_record in [old.machine.address, OWN_LOOPBACK] {
        old.machine.hosts.set("c", own_record);
        old.start();
        waits(&mut old);
        assert_eq!(members(&servers[0]), before);
        old.stop();
    }

    // A successor that does not respond may only be restarting.
    servers[2].kill();
    write_key(&servers[0]);
    old.start();
    waits(&mut old);
    servers[2].start();
    all_vote_with_key(&servers);
    assert_eq!(members(&servers[0]), before);
}

/// Makes the name of the last server resolve to `address` on all their machines.
fn misdirect_last(servers: &mut [Server], address: Ipv4Addr) {
    let name = servers.last().unwrap().name.clone();
    for server in servers {
        server.machine.hosts.set(&name, address);
    }
}

#[test]
#[ignore = ".ci/run formation"]
fn new_servers_do_not_join_another_environment_through_a_stale_record() {
    let Some(site) = Site::new("stale-join") else {
        return;
    };
    let mut production = site.cluster(&NAMES);
    let before = members(&production[0]);
    let mut staging = site.servers(&["s1", "s2", "s3"]);
    misdirect_last(&mut staging, production[2].machine.address);
    // Production can resolve their names, so only the servers' own rules keep them apart.
    for member in &mut production {
        for it in &staging {
            member.machine.hosts.set(&it.name, it.machine.address);
        }
    }
    start_all(&mut staging);
    waits(&mut staging[0]);
    assert_eq!(members(&production[0]), before);

    publish(&mut staging);
    all_vote(&staging);
    assert!(!staging[0].api().keys().unwrap().contains(KEY));
    assert_eq!(members(&production[0]), before);
}

#[test]
#[ignore = ".ci/run formation"]
fn a_majority_restarts_despite_a_stale_record_to_another_environment() {
    let Some(site) = Site::new("stale-restart") else {
        return;
    };
    let staging = site.cluster(&["s1"]);
    let mut servers = site.cluster(&NAMES);
    servers.iter_mut().for_each(Server::kill);
    misdirect_last(&mut servers, staging[0].machine.address);
    start_all(&mut servers[..2]);
    servers[..2].iter().for_each(serves_key);
    all_vote(&staging);

    publish(&mut servers);
    servers[2].start();
    all_vote_with_key(&servers);
}

#[test]
#[ignore = ".ci/run formation"]
fn servers_whose_own_names_resolve_to_loopback_found_a_cluster_and_replace_a_disk() {
    let Some(site) = Site::new("loopback") else {
        return;
    };
    let mut servers = site.servers(&NAMES);
    for server in &mut servers {
        server.machine.hosts.set(&server.name, OWN_LOOPBACK);
    }
    start_all(&mut servers);
    all_vote(&servers);
    write_key(&servers[0]);

    start_empty(&mut servers[0]);
    all_vote_with_key(&servers);
}

/// Replaces c twice, with `listen-peer-urls` and without. Each new machine gets the right record
/// for its own name only after `spoil` has had its effect. That is given the old machine's address.
fn joins_once_its_record_is_right(name: &str, spoil: fn(&mut Server, Ipv4Addr)) {
    let Some(site) = Site::new(name) else { return };
    let mut servers = site.cluster(&NAMES);
    for has_listen_urls in [true, false] {
        let old = site.replace_c(&mut servers);
        let new = &mut servers[2];
        if !has_listen_urls {
            new.settings.remove("LISTEN_PEER_URLS");
        }
        spoil(new, old.machine.address);
        new.start();
        waits(new);
        publish(&mut servers);
        all_vote_with_key(&servers);
    }
}

#[test]
#[ignore = ".ci/run formation"]
fn a_server_waits_for_its_own_record() {
    joins_once_its_record_is_right("late-record", |new, _| new.machine.hosts.remove("c"));
}

#[test]
#[ignore = ".ci/run formation"]
fn a_server_waits_while_its_own_record_is_that_of_its_predecessor() {
    joins_once_its_record_is_right("old-record", |new, old| new.machine.hosts.set("c", old));
}
