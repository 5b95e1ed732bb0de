//! Tests that the function of a lock, a leader or a slot writes nothing once its grant is lost.

use std::{convert::Infallible, future, sync::Arc, time::Duration};

use conclave_client::{
    Client, Error, Leadership, LockGuard, Put, QueueSettings, Rule, Session, SessionOptions,
    despite_loss,
};
use conclave_harness::Cluster;
use conclave_testkit::soon;
use tokio::{runtime::Handle, sync::mpsc};

use crate::support::client::{LONG, SHORT, options};

fn is_refused<T>(written: Result<T, Error>) -> bool {
    matches!(written.err(), Some(Error::LockLost { .. }))
}

/// Forces this grant out, and returns once its holder knows.
async fn force_out(client: &Client, name: &str, lost: impl Future) {
    despite_loss(async {
        client.force_release(name, "test", None).await.unwrap();
        lost.await;
    })
    .await;
}

#[tokio::test]
async fn a_block_that_was_paused_beyond_its_ttl_writes_nothing() {
    let cluster = Cluster::ready("block-paused", 1).await;
    // Without a thread for renewals, blocking the runtime is like pausing the process.
    let client = Client::builder(cluster.endpoints()).runtime(Handle::current());
    let client = client.connect().unwrap();
    let session = cluster.session(&client, SHORT).await;
    let mut written = None;
    let ended = session.lock("db").run(async |_| {
        std::thread::sleep(SHORT);
        written = Some(client.kv().put(Put::new("version", "stale")).await);
    });
    assert!(is_refused(ended.await) && is_refused(written.unwrap()));
    assert_eq!(client.kv().get("version").await.unwrap().count, 0);
}

#[tokio::test]
async fn only_the_writes_of_the_blocks_own_client_and_task_fail() {
    let cluster = Cluster::ready("block-writes", 1).await;
    let (client, other) = (cluster.client(), cluster.client());
    let session = client.session(options()).await.unwrap();
    let queue = session.queue("q");
    let job = queue.put("x").await.unwrap().number;
    let claim = queue.take().await.unwrap().remove(0);
    let (sender, mut checked) = mpsc::unbounded_channel();
    let block = async |outer: &LockGuard| {
        let inner = client.lock("inner").run(async |_| {
            force_out(&client, "outer", outer.lost()).await;
            let refused = [
                is_refused(client.kv().delete("k").await),
                is_refused(client.queue("q").put("stale").await),
                is_refused(queue.take().await),
                is_refused(queue.schedule("s", Rule::every(LONG), "").await),
                is_refused(client.queues().cancel(&[job]).await),
                is_refused(
                    client
                        .queues()
                        .configure("q", QueueSettings::default())
                        .await,
                ),
                is_refused(session.counter("c").add(1).await),
                is_refused(session.barrier("b", 1).wait().await),
                is_refused(session.campaign("e").await),
                is_refused(client.namespace("n/").lock("more").await),
            ];
            // It is dropped at its first wait, unless another branch is exempt.
            let allowed = async {
                let own = client.clone();
                let task = tokio::spawn(async move { own.queue("q").put("task").await });
                let results = [
                    client.kv().get("k").await.is_ok(),
                    other.kv().put(Put::new("k", "v")).await.is_ok(),
                    claim.ack().await.is_ok(),
                    despite_loss(queue.put("recorded")).await.is_ok(),
                    task.await.unwrap().is_ok(),
                ];
                sender.send((refused, results)).unwrap();
            };
            tokio::select! {
                () = allowed => {}
                () = despite_loss(future::pending::<()>()) => {}
            }
            future::pending::<()>().await;
        });
        inner.await
    };
    assert!(is_refused(
        soon(Box::pin(client.lock("outer").run(block))).await
    ));
    assert_eq!(checked.try_recv().unwrap(), ([true; 10], [true; 5]));
    soon(client.lock("outer").with("inner"))
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

#[tokio::test]
async fn a_leader_whose_write_has_failed_with_the_loss_campaigns_again() {
    let cluster = Cluster::ready("block-leader", 1).await;
    let client = &cluster.client();
    let mut terms = 0;
    let active = |leadership: Arc<Leadership>| {
        terms += 1;
        let is_first = terms == 1;
        async move {
            if is_first {
                force_out(client, "db", leadership.lost()).await;
            }
            client.queue("q").put("x").await
        }
    };
    let campaign = |session: &Session| session.campaign("db");
    let led = client.lead(SessionOptions::default(), campaign, active);
    let put = soon(Box::pin(led)).await.unwrap().unwrap();
    assert_eq!((terms, put.number), (2, 1));
}

#[tokio::test]
async fn a_slots_function_writes_nothing_in_its_grace() {
    let cluster = Cluster::ready("block-slot", 1).await;
    let client = cluster.client();
    let (sender, mut written) = mpsc::unbounded_channel();
    let slots = client.slots("shards", 1).grace(Duration::MAX);
    let served = slots.serve("me", move |slot| {
        let (client, sender) = (client.clone(), sender.clone());
        async move {
            client.force_release(slot.name(), "test", None).await.ok();
            slot.lost().await;
            sender.send(client.queue("q").put("stale").await).ok();
            Ok::<_, Infallible>(())
        }
    });
    tokio::select! {
        ended = served => panic!("{ended:?}"),
        put = soon(written.recv()) => assert!(is_refused(put.unwrap())),
    }
}
