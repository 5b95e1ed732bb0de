//! Tests the Rust client's watches and observers as streams.

use std::time::Duration;

use conclave_client::{Error, KeyRange, Put, Watch};
use conclave_harness::Cluster;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

#[tokio::test]
async fn a_watch_stream_yields_changes_in_order() {
    let cluster = Cluster::ready("watch-stream", 1).await;
    let client = cluster.client();
    let watch = client.watch(Watch::new(KeyRange::prefix("k/"))).await;
    let mut stream = watch.unwrap();
    for key in ["k/b", "k/a"] {
        client.kv().put(Put::new(key, "v")).await.unwrap();
        assert_eq!(stream.try_next().await.unwrap().unwrap()[0].kv.key, key);
    }

    // An abandoned poll loses neither the revision nor the next event.
    let revision = stream.revision();
    let abandoned = timeout(Duration::from_millis(10), stream.try_next()).await;
    assert!(abandoned.is_err());
    assert_eq!(stream.revision(), revision);
    client.kv().put(Put::new("k/c", "v")).await.unwrap();
    assert_eq!(stream.next().await.unwrap()[0].kv.key, "k/c");
    assert_eq!(stream.revision(), revision + 1);
}

#[tokio::test]
async fn an_observer_stream_yields_leaders_and_ends_after_an_error() {
    let cluster = Cluster::ready("observer-stream", 1).await;
    let client = cluster.client();
    let mut stream = client.observe("primary");
    assert!(stream.try_next().await.unwrap().unwrap().leader.is_none());
    let session = cluster.session(&client, Duration::from_secs(30)).await;
    let _leadership = session.campaign("primary").value("a").await.unwrap();
    let observed = stream.try_next().await.unwrap().unwrap();
    assert_eq!(observed.leader.unwrap().value, "a");

    let results: Vec<Result<_, Error>> = client.observe("").collect().await;
    assert!(matches!(results[..], [Err(_)]), "{results:?}");
}
