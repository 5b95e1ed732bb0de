//! Errors from validating server options.

use conclave_core::limits::{self, VOTERS_MAX};

use crate::config::{
    address::{Address, Url},
    options::{
        ELECTION_MS_MAX, HEARTBEAT_MS_MAX, HEARTBEAT_MS_MIN, HEARTBEATS_PER_ELECTION_MIN,
        IO_THREADS_MAX, REQUEST_BYTES_MIN,
    },
};

/// An invalid server option.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "documented by the error messages")]
pub enum OptionsError {
    #[error("name `{name}` is empty, too long, or contains `=`, `,` or control characters")]
    BadName { name: String },
    #[error("--{flag}: `{url}`: {what}")]
    BadUrl {
        flag: &'static str,
        url: String,
        what: &'static str,
    },
    #[error("{what}")]
    TlsSettings { what: String },
    #[error("{what}")]
    Unsafe { what: String },
    #[error("--{flag} {what}")]
    Unusable { flag: &'static str, what: String },
    #[error("--auth-token: {what}")]
    AuthToken { what: String },
    #[error(
        "other members have https addresses, but --listen-peer-urls has none: use https there, or \
         set --peer-tls explicitly"
    )]
    PlainPeers,
    #[error("--initial-cluster: `{entry}` is not name=url")]
    BadMember { entry: String },
    #[error("--initial-cluster lists `{name}` twice; a member has only one peer address")]
    DuplicateName { name: String },
    #[error("--initial-cluster assigns {url} to two members")]
    DuplicatePeerUrl { url: Url },
    #[error("--initial-cluster has {members} members; at most {VOTERS_MAX} are supported")]
    TooManyMembers { members: usize },
    #[error("two member IDs collide; change --initial-cluster-token")]
    IdCollision,
    #[error("--name is `{name}`, which --initial-cluster does not list")]
    NotInCluster { name: String },
    #[error("--initial-advertise-peer-urls must be a single address")]
    SeveralPeerUrls,
    #[error(
        "--initial-cluster has {listed} for `{name}`, but --initial-advertise-peer-urls is {advertised}"
    )]
    AdvertiseMismatch {
        name: String,
        listed: Url,
        advertised: Url,
    },
    #[error("--{flag} is required, because {listen} cannot be dialed")]
    NothingToAdvertise { flag: &'static str, listen: Url },
    #[error("listen address {address} is specified twice")]
    ListensTwice { address: Address },
    #[error(
        "--heartbeat-interval is {heartbeat_ms} ms; it must be {HEARTBEAT_MS_MIN} to \
         {HEARTBEAT_MS_MAX}"
    )]
    Heartbeat { heartbeat_ms: u64 },
    #[error(
        "--election-timeout is {election_ms} ms; it must be at least \
         {HEARTBEATS_PER_ELECTION_MIN} times --heartbeat-interval ({heartbeat_ms} ms)"
    )]
    ElectionTooShort { heartbeat_ms: u64, election_ms: u64 },
    #[error("--election-timeout is {election_ms} ms; at most {ELECTION_MS_MAX} ms are allowed")]
    ElectionTooLong { election_ms: u64 },
    #[error(
        "--max-request-bytes is {bytes}; it must be {REQUEST_BYTES_MIN} to {}",
        limits::LARGE_COMMAND_BYTES_MAX
    )]
    RequestBytes { bytes: usize },
    #[error(
        "--max-txn-ops is {operations}; it must be 1 to {}",
        limits::TXN_OPERATIONS_MAX
    )]
    TxnOperations { operations: usize },
    #[error(
        "--auto-compaction-retention: `{text}` is not a duration such as 1h or 30m, or, with \
         --auto-compaction-mode=revision, a number"
    )]
    CompactionRetention { text: String },
    #[error("{threads} I/O threads were requested; at most {IO_THREADS_MAX} are allowed")]
    IoThreads { threads: usize },
}
