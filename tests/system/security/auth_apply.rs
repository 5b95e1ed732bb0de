//! Tests `conclave auth apply`.

use std::fs::{self, File};

use conclave_harness::{Cluster, Ended, Process, certificates::secure_with, reported};
use serde_json::json;

use crate::support::cli::ok;

const MAIL: &str = "\
roles:
  mail:
    - {access: readwrite, queue: mail}
    - {access: read, only: 007}
    - {access: write, only: 007}
users:
  mailer: {roles: [mail], password-env: SECRET}
  guest:
";

async fn start(name: &str) -> Cluster {
    let cluster = Cluster::start_with(name, 1, &["--bcrypt-cost=4"]);
    ok(
        &cluster,
        "auth enable --create-root --user root --password pw",
    )
    .await;
    cluster
}

/// Starts the command with the existing `users.yaml` on stdin.
fn begin(cluster: &Cluster, flags: &str) -> Process {
    let mut command = cluster.conclave(format!("auth apply - {flags}").split_whitespace());
    command
        .envs([("CONCLAVE_USER", "root:pw"), ("SECRET", "hunter2")])
        .envs([("EMPTY", ""), ("BROKEN", "hunter2\n")])
        .stdin(File::open(cluster.directory().join("users.yaml")).unwrap());
    Process::start(cluster.directory(), &mut command)
}

async fn apply(cluster: &Cluster, text: &str, flags: &str) -> Ended {
    fs::write(cluster.directory().join("users.yaml"), text).unwrap();
    let ended = begin(cluster, flags).ended().await;
    assert!(!format!("{ended:?}").contains("hunter2"), "{ended:?}");
    ended
}

#[tokio::test]
async fn a_file_is_applied_once_and_only_prune_deletes() {
    let cluster = start("apply").await;
    let planned = apply(&cluster, MAIL, "--dry-run -o json").await.json();
    let made = apply(&cluster, MAIL, "-o json").await.json();
    assert_eq!(planned["changes"], made["changes"]);
    assert_eq!(
        made["changes"][0],
        json!({ "action": "role add", "role": "mail" })
    );
    for line in ["queue put mail hello", "kv put 007 v", "kv get 007"] {
        ok(&cluster, &format!("{line} --user mailer:hunter2")).await;
    }
    let nobody = "roles: {}\nusers: {}";
    let without_password = MAIL.replace(", password-env: SECRET", "");
    for (text, flags) in [(MAIL, "--prune"), (nobody, ""), (&without_password, "")] {
        assert_eq!(
            apply(&cluster, text, flags).await.stdout,
            "nothing to change\n"
        );
    }
    assert_eq!(
        apply(&cluster, nobody, "--prune").await.stdout,
        "user guest: delete\nuser mailer: delete\nrole mail: delete\napplied\n"
    );
    ok(&cluster, "user list --user root:pw").await;
}

#[tokio::test]
async fn access_is_granted_before_any_is_taken_away() {
    let cluster = start("apply-order").await;
    let old = "roles: {a: [{access: read, only: k}, {access: read, lock: l}], b: []}\n\
        users: {u: {roles: [a, b]}}";
    apply(&cluster, old, "-o json").await.json();
    let new = "roles: {a: [{access: write, only: k}], c: [{access: read, only: k}]}\n\
        users: {u: {roles: [a, c]}}";
    let expected = "\
role a: set readwrite on k
role c: add
role c: set read on k
user u: grant c
role a: set write on k
role a: revoke l/ up to l0
user u: revoke b
applied
";
    assert_eq!(apply(&cluster, new, "").await.stdout, expected);
    assert_eq!(apply(&cluster, new, "").await.stdout, "nothing to change\n");
}

#[tokio::test]
async fn passwords_are_changed_and_added_from_files_written_on_windows() {
    let cluster = start("apply-passwords").await;
    apply(&cluster, MAIL, "-o json").await.json();
    let file = cluster.directory().join("other users.yaml");
    let text =
        "\u{feff}users:\r\n  mailer: &same\r\n    password-file: my secret\r\n  guest: *same\r\n";
    fs::write(&file, text).unwrap();
    fs::write(file.with_file_name("my secret"), "\u{feff}n$w:'ä\r\n").unwrap();
    let line = [
        "auth",
        "apply",
        file.to_str().unwrap(),
        "--user=root:pw",
        "-ojson",
    ];
    cluster.run(line).await.json();
    for user in ["mailer", "guest"] {
        ok(&cluster, &format!("sessions --user {user}:n$w:'ä")).await;
    }
    assert_ne!(
        cluster
            .run(["sessions", "--user=mailer:hunter2"])
            .await
            .code,
        0
    );
}

#[tokio::test]
async fn a_mistake_anywhere_changes_nothing() {
    let cluster = start("apply-mistakes").await;
    ok(&cluster, "user add machine --no-password --user root:pw").await;
    let admin = "users: {admin: {roles: [root], password-env: SECRET}}";
    apply(&cluster, admin, "--keep-others -o json").await.json();
    let user = |entry: &str| format!("{MAIL}  {entry}");
    let grant = |entry: &str| MAIL.replace("access: write, only: 007", entry);
    for (text, says) in [
        ("# nothing\n".to_owned(), "the file is empty"),
        ("roles: {a: []}\nusers:".to_owned(), "needs both"),
        (MAIL.to_owned(), "`user admin: delete` would lock"),
        (user("root:"), "cannot be declared"),
        (user("guest:"), "duplicate"),
        (user("z: {roles: [male]}"), "`male` is not declared"),
        (user("z: {password: hunter2}"), "password-env"),
        (user("z: hunter2"), "line 9"),
        (user("z: {password-env: hunter2}"), "unset"),
        (user("z: {password-env: EMPTY}"), "is empty"),
        (user("z: {password-env: BROKEN}"), "line break"),
        (user("z: {password-file: none}"), "No such file"),
        (user("machine: {password-env: SECRET}"), "--no-password"),
        (grant("access: all, lock: a"), "not `all`"),
        (grant("access: read, lock: a, queue: a"), "exactly one"),
        (grant("access: read, everything: false"), "exactly one"),
        (grant("access: read, prefix: ''"), "`prefix` is empty"),
    ] {
        let ended = apply(&cluster, &text, "--prune --user admin:hunter2").await;
        assert!(
            ended.code == 64 && ended.error_message().contains(says),
            "{text}: {ended:?}"
        );
    }
    let roles = ok(&cluster, "role list -o json --user root:pw").await;
    assert_eq!(roles, "{\"roles\":[]}\n");
}

#[tokio::test]
async fn a_caller_with_a_certificate_is_not_locked_out_halfway() {
    let flags = &["--bcrypt-cost=4", "--client-cert-auth"];
    let (cluster, _) = secure_with("apply-certificate", 1, flags).await;
    ok(
        &cluster,
        "auth enable --create-root --user root --password pw",
    )
    .await;
    let file = |users: &str| format!("roles: {{}}\nusers: {{{users}}}");
    let both = file("client: {roles: [root]}, other: {roles: [root]}");
    apply(&cluster, &both, "-o json").await.json();
    for users in ["", "client: {}"] {
        let ended = apply(&cluster, &file(users), "--prune --user=").await;
        assert!(ended.error_message().contains("would lock"), "{ended:?}");
        assert_eq!((ended.code, &*ended.stdout), (64, ""));
    }
    for (users, expected) in [
        (
            "client: {roles: [root], password-env: SECRET}",
            "user other: delete\nuser client: set the password\napplied\n",
        ),
        ("", "user client: delete\napplied\n"),
    ] {
        let ended = apply(&cluster, &file(users), "--prune --user=").await;
        assert_eq!(ended.stdout, expected, "{ended:?}");
    }
}

#[tokio::test]
async fn a_grant_that_looks_like_a_pattern_is_made_with_a_warning() {
    let cluster = start("apply-wildcards").await;
    assert_eq!(apply(&cluster, MAIL, "").await.stderr, "");
    for (kind, name, remedy) in [
        ("queue", "mail-*", "`_conclave/queue/mail-`"),
        ("counter", "a?*", "`_conclave/counter/a`"),
        ("prefix", "config/*", "`config/`"),
        ("lock", "*", "`everything`"),
    ] {
        let text = format!("roles: {{mail: [{{access: read, {kind}: '{name}'}}]}}");
        let line = format!("role grant mail read --{kind} {name} --user root:pw");
        for ended in [
            apply(&cluster, &text, "--keep-others").await,
            cluster.run(line.split(' ')).await,
        ] {
            assert!(
                ended.code == 0 && ended.stderr.contains(remedy),
                "{ended:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_user_that_the_file_lacks_and_an_empty_prefix_are_errors() {
    let cluster = start("apply-others").await;
    apply(&cluster, MAIL, "-o json").await.json();
    let ended = apply(&cluster, "roles: {a: []}", "").await;
    assert!(
        ended.code == 1 && ended.stderr.contains("guest, mailer"),
        "{ended:?}"
    );
    let grant = cluster.run("role grant a read --prefix= --user root:pw".split(' '));
    assert!(grant.await.error_message().contains("--everything"));
}

#[tokio::test]
async fn concurrent_runs_wait_for_the_cluster_and_all_succeed() {
    let mut cluster = start("apply-wait").await;
    cluster.kill(0);
    fs::write(cluster.directory().join("users.yaml"), MAIL).unwrap();
    let runs = [(); 3].map(|()| begin(&cluster, "-o json"));
    reported(&runs[0], "waiting for the cluster").await;
    cluster.spawn(0);
    for run in runs {
        run.ended().await.json();
    }
    assert_eq!(
        apply(&cluster, MAIL, "").await.stdout,
        "nothing to change\n"
    );
}
