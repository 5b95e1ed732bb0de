//! The machines of one episode, and the operator's routine steps on them.
//!
//! A site has the cluster under test, and another environment on the same network: a cluster of one,
//! to which stale records can point. Between two faults, all servers of the cluster are voters.

use std::{
    collections::BTreeSet,
    io, mem,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use conclave_testkit::machines::{
    Member, Network, OWN_LOOPBACK, Server, becomes_true, list_of, publish,
};

use super::{clients::Client, records::Records};
use crate::{
    checkers::{Verdict, Violation},
    real::WAIT_TIMEOUT,
    rng::Rng,
};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// How long clients get to use a server that should not serve.
const WATCHED_FOR: Duration = Duration::from_millis(1_500);
const KILL_WHILE_RECOVERING_PPM: u64 = 250_000;

/// The fields are dropped in this order, and each needs the later ones.
#[derive(Debug)]
pub(super) struct Site {
    /// One for each server.
    clients: Vec<Client>,
    pub(super) servers: Vec<Server>,
    pub(super) other_environment: Server,
    network: Network,
    pub(super) records: Arc<Records>,
    pub(super) rng: Rng,
    /// The server from which the cluster has grown, once it has.
    pub(super) first_member: Option<usize>,
    /// Whether each machine maps its own name to a loopback address.
    pub(super) has_loopback_names: bool,
    binary: PathBuf,
    directory: PathBuf,
}

impl Site {
    /// Starts only the other environment and the clients.
    pub(super) fn new(binary: &Path, directory: &Path, nodes: usize, rng: Rng) -> io::Result<Self> {
        let network = Network::new(directory)?;
        let servers = Server::install_all(&network, binary, &NAMES[..nodes]);
        let mut other_environment = Server::install_all(&network, binary, &["other"]).remove(0);
        other_environment.start();
        let records = Arc::default();
        Ok(Self {
            clients: Vec::from_iter(servers.iter().map(|it| Client::start(it, &records))),
            servers,
            other_environment,
            network,
            records,
            rng,
            first_member: None,
            has_loopback_names: false,
            binary: binary.to_owned(),
            directory: directory.to_owned(),
        })
    }

    /// The path of an image or a snapshot.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The image of the first member's disk from when it was the only one.
    pub(super) fn sole_voter_image(&self) -> PathBuf {
        self.file("sole-voter")
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (0..self.servers.len()).collect()
    }

    pub(super) fn all_but(&self, node: usize) -> Vec<usize> {
        (0..self.servers.len()).filter(|it| *it != node).collect()
    }

    pub(super) fn any(&mut self) -> usize {
        self.rng.index(self.servers.len())
    }

    pub(super) fn any_but(&mut self, node: usize) -> usize {
        let others = self.all_but(node);
        others[self.rng.index(others.len())]
    }

    pub(super) fn flip_coin(&mut self) -> bool {
        self.rng.chance(500_000)
    }

    pub(super) fn start(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|it| self.servers[*it].start());
    }

    /// Kills all servers, and waits until all that they have acknowledged is recorded.
    pub(super) fn kill_all(&mut self) {
        self.servers.iter_mut().for_each(Server::kill);
        self.clients = Vec::from_iter(self.servers.iter().map(|it| self.client_of(it)));
    }

    pub(super) fn client_of(&self, server: &Server) -> Client {
        Client::start(server, &self.records)
    }

    /// The manual's remedy for obsolete data. The server stays off.
    pub(super) fn discard_data(&mut self, node: usize) {
        self.servers[node].stop();
        self.servers[node].machine.disks.move_data_away();
    }

    /// Kills a server, and gives its name to a new machine that has not started yet. Returns the old
    /// one, whose records stay as they are.
    pub(super) fn replace_machine(&mut self, node: usize) -> Server {
        let names = &NAMES[..self.servers.len()];
        let new = Server::install(&self.network, &self.binary, names[node], names);
        self.servers[node].kill();
        self.clients[node] = self.client_of(&new);
        let old = mem::replace(&mut self.servers[node], new);
        self.correct_records();
        old
    }

    pub(super) fn correct_records(&mut self) {
        publish(&mut self.servers);
        if self.has_loopback_names {
            for server in &mut self.servers {
                server.machine.hosts.set(&server.name, OWN_LOOPBACK);
            }
        }
    }

    /// Founds a cluster of one, and grows it.
    pub(super) fn found(&mut self) -> Verdict {
        let node = self.any();
        let mut settings = self.servers[node].settings.clone();
        settings.insert("MEMBERS", list_of(&[NAMES[node]]));
        self.servers[node].start_with(&settings);
        self.await_writes(&[node])?;
        self.make_first_member(node);
        self.recover()
    }

    /// Stops the only member, from which the cluster is about to grow, and saves its image.
    pub(super) fn make_first_member(&mut self, node: usize) {
        self.servers[node].stop();
        let image = self.sole_voter_image();
        self.servers[node].machine.disks.save_image(&image);
        self.first_member = Some(node);
    }

    /// Waits until each of these servers has acknowledged another write.
    pub(super) fn await_writes(&self, nodes: &[usize]) -> Verdict {
        let since = Instant::now();
        let has_written = |it: &Server| {
            let writers = self.records.writers_since(since);
            writers.contains(&it.machine.address).then_some(())
        };
        let mut servers = nodes.iter().map(|it| &self.servers[*it]);
        servers.try_for_each(|it| expect(it, "acknowledge a write", has_written))
    }

    /// Starts all servers that are off, perhaps kills one once more, and checks the outcome.
    pub(super) fn recover(&mut self) -> Verdict {
        self.start(&self.all());
        if self.rng.chance(KILL_WHILE_RECOVERING_PPM) {
            thread::sleep(Duration::from_millis(self.rng.below(1_500)));
            let node = self.any();
            self.servers[node].kill();
            self.servers[node].start();
        }
        self.check_other_environment()?;
        self.await_voters()?;
        self.check_writes(&self.all())
    }

    pub(super) fn await_voters(&self) -> Verdict {
        let expected = || self.servers.iter().map(|it| (it.name.clone(), true));
        let votes = |server: &Server| {
            let members = server.api().members()?.into_iter();
            let is_whole = members.map(|it| (it.name, it.is_voter)).eq(expected());
            (is_whole && server.api().is_ready()).then_some(())
        };
        let mut servers = self.servers.iter();
        servers.try_for_each(|it| expect(it, "vote with all others", votes))
    }

    /// Checks that these servers serve all acknowledged writes.
    pub(super) fn check_writes(&self, nodes: &[usize]) -> Verdict {
        nodes.iter().try_for_each(|node| {
            let server = &self.servers[*node];
            let read = |it: &Server| Some((Instant::now(), it.api().keys()?));
            let (read_at, keys) = expect(server, "serve a read", read)?;
            self.records.none_lost(&server.name, &keys, read_at)
        })
    }

    pub(super) fn check_other_environment(&self) -> Verdict {
        match members_of(&self.other_environment)? {
            members if members.len() == 1 => Ok(()),
            members => Err(Violation {
                checker: "separate_environments",
                what: format!("the other environment has the members {members:?}"),
            }),
        }
    }
}

pub(super) fn members_of(server: &Server) -> Result<BTreeSet<Member>, Violation> {
    expect(server, "list the members", |it| it.api().members())
}

/// Polls `attempt` until it returns a value. A timeout is a violation.
pub(super) fn expect<T>(
    server: &Server,
    what: &str,
    attempt: impl Fn(&Server) -> Option<T>,
) -> Result<T, Violation> {
    let mut value = None;
    becomes_true(WAIT_TIMEOUT, || {
        value = attempt(server);
        value.is_some()
    });
    value.ok_or_else(|| Violation {
        checker: "liveness",
        what: format!(
            "{} at {} does not {what}",
            server.name, server.machine.address
        ),
    })
}

/// Waits until a server that was just started serves, waits or has exited. Returns whether it did.
pub(super) fn settles(server: &mut Server) -> bool {
    becomes_true(WAIT_TIMEOUT, || {
        !server.is_running() || server.has_waited() || server.api().is_ready()
    })
}

/// Gives the clients time to be served by a server that should not.
pub(super) fn watch() {
    thread::sleep(WATCHED_FOR);
}

/// Starts a server in a wrong situation, and lets it react. Returns whether it has.
pub(super) fn start_and_watch(server: &mut Server) -> bool {
    server.start();
    let has_settled = settles(server);
    watch();
    has_settled
}
