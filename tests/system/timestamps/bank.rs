//! Runs the example of transactions across two clusters while clients are killed mid-transaction,
//! and leaders and an entire cluster are killed too.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use conclave_client::{Client, Delete, Error::SessionLost, Get, KeyRange};
use conclave_harness::Cluster;
use conclave_testkit::eventually;
use tokio::{
    runtime,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::support::snapshots;

#[expect(dead_code, reason = "its `main` is for people")]
#[path = "../../../clients/rust/examples/bank/main.rs"]
mod example;

use example::{Error, Store, TOTAL, open, total, transfer};

static STOPS: AtomicBool = AtomicBool::new(false);
static TRANSFERS: AtomicU64 = AtomicU64::new(0);
static COUNTED: AtomicU64 = AtomicU64::new(0);

/// Makes transfers, and abandons some of them at arbitrary points.
async fn make_transfers(store: Store) {
    for attempt in 0_u64.. {
        if STOPS.load(Ordering::Relaxed) {
            return;
        }
        let time_limit = Duration::from_millis(if attempt % 4 == 0 {
            attempt % 23
        } else {
            5_000
        });
        if matches!(timeout(time_limit, transfer(&store)).await, Ok(Ok(()))) {
            TRANSFERS.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn count(store: Store) {
    while !STOPS.load(Ordering::Relaxed) {
        if let Ok(seen) = total(&store).await {
            assert_eq!(seen, TOTAL);
            COUNTED.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn collect(store: Store) {
    while !STOPS.load(Ordering::Relaxed) {
        store.collect(Duration::ZERO).await.ok();
        sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn collection_spares_a_hold_and_stops_a_transaction_that_lost_its_pin() {
    let cluster = Cluster::start("bank-collection", 1);
    let client = cluster.client();
    let store = Store::new(vec![client.clone()]);
    let write = async |value: Option<&str>| {
        let mut transaction = store.begin().await?;
        match value {
            Some(value) => transaction.put("k", value),
            None => transaction.delete("k"),
        }
        transaction.commit().await
    };
    let collected = async || {
        let collector = Store::new(vec![client.clone()]);
        collector.collect(Duration::ZERO).await.unwrap();
        let versions = Get::new(KeyRange::prefix("bank/data/")).count_only();
        (collector, client.kv().get(versions).await.unwrap().count)
    };
    eventually("a write", || async { write(Some("a")).await.ok() }).await;
    write(Some("b")).await.unwrap();
    let mut paused = store.begin().await.unwrap();
    let (at, gc) = (paused.pin.timestamp(), store.safe_point().await.unwrap());
    gc.hold("h", at, Duration::from_secs(600)).await.unwrap();
    write(None).await.unwrap();
    for session in client.sessions().await.unwrap() {
        client.leases().revoke(session.session_id).await.ok();
    }

    let (collector, versions) = collected().await;
    assert_eq!(versions, 2);
    assert_eq!(paused.get("k").await.unwrap().unwrap(), "b");
    let gc = collector.safe_point().await.unwrap();
    gc.release("h").await.unwrap();
    assert_eq!(collected().await.1, 0);
    assert!(matches!(paused.get("k").await, Err(Error::TooOld)));
    paused.put("k", "would miss its conflict with the deletion");
    assert!(matches!(paused.commit().await, Err(Error::TooOld)));
}

async fn set(store: &Store, key: &str, value: &str) -> Result<(), Error> {
    let mut transaction = store.begin().await?;
    transaction.put(key, value);
    transaction.commit().await
}

/// The keys are in the second cluster, where no fence helps.
#[tokio::test]
async fn no_transaction_commits_what_it_has_read_before_a_restore() {
    let mut clusters = ["bank-restore", "bank-restore-other"].map(|it| Cluster::start(it, 1));
    let store = Store::new(clusters.iter().map(Cluster::client).collect());
    eventually("a write", || async { set(&store, "a", "saved").await.ok() }).await;
    for cluster in &clusters {
        snapshots::save(cluster, "").await;
    }
    set(&store, "a", "lost").await.unwrap();
    let (reader, mut writer) = (store.begin().await.unwrap(), store.begin().await.unwrap());
    assert_eq!(reader.get("a").await.unwrap().unwrap(), "lost");
    let copy = writer.get("a").await.unwrap().unwrap();
    writer.put("c", copy);
    for cluster in &mut clusters {
        snapshots::restore(cluster).await;
    }

    eventually("a write", || async { set(&store, "e", "new").await.ok() }).await;
    for transaction in [reader, writer] {
        let error = transaction.commit().await.unwrap_err();
        assert!(matches!(error, Error::Cluster(SessionLost(_))), "{error}");
    }
    assert_eq!(store.begin().await.unwrap().get("c").await.unwrap(), None);
}

/// A restore just after the check would remove the fence in the same way.
#[tokio::test]
async fn nothing_is_committed_or_collected_without_the_fence() {
    let cluster = Cluster::start("bank-fence", 1);
    let client = cluster.client();
    let store = Store::new(vec![client.clone()]);
    eventually("a write", || async { set(&store, "k", "a").await.ok() }).await;
    let fences = Delete::new(KeyRange::prefix("bank/alive/"));
    client.kv().delete(fences).await.unwrap();
    let collected = store.collect(Duration::ZERO).await;
    assert!(matches!(collected, Err(Error::Fenced)), "{collected:?}");
    assert!(matches!(set(&store, "k", "b").await, Err(Error::Conflict)));
}

/// Runs clients that make transfers and then vanish without notifying the servers.
async fn die(clusters: &[Cluster]) {
    let endpoints: Vec<_> = clusters.iter().map(Cluster::endpoints).collect();
    let died = thread::spawn(move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(async {
            let clusters = endpoints.iter().map(Client::connect);
            let store = Store::new(clusters.map(Result::unwrap).collect());
            for _ in 0..4 {
                tokio::spawn(make_transfers(store.clone()));
            }
            sleep(Duration::from_millis(500)).await;
        });
    });
    eventually("their end", || async { died.is_finished().then_some(()) }).await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn bank_transfers_never_lose_money_while_servers_and_clients_are_killed() {
    let mut clusters = [Cluster::start("bank", 3), Cluster::start("bank-other", 1)];
    let clients: Vec<_> = clusters.iter().map(Cluster::client).collect();
    let store = Store::new(clients.clone());
    eventually("accounts", || async { open(&store).await.ok() }).await;
    let mut tasks = JoinSet::new();
    for _ in 0..4 {
        tasks.spawn(make_transfers(store.clone()));
    }
    tasks.spawn(count(store.clone()));
    tasks.spawn(collect(store.clone()));
    for round in 0..4 {
        let (transfers, counted) = (
            TRANSFERS.load(Ordering::Relaxed),
            COUNTED.load(Ordering::Relaxed),
        );
        die(&clusters).await;
        let (cluster, node) = match round % 2 {
            0 => (0, clusters[0].leader().await),
            _ => (1, 0),
        };
        clusters[cluster].kill(node);
        sleep(Duration::from_millis(300)).await;
        clusters[cluster].spawn(node);
        eventually("transfers that go on", || async {
            let is_running = TRANSFERS.load(Ordering::Relaxed) > transfers + 50
                && COUNTED.load(Ordering::Relaxed) > counted + 5;
            is_running.then_some(())
        })
        .await;
    }
    STOPS.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.unwrap();
    }
    assert_eq!(total(&store).await.unwrap(), TOTAL);
    for client in clients {
        // Nobody has resolved the locks of transactions that began after the last count yet.
        let locks = Get::new(KeyRange::prefix("bank/lock/")).count_only();
        eventually("an end of all locks", || async {
            let settled = total(&store).await;
            assert!(!matches!(settled, Err(Error::Conflict)), "it only reads");
            let found = client.kv().get(locks.clone()).await.ok()?;
            (found.count == 0).then_some(())
        })
        .await;
    }
}
