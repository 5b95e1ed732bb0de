//! Options for the Rust client, and what tests ask it.

use std::time::Duration;

use conclave_client::{Error, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::TIMEOUT;

/// A TTL for sessions that are meant to expire.
pub const SHORT: Duration = Duration::from_secs(4);

/// A TTL that outlasts a failover, and that a scenario can wait for.
pub const MEDIUM: Duration = Duration::from_secs(12);

/// A TTL that outlasts the scenario, so that no expiry can hide a leaked lock or job.
pub const LONG: Duration = Duration::from_secs(600);

pub fn options() -> SessionOptions {
    SessionOptions {
        ttl: TIMEOUT * 4,
        ..SessionOptions::default()
    }
}

pub fn named(name: &str) -> SessionOptions {
    SessionOptions {
        name: name.to_owned(),
        ttl: Duration::from_secs(120),
        ..SessionOptions::default()
    }
}

/// The reason of the error with which a call must fail.
pub fn reason<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result.unwrap_err() {
        Error::InvalidArgument { reason, .. } | Error::Server { reason, .. } => reason,
        Error::LockHeld => "LOCK_HELD".to_owned(),
        Error::NotHolder { .. } => "NOT_HOLDER".to_owned(),
        error => panic!("{error:?}"),
    }
}

pub async fn revision(cluster: &Cluster) -> i64 {
    cluster.client().kv().get("any").await.unwrap().revision
}
