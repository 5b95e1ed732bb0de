//! The bank workload, from the Rust client's examples: workers transfer money in transactions, and
//! are killed in the middle of them. Meanwhile, old versions are deleted, and slow backups run.

use std::{sync::Arc, time::Duration};

use conclave_client::{Client, Get, KeyRange};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use super::{history::Completion, world::World};
use crate::checkers::{Verdict, broken};

#[expect(dead_code, unreachable_pub, reason = "it is a standalone example")]
#[path = "../../../clients/rust/examples/bank/main.rs"]
mod example;

use example::{
    ACCOUNTS, Error, HOLD_TTL, KEEP, Store, TOTAL, back_up, open, total, total_in, transfer,
};

const NAME: &str = "bank";
/// Interval between a worker's transfers, and between audits.
const PAUSE: Duration = Duration::from_millis(20);
const COLLECTION_INTERVAL: Duration = Duration::from_secs(1);
/// A backup takes ten of these, which is longer than any pin of a worker stays in place.
const BACKUP_PAUSE: Duration = Duration::from_secs(2);
/// How many collections in a row may leave the safe point in place. A backup that fails at its end
/// accounts for 60, and changes of leader extend sessions.
const STALLS_MAX: u64 = 120;
pub(crate) const COLLECTION: &str = "collection";
pub(crate) const BACKUP: &str = "bank_backup";

/// Transfers money until the process ends.
pub(crate) async fn keep_transferring(client: Client) {
    let store = enter(client).await;
    loop {
        transfer(&store).await.ok();
        sleep(PAUSE).await;
    }
}

/// Opens the accounts, unless another client has.
async fn enter(client: Client) -> Store {
    let store = Store::new(vec![client]);
    while open(&store).await.is_err() {
        sleep(PAUSE).await;
    }
    store
}

/// Checks totals, collections and backups until the run ends.
pub(crate) async fn audit(world: Arc<World>) {
    let client = world
        .endpoints
        .client()
        .expect("other clients already use these endpoints");
    let (store, progress) = (enter(client.clone()).await, Mutex::default());
    tokio::join!(
        repeat(&world, "audit", PAUSE, || check_total(&store)),
        repeat(
            &world,
            COLLECTION,
            COLLECTION_INTERVAL,
            || check_collection(&store, &client, &progress)
        ),
        repeat(&world, BACKUP, KEEP, || check_backup(&store)),
    );
}

async fn repeat<F>(world: &World, operation: &'static str, pause: Duration, check: impl Fn() -> F)
where
    F: Future<Output = Result<Verdict, Error>>,
{
    while !world.is_stopping() {
        sleep(pause).await;
        match check().await {
            Ok(Ok(())) => world.completed(operation, "ok", Completion::Ok),
            Ok(violation) => world.note(violation),
            Err(_) => world.completed(operation, "failed", Completion::Fail),
        }
    }
}

async fn check_total(store: &Store) -> Result<Verdict, Error> {
    let transaction = store.begin().await?;
    match total_in(&transaction).await {
        Err(Error::TooOld) => {
            transaction.pin.finish()?;
            Ok(broken(NAME, "the safe point passed a pin".to_owned()))
        }
        total => total.map(is_right),
    }
}

async fn check_backup(store: &Store) -> Result<Verdict, Error> {
    let began = Instant::now();
    match back_up(store, BACKUP_PAUSE).await {
        Err(Error::TooOld) if began.elapsed() < HOLD_TTL * 3 / 4 => {
            Ok(broken(NAME, "the safe point passed a hold".to_owned()))
        }
        balances => Ok(is_right(balances?.iter().sum())),
    }
}

/// The keys are bounded if the safe point keeps moving, and each account has one version below it.
async fn check_collection(
    store: &Store,
    client: &Client,
    progress: &Mutex<Progress>,
) -> Result<Verdict, Error> {
    let safe_point = store.collect(KEEP).await?;
    let (mut older, digits) = (0, format!("{safe_point:020}"));
    for prefix in ["bank/data/", "bank/done/"] {
        let keys = Get::new(KeyRange::prefix(prefix)).keys_only();
        for kv in client.kv().get(keys).await?.kvs {
            older += u64::from(kv.key[kv.key.len() - digits.len()..] < *digits.as_bytes());
        }
    }
    let stalls = progress.lock().await.note(safe_point);
    Ok(if older <= ACCOUNTS && stalls <= STALLS_MAX {
        Ok(())
    } else {
        broken(
            NAME,
            format!(
                "the safe point {safe_point} has stalled {stalls} times, with {older} keys below"
            ),
        )
    })
}

#[derive(Default)]
struct Progress {
    safe_point: u64,
    stalls: u64,
}

impl Progress {
    /// Returns how many collections in a row have not moved the safe point.
    fn note(&mut self, safe_point: u64) -> u64 {
        self.stalls = if safe_point > self.safe_point {
            0
        } else {
            self.stalls + 1
        };
        self.safe_point = safe_point;
        self.stalls
    }
}

/// Checks that the bank responds and that its final total is correct.
pub(crate) async fn is_whole(client: &Client) -> Verdict {
    match total(&Store::new(vec![client.clone()])).await {
        Ok(total) => is_right(total),
        Err(error) => broken("liveness", format!("cannot read the accounts: {error}")),
    }
}

fn is_right(total: i64) -> Verdict {
    match total {
        TOTAL => Ok(()),
        _ => broken(NAME, format!("total balance is {total}, expected {TOTAL}")),
    }
}
