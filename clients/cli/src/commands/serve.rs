//! `conclave serve`: runs one server, with etcd's flags.
//!
//! [`settings`] reads the flags and the environment before clap does, and [`etcd_flags`] lists the
//! flags of etcd that this server does not have. [`config_file`] reads etcd's file with settings.
//! [`first_start`] finds the other members.

mod access;
mod config_file;
mod etcd_flags;
mod first_start;
pub(crate) mod settings;
mod tls;
mod yaml;

use std::{
    io::{self, IsTerminal as _},
    num::NonZeroUsize,
    path::PathBuf,
    thread,
    time::Duration,
};

use clap::{Args, ValueEnum};
use conclave_server::{
    ClusterState, ExtraOptions, Keepalive, Options, Server, ServerError, Shutdown,
    options::{Backups, CompactionMode},
    storage,
};
use rustix::process::{Signal, getpid, kill_process};
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
};
use tracing_subscriber::{EnvFilter, filter::LevelFilter};

use self::{access::AccessArgs, tls::TlsArgs};
use crate::common::{
    discovery::SrvArgs,
    duration,
    failure::{Failure, GENERAL, USAGE, chain},
    global::Global,
    runtime,
};

const HELP: &str = "\
Flags have etcd's names and meanings, with one dash or two. What the command line
leaves out is taken from the environment: CONCLAVE_DATA_DIR, then from --config-file, then
from ETCD_DATA_DIR, and so on; empty ones count as none. Other flags of etcd that only tune
are ignored with a warning; those that would change what is safe are refused.

Example, one of three:
  conclave serve --name a --data-dir /var/lib/conclave \\
    --listen-client-urls http://10.0.0.1:2379 --listen-peer-urls http://10.0.0.1:2380 \\
    --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380

One more, while they run:
  conclave serve --name d --data-dir /var/lib/conclave --join 10.0.0.1:2379 \\
    --listen-client-urls http://10.0.0.4:2379 --listen-peer-urls http://10.0.0.4:2380";

/// The flags of a server.
#[derive(Debug, Args)]
#[command(version, after_help = HELP)]
pub(crate) struct ServeArgs {
    /// Read settings from this file in etcd's format. Flags and CONCLAVE_ variables override them.
    #[arg(long, value_name = "FILE")]
    pub(crate) config_file: Option<PathBuf>,
    /// This member's name, as in --initial-cluster.
    #[arg(long, default_value = "default")]
    pub(crate) name: String,
    /// Where this member keeps its data; by default NAME.conclave.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where to listen for clients; by default http://localhost:2379.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) listen_client_urls: Vec<String>,
    /// More addresses to listen on for clients, with gRPC and HTTP as on all.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) listen_client_http_urls: Vec<String>,
    /// What clients are told to dial; by default where this member listens.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) advertise_client_urls: Vec<String>,
    /// Where to listen for other members; by default http://localhost:2380.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) listen_peer_urls: Vec<String>,
    /// What other members dial; by default this member's in --initial-cluster.
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    pub(crate) initial_advertise_peer_urls: Vec<String>,
    /// All members; the same on each of them.
    #[arg(long, value_delimiter = ',', value_name = "NAME=URL,...")]
    pub(crate) initial_cluster: Vec<String>,
    /// With an empty data directory: start a new cluster, or join one after `member add`.
    #[arg(long, default_value = "new", value_parser = ["new", "existing"], value_name = "STATE")]
    pub(crate) initial_cluster_state: String,
    /// Keeps apart clusters that have the same members.
    #[arg(long, default_value = "conclave-cluster", value_name = "TOKEN")]
    pub(crate) initial_cluster_token: String,
    /// With an empty data directory: join the cluster that serves clients here. Takes --user,
    /// --cacert, --cert and --key like a client.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,...")]
    pub(crate) join: Vec<String>,
    #[command(flatten)]
    pub(crate) srv: SrvArgs,
    /// After a majority is lost for good: make a new cluster of this member alone, with its data.
    #[arg(long)]
    pub(crate) force_new_cluster: bool,
    /// How many members may be added as learners.
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) max_learners: u32,
    /// Save snapshots to this directory, for backups.
    #[arg(long, value_name = "DIR")]
    pub(crate) snapshot_dir: Option<PathBuf>,
    /// The time between two of them.
    #[arg(long, default_value = "1h", value_parser = interval, value_name = "TIME", requires = "snapshot_dir")]
    pub(crate) snapshot_interval: Duration,
    /// How many of them stay.
    #[arg(
        long,
        default_value = "24",
        value_name = "N",
        requires = "snapshot_dir"
    )]
    pub(crate) snapshot_keep: NonZeroUsize,
    /// Time between heartbeats of the leader, in milliseconds.
    #[arg(long, default_value_t = 100, value_name = "MS")]
    pub(crate) heartbeat_interval: u64,
    /// Without a heartbeat for this long a member campaigns, in milliseconds; by default
    /// 500, or five heartbeats if that is more.
    #[arg(long, value_name = "MS")]
    pub(crate) election_timeout: Option<u64>,
    /// The largest request of a client; at most 33554432 (32 MiB).
    #[arg(long, default_value_t = 1_572_864, value_name = "BYTES")]
    pub(crate) max_request_bytes: usize,
    /// Operations that a transaction may have in each of its lists.
    #[arg(long, default_value_t = 128, value_name = "N")]
    pub(crate) max_txn_ops: usize,
    /// What --auto-compaction-retention counts.
    #[arg(long, default_value = "periodic", value_parser = ["periodic", "revision"], value_name = "MODE")]
    pub(crate) auto_compaction_mode: String,
    /// History to keep: a time such as 30m (a bare number is hours), or a number
    /// of revisions; 0 keeps all. By default 1,000,000 revisions and 10 minutes.
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) auto_compaction_retention: Option<String>,
    /// The largest size of the state; 0: 2 GiB; below 0: no limit.
    #[arg(
        long,
        default_value_t = 0,
        value_name = "BYTES",
        allow_negative_numbers = true
    )]
    pub(crate) quota_backend_bytes: i64,
    /// Entries of the log between two checkpoints of the state.
    #[arg(long, default_value_t = 100_000, value_name = "ENTRIES")]
    pub(crate) snapshot_count: u64,
    /// Bytes of log kept for members that are down; a member that needs more gets a checkpoint.
    #[arg(long, default_value_t = 1 << 30, value_name = "BYTES")]
    pub(crate) log_retention_bytes: u64,
    /// How often an idle watcher of the etcd API gets a progress notice, if it asked for them.
    #[arg(long, default_value = "10m", value_parser = duration::parse, value_name = "TIME")]
    pub(crate) watch_progress_notify_interval: Duration,
    /// Where to serve metrics and health in addition to the client addresses.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) listen_metrics_urls: Vec<String>,
    /// With extensive, metrics show how long the calls of etcd's API take.
    #[arg(long, default_value = "basic", value_name = "LEVEL")]
    pub(crate) metrics: String,
    /// How many calls one connection of a client may have open; 0: 131,072, which is the most.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub(crate) max_concurrent_streams: u32,
    /// Ping a gRPC client that has sent nothing for this long; 0: never.
    #[arg(long, default_value = "2h", value_parser = duration::parse, value_name = "TIME")]
    pub(crate) grpc_keepalive_interval: Duration,
    /// Close its connection if nothing comes for this long after the ping; 0: send no ping.
    #[arg(long, default_value = "20s", value_parser = duration::parse, value_name = "TIME")]
    pub(crate) grpc_keepalive_timeout: Duration,
    /// How slowly passwords are hashed; one more takes twice as long.
    #[arg(long, default_value_t = 10, value_name = "COST")]
    pub(crate) bcrypt_cost: u32,
    /// What login tokens are: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m.
    #[arg(long, default_value = "simple", value_name = "KIND")]
    pub(crate) auth_token: String,
    /// Keep a downgrade possible: no member writes what the previous version cannot read. Start
    /// without it to finish an upgrade.
    #[arg(long)]
    pub(crate) hold_upgrade: bool,
    /// debug, info, warn or error.
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    pub(crate) log_level: String,
    /// How to write the log, which goes to stderr.
    #[arg(long, value_enum, default_value = "console", value_name = "FORMAT")]
    pub(crate) log_format: LogFormat,
    /// Stop when stdin ends; for programs that start servers.
    #[arg(long, hide = true)]
    pub(crate) stop_on_stdin_eof: bool,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) access: AccessArgs,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Lines of text.
    Console,
    /// One JSON object per line.
    Json,
}

/// Runs the server until it is stopped.
pub(crate) fn run(args: ServeArgs, global: Global) -> Result<u8, Failure> {
    start_logging(&args)?;
    if let Some(file) = &args.config_file {
        tracing::info!(file = %file.display(), "read settings from a file");
    }
    fail_at_size_limit()?;
    if args.stop_on_stdin_eof {
        thread::spawn(stop_on_stdin_eof);
    }
    start(args, global)?
        .wait(Shutdown::on_signals())
        .map_err(failure)?;
    Ok(0)
}

/// Starts the server, after looking for the other members if a first start has to.
fn start(args: ServeArgs, global: Global) -> Result<Server, Failure> {
    let (extra, srv) = (extra_options(&args), args.srv.clone());
    let cluster = Global {
        endpoints: args.join.clone(),
        ..global
    };
    let mut options = Options::from(args);
    let is_first = storage::is_new(&options.data_dir()) && !options.force_new_cluster;
    let mut added = None;
    if is_first && !cluster.endpoints.is_empty() {
        Server::check(&options).map_err(failure)?;
        added = runtime::run(first_start::join(&mut options, &cluster))?;
    } else if is_first && srv.domain().is_some() {
        runtime::run(first_start::discover(&mut options, &srv))?;
    }
    let started = Server::start_with(&options, &extra);
    // Once the directory has the id, the next start continues with it.
    if let Some(id) = added.filter(|_| started.is_err() && storage::is_new(&options.data_dir())) {
        runtime::run(first_start::leave(id, &cluster))?;
    }
    started.map_err(failure)
}

fn failure(error: ServerError) -> Failure {
    let code = match error {
        ServerError::Options(_) | ServerError::Tls(_) | ServerError::Jwt(_) => USAGE,
        _ => GENERAL,
    };
    Failure::new(code, chain(&error))
}

impl From<ServeArgs> for Options {
    fn from(args: ServeArgs) -> Options {
        args.access.restrict(Options {
            name: args.name,
            data_dir: args.data_dir,
            listen_client_urls: args.listen_client_urls,
            listen_client_http_urls: args.listen_client_http_urls,
            advertise_client_urls: args.advertise_client_urls,
            listen_peer_urls: args.listen_peer_urls,
            initial_advertise_peer_urls: args.initial_advertise_peer_urls,
            initial_cluster: args.initial_cluster,
            initial_cluster_state: match args.initial_cluster_state.as_str() {
                "existing" => ClusterState::Existing,
                _ => ClusterState::New,
            },
            initial_cluster_token: args.initial_cluster_token,
            force_new_cluster: args.force_new_cluster,
            max_learners: args.max_learners,
            backups: args.snapshot_dir.map(|directory| Backups {
                directory,
                interval: args.snapshot_interval,
                keep: args.snapshot_keep,
            }),
            max_concurrent_streams: args.max_concurrent_streams,
            times_calls: args.metrics.eq_ignore_ascii_case("extensive"),
            heartbeat_interval_ms: args.heartbeat_interval,
            election_timeout_ms: args.election_timeout.unwrap_or_default(),
            listen_metrics_urls: args.listen_metrics_urls,
            max_request_bytes: args.max_request_bytes,
            max_txn_ops: args.max_txn_ops,
            auto_compaction_mode: match args.auto_compaction_mode.as_str() {
                "revision" => CompactionMode::Revision,
                _ => CompactionMode::Periodic,
            },
            auto_compaction_retention: args.auto_compaction_retention,
            quota_backend_bytes: args.quota_backend_bytes,
            snapshot_count: args.snapshot_count,
            log_retention_bytes: args.log_retention_bytes,
            watch_progress_notify_interval_ms: u64::try_from(
                args.watch_progress_notify_interval.as_millis(),
            )
            .unwrap_or(u64::MAX),
            keepalive: Keepalive {
                interval: args.grpc_keepalive_interval,
                timeout: args.grpc_keepalive_timeout,
            },
            client_tls: args.tls.for_clients(),
            peer_tls: args.tls.for_peers(),
            peer_tls_mode: args.tls.peer_mode(),
            tls_protocol: args.tls.protocol(),
            self_signed_cert_validity: args.tls.self_signed_cert_validity,
            bcrypt_cost: args.bcrypt_cost,
            auth_token: args.auth_token,
            hold_upgrade: args.hold_upgrade,
            io_threads: None,
        })
    }
}

fn extra_options(args: &ServeArgs) -> ExtraOptions {
    let mut extra = args.access.extra_options();
    extra.peer_skip_client_san_verification = args.tls.peer_skip_client_san_verification;
    extra
}

/// Makes writes beyond the file size limit fail with an error, as on a full disk. By default, the
/// system ends the process with SIGXFSZ instead; handling that signal prevents this.
pub(crate) fn fail_at_size_limit() -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _inside = runtime.enter();
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop)
}

/// The names of snapshots have whole seconds.
fn interval(text: &str) -> Result<Duration, String> {
    let interval = Some(duration::parse(text)?).filter(|interval| interval.as_secs() > 0);
    interval.ok_or_else(|| "it must be at least 1s".to_owned())
}

/// Logs to stderr.
fn start_logging(args: &ServeArgs) -> Result<(), Failure> {
    // Etcd has levels above error; here they count as error.
    let level = match args.log_level.as_str() {
        "panic" | "fatal" | "dpanic" => "error",
        level => level,
    };
    let refused = |reason: &str| Failure::new(USAGE, format!("--log-level `{level}`: {reason}"));
    // A filter takes a word that is no level for the name of a module, and would log nothing else.
    let is_level = |part: &str| part.contains('=') || part.trim().parse::<LevelFilter>().is_ok();
    if !level.split(',').all(is_level) {
        return Err(refused("it must be debug, info, warn or error"));
    }
    let filter = EnvFilter::try_new(level).map_err(|error| refused(&error.to_string()))?;
    let logging = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    match args.log_format {
        LogFormat::Console => logging.init(),
        LogFormat::Json => logging.json().init(),
    }
    Ok(())
}

/// Stops this process when stdin ends, which means that the program that started it is gone.
fn stop_on_stdin_eof() {
    let ended = io::copy(&mut io::stdin(), &mut io::sink());
    tracing::info!(?ended, "stdin has ended; stopping");
    if let Err(error) = kill_process(getpid(), Signal::TERM) {
        tracing::error!(%error, "cannot stop");
    }
}
