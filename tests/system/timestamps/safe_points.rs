//! Tests `conclave tso safe-point`, and what the conformance suite leaves out of Rust's pins.

use std::time::Duration;

use conclave_client::Client;
use conclave_harness::Cluster;
use conclave_testkit::eventually;
use futures_util::FutureExt as _;

use super::command::{fails, number, ok};
use crate::support::{client::LONG, timestamps::HOUR, users::with_users};

const ADVANCE: &str = "safe-point db --advance --keep 0";

fn hold(at: u64, ttl: &str) -> String {
    format!("safe-point db --hold backup --at {at} --ttl {ttl}")
}

#[tokio::test]
async fn pins_and_holds_survive_a_crash_and_are_named_as_what_blocks() {
    let mut cluster = Cluster::ready("safe-point", 1).await;
    let session = cluster.session(&cluster.client(), LONG).await;
    let (gc, id) = (session.safe_point("db"), format!("{:x}", session.id()));
    assert_eq!(gc.get().await.unwrap(), 0);
    let pin = gc.pin().await.unwrap();
    let at = pin.timestamp() - HOUR;
    ok(&cluster, &hold(at, "1h")).await;
    let kept = number(&cluster, "safe-point db --advance --keep 2h").await;
    assert!((at - HOUR..at).contains(&kept));
    assert_eq!(ok(&cluster, "safe-point db").await.stderr, "");

    cluster.kill(0);
    cluster.spawn(0);
    cluster.leader().await;
    assert_eq!(gc.get().await.unwrap(), kept);
    assert_eq!(number(&cluster, ADVANCE).await, at);
    let shown = ok(&cluster, "safe-point db -o json").await.json();
    assert_eq!(shown["safe_point"], at.to_string());
    assert_eq!(shown["holds"][0]["at"], at.to_string());
    assert_eq!(shown["pins"][0]["session_id"], id);
    let shown = ok(&cluster, "safe-point db").await;
    assert!(shown.stdout.contains(&id) && shown.stdout.contains("backup"));
    assert!(shown.stderr.contains("blocked by the hold `backup`"));

    for existed in [true, false] {
        let ended = ok(&cluster, "safe-point db --release backup -o json").await;
        assert_eq!(ended.json()["released"], existed);
    }
    // This makes the pin an hour old.
    ok(&cluster, &format!("raise {}", pin.timestamp() + HOUR)).await;
    assert!(number(&cluster, ADVANCE).await <= pin.timestamp());
    fails(&cluster, &hold(at, "1h"), 1, "TIMESTAMP_TOO_OLD").await;
    let remedy = format!("lease revoke {id}");
    assert!(ok(&cluster, "safe-point db").await.stderr.contains(&remedy));
    assert_eq!(cluster.run(remedy.split(' ')).await.code, 0);
    assert!(number(&cluster, ADVANCE).await > pin.timestamp());
}

#[tokio::test]
async fn a_hold_expires_and_names_have_a_namespace() {
    let cluster = Cluster::ready("safe-point-names", 1).await;
    let at = number(&cluster, "").await;
    ok(&cluster, &hold(at, "1s")).await;
    ok(&cluster, &hold(at, "1h --namespace app/")).await;
    let passed = || async { (number(&cluster, ADVANCE).await > at).then_some(()) };
    eventually("the end of the hold", passed).await;

    let app = cluster.client().namespace("app/");
    let gc = cluster.session(&app, LONG).await.safe_point("db");
    assert_eq!(gc.advance(Duration::ZERO).await.unwrap(), at);
    let shown = app.safe_point_details("db").await.unwrap().info;
    assert_eq!((&*shown.name, shown.safe_point), ("db", at));
    assert_eq!(app.safe_points().await.unwrap(), [shown]);
    let all = ok(&cluster, "safe-point -o json").await.json();
    assert_eq!(all["safe_points"][0]["name"], "app/db");
    assert_eq!(all["safe_points"][1]["name"], "db");
}

#[tokio::test]
async fn incomplete_or_contradictory_flags_change_nothing() {
    let cluster = Cluster::ready("safe-point-usage", 1).await;
    for (flags, named) in [
        ("--advance --keep 1m", "NAME"),
        ("--keep 1m", "--advance"),
        ("db --advance", "--keep"),
        ("db --keep 1m", "--advance"),
        ("db --release a --keep 1m", "--keep"),
        ("db --advance --keep 1m --at 5", "--at"),
        ("db --hold a --at 5", "--ttl"),
        ("db --at 5 --ttl 1h", "--hold"),
        ("db --hold a --at now --ttl 1h", "expected a timestamp"),
        ("db --hold a --at 5 --ttl 0", "1 second"),
        ("db --hold a --at 4000000000000000000 --ttl 1h", "future"),
    ] {
        fails(&cluster, &format!("safe-point {flags}"), 64, named).await;
    }
    assert_eq!(cluster.client().safe_points().await.unwrap(), []);
}

#[tokio::test]
async fn safe_points_need_permissions_and_a_raise_needs_root() {
    let cluster = with_users("safe-point-users").await;
    let login = |user| Client::builder(cluster.endpoints()).user(user, "pw");
    let users = login("root").connect().unwrap().users();
    users.add("app", Some("pw")).await.unwrap();
    users.add_role("app").await.unwrap();
    users.grant("app", "app").await.unwrap();
    let grant = async |access: &str| {
        let line = format!("role grant app {access} --safe-point a/b --user root:pw");
        assert_eq!(cluster.run(line.split(' ')).await.code, 0);
    };
    ok(&cluster, &format!("{ADVANCE} --user root:pw")).await;
    grant("read").await;
    ok(&cluster, "safe-point a/b --user app:pw").await;
    for line in [
        "raise 5",
        "safe-point db",
        "safe-point a/b --advance --keep 0",
        "safe-point a/b --hold h --at 5 --ttl 1h",
        "safe-point a/b --release h",
    ] {
        fails(
            &cluster,
            &format!("{line} --user app:pw"),
            1,
            "PERMISSION_DENIED",
        )
        .await;
    }

    let app = login("app").connect().unwrap();
    let gc = cluster.session(&app, LONG).await.safe_point("a/b");
    let denied = gc.pin().await.unwrap_err().to_string();
    assert!(denied.starts_with("PERMISSION_DENIED"), "{denied}");
    grant("readwrite").await;
    gc.pin().await.unwrap().finish().unwrap();
    let listed = app.safe_points().await.unwrap();
    assert_eq!((listed.len(), listed[0].pins), (1, 1));

    // Without the permission, the idle pin still moves on.
    grant("read").await;
    let revoked_at = number(&cluster, "--user root:pw").await;
    let advance = "safe-point a/b --advance --keep 0 --user root:pw";
    let passed = || async { (number(&cluster, advance).await > revoked_at).then_some(()) };
    eventually("an advance", passed).await;
}

#[tokio::test]
async fn the_pin_of_an_abandoned_call_moves_and_does_not_keep_its_session_open() {
    let cluster = Cluster::ready("safe-point-abandoned", 1).await;
    let client = cluster.client();
    let gc = cluster.session(&client, LONG).await.safe_point("db");
    assert!(gc.pin().now_or_never().is_none());
    let pin = || async { client.safe_point_details("db").await.unwrap().pins.pop() };
    let first = eventually("a pin", pin).await.at;
    eventually("a move", || async {
        pin().await.filter(|it| it.at > first)
    })
    .await;
    drop(gc);
    eventually("no pin", || async { pin().await.is_none().then_some(()) }).await;
}
