//! Benchmarks running etcd v3 API servers with the unmodified `etcd-client` crate. Its manifest is
//! `tests/etcd/rust/Cargo.toml`.
//!
//! `bench` prints one JSON line per workload, including server CPU time if `--pids` is given.
//! `versus` compares two clusters: Conclave and etcd in turn, or two Conclave builds concurrently.
//! `watchers` opens many watchers on one key, or idle ones on a key each, and reports the memory per
//! watcher and the time until the last is notified.
//!
//! For TLS and authentication, pass `--certs DIR` (created by `conclave certs DIR`) and
//! `--user NAME:PASSWORD`. `versus` creates that user, whose name must be `root`, in both clusters.

mod bench;
mod versus;
mod watchers;

use std::process::ExitCode;

use etcd_compat::Arguments;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "\
rust-bench bench [--clients 64] [--seconds 5] [--keys N] [WORKLOAD...]
rust-bench versus --etcd|--against A,B,C [--peer-pids P,P,P] [--rounds 3] [--print rounds] \
[the arguments of bench]
rust-bench watchers [--watchers 10000] [--streams 100] [idle]
all take: --endpoints A,B,C [--pids P,P,P] [--connections 4] [--certs DIR] [--user NAME:PASSWORD]";

/// Numeric options; `OTHERS` has the rest.
const NUMBERS: [&str; 7] = [
    "clients",
    "connections",
    "keys",
    "rounds",
    "seconds",
    "streams",
    "watchers",
];
const OTHERS: [&str; 8] = [
    "against",
    "certs",
    "endpoints",
    "etcd",
    "peer-pids",
    "pids",
    "print",
    "user",
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let command = words.next().unwrap_or_default();
    let Some(arguments) = Arguments::read(words, &NUMBERS, &OTHERS) else {
        eprintln!("{USAGE}");
        return ExitCode::from(64);
    };
    let endpoints = arguments.list("endpoints");
    let result = match command.as_str() {
        "bench" if !endpoints.is_empty() => bench::run(&endpoints, &arguments).await,
        "versus" if !endpoints.is_empty() => versus::run(&arguments).await,
        "watchers" if !endpoints.is_empty() => watchers::run(&endpoints, &arguments).await,
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rust-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
