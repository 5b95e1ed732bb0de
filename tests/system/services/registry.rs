//! Tests registrations and instance lists of the Rust client on a real server.

use std::time::Duration;

use conclave_client::{
    Instance, NewInstance, Put, Registration, RegistrationStatus, Service, Watch,
};
use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, eventually};
use tokio::time::timeout;

use crate::support::snapshots::recreate;

pub const TTL: Duration = Duration::from_secs(2);

async fn register(service: &Service, address: &str, metadata: &str) -> Registration {
    let instance = NewInstance::new(address).unwrap().metadata(metadata);
    service.register(instance.ttl(TTL)).await.unwrap()
}

/// Waits until the service has `count` instances.
pub async fn listed(service: &Service, count: usize) -> Vec<Instance> {
    eventually("the instances", || async {
        let instances = service.instances().await.ok()?.instances;
        (instances.len() == count).then_some(instances)
    })
    .await
}

#[tokio::test]
async fn a_registration_returns_with_a_lease_whatever_happened_to_its_key() {
    let cluster = Cluster::ready("registry-repair", 1).await;
    let client = cluster.client();
    let service = client.service("web").unwrap();
    let registration = register(&service, "h:1", "m").await;
    let original = listed(&service, 1).await;
    assert_ne!(original[0].lease, 0);

    client.kv().delete("web/h:1").await.unwrap();
    assert_eq!(listed(&service, 1).await, original);
    client.leases().revoke(original[0].lease).await.unwrap();
    assert_eq!(listed(&service, 1).await, original);
    client.kv().put(Put::new("web/h:1", "?")).await.unwrap();
    assert_eq!(listed(&service, 1).await, original);

    drop(registration);
    listed(&service, 0).await;
}

#[tokio::test]
async fn the_later_registration_of_an_address_wins_once_and_keeps_the_key() {
    let cluster = Cluster::ready("registry-twice", 1).await;
    let client = cluster.client();
    let service = client.service("web").unwrap();
    let first = register(&service, "h:1", "first").await;
    let first_lease = listed(&service, 1).await[0].lease;
    let second = register(&service, "h:1", "second").await;
    let third = register(&service, "h:1", "third").await;
    let mut watch = client.watch(Watch::new("web/h:1")).await.unwrap();
    for earlier in [&first, &second] {
        let mut changes = earlier.changes();
        let yielded = changes.wait_for(|it| matches!(it, RegistrationStatus::Superseded));
        timeout(TIMEOUT, yielded).await.unwrap().unwrap();
    }
    first.deregister().await.unwrap();
    eventually("the first lease to expire", || async {
        let info = client.leases().info(first_lease, false).await.unwrap();
        info.is_none().then_some(())
    })
    .await;
    assert_eq!(listed(&service, 1).await[0].metadata, "third");

    // This is the first change since the third registration.
    third.deregister().await.unwrap();
    assert!(watch.next().await.unwrap()[0].kv.value.is_empty());
    assert_eq!(listed(&service, 1).await[0].metadata, "second");
}

#[tokio::test]
async fn a_service_lists_neither_other_services_nor_malformed_values() {
    let cluster = Cluster::ready("registry-names", 1).await;
    let client = cluster.client();
    let mut registrations = Vec::new();
    for name in ["a", "a/b", "ab"] {
        let service = client.service(name).unwrap();
        registrations.push(register(&service, "h:1", name).await);
    }
    client
        .kv()
        .put(Put::new("a/junk", &b"\xff"[..]))
        .await
        .unwrap();
    let list = client.service("a").unwrap().instances().await.unwrap();
    assert_eq!(
        Vec::from_iter(list.instances.iter().map(|it| &it.metadata)),
        ["a"]
    );
    assert_eq!(list.malformed, ["a/junk"]);
    assert_eq!(
        listed(&client.service("a/b").unwrap(), 1).await[0].metadata,
        "a/b"
    );
}

#[tokio::test]
async fn a_registration_does_not_renew_a_lease_that_a_recreated_cluster_gave_to_another() {
    let mut cluster = Cluster::ready("registry-ids", 1).await;
    let service = cluster.client().service("web").unwrap();
    let _registration = register(&service, "h:1", "").await;
    let own = listed(&service, 1).await[0].lease;
    recreate(&mut cluster).await;
    let (other, _) = cluster.client().leases().grant(TTL, 0).await.unwrap();
    assert_ne!(own, other);
    assert_eq!(listed(&service, 1).await[0].lease, own);
}
