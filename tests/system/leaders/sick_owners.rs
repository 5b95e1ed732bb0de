//! Tests `conclave elect` and `conclave slots` on hosts that crash in a loop or hear no events, and
//! in a cluster without space.

use std::{cell::RefCell, sync::Arc, time::Duration};

use conclave_client::{Client, Leadership, Session, SessionOptions};
use conclave_harness::{Cluster, Process, conclave_at, reported};
use conclave_proto::FORCED_OUT_VALUE;
use conclave_testkit::{eventually, in_repository, require, runs, soon};
use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::time::sleep;

use super::{
    slots_command::{commands, instance},
    succession_command::stubborn,
};
use crate::support::{
    cli::run,
    client::options,
    leaders::{line_is, member},
    silencer::Silencer,
};

const FAILED: &str = "failed as the leader";

#[tokio::test]
async fn a_preferred_site_that_crashes_as_leader_lets_the_backup_lead() {
    let cluster = Cluster::ready("crashing-site", 1).await;
    let start = || cluster.begin("elect db main --ttl 4s --rejoin --priority 10".split(' '));
    let main = RefCell::new(start());
    line_is(&cluster.client(), &["main"]).await;
    let backup = cluster.begin("elect db backup --ttl 60s".split(' '));
    eventually("the backup as leader", || async {
        if main.borrow().stdout().contains("term") {
            main.replace(start());
        }
        backup.stdout().contains("term").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_candidate_that_has_failed_twice_is_listed_as_benched() {
    let cluster = Cluster::ready("benched-site", 1).await;
    let start = || cluster.begin("elect db main --ttl 60s --priority 10".split(' '));
    for _ in 0..2 {
        run(&cluster, "elect db main --ttl 60s --priority 10 -- false").await;
    }
    start().printed("term").await;
    let _restarted = start();
    line_is(&cluster.client(), &["main", "main"]).await;
    let table = run(&cluster, "elections").await.stdout;
    assert!(table.contains("benched for"), "{table}");
    let listed = run(&cluster, "elections db -o json").await.json();
    let waiter = &listed["elections"][0]["candidates"][1];
    assert!(waiter["benched_ms"].as_u64() > Some(0) && waiter["bench_reason"] != "");
}

/// Campaigns with this value behind another leader, and returns why it is benched.
async fn bench_reason(client: &Client, value: &'static str) -> String {
    let session = client.session(options()).await.unwrap();
    let _leader = soon(session.campaign(value).owner("other")).await.unwrap();
    let campaign = session.campaign(value).value(value).priority(10);
    let waiting = eventually("a waiter", || async {
        let election = client.election_info(value).await.ok()??;
        election.candidates.into_iter().nth(1)
    });
    tokio::select! {
        led = campaign.into_future() => panic!("{led:?}"),
        waiter = waiting => waiter.bench_reason,
    }
}

#[tokio::test]
async fn a_leader_is_benched_only_if_its_command_fails_by_itself() {
    let cluster = Cluster::ready("failing-command", 1).await;
    let client = cluster.client();
    let start = |name: &str, command: &[&str]| {
        let line = format!("elect {name} {name} --ttl 10m --priority 10 --");
        cluster.begin(line.split(' ').chain(command.iter().copied()))
    };
    for (command, code, reason) in [
        ("false", 1, FAILED),
        ("absent", 127, FAILED),
        ("true", 0, ""),
    ] {
        for _ in 0..2 {
            assert_eq!(start(command, &[command]).ended().await.code, code);
        }
        assert_eq!(bench_reason(&client, command).await, reason, "{command}");
    }
    start("stopped", &["false"]).ended().await;
    let stopped = start("stopped", &["sh", "-c", "echo leading; exec sleep 60"]);
    stopped.printed("leading").await;
    stopped.signal(Signal::TERM);
    assert_eq!(stopped.ended().await.code, 143);
    assert_eq!(bench_reason(&client, "stopped").await, "");
}

#[tokio::test]
async fn a_leader_whose_function_panics_is_benched() {
    let cluster = Cluster::ready("panicking-leader", 1).await;
    run(&cluster, "elect db db --priority 10 -- false").await;
    let client = cluster.client();
    let led = tokio::spawn(async move {
        let campaign = |it: &Session| it.campaign("db").value("db").priority(10);
        let active = |it: Arc<Leadership>| async move { assert_eq!(it.term(), 0) };
        client.lead(options(), campaign, active).await
    });
    assert!(soon(led).await.unwrap_err().is_panic());
    assert_eq!(bench_reason(&cluster.client(), "db").await, FAILED);
}

#[tokio::test]
async fn a_host_in_a_crash_loop_leaves_all_slots_to_a_healthy_one() {
    let cluster = Cluster::ready("crashing-host", 1).await;
    let client = cluster.client();
    let start = || cluster.begin("slots shards bad --count 4 --ttl 3s -- sleep 60".split(' '));
    let (good, first) = (instance(&cluster, "good", 4, "exit"), start());
    let mut sessions = vec![
        member(&client, "bad", |it| !it.slots.is_empty())
            .await
            .session_id,
    ];
    drop(first);
    let crashing = async {
        loop {
            let _bad = start();
            let joined = member(&client, "bad", |it| !sessions.contains(&it.session_id)).await;
            sessions.push(joined.session_id);
            sleep(Duration::from_millis(300)).await;
        }
    };
    let observers =
        ["table", "json"].map(|it| cluster.begin(["slots", "shards", "--observe", "-o", it]));
    let recovered = async {
        observers[0].printed("benched for").await;
        observers[1].printed("\"benched_ms\":").await;
        commands(&good, 4, 0).await;
    };
    tokio::select! {
        () = crashing => {}
        () = recovered => {}
    }
}

#[tokio::test]
async fn commands_that_an_outage_has_stopped_start_again_without_a_bench() {
    let cluster = Cluster::ready("short-outage", 1).await;
    let line = "slots shards a --count 2 --ttl 12s -- sh -c".split(' ');
    let host = cluster.begin(line.chain(["echo started; exec sleep 600"]));
    let starts = async |count| {
        let has_started = || async { (host.stdout().lines().count() >= count).then_some(()) };
        eventually("the commands", has_started).await;
    };
    starts(2).await;
    cluster.signal(0, Signal::STOP);
    for slot in 0..2 {
        reported(&host, &format!("`shards/{slot}` lost: cannot renew")).await;
    }
    cluster.signal(0, Signal::CONT);
    starts(4).await;
    assert_eq!(
        member(&cluster.client(), "a", |_| true).await.bench_reason,
        ""
    );
}

#[tokio::test]
async fn a_leader_that_hears_no_events_is_killed_before_its_successor_leads() {
    let cluster = Cluster::ready("silent-leader", 1).await;
    let client = cluster.client();
    let silencer = Silencer::start(cluster.endpoints().remove(0)).await;
    silencer.silence();
    let flags = format!("--ttl 8s --endpoints {}", silencer.endpoints[0]);
    let leader = stubborn(&cluster, &flags);
    leader.printed("\n").await;
    let pid = leader.stdout().split(' ').next().unwrap().parse().unwrap();
    let _next = cluster.begin("elect db next --ttl 60s".split(' '));
    line_is(&client, &["stubborn", "next"]).await;

    soon(client.transfer("db").within(Duration::ZERO))
        .await
        .unwrap();
    assert!(!runs(pid), "{}", leader.stderr());
}

#[tokio::test]
async fn an_etcd_observer_sees_text_while_a_leader_is_forced_out() {
    let etcdctl = in_repository("target/tools/etcd-3.7/etcdctl");
    if require(&etcdctl).is_none() {
        return;
    }
    let cluster = Cluster::ready("forced-out", 1).await;
    let listen = || {
        let mut command = conclave_at(&etcdctl);
        command.args([
            "--endpoints",
            &cluster.endpoints()[0],
            "elect",
            "--listen",
            "db",
        ]);
        Process::start(cluster.directory(), &mut command)
    };
    let (old, early) = (cluster.begin("elect db old --ttl 60s".split(' ')), listen());
    early.printed("old\n").await;
    old.signal(Signal::STOP);
    let _new = cluster.begin("elect db new --ttl 60s".split(' '));
    line_is(&cluster.client(), &["old", "new"]).await;
    let transfer = cluster.begin("elect db --transfer --within 0".split(' '));
    reported(&transfer, "was forced out").await;
    let late = listen();
    late.printed(FORCED_OUT_VALUE).await;
    let export = cluster.client().kv().export("db/", None).await.unwrap();
    assert!(export.entries.is_empty());

    old.signal(Signal::CONT);
    for listener in [early, late] {
        listener.printed("new\n").await;
        let text = listener.stdout();
        assert!(
            text.chars().all(|it| matches!(it, '\n' | ' '..='~')),
            "{text:?}"
        );
    }
}

#[tokio::test]
async fn loops_wait_for_space() {
    let cluster = Cluster::start_with("loops-space", 1, &["--quota-backend-bytes=262144"]);
    cluster.leader().await;
    let (client, mut sessions) = (cluster.client(), Vec::new());
    let too_many = instance(&cluster, &"a".repeat(1_000), 4_096, "exit");
    reported(&too_many, "joining again after a pause: NO_SPACE").await;
    for bytes in [4_000, 0] {
        let metadata = [("k".to_owned(), "v".repeat(bytes))].into();
        let options = SessionOptions {
            metadata,
            ..options()
        };
        while let Ok(session) = client.session(options.clone()).await {
            sessions.push(session);
            // Concurrent requests share a write to disk.
            let more = join_all((0..64).map(|_| client.session(options.clone()))).await;
            sessions.extend(more.into_iter().flatten());
        }
    }
    let loops = ["elect db a --rejoin", "slots few a --count 1 -- echo term"];
    let loops = loops.map(|line| cluster.begin(line.split(' ')));
    for process in &loops {
        reported(process, "NO_SPACE").await;
    }
    drop(sessions);
    for process in &loops {
        process.printed("term").await;
    }
}
