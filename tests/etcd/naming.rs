//! Tests service discovery together with the packages `naming/endpoints` and `naming/resolver` of
//! etcd's Go client.

use std::process::Command;

use conclave_client::NewInstance;
use conclave_harness::{Cluster, Process};
use conclave_testkit::in_repository;
use serde_json::{Value, json};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::go_client::{PROGRAM, is_installed};

#[tokio::test]
async fn go_and_rust_find_and_call_each_others_instances() {
    if !is_installed() {
        return;
    }
    let cluster = Cluster::ready("naming", 1).await;
    let client = cluster.client();
    // The member doubles as the gRPC server to find.
    let address = cluster.endpoints().remove(0);
    let instance = NewInstance::new(&address).unwrap();
    let instance = instance.metadata(json!({"zone": "a"}));
    let (ours, theirs) = (
        client.service("s/rust").unwrap(),
        client.service("s/go").unwrap(),
    );
    let _registration = ours.register(instance).await.unwrap();
    let channel = theirs.channel().await.unwrap();

    let mut go = Command::new(in_repository(PROGRAM));
    go.args(["naming", &address, "s/rust", "s/go", &address]);
    let ended = Process::start(cluster.directory(), &mut go).ended().await;
    let expected = format!("listed s/rust/{address} {address} map[zone:a]\ncalled {address}\n");
    assert_eq!((ended.code, &ended.stdout), (0, &expected), "{ended:?}");

    let instances = theirs.instances().await.unwrap().instances;
    let found = instances
        .iter()
        .map(|it| (&it.address, it.metadata.clone()));
    assert_eq!(
        Vec::from_iter(found),
        [(&address, json!({"zone": "a"})), (&address, Value::Null)]
    );
    let mut health = HealthClient::new(channel);
    health.check(HealthCheckRequest::default()).await.unwrap();

    let value = async |name: &str| {
        let found = client.kv().get(format!("{name}/{address}")).await;
        found.unwrap().kvs.remove(0).value
    };
    assert_eq!(value("s/rust").await, value("s/go").await);
}
