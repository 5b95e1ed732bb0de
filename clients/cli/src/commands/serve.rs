//! `conclave serve`: runs one server, with etcd-compatible flags.
//!
//! [`settings`] preprocesses flags and environment variables for clap, [`etcd_flags`] lists the
//! unsupported etcd flags, [`config_file`] reads etcd's configuration file, and [`first_start`]
//! and [`discovery`] find the other members. With [`members`], the server does that itself.
//! [`unknown`] finds misspelled settings, [`values`] parses sizes and times, and [`check`] is `--check`.
//! [`exit_codes`] tell a supervisor whether to start it again.

mod access;
mod check;
mod config_file;
mod discovery;
mod etcd_flags;
mod exit_codes;
mod first_start;
mod members;
pub(crate) mod settings;
mod tls;
mod unknown;
mod values;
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
    options::{
        Backups, ClusterState, CompactionMode, Keepalive, Options, RootPassword, TrustedNetwork,
    },
    server::{
        Server,
        formation::{self, Plan},
        shutdown::Shutdown,
    },
    storage,
};
use rustix::process::{Signal, getpid, kill_process};
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
};
use tracing_subscriber::{EnvFilter, filter::LevelFilter};

use self::{
    access::AccessArgs,
    discovery::DiscoveryArgs,
    exit_codes::{Retry, failure},
    members::MembersArgs,
    tls::TlsArgs,
};
use crate::common::{
    allocator,
    discovery::SrvArgs,
    duration,
    failure::{Failure, USAGE},
    flags::snapshots_to_keep,
    global::Global,
    runtime,
};

const HELP: &str = "\
Flags have etcd's names and meanings, with one dash or two. Precedence: the command line,
CONCLAVE_ variables (such as CONCLAVE_DATA_DIR), --config-file, then ETCD_ variables (such as
ETCD_DATA_DIR); empty variables count as unset. Other etcd flags are ignored with a warning
if they only tune, and rejected if they affect safety. A misspelled setting is rejected.

A port that other hosts can reach needs users or certificates, or else --trusted-network.
Without --members, a listen URL, --initial-cluster or discovery selects etcd's rules instead:
the ports are open until you set up users and TLS, and unknown ETCD_ settings only warn.

Example, one of three members on a network that only trusted hosts reach. The same command
founds the cluster, restarts the member, and replaces it after it has lost its disk:
  conclave serve --name a --data-dir /var/lib/conclave --trusted-network all \\
    --listen-client-urls http://10.0.0.1:2379 \\
    --members a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380

Join a running cluster without a list:
  conclave serve --name d --data-dir /var/lib/conclave --join 10.0.0.1:2379 \\
    --listen-client-urls http://10.0.0.4:2379 --listen-peer-urls http://10.0.0.4:2380

Bootstrap from a discovery cluster: set the size once, then start each member with the token.
  conclave kv put /_etcd/registry/prod-1/_config/size 3 --endpoints 10.0.0.5:2379
  conclave serve --name a --discovery-token prod-1 --discovery-endpoints 10.0.0.5:2379 \\
    --listen-client-urls http://10.0.0.1:2379 --listen-peer-urls http://10.0.0.1:2380";

/// The flags of a server.
#[derive(Debug, Args)]
#[command(version, after_help = HELP)]
pub(crate) struct ServeArgs {
    /// Read settings from this file in etcd's format. Flags and CONCLAVE_ variables override them.
    #[arg(long, value_name = "FILE")]
    pub(crate) config_file: Option<PathBuf>,
    /// This member's name, as in --members or --initial-cluster.
    #[arg(long, default_value = "default")]
    pub(crate) name: String,
    /// Data directory; defaults to NAME.conclave.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) formation: MembersArgs,
    /// URLs to listen on for clients; defaults to `http://localhost:2379`.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) listen_client_urls: Vec<String>,
    /// Additional client URLs to listen on; all serve both gRPC and HTTP.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) listen_client_http_urls: Vec<String>,
    /// URLs to advertise to clients; defaults to the listen URLs.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) advertise_client_urls: Vec<String>,
    /// URLs to listen on for peers; defaults to this member's in --members, or `http://localhost:2380`.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) listen_peer_urls: Vec<String>,
    /// URLs to advertise to peers; defaults to this member's in --initial-cluster.
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    pub(crate) initial_advertise_peer_urls: Vec<String>,
    /// Initial membership; must match on all members. --members overrides it.
    #[arg(long, value_delimiter = ',', value_name = "NAME=URL,...")]
    pub(crate) initial_cluster: Vec<String>,
    /// With an empty data directory: start a new cluster, or join one after `member add`.
    #[arg(long, default_value = "new", value_parser = ["new", "existing"], value_name = "STATE")]
    pub(crate) initial_cluster_state: String,
    /// Distinguishes clusters with the same members.
    #[arg(long, default_value = "conclave-cluster", value_name = "TOKEN")]
    pub(crate) initial_cluster_token: String,
    /// With an empty data directory: join the cluster at this client endpoint. Accepts the client
    /// flags --user, --cacert, --cert and --key.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,...")]
    pub(crate) join: Vec<String>,
    #[command(flatten)]
    pub(crate) srv: SrvArgs,
    /// After permanent quorum loss: start a single-member cluster from this member's data.
    #[arg(long)]
    pub(crate) force_new_cluster: bool,
    /// Maximum number of learners.
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) max_learners: u32,
    /// Save snapshots to this directory, for backups.
    #[arg(long, value_name = "DIR")]
    pub(crate) snapshot_dir: Option<PathBuf>,
    /// Interval between snapshots.
    #[arg(long, default_value = "1h", value_parser = values::interval, value_name = "TIME", requires = "snapshot_dir")]
    pub(crate) snapshot_interval: Duration,
    /// Number of snapshots to keep; 0 keeps all.
    #[arg(
        long,
        default_value = "24",
        value_parser = snapshots_to_keep,
        value_name = "N",
        requires = "snapshot_dir"
    )]
    pub(crate) snapshot_keep: NonZeroUsize,
    /// Leader heartbeat interval, in milliseconds or with a unit.
    #[arg(long, default_value_t = 100, value_parser = values::millis, value_name = "MS")]
    pub(crate) heartbeat_interval: u64,
    /// Election timeout, likewise; defaults to 500 or five heartbeats, whichever is greater.
    #[arg(long, value_parser = values::millis, value_name = "MS")]
    pub(crate) election_timeout: Option<u64>,
    /// Leadership moves to the healthy member with the highest priority.
    #[arg(
        long,
        default_value_t = 0,
        value_name = "N",
        allow_negative_numbers = true
    )]
    pub(crate) leader_priority: u32,
    /// Maximum client request size; at most 33554432 (32 MiB).
    #[arg(long, default_value_t = 1_572_864, value_parser = values::bytes::<usize>, value_name = "BYTES")]
    pub(crate) max_request_bytes: usize,
    /// Maximum operations in each list of a transaction.
    #[arg(long, default_value_t = 128, value_name = "N")]
    pub(crate) max_txn_ops: usize,
    /// How to interpret --auto-compaction-retention.
    #[arg(long, default_value = "periodic", value_parser = ["periodic", "revision"], value_name = "MODE")]
    pub(crate) auto_compaction_mode: String,
    /// History to keep: a time such as 30m (a bare number is hours), or a number
    /// of revisions; 0 keeps all. By default 1,000,000 revisions and 10 minutes.
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) auto_compaction_retention: Option<String>,
    /// Maximum state size, such as 8Gi; 0: 2 GiB; negative: no limit.
    #[arg(
        long,
        default_value_t = 0,
        value_parser = values::quota,
        value_name = "BYTES",
        allow_negative_numbers = true
    )]
    pub(crate) quota_backend_bytes: i64,
    /// Disk space for the bodies of all jobs; by default 8 times the quota. With 0 they stay in memory.
    #[arg(long, value_parser = values::disk_bytes, value_name = "BYTES", allow_negative_numbers = true)]
    pub(crate) queue_disk_bytes: Option<u64>,
    /// Number of log entries between checkpoints; 0 for 100000, or one per KiB of state if that is more.
    #[arg(long, default_value_t = 0, value_name = "ENTRIES")]
    pub(crate) snapshot_count: u64,
    /// Bytes of log kept for members that are down; a member that needs more gets a checkpoint. 0: 1 GiB.
    #[arg(long, default_value_t = 1 << 30, value_parser = values::bytes::<u64>, value_name = "BYTES")]
    pub(crate) log_retention_bytes: u64,
    /// Rate limit for snapshots and for checkpoints sent to members; 0 for none, or at least 1 MiB.
    #[arg(long, default_value_t = 0, value_parser = values::transfer_rate, value_name = "BYTES")]
    pub(crate) transfer_bytes_per_second: u64,
    /// Log requests that take this long, at most one per second; 0 selects the default.
    #[arg(long, default_value = "300ms", value_parser = duration::parse, value_name = "TIME")]
    pub(crate) warning_unary_request_duration: Duration,
    /// Progress notification interval for idle etcd API watchers that request it.
    #[arg(long, default_value = "10m", value_parser = duration::parse, value_name = "TIME")]
    pub(crate) watch_progress_notify_interval: Duration,
    /// Additional URLs for metrics and health, besides the client URLs.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) listen_metrics_urls: Vec<String>,
    /// Set to extensive to include etcd's latency metrics.
    #[arg(long, default_value = "basic", value_name = "LEVEL")]
    pub(crate) metrics: String,
    /// Maximum concurrent streams per client connection; 0: the limit of 131,072.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub(crate) max_concurrent_streams: u32,
    /// Threads that serve clients, at most 64; with 0, the thread that applies writes does. Defaults
    /// to 0 on one or two CPUs, and otherwise to half of them, up to 4.
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = clap::value_parser!(u8).range(..=64))]
    pub(crate) io_threads: Option<u8>,
    /// Ping a gRPC client that has sent nothing for this long; 0: never.
    #[arg(long, default_value = "2h", value_parser = duration::parse, value_name = "TIME")]
    pub(crate) grpc_keepalive_interval: Duration,
    /// Close the connection if idle for this long after a ping; 0: disable pings.
    #[arg(long, default_value = "20s", value_parser = duration::parse, value_name = "TIME")]
    pub(crate) grpc_keepalive_timeout: Duration,
    /// Bcrypt cost for password hashing; each step doubles the time.
    #[arg(long, default_value_t = 10, value_name = "COST")]
    pub(crate) bcrypt_cost: u32,
    /// Auth token type: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m.
    #[arg(long, default_value = "simple", value_name = "KIND")]
    pub(crate) auth_token: String,
    /// Keep a downgrade possible: no member writes what the previous version cannot read. Start
    /// without it to finish an upgrade.
    #[arg(long)]
    pub(crate) hold_upgrade: bool,
    /// Exit with 75 if a listen address or a file that the settings name is missing at the start, so
    /// that a supervisor can retry only that case. An empty file counts as missing.
    #[arg(long)]
    pub(crate) exit_to_retry: bool,
    /// debug, info, warn or error. The audit log is written at every level.
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    pub(crate) log_level: String,
    /// Log format; logs go to stderr.
    #[arg(long, value_enum, default_value = "console", value_name = "FORMAT")]
    pub(crate) log_format: LogFormat,
    /// Only check the settings, and exit with 64 if a start would refuse them. It changes nothing, and
    /// works beside a running member.
    #[arg(long)]
    pub(crate) check: bool,
    /// Set by [`settings`] if the start is in etcd's style.
    #[arg(long, hide = true)]
    pub(crate) etcd_style: bool,
    /// The client port needs protection even then; for `ALLOW_NONE_AUTHENTICATION=no`.
    #[arg(long, hide = true)]
    pub(crate) protect_clients: bool,
    /// Replaces the default of --listen-client-urls; for the image, whose address no operator has chosen.
    #[arg(long, hide = true, value_delimiter = ',')]
    pub(crate) default_listen_client_urls: Vec<String>,
    /// Stop on stdin EOF; for programs that spawn servers.
    #[arg(long, hide = true)]
    pub(crate) stop_on_stdin_eof: bool,
    /// Tell clients that tests may consume the data; for `conclave dev` without --data-dir.
    #[arg(long, hide = true)]
    pub(crate) disposable: bool,
    /// Size of the log's segments; for `conclave dev` on a small disk.
    #[arg(long, hide = true, value_parser = clap::value_parser!(u64).range(1..=16))]
    pub(crate) log_segment_mib: Option<u64>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) access: AccessArgs,
    #[command(flatten)]
    pub(crate) discovery: DiscoveryArgs,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Plain text.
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
    let is_metrics_level = |it: &&str| args.metrics.eq_ignore_ascii_case(it);
    if !args.etcd_style && !["basic", "extensive"].iter().any(is_metrics_level) {
        return Err(Failure::new(USAGE, "--metrics must be basic or extensive"));
    }
    let plan = members::plan(&args, &global)?;
    let retry = Retry(args.exit_to_retry);
    if args.check {
        return check::run(&options(args, &plan), &plan, &global, retry);
    } else if !plan.members.is_empty() {
        if plan.discovers {
            tracing::warn!("ignoring the discovery settings, since --members is set");
        }
        members::run(&options(args, &plan), &plan, retry.0)?;
    } else if let Some((server, shutdown)) = start(args, &plan, global)? {
        server.wait(shutdown).map_err(failure)?;
    }
    Ok(0)
}

/// Starts the server. On first start, joins or discovers the cluster if configured. Returns
/// `None` if a signal ended the wait for the other members.
fn start(
    args: ServeArgs,
    plan: &Plan,
    global: Global,
) -> Result<Option<(Server, Shutdown)>, Failure> {
    let srv = args.srv.clone();
    let discovery = args.discovery.clone();
    let retry = Retry(args.exit_to_retry);
    let mut cluster = Global {
        endpoints: args.join.clone(),
        ..global
    };
    if let Some((user, password)) = plan.login.clone() {
        (cluster.access.login, cluster.access.login_password) = (Some(user), Some(password));
    }
    let mut options = options(args, plan);
    formation::abandon_founding(&options).map_err(failure)?;
    let is_first = storage::is_new(&options.data_dir()) && !options.force_new_cluster;
    let founds = is_first && !plan.must_join && options.initial_cluster_state == ClusterState::New;
    if founds {
        formation::check_founding(&options, plan).map_err(|error| retry.failure(error))?;
    }
    let mut added = None;
    let mut shutdown = Shutdown::on_signals();
    let discovers = is_first && cluster.endpoints.is_empty() && discovery.is_given();
    if !discovers {
        discovery.log_unused();
    }
    if is_first && !cluster.endpoints.is_empty() {
        Server::check(&options).map_err(|error| retry.failure(error))?;
        first_start::check_client_files(&cluster, retry)?;
        added = runtime::run(first_start::join(&mut options, &cluster))?;
    } else if discovers {
        match discovery::bootstrap(&mut options, &discovery, &srv, retry)? {
            Some(signals) => shutdown = signals,
            None => return Ok(None),
        }
    } else if is_first && srv.domain().is_some() {
        runtime::run(first_start::discover(&mut options, &srv))?;
    }
    if founds && !options.is_etcd_style {
        formation::found_alone(&options, plan).map_err(|error| retry.failure(error))?;
    } else if is_first && !discovers && options.initial_cluster_state == ClusterState::New {
        match first_start::await_founders(&options)? {
            Some(signals) => shutdown = signals,
            None => return Ok(None),
        }
    }
    allocator::purge_in_background();
    let started = formation::start_unlisted(&options, founds);
    // Once the member ID is stored in the data directory, the next start reuses it.
    if let Some(id) = added.filter(|_| started.is_err() && storage::is_new(&options.data_dir())) {
        runtime::run(first_start::leave(id, &cluster))?;
    }
    let server = started.map_err(|error| retry.failure(error))?;
    Ok(Some((server, shutdown)))
}

fn options(args: ServeArgs, plan: &Plan) -> Options {
    let creates_root = args.formation.creates_root();
    // In etcd's style, an address that the operator has written out is a choice, unless they ask for users.
    let is_written =
        !args.listen_client_urls.is_empty() || args.default_listen_client_urls.is_empty();
    let chosen = TrustedNetwork {
        clients: args.etcd_style && is_written && !creates_root && !args.protect_clients,
        peers: args.etcd_style,
    };
    let root = plan.login.as_ref().filter(|(user, _)| user == "root");
    let root_password = root.map(|(_, password)| RootPassword(password.clone()));
    let mut options = Options::from(args);
    let access = &mut options.access;
    access.chosen = chosen;
    (access.root_password, access.creates_root) = (root_password, creates_root);
    options
}

impl From<ServeArgs> for Options {
    fn from(args: ServeArgs) -> Options {
        let options = Options {
            name: args.name,
            data_dir: args.data_dir,
            listen_client_urls: Some(args.listen_client_urls)
                .filter(|it| !it.is_empty())
                .unwrap_or(args.default_listen_client_urls),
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
            keeps_founding: args.formation.keep_founding,
            former_holders_stopped: args.formation.former_holders_stopped,
            has_run_file: args.formation.has_run_file,
            is_etcd_style: args.etcd_style,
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
            disposable: args.disposable,
            hold_upgrade: args.hold_upgrade,
            io_threads: args.io_threads.map(usize::from),
            access: args.access.options(),
            peer_skip_client_san_verification: args.tls.peer_skip_client_san_verification,
            transfer_bytes_per_second: args.transfer_bytes_per_second,
            slow_request_threshold: Some(args.warning_unary_request_duration),
            leader_priority: args.leader_priority,
            queue_disk_bytes: args.queue_disk_bytes,
            log_segment_bytes: args.log_segment_mib.map(|it| it << 20),
        };
        args.access.restrict(options)
    }
}

/// Handles SIGXFSZ, so that writes beyond the file size limit return an error, as on a full disk,
/// instead of killing the process.
pub(crate) fn fail_at_size_limit() -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _inside = runtime.enter();
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop)
}

/// Logs to stderr.
fn start_logging(args: &ServeArgs) -> Result<(), Failure> {
    // etcd's levels above error map to error.
    let level = match args.log_level.as_str() {
        "panic" | "fatal" | "dpanic" => "error",
        level => level,
    };
    let usage_error =
        |reason: &str| Failure::new(USAGE, format!("--log-level `{level}`: {reason}"));
    // `EnvFilter` would treat an unknown level as a module name and log nothing else.
    let is_level = |part: &str| part.contains('=') || part.trim().parse::<LevelFilter>().is_ok();
    if !level.split(',').all(is_level) {
        return Err(usage_error("must be debug, info, warn or error"));
    }
    // A later directive for the same target replaces this one, and a less specific one does not.
    let directives = format!("conclave::audit=info,{level}");
    let filter = EnvFilter::try_new(directives).map_err(|error| usage_error(&error.to_string()))?;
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

/// Stops this process on stdin EOF, which means that the parent has exited.
fn stop_on_stdin_eof() {
    let ended = io::copy(&mut io::stdin(), &mut io::sink());
    tracing::info!(?ended, "stdin closed; stopping");
    if let Err(error) = kill_process(getpid(), Signal::TERM) {
        tracing::error!(%error, "failed to stop");
    }
}
