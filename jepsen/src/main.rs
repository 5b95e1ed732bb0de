//! Workloads, faults and checkers for Conclave. Two environments share the checkers: a
//! deterministic simulator, and real processes ([`real`]).
//!
//! For each seed, the simulator runs three or five servers, clients and an operator on one thread,
//! in simulated time. The replica with consensus, sessions and locks (`conclave_core`,
//! `conclave_primitives`), the write-ahead log with its recovery, and the client library's session
//! and request logic are the real code. Everything below them is modelled:
//!
//! - **network**: each peer message, and each client request, response and event, has its own
//!   delay. Some are lost, duplicated or reordered. Partitions split the cluster, isolate the
//!   leader, or block one direction. Connections break.
//! - **disk**: unsynced writes may be lost, sector by sector. Syncs take time, and may be slow or
//!   fail, which ends the process. Checkpoints and logs may be corrupted at rest. In some seeds,
//!   disks are small and fill up.
//! - **processes**: one server or all crash and restart, or pause while messages queue up.
//! - **clocks**: each server and client has its own rate, within 5 % of true time, and its own
//!   offset. A server's clock may reset when its machine restarts.
//!
//! A run has three phases. First, faults are injected. Then they stop, and every client must be
//! served again. Finally, clients finish, and nothing may be left over. See [`checkers`] for the
//! invariants.
//!
//! Not modelled: gRPC and its connections, threads, and CPU time. Restores, and the loss or copy of
//! an entire disk, are modelled only without Raft. Other tests cover those with real processes.

mod checkers;
mod output;
mod plants;
mod real;
mod rng;
mod runner;
mod sim;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Tests Conclave's guarantees under faults.
#[derive(Debug, Parser)]
#[command(name = "conclave-jepsen", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Simulates a range of seeds. Each draws its workloads and faults.
    ///
    /// Exits with 0 if no invariant was violated and (with --seeds 500 or more) every fault and
    /// operation occurred, 1 on a violation, 2 on a usage error, 3 if the harness failed or a fault
    /// or operation never occurred.
    Sim(runner::Options),
    /// Simulates servers that found and join clusters, while disks and DNS records change.
    ///
    /// `sim` runs a few such seeds for each of its own. Exits with 0 if no invariant was violated,
    /// and 1 on a violation.
    Formation(sim::formation::command::Options),
    /// Simulates every planted bug until a checker finds it. Needs the feature `plants`.
    ///
    /// Exits with 0 if each is found, 1 if one is not, 3 if the harness failed.
    Plants(plants::Options),
    /// Injects faults into a cluster of real servers while real clients use it.
    #[command(after_help = real::HELP)]
    Real(real::Options),
    /// Runs one worker that processes jobs for `real` and reports them.
    #[command(hide = true)]
    Worker(real::worker::Options),
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Sim(options) => runner::run(&options),
        Command::Formation(options) => sim::formation::command::run(&options),
        Command::Plants(options) => plants::run(&options),
        Command::Real(options) => real::run(&options),
        Command::Worker(options) => real::worker::run(&options),
    }
}
