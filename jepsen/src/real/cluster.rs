//! Runs the servers as processes of the built binary, each behind its proxies.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, TcpListener},
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use conclave_client::{Client, Error, StatusResponse};
use rustix::{
    io::Errno,
    process::{Pid, Signal, kill_process},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    endpoints::{self, Endpoints},
    proxy::Network,
    shim::Shim,
};
use crate::{
    checkers::{STAYS_UP, Verdict, broken},
    rng::Rng,
};

/// Polling interval for process exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for stopping a server, and for running a command.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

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
    child: Option<Child>,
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
            let (clients, peers) = (free_port()?, free_port()?);
            let ports = Ports {
                clients,
                peers,
                proxied_clients: network.start_client_proxy(node, clients).await?,
                proxied_peers: network.start_peer_proxy(node, peers).await?,
            };
            let control = directory.join(format!("{}.shim", name(node)));
            let shim = library.map(|library| Shim::new(library, control));
            servers.push(Server {
                child: None,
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
        let output = timeout(WAIT_TIMEOUT, command.output()).await??;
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
        if self.servers[node].child.is_some() || self.servers[node].slot == Slot::None {
            return Ok(());
        }
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_file(node))?;
        let mut command = self.command(node, flags);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = command.spawn()?;
        self.network.set_process(node, Some(child.id()));
        self.servers[node].child = Some(child);
        Ok(())
    }

    fn command(&self, node: usize, flags: &[&str]) -> Command {
        let Server {
            ports, shim, slot, ..
        } = &self.servers[node];
        let mut command = Command::new(&self.binary);
        for (variable, _) in std::env::vars_os() {
            let variable = variable.to_string_lossy();
            if variable.starts_with("CONCLAVE_") || variable.starts_with("ETCD_") {
                command.env_remove(&*variable);
            }
        }
        if let Some(shim) = shim {
            shim.preload(&mut command);
        }
        let url = |port| url(port, self.certificates.is_some());
        command
            .env("CONCLAVE_IO_THREADS", conclave_testkit::io_threads(node))
            .arg("serve")
            .args(["--name", &name(node)])
            .arg("--data-dir")
            .arg(self.data_dir(node))
            .args(["--listen-client-urls", &url(ports.clients)])
            .args(["--advertise-client-urls", &url(ports.proxied_clients)])
            .args(["--listen-peer-urls", &url(ports.peers)])
            .args(["--initial-advertise-peer-urls", &url(ports.proxied_peers)])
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
    pub(crate) fn kill(&mut self, node: usize) -> io::Result<bool> {
        let Some(mut child) = self.servers[node].child.take() else {
            return Ok(false);
        };
        self.network.set_process(node, None);
        child.kill()?;
        child.wait()?;
        Ok(true)
    }

    /// Stops a server with SIGTERM and waits for it. Returns whether it exited with 0.
    pub(crate) async fn stop(&mut self, node: usize) -> io::Result<bool> {
        self.signal(node, Signal::TERM)?;
        let code = self.ended(node, WAIT_TIMEOUT).await?;
        Ok(code == Some(0))
    }

    /// Signals a running server. Unexpected exits are left for [`Cluster::all_run`] to detect.
    pub(crate) fn signal(&self, node: usize, signal: Signal) -> io::Result<()> {
        let Some(child) = &self.servers[node].child else {
            return Ok(());
        };
        match kill_process(pid(child)?, signal) {
            Err(Errno::SRCH) => Ok(()),
            sent => Ok(sent?),
        }
    }

    /// Waits for a server to exit. Returns its exit code, 128+n after signal n, or `None` on
    /// timeout.
    pub(crate) async fn ended(
        &mut self,
        node: usize,
        time_limit: Duration,
    ) -> io::Result<Option<i32>> {
        let until = Instant::now() + time_limit;
        loop {
            if let Some(code) = self.exit_code(node)? {
                self.servers[node].child = None;
                self.network.set_process(node, None);
                return Ok(Some(code));
            }
            if Instant::now() >= until {
                return Ok(None);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn exit_code(&mut self, node: usize) -> io::Result<Option<i32>> {
        let Some(child) = &mut self.servers[node].child else {
            return Ok(None);
        };
        let status = child.try_wait()?;
        Ok(status.map(|status| {
            let signal = status.signal().unwrap_or_default();
            status.code().unwrap_or(128 + signal)
        }))
    }

    /// Checks that no server has exited unexpectedly.
    pub(crate) fn all_run(&mut self) -> io::Result<Verdict> {
        for node in 0..self.size() {
            if let Some(code) = self.exit_code(node)? {
                return Ok(broken(
                    STAYS_UP,
                    format!("{} exited unexpectedly with code {code}", name(node)),
                ));
            }
        }
        Ok(Ok(()))
    }

    /// Deletes the servers' data, but not their logs.
    pub(crate) fn delete_all_data(&self) -> io::Result<()> {
        for node in self.members() {
            self.delete_data(node)?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in 0..self.size() {
            // It may have exited already.
            self.kill(node).ok();
        }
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

fn pid(child: &Child) -> io::Result<Pid> {
    let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    id.ok_or_else(|| io::Error::other("invalid process ID"))
}

/// Returns an unused port below the ephemeral range, so that no connection takes it while its
/// server is down.
fn free_port() -> io::Result<u16> {
    use std::sync::atomic::{AtomicU16, Ordering};
    const FIRST: u16 = 10_000;
    const COUNT: u16 = 20_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Concurrent runs on this machine start at different ports.
    let start = std::process::id().wrapping_mul(131) % u32::from(COUNT);
    for _ in 0..COUNT {
        let next = u32::from(NEXT.fetch_add(1, Ordering::Relaxed));
        let offset = (start + next) % u32::from(COUNT);
        let port = FIRST + u16::try_from(offset).expect("less than COUNT, a u16");
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return Ok(port);
        }
    }
    Err(io::Error::other("no free port"))
}
