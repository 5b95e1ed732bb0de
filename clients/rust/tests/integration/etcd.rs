//! Tests the client against etcd itself. Skipped with a notice if etcd is not installed.

use std::time::Duration;

use conclave_client::{Client, Get, KeyRange, Put, Watch};
use conclave_testkit::{Etcd, Link, Proxy};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

/// A timeout that only a hang exceeds.
const LONG: Duration = Duration::from_secs(20);

/// Starts an etcd and waits until it serves; `None` if it is not installed.
async fn start(name: &str) -> Option<Etcd> {
    let etcd = Etcd::single(name)?;
    let kv = Client::connect(etcd.endpoints()).unwrap().kv();
    let until = Instant::now() + LONG;
    while let Err(error) = kv.get("a").await {
        assert!(Instant::now() < until, "{error}");
        sleep(Duration::from_millis(50)).await;
    }
    Some(etcd)
}

/// Returns the number of watch streams started, from etcd's metrics.
async fn watches(etcd: &Etcd) -> usize {
    let mut stream = TcpStream::connect(&etcd.endpoints()[0]).await.unwrap();
    let request = b"GET /metrics HTTP/1.0\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics).await.unwrap();
    let counted = metrics.lines().find(|line| {
        line.starts_with("grpc_server_started_total") && line.contains("method=\"Watch\"")
    });
    counted
        .unwrap()
        .rsplit(' ')
        .next()
        .unwrap()
        .parse()
        .unwrap()
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn an_idle_watch_on_etcd_keeps_its_connection() {
    let Some(etcd) = start("quiet").await else {
        return;
    };
    let client = Client::connect(etcd.endpoints()).unwrap();
    let found = client.kv().get("k").await.unwrap();
    // Watch from the next revision, as is usual after a read, and from the distant future.
    let next = Watch::new("k").from_revision(found.revision + 1);
    let mut watching = client.watch(next).await.unwrap();
    let far = Watch::new("k").from_revision(1_000);
    let mut future = client.watch(far).await.unwrap();
    // Exceeds both the client's silence timeout and the time etcd takes to close a connection for
    // too many pings.
    let quiet = Duration::from_secs(35);
    let heard = tokio::join!(
        timeout(quiet, watching.next()),
        timeout(quiet, future.next()),
    );
    assert!(heard.0.is_err() && heard.1.is_err(), "{heard:?}");
    assert_eq!(watches(&etcd).await, 2);
    client.kv().put(Put::new("k", "v")).await.unwrap();
    let events = timeout(LONG, watching.next()).await.unwrap().unwrap();
    assert_eq!(&events[0].kv.value[..], b"v");
}

#[tokio::test]
async fn a_large_etcd_response_arrives_over_a_slow_connection() {
    let Some(etcd) = start("slow").await else {
        return;
    };
    let kv = Client::connect(etcd.endpoints()).unwrap().kv();
    for number in 0..7 {
        let value = vec![b'.'; 100 << 10];
        kv.put(Put::new(format!("k{number}"), value)).await.unwrap();
    }
    let proxy = Proxy::start(etcd.endpoints()[0].clone()).await;
    proxy.set(Link::Slow(100 << 10));
    let slow = Client::connect(&proxy.endpoints).unwrap().kv();
    let read = slow.get(Get::new(KeyRange::prefix("k")));
    assert_eq!(timeout(LONG, read).await.unwrap().unwrap().kvs.len(), 7);
}
