//! Server options: plain data that is validated once and turned into [`Settings`].
//!
//! Names and meanings follow etcd's flags, so startup scripts carry over. Known differences: each
//! member has exactly one peer address, and omitted addresses are derived where unambiguous.

mod access;
mod validate;

use std::{collections::BTreeSet, ops::RangeInclusive, path::PathBuf, thread, time::Duration};

use conclave_core::{allowance::Allowance, cluster_formation::Listed, limits, replica::Retention};
use conclave_tls::Protocol;

pub use conclave_core::limits::VOTERS_MAX;

pub use self::{
    access::{AccessOptions, ClientCertUser, QueueNames, RootPassword},
    validate::{check_name, parse_member},
};
pub use crate::config::{
    address::{Address, Url},
    backups::Backups,
    error::OptionsError,
    exposure::TrustedNetwork,
    issuers::AuthIssuers,
    keepalive::Keepalive,
    retention::CompactionMode,
    tls::{PeerTls, TlsOptions},
    topology::{Member, Topology},
};
use crate::config::{
    jwt::JwtOptions,
    retention::retention,
    tls::{Port, Tls},
};

/// The default member name.
pub(crate) const DEFAULT_NAME: &str = conclave_core::cluster_formation::DEFAULT_NAME;
/// The longest member name. It is well above any host name, and bounds the cluster configuration,
/// which peers exchange in their greetings.
const MEMBER_NAME_BYTES_MAX: usize = 1_024;
/// Below this, OS timer precision matters more than the setting.
pub(super) const HEARTBEAT_MS_MIN: u64 = 10;
/// etcd's value if the option is 0, which does not mean "never".
const WATCH_PROGRESS_MS_DEFAULT: u64 = 10 * 60 * 1_000;
/// etcd's minimum. More frequent notifications only waste traffic.
const WATCH_PROGRESS_MS_MIN: u64 = 100;
/// A single late heartbeat must not start an election.
pub(super) const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
/// The default, unless [`HEARTBEATS_PER_ELECTION_MIN`] heartbeats take longer. It is half of
/// etcd's, for a quicker failover, and the least that the default heartbeat interval allows.
const ELECTION_MS_DEFAULT: u64 = 500;
/// With a longer timeout, a dead leader would stop the service for minutes.
pub(super) const ELECTION_MS_MAX: u64 = 50_000;
/// Above this, no allowed election timeout would be long enough.
pub(super) const HEARTBEAT_MS_MAX: u64 = ELECTION_MS_MAX / HEARTBEATS_PER_ELECTION_MIN;
/// A smaller limit would reject requests with maximum-length names.
pub(super) const REQUEST_BYTES_MIN: usize = 64 << 10;
/// The costs that bcrypt defines.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;
/// As in etcd; takes about 50 ms.
const BCRYPT_COST_DEFAULT: u32 = 10;
/// Login tokens signed by the cluster.
const SIMPLE: &str = "simple";
/// Additional hosts in a self-signed certificate.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// More threads would only compete for CPU time.
pub(super) const IO_THREADS_MAX: usize = 64;

/// Server configuration. [`Options::default`] is a single-member cluster on localhost. Empty lists
/// and `None` are derived from the other options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The member's name; must be one of those in `initial_cluster`.
    pub name: String,
    /// Where the member stores its log; by default `NAME.conclave`.
    pub data_dir: Option<PathBuf>,
    /// Where to listen for clients, as `http://host:port`, `https://host:port` or `unix://path`; by
    /// default `http://localhost:2379`.
    pub listen_client_urls: Vec<String>,
    /// Additional client addresses. etcd serves only HTTP on these and only gRPC on the others;
    /// this server serves both on all.
    pub listen_client_http_urls: Vec<String>,
    /// The addresses advertised to clients; by default `listen_client_urls`.
    pub advertise_client_urls: Vec<String>,
    /// Where to listen for the other members; by default `http://localhost:2380`.
    pub listen_peer_urls: Vec<String>,
    /// The single address that peers dial. Must match `initial_cluster`, which is the default.
    pub initial_advertise_peer_urls: Vec<String>,
    /// Every member as `name=url`; by default only this one. Must be the same on all members. Like
    /// all `initial_` options, it applies only to a new data directory.
    pub initial_cluster: Vec<String>,
    /// Whether an empty data directory may start a cluster.
    pub initial_cluster_state: ClusterState,
    /// Distinguishes clusters that have the same members.
    pub initial_cluster_token: String,
    /// Whether to form a new single-member cluster from this member's data.
    pub force_new_cluster: bool,
    /// Whether a restore or a forced start continues the old cluster, although it shares no member's name
    /// and address with it.
    pub keeps_founding: bool,
    /// Whether a restore by hand or a forced start grants at once, since no former holder is at work.
    pub former_holders_stopped: bool,
    /// A file outside of the data directory, whose existence forbids founding an empty cluster.
    pub has_run_file: Option<PathBuf>,
    /// Whether the settings are meant for etcd, which ignores some that are otherwise rejected.
    pub is_etcd_style: bool,
    /// Maximum number of learners (non-voting members).
    pub max_learners: u32,
    /// Periodic snapshots, if enabled.
    pub backups: Option<Backups>,
    /// Maximum open calls per client connection; 0 means as many as possible.
    pub max_concurrent_streams: u32,
    /// Whether metrics include call latencies.
    pub times_calls: bool,
    /// The leader's heartbeat interval in milliseconds.
    pub heartbeat_interval_ms: u64,
    /// Election timeout in milliseconds. 0 means 500, or five heartbeats if that is longer.
    pub election_timeout_ms: u64,
    /// Where to serve metrics and health in addition to the client addresses.
    pub listen_metrics_urls: Vec<String>,
    /// Maximum client request size in bytes.
    pub max_request_bytes: usize,
    /// Maximum operations in each list of an etcd transaction.
    pub max_txn_ops: usize,
    /// The unit of `auto_compaction_retention`.
    pub auto_compaction_mode: CompactionMode,
    /// How much history automatic compaction retains; `0` retains everything. By default the newest
    /// 1,000,000 revisions and 10 minutes.
    pub auto_compaction_retention: Option<String>,
    /// State size in bytes above which commands that grow it are rejected. 0 means 2 GiB; a
    /// negative number means unlimited.
    pub quota_backend_bytes: i64,
    /// Log entries between checkpoints. 0 means 100,000, or one per KiB of the state if that is more.
    pub snapshot_count: u64,
    /// Bytes of log retained for offline members. A member that needs older entries gets a
    /// checkpoint instead. 0 means 1 GiB.
    pub log_retention_bytes: u64,
    /// Progress notification interval for idle watchers with `progress_notify`, in milliseconds. 0
    /// means 10 minutes; the minimum is 100.
    pub watch_progress_notify_interval_ms: u64,
    /// When to ping silent clients and close their connections.
    pub keepalive: Keepalive,
    /// TLS for `https` client addresses.
    pub client_tls: TlsOptions,
    /// TLS between members.
    pub peer_tls: TlsOptions,
    /// Whether peer connections use TLS; by default follows the schemes of `listen_peer_urls`.
    pub peer_tls_mode: Option<PeerTls>,
    /// TLS versions and cipher suites for all ports.
    pub tls_protocol: Protocol,
    /// Validity of self-signed certificates, in years.
    pub self_signed_cert_validity: u32,
    /// The bcrypt cost for hashing passwords, from 4 to 31.
    pub bcrypt_cost: u32,
    /// The token type: `simple`, or `jwt,` followed by settings as in etcd.
    pub auth_token: String,
    /// Whether the data is deleted when the server stops. It tells clients that tests may consume it.
    pub disposable: bool,
    /// Whether to keep a rollback to the previous version possible.
    pub hold_upgrade: bool,
    /// Threads that serve clients; with 0, the node thread does. Defaults to 0 on one or two CPUs,
    /// where context switches cost more than they gain, and otherwise to half the CPUs, up to 4.
    pub io_threads: Option<usize>,
    /// Who may reach the server, and what it shows to them.
    pub access: AccessOptions,
    /// Accept a peer whose certificate does not match its source address.
    pub peer_skip_client_san_verification: bool,
    /// The maximum rate of each snapshot, and of each checkpoint sent to a member. 0 means no limit.
    pub transfer_bytes_per_second: u64,
    /// Log unary calls that take this long, at most one per second. `None` and zero mean 300 ms.
    pub slow_request_threshold: Option<Duration>,
    /// A leader hands over to a member with a higher priority, once that one has proved stable.
    pub leader_priority: u32,
    /// The most that the bodies of all jobs may take on disk. `None` means eight times the quota.
    /// With 0, new bodies stay in memory and count towards the quota.
    pub queue_disk_bytes: Option<u64>,
    /// The size of the log's segments, to which the disk's reserve is proportional. `None` means 16 MiB.
    pub log_segment_bytes: Option<u64>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: DEFAULT_NAME.to_owned(),
            data_dir: None,
            listen_client_urls: Vec::new(),
            listen_client_http_urls: Vec::new(),
            advertise_client_urls: Vec::new(),
            listen_peer_urls: Vec::new(),
            initial_advertise_peer_urls: Vec::new(),
            initial_cluster: Vec::new(),
            initial_cluster_state: ClusterState::New,
            initial_cluster_token: "conclave-cluster".to_owned(),
            force_new_cluster: false,
            keeps_founding: false,
            former_holders_stopped: false,
            has_run_file: None,
            is_etcd_style: false,
            max_learners: 1,
            backups: None,
            max_concurrent_streams: 0,
            times_calls: false,
            heartbeat_interval_ms: 100,
            election_timeout_ms: 0,
            listen_metrics_urls: Vec::new(),
            max_request_bytes: limits::COMMAND_BYTES_MAX,
            max_txn_ops: limits::TXN_OPERATIONS_DEFAULT,
            auto_compaction_mode: CompactionMode::default(),
            auto_compaction_retention: None,
            quota_backend_bytes: 0,
            snapshot_count: 0,
            log_retention_bytes: limits::LOG_BYTES_MAX,
            watch_progress_notify_interval_ms: 0,
            keepalive: Keepalive::default(),
            client_tls: TlsOptions::default(),
            peer_tls: TlsOptions::default(),
            peer_tls_mode: None,
            tls_protocol: Protocol::default(),
            self_signed_cert_validity: 1,
            bcrypt_cost: BCRYPT_COST_DEFAULT,
            auth_token: SIMPLE.to_owned(),
            disposable: false,
            hold_upgrade: false,
            io_threads: None,
            access: AccessOptions::default(),
            peer_skip_client_san_verification: false,
            transfer_bytes_per_second: 0,
            slow_request_threshold: None,
            leader_priority: 0,
            queue_disk_bytes: None,
            log_segment_bytes: None,
        }
    }
}

/// How to treat an empty data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// The cluster is new, so an empty directory is expected.
    New,
    /// The cluster is already running, and this member was added to it but has not started yet.
    Existing,
}

/// Validated options, with defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// See [`Options::name`].
    pub name: String,
    /// See [`Options::data_dir`](field@Options::data_dir).
    pub data_dir: PathBuf,
    /// See [`Options::initial_cluster_state`].
    pub cluster_state: ClusterState,
    /// At least one.
    pub listen_client: Vec<Address>,
    /// At least one.
    pub advertise_client: Vec<Address>,
    /// At least one.
    pub listen_peer: Vec<Address>,
    /// May be empty.
    pub listen_metrics: Vec<Address>,
    /// The cluster's members at process start.
    pub topology: Topology,
    /// See [`Options::heartbeat_interval_ms`].
    pub heartbeat_ms: u64,
    /// See [`Options::election_timeout_ms`].
    pub election_ms: u64,
    /// See [`Options::max_request_bytes`].
    pub max_request_bytes: usize,
    /// See [`Options::max_txn_ops`].
    pub max_txn_ops: usize,
    /// How much history automatic compaction retains; `None` retains everything.
    pub retention: Option<Retention>,
    /// State size in bytes above which commands that grow it are rejected.
    pub quota_bytes: u64,
    /// Entries between checkpoints, at least 1. See [`Options::snapshot_count`] for a large state.
    pub snapshot_count: u64,
    /// Bytes of log retained for offline members, at least 1.
    pub log_retention_bytes: u64,
    /// See [`Options::watch_progress_notify_interval_ms`].
    pub watch_progress_ms: u64,
    /// See [`Options::keepalive`].
    pub keepalive: Keepalive,
    /// Client TLS settings; `None` for plaintext only.
    pub client_tls: Option<Tls>,
    /// Peer TLS settings; `None` for plaintext only.
    pub peer_tls: Option<Tls>,
    /// Whether peer connections use TLS.
    pub peer_mode: PeerTls,
    /// Whether client TLS is configured but no address uses it.
    pub(crate) idle_client_tls: bool,
    /// Whether peer TLS is configured but unused.
    pub(crate) idle_peer_tls: bool,
    /// See [`Options::bcrypt_cost`].
    pub bcrypt_cost: u32,
    /// JWT settings; `None` for simple tokens.
    pub jwt: Option<JwtOptions>,
    /// See [`Options::disposable`].
    pub disposable: bool,
    /// See [`Options::hold_upgrade`].
    pub hold_upgrade: bool,
    /// See [`Options::has_run_file`].
    pub has_run_file: Option<PathBuf>,
    /// See [`Options::max_learners`].
    pub max_learners: u32,
    /// See [`Options::backups`].
    pub backups: Option<Backups>,
    /// See [`Options::max_concurrent_streams`].
    pub max_concurrent_streams: u32,
    /// See [`Options::io_threads`].
    pub io_threads: usize,
    /// See [`Options::access`].
    pub access: AccessOptions,
    /// See [`Options::peer_skip_client_san_verification`].
    pub peer_skip_client_san_verification: bool,
    /// See [`Options::transfer_bytes_per_second`].
    pub transfer_bytes_per_second: u64,
    /// See [`Options::slow_request_threshold`].
    pub slow_request_threshold: Option<Duration>,
    /// See [`Options::leader_priority`].
    pub leader_priority: u32,
    /// See [`Options::queue_disk_bytes`].
    pub queue_disk_bytes: u64,
    /// See [`Options::log_segment_bytes`].
    pub log_segment_bytes: Option<u64>,
    /// Whether `snapshot_count` was left to its default, which a large state raises.
    pub(crate) scales_snapshot_count: bool,
    /// The entries of `--members`, if any.
    pub(crate) list: Vec<Listed>,
    /// The number of voters that a new cluster awaits before it serves clients.
    pub(crate) voters_needed: usize,
}

impl Settings {
    /// How this member divides its memory.
    pub(crate) fn allowance(&self) -> Allowance {
        Allowance::new(self.quota_bytes, self.max_request_bytes)
    }

    /// The advertised addresses that are wildcards. A machine that dials one reaches itself.
    pub(crate) fn advertised_wildcards(&self) -> impl Iterator<Item = &Url> {
        let clients = self.advertise_client.iter().filter_map(Address::url);
        let advertised = clients.chain([&self.topology.own().peer_url]);
        advertised.filter(|url| url.is_wildcard())
    }
}
