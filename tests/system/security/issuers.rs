//! Tests `--auth-issuers`. The steps here are shared by the modules below.

mod holders;
mod keys;
mod late_token;
mod routes;
mod settings;
mod tokens;

use std::process::Command;

use conclave_client::Client;
use conclave_harness::{Cluster, Directory, Ended, binary};
use conclave_testkit::eventually;

use super::calls::Member;
use crate::support::{
    issuer::{Issuer, Key},
    users::login,
};

const VARIABLE: &str = "CONCLAVE_AUTH_ISSUERS";
const LOGIN_OVER: &str = "LOGIN_OVER";
/// The reason of a member that cannot get the keys.
const NOT_LEADER: &str = "NOT_LEADER";

/// What the members of all these tests need.
fn prepare(command: &mut Command) {
    command.arg("--bcrypt-cost=4").env("NO_PROXY", "127.0.0.1");
}

/// Starts one member with the users of [`add_users`].
async fn start(
    directory: Directory,
    users: &[&str],
    configure: impl Fn(&mut Command) + 'static,
) -> Cluster {
    let environment = move |_, command: &mut Command| {
        prepare(command);
        configure(command);
    };
    let cluster = Cluster::start_programs(directory, &[binary()], Box::new(environment));
    cluster.leader().await;
    add_users(&cluster, users).await;
    cluster
}

/// Enables authentication. These users have no password and may do everything.
async fn add_users(cluster: &Cluster, names: &[&str]) {
    let users = cluster.client().users();
    users.add("root", Some("pw")).await.unwrap();
    users.grant("root", "root").await.unwrap();
    for name in names {
        users.add(name, None).await.unwrap();
        users.grant(name, "root").await.unwrap();
    }
    users.enable().await.unwrap();
}

fn root(cluster: &Cluster) -> Client {
    login(cluster, "root")
}

fn client(endpoints: &[String], token: &str) -> Client {
    let builder = Client::builder(endpoints).token(token).unwrap();
    builder.connect().unwrap()
}

async fn run_with(cluster: &Cluster, token: &str, line: &str) -> Ended {
    let login = ["--auth-jwt-token", token];
    cluster.run(login.into_iter().chain(line.split(' '))).await
}

/// A token whose key was never listed, which makes a member fetch the keys.
fn with_unknown_key(issuer: &Issuer) -> String {
    Key::new("unknown").sign(&issuer.claims("web"))
}

/// Waits until the member accepts the token, since its first fetch may still be under way.
async fn accepted(member: &Member, token: &str) {
    let attempt = async || member.try_token(token).await.ok();
    eventually("an accepted token", attempt).await;
}
