//! Clients that contend for locks while a test disturbs the cluster, and check the tokens at the end.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::Write,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use conclave_client::{Client, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::eventually;
use tokio::task::JoinSet;

const LOCKS: [&str; 2] = ["left", "right"];

pub const CLIENTS: usize = 6;

/// State shared by the clients of one run.
struct Workers {
    directory: PathBuf,
    stop: AtomicBool,
    /// The lock and token of each acknowledged release.
    released: Mutex<Vec<(&'static str, u64)>>,
}

/// Acquires the locks in rotation, and appends to each lock's file while holding it.
async fn work(worker: usize, client: Client, workers: Arc<Workers>) {
    let options = SessionOptions {
        ttl: Duration::from_secs(5),
        ..SessionOptions::default()
    };
    let mut session = None;
    for round in worker.. {
        if workers.stop.load(Ordering::Relaxed) {
            return;
        }
        let lock = LOCKS[round % LOCKS.len()];
        let current = match session.take() {
            Some(session) => session,
            None => match client.session(options.clone()).await {
                Ok(session) => session,
                Err(_) => continue,
            },
        };
        // An error means that the session has ended.
        if let Ok(guard) = current.lock(lock).await {
            let token = guard.token();
            if !guard.remaining().is_zero() {
                append(&workers.directory.join(lock), token, worker);
            }
            if guard.release().await.is_ok() {
                workers.released.lock().unwrap().push((lock, token));
            }
            session = Some(current);
        }
    }
}

fn append(file: &Path, token: u64, worker: usize) {
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(file)
        .unwrap();
    file.write_all(format!("{token} {worker}\n").as_bytes())
        .unwrap();
}

fn tokens(file: &Path) -> Vec<u64> {
    let lines = fs::read_to_string(file).unwrap();
    lines
        .lines()
        .map(|line| line.split(' ').next().unwrap().parse().unwrap())
        .collect()
}

/// Clients that acquire and release locks until stopped.
pub struct Load {
    workers: Arc<Workers>,
    tasks: JoinSet<()>,
}

impl Load {
    pub fn start(cluster: &Cluster) -> Self {
        let workers = Arc::new(Workers {
            directory: cluster.directory().to_owned(),
            stop: AtomicBool::new(false),
            released: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        for worker in 0..CLIENTS {
            tasks.spawn(work(worker, cluster.client(), Arc::clone(&workers)));
        }
        Self { workers, tasks }
    }

    fn releases(&self) -> usize {
        self.workers.released.lock().unwrap().len()
    }

    /// Waits for `more` further acknowledged releases.
    pub async fn wait_for_progress(&self, more: usize) {
        let before = self.releases();
        eventually("releases", || async {
            (self.releases() > before + more).then_some(())
        })
        .await;
    }

    /// Stops the clients, then asserts that tokens increased and no acknowledged release was lost.
    pub async fn stop_and_check(mut self, cluster: &Cluster) {
        self.workers.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
        let client = cluster.client();
        let session = cluster.session(&client, Duration::from_secs(5)).await;
        let mut newest = BTreeMap::new();
        for lock in LOCKS {
            let tokens = tokens(&self.workers.directory.join(lock));
            assert!(
                tokens.is_sorted_by(|one, next| one < next),
                "tokens of {lock} do not grow"
            );
            let guard = session.lock(lock).await.expect("it is served again");
            assert!(guard.token() > *tokens.last().unwrap());
            newest.insert(lock, guard.token());
            guard.release().await.unwrap();
        }
        let released = self.workers.released.lock().unwrap().clone();
        for (lock, token) in released {
            assert!(token < newest[lock]);
            assert!(
                !client.check(lock, token).await.unwrap(),
                "a release of {lock} was lost"
            );
        }
    }
}
