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
        after_help = "One operation is an acquire and a release, both acknowledged. Checked meanwhile:\ntokens grow, and nobody else holds. Exit 0 only if ops > 0 and violations = 0.\n\nExamples:\n  conclave bench lock --clients 64 --seconds 10 --hot -o json\n  conclave bench lock --clients 100000 --owners 100 --hot     (a hundred thousand wait)\n  conclave bench lock --held 1000000                (while others hold a million)"
    )]
    Lock(BenchLock),
    /// Campaign and resign.
    #[command(
        after_help = "One operation is a campaign that is won and a resignation, both acknowledged. Checked\nmeanwhile: terms grow, and nobody else leads. Exit 0 only if ops > 0 and\nviolations = 0.\n\nExample:\n  conclave bench election --clients 64 --seconds 10 --hot -o json"
    )]
    Election(BenchElection),
    /// Put and get values.
    #[command(
        after_help = "Each client has a key of its own, bench/..., which is deleted afterwards. Checked\nmeanwhile: what is read is what was put last. Exit 0 only if ops > 0 and\nviolations = 0.\n\nExamples:\n  conclave bench kv --clients 64 --seconds 10\n  conclave bench kv --reads 90 --value-bytes 1000 -o json"
    )]
    Kv(BenchKv),
    /// Put, take and acknowledge jobs.
    #[command(
        after_help = "One operation is a batch of jobs that is put, taken and acknowledged, by clients that\nshare a queue. Checked meanwhile: nobody else has the same job, and no claim ends by\nitself. Exit 0 only if ops > 0 and violations = 0.\n\nExamples:\n  conclave bench queue --clients 64 --seconds 10\n  conclave bench queue --batch 64 --size 1000 -o json\n  conclave bench queue --waiting 1000000          (while a million jobs wait)"
    )]
    Queue(BenchQueue),
    /// Get timestamps.
    #[command(
        after_help = "Clients are tasks that ask for one timestamp at a time. Checked meanwhile: each is higher\nthan all that were there when it was asked for. Exit 0 only if ops > 0 and violations = 0.\n\nExample:\n  conclave bench tso --clients 4096 --connections 8 -o json"
    )]
    Tso(BenchTso),
    /// Keep sessions alive, and perhaps vanish.
    #[command(
        after_help = "Counts the sessions that were lost. Exit 0 only if none was and, with --vanish, all\nhad ended in the cluster within their TTL and 5 s.\n\nExample:\n  conclave bench sessions --sessions 100000 --connections 16 --seconds 300 --vanish"
    )]
    Sessions(BenchSessions),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchLock {
    /// Clients, each with one request in flight, and its own session unless there are
    /// owners.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// Clients that share a session, each as an owner of its own.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) owners: u32,
    /// For how long.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// All on one lock, so that each operation is a hand-off. The time begins when
    /// all wait.
    #[arg(long)]
    pub(crate) hot: bool,
    /// Locks that others hold meanwhile.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000_000))]
    pub(crate) held: u32,
    /// Connections that the clients share; by default 4, or fewer for fewer
    /// clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchElection {
    /// Clients, each with its own session and one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// For how long.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// All in one election, so that each operation is a hand-off. The time begins when
    /// all are candidates.
    #[arg(long)]
    pub(crate) hot: bool,
    /// Connections that the clients share; by default 4, or fewer for fewer
    /// clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchKv {
    /// Clients, each with one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// For how long.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// How many of a hundred requests are linearizable reads; the others are puts.
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=99))]
    pub(crate) reads: u32,
    /// Bytes of a value.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(8..=1_000_000))]
    pub(crate) value_bytes: u32,
    /// Connections that the clients share; by default 4, or fewer for fewer
    /// clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchQueue {
    /// Clients, each with its own session and one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// For how long.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Jobs in a call.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) batch: u32,
    /// Bytes of a job.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub(crate) size: u32,
    /// Jobs that wait meanwhile, with a lower priority.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000_000))]
    pub(crate) waiting: u32,
    /// Jobs that wait for their time meanwhile.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000_000))]
    pub(crate) delayed: u32,
    /// Connections that the clients share; by default 4, or fewer for fewer
    /// clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchTso {
    /// Clients, each with one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// For how long.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Connections that the clients share; by default 4, or fewer for fewer
    /// clients.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchSessions {
    /// How many sessions.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) sessions: u32,
    /// Their TTL.
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,
    /// For how long they are kept.
    #[arg(long, default_value = "10", value_parser = duration::parse)]
    pub(crate) seconds: Duration,
    /// Connections that they share.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: u32,
    /// Then abandon them without closing them, and wait until they expire.
    #[arg(long)]
    pub(crate) vanish: bool,
}
