//! `conclave dev`: runs a local cluster of server processes.
//!
//! Each server is a child process of this binary and stops when its stdin pipe closes, so the
//! servers exit with this process, however it terminates.

mod demo;
mod inherited;
mod ports;

use clap::Args;
use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use conclave_client::Client;
use conclave_tls::{Connector, Protocol, Servers, Stream, Trust};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::{Child, ChildStdin, Command},
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use self::ports::Ports;
use crate::{
    commands::certs::{self, Certificates},
    common::{
        failure::{Failure, GENERAL},
        namespace, output,
        process::{Signals, command, exit_code, not_started, signal_code},
    },
};

pub(crate) const DEV_HELP: &str = "\
Each server is a separate process with its log on disk, and is safe to kill.
Client ports are PORT, PORT+20000 and PORT+30000; each peer port is one higher.
Any of these above 32767, except PORT, is replaced by a free lower port.
Without --data-dir, all data is removed on exit.

Examples:
  conclave dev
  conclave dev --demo                       (then open the console)
  conclave dev --nodes 1 --data-dir ./data
  conclave dev --tls
  conclave dev -- ./integration-tests.sh    (CONCLAVE_ENDPOINTS is set for it)";

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Number of servers; at most 6, limited by the port range.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=6))]
    pub(crate) nodes: u16,
    /// Persistent data directory; existing data is reused.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Client port of the first server.
    #[arg(long, default_value_t = ports::DEFAULT, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: u16,
    /// Enable TLS with generated certificates, and require client certificates.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Run sample workers and lock contenders, to have something to see in the console.
    #[arg(long, conflicts_with = "data_dir")]
    pub(crate) demo: bool,
    /// Command to run against the cluster; then stop and exit with its code.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Server startup timeout.
const READY: Duration = Duration::from_secs(30);
/// Readiness poll interval.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Poll interval for detecting servers that have exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time allowed for a server to stop before it is killed.
const STOP: Duration = Duration::from_secs(5);
const HOST: &str = "127.0.0.1";
/// Validity of the `--tls` certificates.
const DAYS: u32 = 365;
/// Number of log lines to show when a server fails.
const LOG_TAIL_LINES: usize = 10;

/// Overrides for addresses that the environment may set, but that several servers cannot share.
const NOT_SHARED: [&str; 2] = ["--listen-client-http-urls=", "--listen-metrics-urls="];

/// The addresses, name and directory of one server.
#[derive(Clone, Debug)]
struct ServerSpec {
    name: String,
    client: String,
    peer: String,
    /// An IP address, since even `localhost` does not resolve on every machine.
    listen_peer: String,
    data_dir: PathBuf,
    is_disposable: bool,
    log: PathBuf,
    segment_mib: u64,
}

#[derive(Debug)]
struct Server {
    plan: ServerSpec,
    child: Child,
    /// The server stops when this is dropped. Taken out of `child`, since waiting would close it.
    _lifeline: Option<ChildStdin>,
    has_ended: bool,
}

/// The cluster's directory. A temporary one is removed on drop.
#[derive(Debug)]
struct Directory {
    path: PathBuf,
    segment_mib: u64,
    temporary: Option<TempDir>,
}

#[derive(Debug)]
struct Tls {
    files: Certificates,
    connector: Arc<Connector>,
}

impl Tls {
    fn new(directory: &Path) -> Result<Tls, Failure> {
        let hosts = [HOST.to_owned()];
        let files = certs::make(&directory.join("certs"), &hosts, "client", DAYS)?;
        let servers = Servers::Trusted(Trust {
            authorities: Some(files.authority.clone()),
            ..Trust::default()
        });
        let own = Some(files.client.clone());
        let connector = Connector::new(own, servers, Protocol::default());
        let connector = connector.map_err(|error| Failure::new(GENERAL, error.to_string()))?;
        Ok(Tls {
            files,
            connector: Arc::new(connector),
        })
    }

    fn flags(&self) -> Vec<OsString> {
        let flags = self.files.flags().into_iter();
        flags
            .flat_map(|(flag, file)| [flag.into(), file.into()])
            .collect()
    }
}

/// Environment variables that point commands at the cluster.
type Environment = Vec<(&'static str, String)>;

fn environment(endpoints: &str, tls: Option<&Tls>) -> Environment {
    let mut variables = vec![("CONCLAVE_ENDPOINTS", endpoints.to_owned())];
    if let Some(Tls { files, .. }) = tls {
        for (name, file) in [
            ("CONCLAVE_CACERT", &files.authority),
            ("CONCLAVE_CERT", &files.client.cert),
            ("CONCLAVE_KEY", &files.client.key),
        ] {
            variables.push((name, file.display().to_string()));
        }
    }
    variables
}

/// Starts the cluster, runs the command or waits for a signal, and stops the cluster.
pub(crate) async fn run(args: DevArgs) -> Result<u8, Failure> {
    let mut signals = Signals::new()?;
    let ports = ports::choose(args.port, args.nodes, args.data_dir.as_deref())?;
    let directory = Directory::new(args.data_dir.as_deref())?;
    // At `localhost`, a lone server starts without waiting for former peers. Stored data keeps its URL.
    let is_throwaway = args.nodes == 1 && args.data_dir.is_none();
    let peer_host = if is_throwaway { "localhost" } else { HOST };
    let plans: Vec<ServerSpec> = (0..)
        .zip(ports)
        .map(|(index, ports)| directory.plan(index, ports, peer_host))
        .collect();
    let mut servers = Vec::new();
    let tls = args.tls.then(|| Tls::new(&directory.path)).transpose()?;
    let outcome = match start_all(&plans, tls.as_ref(), &mut servers) {
        Ok(()) => use_cluster(&mut servers, tls.as_ref(), &args, &mut signals).await,
        Err(failure) => Err(failure),
    };
    stop_all(servers).await;
    outcome
}

async fn use_cluster(
    servers: &mut [Server],
    tls: Option<&Tls>,
    args: &DevArgs,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    tokio::select! {
        ready = ready(servers, tls) => ready?,
        signal = signals.end() => return Ok(signal_code(signal.as_raw())),
    }
    let scheme = if tls.is_some() { "https://" } else { "" };
    let endpoints: Vec<String> = servers
        .iter()
        .map(|server| format!("{scheme}{}", server.plan.client))
        .collect();
    let endpoints = endpoints.join(",");
    let environment = environment(&endpoints, tls);
    let _demo = if args.demo {
        Some(demo::start(&client(&endpoints, tls)?).await?)
    } else {
        None
    };
    output::text(&format!("ready endpoints={endpoints}\n"))?;
    if !args.command.is_empty() {
        return run_command(&args.command, &environment, signals).await;
    }
    output::text(&format!(
        "\nConsole: {}/ui/\n",
        url(&servers[0].plan.client, tls)
    ))?;
    output::text(&hints(servers, &environment))?;
    tokio::select! {
        () = watch(servers) => Err(Failure::new(GENERAL, "all servers have exited")),
        _ = signals.end() => Ok(0),
    }
}

fn client(endpoints: &str, tls: Option<&Tls>) -> Result<Client, Failure> {
    let mut builder = Client::builder(endpoints.split(','));
    if let Some(Tls { files, .. }) = tls {
        builder = builder
            .ca_file(&files.authority)
            .certificate(&files.client.cert, &files.client.key);
    }
    Ok(builder.connect()?)
}

impl Directory {
    fn new(given: Option<&Path>) -> io::Result<Directory> {
        let (path, temporary) = if let Some(path) = given {
            fs::create_dir_all(path)?;
            (path.to_owned(), None)
        } else {
            let temporary = TempDir::with_prefix("conclave-dev-")?;
            (temporary.path().to_owned(), Some(temporary))
        };
        Ok(Directory {
            segment_mib: segment_mib(&path),
            path,
            temporary,
        })
    }

    fn plan(&self, index: u16, ports: Ports, peer_host: &str) -> ServerSpec {
        let name = ports::name(index);
        ServerSpec {
            client: format!("{HOST}:{}", ports.client),
            peer: format!("{peer_host}:{}", ports.peer),
            listen_peer: format!("{HOST}:{}", ports.peer),
            data_dir: self.path.join(&name),
            is_disposable: self.temporary.is_some(),
            log: self.path.join(format!("{name}.log")),
            segment_mib: self.segment_mib,
            name,
        }
    }
}

/// The size of the logs' segments. Each server allocates two in advance and keeps sixteen free, so
/// with the usual 16 MiB, three servers would leave no room for a job in a `/tmp` of 128 MiB.
fn segment_mib(directory: &Path) -> u64 {
    let stats = rustix::fs::statvfs(directory)
        .ok()
        .filter(|it| it.f_blocks != 0);
    let free_mib = stats.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize) >> 20);
    (free_mib / 64).clamp(1, 16)
}

fn start_all(
    plans: &[ServerSpec],
    tls: Option<&Tls>,
    servers: &mut Vec<Server>,
) -> Result<(), Failure> {
    let members: Vec<String> = plans
        .iter()
        .map(|plan| format!("{}={}", plan.name, url(&plan.peer, tls)))
        .collect();
    let members = members.join(",");
    for plan in plans {
        servers.push(start(plan, &members, tls)?);
    }
    Ok(())
}

fn url(address: &str, tls: Option<&Tls>) -> String {
    let scheme = if tls.is_some() { "https" } else { "http" };
    format!("{scheme}://{address}")
}

fn start(plan: &ServerSpec, members: &str, tls: Option<&Tls>) -> Result<Server, Failure> {
    let more: &[&str] = if members.contains(',') {
        &NOT_SHARED
    } else {
        &[]
    };
    let log = File::options().create(true).append(true).open(&plan.log)?;
    let mut command = Command::new(env::current_exe()?);
    for variable in inherited::dropped(env::vars_os().map(|(name, _)| name)) {
        command.env_remove(variable);
    }
    let mut child = command
        .arg("serve")
        .args(["--name", &plan.name])
        .arg("--data-dir")
        .arg(&plan.data_dir)
        .args(["--listen-client-urls", &url(&plan.client, tls)])
        .args(["--advertise-client-urls", &url(&plan.client, tls)])
        .args(["--listen-peer-urls", &url(&plan.listen_peer, tls)])
        .args(["--initial-advertise-peer-urls", &url(&plan.peer, tls)])
        .args(tls.map(Tls::flags).unwrap_or_default())
        .args(["--initial-cluster", members])
        .args(["--initial-cluster-state", "new"])
        .args(more)
        .arg(format!("--log-segment-mib={}", plan.segment_mib))
        .args(plan.is_disposable.then_some("--disposable"))
        .arg("--stop-on-stdin-eof")
        // Ctrl-C must reach only this process, which then stops the servers gracefully.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    Ok(Server {
        plan: plan.clone(),
        _lifeline: child.stdin.take(),
        child,
        has_ended: false,
    })
}

/// Waits until every server serves linearizable reads. Fails if a server exits first.
async fn ready(servers: &mut [Server], tls: Option<&Tls>) -> Result<(), Failure> {
    let mut probes = JoinSet::new();
    for (n, server) in servers.iter().enumerate() {
        let address = server.plan.client.clone();
        let connector = tls.map(|tls| Arc::clone(&tls.connector));
        probes.spawn(async move {
            until_ready(&address, connector.as_deref()).await;
            n
        });
    }
    let mut waiting: BTreeSet<usize> = (0..servers.len()).collect();
    let deadline = Instant::now() + READY;
    while let Some(first) = waiting.first() {
        tokio::select! {
            Some(Ok(ready)) = probes.join_next() => {
                waiting.remove(&ready);
            }
            () = sleep(EXIT_POLL_INTERVAL) => none_has_ended(servers)?,
            () = sleep_until(deadline) => {
                return Err(not_ready(&servers[*first].plan, "did not become ready in time"));
            }
        }
    }
    Ok(())
}

fn none_has_ended(servers: &mut [Server]) -> Result<(), Failure> {
    for Server {
        plan,
        child,
        has_ended,
        ..
    } in servers
    {
        if let Some(status) = child.try_wait()? {
            *has_ended = true;
            return Err(not_ready(plan, &format!("exited: {status}")));
        }
    }
    Ok(())
}

async fn until_ready(address: &str, tls: Option<&Connector>) {
    while !matches!(
        timeout(READY_POLL_INTERVAL * 50, is_ready(address, tls)).await,
        Ok(Ok(true))
    ) {
        sleep(READY_POLL_INTERVAL).await;
    }
}

async fn is_ready(address: &str, tls: Option<&Connector>) -> io::Result<bool> {
    let stream = TcpStream::connect(address).await?;
    let mut stream = match tls {
        Some(tls) => tls.connect(HOST, stream, "http/1.1").await?,
        None => Stream::Plain(stream),
    };
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    Ok(response.starts_with(b"HTTP/1.1 200"))
}

fn not_ready(plan: &ServerSpec, what: &str) -> Failure {
    let log = fs::read(&plan.log).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<&str> = log.lines().collect();
    let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
    let name = &plan.name;
    output::report_lines(&format!("the log of {name} ends with:\n{tail}"));
    Failure::new(GENERAL, format!("server {name} {what}"))
}

fn hints(servers: &[Server], environment: &Environment) -> String {
    let exports = environment.iter();
    let exports = exports.map(|(name, value)| format!("  export {name}={value}\n"));
    let mut text = format!(
        "\nIn another terminal:\n{}  \
         conclave lock demo -- sleep 30     hold a lock while a command runs\n  \
         conclave lock demo --try -- true   fail while the lock is held\n  \
         conclave locks                     list holders and waiters\n  \
         conclave status                    show the Raft leader\n",
        exports.collect::<String>()
    );
    for server in servers {
        if let Some(id) = server.child.id() {
            text.push_str(&format!("  kill -9 {id:<26} crash {}\n", server.plan.name));
        }
    }
    text.push_str("\nCtrl-C stops the cluster.\n");
    text
}

/// Reports each server that exits. Returns when all have exited.
async fn watch(servers: &mut [Server]) {
    let mut running = servers.len();
    while running > 0 {
        for server in servers.iter_mut().filter(|server| !server.has_ended) {
            if let Ok(Some(status)) = server.child.try_wait() {
                server.has_ended = true;
                running -= 1;
                output::report_line(&format!("server {} exited: {status}", server.plan.name));
            }
        }
        sleep(EXIT_POLL_INTERVAL).await;
    }
}

/// Runs the command with the cluster's endpoints in its environment.
async fn run_command(
    words: &[OsString],
    environment: &Environment,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let mut command = command(words);
    namespace::pass_on(&mut command);
    let mut child = command
        .envs(environment.iter().map(|(name, value)| (name, value)))
        .env("PATH", path_with_this_binary()?)
        .spawn()
        .map_err(|error| not_started(&words[0], &error))?;
    loop {
        tokio::select! {
            status = child.wait() => return Ok(exit_code(status?)),
            signal = signals.next() => {
                // These usually come from the terminal, which also sends them to the command.
                let is_from_terminal = signal == Signal::INT || signal == Signal::QUIT;
                if !is_from_terminal {
                    signal_child(&child, signal);
                }
            }
        }
    }
}

fn path_with_this_binary() -> Result<OsString, Failure> {
    let exe = env::current_exe()?;
    let own = exe.parent().map(Path::to_owned);
    let path = env::var_os("PATH").unwrap_or_default();
    env::join_paths(own.into_iter().chain(env::split_paths(&path)))
        .map_err(|error| Failure::new(GENERAL, format!("cannot extend PATH: {error}")))
}

/// Stops all servers, and kills those that take too long.
async fn stop_all(servers: Vec<Server>) {
    let mut stopping = JoinSet::new();
    for mut server in servers {
        stopping.spawn(async move {
            signal_child(&server.child, Signal::TERM);
            if timeout(STOP, server.child.wait()).await.is_err()
                && let Err(error) = server.child.kill().await
            {
                output::report_line(&format!("cannot stop {}: {error}", server.plan.name));
            }
        });
    }
    while stopping.join_next().await.is_some() {}
}

/// Signals a child process unless it has already been reaped.
fn signal_child(child: &Child, signal: Signal) {
    let id = child
        .id()
        .and_then(|id| i32::try_from(id).ok())
        .and_then(Pid::from_raw);
    if let Some(id) = id
        && let Err(error) = kill_process(id, signal)
    {
        tracing::debug!(%error, "failed to signal the process");
    }
}
