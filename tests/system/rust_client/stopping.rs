//! Tests how a leader or a session ends when its program stops.

use std::{future, sync::Arc, time::Duration};

use conclave_client::{Leadership, Session};
use conclave_harness::Cluster;
use conclave_testkit::soon;
use tokio::sync::Notify;

use crate::support::client::{LONG, options};

fn campaign(session: &Session) -> conclave_client::Campaign {
    session.campaign("db")
}

#[tokio::test]
async fn a_stopped_leader_finishes_its_work_before_it_resigns() {
    let cluster = Cluster::ready("wind-down", 1).await;
    let client = &cluster.client();
    let leads = &Notify::new();
    let stop = async {
        leads.notified().await;
        LONG
    };
    let led = client.lead_until_with_timeout(options(), stop, campaign, |leadership| async move {
        leads.notify_one();
        leadership.stepping_down().await;
        assert!(leadership.step_down_within().unwrap() > LONG / 2);
        let last = leadership
            .session()
            .queue("last")
            .guarded("db", leadership.term());
        last.put("word").await.unwrap();
    });
    assert_eq!(soon(led).await.unwrap(), None);
    assert_eq!(
        client.queues().stats("last").await.unwrap().unwrap().ready,
        1
    );
    assert!(client.sessions().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_stop_waits_neither_for_a_leader_beyond_its_timeout_nor_for_a_standby() {
    let cluster = Cluster::ready("wind-down-late", 1).await;
    let client = &cluster.client();
    let leads = &Notify::new();
    let standby_stop = async {
        while client
            .election_info("db")
            .await
            .unwrap()
            .unwrap()
            .candidates
            .len()
            < 2
        {}
        LONG
    };
    let hang = |_| async {
        leads.notify_one();
        future::pending::<()>().await;
    };
    let leader_stop = async {
        leads.notified().await;
        let standby = client.lead_until_with_timeout(options(), standby_stop, campaign, hang);
        assert_eq!(standby.await.unwrap(), None);
        Duration::from_millis(50)
    };
    let leader = client.lead_until_with_timeout(options(), leader_stop, campaign, hang);
    assert_eq!(soon(Box::pin(leader)).await.unwrap(), None);
    assert!(client.sessions().await.unwrap().is_empty());
}

#[tokio::test]
#[should_panic = "the last round has failed"]
async fn a_panic_of_a_stopped_leader_reaches_the_caller() {
    let cluster = Cluster::ready("wind-down-panic", 1).await;
    let leads = &Notify::new();
    let stop = async {
        leads.notified().await;
        LONG
    };
    let work = |leadership: Arc<Leadership>| async move {
        leads.notify_one();
        leadership.stepping_down().await;
        panic!("the last round has failed");
    };
    let client = cluster.client();
    soon(client.lead_until_with_timeout(options(), stop, campaign, work))
        .await
        .ok();
}

#[tokio::test]
async fn a_close_is_repeated_after_an_outage() {
    let mut cluster = Cluster::ready("close-outage", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, LONG).await;
    let _held = session.lock("db").await.unwrap();
    cluster.kill(0);
    assert!(session.close().await.is_err());
    cluster.spawn(0);
    cluster.leader().await;
    soon(client.lock("db"))
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}
