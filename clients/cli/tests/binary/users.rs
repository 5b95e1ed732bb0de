//! Tests commands that authenticate as a user.

use crate::support::Cluster;

/// Starts one server with authentication enabled. The password of `root` is `pw`.
async fn with_users(name: &str) -> Cluster {
    let cluster = Cluster::ready(name, 1).await;
    let users = cluster.client().users();
    users.add("root", Some("pw")).await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
    cluster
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
