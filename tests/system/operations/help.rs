//! Tests the binary's help, usage errors and shell completions.

use conclave_harness::{Cluster, Directory, Process, conclave};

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
