//! Tests that a cluster recovers from reaching its quota.

use conclave_harness::Cluster;
use conclave_proto::v1::{CloseSessionRequest, OpenSessionRequest, session_client::SessionClient};
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

/// Opens sessions until the cluster reaches its quota.
async fn fill(channel: &Channel) -> Vec<i64> {
    let mut opened = Vec::new();
    for _ in 0..1_000 {
        let request = OpenSessionRequest {
            ttl_ms: 600_000,
            metadata: [("m".to_owned(), "m".repeat(4_000))].into(),
            ..OpenSessionRequest::default()
        };
        match SessionClient::new(channel.clone()).open(request).await {
            Ok(session) => opened.push(session.into_inner().session_id),
            Err(status) => {
                assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
                return opened;
            }
        }
    }
    panic!("there is no quota");
}

#[tokio::test]
async fn a_cluster_at_its_quota_works_again_after_freeing_space_and_disarming() {
    let flags = &["--quota-backend-bytes", "200000"];
    let cluster = Cluster::start_with("quota", 1, flags);
    cluster.leader().await;
    let endpoint = format!("http://{}", cluster.endpoints()[0]);
    let channel = Endpoint::from_shared(endpoint).unwrap();
    let channel = channel.connect().await.unwrap();
    let sessions = fill(&channel).await;
    assert!(sessions.len() > 10, "{}", sessions.len());
    let status =
        || async { cluster.run(["status", "-o", "json"]).await.json()["servers"][0].clone() };
    assert_eq!(status().await["alarms"][0], "NOSPACE");
    let rejected = cluster.run(["lock", "x", "--", "true"]).await;
    assert_ne!(rejected.code, 0, "{rejected:?}");

    for session_id in sessions {
        let request = CloseSessionRequest {
            session_id,
            attachment: 0,
        };
        SessionClient::new(channel.clone())
            .close(request)
            .await
            .unwrap();
    }
    let newest = status().await["revision"].clone();
    let compacted = cluster.run(["compact", "-o", "json"]).await.json();
    assert_eq!(compacted["compacted_revision"], newest);
    assert_eq!(status().await["compacted_revision"], newest);
    // Compaction is idempotent, and rejects future revisions.
    let again = cluster.run(["compact", &newest.to_string()]).await;
    assert_eq!(again.code, 0, "{again:?}");
    let future = cluster.run(["compact", "1000000"]).await;
    assert_eq!(future.code, 1, "{future:?}");
    assert!(
        future.error_message().contains("REVISION_FUTURE"),
        "{future:?}"
    );

    let disarmed = cluster.run(["disarm"]).await;
    assert_eq!(disarmed.code, 0, "{disarmed:?}");
    assert!(status().await["alarms"].as_array().unwrap().is_empty());
    let served = cluster.run(["lock", "x", "--", "true"]).await;
    assert_eq!(served.code, 0, "{served:?}");
}
