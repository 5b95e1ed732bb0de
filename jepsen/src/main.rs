//! Workloads, faults and checkers for Conclave. They run in two environments, which share the
//! checkers: a deterministic simulator, and real processes ([`real`]).
//!
//! One run of the simulator is one seed: three or five servers, clients and an operator in one
//! thread, with simulated time. The replica with consensus, sessions and locks (`conclave_core`,
//! `conclave_primitives`), the write-ahead log with its recovery, and the client library's logic of
//! sessions and requests are the real code. Everything below them is a model:
//!
//! - **network**: each message between servers, and each call, answer and event of a client, has
//!   its own delay. Some are lost, doubled or reordered. Partitions split the cluster, isolate the
//!   leader, or cut one direction. Connections break.
//! - **disk**: writes that were not synced may be lost, sector by sector. Syncs take time, and may
//!   be slow or fail, which ends the process. Checkpoints and logs may be damaged at rest.
//! - **processes**: one server or all crash and restart, or pause while messages wait.
//! - **clocks**: each server and client has its own rate, within 5 % of true time, and its own
//!   zero. A server's clock may start anew when its machine restarts.
//!
//! A run has three phases. First faults occur. Then they stop, and every client must be served
//! again. Then clients finish, and nothing may be left over. The promises that are checked are in
//! [`checkers`].
//!
//! Not modelled: gRPC and its connections, threads, full disks, a server that loses its whole disk,
//! restores, and processor time. Other tests cover those with real processes.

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

/// Tests Conclave against its promises.
#[derive(Debug, Parser)]
#[command(name = "conclave-jepsen", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Simulates a row of seeds.
    ///
    /// Exits with 0 if no promise was broken and (from 20 seeds) every fault and
    /// operation occurred, 1 if one was broken, 2 for wrong usage, 3 if the
    /// harness failed or something never occurred.
    Sim(runner::Options),
    /// Simulates every planted bug until a checker finds it. Needs the feature `plants`.
    ///
    /// Exits with 0 if each is found, 1 if one is not, 3 if the harness failed.
    Plants(plants::Options),
    /// Hurts a cluster of real servers while real clients use it.
    #[command(after_help = real::HELP)]
    Real(real::Options),
    /// Runs one worker that does jobs for `real` and reports them.
    #[command(hide = true)]
    Worker(real::worker::Options),
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Sim(options) => runner::run(&options),
        Command::Plants(options) => plants::run(&options),
        Command::Real(options) => real::run(&options),
        Command::Worker(options) => real::worker::run(&options),
    }
}
