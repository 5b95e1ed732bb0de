//! Helpers for running real servers and commands in tests of the binary.

use std::{
    env,
    ffi::OsStr,
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Once,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use conclave_client::{Client, Session, SessionOptions};
use conclave_testkit::{ELECTION_TIMEOUT_MS, Scratch, free_ports, io_threads};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

/// The timeout of all waits. No successful operation takes this long.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The server's default, for tests in which a hung leader must be replaced within a TTL.
pub const QUICK_ELECTIONS: &[&str] = &["--election-timeout=500"];
/// The shortest TTL that outlasts a hung leader without those: ten election timeouts.
pub const FAILOVER_TTL: Duration = Duration::from_millis(10 * ELECTION_TIMEOUT_MS);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A temporary directory that is removed on drop, unless the test failed.
pub struct Directory(Scratch);

impl Directory {
    pub fn new(name: &str) -> Self {
        Self(Scratch::new(name))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Starts the binary in this directory, with the arguments in `line`.
    pub fn begin(&self, line: &str) -> Process {
        Process::start(
            &self.0,
            conclave()
                .current_dir(self.path())
                .args(line.split_whitespace()),
        )
    }

    /// Like `begin`, but waits for the exit.
    pub async fn run(&self, line: &str) -> Ended {
        self.begin(line).ended().await
    }
}

/// Installs handlers for signals that this process inherited as ignored, as under `nohup` or in a
/// background job. Child processes would otherwise ignore them too, and tests send them.
fn unignore_signals() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| std::thread::spawn(catch_ignored).join().unwrap());
}

fn catch_ignored() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = u64::from_str_radix(ignored.unwrap().trim(), 16).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let _within = runtime.enter();
    for kind in [
        SignalKind::hangup(),
        SignalKind::interrupt(),
        SignalKind::quit(),
    ] {
        if ignored >> (kind.as_raw_value() - 1) & 1 == 1 {
            drop(signal(kind).unwrap());
        }
    }
}

/// Returns a command for the binary, without inherited `CONCLAVE_*` and `ETCD_*` variables.
pub fn conclave() -> Command {
    conclave_at(Path::new(env!("CARGO_BIN_EXE_conclave")))
}

/// Like `conclave`, for another version of the binary or a program that calls it.
pub fn conclave_at(program: &Path) -> Command {
    unignore_signals();
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CONCLAVE_") || name.starts_with("ETCD_") {
            command.env_remove(&*name);
        }
    }
    // Let child commands find the binary by name.
    let own = Path::new(env!("CARGO_BIN_EXE_conclave")).parent().unwrap();
    let path = env::var_os("PATH").unwrap_or_default();
    let path = [own.to_owned()].into_iter().chain(env::split_paths(&path));
    command
        .env("PATH", env::join_paths(path).unwrap())
        .env("CONCLAVE_IO_THREADS", io_threads(0))
        .stdin(Stdio::null());
    command
}

/// The highest apply version of the current code.
pub const APPLY_VERSION: u32 = 9;
/// The last release, and its highest apply version.
pub const LAST_RELEASE: (&str, u32) = ("0.1.6", 9);
/// The releases before it.
pub const OLDER_RELEASES: [(&str, u32); 6] = [
    ("0.1.0", 1),
    ("0.1.1", 4),
    ("0.1.2", 5),
    ("0.1.3", 6),
    ("0.1.4", 7),
    ("0.1.5", 8),
];
/// The last release with an older apply version, so that an upgrade from it ends with a switch.
pub const RELEASE_BEFORE_SWITCH: (&str, u32) = if LAST_RELEASE.1 < APPLY_VERSION {
    LAST_RELEASE
} else {
    OLDER_RELEASES[OLDER_RELEASES.len() - 1]
};
const _: () = assert!(RELEASE_BEFORE_SWITCH.1 < APPLY_VERSION);

/// The last release, and [`RELEASE_BEFORE_SWITCH`] if that is another.
pub fn recent_releases() -> Vec<(&'static str, u32)> {
    let mut releases = vec![LAST_RELEASE, RELEASE_BEFORE_SWITCH];
    releases.dedup();
    releases
}

/// The binary of a release.
pub fn released(version: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let path = root.join(format!("target/released/conclave-{version}"));
    assert!(path.exists(), "no {}: run .ci/released", path.display());
    path
}

/// The exit code and output of a process.
#[derive(Debug)]
pub struct Ended {
    /// The exit code as a shell reports it: 128+n for signal n.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Ended {
    /// Asserts success and parses stdout as JSON.
    pub fn json(&self) -> Value {
        assert_eq!(self.code, 0, "{self:?}");
        serde_json::from_str(&self.stdout).unwrap()
    }

    /// Returns the one-line error message.
    pub fn error_message(&self) -> &str {
        let lines = self.stderr.lines();
        let reported: Vec<&str> = lines.filter_map(|l| l.strip_prefix("conclave: ")).collect();
        assert_eq!(reported.len(), 1, "{self:?}");
        assert!(self.stderr.trim_end().ends_with(reported[0]), "{self:?}");
        reported[0]
    }
}

/// A process that is killed on drop. Its output is redirected to files.
pub struct Process {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Process {
    pub fn start(directory: &Path, command: &mut Command) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let stdout = directory.join(format!("{count}.stdout"));
        let stderr = directory.join(format!("{count}.stderr"));
        let child = command
            .stdout(File::create(&stdout).unwrap())
            .stderr(File::create(&stderr).unwrap())
            .spawn()
            .unwrap();
        Self {
            child,
            stdout,
            stderr,
        }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(pid(&self.child), signal).unwrap();
    }

    /// Returns stdout so far.
    pub fn stdout(&self) -> String {
        fs::read_to_string(&self.stdout).unwrap()
    }

    /// Returns stderr so far.
    pub fn stderr(&self) -> String {
        fs::read_to_string(&self.stderr).unwrap()
    }

    /// Waits until stdout contains `text`.
    pub async fn printed(&self, text: &str) {
        eventually(text, || async {
            self.stdout().contains(text).then_some(())
        })
        .await;
    }

    /// Waits for the process to exit.
    pub async fn ended(self) -> Ended {
        self.ended_within(TIMEOUT).await
    }

    pub async fn ended_within(mut self, timeout: Duration) -> Ended {
        let status = ended(&mut self.child, timeout).await;
        Ended {
            code: status,
            stdout: fs::read_to_string(&self.stdout).unwrap(),
            stderr: fs::read_to_string(&self.stderr).unwrap(),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().try_into().unwrap()).unwrap()
}

async fn ended(child: &mut Child, timeout: Duration) -> i32 {
    let until = Instant::now() + timeout;
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status
                .code()
                .unwrap_or_else(|| 128 + status.signal().unwrap());
        }
        assert!(Instant::now() < until, "gave up waiting for an exit");
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a process exists and is not a zombie.
pub fn runs(id: u32) -> bool {
    state(Path::new(&format!("/proc/{id}"))).is_some_and(|it| it != 'Z')
}

/// The state of the process or thread with this directory in `/proc`, if it exists.
fn state(directory: &Path) -> Option<char> {
    let stat = fs::read_to_string(directory.join("stat")).ok()?;
    stat.rsplit(") ").next()?.chars().next()
}

/// Whether no thread of a process can run.
fn is_stopped(id: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{id}/task")).unwrap().flatten();
    let mut states = threads.filter_map(|thread| state(&thread.path()));
    states.all(|it| matches!(it, 'T' | 't' | 'Z'))
}

/// Returns the PIDs of processes whose command line contains `text`.
pub fn running(text: &str) -> Vec<u32> {
    fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|id| {
            let line = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
            runs(*id) && String::from_utf8_lossy(&line).contains(text)
        })
        .collect()
}

/// Servers named n0, n1, and so on, which are killed on drop.
pub struct Cluster {
    directory: Directory,
    ports: Vec<(u16, u16)>,
    /// The host in the peer URLs that the servers advertise.
    peer_host: &'static str,
    servers: Vec<Option<Child>>,
    /// The binary that each server runs at its next start.
    programs: Vec<PathBuf>,
    environment: Environment,
    /// The certificate directory, if the cluster uses TLS.
    certificates: Option<PathBuf>,
}

/// A hook that adjusts a server's command, given its index.
type Environment = Box<dyn Fn(usize, &mut Command)>;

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
        let programs = vec![Path::new(env!("CARGO_BIN_EXE_conclave")); size];
        let peer_host = if size == 1 { "localhost" } else { "127.0.0.1" };
        Self::start_at(peer_host, directory, &programs, Box::new(environment))
    }

    /// Like `start`, in the given directory and with a hook that adjusts each command.
    pub fn start_in(directory: Directory, size: usize, environment: Environment) -> Self {
        let program = Path::new(env!("CARGO_BIN_EXE_conclave"));
        Self::start_programs(directory, &vec![program; size], environment)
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

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn own_directory(&self) -> &Directory {
        &self.directory
    }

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
        let (client, peer) = self.ports[node];
        let (client, peer) = (
            format!("http://127.0.0.1:{client}"),
            format!("http://127.0.0.1:{peer}"),
        );
        let mut command = conclave_at(&self.programs[node]);
        command
            .env("CONCLAVE_IO_THREADS", io_threads(node))
            .arg("serve")
            .args(["--name", &format!("n{node}")])
            .args(["--data-dir", &self.data_dir(node).to_string_lossy()])
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer]);
        // Repeated list flags would be concatenated.
        for (flag, value) in [
            ("--initial-advertise-peer-urls", self.peer_url(node)),
            ("--initial-cluster", self.initial_cluster()),
        ] {
            if !flags.contains(&flag) {
                command.args([flag, &value]);
            }
        }
        (self.environment)(node, &mut command);
        command.args(flags);
        let is_timeout = |it: &OsStr| it.to_string_lossy().starts_with("--election-timeout");
        if !command.get_args().any(is_timeout) {
            command.arg(format!("--election-timeout={ELECTION_TIMEOUT_MS}"));
        }
        command
    }

    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.directory().join(format!("n{node}.conclave"))
    }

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

    /// `None` if the server does not respond.
    pub async fn try_metric(&self, node: usize, name: &str) -> Option<u64> {
        let port = self.ports(node).0;
        let page = tokio::task::spawn_blocking(move || http_get(port, "/metrics"));
        let page = page.await.unwrap()?;
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        Some(page.lines().find_map(value).expect(name))
    }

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

    pub fn spawn(&mut self, node: usize) {
        self.spawn_with(node, &[]);
    }

    pub fn spawn_with(&mut self, node: usize, flags: &[&str]) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_file(node))
            .unwrap();
        let mut command = self.command_with(node, flags);
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let before = self.servers[node].replace(command.spawn().unwrap());
        assert!(before.is_none(), "n{node} runs already");
    }

    /// Adds a server without starting it.
    pub fn extend(&mut self) {
        let ports = free_ports(2);
        self.ports.push((ports[0], ports[1]));
        self.servers.push(None);
        self.programs.push(env!("CARGO_BIN_EXE_conclave").into());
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
        let mut server = self.servers[node].take().expect("it runs");
        server.kill().unwrap();
        server.wait().unwrap();
    }

    /// Signals a server. While it is stopped, its connections stay open but silent.
    pub fn signal(&self, node: usize, signal: Signal) {
        let server = self.servers[node].as_ref().expect("it runs");
        kill_process(pid(server), signal).unwrap();
        // The other threads keep serving until the one that got the signal is scheduled.
        let until = Instant::now() + TIMEOUT;
        while signal == Signal::STOP && !is_stopped(server.id()) {
            assert!(
                Instant::now() < until,
                "gave up waiting for n{node} to stop"
            );
            std::thread::sleep(Duration::from_millis(1));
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
        ended(&mut server, TIMEOUT).await
    }

    pub fn pid(&self, node: usize) -> u32 {
        self.servers[node].as_ref().unwrap().id()
    }

    pub fn is_running(&mut self, node: usize) -> bool {
        let server = self.servers[node].as_mut();
        server.is_some_and(|server| server.try_wait().unwrap().is_none())
    }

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

impl Drop for Cluster {
    fn drop(&mut self) {
        for server in self.servers.iter_mut().flatten() {
            server.kill().ok();
            server.wait().ok();
        }
    }
}

/// Sends an HTTP GET and returns the body if the status is 200.
pub fn http_get(port: u16, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.0 200").then(|| body.to_owned())
}

/// Waits until the server at `port` is a voter and ready to serve.
pub async fn ready(port: u16) {
    let probe = || tokio::task::spawn_blocking(move || http_get(port, "/readyz"));
    eventually("a server that is ready", || async {
        probe().await.unwrap()
    })
    .await;
}

/// Waits until the process has written this text to stderr.
pub async fn reported(process: &Process, text: &str) {
    eventually(text, || async {
        process.stderr().contains(text).then_some(())
    })
    .await;
}

/// Polls `attempt` until it returns a value. Panics on timeout.
pub async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    attempt: impl FnMut() -> F,
) -> T {
    within(TIMEOUT, what, attempt).await
}

/// Like [`eventually`], with another timeout.
pub async fn within<T, F: Future<Output = Option<T>>>(
    timeout: Duration,
    what: &str,
    mut attempt: impl FnMut() -> F,
) -> T {
    let until = Instant::now() + timeout;
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(Instant::now() < until, "gave up waiting for {what}");
        sleep(POLL_INTERVAL).await;
    }
}
