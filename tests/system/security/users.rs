//! Tests commands that authenticate as a user.

use std::{
    io::Write as _,
    os::{fd::OwnedFd, unix::net::UnixStream},
};

use conclave_harness::{Cluster, Directory, Process, conclave, reported};
use conclave_testkit::eventually;
use rustix::{io::ioctl_fionread, process::Signal};

use crate::support::{
    cli::{fails, ok},
    users::with_users,
};

#[tokio::test]
async fn what_follows_the_colon_of_a_new_user_is_its_password() {
    let cluster = with_users("users-colon").await;
    ok(&cluster, "user add carol:hidden --user=root:pw").await;
    let users = ok(&cluster, "user list --user=root:pw").await;
    assert!(users.contains("carol") && !users.contains("hidden"));
    ok(&cluster, "tso --user=carol:hidden").await;
    let line = "user add spiffe://example.org/shop --user=root:pw";
    fails(&cluster, line, 64, "--no-password").await;
}

#[tokio::test]
async fn a_password_is_not_sent_in_plaintext_by_a_caller_that_names_a_ca() {
    let directory = Directory::new("users-plaintext");
    let line = "kv get a --user=root:pw --cacert=ca.pem --endpoints=HTTP://127.0.0.1:1";
    let ended = directory.run(line).await;
    assert_eq!(ended.code, 64, "{ended:?}");
    assert!(ended.stderr.contains("write https://"), "{ended:?}");
}

#[tokio::test]
async fn a_login_moves_on_from_a_member_without_a_leader() {
    let mut alone = Cluster::ready("users-alone", 3).await;
    alone.kill(1);
    alone.kill(2);
    let cluster = with_users("users").await;
    let endpoints = [alone.endpoints().remove(0), cluster.endpoints().remove(0)].join(",");
    let options = ["--user", "root:pw", "--endpoints", &endpoints];
    for line in ["kv put a 1", "lock a -- true", "status"] {
        let (own, command) = line.split_once(" -- ").unwrap_or((line, ""));
        let mut words: Vec<&str> = own.split(' ').chain(options).collect();
        if !command.is_empty() {
            words.extend(["--", command]);
        }
        let ended = cluster.run(words).await;
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
    }
}

#[tokio::test]
async fn create_root_waits_for_the_cluster_and_can_be_repeated() {
    let line = |password| {
        let words = "auth enable --create-root --user root --password".split(' ');
        words.chain([password])
    };
    let mut cluster = Cluster::ready("create-root", 1).await;
    cluster.kill(0);
    let first = cluster.begin(line("one"));
    reported(&first, "waiting for the cluster").await;
    cluster.spawn(0);
    assert_eq!(first.ended().await.code, 0);
    assert_ne!(cluster.run(["kv", "put", "a", "1"]).await.code, 0);
    assert_eq!(cluster.run(line("one")).await.code, 0);
    for (password, reason) in [("two", "authentication failed"), ("one\n", "line break")] {
        let ended = cluster.run(line(password)).await;
        assert!(ended.error_message().contains(reason), "{ended:?}");
    }

    // While authentication is disabled, an existing root gets the new password.
    let disabled = cluster.run(["auth", "disable", "--user=root:one"]).await;
    assert_eq!(disabled.code, 0, "{disabled:?}");
    assert_eq!(cluster.run(line("two")).await.code, 0);
    let listed = cluster.run(["user", "list", "--user=root:two"]).await;
    assert_eq!(listed.code, 0, "{listed:?}");
}

#[tokio::test]
async fn a_wrong_password_is_named_by_every_command() {
    let cluster = with_users("users-wrong").await;
    for line in ["kv get a", "lock a", "tso", "queue put q x", "status"] {
        let words = line.split(' ').chain(["--user", "root:wrong"]);
        let ended = cluster.run(words).await;
        assert_ne!(ended.code, 0, "{line}");
        let error_message = ended.error_message();
        assert!(
            error_message.contains("authentication failed"),
            "{line}: {error_message}"
        );
    }
}

#[tokio::test]
async fn a_signal_interrupts_the_reading_of_a_password() {
    let directory = Directory::new("users-prompt");
    for line in [
        "lock a -- true",
        "elect a b",
        "elect a --observe",
        "slots a b --count=1 -- true",
        "slots a --observe",
        "queue put a b",
        "queue work a -- true",
        "kv next a b",
        "counter add a 1",
        "counter wait a 1",
        "barrier a --parties=2",
        "watch a -- true",
        "postgres relay --keep-trying",
    ] {
        let (mut keyboard, stdin) = UnixStream::pair().unwrap();
        keyboard.write_all(b"half a passw").unwrap();
        let mut command = conclave();
        command
            .args(["--user=u", "--endpoints=127.0.0.1:1"])
            .args(line.split(' '))
            .env("CONCLAVE_POSTGRES_URL", "postgres://u@127.0.0.1:1/a")
            .stdin(OwnedFd::from(stdin.try_clone().unwrap()));
        let process = Process::start(directory.path(), &mut command);
        let is_read = async || (ioctl_fionread(&stdin).unwrap() == 0).then_some(());
        eventually(line, is_read).await;
        process.signal(Signal::TERM);
        let ended = process.ended().await;
        assert_eq!(ended.code, 143, "{line}: {ended:?}");
    }
}
