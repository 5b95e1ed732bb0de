//! Workers and leader loops outlast a token file that is replaced after its token has expired.

use std::{convert::Infallible, fs, future::pending, time::Duration};

use conclave_client::{Client, Session, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::{eventually, soon};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinSet;

use super::{holders::one_member, root};
use crate::support::issuer::in_seconds;

/// Starts a worker, a leader and an owner of slots, which end only if they fail.
fn start_loops(client: &Client) -> JoinSet<()> {
    let options = || SessionOptions {
        ttl: Duration::from_secs(2),
        ..SessionOptions::default()
    };
    let mut loops = JoinSet::new();
    let worker = client.worker("rust", options());
    loops.spawn(async { worker.run(async |_| Ok::<_, Infallible>(())).await.unwrap() });
    let slots = client.slots("slots", 1).session_options(options());
    let serve = |_| pending::<Result<(), Infallible>>();
    loops.spawn(async move { slots.serve("a", serve).await.unwrap() });
    for election in ["rust", "held"] {
        let client = client.clone();
        let campaign = move |session: &Session| session.campaign(election);
        loops.spawn(async move {
            client
                .lead(options(), campaign, |_| pending())
                .await
                .unwrap()
        });
    }
    loops
}

/// Waits until all loops are at work.
async fn all_run(root: &Client) {
    for queue in ["rust", "cli"] {
        root.queue(queue).put("job").await.unwrap();
        eventually(queue, async || {
            let info = root.queues().queue(queue).await.unwrap();
            let info = info.unwrap_or_default();
            (info.ready + info.claimed == 0).then_some(())
        })
        .await;
    }
    for election in ["rust", "cli", "slots/0"] {
        eventually(election, async || root.leader(election).await.unwrap()).await;
    }
}

fn with_token_file(cluster: &Cluster) -> Client {
    let builder = Client::builder(cluster.endpoints());
    let builder = builder.token_file(cluster.directory().join("token"));
    builder.unwrap().connect().unwrap()
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn loops_wait_for_a_late_token_unless_none_has_worked() {
    let (cluster, issuer) = one_member("issuers-late-token").await;
    let root = root(&cluster);
    // The candidates for this one are waiting when their token expires.
    let session = root.session(SessionOptions::default()).await.unwrap();
    let _held = session.campaign("held").await.unwrap();
    let file = cluster.directory().join("token");
    let expiry = json!({ "exp": in_seconds(6) });
    fs::write(&file, issuer.token_with("web", &expiry)).unwrap();
    let login = format!("--auth-jwt-token-file={}", file.display());
    let begin = |line: &str| cluster.begin(line.replace("LOGIN", &login).split(' '));
    let mut loops = start_loops(&with_token_file(&cluster));
    let commands = [
        begin("queue work cli --rejoin --ttl=2s LOGIN -- true"),
        begin("elect cli a --rejoin --ttl=2s LOGIN"),
        begin("elect held a --rejoin --ttl=2s LOGIN"),
    ];
    all_run(&root).await;
    eventually("the end of all their sessions", async || {
        let sessions = root.sessions().await.unwrap();
        sessions.iter().all(|it| it.ttl_ms > 2_000).then_some(())
    })
    .await;

    let too_late = with_token_file(&cluster);
    let opening = too_late.session_when_available(SessionOptions::default());
    assert!(soon(opening).await.unwrap_err().is_login_rejection());
    assert_eq!(begin("elect cli b --rejoin LOGIN").ended().await.code, 1);

    fs::write(&file, issuer.token("web")).unwrap();
    all_run(&root).await;
    assert!(loops.try_join_next().is_none(), "a loop has ended");
    for command in commands {
        command.signal(Signal::TERM);
        let ended = command.ended().await;
        assert!(matches!(ended.code, 0 | 143), "{ended:?}");
    }
}
