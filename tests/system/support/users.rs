//! Turns authentication on, and logs in.

use conclave_client::Client;
use conclave_harness::Cluster;

use super::cli::ok;

/// Starts one server with authentication enabled. The password of `root` is `pw`.
pub async fn with_users(name: &str) -> Cluster {
    let cluster = Cluster::ready(name, 1).await;
    let users = cluster.client().users();
    users.add("root", Some("pw")).await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
    cluster
}

/// Enables authentication. `ann` may use the lock `deploy` and the queue `mail`, and read the
/// schedule `nightly`. All passwords are `pw`.
pub async fn add_users(cluster: &Cluster) {
    let users = cluster.client().users();
    for name in ["root", "ann"] {
        users.add(name, Some("pw")).await.unwrap();
    }
    users.add_role("mailer").await.unwrap();
    for line in [
        "readwrite --lock deploy",
        "readwrite --queue mail",
        "read --schedule nightly",
    ] {
        ok(cluster, &format!("role grant mailer {line}")).await;
    }
    users.grant("ann", "mailer").await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
}

pub fn login(cluster: &Cluster, user: &str) -> Client {
    Client::builder(cluster.endpoints())
        .user(user, "pw")
        .connect()
        .unwrap()
}
