//! Runs the servers of the discovery example as processes, and calls them through a balanced
//! channel while they and the cluster fail.

use std::{
    collections::BTreeSet,
    env, fs,
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use conclave_client::{Client, NewInstance, Put, Service, ServiceChannel};
use conclave_harness::{Cluster, Process, certificates::secure, conclave_at};
use conclave_testkit::{TIMEOUT, eventually};
use rustix::process::Signal;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{
    Code, Request, Status,
    transport::{Certificate, ClientTlsConfig, Endpoint, Identity},
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use super::registry::listed;
use crate::support::snapshots::{recreate, restore, save};

#[expect(dead_code, reason = "its `main` is for people")]
#[path = "../../../clients/rust/examples/discovery.rs"]
mod example;

const NAME: &str = "example";
/// Holds the cluster's endpoints in a server process.
const ENDPOINTS: &str = "EXAMPLE_SERVER_ENDPOINTS";

#[tokio::test]
#[ignore = "not a test: the others run it as a process"]
async fn server_process() {
    let Ok(endpoints) = env::var(ENDPOINTS) else {
        return;
    };
    let client = Client::connect(endpoints.split(',')).unwrap();
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let stop = async {
        timeout(4 * TIMEOUT, terminate.recv()).await.ok();
    };
    let service = client.service(NAME).unwrap();
    example::serve(&service, stop).await.unwrap();
}

/// Starts a server of the example, and returns it with its address once it is registered.
async fn server(cluster: &Cluster) -> (Process, String) {
    let mut command = conclave_at(&env::current_exe().unwrap());
    command
        .args([
            "services::balancing::server_process",
            "--exact",
            "--ignored",
            "--nocapture",
        ])
        .env(ENDPOINTS, cluster.endpoints().join(","));
    let process = Process::start(cluster.directory(), &mut command);
    process.printed(" is registered").await;
    let stdout = process.stdout();
    let address = stdout.split_whitespace().find(|it| it.starts_with("127."));
    (process, address.unwrap().to_owned())
}

/// Calls a service from several tasks until dropped.
struct Load {
    results: Arc<Mutex<Vec<Result<String, Status>>>>,
    _tasks: JoinSet<()>,
}

impl Load {
    fn start(channel: &ServiceChannel) -> Load {
        let (results, mut tasks) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        for _ in 0..3 {
            let (results, channel) = (Arc::clone(&results), channel.clone());
            tasks.spawn(async move {
                loop {
                    let result = example::call(channel.clone()).await;
                    results.lock().unwrap().push(result);
                    sleep(Duration::from_millis(10)).await;
                }
            });
        }
        Load {
            results,
            _tasks: tasks,
        }
    }

    /// Waits until new calls reach exactly these servers. Asserts that no call has failed.
    async fn reaches(&self, servers: &[&String]) {
        let begin = self.results.lock().unwrap().len();
        eventually("calls to these servers", || async {
            let results = self.results.lock().unwrap();
            let served: Vec<_> = results.iter().map(|it| it.as_ref().unwrap()).collect();
            let latest = served[begin..].last_chunk::<12>()?;
            (BTreeSet::from_iter(latest) == BTreeSet::from_iter(servers)).then_some(())
        })
        .await;
    }
}

async fn calls_reach(channel: &ServiceChannel, servers: &[&String]) {
    Load::start(channel).reaches(servers).await;
}

/// Makes a call with a short timeout, and returns the error message.
async fn unavailable(channel: &ServiceChannel) -> String {
    eventually("a call to fail", || async {
        let mut request = Request::new(HealthCheckRequest::default());
        request.set_timeout(Duration::from_millis(200));
        let status = HealthClient::new(channel.clone())
            .check(request)
            .await
            .err()?;
        (status.code() == Code::Unavailable).then(|| status.message().to_owned())
    })
    .await
}

fn service(cluster: &Cluster) -> Service {
    cluster.client().service(NAME).unwrap()
}

#[tokio::test]
async fn stopped_and_killed_servers_cost_no_call() {
    let cluster = Cluster::ready("balance", 1).await;
    let service = service(&cluster);
    let channel = service.channel().await.unwrap();
    assert!(unavailable(&channel).await.ends_with("has no instances"));
    let ((stopped, a), (killed, b), (last, c)) =
        tokio::join!(server(&cluster), server(&cluster), server(&cluster));
    let load = Load::start(&channel);
    load.reaches(&[&a, &b, &c]).await;
    stopped.signal(Signal::TERM);
    assert_eq!(stopped.ended().await.code, 0);
    load.reaches(&[&b, &c]).await;

    // A call in flight would fail with its server.
    drop(load);
    drop(killed);
    assert_eq!(service.instances().await.unwrap().instances.len(), 2);
    let load = Load::start(&channel);
    assert_eq!(listed(&service, 1).await[0].address, c);
    load.reaches(&[&c]).await;
    drop((load, last));
    assert!(unavailable(&channel).await.contains(&c));
}

#[tokio::test]
async fn a_hung_server_gets_no_calls_after_a_timeout_and_returns_when_it_resumes() {
    let cluster = Cluster::ready("balance-hung", 1).await;
    let ((hung, a), (_other, b)) = tokio::join!(server(&cluster), server(&cluster));
    let (service, limit) = (service(&cluster), Duration::from_secs(1));
    let channel = service.channel_with(move |it| Ok(it.endpoint()?.timeout(limit)));
    let channel = channel.await.unwrap();
    calls_reach(&channel, &[&a, &b]).await;
    hung.signal(Signal::STOP);
    eventually("a timeout", || async {
        example::call(channel.clone()).await.err()
    })
    .await;
    let load = Load::start(&channel);
    assert_eq!(listed(&service, 1).await[0].address, b);
    hung.signal(Signal::CONT);
    load.reaches(&[&a, &b]).await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn calls_continue_while_the_cluster_is_down_and_no_key_changes() {
    let mut cluster = Cluster::ready("balance-outage", 3).await;
    let ((_a, a), (_b, b), (_c, c)) =
        tokio::join!(server(&cluster), server(&cluster), server(&cluster));
    let service = service(&cluster);
    let before = service.instances().await.unwrap();
    let load = Load::start(&service.channel().await.unwrap());
    (0..3).for_each(|node| cluster.kill(node));
    // Longer than the TTL, before and after the restart.
    sleep(Duration::from_millis(3_500)).await;
    load.reaches(&[&a, &b, &c]).await;
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.leader().await;
    sleep(Duration::from_millis(4_000)).await;
    let after = service.instances().await.unwrap();
    assert_eq!(
        (after.revision, after.instances),
        (before.revision, before.instances)
    );
    load.reaches(&[&a, &b, &c]).await;
}

#[tokio::test]
async fn no_instance_is_dropped_when_the_cluster_comes_back_restored_or_empty() {
    let mut cluster = Cluster::ready("balance-lost", 1).await;
    let (first, a) = server(&cluster).await;
    save(&cluster, "").await;
    let ((second, b), (third, c)) = tokio::join!(server(&cluster), server(&cluster));
    let service = service(&cluster);
    let load = Load::start(&service.channel().await.unwrap());
    // `late` notices the restore first, but is not read until the other watch has noticed it.
    let late = service.watch().await.unwrap();
    let mut watches = [service.watch().await.unwrap(), late];
    let mut keep_three = async |client: Client, marker: &str| {
        let put = Put::new(marker.to_owned(), "");
        client.kv().put(put).await.unwrap();
        for watch in &mut watches {
            loop {
                let list = timeout(TIMEOUT, watch.next()).await.unwrap();
                assert_eq!(list.instances.len(), 3, "{list:?}");
                if list.malformed.iter().any(|key| key == marker) {
                    break;
                }
            }
        }
    };
    for marker in ["example/restored", "example/empty"] {
        // Keep the missing servers from registering before the watch has seen the new cluster.
        let is_restore = marker == "example/restored";
        let servers = &[&first, &second, &third][usize::from(is_restore)..];
        servers.iter().for_each(|it| it.signal(Signal::STOP));
        if is_restore {
            restore(&mut cluster).await;
        } else {
            recreate(&mut cluster).await;
        }
        keep_three(cluster.client(), marker).await;
        servers.iter().for_each(|it| it.signal(Signal::CONT));
        load.reaches(&[&a, &b, &c]).await;
        listed(&service, 3).await;
        // The watches must see the servers return, or their grace would run on.
        keep_three(cluster.client(), &format!("{marker}-again")).await;
    }
}

#[tokio::test]
async fn an_instance_that_does_not_return_to_a_recreated_cluster_is_dropped_in_the_end() {
    let mut cluster = Cluster::ready("balance-grace", 1).await;
    let put = Put::new("example/1", r#"{"Addr":"h:1"}"#);
    cluster.client().kv().put(put).await.unwrap();
    let mut watch = service(&cluster).watch().await.unwrap();
    assert_eq!(watch.next().await.instances.len(), 1);
    recreate(&mut cluster).await;
    let dropped = async { while !watch.next().await.instances.is_empty() {} };
    timeout(2 * TIMEOUT, dropped).await.unwrap();
}

#[tokio::test]
async fn a_channel_falls_back_on_expired_instances_but_not_on_deregistered_ones() {
    let cluster = Cluster::ready("balance-expired", 1).await;
    let (client, own) = (cluster.client(), service(&cluster));
    tokio::spawn(async move { example::serve(&own, pending()).await });
    let address = listed(&service(&cluster), 1).await.remove(0).address;
    let alias = client.service("alias").unwrap();
    let channel = alias.channel().await.unwrap();

    let lease = client.lease(TIMEOUT).await.unwrap();
    let put = Put::new("alias/1", format!(r#"{{"Addr":"{address}"}}"#));
    client.kv().put(put.lease(lease.id())).await.unwrap();
    let load = Load::start(&channel);
    load.reaches(&[&address]).await;
    lease.revoke().await.unwrap();
    load.reaches(&[&address]).await;
    load.reaches(&[&address]).await;
    drop(load);

    let registration = alias
        .register(NewInstance::new(&address).unwrap())
        .await
        .unwrap();
    calls_reach(&channel, &[&address]).await;
    registration.deregister().await.unwrap();
    assert!(unavailable(&channel).await.ends_with("has no instances"));
}

#[tokio::test]
async fn a_channel_uses_tls_and_reconnects_to_a_restarted_instance() {
    let (mut cluster, files) = secure("balance-tls", 1).await;
    cluster.leader().await;
    // The cluster's own member is a gRPC server that requires a certificate.
    let instance = NewInstance::new(format!("127.0.0.1:{}", cluster.ports(0).0));
    let service = service(&cluster);
    let _registration = service.register(instance.unwrap()).await.unwrap();
    let plain = service.channel().await.unwrap();
    assert!(unavailable(&plain).await.contains("no reachable instance"));

    let read = |name| fs::read(files.join(name)).unwrap();
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")))
        .identity(Identity::from_pem(
            read("client.pem"),
            read("client-key.pem"),
        ));
    let channel = service.channel_with(move |instance| {
        Endpoint::from_shared(format!("https://{}", instance.address))?.tls_config(tls.clone())
    });
    let channel = channel.await.unwrap();
    example::call(channel.clone()).await.unwrap();
    cluster.kill(0);
    unavailable(&channel).await;
    cluster.spawn(0);
    eventually("a call", || async {
        example::call(channel.clone()).await.ok()
    })
    .await;
}
