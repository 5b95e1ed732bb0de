//! The command line of `conclave bench`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::common::duration;

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    #[command(subcommand)]
    pub(crate) what: BenchCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Acquire and release locks.
    #[command(
        after_help = "One operation is an acquire and a release, both acknowledged. Verifies\nincreasing tokens and mutual exclusion of exclusive locks.\nExit 0 only if ops > 0 and violations = 0.\n\nExamples:\n  conclave bench lock --clients 64 --seconds 10 --hot -o json\n  conclave bench lock --clients 100000 --owners 100 --hot     (100,000 waiters)\n  conclave bench lock --held 1000000                (with a million locks held)\n  conclave bench lock --hot --shared --held 10000   (next to 10,000 other readers)"
    )]
    Lock(BenchLock),
    /// Campaign and resign.
    #[command(
        after_help = "One operation is a successful campaign and a resignation, both acknowledged. Verifies\nincreasing terms and a single leader. Exit 0 only if ops > 0 and\nviolations = 0.\n\nExample:\n  conclave bench election --clients 64 --seconds 10 --hot -o json"
    )]
    Election(BenchElection),
    /// Put and get values.
    #[command(
        after_help = "Each client has its own key, bench/..., which is deleted afterwards. Verifies\nthat reads return the latest write. Exit 0 only if ops > 0 and\nviolations = 0.\n\nExamples:\n  conclave bench kv --clients 64 --seconds 10\n  conclave bench kv --reads 90 --value-bytes 1000 -o json"
    )]
    Kv(BenchKv),
    /// Enqueue, claim and acknowledge jobs.
    #[command(
        after_help = "One operation is a batch of jobs enqueued, claimed and acknowledged, by clients that\nshare a queue. Verifies that claims are exclusive and that none ends\nunexpectedly. Exit 0 only if ops > 0 and violations = 0.\n\nWith --workers, producers and a worker share one client and session, as in an\napplication, so the client merges their calls. One operation is a job, timed from\nits put to its run. Verifies that each job runs once and is acknowledged.\n\nExamples:\n  conclave bench queue --clients 64 --seconds 10\n  conclave bench queue --clients 64 --workers 64\n  conclave bench queue --batch 64 --size 1000 -o json\n  conclave bench queue --waiting 1000000          (while a million jobs wait)"
    )]
    Queue(BenchQueue),
    /// Get timestamps.
    #[command(
        after_help = "Clients are tasks that request one timestamp at a time. Verifies that each is higher\nthan all received before it was requested. Exit 0 only if ops > 0 and violations = 0.\n\nExample:\n  conclave bench tso --clients 4096 --connections 8 -o json"
    )]
    Tso(BenchTso),
    /// Keep sessions alive; optionally abandon them.
    #[command(
        after_help = "Counts lost sessions. Exit 0 only if none was lost and, with --vanish, all\nexpired in the cluster within their TTL plus 5 s.\n\nExample:\n  conclave bench sessions --sessions 100000 --connections 16 --seconds 300 --vanish"
    )]
    Sessions(BenchSessions),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchLock {
    /// Number of clients, each with one request in flight and, without --owners, its own session.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// Clients per session, each a separate owner.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) owners: u32,
    /// Run duration.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Contend on one lock, so each operation is a handoff. Timing starts once all are waiting.
    #[arg(long)]
    pub(crate) hot: bool,
    /// Acquire the locks as shared. Tokens and exclusion are then not verified.
    #[arg(long, conflicts_with = "limit")]
    pub(crate) shared: bool,
    /// Acquire one permit of a semaphore with this limit, also without verification.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,
    /// Number of locks held in the background. With --hot --shared, they are holders of that lock.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000_000))]
    pub(crate) held: u32,
    /// Number of shared connections; by default 4, or fewer for fewer clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchElection {
    /// Clients, each with its own session and one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// Run duration.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Contend in one election, so each operation is a handoff. Timing starts once all are
    /// candidates.
    #[arg(long)]
    pub(crate) hot: bool,
    /// Number of shared connections; by default 4, or fewer for fewer clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchKv {
    /// Clients, each with one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// Run duration.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Percentage of requests that are linearizable reads; the rest are puts.
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=99))]
    pub(crate) reads: u32,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(8..=1_000_000))]
    pub(crate) value_bytes: u32,
    /// Number of shared connections; by default 4, or fewer for fewer clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchQueue {
    /// Clients, each with its own session and one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// Run duration.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Run one worker with this concurrency; --clients are then producers that put one job per call.
    #[arg(long, value_name = "N", conflicts_with_all = ["batch", "waiting", "delayed", "connections"], value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) workers: Option<u32>,
    /// Jobs per request.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) batch: u32,
    /// Job size in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub(crate) size: u32,
    /// Backlog of lower-priority jobs.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000_000))]
    pub(crate) waiting: u32,
    /// Backlog of delayed jobs.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000_000))]
    pub(crate) delayed: u32,
    /// Number of shared connections; by default 4, or fewer for fewer clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchTso {
    /// Clients, each with one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// Run duration.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Number of shared connections; by default 4, or fewer for fewer clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchSessions {
    /// Number of sessions.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) sessions: u32,
    /// Session TTL.
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,
    /// How long to keep them alive.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Number of shared connections.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: u32,
    /// Then abandon them without closing them, and wait until they expire.
    #[arg(long)]
    pub(crate) vanish: bool,
}
