//! Compares a cluster of Conclave with one of etcd or of another Conclave build, using the same client.
//!
//! Against etcd, the systems take turns on each workload, so each is measured alone. Two builds run
//! concurrently: each gets half of the machine and background load affects both, which makes
//! differences of a few percent visible.

use std::{
    collections::BTreeMap,
    error::Error,
    io::{self, IsTerminal as _},
    thread,
    time::Duration,
};

use etcd_compat::{Access, Arguments};
use tokio::runtime;

use crate::bench::{Bench, Measured};

type Failure = Box<dyn Error>;

/// The members that clients connect to.
const TO: [&str; 2] = ["all", "leader"];

/// A running cluster.
struct Cluster {
    name: &'static str,
    access: Access,
    endpoints: Vec<String>,
    pids: Vec<String>,
}

impl Cluster {
    /// The endpoint of the leader, once all members serve.
    async fn leader(&self) -> Result<String, Failure> {
        const TRIES: u32 = 100;
        for _ in 0..TRIES {
            if let Ok(Some(leader)) = self.look_for_leader().await {
                return Ok(leader);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(format!("{} has no leader", self.name).into())
    }

    async fn look_for_leader(&self) -> Result<Option<String>, etcd_client::Error> {
        let mut leader = None;
        for endpoint in &self.endpoints {
            let mut client = self.access.connect(&[endpoint]).await?;
            let status = client.status().await?;
            if status.header().map(|header| header.member_id()) == Some(status.leader()) {
                leader = Some(endpoint.clone());
            }
        }
        Ok(leader)
    }
}

/// Runs the named workloads, or all, and prints a table of medians, or every round's figures with
/// `--print rounds`.
pub async fn run(arguments: &Arguments) -> Result<(), Failure> {
    let option = |name: &str| arguments.options.get(name).map(String::as_str);
    let (rival, rival_endpoints) = match (option("etcd"), option("against")) {
        (Some(_), None) => ("etcd", arguments.list("etcd")),
        (None, Some(_)) => ("other", arguments.list("against")),
        _ => return Err("exactly one of --etcd A,B,C and --against A,B,C is required".into()),
    };
    let bench = Bench::new(arguments);
    let rounds = arguments.number("rounds", 3);
    let mut clusters = [
        Cluster {
            name: "conclave",
            access: bench.access.without_user(),
            endpoints: arguments.list("endpoints"),
            pids: arguments.list("pids"),
        },
        Cluster {
            name: rival,
            access: bench.access.without_user(),
            endpoints: rival_endpoints,
            pids: arguments.list("peer-pids"),
        },
    ];
    for cluster in &mut clusters {
        cluster.leader().await?;
        bench.access.enable_users(&cluster.endpoints).await?;
        cluster.access = bench.access.clone();
    }
    let mut measured = BTreeMap::<_, Vec<Measured>>::new();
    for round in 0..rounds {
        for (place, name) in bench.names.iter().enumerate() {
            for to in TO {
                progress(&format!("round {} of {rounds}: {name}, {to}", round + 1));
                let mut runs = Vec::new();
                for cluster in &clusters {
                    let endpoints = match to {
                        "leader" => vec![cluster.leader().await?],
                        _ => cluster.endpoints.clone(),
                    };
                    runs.push((cluster.name, endpoints, cluster.pids.clone()));
                }
                let come = match rival {
                    "etcd" => in_turn(&bench, name, runs).await?,
                    _ => at_once(&bench, name, runs)?,
                };
                for (system, came) in come {
                    measured.entry((place, to, system)).or_default().push(came);
                }
            }
        }
        clusters.reverse();
    }
    progress("");
    match option("print") {
        Some("rounds") => print_rounds(&bench.names, &measured),
        _ => print(&bench.names, rival, &measured),
    }
    Ok(())
}

/// A system's name, endpoints and process IDs.
type Run = (&'static str, Vec<String>, Vec<String>);

async fn in_turn(
    bench: &Bench,
    workload: &str,
    runs: Vec<Run>,
) -> Result<Vec<(&'static str, Measured)>, Failure> {
    let mut come = Vec::new();
    for (system, endpoints, pids) in runs {
        come.push((system, bench.run(workload, &endpoints, &pids).await?));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(come)
}

/// Benchmarks all systems concurrently, one thread each.
fn at_once(
    bench: &Bench,
    workload: &str,
    runs: Vec<Run>,
) -> Result<Vec<(&'static str, Measured)>, Failure> {
    let run = |(system, endpoints, pids): Run| {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let came = runtime.block_on(bench.run(workload, &endpoints, &pids));
        came.map(|came| (system, came))
            .map_err(|error| error.to_string())
    };
    thread::scope(|scope| {
        let threads = runs.into_iter().map(|one| scope.spawn(|| run(one)));
        let threads = threads.collect::<Vec<_>>();
        let ended = threads.into_iter().map(|thread| thread.join());
        ended
            .map(|came| Ok(came.map_err(|_| "a client panicked")??))
            .collect()
    })
}

/// Prints the medians. `measured` is keyed by workload index, target members and system.
fn print(
    names: &[String],
    rival: &'static str,
    measured: &BTreeMap<(usize, &str, &str), Vec<Measured>>,
) {
    println!(
        "{:<12} {:<7} {:>11} {:>9} {:>6}   {:>11} {:>9} {:>6}   {:>11} {:>9}",
        "workload",
        "clients",
        "conclave/s",
        format!("{rival}/s"),
        "times",
        "server us",
        rival,
        "times",
        "p50 us",
        rival
    );
    for (place, name) in names.iter().enumerate() {
        for to in TO {
            let of = |system, figure: fn(&Measured) -> u64| {
                median(measured[&(place, to, system)].iter().map(figure).collect())
            };
            let pair = |figure| (of("conclave", figure), of(rival, figure));
            let (rate, cpu, p50) = (
                pair(Measured::ops_s),
                pair(|one| one.server_cpu_us.unwrap_or(0)),
                pair(|one| one.p50_us),
            );
            println!(
                "{name:<12} at {to:<6} {:>9} {:>9} {:>6.2}   {:>11} {:>9} {:>6.2}   {:>11} {:>9}",
                rate.0,
                rate.1,
                times(rate),
                cpu.0,
                cpu.1,
                times(cpu),
                p50.0,
                p50.1
            );
        }
    }
}

/// Prints lines of the form `SYSTEM CASE VALUE`, in the order of the rounds.
fn print_rounds(names: &[String], measured: &BTreeMap<(usize, &str, &str), Vec<Measured>>) {
    for ((place, to, system), rounds) in measured {
        let case = format!("{system} {}-at-{to}", names[*place]);
        for one in rounds {
            println!("{case} {}", one.ops_s());
            println!("{case}-cpu-us {}", one.server_cpu_us.unwrap_or(0));
            println!("{case}-p50-us {}", one.p50_us);
        }
    }
}

/// Shows a progress line, which replaces the previous one.
fn progress(what: &str) {
    if io::stderr().is_terminal() {
        eprint!("\r\x1b[K{what}");
    }
}

fn times((ours, theirs): (u64, u64)) -> f64 {
    ours as f64 / theirs.max(1) as f64
}

fn median(mut figures: Vec<u64>) -> u64 {
    figures.sort_unstable();
    figures.get(figures.len() / 2).copied().unwrap_or(0)
}
