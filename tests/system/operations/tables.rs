//! Compares the tables of `status`, `queue list` and `locks` with the files in `tables/`.
//!
//! Scripts read these tables by the position of a column, so a new or moved column breaks them. After
//! a deliberate change, run the tests with `UPDATE_TABLES=1`, and review the difference.

use std::{env, fs};

use conclave_client::{Client, Session};
use conclave_harness::Cluster;
use conclave_testkit::in_repository;

use crate::support::{
    cli::ok,
    client::{LONG, named},
    queues::{self, takes_above},
};

/// Replaces each value in these columns with `*`, and makes them as wide as their titles.
fn mask(table: &str, varying: &[&str]) -> String {
    let header = table.lines().next().unwrap();
    let is_start =
        |at: &usize| header[*at..].starts_with(|c| c != ' ') && header[..*at].ends_with(' ');
    let starts = Vec::from_iter([0].into_iter().chain((0..header.len()).filter(is_start)));
    let mut masked = String::new();
    for (row, line) in table.lines().enumerate() {
        let mut cells = String::new();
        for (column, title) in header.split_whitespace().enumerate() {
            let rest = line.get(starts[column]..).unwrap_or_default();
            let width = starts.get(column + 1).map(|next| next - starts[column]);
            let cell = width.and_then(|width| rest.get(..width)).unwrap_or(rest);
            if varying.contains(&title) {
                let is_value = row > 0 && !matches!(cell.trim(), "" | "-");
                let shown = if is_value { "*" } else { cell.trim() };
                cells += &format!("{shown:0$}  ", title.len());
            } else {
                cells += cell;
            }
        }
        masked += cells.trim_end();
        masked += "\n";
    }
    masked
}

/// Compares a command's table with a file, except for the columns whose values vary between runs.
async fn assert_table(cluster: &Cluster, line: &str, varying: &[&str], file: &str) {
    let table = mask(&ok(cluster, line).await, varying);
    let path = in_repository("tests/system/operations/tables").join(file);
    if env::var_os("UPDATE_TABLES").is_some() {
        fs::write(&path, &table).unwrap();
    }
    let expected = fs::read_to_string(&path).unwrap();
    assert!(
        table == expected,
        "{file} has\n{expected}but `{line}` prints\n{table}"
    );
}

async fn session(client: &Client, name: &str) -> Session {
    client.session(named(name)).await.unwrap()
}

#[tokio::test]
async fn the_table_of_status_is_unchanged() {
    let mut cluster = Cluster::ready("status-table", 1).await;
    let _session = cluster.session(&cluster.client(), LONG).await;
    ok(&cluster, "kv put a 1").await;
    ok(&cluster, "kv put b 2").await;
    // Nothing listens at its address.
    cluster.extend();
    let varying = ["ENDPOINT", "TERM", "APPLIED", "VERSION", "APPLY_VERSION"];
    assert_table(&cluster, "status", &varying, "status.txt").await;
}

#[tokio::test]
async fn the_table_of_queue_list_is_unchanged() {
    let cluster = Cluster::ready("queue-table", 1).await;
    for line in [
        "create failing --attempts 2 --backoff 1h",
        "put failing dies --attempts 1",
        "put failing retries",
        "create idle --attempts 5",
        "put mail claimed --group ann",
        "put mail blocked --group ann",
        "put mail later --delay 1h",
        "take mail --timeout 1h",
        "put thumbnails first",
        "put thumbnails second",
    ] {
        queues::ok(&cluster, line).await;
    }
    for _ in 0..2 {
        let job = queues::queue(&cluster, "take failing --timeout 1h -o json")
            .await
            .json();
        queues::ok(
            &cluster,
            &format!("nack {} {}", job["number"], job["token"]),
        )
        .await;
    }
    let _worker = cluster.begin("queue take idle --timeout 1h --wait 1h".split(' '));
    takes_above(&cluster.client(), "idle", 0).await;
    assert_table(&cluster, "queue list", &["OLDEST"], "queue-list.txt").await;
}

#[tokio::test]
async fn the_tables_of_locks_are_unchanged() {
    const VARYING: &[&str] = &["SESSION", "FOR"];
    let cluster = Cluster::ready("locks-table", 1).await;
    let client = cluster.client();
    let ann = session(&client, "ann").await;
    let bob = session(&client, "bob").await;
    let _deploy = ann.lock("deploy").owner("release").await.unwrap();
    let _waiting = tokio::spawn(bob.lock("deploy").owner("hotfix").into_future());
    cluster.waiters("deploy", 1).await;
    assert_table(&cluster, "locks", VARYING, "locks.txt").await;

    let _reader = ann.lock("db").owner("backup").shared().await.unwrap();
    let _permits = bob
        .lock("gpus")
        .owner("training")
        .limit(4)
        .permits(2)
        .await
        .unwrap();
    assert_table(&cluster, "locks", VARYING, "locks-with-modes.txt").await;
}
