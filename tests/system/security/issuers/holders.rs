//! A holder keeps its lock while its issuer is in trouble, or while the leader rejects its token.

use std::{fs, process::Command, time::Duration};

use conclave_client::{Client, Lease, LockGuard, Put, Watch};
use conclave_harness::{Cluster, Directory};
use conclave_testkit::{eventually, ready, soon};
use serde_json::json;
use tokio::time::sleep;

use super::{
    LOGIN_OVER, NOT_LEADER, VARIABLE, accepted, add_users, client, prepare, root, run_with, start,
    with_unknown_key,
};
use crate::{
    security::calls::Member,
    support::{
        client::{MEDIUM, SHORT},
        issuer::{Behavior, Issuer},
        members::make_leader,
    },
};

const FETCHED: &str = "conclave_issuer_fetched_timestamp_seconds{issuer=\"k8s\"}";

/// A lock and a lease, which are renewed through different APIs.
struct Holder {
    guard: LockGuard,
    lease: Lease,
}

impl Holder {
    async fn new(cluster: &Cluster, client: &Client, ttl: Duration) -> Holder {
        let session = cluster.session(client, ttl).await;
        Holder {
            guard: session.lock("rust").await.unwrap(),
            lease: client.lease(ttl).await.unwrap(),
        }
    }

    /// Waits until both have been renewed after this call.
    async fn is_renewed(&self) {
        let remaining = || [self.guard.remaining(), self.lease.remaining()];
        let mut lowest = remaining();
        let mut is_renewed = [false; 2];
        eventually("renewals", || {
            for (index, left) in remaining().into_iter().enumerate() {
                assert!(!left.is_zero(), "the lock or the lease is lost");
                is_renewed[index] |= left > lowest[index];
                lowest[index] = left;
            }
            std::future::ready((is_renewed == [true; 2]).then_some(()))
        })
        .await;
    }
}

pub(super) async fn one_member(name: &str) -> (Cluster, Issuer) {
    let directory = Directory::new(name);
    let issuer = Issuer::start(directory.path()).await;
    let setting = issuer.setting("k8s");
    let cluster = start(directory, &["k8s:web"], move |command| {
        command.env(VARIABLE, &setting);
    });
    let cluster = cluster.await;
    accepted(&Member::connect(&cluster, 0).await, &issuer.token("web")).await;
    (cluster, issuer)
}

/// Makes the member fetch until it gives this reason and cause for a token with an unknown key.
async fn fetch_ends_with(member: &Member, issuer: &Issuer, reason: &str, cause: &str) {
    eventually(&format!("{reason} with `{cause}`"), async || {
        let error = member.try_token(&with_unknown_key(issuer)).await.err()?;
        (error.starts_with(reason) && error.contains(cause)).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_holder_outlasts_an_outage_of_the_issuer_and_a_restart_during_it() {
    let (mut cluster, issuer) = one_member("issuers-outage").await;
    let elsewhere = Issuer::start(cluster.directory()).await;
    let token = issuer.token("web");
    let client = client(&cluster.endpoints(), &token);
    let holder = Holder::new(&cluster, &client, MEDIUM).await;
    let mut watch = client.watch(Watch::new("a")).await.unwrap();
    let member = Member::connect(&cluster, 0).await;
    for (behavior, cause) in [
        (Behavior::Redirect(elsewhere.url.clone()), "302"),
        (Behavior::Garbage, "JSON"),
        (Behavior::Status(403), "403"),
    ] {
        issuer.behave(behavior);
        fetch_ends_with(&member, &issuer, NOT_LEADER, cause).await;
        client.kv().put(Put::new("a", cause)).await.unwrap();
        soon(watch.next()).await.unwrap();
    }
    assert_eq!(elsewhere.connections(), 0);
    let status = run_with(&cluster, &token, "status").await;
    assert_eq!(status.code, 0, "{status:?}");
    assert!(
        status.stderr.contains("issuer k8s") && status.stderr.contains("403"),
        "{status:?}"
    );
    let fetched = cluster.metric(0, FETCHED).await;
    assert!(fetched > 0);

    issuer.behave(Behavior::Silent);
    cluster.kill(0);
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;
    holder.is_renewed().await;
    client.kv().put(Put::new("a", "restarted")).await.unwrap();
    soon(watch.next()).await.unwrap();
    let member = Member::connect(&cluster, 0).await;
    member
        .rejects(&with_unknown_key(&issuer), NOT_LEADER, "k8s")
        .await;

    issuer.behave(Behavior::Healthy);
    fetch_ends_with(&member, &issuer, LOGIN_OVER, "key").await;
    assert!(cluster.metric(0, FETCHED).await > fetched);
    let status = run_with(&cluster, &token, "status").await;
    assert_eq!((status.code, &*status.stderr), (0, ""));
    holder.guard.release().await.unwrap();
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_holder_outlasts_an_issuer_that_briefly_lists_no_keys() {
    let (cluster, issuer) = one_member("issuers-no-keys").await;
    let token = issuer.token("web");
    let client = client(&cluster.endpoints(), &token);
    let holder = Holder::new(&cluster, &client, MEDIUM).await;
    let member = Member::connect(&cluster, 0).await;
    issuer.list(&[]);
    fetch_ends_with(&member, &issuer, LOGIN_OVER, "key").await;
    eventually("a failed renewal", async || client.last_failure()).await;
    issuer.list(&[&issuer.key]);
    holder.is_renewed().await;
    holder.guard.release().await.unwrap();
}

/// Starts three members, of which n1 leads. `change` adjusts the command of n0.
async fn with_odd_member(name: &str, change: impl Fn(&mut Command) + 'static) -> (Cluster, Issuer) {
    let directory = Directory::new(name);
    let issuer = Issuer::start(directory.path()).await;
    let setting = issuer.setting("k8s");
    let environment = move |node, command: &mut Command| {
        prepare(command);
        command.env(VARIABLE, &setting);
        if node == 0 {
            change(command);
        }
    };
    let cluster = Cluster::start_in(directory, 3, Box::new(environment));
    make_leader(&cluster, 1).await;
    add_users(&cluster, &["k8s:web"]).await;
    (cluster, issuer)
}

/// Makes n0 the leader while the Rust client and the CLI hold locks. It is not among their
/// endpoints, and rejects their token with this reason and cause.
async fn holders_outlast_n0(cluster: &Cluster, issuer: &Issuer, reason: &str, cause: &str) {
    let token = issuer.token("web");
    let endpoints = cluster.endpoints().split_off(1);
    let holder = Holder::new(cluster, &client(&endpoints, &token), SHORT).await;
    let done = cluster.directory().join("done");
    let script = format!(
        "echo held; until [ -e {} ]; do sleep 0.1; done",
        done.display()
    );
    let ttl = format!("--ttl={}s", SHORT.as_secs());
    let endpoints = format!("--endpoints={}", endpoints.join(","));
    let line = ["lock", "cli", &ttl, &endpoints, "--auth-jwt-token", &token];
    let command = cluster.begin(line.into_iter().chain(["--", "sh", "-c", &script]));
    command.printed("held").await;

    let members = root(cluster).members().list().await.unwrap();
    let odd = members.iter().find(|member| member.name == "n0").unwrap();
    let leader = Member::connect(cluster, 1).await;
    let request = json!({ "targetID": odd.id.to_string() });
    let moved = leader.json("/v3/maintenance/transfer-leadership", &token, &request);
    moved.await.unwrap();
    let leader = Member::connect(cluster, 0).await;
    leader.rejects(&token, reason, cause).await;

    // This renewal learns of the new leader, so the later ones would all go there.
    holder.is_renewed().await;
    sleep(SHORT).await;
    holder.is_renewed().await;
    holder.guard.release().await.unwrap();
    fs::write(done, "").unwrap();
    let ended = command.ended().await;
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[tokio::test]
async fn holders_outlast_a_leader_without_the_issuer() {
    let (cluster, issuer) = with_odd_member("issuers-unset", |command| {
        command.env_remove(VARIABLE);
    })
    .await;
    holders_outlast_n0(&cluster, &issuer, LOGIN_OVER, "trusts no issuer").await;
    // Its release is the first call that goes to the leader.
    let follower = format!("--endpoints={}", cluster.endpoints()[1]);
    let token = issuer.token("web");
    let line = ["lock", "brief", &follower, "--auth-jwt-token", &token];
    let ended = cluster.run(line.into_iter().chain(["--", "true"])).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let status = cluster.run(["status", "--user=root:pw"]).await;
    assert!(
        status.stderr.contains("issuers") && status.stderr.contains("n0"),
        "{status:?}"
    );
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn holders_outlast_a_leader_without_keys() {
    // Without the CA file, n0 does not trust the issuer's certificate.
    let (cluster, issuer) = with_odd_member("issuers-keyless", |command| {
        let (_, setting) = command
            .get_envs()
            .find(|(name, _)| *name == VARIABLE)
            .unwrap();
        let (setting, _) = setting
            .unwrap()
            .to_str()
            .unwrap()
            .split_once(",ca-file")
            .unwrap();
        let setting = setting.to_owned();
        command.env(VARIABLE, setting);
    })
    .await;
    holders_outlast_n0(&cluster, &issuer, NOT_LEADER, "trusted CA").await;
    assert_eq!(cluster.metric(0, FETCHED).await, 0);
}
