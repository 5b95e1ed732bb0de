//! `conclave bench tso`.

use std::{cell::Cell, rc::Rc};

use conclave_client::Client;
use serde_json::json;
use tokio::{
    task::{LocalSet, spawn_local},
    time::{Instant, sleep},
};

use super::{ERROR_BACKOFF, all, clients, connections, tally::RunStats};
use crate::{
    commands::bench::args::BenchTso,
    common::{failure::Failure, global::Global},
};

/// Runs the benchmark and prints the results.
pub(super) async fn run(load: BenchTso, global: Global) -> Result<u8, Failure> {
    let connections = connections(load.connections, load.clients);
    let clients = clients(&global, connections).await?;
    let tally = Rc::new(RunStats::new(Instant::now(), load.seconds));
    let highest = Rc::new(Cell::new(0));
    let running = async {
        let tasks = clients.iter().cycle().take(load.clients as usize);
        let tasks = tasks.map(|client| {
            let client = client.clone();
            let tally = Rc::clone(&tally);
            let highest = Rc::clone(&highest);
            spawn_local(request_timestamps(client, tally, highest))
        });
        all(tasks.collect()).await
    };
    LocalSet::new().run_until(running).await?;
    let of = json!({
        "bench": "tso",
        "clients": load.clients,
        "connections": connections,
    });
    tally.report(of, "timestamps", global.output)
}

/// Requests timestamps sequentially. Each must exceed all that any client had received before the
/// request was sent.
async fn request_timestamps(client: Client, tally: Rc<RunStats>, highest: Rc<Cell<u64>>) {
    while !tally.is_over() {
        let began = Instant::now();
        let before = highest.get();
        match client.timestamp().await {
            Ok(timestamp) => {
                if timestamp <= before {
                    RunStats::count(&tally.violations);
                }
                highest.set(timestamp.max(highest.get()));
                tally.record(began);
            }
            Err(_) if tally.is_over() => return,
            Err(error) => {
                tally.failed(&error);
                // Inline, the timer would enlarge every task, and cache misses dominate here.
                Box::pin(sleep(ERROR_BACKOFF)).await;
            }
        }
    }
}
