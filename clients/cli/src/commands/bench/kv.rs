//! `conclave bench kv`.

use std::rc::Rc;

use conclave_client::{Delete, Error, KeyRange, Kv, Put, SessionOptions};
use serde_json::json;
use tokio::{
    task::{LocalSet, spawn_local},
    time::{Instant, sleep},
};

use super::{ERROR_BACKOFF, all, clients, close, connections, open, tally::RunStats};
use crate::{
    commands::bench::args::BenchKv,
    common::{failure::Failure, global::Global, output::report_line},
};

/// A benchmark client with exclusive use of its key.
struct Worker {
    kv: Kv,
    key: String,
    load: BenchKv,
    tally: Rc<RunStats>,
}

/// Runs the benchmark and prints the results.
pub(super) async fn run(load: BenchKv, global: Global) -> Result<u8, Failure> {
    let connections = connections(load.connections, load.clients);
    let tally = LocalSet::new()
        .run_until(measure(&load, connections, &global))
        .await?;
    let of = json!({
        "bench": "kv",
        "clients": load.clients,
        "reads": load.reads,
        "value_bytes": load.value_bytes,
        "connections": connections,
    });
    tally.report(of, "puts and reads", global.output)
}

async fn measure(
    load: &BenchKv,
    connections: u32,
    global: &Global,
) -> Result<Rc<RunStats>, Failure> {
    let clients = clients(global, connections).await?;
    // The session is only needed for its ID, which makes the key names unique.
    let sessions = open(&clients, 1, &SessionOptions::default()).await?;
    let run = format!("bench/{:x}/", sessions[0].id());
    close(sessions).await?;
    let tally = Rc::new(RunStats::new(Instant::now(), load.seconds));
    let workers = clients.iter().cycle().take(load.clients as usize);
    let running = workers.enumerate().map(|(number, client)| {
        let worker = Worker {
            kv: client.kv(),
            key: format!("{run}{number}"),
            load: load.clone(),
            tally: Rc::clone(&tally),
        };
        spawn_local(worker.work())
    });
    all(running.collect()).await?;
    let keys = Delete::new(KeyRange::prefix(run.clone()));
    if let Err(error) = clients[0].kv().delete(keys).await {
        report_line(&format!("failed to delete the keys under {run}: {error}"));
    }
    Ok(tally)
}

impl Worker {
    async fn work(mut self) {
        // The number written by the last successful put.
        let mut held = None;
        let reads = u64::from(self.load.reads);
        for number in 0_u64.. {
            let began = Instant::now();
            // Spread the reads evenly: at 50%, every second request is a read.
            let is_read = number * reads % 100 + reads >= 100;
            let result = match held {
                Some(held) if is_read => self.read(held).await,
                _ => {
                    let put = self.put(number).await;
                    held = put.is_ok().then_some(number);
                    if put.is_err() {
                        // The failed put may still take effect later, so switch to another key.
                        self.key.push('+');
                    }
                    put
                }
            };
            if result.is_ok() {
                self.tally.record(began);
            }
            if self.tally.is_over() {
                return;
            }
            if let Err(error) = result {
                self.tally.failed(&error);
                sleep(ERROR_BACKOFF).await;
            }
        }
    }

    async fn put(&self, number: u64) -> Result<(), Error> {
        let mut value = vec![b'.'; self.load.value_bytes as usize];
        value[..8].copy_from_slice(&number.to_be_bytes());
        let put = Put::new(self.key.clone(), value);
        self.kv.put(put).await.map(drop)
    }

    /// Reads the key and verifies that it has the last written value.
    async fn read(&self, held: u64) -> Result<(), Error> {
        let found = self.kv.get(self.key.clone()).await?;
        let is_there = found
            .kvs
            .iter()
            .any(|kv| kv.value.starts_with(&held.to_be_bytes()));
        if !is_there {
            RunStats::count(&self.tally.violations);
        }
        Ok(())
    }
}
