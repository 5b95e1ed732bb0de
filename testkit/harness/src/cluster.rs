//! A cluster on the loopback interface.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use conclave_client::{Client, Session, SessionOptions};
use conclave_testkit::{
    Child, ELECTION_TIMEOUT_MS, ServerFlags, TIMEOUT, eventually, free_ports, http_get, io_threads,
    ready,
};
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::sleep;

use crate::{Directory, Ended, Process, binary, conclave, conclave_at};

/// The server's default, for tests in which a hung leader must be replaced within a TTL.
pub const QUICK_ELECTIONS: &[&str] = &["--election-timeout=500"];
/// The shortest TTL that outlasts a hung leader without those: ten election timeouts.
pub const FAILOVER_TTL: Duration = Duration::from_millis(10 * ELECTION_TIMEOUT_MS);

/// Servers named n0, n1, and so on, which are killed on drop.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct Cluster {
    /// Declared first, so that the servers are killed before their directory is removed.
    servers: Vec<Option<Child>>,
    directory: Directory,
    ports: Vec<(u16, u16)>,
    /// The host in the peer URLs that the servers advertise.
    peer_host: &'static str,
    /// The binary that each server runs at its next start.
    programs: Vec<PathBuf>,
    environment: Environment,
    /// The certificate directory, if the cluster uses TLS.
    certificates: Option<PathBuf>,
}

/// A hook that adjusts a server's command, given its index.
pub type Environment = Box<dyn Fn(usize, &mut Command)>;

impl Cluster {
    /// Starts `size` servers without waiting for them.
    pub fn start(name: &str, size: usize) -> Self {
        Self::start_with(name, size, &[])
    }

    /// Starts one server that first waits for former peers, as a founder in production does.
    /// `start` saves that second by giving a lone server a peer URL with `localhost`.
    pub fn founder(name: &str) -> Self {
        Self::start_in(Directory::new(name), 1, Box::new(|_, _| ()))
    }

    /// Starts `size` servers and waits until they have a leader.
    pub async fn ready(name: &str, size: usize) -> Self {
        let cluster = Self::start(name, size);
        cluster.leader().await;
        cluster
    }

    /// Like `start`, with extra flags.
    pub fn start_with(name: &str, size: usize, flags: &'static [&'static str]) -> Self {
        let directory = Directory::new(name);
        let environment = move |_, command: &mut Command| {
            command.args(flags);
        };
        let programs = vec![binary(); size];
        let peer_host = if size == 1 { "localhost" } else { "127.0.0.1" };
        Self::start_at(peer_host, directory, &programs, Box::new(environment))
    }

    /// Like `start`, in the given directory and with a hook that adjusts each command.
    pub fn start_in(directory: Directory, size: usize, environment: Environment) -> Self {
        Self::start_programs(directory, &vec![binary(); size], environment)
    }

    /// Like `start_in`, with one binary per server.
    pub fn start_programs(
        directory: Directory,
        programs: &[&Path],
        environment: Environment,
    ) -> Self {
        Self::start_at("127.0.0.1", directory, programs, environment)
    }

    fn start_at(
        peer_host: &'static str,
        directory: Directory,
        programs: &[&Path],
        environment: Environment,
    ) -> Self {
        let size = programs.len();
        let ports = free_ports(2 * size)
            .chunks(2)
            .map(|pair| (pair[0], pair[1]))
            .collect();
        let mut cluster = Self {
            directory,
            ports,
            peer_host,
            servers: (0..size).map(|_| None).collect(),
            programs: programs.iter().map(|path| path.to_path_buf()).collect(),
            environment,
            certificates: None,
        };
        for node in 0..size {
            cluster.spawn(node);
        }
        cluster
    }

    /// Makes later clients use TLS with these certificates.
    pub fn use_tls(&mut self, certificates: &Path) {
        self.certificates = Some(certificates.to_owned());
    }

    /// The directory with the data and the logs of all servers.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The same directory, in which commands can be run.
    pub fn own_directory(&self) -> &Directory {
        &self.directory
    }

    /// The client address of each server.
    pub fn endpoints(&self) -> Vec<String> {
        let scheme = if self.certificates.is_some() {
            "https://"
        } else {
            ""
        };
        let clients = self.ports.iter().map(|(client, _)| client);
        clients
            .map(|client| format!("{scheme}127.0.0.1:{client}"))
            .collect()
    }

    /// Returns a server's client and peer ports.
    pub fn ports(&self, node: usize) -> (u16, u16) {
        self.ports[node]
    }

    /// The value of `--initial-cluster`.
    pub fn initial_cluster(&self) -> String {
        let members = (0..self.ports.len()).map(|n| format!("n{n}={}", self.peer_url(n)));
        Vec::from_iter(members).join(",")
    }

    fn peer_url(&self, node: usize) -> String {
        format!("http://{}:{}", self.peer_host, self.ports[node].1)
    }

    /// Returns the command that starts a server.
    pub fn command(&self, node: usize) -> Command {
        self.command_with(node, &[])
    }

    fn command_with(&self, node: usize, flags: &[&str]) -> Command {
        let mut command = conclave_at(&self.programs[node]);
        command.env("CONCLAVE_IO_THREADS", io_threads(node));
        if self.programs[node] == binary() {
            // Otherwise each forced start would delay its test by half a minute.
            command.env("CONCLAVE_FORMER_HOLDERS_STOPPED", "true");
        }
        self.server_flags(node, flags).add_to(command.arg("serve"));
        (self.environment)(node, &mut command);
        command.args(flags);
        let is_timeout = |it: &OsStr| it.to_string_lossy().starts_with("--election-timeout");
        if !command.get_args().any(is_timeout) {
            command.arg(format!("--election-timeout={ELECTION_TIMEOUT_MS}"));
        }
        command
    }

    /// Leaves out the lists that `extra` has, since repeated ones would be concatenated.
    fn server_flags(&self, node: usize, extra: &[&str]) -> ServerFlags {
        let (client, peer) = self.ports[node];
        let [client, peer] = [client, peer].map(|port| format!("http://127.0.0.1:{port}"));
        let unless_given = |flag, value| (!extra.contains(&flag)).then_some(value);
        ServerFlags {
            initial_advertise_peer_urls: unless_given(
                "--initial-advertise-peer-urls",
                self.peer_url(node),
            ),
            initial_cluster: unless_given("--initial-cluster", self.initial_cluster()),
            ..ServerFlags::new(&format!("n{node}"), self.data_dir(node), &client, &peer)
        }
    }

    /// A server's data directory.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.directory().join(format!("n{node}.conclave"))
    }

    /// The file with a server's output.
    pub fn log_file(&self, node: usize) -> PathBuf {
        self.directory().join(format!("n{node}.log"))
    }

    /// Returns a server's log across all restarts.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.log_file(node)).unwrap()
    }

    /// The index up to which a server has compacted its log.
    pub fn compacted(&self, node: usize) -> u64 {
        let log = self.log(node);
        let newest = log.rsplit_once("compacted the log upto=");
        newest.map_or(0, |(_, it)| it.split(' ').next().unwrap().parse().unwrap())
    }

    /// The value of a metric, or `None` if the server does not respond.
    pub async fn try_metric(&self, node: usize, name: &str) -> Option<u64> {
        let port = self.ports(node).0;
        let page = tokio::task::spawn_blocking(move || http_get(port, "/metrics"));
        let page = page.await.unwrap()?;
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        Some(page.lines().find_map(value).expect(name))
    }

    /// Waits until a server responds, and returns the value of a metric.
    pub async fn metric(&self, node: usize, name: &str) -> u64 {
        eventually(name, || self.try_metric(node, name)).await
    }

    /// How many calls of a method, such as `Oracle/Get`, a server has completed.
    pub fn requests(&self, node: usize, method: &str) -> u64 {
        let page = http_get(self.ports(node).0, "/metrics").unwrap();
        let name = format!("conclave_requests_total{{method=\"{method}\"");
        let count = |line: &str| line.strip_prefix(&name)?.rsplit(' ').next()?.parse().ok();
        page.lines().filter_map::<u64, _>(count).sum()
    }

    /// Starts a server that is stopped, without waiting for it.
    pub fn spawn(&mut self, node: usize) {
        self.spawn_with(node, &[]);
    }

    /// Like `spawn`, with further flags for this start.
    pub fn spawn_with(&mut self, node: usize, flags: &[&str]) {
        let mut command = self.command_with(node, flags);
        let server = Child::spawn_with_log(&mut command, &self.log_file(node));
        let before = self.servers[node].replace(server.unwrap());
        assert!(before.is_none(), "n{node} runs already");
    }

    /// Adds a server without starting it.
    pub fn extend(&mut self) {
        let ports = free_ports(2);
        self.ports.push((ports[0], ports[1]));
        self.servers.push(None);
        self.programs.push(binary().to_owned());
    }

    /// Starts a server with `--join`, and waits until it is a voter.
    pub async fn join(&mut self, node: usize) {
        self.spawn_with(node, &["--join", &self.endpoints().join(",")]);
        ready(self.ports[node].0).await;
    }

    /// Sets the binary that a server runs from its next start.
    pub fn install(&mut self, node: usize, program: &Path) {
        self.programs[node] = program.to_owned();
    }

    /// Kills a server with SIGKILL.
    pub fn kill(&mut self, node: usize) {
        drop(self.servers[node].take().expect("it runs"));
    }

    /// Signals a server. While it is stopped, its connections stay open but silent.
    pub fn signal(&self, node: usize, signal: Signal) {
        let server = self.servers[node].as_ref().expect("it runs");
        server.signal(signal).unwrap();
        if signal == Signal::STOP {
            server.wait_until_stopped();
        }
    }

    /// Kills and restarts the leader, and then the next one.
    pub async fn crash_leader_twice(&mut self) {
        for _ in 0..2 {
            sleep(Duration::from_millis(300)).await;
            let leader = self.leader().await;
            self.kill(leader);
            sleep(Duration::from_millis(500)).await;
            self.spawn(leader);
        }
    }

    /// Stops a server with SIGTERM and returns its exit code.
    pub async fn stop(&mut self, node: usize) -> i32 {
        self.signal(node, Signal::TERM);
        self.ended(node).await
    }

    /// Waits for a server to exit and returns its exit code.
    pub async fn ended(&mut self, node: usize) -> i32 {
        let mut server = self.servers[node].take().expect("it runs");
        let code = server.exit_code_within(TIMEOUT).await;
        code.expect("gave up waiting for an exit")
    }

    /// A running server's process ID.
    pub fn pid(&self, node: usize) -> u32 {
        self.servers[node].as_ref().unwrap().id()
    }

    /// Whether a server was started, and has not exited.
    pub fn is_running(&mut self, node: usize) -> bool {
        let server = self.servers[node].as_mut();
        server.is_some_and(|server| server.exit_code().is_none())
    }

    /// Returns a new client of all servers.
    pub fn client(&self) -> Client {
        self.client_of(self.endpoints())
    }

    fn client_of(&self, endpoints: Vec<String>) -> Client {
        let mut client = Client::builder(endpoints);
        if let Some(files) = &self.certificates {
            client = client
                .ca_file(files.join("ca.pem"))
                .certificate(files.join("client.pem"), files.join("client-key.pem"));
        }
        client.connect().unwrap()
    }

    /// Returns a CLI command configured for this cluster.
    pub fn conclave<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Command {
        let mut command = conclave();
        command
            .args(arguments)
            .env("CONCLAVE_ENDPOINTS", self.endpoints().join(","));
        if let Some(files) = &self.certificates {
            command
                .env("CONCLAVE_CACERT", files.join("ca.pem"))
                .env("CONCLAVE_CERT", files.join("client.pem"))
                .env("CONCLAVE_KEY", files.join("client-key.pem"));
        }
        command
    }

    /// Starts a CLI command in the background.
    pub fn begin<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Process {
        Process::start(self.directory(), &mut self.conclave(arguments))
    }

    /// Runs a CLI command to completion.
    pub async fn run<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Ended {
        self.begin(arguments).ended().await
    }

    /// Returns the lock as `conclave locks` shows it.
    pub async fn lock(&self, name: &str) -> Value {
        let listed = self.run(["locks", name, "-o", "json"]).await.json();
        listed["locks"][0].clone()
    }

    /// Waits until the lock has `count` waiters.
    pub async fn waiters(&self, name: &str, count: usize) {
        eventually("waiters", || async {
            let waiters = self.lock(name).await["waiters_total"].as_u64();
            (waiters == Some(count as u64)).then_some(())
        })
        .await;
    }

    /// Opens a session, retrying until the cluster is available.
    pub async fn session(&self, client: &Client, ttl: Duration) -> Session {
        let options = SessionOptions {
            ttl,
            ..SessionOptions::default()
        };
        eventually("a session", || async {
            client.session(options.clone()).await.ok()
        })
        .await
    }

    /// Waits until all running servers agree on a running leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let running = (0..self.servers.len()).filter(|node| self.servers[*node].is_some());
        self.leader_of(&running.collect::<Vec<_>>()).await
    }

    /// Waits until `nodes` agree on a leader among them, and returns its index.
    pub async fn leader_of(&self, nodes: &[usize]) -> usize {
        eventually("one leader", || async {
            let mut leaders = Vec::new();
            for node in nodes {
                let client = self.client_of(vec![self.endpoints().remove(*node)]);
                let status = client.status().await.remove(0).status.ok()?;
                let header = status.header?;
                let leads = header.leader_id == header.member_id;
                leaders.push((header.leader_id, leads.then_some(*node)));
            }
            let (id, _) = leaders.first().copied()?;
            let agreed = id != 0 && leaders.iter().all(|(other, _)| *other == id);
            agreed.then(|| leaders.iter().find_map(|(_, node)| *node))?
        })
        .await
    }
}
