//! Tests how the Rust client learns that a claim has ended, and how its loops stop.

use std::{convert::Infallible, future, sync::Arc, task::Poll, time::Duration};

use conclave_client::{
    Claim, ClaimEnd, Client, Error, Leadership, LossReason, NewJob, Queue, Session, stand_by,
};
use conclave_harness::Cluster;
use conclave_testkit::{Link, Proxy, eventually, soon};
use futures_util::FutureExt as _;
use tokio::sync::{Notify, watch};

use crate::support::{
    client::{LONG, MEDIUM, options},
    queues::{jobs, ok, takes_above},
    silencer::Silencer,
};

async fn claim(queue: &Queue, job: impl Into<NewJob>) -> Claim {
    queue.put(job).await.unwrap();
    soon(queue.take()).await.unwrap().remove(0)
}

#[tokio::test]
async fn a_claim_ends_with_its_reason_unless_its_job_is_completed() {
    let cluster = Cluster::ready("claim-ends", 1).await;
    let client = cluster.client();
    let (queues, session) = (client.queues(), cluster.session(&client, LONG).await);
    let queue = session.queue("q");
    let (own, foreign) = (claim(&queue, "").await, claim(&queue, "").await);
    let completed = [own.job().clone(), foreign.job().clone()];
    own.ack().await.unwrap();
    queues.ack(foreign.number(), foreign.token()).await.unwrap();

    let own = claim(&queue, "").await;
    let buried = own.job().clone();
    own.bury("broken").await.unwrap();
    assert_eq!(soon(buried.cancelled()).await, ClaimEnd::Ended);
    let foreign = claim(&queue, "").await;
    let (number, token) = (foreign.number(), foreign.token());
    queues.bury(number, token, "broken").await.unwrap();
    assert_eq!(soon(foreign.cancelled()).await, ClaimEnd::Ended);

    let mut cancelled = claim(&queue, "").await;
    queues.cancel(&[cancelled.number()]).await.unwrap();
    let late = cancelled.ack_and_put(["next"]).await;
    assert!(matches!(late, Err(Error::ClaimLost { .. })));
    assert_eq!(soon(cancelled.cancelled()).await, ClaimEnd::Cancelled);
    let brief = NewJob::new("").attempt_timeout(Duration::from_millis(1));
    let brief = claim(&queue, brief).await;
    assert_eq!(soon(brief.cancelled()).await, ClaimEnd::TimedOut);
    for job in completed {
        assert_eq!(job.cancelled().now_or_never(), None);
    }
}

#[tokio::test]
async fn renewals_end_claims_while_the_event_stream_is_silent() {
    let cluster = Cluster::ready("claim-silent", 1).await;
    let silencer = Silencer::start(cluster.endpoints().remove(0)).await;
    silencer.silence();
    let client = Client::connect(&silencer.endpoints).unwrap();
    let queue = cluster.session(&client, MEDIUM).await.queue("q");
    let (kept, cancelled) = (claim(&queue, "").await, claim(&queue, "").await);
    let brief = NewJob::new("").attempt_timeout(Duration::from_millis(1));
    let brief = claim(&queue, brief).await;
    client.queues().cancel(&[cancelled.number()]).await.unwrap();
    for ended in [cancelled, brief] {
        assert_eq!(soon(ended.cancelled()).await, ClaimEnd::Ended);
    }
    assert_eq!(kept.cancelled().now_or_never(), None);
}

#[tokio::test]
async fn an_ack_whose_response_is_lost_does_not_look_like_a_cancellation() {
    let cluster = Cluster::ready("claim-race", 1).await;
    let proxy = Proxy::start(cluster.endpoints().remove(0)).await;
    let (client, cut_off) = (cluster.client(), Client::connect(&proxy.endpoints).unwrap());
    let queue = cluster.session(&cut_off, LONG).await.queue("q");
    let (acked, cancelled) = (claim(&queue, "").await, claim(&queue, "").await);
    let job = acked.job().clone();
    proxy.set(Link::Mute);
    let ack = tokio::spawn(acked.ack());
    jobs(&client, "q", (0, 1)).await;
    client.queues().cancel(&[cancelled.number()]).await.unwrap();

    // The new stream's list, which lacks both claims, races with the repeated ack.
    proxy.set(Link::Up);
    soon(cancelled.cancelled()).await;
    soon(ack).await.unwrap().unwrap();
    assert_eq!(job.cancelled().now_or_never(), None);
}

#[tokio::test]
async fn a_take_whose_response_is_lost_brings_no_claim_that_has_ended_meanwhile() {
    let cluster = Cluster::ready("claim-late", 1).await;
    let proxy = Proxy::start(cluster.endpoints().remove(0)).await;
    let (client, cut_off) = (cluster.client(), Client::connect(&proxy.endpoints).unwrap());
    let queue = cluster.session(&cut_off, LONG).await.queue("q");
    let take = tokio::spawn(queue.take().into_future());
    takes_above(&client, "q", 0).await;
    proxy.set(Link::Mute);
    ok(&cluster, "put q cancelled").await;
    jobs(&client, "q", (0, 1)).await;
    ok(&cluster, "cancel 1").await;
    ok(&cluster, "put q wanted").await;
    proxy.set(Link::Up);
    let claims = soon(take).await.unwrap().unwrap();
    assert!(claims.iter().all(|it| it.body() == "wanted"), "{claims:?}");
}

#[tokio::test]
async fn a_stop_at_any_point_costs_no_job_its_last_attempt() {
    let cluster = Cluster::ready("stop-anywhere", 1).await;
    ok(&cluster, "create q --attempts 1").await;
    let client = cluster.client();
    let queue = cluster.session(&client, LONG).await.queue("q");
    queue.put_all(["job"; 2]).await.unwrap();
    for mut polls_left in 0.. {
        let (starts, mut started) = watch::channel(false);
        // The worker polls its stop whenever it wakes.
        let countdown = future::poll_fn(move |_| {
            polls_left -= 1;
            if polls_left < 0 {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        let stop = async move {
            tokio::select! {
                () = countdown => {}
                _ = started.changed() => {}
            }
            Duration::ZERO
        };
        let worker = queue.worker().concurrency(4).until_with_timeout(stop);
        let run = worker.run(|_| {
            starts.send_replace(true);
            future::pending::<Result<(), Error>>()
        });
        soon(run).await.unwrap();
        jobs(&client, "q", (2, 0)).await;
        if *starts.borrow() {
            break;
        }
    }
}

#[tokio::test]
async fn a_handler_or_the_work_of_a_slot_can_stop_its_loop() {
    let cluster = Cluster::ready("stop-inside", 1).await;
    let (client, stop) = (cluster.client(), Arc::new(Notify::new()));
    ok(&cluster, "put q x").await;
    let worker = client.worker("q", options());
    let worker = worker.until(Arc::clone(&stop).notified_owned());
    let run = worker.run(|_| {
        stop.notify_one();
        future::ready(Ok::<(), Infallible>(()))
    });
    soon(run).await.unwrap();
    jobs(&client, "q", (0, 0)).await;

    let (slots, stopped) = (client.slots("s", 1), Arc::clone(&stop).notified_owned());
    let served = slots.serve_until("a", stopped, move |slot| {
        stop.notify_one();
        async move {
            slot.stepping_down().await;
            Ok::<(), Infallible>(())
        }
    });
    soon(served).await.unwrap();
}

/// The loss of the session drops the function in the middle of that call.
#[tokio::test]
async fn a_handler_or_a_leader_can_close_its_session() {
    let cluster = Cluster::ready("close-inside", 1).await;
    let client = cluster.client();
    let close = |session: Session| async move {
        session.close().await?;
        future::pending::<Result<(), Error>>().await
    };
    let is_closed = |error| matches!(error, Error::SessionLost(LossReason::SessionClosed));
    ok(&cluster, "put q x").await;
    let session = cluster.session(&client, LONG).await;
    let run = session.queue("q").worker().run(|_| close(session.clone()));
    assert!(is_closed(soon(run).await.unwrap_err()));

    let campaign = cluster.session(&client, LONG).await.campaign("db");
    let led = stand_by(campaign, |it: Arc<Leadership>| close(it.session().clone()));
    assert!(is_closed(soon(led).await.unwrap_err()));
    eventually("no sessions", || async {
        client.sessions().await.ok()?.is_empty().then_some(())
    })
    .await;
}
