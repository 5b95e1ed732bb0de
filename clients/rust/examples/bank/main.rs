//! A bank whose accounts are spread over several clusters. Money moves between them continuously,
//! and every reader sees the correct total, even if processes are killed. Old versions are deleted
//! meanwhile, and a slow backup still gets the balances of one moment.
//!
//! With `conclave dev` running: `cargo run -p conclave-client --example bank`. Each argument is the
//! comma-separated endpoints of one cluster.

mod transactions;

use std::{
    env,
    hash::{BuildHasher as _, Hasher as _, RandomState},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use conclave_client::Client;
use tokio::time::sleep;

pub use transactions::{Error, Store, Transaction};

/// How much of the past stays readable. A real store would keep minutes or hours.
pub const KEEP: Duration = Duration::from_secs(3);
/// The number of accounts.
pub const ACCOUNTS: u64 = 10;
/// How long a backup that has stopped keeps old versions.
pub const HOLD_TTL: Duration = Duration::from_secs(40);
/// The initial balance of each account.
const MONEY: i64 = 100;
/// The sum of all balances.
pub const TOTAL: i64 = ACCOUNTS as i64 * MONEY;

static TRANSFERS: AtomicU64 = AtomicU64::new(0);

#[expect(clippy::print_stdout, reason = "it is run by hand")]
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut clusters = env::args()
        .skip(1)
        .map(|endpoints| Client::connect(endpoints.split(',')))
        .collect::<Result<Vec<_>, _>>()?;
    if clusters.is_empty() {
        clusters.push(Client::connect(["127.0.0.1:2379"])?);
    }
    let store = Store::new(clusters);
    while let Err(error) = open(&store).await {
        println!("no accounts yet: {error}");
        sleep(Duration::from_secs(1)).await;
    }
    for _ in 0..8 {
        let store = store.clone();
        tokio::spawn(async move {
            loop {
                // The loop that checks the total reports cluster errors.
                if transfer(&store).await.is_ok() {
                    TRANSFERS.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
    }
    let backed_up = store.clone();
    tokio::spawn(async move {
        loop {
            sleep(KEEP).await;
            match back_up(&backed_up, Duration::from_secs(2)).await {
                Ok(balances) => println!("backed up {balances:?}"),
                Err(error) => println!("not backed up: {error}"),
            }
        }
    });
    loop {
        sleep(Duration::from_secs(1)).await;
        let transfers = TRANSFERS.load(Ordering::Relaxed);
        match total(&store).await {
            Ok(total) => println!("{transfers} transfers, and there are {total} of {TOTAL}"),
            Err(error) => println!("not counted: {error}"),
        }
        if let Err(error) = store.collect(KEEP).await {
            println!("not collected: {error}");
        }
    }
}

/// Creates the accounts, unless they exist.
pub async fn open(store: &Store) -> Result<(), Error> {
    let mut transaction = store.begin().await?;
    let mut found = 0;
    for number in 0..ACCOUNTS {
        found += u64::from(transaction.get(&account(number)).await?.is_some());
        transaction.put(&account(number), MONEY.to_string());
    }
    assert!(
        found == 0 || found == ACCOUNTS,
        "some accounts are gone: a cluster has lost its data, or was not there before"
    );
    match found {
        0 => transaction.commit().await,
        _ => Ok(transaction.pin.check().await?),
    }
}

/// Moves some money from one account to another.
pub async fn transfer(store: &Store) -> Result<(), Error> {
    let random = RandomState::new().build_hasher().finish();
    let from = random % ACCOUNTS;
    let to = (from + 1 + random / ACCOUNTS % (ACCOUNTS - 1)) % ACCOUNTS;
    let mut transaction = store.begin().await?;
    let money = [
        balance(transaction.get(&account(from)).await?),
        balance(transaction.get(&account(to)).await?),
    ];
    let amount = money[0].min(10);
    transaction.put(&account(from), (money[0] - amount).to_string());
    transaction.put(&account(to), (money[1] + amount).to_string());
    transaction.commit().await
}

/// The sum of all balances in one snapshot.
pub async fn total(store: &Store) -> Result<i64, Error> {
    let transaction = store.begin().await?;
    let total = total_in(&transaction).await?;
    transaction.commit().await?;
    Ok(total)
}

/// The sum of all balances at the start of a transaction.
pub async fn total_in(transaction: &Transaction<'_>) -> Result<i64, Error> {
    let mut total = 0;
    for number in 0..ACCOUNTS {
        total += balance(transaction.get(&account(number)).await?);
    }
    Ok(total)
}

/// Reads all balances as they were when it began. It pauses after each, as a large backup would, and
/// so reads ever further in the past. Its hold, unlike a pin, outlasts the session, so it does
/// not notice a restore. Discard a backup that ran during one.
pub async fn back_up(store: &Store, pause: Duration) -> Result<Vec<i64>, Error> {
    let pin = store.begin().await?.pin;
    let at = pin.timestamp();
    let (id, mut balances) = (format!("backup-{at}"), Vec::new());
    store.safe_point().await?.hold(&id, at, HOLD_TTL).await?;
    drop(pin);
    for number in 0..ACCOUNTS {
        sleep(pause).await;
        balances.push(balance(store.get_at(&account(number), at).await?));
        // This renews it. If the backup fails, it expires.
        store.safe_point().await?.hold(&id, at, HOLD_TTL).await?;
    }
    store.safe_point().await?.release(&id).await?;
    Ok(balances)
}

fn account(number: u64) -> String {
    format!("account-{number}")
}

fn balance(value: Option<String>) -> i64 {
    let value = value.expect("accounts are never closed");
    value.parse().expect("a number")
}
