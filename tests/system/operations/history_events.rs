//! Causes the events that `docs/operating/history.md` promises. `history` and `history_gaps` have
//! the others: forced releases, revoked sessions, restores, deletes and the runs of schedules.

use std::time::Duration;

use conclave_client::Put;
use conclave_harness::Cluster;
use conclave_proto::etcd::etcdserverpb::{
    AlarmRequest, AlarmType, alarm_request::AlarmAction, maintenance_client::MaintenanceClient,
};
use conclave_testkit::{eventually, free_ports};
use serde_json::{Value, json};
use tonic::transport::Endpoint;

use super::history::history;
use crate::support::{
    cli::{ok, run},
    client::named,
    users::{add_users, login},
};

/// Each command, and how the newest call in the history then begins.
const CALLS: &str = "\
role add r => role r added
user add u --no-password => user u added
user grant u r => user u changed granted the role r
role grant r read --prefix a => role r changed granted read
role revoke r --prefix a => role r changed revoked access
user revoke u r => user u changed revoked the role r
user delete u => user u deleted
role delete r => role r deleted
queue create q --attempts 3 => queue q configured
queue pause q => queue q paused
queue resume q => queue q resumed
queue redrive q => queue q redriven
queue reschedule 1 --delay 2h => queue q rescheduled
queue cancel 1 => queue q cancelled
queue schedule s q --every 1h => schedule s declared
queue run-schedule s => schedule s enqueued
queue unschedule s => schedule s deleted
queue purge q => queue q purged
queue delete q => queue q deleted
tso accept-clock => cluster  changed accepted
tso raise 1 => cluster  changed raised timestamps";

/// The selected events, each as its subject, name, action and detail.
async fn events(cluster: &Cluster, selection: &str) -> Vec<String> {
    let found = history(
        cluster,
        selection,
        &["/subject", "/name", "/action", "/detail"],
    )
    .await;
    let found: Vec<Vec<String>> = serde_json::from_value(found).unwrap();
    found.iter().map(|it| it.join(" ")).collect()
}

/// Waits for an event that begins like this.
async fn recorded(cluster: &Cluster, start: &str) {
    eventually(start, || async {
        let all = events(cluster, "-n 500").await;
        all.into_iter().find(|it| it.starts_with(start))
    })
    .await;
}

/// The members' logs together must have exactly one line for each selected event.
async fn assert_logged_once(cluster: &Cluster, selection: &str) {
    let found = history(cluster, selection, &["/number", "/detail"]).await;
    for (number, detail) in serde_json::from_value::<Vec<(u64, String)>>(found).unwrap() {
        let end = format!(" event={number}");
        eventually(&end, || async {
            let logs = String::from_iter((0..cluster.endpoints().len()).map(|it| cluster.log(it)));
            let lines = logs
                .lines()
                .filter(|it| it.ends_with(&end) && it.contains(&detail));
            (lines.count() == 1).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn each_kind_of_call_has_an_event_and_an_audit_line() {
    let cluster = Cluster::ready("events-calls", 1).await;
    ok(&cluster, "queue put q x --attempts 1").await;
    run(&cluster, "queue work q --drain -- false").await;
    for (line, expected) in CALLS.lines().map(|it| it.split_once(" => ").unwrap()) {
        ok(&cluster, line).await;
        let newest = events(&cluster, "--calls -n 1").await.concat();
        assert!(newest.starts_with(expected), "{line}: {newest}");
    }

    let client = cluster.client();
    let lease = client.session(named("a")).await.unwrap();
    for key in ["leased/a", "leased/b"] {
        client
            .kv()
            .put(Put::new(key, "").lease(lease.id()))
            .await
            .unwrap();
    }
    ok(&cluster, &format!("lease revoke {:x}", lease.id())).await;
    recorded(&cluster, "keys leased/a deleted").await;

    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: client.members().list().await.unwrap()[0].id,
        alarm: AlarmType::Nospace.into(),
    };
    let server = Endpoint::try_from(format!("http://{}", cluster.endpoints()[0])).unwrap();
    MaintenanceClient::new(server.connect_lazy())
        .alarm(alarm)
        .await
        .unwrap();
    recorded(&cluster, "cluster  changed raised the NOSPACE alarm").await;
    ok(&cluster, "disarm").await;
    recorded(&cluster, "cluster  changed cleared the NOSPACE alarm").await;

    add_users(&cluster).await;
    login(&cluster, "root").users().disable().await.unwrap();
    recorded(&cluster, "cluster  changed enabled authentication").await;
    recorded(&cluster, "cluster  changed disabled authentication").await;
    assert_logged_once(&cluster, "--calls").await;
}

#[tokio::test]
async fn every_change_of_members_names_the_member_and_is_logged_once() {
    let mut cluster = Cluster::founder("events-members");
    cluster.leader().await;
    let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", free_ports(1)[0]));
    let url = |address| format!("http://{address}");
    let members = cluster.client().members();
    let id = members.add_learner(&url(&first)).await.unwrap().id;
    members.add(&url(&first)).await.unwrap_err();
    members.update(id, &url(&second)).await.unwrap();
    members.remove(id).await.unwrap();
    assert_eq!(
        events(&cluster, "members").await[0],
        format!("member {id:x} added {first}")
    );

    cluster.extend();
    cluster.join(1).await;
    // Through the member itself, which may never apply its removal.
    ok(
        &cluster,
        &format!("member remove n1 --endpoints {}", cluster.endpoints()[1]),
    )
    .await;
    let third = format!("127.0.0.1:{}", cluster.ports(1).1);
    let (n1, local) = (format!("n1 at {third}"), "127.0.0.1");
    let expected: Value = json!([
        ["added", first, local],
        ["changed", second, local],
        ["removed", second, local],
        ["added", third, local],
        ["joined", n1, ""],
        ["promoted", n1, ""],
        ["removed", n1, local],
    ]);
    let fields = ["/action", "/detail", "/address"];
    assert_eq!(history(&cluster, "members", &fields).await, expected);
    assert_logged_once(&cluster, "members").await;
}

#[tokio::test]
async fn grants_terms_and_drains_have_events() {
    let cluster = Cluster::ready("events-grants", 1).await;
    let _running = [
        "elect e a",
        "elect e b",
        "slots s a --count 2 -- sleep 60",
        "slots s b --count 2 -- sleep 60",
    ]
    .map(|line| cluster.begin(line.split(' ')));
    let crashed = cluster.begin("elect crashed a --ttl 3s --rejoin".split(' '));
    crashed.printed("term").await;
    drop(crashed);
    // They must be held for a second too.
    eventually("slots that have owners", || async {
        (cluster.metric(0, "conclave_slots{status=\"kept\"}").await == 2).then_some(())
    })
    .await;
    for line in [
        "lock brief -- sleep 1.5",
        "elect e --transfer",
        "slots s --drain a",
        "slots s --resume a",
    ] {
        eventually(line, || async {
            (run(&cluster, line).await.code == 0).then_some(())
        })
        .await;
    }
    for event in [
        "lock brief released",
        "election e transfer",
        "election e released",
        "cluster s changed drained the instance a",
        "cluster s changed resumed the instance a",
        "lock s/",
        "election crashed expired",
    ] {
        recorded(&cluster, event).await;
    }
    let all = events(&cluster, "-n 500").await;
    let is_expiry = |it: &String| it.starts_with("session ") && it.contains(" expired");
    assert!(all.iter().any(is_expiry), "{all:?}");
    assert_logged_once(&cluster, "--calls").await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn runs_that_an_outage_prevented_have_an_event() {
    let mut cluster = Cluster::ready("events-missed", 1).await;
    ok(&cluster, "queue schedule often q --every 1s").await;
    cluster.kill(0);
    // A schedule knows up to 64 run times. Those count as skipped, and later ones as missed.
    tokio::time::sleep(Duration::from_secs(68)).await;
    cluster.spawn(0);
    cluster.leader().await;
    recorded(&cluster, "schedule often missed").await;
}
