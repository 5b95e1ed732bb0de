//! Starts the current server with the `issuer-keys.json` of a release, while the issuer is silent.

use std::{fs, path::Path, process::Command};

use conclave_client::{Client, Put};
use conclave_harness::{Cluster, Directory};
use conclave_testkit::ready;
use serde_json::Value;

use super::reserve;
use crate::support::{fixtures::fixtures, issuer::in_seconds};

const FILE: &str = "issuer-keys.json";

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// The release's file with only the time of its fetch changed, since keys are trusted for a day.
fn fetched_at(fixture: &Path, time_ms: i64) -> String {
    let path = fixture.join(FILE);
    let then = read_json(&path)["issuers"][0]["fetched_ms"].to_string();
    let text = fs::read_to_string(path).unwrap();
    text.replace(&then, &time_ms.to_string())
}

#[tokio::test]
async fn the_keys_that_a_release_has_saved_let_a_token_in() {
    let mut fixtures = fixtures();
    fixtures.retain(|it| it.join(FILE).exists());
    assert!(!fixtures.is_empty());
    for fixture in fixtures {
        let issuer = read_json(&fixture.join("issuer.json"));
        let [url, audience, subject, token] =
            ["url", "audience", "subject", "token"].map(|it| issuer[it].as_str().unwrap());
        let _silent = reserve(url.strip_prefix("https://").unwrap()).await;
        let setting = format!("--auth-issuers=name=released,audience={audience},url={url}");
        let environment = move |_, command: &mut Command| {
            command.args(["--bcrypt-cost=4", &setting]);
            command.env_remove("HTTPS_PROXY").env_remove("https_proxy");
        };
        let directory = Directory::new("issuer-keys");
        let mut cluster = Cluster::start_in(directory, 1, Box::new(environment));
        cluster.leader().await;
        let users = cluster.client().users();
        for (name, password) in [("root", Some("pw")), (&format!("released:{subject}"), None)] {
            users.add(name, password).await.unwrap();
            users.grant(name, "root").await.unwrap();
        }
        users.enable().await.unwrap();

        cluster.kill(0);
        let fetched_ms = in_seconds(-60) * 1_000;
        let saved = fetched_at(&fixture, fetched_ms);
        fs::write(cluster.data_dir(0).join(FILE), saved).unwrap();
        cluster.spawn(0);
        ready(cluster.ports(0).0).await;

        let put = Put::new("key", "value");
        cluster.client().kv().put(put.clone()).await.unwrap_err();
        let client = Client::builder(cluster.endpoints()).token(token).unwrap();
        let client = client.connect().unwrap();
        client.kv().put(put).await.unwrap();
        let status = client.status().await.remove(0).status.unwrap();
        let issuer = &status.issuers[0];
        assert_eq!(
            (issuer.keys, issuer.fetched_ms),
            (3, fetched_ms.unsigned_abs())
        );
    }
}
