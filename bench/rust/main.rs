//! Tests and benchmarks any etcd v3 API server with the unmodified `etcd-client` crate:
//!
//! ```sh
//! etcd-compat calls --endpoints A,B,C [--may-refuse NAME,NAME]
//! etcd-compat bench --endpoints A,B,C [--clients 64] [--seconds 5] [--keys N] \
//!     [--pids P,P,P] [NAME...]
//! etcd-compat versus --conclave PATH --etcd PATH [--rounds 3] [--seconds 5] [NAME...]
//! etcd-compat versus --conclave PATH --against PATH [--rounds 3] [--seconds 5] [NAME...]
//! etcd-compat watchers --endpoints A,B,C [--watchers 10000] [--streams 100] \
//!     [--pids P,P,P] [idle]
//! ```
//!
//! For TLS and authentication, pass `--certs DIR` (created by `conclave certs DIR`) and
//! `--user NAME:PASSWORD`. `versus` configures its servers with both; its user is `root`.
//!
//! `calls` makes every call in the crate and checks the responses. `bench` prints one JSON line per
//! workload, including server CPU time if `--pids` is given. `versus` benchmarks three-member
//! clusters: Conclave and etcd in turn, or two Conclave builds concurrently. `watchers` opens many
//! watchers on one key, or idle ones on a key each, and reports the memory per watcher and the time
//! until the last is notified.

mod access;
mod bench;
mod calls;
mod versus;
mod watchers;

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use access::Access;
use etcd_client::{Client, Error};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "etcd-compat calls|bench|watchers --endpoints A,B,C [--may-refuse NAME,NAME] \
                     [--clients N] [--connections N] [--seconds S] [--keys N] [--pids P,P] \
                     [--watchers N] [--streams N] [NAME...]
etcd-compat versus --conclave PATH --etcd|--against PATH [--rounds N] [--clients N] \
                     [--connections N] [--seconds S] [--keys N] [--print rounds] [NAME...]
all take: [--certs DIR] [--user NAME:PASSWORD]";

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
const OTHERS: [&str; 9] = [
    "against",
    "certs",
    "conclave",
    "endpoints",
    "etcd",
    "may-refuse",
    "pids",
    "print",
    "user",
];

/// The parsed command line: options and positional names.
struct Arguments {
    options: BTreeMap<String, String>,
    names: Vec<String>,
}

impl Arguments {
    fn read(arguments: impl Iterator<Item = String>) -> Option<Self> {
        let (mut options, mut names) = (BTreeMap::new(), Vec::new());
        let mut arguments = arguments;
        while let Some(argument) = arguments.next() {
            let Some(option) = argument.strip_prefix("--") else {
                names.push(argument);
                continue;
            };
            let value = arguments.next()?;
            let is_number = NUMBERS.contains(&option) && value.parse::<usize>().is_ok();
            if !is_number && !OTHERS.contains(&option) {
                return None;
            }
            options.insert(option.to_owned(), value);
        }
        Some(Self { options, names })
    }

    fn list(&self, option: &str) -> Vec<String> {
        let value = self.options.get(option).map_or("", String::as_str);
        let items = value.split(',').filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    fn number(&self, option: &str, default: usize) -> usize {
        let value = self.options.get(option);
        value.map_or(default, |value| value.parse().expect("already checked"))
    }
}

/// Connects to the endpoints, and waits until they serve requests.
async fn connect(endpoints: &[String], access: &Access) -> Result<Client, Error> {
    const TRIES: u32 = 100;
    let mut client = access.connect(endpoints).await?;
    for _ in 0..TRIES {
        if client.get("a", None).await.is_ok() {
            return Ok(client);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    client.get("a", None).await?;
    Ok(client)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let command = words.next().unwrap_or_default();
    let Some(arguments) = Arguments::read(words) else {
        eprintln!("{USAGE}");
        return ExitCode::from(64);
    };
    let endpoints = arguments.list("endpoints");
    let result = match command.as_str() {
        "calls" if !endpoints.is_empty() => {
            let access = Access::new(&arguments);
            calls::run(&endpoints, access, &arguments.list("may-refuse")).await
        }
        "bench" if !endpoints.is_empty() => bench::run(&endpoints, &arguments).await,
        "versus" => versus::run(&arguments).await,
        "watchers" if !endpoints.is_empty() => watchers::run(&endpoints, &arguments).await,
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("etcd-compat: {error}");
            ExitCode::FAILURE
        }
    }
}
