//! Tests shared locks, semaphores and sets of locks through the commands `lock`, `locks` and
//! `unlock`.

use conclave_harness::{Cluster, Process};
use conclave_testkit::{TIMEOUT, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{
    cli::{fails, run},
    client::revision,
};

/// Starts `conclave lock`, which holds until it is stopped.
fn ask(cluster: &Cluster, line: &str) -> Process {
    cluster.begin(format!("lock -o json {line}").split(' '))
}

/// Waits for the grant, and returns its token.
async fn token(holder: &Process) -> u64 {
    let printed = || async { serde_json::from_str::<Value>(&holder.stdout()).ok() };
    eventually("a grant", printed).await["token"]
        .as_u64()
        .unwrap()
}

async fn hold(cluster: &Cluster, line: &str) -> Process {
    let holder = ask(cluster, line);
    token(&holder).await;
    holder
}

async fn release(holder: Process) {
    holder.signal(Signal::TERM);
    let ended = holder.ended().await;
    assert_eq!(ended.code, 0, "{ended:?}");
}

/// The columns LOCK, PLACE and MODE of `conclave locks`.
async fn table(cluster: &Cluster) -> Vec<String> {
    let table = run(cluster, "locks").await.stdout;
    let mode_at = table.find("MODE");
    let rows = table.lines().skip(1).map(|row| {
        let mode = mode_at.map(|at| &row[at..]);
        Vec::from_iter(row.split_whitespace().take(2).chain(mode)).join(" ")
    });
    rows.collect()
}

#[tokio::test]
async fn readers_share_a_lock_and_do_not_overtake_a_writer() {
    let cluster = Cluster::ready("modes-shared", 1).await;
    let first = hold(&cluster, "db --shared").await;
    let second = hold(&cluster, "db --shared").await;
    fails(&cluster, "lock db --try -- true", 73, "held").await;
    let writer = ask(&cluster, "db");
    cluster.waiters("db", 1).await;
    fails(&cluster, "lock db --shared --try -- true", 73, "held").await;
    let late = ask(&cluster, "db --shared");
    cluster.waiters("db", 2).await;
    let reader = "db holder shared";
    let expected = [reader, reader, "db 1 exclusive", "db 2 shared"];
    assert_eq!(table(&cluster).await, expected);
    let (listed, evicted) = (cluster.lock("db").await, token(&second).await);
    assert_eq!(listed["holder"]["shared"], true);
    assert_eq!(listed["other_holders"][0]["token"], evicted);
    assert_eq!(listed["other_holders_total"], 1);

    let unlock = "unlock db --force --reason stuck";
    fails(&cluster, unlock, 64, "2 holders: choose one with --token").await;
    for not_held in [&listed["waiters"][0]["token"], &json!(999)] {
        fails(&cluster, &format!("{unlock} --token {not_held}"), 1, "held").await;
    }
    assert_eq!(table(&cluster).await, expected);
    let unlocked = run(&cluster, &format!("{unlock} --token {evicted} -o json")).await;
    assert_eq!(unlocked.json()["released"]["token"], evicted);
    let second = second.ended().await;
    assert_eq!(second.code, 75);
    assert!(second.error_message().contains("stuck"), "{second:?}");
    assert_eq!(table(&cluster).await, expected[1..]);

    release(first).await;
    token(&writer).await;
    let expected = ["db holder exclusive", "db 1 shared"];
    assert_eq!(table(&cluster).await, expected);
    release(writer).await;
    token(&late).await;
}

#[tokio::test]
async fn the_permits_of_a_killed_holder_return_and_a_killed_waiter_gets_none() {
    let cluster = Cluster::ready("modes-permits", 1).await;
    let killed = hold(&cluster, "gpus --limit 4 --permits 2 --ttl 3s").await;
    let stays = hold(&cluster, "gpus --limit 4").await;
    let dead = ask(&cluster, "gpus --limit 4 --permits 3 --ttl 3s");
    cluster.waiters("gpus", 1).await;
    // One permit is free, but an earlier request waits.
    fails(&cluster, "lock gpus --limit 4 --try -- true", 73, "held").await;
    let next = ask(&cluster, "gpus --limit 4 --permits 3");
    cluster.waiters("gpus", 2).await;
    let waiter = &cluster.lock("gpus").await["waiters"][1];
    assert_eq!([&waiter["permits"], &waiter["limit"]], [3, 4]);
    dead.signal(Signal::KILL);
    eventually("the dead waiter to expire", || async {
        (cluster.lock("gpus").await["waiters_total"] == 1).then_some(())
    })
    .await;
    killed.signal(Signal::KILL);
    token(&next).await;
    let expected = ["gpus holder 1 of 4", "gpus holder 3 of 4"];
    assert_eq!(table(&cluster).await, expected);
    fails(
        &cluster,
        "lock gpus --limit 4 --wait 50ms",
        124,
        "timed out",
    )
    .await;
    // A new limit needs no coordination.
    assert_eq!(run(&cluster, "lock gpus --limit 5 -- true").await.code, 0);
    release(stays).await;
}

#[tokio::test]
async fn a_set_is_granted_and_lost_as_a_whole() {
    let cluster = Cluster::ready("modes-set", 1).await;
    let writer = hold(&cluster, "b").await;
    let _reader = hold(&cluster, "c --shared").await;
    fails(&cluster, "lock a --with b --try", 73, "`a` with `b`").await;
    fails(&cluster, "lock a --with b --wait 50ms", 124, "timed out").await;
    assert_eq!(cluster.lock("a").await, Value::Null);
    let set = ask(&cluster, "a --with b --with-shared c");
    cluster.waiters("b", 1).await;
    let expected = [
        "a reserved exclusive",
        "b holder exclusive",
        "b 1 exclusive",
        "c holder shared",
        "c reserved shared",
    ];
    assert_eq!(table(&cluster).await, expected);
    release(writer).await;
    let granted = token(&set).await;
    for name in ["a", "b", "c"] {
        assert!(cluster.client().check(name, granted).await.unwrap());
    }

    let unlocked = run(&cluster, "unlock b --force --reason stuck").await;
    assert_eq!(unlocked.code, 0, "{unlocked:?}");
    let set = set.ended().await;
    assert_eq!(set.code, 75);
    assert!(set.error_message().contains("stuck"), "{set:?}");
    eventually("the release of the other locks", || async {
        (table(&cluster).await == ["c holder shared"]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_shared_holder_writes_only_with_guard_shared() {
    let cluster = Cluster::ready("modes-guard", 1).await;
    for write in [
        "kv put k v",
        "kv next n v",
        "counter add c",
        "queue put q j",
    ] {
        let under = |mode, guard| format!("lock db {mode} -- conclave {write} {guard}");
        fails(&cluster, &under("--shared", "--guard"), 73, "shared").await;
        for line in [
            under("--limit 2", "--guard-shared"),
            under("--with other", "--guard"),
            under("--with other", "--guard-shared"),
        ] {
            let written = run(&cluster, &line).await;
            assert_eq!(written.code, 0, "{line}: {written:?}");
        }
    }
    let client = cluster.client();
    assert_eq!(client.counter_value("c").await.unwrap(), Some(3));
    let stale = "lock db --shared -- env CONCLAVE_GUARD_TOKEN=2 conclave kv put k stale";
    let stale = run(&cluster, &format!("{stale} --guard-shared")).await;
    assert_eq!(stale.code, 73, "{stale:?}");
    assert_eq!(client.kv().get("k").await.unwrap().kvs[0].version, 3);
}

#[tokio::test]
async fn locks_reports_a_deadlock_until_it_is_broken() {
    let cluster = Cluster::ready("modes-deadlock", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, TIMEOUT).await;
    let lock = |name, owner| session.lock(name).owner(owner).into_future();
    let _held = [
        lock("a", "ann").await.unwrap(),
        lock("b", "bob").await.unwrap(),
        lock("c", "cy").await.unwrap(),
    ];
    let deadlocks = async |line| run(&cluster, line).await.json()["deadlocks"].take();
    let ann = tokio::spawn(lock("b", "ann"));
    cluster.waiters("b", 1).await;
    assert_eq!(deadlocks("locks -o json").await, json!(null));
    let _bob = tokio::spawn(lock("a", "bob"));
    let _bystander = tokio::spawn(lock("c", "dan"));
    cluster.waiters("a", 1).await;
    cluster.waiters("c", 1).await;

    let found = deadlocks("locks a -o json").await;
    assert_eq!(found.as_array().unwrap().len(), 1, "{found}");
    let waits = found[0]["waits"].as_array().unwrap();
    assert_eq!(waits.len(), 2, "{found}");
    assert_eq!(waits[0]["blocker"]["owner"], waits[1]["waiter"]["owner"]);
    assert_eq!(deadlocks("locks c -o json").await, json!(null));
    let report = run(&cluster, "locks").await.stdout;
    for text in ["\ndeadlock:\n", "ann) waits for `b`", "bob) waits for `a`"] {
        assert!(report.contains(text), "{report}");
    }
    run(&cluster, "unlock b --force --reason deadlock").await;
    let granted = tokio::time::timeout(TIMEOUT, ann).await;
    let _granted = granted.unwrap().unwrap().unwrap();
    assert_eq!(deadlocks("locks -o json").await, json!(null));
}

#[tokio::test]
async fn bad_requests_are_explained_and_change_nothing() {
    let cluster = Cluster::ready("modes-invalid", 1).await;
    let with = |count| String::from_iter((1..count).map(|nth| format!(" --with l{nth}")));
    let too_many = format!("a{}", with(65));
    let before = revision(&cluster).await;
    for (line, text) in [
        ("a --limit 2 --permits 3", "at most the limit"),
        ("a --limit 0", "--limit"),
        ("a --limit 2 --permits 0", "--permits"),
        ("a --permits 2", "--limit"),
        ("a --with a", "twice"),
        ("a --with b --with-shared b", "twice"),
        ("a --with=", "empty"),
        (too_many.as_str(), "1 to 64 locks"),
    ] {
        fails(&cluster, &format!("lock {line} -- true"), 64, text).await;
    }
    assert_eq!(revision(&cluster).await, before);
    let most = run(&cluster, &format!("lock a{} -- true", with(64))).await;
    assert_eq!(most.code, 0, "{most:?}");
}
