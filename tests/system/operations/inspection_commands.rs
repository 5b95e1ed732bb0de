//! Tests the commands that inspect a cluster, `bench`, and the binary's help and usage errors.

use std::{collections::BTreeSet, time::Duration};

use conclave_harness::{Cluster, Directory, Process, conclave};
use conclave_proto::v1::{CloseSessionRequest, OpenSessionRequest, session_client::SessionClient};
use conclave_testkit::eventually;
use serde_json::Value;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

/// Checks the JSON conventions that scripts rely on: snake case, hex IDs, times in milliseconds.
fn check_conventions(value: &Value) {
    match value {
        Value::Array(values) => values.iter().for_each(check_conventions),
        Value::Object(fields) => {
            for (name, value) in fields {
                let snake = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
                assert!(name.chars().all(snake), "{name}");
                if name.ends_with("_id") {
                    let id = value.as_str().unwrap();
                    assert!(u64::from_str_radix(id, 16).is_ok(), "{name} {id}");
                }
                if name.ends_with("_ms") {
                    // A clock may be behind.
                    let fits = value.is_u64() || name == "ahead_ms" && value.is_i64();
                    assert!(fits, "{name} {value}");
                }
                if name != "metadata" {
                    check_conventions(value);
                }
            }
        }
        _ => {}
    }
}

fn fields(value: &Value) -> BTreeSet<&str> {
    value
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect()
}

#[tokio::test]
async fn json_output_of_locks_sessions_and_status_is_complete() {
    let cluster = Cluster::start("json", 3);
    let leader = cluster.leader().await;
    let holder = cluster.begin(["lock", "deploy", "--ttl", "5s"]);
    holder.printed("token").await;
    let _waiter = cluster.begin(["lock", "deploy", "--ttl", "7s"]);
    cluster.waiters("deploy", 1).await;

    let locks = cluster.run(["locks", "-o", "json"]).await.json();
    check_conventions(&locks);
    let lock = &locks["locks"][0];
    assert_eq!(lock["name"], "deploy");
    let (held, waiting) = (&lock["holder"], &lock["waiters"][0]);
    assert_eq!((&held["place"], &waiting["place"]), (&0.into(), &1.into()));
    assert!(held["token"].as_u64() < waiting["token"].as_u64());
    for contender in [held, waiting] {
        let names = [
            "candidate",
            "entries",
            "key",
            "owner",
            "place",
            "session_id",
        ];
        let names = names
            .into_iter()
            .chain(["session_name", "since_ms", "token"]);
        assert_eq!(fields(contender), names.collect());
        let session = contender["session_id"].as_str().unwrap();
        assert_eq!(contender["key"], format!("deploy/{session}"));
    }
    let none = cluster.run(["locks", "unknown", "-o", "json"]).await.json();
    assert_eq!(none, serde_json::json!({ "locks": [] }));

    let sessions = cluster.run(["sessions", "-o", "json"]).await.json();
    check_conventions(&sessions);
    let sessions = sessions["sessions"].as_array().unwrap();
    let ids: BTreeSet<_> = sessions
        .iter()
        .map(|s| &s["session_id"])
        .map(Value::to_string)
        .collect();
    let expected = [held, waiting].map(|contender| contender["session_id"].to_string());
    assert_eq!(ids, BTreeSet::from(expected));
    let ttls: BTreeSet<_> = sessions
        .iter()
        .filter_map(|s| s["ttl_ms"].as_u64())
        .collect();
    assert_eq!(ttls, BTreeSet::from([5_000, 7_000]));

    let status = cluster.run(["status", "-o", "json"]).await.json();
    check_conventions(&status);
    let servers = status["servers"].as_array().unwrap();
    assert_eq!(servers.len(), 3);
    for (node, server) in servers.iter().enumerate() {
        assert_eq!(server["ok"], true);
        assert_eq!(server["endpoint"], cluster.endpoints()[node]);
        assert_eq!(server["member_name"], format!("n{node}"));
        let role = if node == leader { "leader" } else { "follower" };
        assert_eq!(server["role"], role);
        assert_eq!(server["leader_id"], servers[leader]["member_id"]);
        assert_eq!(server["members"].as_array().unwrap().len(), 3);
        for number in ["term", "revision", "applied_index", "sessions", "keys"] {
            assert!(server[number].is_u64(), "{number}");
        }
    }
}

#[tokio::test]
async fn status_shows_the_version_of_each_member_and_the_apply_version() {
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    let cluster = Cluster::start("versions", 3);
    let line = ["status", "--endpoints", &cluster.endpoints()[0]];
    let server = eventually("an apply version", || async {
        let ended = cluster.run([&line[..], &["-o", "json"]].concat()).await;
        let server = (ended.code == 0).then(|| ended.json()["servers"][0].take())?;
        let members = server["members"].as_array()?;
        let has_met_all = members.iter().all(|it| it["version"].is_string());
        (has_met_all && server["apply_version"].is_u64()).then_some(server)
    })
    .await;
    assert_eq!(server["version"], VERSION);
    for member in server["members"].as_array().unwrap() {
        assert_eq!(member["version"], VERSION);
        assert_eq!(member["apply_version_max"], server["apply_version"]);
    }
    let table = cluster.run(line).await;
    let row = Vec::from_iter(table.stdout.lines().nth(1).unwrap().split_whitespace());
    assert_eq!(row[8..], [VERSION, &server["apply_version"].to_string()]);
    assert!(!table.stderr.contains("upgrade"), "{table:?}");
}

#[tokio::test]
async fn status_shows_a_stopped_server_as_unreachable() {
    let mut cluster = Cluster::start("down", 3);
    let leader = cluster.leader().await;
    let down = (leader + 1) % 3;
    cluster.kill(down);
    let status = cluster.run(["status", "-o", "json"]).await.json();
    for (node, server) in status["servers"].as_array().unwrap().iter().enumerate() {
        assert_eq!(server["ok"], node != down);
        assert_eq!(server["error"].is_string(), node == down);
    }
    let table = cluster.run(["status"]).await;
    assert_eq!(table.code, 0);
    assert_eq!(table.stdout.matches("unreachable").count(), 1);
}

#[tokio::test]
async fn tables_do_not_print_control_characters_of_lock_names() {
    let cluster = Cluster::start("tables", 1);
    let client = cluster.client();
    let session = cluster.session(&client, Duration::from_secs(60)).await;
    let _guard = session.lock("wipe\x1b[2J\r\nlock").await.unwrap();
    let table = cluster.run(["locks"]).await;
    assert_eq!(table.code, 0);
    assert_eq!(table.stdout.lines().count(), 2, "{}", table.stdout);
    assert!(!table.stdout.contains(['\x1b', '\r']));
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn the_lock_benchmark_prints_all_its_figures() {
    let cluster = Cluster::ready("bench", 3).await;
    for hot in [false, true] {
        let line = [
            "bench",
            "lock",
            "--clients",
            "2",
            "--seconds",
            "1",
            "-o",
            "json",
        ];
        let line = line.into_iter().chain(hot.then_some("--hot"));
        let ended = cluster.run(line).await;
        assert_eq!(ended.code, 0, "{ended:?}");
        let last: Value = serde_json::from_str(ended.stdout.lines().last().unwrap()).unwrap();
        let names = "bench hot clients owners held connections seconds ops ops_s ops_s_min \
                     p50_us p99_us max_us handoff_p50_us handoff_p99_us errors violations";
        assert_eq!(fields(&last), names.split_whitespace().collect());
        assert_eq!(last["bench"], "lock");
        assert_eq!(last["hot"], hot);
        assert_eq!(
            (&last["clients"], &last["connections"]),
            (&2.into(), &2.into())
        );
        assert!(last["ops"].as_u64().unwrap() > 0);
        assert_eq!(
            (&last["errors"], &last["violations"]),
            (&0.into(), &0.into())
        );
        assert!(last["p50_us"].as_u64() <= last["max_us"].as_u64());
    }
    let left = cluster.run(["locks", "-o", "json"]).await.json();
    assert_eq!(left, serde_json::json!({ "locks": [] }));
}

#[tokio::test]
async fn the_lock_benchmark_can_share_sessions_among_several_owners() {
    let cluster = Cluster::ready("bench-owners", 1).await;
    let line = "bench lock --clients 6 --owners 3 --held 5 --hot --seconds 1 -o json";
    let ended = cluster.run(line.split(' ')).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let last = ended.json();
    assert!(last["ops"].as_u64().unwrap() > 0);
    assert!(last["handoff_p50_us"].as_u64() > Some(0));
    let left = cluster.run(["locks", "-o", "json"]).await.json();
    assert_eq!(left, serde_json::json!({ "locks": [] }));
}

#[tokio::test]
async fn the_kv_benchmark_finds_no_violation_and_deletes_its_keys() {
    let cluster = Cluster::ready("bench-kv", 3).await;
    let line = "bench kv --clients 5 --reads 50 --value-bytes 8 --seconds 1 -o json";
    let ended = cluster.run(line.split(' ')).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let last = ended.json();
    let names = "bench clients reads value_bytes connections seconds ops ops_s ops_s_min \
                 p50_us p99_us max_us errors violations";
    assert_eq!(fields(&last), names.split_whitespace().collect());
    assert!(last["ops"].as_u64().unwrap() > 5);
    assert_eq!(last["violations"], 0);
    let left = cluster.run(["kv", "get", "", "--prefix"]).await;
    assert_eq!((left.code, left.stdout.as_str()), (0, ""));
}

#[tokio::test]
async fn the_session_benchmark_loses_no_session_and_measures_expiry() {
    let cluster = Cluster::ready("bench-sessions", 1).await;
    for vanish in [false, true] {
        let line = "bench sessions --sessions 9 --ttl 1s --connections 2 --seconds 2 -o json";
        let line = line.split(' ').chain(vanish.then_some("--vanish"));
        let ended = cluster.run(line).await;
        assert_eq!(ended.code, 0, "{ended:?}");
        let last = ended.json();
        assert_eq!((&last["sessions"], &last["lost"]), (&9.into(), &0.into()));
        assert_eq!(last["expired_ms"].is_u64(), vanish);
        let left = cluster.run(["sessions", "-o", "json"]).await.json();
        assert_eq!(left, serde_json::json!({ "sessions": [] }));
    }
}

#[tokio::test]
async fn the_help_of_every_command_has_examples() {
    let directory = Directory::new("help");
    let lines = [
        "serve",
        "dev",
        "lock",
        "unlock",
        "locks",
        "sessions",
        "status",
        "bench",
        "bench lock",
        "bench kv",
        "bench sessions",
        "completions",
    ];
    for line in lines {
        let mut help = conclave();
        help.args(line.split(' ')).arg("--help");
        let help = Process::start(directory.path(), &mut help).ended().await;
        assert_eq!((help.code, help.stderr.as_str()), (0, ""), "{line}");
        assert!(help.stdout.contains(&format!("conclave {line}")), "{line}");
        let (_, examples) = help.stdout.split_once("Example").expect(line);
        assert!(examples.contains(&format!("conclave {line}")), "{line}");
    }
    let all = Process::start(directory.path(), conclave().arg("--help"))
        .ended()
        .await;
    for line in lines {
        let command = line.split(' ').next().unwrap();
        assert!(all.stdout.contains(&format!("\n  {command} ")), "{line}");
    }
    assert!(!all.stdout.contains("watchdog"), "it is nobody's business");
    let version = Process::start(directory.path(), conclave().arg("--version"))
        .ended()
        .await;
    let expected = format!("conclave {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!((version.code, version.stdout), (0, expected));
}

#[tokio::test]
async fn lock_and_election_names_may_begin_with_a_dash() {
    let cluster = Cluster::ready("dashes", 1).await;
    let run = async |line: &str| cluster.run(line.split(' ')).await;
    let name = "printenv CONCLAVE_LOCK_NAME CONCLAVE_ELECTION_NAME";
    let locked = run(&format!("lock --ttl 5s -- --try -- {name}")).await;
    assert_eq!(locked.stdout, "--try\n", "{locked:?}");
    let led = run(&format!("elect -- -e -1 -- {name}")).await;
    assert_eq!(led.stdout, "-e\n", "{led:?}");

    let holder = cluster.begin(["lock", "--", "-l"]);
    holder.printed("token").await;
    let leader = cluster.begin(["elect", "e", "--", "-1"]);
    leader.printed("term").await;
    let listed = run("locks -o json -- -l").await.json();
    assert_eq!(listed["locks"][0]["name"], "-l");
    let listed = run("elections e -o json").await.json();
    assert_eq!(listed["elections"][0]["leader"]["value"], "-1");
    let observer = cluster.begin(["elect", "--observe", "--", "-e"]);
    observer.printed("no leader").await;
    let freed = run("unlock --force --reason=-r -- -l").await;
    assert_eq!(freed.code, 0, "{freed:?}");
    assert!(holder.ended().await.error_message().contains("-r"));

    assert_eq!(run("kv put -- -k -v").await.code, 0);
    assert_eq!(run("kv get --value-only -- -k").await.stdout, "-v");
    let watched = run("watch --rev 1 --events 1 -- -k -- printenv CONCLAVE_KEY").await;
    assert_eq!(watched.stdout, "-k\n", "{watched:?}");
    let watched = run("kv watch --rev 1 --events 1 -o json -- -k").await;
    assert_eq!(watched.json()["key"], "-k");
    assert_eq!(run("kv txn --then").await.code, 64);
    let deleted = cluster.run(["kv", "txn", "--then", "del -- -k"]).await;
    assert!(deleted.stdout.contains("1 deleted"), "{deleted:?}");
}

/// Runs a command that must fail with a usage error, and returns its stderr.
async fn usage_error(directory: &Directory, line: &str) -> String {
    let mut command = conclave();
    command.args(line.split(' '));
    let ended = Process::start(directory.path(), &mut command).ended().await;
    assert_eq!(
        (ended.code, &ended.stdout[..]),
        (64, ""),
        "{line}: {ended:?}"
    );
    ended.stderr
}

#[tokio::test]
async fn an_error_for_a_name_with_a_dash_explains_how_to_pass_it() {
    let directory = Directory::new("tips");
    for (line, tip) in [
        ("lock -name -- true", "'-- -name -- COMMAND'"),
        ("elect --name me -- true", "'-- --name -- COMMAND'"),
        ("watch -key -- true", "'-- -key -- COMMAND'"),
        ("kv get -key", "'-- -key'"),
        ("kv del --old --prefix", "'-- --old'"),
        ("unlock -name --force --reason x", "'-- -name'"),
        ("locks -name", "'-- -name'"),
        ("unlock x --force --reason -y", "'--reason=-y'"),
        ("kv --prefix get x", "'get --prefix'"),
        // Mistyped flags are not treated as names.
        ("lock x --tll 5s -- true", "'--ttl'"),
        ("lock --tll 5s x -- true", "'--ttl'"),
        ("lock --tll=5s x -- true", "'--ttl'"),
        ("elect --observ x", "'--observe'"),
        ("watch x --preifx -- true", "'--prefix'"),
    ] {
        let reported = usage_error(&directory, line).await;
        assert!(reported.contains(tip), "{line}: {reported}");
    }
    // There is no tip if no name is expected there, or none was given.
    for line in [
        "lock x --foo -- true",
        "lock -- true",
        "lock --ttl 5s -- ls -l",
    ] {
        let reported = usage_error(&directory, line).await;
        assert!(!reported.contains("tip"), "{line}: {reported}");
    }
}

#[tokio::test]
async fn shell_completions_contain_the_commands() {
    let directory = Directory::new("completions");
    for shell in ["bash", "zsh", "fish"] {
        let mut command = conclave();
        command.args(["completions", shell]);
        let printed = Process::start(directory.path(), &mut command).ended().await;
        assert_eq!((printed.code, printed.stderr.as_str()), (0, ""));
        for word in ["lock", "sessions", "endpoints"] {
            assert!(printed.stdout.contains(word), "{shell} {word}");
        }
    }
    let mut unknown = conclave();
    unknown.args(["completions", "no-shell"]);
    let ended = Process::start(directory.path(), &mut unknown).ended().await;
    assert_eq!(ended.code, 64);
}

/// Opens sessions until the cluster reaches its quota.
async fn fill(channel: &Channel) -> Vec<i64> {
    let mut opened = Vec::new();
    for _ in 0..1_000 {
        let request = OpenSessionRequest {
            ttl_ms: 600_000,
            metadata: [("m".to_owned(), "m".repeat(4_000))].into(),
            ..OpenSessionRequest::default()
        };
        match SessionClient::new(channel.clone()).open(request).await {
            Ok(session) => opened.push(session.into_inner().session_id),
            Err(status) => {
                assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
                return opened;
            }
        }
    }
    panic!("there is no quota");
}

#[tokio::test]
async fn a_cluster_at_its_quota_works_again_after_freeing_space_and_disarming() {
    let flags = &["--quota-backend-bytes", "200000"];
    let cluster = Cluster::start_with("quota", 1, flags);
    cluster.leader().await;
    let endpoint = format!("http://{}", cluster.endpoints()[0]);
    let channel = Endpoint::from_shared(endpoint).unwrap();
    let channel = channel.connect().await.unwrap();
    let sessions = fill(&channel).await;
    assert!(sessions.len() > 10, "{}", sessions.len());
    let status =
        || async { cluster.run(["status", "-o", "json"]).await.json()["servers"][0].clone() };
    assert_eq!(status().await["alarms"][0], "NOSPACE");
    let rejected = cluster.run(["lock", "x", "--", "true"]).await;
    assert_ne!(rejected.code, 0, "{rejected:?}");

    for session_id in sessions {
        let request = CloseSessionRequest {
            session_id,
            attachment: 0,
        };
        SessionClient::new(channel.clone())
            .close(request)
            .await
            .unwrap();
    }
    let newest = status().await["revision"].clone();
    let compacted = cluster.run(["compact", "-o", "json"]).await.json();
    assert_eq!(compacted["compacted_revision"], newest);
    assert_eq!(status().await["compacted_revision"], newest);
    // Compaction is idempotent, and rejects future revisions.
    let again = cluster.run(["compact", &newest.to_string()]).await;
    assert_eq!(again.code, 0, "{again:?}");
    let future = cluster.run(["compact", "1000000"]).await;
    assert_eq!(future.code, 1, "{future:?}");
    assert!(
        future.error_message().contains("REVISION_FUTURE"),
        "{future:?}"
    );

    let disarmed = cluster.run(["disarm"]).await;
    assert_eq!(disarmed.code, 0, "{disarmed:?}");
    assert!(status().await["alarms"].as_array().unwrap().is_empty());
    let served = cluster.run(["lock", "x", "--", "true"]).await;
    assert_eq!(served.code, 0, "{served:?}");
}
