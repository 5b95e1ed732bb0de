//! Workers and leader loops outlast a token file that is replaced after its token has expired.

use std::{convert::Infallible, fs, future::pending, path::PathBuf, time::Duration};

use conclave_client::{Client, Session, SessionOptions, Slot};
use conclave_harness::{Cluster, Process, reported};
use conclave_testkit::{eventually, soon};
use futures_util::FutureExt as _;
use rustix::process::Signal;
use serde_json::json;
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use super::{holders::one_member, root};
use crate::support::issuer::{Issuer, in_seconds};

/// A cluster, and a file whose token expires soon.
struct Setup {
    cluster: Cluster,
    issuer: Issuer,
    file: PathBuf,
}

impl Setup {
    async fn new(name: &str) -> Setup {
        let (cluster, issuer) = one_member(name).await;
        let file = cluster.directory().join("token");
        let expiry = json!({ "exp": in_seconds(6) });
        fs::write(&file, issuer.token_with("web", &expiry)).unwrap();
        Setup {
            cluster,
            issuer,
            file,
        }
    }

    fn client(&self) -> Client {
        let builder = Client::builder(self.cluster.endpoints()).token_file(&self.file);
        builder.unwrap().connect().unwrap()
    }

    fn begin(&self, line: &str) -> Process {
        let login = format!("--auth-jwt-token-file={}", self.file.display());
        self.cluster
            .begin([&*login].into_iter().chain(line.split(' ')))
    }

    fn replace_token(&self) {
        fs::write(&self.file, self.issuer.token("web")).unwrap();
    }
}

fn with_ttl(seconds: u64) -> SessionOptions {
    SessionOptions {
        ttl: Duration::from_secs(seconds),
        ..SessionOptions::default()
    }
}

/// Campaigns for `rust`, and then leads for ever.
async fn lead(client: Client, options: SessionOptions, elected: mpsc::UnboundedSender<()>) {
    let campaign = |session: &Session| session.campaign("rust");
    let active = |_| {
        elected.send(()).unwrap();
        pending()
    };
    client.lead(options, campaign, active).await.unwrap()
}

async fn runs_a_job(root: &Client, queue: &str) {
    root.queue(queue).put("job").await.unwrap();
    eventually(queue, async || {
        let info = root.queues().queue(queue).await.unwrap();
        let info = info.unwrap_or_default();
        (info.ready + info.claimed == 0).then_some(())
    })
    .await;
}

/// Waits until each command's latest report of a wait blames the token, or does not.
async fn all_blame_the_token(commands: &[Process], blames: bool) {
    for command in commands {
        eventually("a report of the cause", async || {
            let stderr = command.stderr();
            let mut lines = stderr.lines();
            let latest = lines.rfind(|line| line.contains("waiting for the cluster"))?;
            (latest.contains("the token expired") == blames).then_some(())
        })
        .await;
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_rejected_close_takes_effect_with_the_next_token() {
    let setup = Setup::new("issuers-late-close").await;
    let (root, client) = (root(&setup.cluster), setup.client());
    let session = client.session(with_ttl(300)).await.unwrap();
    let impatient = client.session(with_ttl(300)).await.unwrap();
    let _held = (
        session.lock("a").await.unwrap(),
        impatient.lock("b").await.unwrap(),
    );
    eventually("a rejection", async || client.leader("a").await.err()).await;
    // Behind a hung member, a loop gives up before it sees the rejection.
    assert!(impatient.close().now_or_never().is_none());
    assert!(session.close().await.unwrap_err().is_login_rejection());
    // The repetitions must be rejected too.
    sleep(Duration::from_millis(500)).await;

    setup.replace_token();
    for name in ["a", "b"] {
        drop(soon(root.lock(name)).await.unwrap());
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn loops_continue_in_new_sessions_unless_no_token_has_worked() {
    let mut setup = Setup::new("issuers-very-late").await;
    let (root, client) = (root(&setup.cluster), setup.client());
    let mut loops = JoinSet::new();
    let worker = client.worker("rust", with_ttl(2));
    loops.spawn(async { worker.run(async |_| Ok::<_, Infallible>(())).await.unwrap() });
    let slots = client.slots("slots", 1).session_options(with_ttl(2));
    let serve = |_| pending::<Result<(), Infallible>>();
    loops.spawn(async move { slots.serve("a", serve).await.unwrap() });
    let (elected, _elections) = mpsc::unbounded_channel();
    loops.spawn(lead(client, with_ttl(2), elected));
    let commands = [
        setup.begin("queue work cli --rejoin --ttl=2s -- true"),
        setup.begin("elect cli a --rejoin --ttl=2s"),
    ];
    let all_run = async || {
        runs_a_job(&root, "rust").await;
        runs_a_job(&root, "cli").await;
        for election in ["rust", "cli", "slots/0"] {
            eventually(election, async || root.leader(election).await.unwrap()).await;
        }
    };
    all_run().await;

    // The cause changes from the outage to the token, which must be reported too.
    setup.cluster.kill(0);
    for command in &commands {
        reported(command, "waiting for the cluster").await;
    }
    setup.cluster.spawn(0);
    all_blame_the_token(&commands, true).await;
    eventually("the end of their sessions", async || {
        let sessions = root.sessions().await.ok()?;
        sessions.iter().all(|it| it.ttl_ms > 2_000).then_some(())
    })
    .await;
    // The rejection is still the server's last response, but no longer the cause.
    setup.cluster.kill(0);
    all_blame_the_token(&commands, false).await;
    setup.cluster.spawn(0);
    let too_late = setup.client();
    let opening = too_late.session_when_available(with_ttl(2));
    assert!(soon(opening).await.unwrap_err().is_login_rejection());
    assert_eq!(setup.begin("elect cli b --rejoin").ended().await.code, 1);

    setup.replace_token();
    all_run().await;
    assert!(loops.try_join_next().is_none(), "a loop has ended");
    for command in commands {
        command.signal(Signal::TERM);
        let ended = command.ended().await;
        assert_eq!(ended.code, 0, "{ended:?}");
    }
}

/// The sessions outlast the test, so one that a loop abandoned would stay ahead of it in line.
#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn loops_continue_at_once_if_their_sessions_outlast_the_token() {
    let setup = Setup::new("issuers-late").await;
    let (root, client) = (root(&setup.cluster), setup.client());
    let first = root.session(with_ttl(300)).await.unwrap();
    let _held = (first.campaign("rust").await, first.campaign("cli").await);
    let mut loops = JoinSet::new();
    let worker = client.worker("rust", with_ttl(300));
    loops.spawn(async { worker.run(async |_| Ok::<_, Infallible>(())).await.unwrap() });
    // The slot's work ends, and so resigns, once the token has expired.
    let slots = client.slots("slots", 1).session_options(with_ttl(300));
    let (started, mut starts) = mpsc::unbounded_channel();
    let prober = setup.client();
    let serve = move |_: Slot| {
        started.send(()).unwrap();
        let prober = prober.clone();
        async move {
            eventually("a rejection", async || prober.leader("a").await.err()).await;
            Ok::<_, Infallible>(())
        }
    };
    loops.spawn(async move { slots.serve("a", serve).await.unwrap() });
    let (elected, mut elections) = mpsc::unbounded_channel();
    loops.spawn(lead(client, with_ttl(300), elected));
    let worker = setup.begin("queue work cli --rejoin --ttl=5m -- true");
    let standby = setup.begin("elect cli a --rejoin --ttl=5m -- echo leading");
    soon(starts.recv()).await.unwrap();
    for command in [&worker, &standby] {
        reported(command, "the token expired").await;
    }
    // A slot is resigned a second after its work has ended.
    sleep(Duration::from_secs(2)).await;

    setup.replace_token();
    first.close().await.unwrap();
    soon(elections.recv()).await.unwrap();
    standby.printed("leading").await;
    soon(starts.recv()).await.unwrap();
    runs_a_job(&root, "rust").await;
    runs_a_job(&root, "cli").await;
    assert!(loops.try_join_next().is_none(), "a loop has ended");
}
