//! Tests a warning that the Rust client logs from a thread of its own. Only a global subscriber sees
//! that, so no other test shares this binary.

use std::{fs, sync::Arc, thread, time::Duration};

use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, becomes_true};

#[tokio::test]
async fn a_blocked_runtime_is_reported_once_while_it_is_still_blocked() {
    let cluster = Cluster::ready("blocked-warning", 1).await;
    let path = cluster.directory().join("client.log");
    let log = Arc::new(fs::File::create(&path).unwrap());
    tracing_subscriber::fmt().with_writer(log).init();
    let warnings = || {
        let log = fs::read_to_string(&path).unwrap();
        log.matches("runtime seems to be blocked").count()
    };
    let ttl = Duration::from_secs(3);
    let session = cluster.session(&cluster.client(), ttl).await;

    assert!(becomes_true(TIMEOUT, || warnings() > 0));
    thread::sleep(ttl / 3 * 2);
    assert_eq!(warnings(), 1);
    assert!(!session.remaining().is_zero());
}
