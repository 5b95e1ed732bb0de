//! Runs the servers as processes of the built binary, each behind its proxies.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use conclave_client::{Client, Error, StatusResponse};
use conclave_testkit::{
    Child, ServerFlags, TIMEOUT, clean_command, free_ports, io_threads, shim::Shim,
};
use rustix::{io::Errno, process::Signal};
use tokio::time::timeout;

use super::{
    endpoints::{self, Endpoints},
    proxy::Network,
};
use crate::{
    checkers::{STAYS_UP, Verdict, broken},
    rng::Rng,
};

/// The server processes, which are killed on drop.
#[derive(Debug)]
pub(crate) struct Cluster {
    binary: PathBuf,
    directory: PathBuf,
    servers: Vec<Server>,
    network: Arc<Network>,
    /// The certificate directory, if TLS is enabled.
    certificates: Option<PathBuf>,
    /// The entries between two checkpoints. Each moves the bodies of waiting jobs to packs.
    pub(crate) checkpoint_every: u64,
}

#[derive(Debug)]
struct Server {
    process: Option<Child>,
    ports: Ports,
    shim: Option<Shim>,
    slot: Slot,
}

/// How a server became a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slot {
    Founded,
    Joined,
    /// It has no data, and is not started.
    None,
}

/// A server's ports, and those of its proxies.
#[derive(Clone, Copy, Debug)]
struct Ports {
    clients: u16,
    peers: u16,
    proxied_clients: u16,
    proxied_peers: u16,
}

impl Cluster {
    /// Prepares the servers without starting them. `library` is preloaded into each. With
    /// `certificates`, all connections use TLS.
    pub(crate) async fn new(
        binary: PathBuf,
        directory: &Path,
        nodes: usize,
        library: Option<&Path>,
        certificates: Option<PathBuf>,
    ) -> io::Result<Self> {
        let network = Network::new(nodes);
        let mut servers = Vec::new();
        for node in 0..nodes {
            let [clients, peers] = free_ports(2)[..] else {
                unreachable!("two ports were requested")
            };
            let ports = Ports {
                clients,
                peers,
                proxied_clients: network.start_client_proxy(node, clients).await?,
                proxied_peers: network.start_peer_proxy(node, peers).await?,
            };
            let control = directory.join(format!("{}.shim", name(node)));
            let shim = library.map(|library| Shim::new(library, control));
            servers.push(Server {
                process: None,
                slot: Slot::Founded,
                ports,
                shim: shim.transpose()?,
            });
        }
        Ok(Self {
            binary,
            directory: directory.to_owned(),
            servers,
            network,
            certificates,
            checkpoint_every: 300,
        })
    }

    /// The number of servers, including non-members.
    pub(crate) fn size(&self) -> usize {
        self.servers.len()
    }

    /// The servers that are members.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.size())
            .filter(|node| self.servers[*node].slot != Slot::None)
            .collect()
    }

    pub(crate) fn any_member(&self, rng: &mut Rng) -> usize {
        let members = self.members();
        members[rng.index(members.len())]
    }

    /// The URL at which peers reach this server.
    pub(crate) fn peer_url(&self, node: usize) -> String {
        url(
            self.servers[node].ports.proxied_peers,
            self.certificates.is_some(),
        )
    }

    /// The URL at which this server listens for clients.
    pub(crate) fn client_url(&self, node: usize) -> String {
        url(
            self.servers[node].ports.clients,
            self.certificates.is_some(),
        )
    }

    /// Formats `nodes` as the value of `--initial-cluster`.
    pub(crate) fn listed(&self, nodes: impl IntoIterator<Item = usize>) -> String {
        let entry = |node| format!("{}={}", name(node), self.peer_url(node));
        Vec::from_iter(nodes.into_iter().map(entry)).join(",")
    }

    /// Runs the binary in the run's directory, with the space-separated arguments in `line`.
    pub(crate) async fn run(&self, line: &str) -> io::Result<()> {
        let mut command = tokio::process::Command::new(&self.binary);
        command
            .args(line.split(' '))
            .current_dir(&self.directory)
            .env_clear()
            .kill_on_drop(true);
        let output = timeout(TIMEOUT, command.output()).await??;
        if output.status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!("{line}: {output:?}")))
        }
    }

    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        self.directory.join(format!("{}.conclave", name(node)))
    }

    fn log_file(&self, node: usize) -> PathBuf {
        self.directory.join(format!("{}.log", name(node)))
    }

    /// A server's log across all restarts.
    pub(crate) fn log(&self, node: usize) -> io::Result<String> {
        fs::read_to_string(self.log_file(node))
    }

    /// Deletes the data of a stopped server, if any: one that refused to bootstrap has none.
    pub(crate) fn delete_data(&self, node: usize) -> io::Result<()> {
        match fs::remove_dir_all(self.data_dir(node)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Deletes the data of a stopped server. It stays down until it joins.
    pub(crate) fn wipe(&mut self, node: usize) -> io::Result<()> {
        self.servers[node].slot = Slot::None;
        self.delete_data(node)
    }

    /// Starts a non-member with `--join`.
    pub(crate) fn join(&mut self, node: usize) -> io::Result<()> {
        self.servers[node].slot = Slot::Joined;
        self.start(node)
    }

    /// The links between servers, and from clients to them.
    pub(crate) fn network(&self) -> &Arc<Network> {
        &self.network
    }

    /// The proxied endpoints for clients.
    pub(crate) fn endpoints(&self) -> Endpoints {
        self.endpoints_at(|ports| ports.proxied_clients)
    }

    fn endpoints_at(&self, port: impl Fn(&Ports) -> u16) -> Endpoints {
        let ports = self.servers.iter().map(|server| port(&server.ports));
        let addresses = ports.map(|port| format!("127.0.0.1:{port}")).collect();
        Endpoints::new(addresses, self.certificates.as_deref())
    }

    /// Returns an observer, which bypasses the proxies.
    pub(crate) fn observer(&self) -> Observer {
        Observer(self.endpoints_at(|ports| ports.clients))
    }

    /// The preloaded library of a server, if there is a C compiler.
    pub(crate) fn shim(&mut self, node: usize) -> Option<&mut Shim> {
        self.servers[node].shim.as_mut()
    }

    /// Starts a member, unless it is running.
    pub(crate) fn start(&mut self, node: usize) -> io::Result<()> {
        self.start_with(node, &[])
    }

    /// Like `start`, with `flags` in place of those that name the other members.
    pub(crate) fn start_with(&mut self, node: usize, flags: &[&str]) -> io::Result<()> {
        if self.servers[node].process.is_some() || self.servers[node].slot == Slot::None {
            return Ok(());
        }
        let process = Child::spawn_with_log(&mut self.command(node, flags), &self.log_file(node))?;
        self.network.set_process(node, Some(process.id()));
        self.servers[node].process = Some(process);
        Ok(())
    }

    fn command(&self, node: usize, flags: &[&str]) -> Command {
        let Server {
            ports, shim, slot, ..
        } = &self.servers[node];
        let mut command = clean_command(&self.binary);
        if let Some(shim) = shim {
            shim.preload(&mut command);
        }
        let url = |port| url(port, self.certificates.is_some());
        let server_flags = ServerFlags {
            name: name(node),
            data_dir: self.data_dir(node),
            listen_client_urls: url(ports.clients),
            listen_peer_urls: url(ports.peers),
            advertise_client_urls: Some(url(ports.proxied_clients)),
            initial_advertise_peer_urls: Some(url(ports.proxied_peers)),
            initial_cluster: None,
        };
        server_flags.add_to(command.arg("serve"));
        command
            .env("CONCLAVE_IO_THREADS", io_threads(node))
            .args(["--snapshot-count", &self.checkpoint_every.to_string()])
            // So that a member that was down sometimes needs a checkpoint.
            .args(["--log-retention-bytes", "1000000"]);
        match slot {
            _ if !flags.is_empty() => command.args(flags),
            Slot::Founded => command.args(["--initial-cluster", &self.listed(0..self.size())]),
            _ => command.args(self.observer().0.join_flags()),
        };
        if let Some(files) = &self.certificates {
            command.args(endpoints::server_flags(files));
        }
        command
    }

    /// Kills a server with SIGKILL. Returns whether it was running.
    pub(crate) fn kill(&mut self, node: usize) -> bool {
        self.network.set_process(node, None);
        self.servers[node].process.take().is_some()
    }

    /// Stops a server with SIGTERM and waits for it. Returns whether it exited with 0.
    pub(crate) async fn stop(&mut self, node: usize) -> io::Result<bool> {
        self.signal(node, Signal::TERM)?;
        let code = self.ended(node, TIMEOUT).await;
        Ok(code == Some(0))
    }

    /// Signals a running server. Unexpected exits are left for [`Cluster::all_run`] to detect.
    pub(crate) fn signal(&self, node: usize, signal: Signal) -> io::Result<()> {
        let Some(process) = &self.servers[node].process else {
            return Ok(());
        };
        match process.signal(signal) {
            Err(Errno::SRCH) => Ok(()),
            sent => Ok(sent?),
        }
    }

    /// Waits for a server to exit. Returns its exit code, 128+n after signal n, or `None` on
    /// timeout.
    pub(crate) async fn ended(&mut self, node: usize, time_limit: Duration) -> Option<i32> {
        let process = self.servers[node].process.as_mut()?;
        let code = process.exit_code_within(time_limit).await?;
        self.kill(node);
        Some(code)
    }

    /// Checks that no server has exited unexpectedly.
    pub(crate) fn all_run(&mut self) -> Verdict {
        for (node, server) in self.servers.iter_mut().enumerate() {
            if let Some(code) = server.process.as_mut().and_then(Child::exit_code) {
                return broken(
                    STAYS_UP,
                    format!("{} exited unexpectedly with code {code}", name(node)),
                );
            }
        }
        Ok(())
    }

    /// Deletes the servers' data, but not their logs.
    pub(crate) fn delete_all_data(&self) -> io::Result<()> {
        for node in self.members() {
            self.delete_data(node)?;
        }
        Ok(())
    }
}

/// Queries the status of servers, bypassing the proxies.
#[derive(Clone, Debug)]
pub(crate) struct Observer(Endpoints);

impl Observer {
    /// A client with permission to change the membership.
    pub(crate) fn operator(&self) -> Result<Client, Error> {
        self.0.operator()
    }

    /// The server that reports itself as leader, if any.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let mut leader: Option<(u64, usize)> = None;
        for node in 0..self.0.count() {
            let header = self.status(node).await.and_then(|status| status.header);
            // If two servers claim leadership, the one with the newer term is right.
            if let Some(header) = header
                && header.leader_id == header.member_id
                && leader.is_none_or(|(term, _)| term < header.term)
            {
                leader = Some((header.term, node));
            }
        }
        leader.map(|(_, node)| node)
    }

    /// A server's status, if it responds.
    pub(crate) async fn status(&self, node: usize) -> Option<StatusResponse> {
        let client = self.0.client_of(node).ok()?;
        client.status().await.pop()?.status.ok()
    }
}

pub(crate) fn name(node: usize) -> String {
    format!("n{node}")
}

fn url(port: u16, has_tls: bool) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    format!("{scheme}://127.0.0.1:{port}")
}
