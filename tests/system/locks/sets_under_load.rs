//! Many clients take overlapping sets of locks, named in random order, while leaders are killed.
//!
//! The test kills three leaders. `CONCLAVE_SETS_SECONDS` makes it continue for that long.

use std::{
    env,
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use conclave_client::Session;
use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, eventually, ready};
use tokio::{task::JoinSet, time::sleep};

const CLIENTS: usize = 64;
const LOCKS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const KILLS_MIN: usize = 3;

/// What the clients have seen.
#[derive(Default)]
struct Seen {
    is_held: [bool; LOCKS.len()],
    last_token: [u64; LOCKS.len()],
    /// The number of grants by client.
    grants: Vec<u64>,
    longest_wait: Duration,
    stops: bool,
}

impl Seen {
    fn take(&mut self, lock: usize, token: u64) {
        assert!(!self.is_held[lock], "{} has two holders", LOCKS[lock]);
        assert!(token > self.last_token[lock], "{token} was overtaken");
        (self.is_held[lock], self.last_token[lock]) = (true, token);
    }
}

/// The session outlives every election, so no call may fail.
async fn work(client: usize, session: Session, seen: Arc<Mutex<Seen>>) {
    while !seen.lock().unwrap().stops {
        let (mut locks, random) = (Vec::from_iter(0..LOCKS.len()), RandomState::new());
        locks.sort_by_key(|lock| random.hash_one(lock));
        let set = [locks[0], locks[1], locks[2]];
        let [first, second, third] = set.map(|lock| LOCKS[lock]);
        let requested_at = Instant::now();
        let guard = session.lock(first).with(second).with(third).await.unwrap();
        {
            let mut seen = seen.lock().unwrap();
            for lock in set {
                seen.take(lock, guard.token());
            }
            seen.grants[client] += 1;
            seen.longest_wait = seen.longest_wait.max(requested_at.elapsed());
        }
        sleep(Duration::from_millis(1)).await;
        for lock in set {
            seen.lock().unwrap().is_held[lock] = false;
        }
        guard.release().await.unwrap();
    }
    session.close().await.unwrap();
}

/// Waits for two more grants to each client, so that one was also requested after this call.
async fn all_progress(seen: &Mutex<Seen>) {
    let before = seen.lock().unwrap().grants.clone();
    eventually("progress of every client", || async {
        let seen = seen.lock().unwrap();
        let mut pairs = seen.grants.iter().zip(&before);
        pairs.all(|(now, then)| *now >= then + 2).then_some(())
    })
    .await;
}

#[tokio::test]
#[expect(clippy::print_stderr, reason = "a long run reports its figures")]
#[ignore = ".ci/run failovers"]
async fn random_sets_neither_deadlock_nor_overlap_while_leaders_are_killed() {
    let seconds = env::var("CONCLAVE_SETS_SECONDS").map_or(0, |it| it.parse().unwrap());
    let mut cluster = Cluster::ready("sets-load", 3).await;
    let seen = Arc::new(Mutex::new(Seen {
        grants: vec![0; CLIENTS],
        ..Seen::default()
    }));
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let session = cluster.session(&cluster.client(), 2 * TIMEOUT).await;
        clients.spawn(work(client, session, Arc::clone(&seen)));
    }
    let (began, mut kills) = (Instant::now(), 0);
    while kills < KILLS_MIN || began.elapsed().as_secs() < seconds {
        all_progress(&seen).await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        kills += 1;
        all_progress(&seen).await;
        cluster.spawn(leader);
        ready(cluster.ports(leader).0).await;
    }
    seen.lock().unwrap().stops = true;
    let ended = tokio::time::timeout(TIMEOUT, clients.join_all());
    ended.await.unwrap();
    assert_eq!(cluster.client().locks().await.unwrap(), []);
    let seen = seen.lock().unwrap();
    eprintln!(
        "{:.0?}, {kills} leaders killed, {} sets granted, {} to {} per client, longest wait {:.1?}",
        began.elapsed(),
        seen.grants.iter().sum::<u64>(),
        seen.grants.iter().min().unwrap(),
        seen.grants.iter().max().unwrap(),
        seen.longest_wait,
    );
}
