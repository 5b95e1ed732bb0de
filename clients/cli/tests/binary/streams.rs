//! Watches and observers of the Rust client as streams.

use std::time::Duration;

use conclave_client::{Error, KeyRange, Put, Watch};
use tokio_stream::StreamExt as _;

use crate::support::Cluster;

#[tokio::test]
async fn a_watch_stream_yields_changes_in_order() {
    let cluster = Cluster::start("watch-stream", 1);
    cluster.leader().await;
    let client = cluster.client();
    let watch = client.watch(Watch::new(KeyRange::prefix("k/"))).await;
    let mut stream = watch.unwrap().into_stream();
    for key in ["k/b", "k/a"] {
        client.kv().put(Put::new(key, "v")).await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap()[0].kv.key, key);
    }
}

#[tokio::test]
async fn an_observer_stream_yields_leaders_and_ends_after_an_error() {
    let cluster = Cluster::start("observer-stream", 1);
    cluster.leader().await;
    let client = cluster.client();
    let mut stream = client.observe("primary").into_stream();
    assert!(stream.next().await.unwrap().unwrap().leader.is_none());
    let session = cluster.session(&client, Duration::from_secs(30)).await;
    let _leadership = session.campaign("primary").value("a").await.unwrap();
    let observed = stream.next().await.unwrap().unwrap();
    assert_eq!(observed.leader.unwrap().value, "a");

    let results: Vec<Result<_, Error>> = client.observe("").into_stream().collect().await;
    assert!(matches!(results[..], [Err(_)]), "{results:?}");
}
