//! Measures the memory use and notification latency of many concurrent watchers.

use std::{
    error::Error,
    fs,
    time::{Duration, Instant},
};

use etcd_client::{Client, WatchOptions, WatchStream};
use etcd_compat::{Access, Arguments, connect};
use tokio::task::LocalSet;

type Failure = Box<dyn Error>;

/// The number of sequential puts to measure.
const ROUNDS: usize = 21;
/// Time for servers to finish deferred work.
const REST: Duration = Duration::from_secs(2);

/// Opens the watchers, and prints the results as one JSON line.
pub async fn run(endpoints: &[String], arguments: &Arguments) -> Result<(), Failure> {
    let access = Access::new(arguments);
    let connections = arguments.number("connections", 4);
    let mut clients = Vec::new();
    for _ in 0..connections {
        clients.push(connect(endpoints, &access).await?);
    }
    let is_idle = arguments.names.iter().any(|name| name == "idle");
    let many = Many {
        count: arguments.number("watchers", 10_000),
        streams: arguments.number("streams", 100),
        is_idle,
    };
    let pids = arguments.list("pids");
    LocalSet::new().run_until(many.run(clients, &pids)).await
}

struct Many {
    count: usize,
    streams: usize,
    /// Each watcher has its own key, which is never written; otherwise all watch one key.
    is_idle: bool,
}

impl Many {
    async fn run(&self, clients: Vec<Client>, pids: &[String]) -> Result<(), Failure> {
        tokio::time::sleep(REST).await;
        let before = memory(pids);
        let since = Instant::now();
        let mut opening = Vec::new();
        for number in 0..self.streams {
            let client = clients[number % clients.len()].clone();
            let (first, last) = (self.first_of(number), self.first_of(number + 1));
            let is_idle = self.is_idle;
            opening.push(tokio::task::spawn_local(async move {
                open(client, first..last, is_idle)
                    .await
                    .map_err(|e| e.to_string())
            }));
        }
        let mut streams = Vec::new();
        for stream in opening {
            streams.push(stream.await??);
        }
        let opened = since.elapsed();
        tokio::time::sleep(REST).await;
        let taken = memory(pids).saturating_sub(before);
        let mut client = clients[0].clone();
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            let since = Instant::now();
            client.put("watched", "value", None).await?;
            if !self.is_idle {
                streams = self.received(streams).await?;
            }
            times.push(since.elapsed());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        times.sort_unstable();
        println!(
            "{{\"watchers\":{},\"streams\":{},\"idle\":{},\"opened_ms\":{},\
             \"bytes_per_watcher\":{},\"last_told_p50_us\":{},\"last_told_max_us\":{}}}",
            self.count,
            self.streams,
            self.is_idle,
            opened.as_millis(),
            taken / self.count.max(1) as u64,
            times[ROUNDS / 2].as_micros(),
            times[ROUNDS - 1].as_micros(),
        );
        Ok(())
    }

    fn first_of(&self, stream: usize) -> usize {
        self.count * stream / self.streams
    }

    /// Waits until every watcher has received its event.
    async fn received(&self, streams: Vec<WatchStream>) -> Result<Vec<WatchStream>, Failure> {
        let mut waiting = Vec::new();
        for (number, mut stream) in streams.into_iter().enumerate() {
            let watchers = self.first_of(number + 1) - self.first_of(number);
            waiting.push(tokio::task::spawn_local(async move {
                let mut left = watchers;
                while left > 0 {
                    let received = stream.message().await.map_err(|e| e.to_string())?;
                    left -= received.ok_or("stream closed")?.events().len();
                }
                Ok::<_, String>(stream)
            }));
        }
        let mut streams = Vec::new();
        for stream in waiting {
            streams.push(stream.await??);
        }
        Ok(streams)
    }
}

/// Opens a stream with these watchers, and waits until all are confirmed.
async fn open(
    mut client: Client,
    watchers: std::ops::Range<usize>,
    is_idle: bool,
) -> Result<WatchStream, Failure> {
    let key_of = |watcher| {
        if is_idle {
            format!("idle/{watcher:08}")
        } else {
            "watched".to_owned()
        }
    };
    let options = || Some(WatchOptions::new());
    let mut stream = client.watch(key_of(watchers.start), options()).await?;
    stream.message().await?.ok_or("stream closed")?;
    for watcher in watchers.skip(1) {
        stream.watch(key_of(watcher), options()).await?;
        stream.message().await?.ok_or("stream closed")?;
    }
    Ok(stream)
}

/// The resident memory of these processes, in bytes.
fn memory(pids: &[String]) -> u64 {
    let kib = pids.iter().map(|pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let value = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
        value.unwrap_or(0u64)
    });
    kib.sum::<u64>() * 1024
}
