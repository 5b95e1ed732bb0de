//! Tests priorities and transfers through the Rust client.

use std::{future::IntoFuture as _, sync::Arc, time::Duration};

use conclave_client::{Campaign, Client, Error, Leadership, LossReason, Put, Session};
use conclave_harness::Cluster;
use conclave_testkit::{Link, Proxy, TIMEOUT, eventually, soon};
use tokio::{sync::mpsc, task::JoinHandle};

use crate::support::{
    client::{options, reason},
    leaders::line_is,
};

async fn session(client: &Client) -> Session {
    client.session_when_available(options()).await.unwrap()
}

async fn campaign(client: &Client, value: &'static str) -> Campaign {
    session(client).await.campaign("db").value(value)
}

fn begin(campaign: Campaign) -> JoinHandle<Result<Leadership, Error>> {
    tokio::spawn(campaign.into_future())
}

#[tokio::test]
async fn the_highest_priority_is_next_and_preempts_only_if_it_asks_to() {
    let cluster = Cluster::ready("priorities", 1).await;
    let client = cluster.client().namespace("app/");
    let first = campaign(&client, "first").await.await.unwrap();
    let _low = begin(campaign(&client, "low").await);
    line_is(&client, &["first", "low"]).await;
    let high = begin(campaign(&client, "high").await.priority(5));
    line_is(&client, &["first", "high", "low"]).await;
    assert!(!first.is_stepping_down());
    first.resign().await.unwrap();
    let high = soon(high).await.unwrap().unwrap();

    let best = campaign(&client, "best").await.priority(9);
    let best = begin(best.preempt_after(Duration::from_millis(1)));
    soon(high.stepping_down()).await;
    let election = client.election_info("db").await.unwrap().unwrap();
    let asked = election.step_down.unwrap();
    assert_eq!((&asked.name[..], asked.token), ("db", high.term()));
    assert_eq!(election.candidates[1].priority, 9);
    let guarded = client.kv().guarded(high.name(), high.term());
    guarded.put(Put::new("last", "write")).await.unwrap();
    high.resign().await.unwrap();
    assert!(soon(best).await.unwrap().unwrap().term() > asked.token);
}

#[tokio::test]
async fn the_leader_loop_steps_down_and_campaigns_again_even_if_a_clone_remains() {
    let cluster = Cluster::ready("transfer", 1).await;
    let client = cluster.client().namespace("app/");
    let refused = client.transfer("db").await;
    assert_eq!(reason(refused), "NOT_TRANSFERABLE");
    let (sender, mut terms) = mpsc::unbounded_channel();
    let looping = client.clone();
    let leading = tokio::spawn(async move {
        let campaign = |session: &Session| session.campaign("db").value("a");
        let active = |leadership: Arc<Leadership>| {
            sender.send(Arc::clone(&leadership)).unwrap();
            async move { leadership.stepping_down().await }
        };
        looping.lead(options(), campaign, active).await
    });
    let first = soon(terms.recv()).await.unwrap();
    assert_eq!(reason(client.transfer("db").await), "NO_SUCCESSOR");
    let _b = begin(campaign(&client, "b").await);
    line_is(&client, &["a", "b"]).await;
    let c = begin(campaign(&client, "c").await);
    line_is(&client, &["a", "b", "c"]).await;
    assert_eq!(reason(client.transfer("db").to("x").await), "NO_SUCCESSOR");
    let too_long = client.transfer("db").within(Duration::MAX).await;
    assert!(matches!(too_long, Err(Error::InvalidArgument { .. })));
    let same = client.transfer("db").to("a").await.unwrap();
    assert!(same.term == first.term() && !first.is_stepping_down());

    let leader = soon(client.transfer("db").to("c").within(TIMEOUT * 2)).await;
    let (leader, c) = (leader.unwrap(), soon(c).await.unwrap().unwrap());
    assert_eq!((leader.term, &leader.key), (c.term(), c.key()));
    assert!(first.remaining().is_zero());
    line_is(&client, &["c", "b", "a"]).await;
    assert!(!leading.is_finished());
}

#[tokio::test]
async fn a_leader_that_is_forced_out_delays_its_successor_until_it_resigns() {
    let cluster = Cluster::ready("forced-out", 1).await;
    let client = cluster.client();
    let a = campaign(&client, "a").await.await.unwrap();
    let b = begin(campaign(&client, "b").await);
    line_is(&client, &["a", "b"]).await;
    let transfer = tokio::spawn(client.transfer("db").within(Duration::ZERO).into_future());
    assert!(matches!(soon(a.lost()).await, LossReason::Forced { .. }));
    assert!(a.is_stepping_down());
    assert_eq!(client.leader("db").await.unwrap(), None);
    a.resign().await.unwrap();
    assert_eq!(soon(transfer).await.unwrap().unwrap().value, "b");
    drop(soon(b).await.unwrap().unwrap());
}

#[tokio::test]
async fn a_request_to_step_down_reaches_a_leader_that_reconnects_or_is_resumed() {
    let mut cluster = Cluster::ready("step-down-late", 1).await;
    let (client, proxy) = (
        cluster.client(),
        Proxy::start(cluster.endpoints().remove(0)).await,
    );
    let cut_off = Client::connect(&proxy.endpoints).unwrap();
    let a = campaign(&cut_off, "a").await.await.unwrap();
    let _b = begin(campaign(&client, "b").await);
    line_is(&client, &["a", "b"]).await;
    proxy.set(Link::Down);
    let transfer = tokio::spawn(client.transfer("db").within(TIMEOUT * 20).into_future());
    eventually("the request", || async {
        client.election_info("db").await.ok()??.step_down
    })
    .await;
    proxy.set(Link::Up);
    soon(a.stepping_down()).await;
    assert!(a.step_down_within().unwrap() <= TIMEOUT * 20 && !a.remaining().is_zero());

    let credentials = a.session().credentials();
    let mut resumed = client.resume(&credentials, |_, _| true).await.unwrap();
    let a = resumed.leaderships.remove(0);
    soon(a.stepping_down()).await;
    cluster.kill(0);
    cluster.spawn(0);
    soon(a.resign()).await.unwrap();
    match soon(transfer).await.unwrap() {
        Ok(leader) => assert_eq!(leader.value, "b"),
        // On a busy machine, the restart can take longer than the call retries.
        Err(error) => assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}"),
    }
}

#[tokio::test]
async fn a_stopped_leader_or_standby_leaves_no_session() {
    let cluster = Cluster::ready("lead-until", 1).await;
    let client = cluster.client();
    let campaign = |session: &Session| session.campaign("primary");
    let options = conclave_client::SessionOptions::default;
    let (elected, is_elected) = tokio::sync::watch::channel(());
    let work = |_| {
        elected.send_replace(());
        std::future::pending::<()>()
    };
    let standby = async {
        is_elected.clone().changed().await.unwrap();
        let stop = cluster.waiters("primary", 1);
        let stopped = client.lead_until(options(), stop, campaign, work);
        assert_eq!(Box::pin(stopped).await.unwrap(), None);
        assert_eq!(client.sessions().await.unwrap().len(), 1);
    };
    let stopped = client.lead_until(options(), standby, campaign, work);
    assert_eq!(Box::pin(stopped).await.unwrap(), None);
    assert_eq!(client.sessions().await.unwrap(), []);
}
