//! Tests `conclave elect` and `conclave elections` as scripts use them.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use conclave_harness::{Cluster, Process};
use conclave_testkit::{TIMEOUT, eventually, runs};
use rustix::process::Signal;
use serde_json::Value;

/// Starts a candidate that records its terms and leads until `enough` is called.
fn candidate(cluster: &Cluster, name: &str) -> Process {
    let directory = cluster.directory().display();
    let script = format!(
        "cd {directory}; echo {name} $CONCLAVE_ELECTION_TERM >> terms; i=0; \
         while [ $((i += 1)) -le 3000 ]; do [ -e {name}.enough ] && break; sleep 0.02; done"
    );
    cluster.begin(["elect", "db", name, "--", "sh", "-c", &script])
}

fn enough(cluster: &Cluster, name: &str) {
    fs::write(cluster.directory().join(format!("{name}.enough")), "").unwrap();
}

/// Returns the leaders so far, with their terms.
fn terms(cluster: &Cluster) -> Vec<(String, u64)> {
    let terms = fs::read_to_string(cluster.directory().join("terms")).unwrap_or_default();
    let terms = terms.lines().filter_map(|line| line.split_once(' '));
    terms
        .map(|(name, term)| (name.to_owned(), term.parse().unwrap()))
        .collect()
}

async fn leads(cluster: &Cluster, name: &str) {
    eventually(name, || async {
        let terms = terms(cluster);
        terms.last().filter(|(last, _)| last == name).map(drop)
    })
    .await;
}

async fn election(cluster: &Cluster) -> Value {
    let listed = cluster.run(["elections", "db", "-o", "json"]).await.json();
    listed["elections"][0].clone()
}

async fn candidates(cluster: &Cluster, count: u64) {
    eventually("candidates", || async {
        let total = election(cluster).await["candidates_total"].as_u64();
        (total == Some(count)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn only_one_candidate_leads_at_a_time_and_observers_see_every_leader() {
    let cluster = Cluster::ready("elect", 1).await;
    let observer = cluster.begin(["elect", "--observe", "db", "-o", "json"]);
    observer.printed("\"leader\":null").await;
    let first = candidate(&cluster, "first");
    leads(&cluster, "first").await;
    let second = candidate(&cluster, "second");
    candidates(&cluster, 2).await;
    let listed = election(&cluster).await;
    assert_eq!(listed["leader"]["value"], "first");
    assert_eq!(listed["leader"]["term"], terms(&cluster)[0].1);
    let held = cluster
        .run(["elect", "db", "x", "--try", "--", "true"])
        .await;
    assert_eq!(held.code, 73, "{held:?}");
    let late = cluster
        .run(["elect", "db", "x", "--wait", "100ms", "--", "true"])
        .await;
    assert_eq!(late.code, 124, "{late:?}");

    enough(&cluster, "first");
    leads(&cluster, "second").await;
    assert_eq!(first.ended().await.code, 0);
    // When the leader is deposed, its command ends and the reason is printed.
    let unlock = ["unlock", "db", "--force", "--reason", "maintenance"];
    assert_eq!(cluster.run(unlock).await.code, 0);
    let second = second.ended().await;
    assert_eq!(second.code, 75, "{second:?}");
    assert!(second.stderr.contains("maintenance"), "{second:?}");
    candidates_gone(&cluster).await;

    let terms = terms(&cluster);
    assert!(terms[0].1 < terms[1].1, "{terms:?}");
    observer.printed(&format!("\"term\":{}", terms[1].1)).await;
    eventually("the end", || async {
        let reported = observer.stdout();
        let last = reported.lines().last().unwrap_or_default();
        last.contains("\"leader\":null").then_some(())
    })
    .await;
    let reported = observer.stdout();
    let values: Vec<Value> = reported
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap()["leader"]["value"].clone())
        .collect();
    let expected = [Value::Null, "first".into(), "second".into(), Value::Null];
    assert_eq!(values, expected);
    observer.signal(Signal::TERM);
    assert_eq!(observer.ended().await.code, 128 + 15);
}

async fn candidates_gone(cluster: &Cluster) {
    eventually("no candidates", || async {
        election(cluster).await.is_null().then_some(())
    })
    .await;
}

#[tokio::test]
async fn background_processes_of_the_command_keep_the_leadership() {
    let cluster = Cluster::ready("elect-left", 1).await;
    let directory = cluster.directory().display();
    let script = format!(
        "cd {directory}; (i=0; while [ $((i += 1)) -le 3000 ]; do \
         [ -e left.enough ] && break; sleep 0.02; done) & exit 5"
    );
    let leader = cluster.begin(["elect", "db", "me", "--", "sh", "-c", &script]);
    eventually("the log message", || async {
        let reported = leader.stderr().contains("leadership of `db` is held until");
        reported.then_some(())
    })
    .await;
    let next = cluster.run(["elect", "db", "x", "--try", "--", "true"]);
    assert_eq!(next.await.code, 73);
    enough(&cluster, "left");
    assert_eq!(leader.ended().await.code, 5);
}

#[tokio::test]
async fn the_command_gets_its_leadership_in_environment_variables() {
    let cluster = Cluster::ready("elect-env", 1).await;
    let script = "echo \"$CONCLAVE_ELECTION_NAME,$CONCLAVE_ELECTION_KEY,\
                  $CONCLAVE_ELECTION_TERM,$CONCLAVE_SESSION\"; \
                  conclave elections \"$CONCLAVE_ELECTION_NAME\" -o json; exit 3";
    let ended = cluster
        .run(["elect", "a b", "here", "--", "sh", "-c", script])
        .await;
    assert_eq!(ended.code, 3, "{ended:?}");
    let (environment, listed) = ended.stdout.split_once('\n').unwrap();
    let listed: Value = serde_json::from_str(listed).unwrap();
    let leader = &listed["elections"][0]["leader"];
    let session = leader["session_id"].as_str().unwrap();
    let expected = format!("a b,a b/{session},{},{session}", leader["term"]);
    assert_eq!(environment, expected);
    assert_eq!(leader["value"], "here");
}

#[tokio::test]
async fn an_election_survives_the_loss_of_the_raft_leader() {
    let mut cluster = Cluster::start("elect-leader", 3);
    let leader = cluster.leader().await;
    let observer = cluster.begin(["elect", "--observe", "db", "-o", "json"]);
    observer.printed("\"leader\":null").await;
    let first = candidate(&cluster, "first");
    leads(&cluster, "first").await;
    let second = candidate(&cluster, "second");
    candidates(&cluster, 2).await;
    cluster.kill(leader);
    assert_ne!(cluster.leader().await, leader);
    enough(&cluster, "first");
    leads(&cluster, "second").await;
    assert_eq!(first.ended().await.code, 0);
    enough(&cluster, "second");
    assert_eq!(second.ended().await.code, 0);
    eventually("the end", || async {
        let reported = observer.stdout();
        let values = reported
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap()["leader"]["value"].clone());
        let expected = [Value::Null, "first".into(), "second".into(), Value::Null];
        values.eq(expected).then_some(())
    })
    .await;
    observer.signal(Signal::INT);
    assert_eq!(observer.ended().await.code, 128 + 2);
}

#[tokio::test]
async fn a_leader_resumed_after_its_session_expired_kills_its_command() {
    let cluster = Cluster::ready("elect-suspended", 1).await;
    let script = "trap '' TERM; echo $$; i=0; while [ $((i += 1)) -le 3000 ]; do sleep 0.02; done";
    let first = cluster.begin([
        "elect", "db", "first", "--ttl", "3s", "--", "sh", "-c", script,
    ]);
    first.printed("\n").await;
    let pid = first.stdout().trim().parse().unwrap();
    let second = candidate(&cluster, "second");
    candidates(&cluster, 2).await;
    first.signal(Signal::STOP);
    leads(&cluster, "second").await;
    assert!(runs(pid), "only the term tells the two apart");
    first.signal(Signal::CONT);
    let ended = first.ended().await;
    assert_eq!(ended.code, 75, "{ended:?}");
    assert!(ended.error_message().contains("lost"), "{ended:?}");
    assert!(!runs(pid), "SIGTERM was ignored, SIGKILL came");
    assert_eq!(election(&cluster).await["leader"]["value"], "second");
    enough(&cluster, "second");
    assert_eq!(second.ended().await.code, 0);
}

/// Returns whether a server has an open `Observe` call.
fn serves_observer(cluster: &Cluster, node: usize) -> bool {
    let (port, _) = cluster.ports(node);
    let ask = || {
        let mut connection = TcpStream::connect(("127.0.0.1", port))?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        connection
            .write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
        let mut page = String::new();
        connection.read_to_string(&mut page)?;
        std::io::Result::Ok(page)
    };
    let open = "\nconclave_requests_in_flight{method=\"Election/Observe\"} 1\n";
    ask().is_ok_and(|page| page.contains(open))
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn an_observer_misses_no_leader_when_its_server_is_killed() {
    let mut cluster = Cluster::ready("elect-observer", 3).await;
    let observer = cluster.begin(["elect", "--observe", "db", "-o", "json"]);
    observer.printed("\"leader\":null").await;
    let mut running = Vec::new();
    for (count, name) in (1..).zip(["first", "second", "third"]) {
        running.push(candidate(&cluster, name));
        candidates(&cluster, count).await;
    }
    for (leader, next) in [("first", "second"), ("second", "third")] {
        leads(&cluster, leader).await;
        let heard = eventually("a server with the observer", || async {
            (0..3).find(|node| serves_observer(&cluster, *node))
        })
        .await;
        cluster.kill(heard);
        enough(&cluster, leader);
        leads(&cluster, next).await;
        cluster.spawn(heard);
        cluster.leader().await;
    }
    enough(&cluster, "third");
    for candidate in running {
        assert_eq!(candidate.ended().await.code, 0);
    }
    let lines = || {
        let reported = observer.stdout();
        let lines = reported.lines().map(serde_json::from_str::<Value>);
        lines.collect::<Result<Vec<_>, _>>().unwrap_or_default()
    };
    eventually("the end", || async {
        let lines = lines();
        (lines.len() > 1 && lines.last()?["leader"].is_null()).then_some(())
    })
    .await;
    let lines = lines();
    let value = |line: &Value| line["leader"]["value"].clone();
    let values: Vec<Value> = lines.iter().map(value).collect();
    let expected = ["first", "second", "third"].map(Value::from);
    let expected = [&[Value::Null][..], &expected, &[Value::Null]].concat();
    assert_eq!(values, expected);
    assert!(
        lines.iter().all(|line| line["missed"] == false),
        "{lines:?}"
    );
    let revision = |line: &Value| line["revision"].as_u64();
    assert!(
        lines
            .iter()
            .map(revision)
            .is_sorted_by(|one, next| one < next)
    );
    let term = |line: &Value| line["leader"]["term"].as_u64();
    let reported: Vec<u64> = lines.iter().filter_map(term).collect();
    let led: Vec<u64> = terms(&cluster).into_iter().map(|(_, term)| term).collect();
    assert_eq!(reported, led);
    observer.signal(Signal::INT);
    assert_eq!(observer.ended().await.code, 128 + 2);
}
