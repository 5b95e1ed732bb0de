//! Runs two instances of the axum example through an outage and a stop.

use std::net::SocketAddr;

use conclave_client::{Client, KeyRange, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::{eventually, soon};
use futures_util::future::join_all;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::support::client::SHORT;

#[expect(dead_code, reason = "its `main` is for people")]
#[path = "../../../clients/rust/examples/service.rs"]
mod example;

struct Instance {
    address: SocketAddr,
    stop: CancellationToken,
    running: JoinHandle<()>,
}

impl Instance {
    async fn start(cluster: &Cluster) -> Instance {
        let options = SessionOptions {
            ttl: SHORT,
            ..SessionOptions::default()
        };
        let builder = Client::builder(cluster.endpoints()).session_options(options.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let run = example::run(builder.connect().unwrap(), options, listener, stop.clone());
        Instance {
            address,
            stop,
            running: tokio::spawn(async { run.await.unwrap() }),
        }
    }

    /// Returns the body of a 200, or else the whole response.
    async fn request(&self, method_and_path: &str, body: &str) -> Result<String, String> {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let length = body.len();
        let request =
            format!("{method_and_path} HTTP/1.0\r\ncontent-length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        soon(stream.read_to_string(&mut response)).await.unwrap();
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.starts_with("HTTP/1.0 200") => Ok(body.to_owned()),
            _ => Err(response),
        }
    }
}

async fn value(client: &Client, key: String) -> Option<String> {
    let found = client.kv().get(KeyRange::key(key)).await.ok()?;
    String::from_utf8(found.kvs.first()?.value.to_vec()).ok()
}

/// Uses the lock, the queue and the leader, by writing the note with this number.
async fn use_everything(client: &Client, instances: &[Instance], note: usize) {
    let path = &format!("POST /notes/{note}");
    let appends = (0..10).map(|i| instances[i % instances.len()].request(path, "line"));
    for appended in join_all(appends).await {
        appended.unwrap();
    }
    let lines = value(client, format!("notes/{note}")).await;
    assert_eq!(lines.unwrap(), "line\n".repeat(10));
    for instance in instances {
        let count = instance.request("GET /primes/100", "").await;
        assert_eq!(count.unwrap(), "25\n");
    }
    eventually("the leader's count", || async {
        let count = value(client, "stats/notes".to_owned()).await;
        count.filter(|count| *count == note.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_example_needs_no_restart_after_an_outage_of_three_ttls() {
    let mut cluster = Cluster::ready("example-service", 1).await;
    let client = cluster.client();
    let mut instances = vec![
        Instance::start(&cluster).await,
        Instance::start(&cluster).await,
    ];
    use_everything(&client, &instances, 1).await;
    let before = client.sessions().await.unwrap();

    cluster.kill(0);
    let during = instances[0].request("POST /notes/never", "line");
    let (during, ()) = tokio::join!(during, sleep(3 * SHORT));
    assert!(during.unwrap_err().starts_with("HTTP/1.0 503"));
    cluster.spawn(0);

    // Each instance has a new session for its worker, and one for its campaign.
    eventually("new sessions", || async {
        let sessions = client.sessions().await.ok()?;
        let is_new = |id| before.iter().all(|old| old.session_id != id);
        (sessions.len() == 4 && sessions.iter().all(|it| is_new(it.session_id))).then_some(())
    })
    .await;
    use_everything(&client, &instances, 2).await;

    let first = instances.remove(0);
    first.stop.cancel();
    soon(first.running).await.unwrap();
    use_everything(&client, &instances, 3).await;

    let last = instances.remove(0);
    last.stop.cancel();
    soon(last.running).await.unwrap();
    assert!(client.leader("statistician").await.unwrap().is_none());
}
