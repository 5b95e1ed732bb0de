//! Tests `conclave barrier` and `conclave barriers`.

use std::{io::Write as _, net::TcpStream};

use conclave_harness::{Cluster, Process};
use conclave_testkit::eventually;
use rustix::process::Signal;
use serde_json::json;

use crate::support::{
    cli::{fails, run},
    client::revision,
};

async fn waiting(cluster: &Cluster, count: u32) {
    eventually("parties", || async {
        let barriers = cluster.client().barriers().await.ok()?;
        (barriers.first().map_or(0, |it| it.waiting) == count).then_some(())
    })
    .await;
}

/// Starts the `nth` of three parties, and waits until it is counted.
async fn arrive(cluster: &Cluster, nth: u32) -> Process {
    let party = cluster.begin("barrier start --parties 3 -o json".split(' '));
    waiting(cluster, nth % 3).await;
    party
}

#[tokio::test]
async fn a_barrier_opens_only_for_enough_parties_and_survives_a_restart() {
    let mut cluster = Cluster::ready("barrier", 1).await;
    let first = arrive(&cluster, 1).await;
    let before = revision(&cluster).await;
    for (parties, text) in [(2, "3 parties"), (0, "--parties"), (10_001, "1 to 10000")] {
        let line = format!("barrier start --parties {parties}");
        fails(&cluster, &line, 64, text).await;
    }
    assert_eq!(revision(&cluster).await, before);

    // Neither of these is counted later.
    let short_wait = "barrier start --parties 3 --wait 50ms";
    fails(&cluster, short_wait, 124, "timed out").await;
    let stopped = arrive(&cluster, 2).await;
    stopped.signal(Signal::TERM);
    assert_eq!(stopped.ended().await.code, 143);
    waiting(&cluster, 1).await;

    let second = arrive(&cluster, 2).await;
    cluster.kill(0);
    cluster.spawn(0);
    waiting(&cluster, 2).await;
    let listed = run(&cluster, "barriers -o json").await.json()["barriers"][0].take();
    assert_eq!([&listed["waiting"], &listed["parties"]], [2, 3]);
    let table = run(&cluster, "barriers").await.stdout;
    let row = Vec::from_iter(table.lines().nth(1).unwrap().split_whitespace());
    assert_eq!(row[..3], ["start", "2", "3"]);
    assert_eq!(json!(row[3..]), listed["session_names"]);
    assert_eq!(first.stdout() + &second.stdout(), "");

    let last = arrive(&cluster, 3).await.ended().await.json();
    let generation = last["generation"].as_u64().unwrap();
    let opened = [
        first.ended().await.json(),
        second.ended().await.json(),
        last,
    ];
    for (index, opened) in opened.iter().enumerate() {
        let expected = json!({"barrier": "start", "generation": generation, "index": index});
        assert_eq!(*opened, expected);
    }
    let again = run(&cluster, "barrier start --parties 1").await;
    assert!(again.stdout.trim().parse::<u64>().unwrap() > generation);
}

#[tokio::test]
async fn a_party_without_a_session_leaves_when_its_member_stops() {
    let mut cluster = Cluster::ready("barrier-stop", 3).await;
    let body = r#"{"name":"b","parties":2}"#;
    let mut call = TcpStream::connect(&cluster.endpoints()[0]).unwrap();
    let head = format!(
        "POST /v1/barrier/wait HTTP/1.0\r\nContent-Length: {}",
        body.len()
    );
    write!(call, "{head}\r\n\r\n{body}").unwrap();
    waiting(&cluster, 1).await;
    assert_eq!(cluster.stop(0).await, 0);
    let client = cluster.client();
    let is_gone = || async { client.barriers().await.ok()?.is_empty().then_some(()) };
    eventually("the party to leave", is_gone).await;
}

#[tokio::test]
async fn a_named_party_that_is_restarted_counts_once() {
    let cluster = Cluster::ready("barrier-party", 1).await;
    let arrive = || cluster.begin("barrier start --parties 2 --party a".split(' '));
    let first = arrive();
    waiting(&cluster, 1).await;
    let again = arrive();
    let replaced = first.ended().await;
    assert!(replaced.code == 1 && replaced.stderr.contains("replaced"));
    waiting(&cluster, 1).await;
    let other = run(&cluster, "barrier start --parties 2 --party b").await;
    assert_eq!(again.ended().await.stdout, other.stdout);
}
