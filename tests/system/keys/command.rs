//! Tests `conclave kv`, `watch` and `lease` against Conclave, and against etcd if it is installed.

use std::{fs, io::Write as _, path::Path, process::Command};

use conclave_harness::{Cluster, Directory, Ended, Process, conclave};
use conclave_testkit::{Etcd, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Runs the CLI against a set of endpoints.
struct Shell<'a> {
    endpoints: String,
    directory: &'a Path,
}

impl Shell<'_> {
    fn command(&self, line: &[&str]) -> Command {
        let mut command = conclave();
        command
            .args(line)
            .current_dir(self.directory)
            .env("CONCLAVE_ENDPOINTS", &self.endpoints);
        command
    }

    fn begin(&self, line: &[&str]) -> Process {
        Process::start(self.directory, &mut self.command(line))
    }

    async fn run(&self, line: &[&str]) -> Ended {
        self.begin(line).ended().await
    }

    async fn json(&self, line: &[&str]) -> Value {
        let line: Vec<&str> = ["-o", "json"].iter().chain(line).copied().collect();
        self.run(&line).await.json()
    }

    /// Runs a command with the given stdin.
    async fn run_with_stdin(&self, line: &[&str], stdin: &[u8]) -> Ended {
        let path = self.directory.join("stdin");
        fs::File::create(&path).unwrap().write_all(stdin).unwrap();
        let mut command = self.command(line);
        command.stdin(fs::File::open(&path).unwrap());
        Process::start(self.directory, &mut command).ended().await
    }
}

/// Runs a scenario on etcd, if it is installed, and on Conclave.
async fn on_both(name: &str, scenario: impl AsyncFn(Shell<'_>)) {
    if let Some(etcd) = Etcd::single(name) {
        let directory = Directory::new(name);
        let shell = Shell {
            endpoints: format!("http://{}", etcd.endpoints()[0]),
            directory: directory.path(),
        };
        serves(&shell).await;
        scenario(shell).await;
    }
    let cluster = Cluster::start(name, 3);
    let shell = Shell {
        endpoints: cluster.endpoints().join(","),
        directory: cluster.directory(),
    };
    serves(&shell).await;
    scenario(shell).await;
}

async fn serves(shell: &Shell<'_>) {
    eventually("a read", || async {
        let ended = shell.run(&["kv", "get", "x", "--count-only"]).await;
        (ended.code == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn kv_commands_write_read_and_delete_keys() {
    on_both("kv", async |shell| {
        let first = shell.json(&["kv", "put", "a/1", "one"]).await;
        let at = first["revision"].as_i64().unwrap();
        assert_eq!(first["previous"], Value::Null);
        let again = shell.json(&["kv", "put", "a/1", "-1", "--prev"]).await;
        assert_eq!(again["revision"], at + 1);
        assert_eq!(again["previous"]["value"], "one");
        let binary = b"\xff\0\n";
        assert_eq!(
            shell
                .run_with_stdin(&["kv", "put", "a/2"], binary)
                .await
                .code,
            0
        );

        let all = shell.json(&["kv", "get", "a/", "--prefix"]).await;
        assert_eq!((&all["count"], &all["more"]), (&json!(2), &json!(false)));
        assert_eq!(
            all["kvs"][0],
            json!({
                "key": "a/1",
                "value": "-1",
                "create_revision": at,
                "mod_revision": at + 1,
                "version": 2,
            })
        );
        assert_eq!(all["kvs"][1]["value_base64"], "/wAK");
        let table = shell.run(&["kv", "get", "a/", "--prefix"]).await.stdout;
        assert!(table.starts_with("KEY  VALUE"), "{table}");
        assert!(table.contains("a/2  \\xff\\u{0}\\n"), "{table}");
        let value = shell.run(&["kv", "get", "a/1", "--value-only"]).await;
        assert_eq!(value.stdout, "-1");

        let revision = at.to_string();
        let old = shell.json(&["kv", "get", "a/1", "--rev", &revision]).await;
        assert_eq!(old["kvs"][0]["value"], "one");
        let line = ["kv", "get", "a/", "--prefix", "--keys-only"];
        let last = [&line[..], &["--sort", "mod", "--descend", "--limit", "1"]].concat();
        assert_eq!(shell.run(&last).await.stdout, "a/2\n");
        assert_eq!(
            shell
                .run(&["kv", "get", "a/1", "a/2", "--keys-only"])
                .await
                .stdout,
            "a/1\n"
        );

        let deleted = shell.json(&["kv", "del", "a/", "--prefix", "--prev"]).await;
        assert_eq!(deleted["deleted"], 2);
        assert_eq!(deleted["previous"][0]["key"], "a/1");
        let gone = shell.run(&["kv", "get", "a/1"]).await;
        assert_eq!(
            (gone.code, gone.error_message()),
            (1, "key `a/1` not found")
        );
        assert_eq!(shell.run(&["kv", "get", ""]).await.code, 64);
        assert_eq!(
            shell
                .run(&["kv", "put", "a", "b", "--lease", "77"])
                .await
                .code,
            1
        );

        shell.run(&["kv", "compact", &revision]).await;
        let old = shell.run(&["kv", "compact", &revision]).await;
        assert_eq!(old.code, 1, "{old:?}");
    })
    .await;
}

#[tokio::test]
async fn kv_txn_runs_the_then_or_the_else_branch() {
    on_both("kv-txn", async |shell| {
        let take = [
            "kv",
            "txn",
            "--if",
            "create(leader) = 0",
            "--then",
            "put leader 'number one'",
            "--else",
            "get leader",
        ];
        let taken = shell.json(&take).await;
        assert_eq!(taken["succeeded"], true);
        assert_eq!(taken["results"][0]["put"]["previous"], Value::Null);
        let rejected = shell
            .json(&[&take[..], &["--conflict-exit-code=0"]].concat())
            .await;
        assert_eq!(rejected["succeeded"], false);
        assert_eq!(
            rejected["results"][0]["get"]["kvs"][0]["value"],
            "number one"
        );
        assert_eq!(rejected["revision"], taken["revision"]);

        let text = "value(\"leader\") = \"number one\"\nversion(leader) < 2\n\n\
                    put a 1\nget a\ndel leader --prev\n\nput a 2\n";
        let done = shell.run_with_stdin(&["kv", "txn"], text.as_bytes()).await;
        assert_eq!(done.code, 0, "{done:?}");
        assert!(done.stdout.starts_with("the conditions held"), "{done:?}");
        assert!(done.stdout.contains("del: 1 deleted"), "{done:?}");
        let twice = ["kv", "txn", "--then", "put a 1", "--then", "put a 2"];
        assert_eq!(shell.run(&twice).await.code, 64);
        assert_eq!(shell.run(&["kv", "txn", "--then", "fly a"]).await.code, 64);
    })
    .await;
}

#[tokio::test]
async fn kv_watch_prints_changes_as_they_happen() {
    on_both("kv-watch", async |shell| {
        let first = shell.json(&["kv", "put", "w/1", "one"]).await["revision"].clone();
        shell.run(&["kv", "put", "w/2", "two"]).await;
        let from = first.to_string();
        let line = [
            "kv", "watch", "w/", "--prefix", "--rev", &from, "--prev", "-o", "json",
        ];
        let line = [&line[..], &["--events", "4"]].concat();
        let watching = shell.begin(&line);
        watching.printed("two").await;
        shell.run(&["kv", "put", "other", "x"]).await;
        shell.run(&["kv", "put", "w/1", "more"]).await;
        shell.run(&["kv", "del", "w/2"]).await;
        let ended = watching.ended().await;
        assert_eq!(ended.code, 0, "{ended:?}");
        let lines = ended.stdout.lines();
        let reported: Vec<Value> = lines.map(|l| serde_json::from_str(l).unwrap()).collect();
        let what = |event: &Value| {
            let [kind, key, value] = ["type", "key", "value"].map(|name| event[name].clone());
            json!([kind, key, value, event["previous"]["value"]])
        };
        assert_eq!(
            reported.iter().map(what).collect::<Vec<_>>(),
            [
                json!(["put", "w/1", "one", null]),
                json!(["put", "w/2", "two", null]),
                json!(["put", "w/1", "more", "one"]),
                json!(["delete", "w/2", null, "two"]),
            ]
        );
        assert_eq!(reported[0]["revision"], first);

        let newest = reported[3]["revision"].to_string();
        shell.run(&["kv", "compact", &newest]).await;
        let late = shell
            .run(&["kv", "watch", "w/", "--prefix", "--rev", &from])
            .await;
        assert_eq!(late.code, 1, "{late:?}");
        assert!(
            late.error_message().contains(&format!("--rev {newest}")),
            "{late:?}"
        );
    })
    .await;
}

#[tokio::test]
async fn watch_runs_its_command_for_each_change() {
    on_both("watch-command", async |shell| {
        let script = "printf '%s %s ' $CONCLAVE_EVENT $CONCLAVE_KEY; cat; \
                      echo \" $CONCLAVE_PREV_VALUE ${CONCLAVE_LEASE-none}\"; \
                      while ! [ -e go ]; do sleep 0.02; done";
        let begun = shell.json(&["kv", "put", "c/1", "zero"]).await["revision"].clone();
        let from = (begun.as_i64().unwrap() + 1).to_string();
        let line = [
            "watch", "c/", "--prefix", "--prev", "--rev", &from, "--events", "4", "--",
        ];
        let watching = shell.begin(&[&line[..], &["sh", "-c", script]].concat());
        shell.run(&["kv", "put", "c/1", "one"]).await;
        // These changes happen while the first command is still running.
        watching.printed("put c/1 one zero none").await;
        shell.run(&["kv", "put", "c/1", "two"]).await;
        shell.run(&["kv", "put", "c/2", "x"]).await;
        shell.run(&["kv", "del", "c/1"]).await;
        fs::write(shell.directory.join("go"), "").unwrap();
        let ended = watching.ended().await;
        assert_eq!(ended.code, 0, "{ended:?}");
        let expected = "put c/1 one zero none\nput c/1 two one none\n\
                        put c/2 x  none\ndelete c/1  two none\n";
        assert_eq!(ended.stdout, expected);
        fs::remove_file(shell.directory.join("go")).unwrap();
    })
    .await;
}

#[tokio::test]
async fn watch_waits_for_background_processes_before_the_next_change() {
    on_both("watch-left", async |shell| {
        let revision = shell.json(&["kv", "put", "l", "1"]).await["revision"].to_string();
        shell.run(&["kv", "put", "l", "2"]).await;
        let script = "echo $CONCLAVE_VALUE; (i=0; while [ $((i += 1)) -le 3000 ]; do \
                      [ -e left ] && break; sleep 0.02; done; echo worked) &";
        let line = ["watch", "l", "--rev", &revision, "--events", "2", "--"];
        let watching = shell.begin(&[&line[..], &["sh", "-c", script]].concat());
        eventually("the log message", || async {
            let reported = watching.stderr().contains("`conclave watch` is waiting");
            reported.then_some(())
        })
        .await;
        assert_eq!(watching.stdout(), "1\n");
        fs::write(shell.directory.join("left"), "").unwrap();
        let ended = watching.ended().await;
        assert_eq!(
            (ended.code, &ended.stdout[..]),
            (0, "1\nworked\n2\nworked\n")
        );
        fs::remove_file(shell.directory.join("left")).unwrap();
    })
    .await;
}

#[tokio::test]
async fn watch_exits_with_the_code_of_a_signal_or_failed_command() {
    on_both("watch-end", async |shell| {
        let revision = shell.json(&["kv", "put", "e", "2"]).await["revision"].to_string();
        let line = [
            "watch",
            "e",
            "--rev",
            &revision,
            "--",
            "sh",
            "-c",
            "echo up; sleep 100",
        ];
        let watching = shell.begin(&line);
        watching.printed("up").await;
        watching.signal(Signal::TERM);
        assert_eq!(watching.ended().await.code, 143);
        let line = ["watch", "e", "--rev", &revision, "--", "./not-there"];
        assert_eq!(shell.run(&line).await.code, 127);
        let line = ["watch", "e", "--rev", &revision, "--fail-fast", "--"];
        let failed = [&line[..], &["sh", "-c", "exit 7"]].concat();
        assert_eq!(shell.run(&failed).await.code, 7);
    })
    .await;
}

#[tokio::test]
async fn lease_commands_grant_renew_and_revoke_leases() {
    on_both("lease", async |shell| {
        let granted = shell.json(&["lease", "grant", "30s", "--id", "7f3"]).await;
        assert_eq!(granted, json!({ "lease_id": "7f3", "ttl_ms": 30_000 }));
        assert_eq!(
            shell
                .run(&["lease", "grant", "30s", "--id", "7f3"])
                .await
                .code,
            1
        );
        shell
            .run(&["kv", "put", "l/1", "x", "--lease", "7f3"])
            .await;
        let kept = shell.json(&["kv", "get", "l/1"]).await;
        assert_eq!(kept["kvs"][0]["lease_id"], "7f3");
        let ttl = shell.json(&["lease", "ttl", "7f3", "--keys"]).await;
        assert_eq!(ttl["ttl_ms"], 30_000);
        assert!(ttl["left_ms"].as_u64().unwrap() <= 30_000);
        assert_eq!(ttl["keys"], json!([{ "key": "l/1" }]));
        let list = shell.json(&["lease", "list"]).await;
        let has = |id: &str| {
            list["leases"]
                .as_array()
                .unwrap()
                .contains(&json!({ "lease_id": id }))
        };
        assert!(has("7f3") && !has("7f4"));

        let once = shell.json(&["lease", "keep-alive", "7f3", "--once"]).await;
        assert_eq!(once, granted);
        let keeping = shell.begin(&["lease", "keep-alive", "7f3"]);
        keeping.printed("active").await;
        let short = shell.json(&["lease", "grant", "2s"]).await;
        let short = short["lease_id"].as_str().unwrap().to_owned();
        let keeping_short = shell.begin(&["lease", "keep-alive", &short]);
        keeping_short.printed("active").await;
        assert_eq!(shell.run(&["lease", "revoke", "7f3"]).await.code, 0);
        assert_eq!(shell.run(&["lease", "revoke", "7f3"]).await.code, 1);
        assert_eq!(shell.run(&["kv", "get", "l/1"]).await.code, 1);
        assert_eq!(shell.run(&["lease", "ttl", "7f3"]).await.code, 1);
        assert_eq!(shell.run(&["lease", "keep-alive", "7f3"]).await.code, 1);
        shell.run(&["lease", "revoke", &short]).await;
        let lost = keeping_short.ended().await;
        assert_eq!(lost.code, 75, "{lost:?}");
        assert!(lost.error_message().ends_with("lease_gone"), "{lost:?}");
    })
    .await;
}

#[tokio::test]
async fn kv_watch_and_elect_observe_end_when_their_output_pipe_closes() {
    let cluster = Cluster::ready("reader", 1).await;
    let ends = cluster.directory().join("ends");
    for (endless, change) in [
        ("kv watch k", &["kv", "put", "k", "v"][..]),
        ("elect --observe db", &["elect", "db", "v", "--", "true"]),
    ] {
        let script = format!(
            "{{ {} {endless} --endpoints {}; echo $? > {}; }} | head -n 1",
            env!("CARGO_BIN_EXE_conclave"),
            cluster.endpoints()[0],
            ends.display(),
        );
        let shell = Process::start(
            cluster.directory(),
            Command::new("sh").args(["-c", &script]),
        );
        eventually(endless, || async {
            cluster.run(change).await;
            let code = fs::read_to_string(&ends).ok();
            code.filter(|code| code == "0\n").map(drop)
        })
        .await;
        let ended = shell.ended().await;
        assert_eq!(ended.stdout.lines().count(), 1, "{ended:?}");
        fs::remove_file(&ends).unwrap();
    }
}
