//! Tests `conclave service`.

use std::fs;

use conclave_client::Put;
use conclave_harness::{Cluster, Process, reported};
use conclave_testkit::{eventually, running};
use rustix::process::Signal;
use serde_json::json;

use super::registry::listed;

/// Starts `conclave service register web h:1` in the cluster's directory.
fn register(cluster: &Cluster, flags: &[&str]) -> Process {
    let mut command = cluster.conclave(["service", "register", "web", "h:1"]);
    command.args(flags).current_dir(cluster.directory());
    Process::start(cluster.directory(), &mut command)
}

#[tokio::test]
async fn the_instance_is_deregistered_before_the_command_is_signalled() {
    let cluster = Cluster::ready("service-stop", 1).await;
    let script = "trap 'conclave service list web; exit 7' TERM; \
                  echo $CONCLAVE_SERVICE_NAME $CONCLAVE_SERVICE_ADDRESS; sleep 60 & wait";
    let server = register(&cluster, &["--drain", "1h", "--", "sh", "-c", script]);
    server.printed("web h:1\n").await;
    reported(&server, "is registered").await;
    server.signal(Signal::TERM);
    reported(&server, "is deregistered").await;
    assert_eq!(server.stdout(), "web h:1\n");
    server.signal(Signal::TERM);
    let ended = server.ended().await;
    assert_eq!(
        (ended.code, &ended.stdout[..]),
        (7, "web h:1\nADDRESS  METADATA\n")
    );

    // A command may exit before, during or after the registration.
    let service = cluster.client().service("web").unwrap();
    for ms in (0..60).step_by(3) {
        let script = format!("sleep 0.{ms:03}; exit 3");
        let ended = register(&cluster, &["--", "sh", "-c", &script])
            .ended()
            .await;
        assert_eq!(ended.code, 3);
        assert!(service.instances().await.unwrap().instances.is_empty());
    }
}

#[tokio::test]
async fn a_reload_keeps_the_instance_and_a_crash_removes_it_despite_its_children() {
    let cluster = Cluster::ready("service-reload", 1).await;
    let client = cluster.client();
    let service = client.namespace("staging/").service("web").unwrap();
    let script = "trap 'echo reloaded' HUP; sleep 600 & echo ready; \
                  until [ -e crash ]; do sleep 0.05; done; exit 3";
    let server = register(
        &cluster,
        &["--namespace", "staging/", "--", "sh", "-c", script],
    );
    let lease = listed(&service, 1).await[0].lease;
    server.printed("ready").await;
    server.signal(Signal::HUP);
    server.printed("reloaded").await;
    let junk = Put::new("staging/web/h:1", "junk").lease(lease);
    client.kv().put(junk).await.unwrap();
    listed(&service, 1).await;
    fs::write(cluster.directory().join("crash"), "").unwrap();
    assert_eq!(server.ended().await.code, 3);
    assert!(service.instances().await.unwrap().instances.is_empty());
}

#[tokio::test]
async fn a_restart_within_the_ttl_stays_registered_and_a_killed_instance_expires() {
    let cluster = Cluster::ready("service-restart", 1).await;
    let client = cluster.client();
    let service = client.service("web").unwrap();
    client.kv().put(Put::new("web/\x1b[2J", "")).await.unwrap();
    let watch = cluster.begin(["service", "list", "web", "--watch"]);
    let old = register(&cluster, &["--ttl", "2s", "--", "sleep", "60.036"]);
    watch.printed("+ h:1\n").await;
    let lease = listed(&service, 1).await[0].lease;
    drop(old);
    let new = register(
        &cluster,
        &["--ttl", "2s", "--metadata", r#"{"v": 2}"#, "-o", "json"],
    );
    new.printed(r#""status":"registered""#).await;
    eventually("the old lease and command to end", || async {
        let info = client.leases().info(lease, false).await.unwrap();
        (info.is_none() && running("60.036").is_empty()).then_some(())
    })
    .await;
    let list = cluster.run(["service", "list", "web", "-o", "json"]).await;
    assert_eq!(list.json()["instances"][0]["metadata"], json!({"v": 2}));
    drop(new);
    watch.printed("- h:1\n").await;
    assert_eq!(watch.stdout(), "+ h:1\n+ h:1 {\"v\":2}\n- h:1\n");
    let warning = watch.stderr();
    assert_eq!(
        warning.matches(r"skipping `web/\u{1b}[2J`").count(),
        1,
        "{warning}"
    );
}

#[tokio::test]
async fn the_instance_is_registered_only_while_its_check_passes() {
    let cluster = Cluster::ready("service-check", 1).await;
    let service = cluster.client().service("web").unwrap();
    let set = |script: &str| {
        let new = cluster.directory().join("check.new");
        fs::write(&new, script).unwrap();
        fs::rename(new, cluster.directory().join("check")).unwrap();
    };
    set("echo not yet >&2; exit 4");
    let flags = ["--check", ". ./check", "--check-interval", "20ms"];
    let limits = ["--check-timeout", "500ms", "--check-failures", "2"];
    let server = register(&cluster, &[flags, limits].concat());
    reported(&server, "exit code 4: not yet").await;
    assert!(service.instances().await.unwrap().instances.is_empty());

    // Single failures do not make the instance flap.
    set("echo >>runs; [ $(($(wc -l <runs) % 2)) = 1 ]");
    eventually("several checks", || async {
        let runs = fs::read(cluster.directory().join("runs")).ok()?;
        (runs.len() > 6).then_some(())
    })
    .await;
    listed(&service, 1).await;
    assert!(!server.stderr().contains("failed its check"));

    set("sleep 61.036");
    reported(&server, "exceeded --check-timeout").await;
    listed(&service, 0).await;
    set("true");
    listed(&service, 1).await;
    assert!(running("61.036").is_empty());
    server.signal(Signal::INT);
    assert_eq!(server.ended().await.code, 0);
}

#[tokio::test]
async fn bad_input_and_missing_permissions_are_named_and_register_nothing() {
    let cluster = Cluster::ready("service-bad", 1).await;
    for (line, code, text) in [
        ("web/ h:1", 64, "must not end with `/`"),
        ("h:1 web", 64, "HOST:PORT"),
        ("web 0.0.0.0:80", 64, "wildcard"),
        ("web h:1 --ttl 1s", 64, "between 2s and 24h"),
        ("web h:1 --metadata zone=a", 64, "expected JSON"),
        ("web h:1 --check=", 64, "must not be empty"),
        ("web h:1 --check-interval 1s", 64, "--check <CMD>"),
        ("web h:1 -- /no/such/program", 127, "cannot run"),
    ] {
        let ended = cluster
            .run(format!("service register {line}").split(' '))
            .await;
        assert!(
            ended.code == code && ended.stderr.contains(text),
            "{line}: {ended:?}"
        );
    }
    assert!(
        cluster
            .client()
            .cache("")
            .await
            .unwrap()
            .snapshot()
            .is_empty()
    );

    let users = cluster.client().users();
    for name in ["root", "reader"] {
        users.add(name, Some("pw")).await.unwrap();
    }
    for line in [
        "role add reader",
        "role grant reader read --prefix web/",
        "user grant reader reader",
        "user grant root root",
        "auth enable",
    ] {
        let ended = cluster.run(line.split(' ')).await;
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    let ended = register(&cluster, &["--user", "reader:pw", "--", "sleep", "60"])
        .ended()
        .await;
    assert!(ended.error_message().contains("permission denied"));
    let _server = register(&cluster, &["--user", "root:pw"]);
    let watch = cluster.begin("service list web --watch --user reader:pw".split(' '));
    watch.printed("+ h:1\n").await;
}
