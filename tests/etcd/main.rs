//! Tests the binary's etcd v3 API, by comparing it with etcd and by running etcd's tools on it.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![expect(unreachable_pub, reason = "shared between tests, not an interface")]

mod certificate_shapes;
mod contend;
mod contending;
mod differences;
mod differential;
mod discovery;
mod etcdctl;
mod fuzz;
mod generate;
mod go_client;
mod names;
mod namespace;
mod naming;
mod packages;
mod reference;
mod rights;
mod runbooks;
mod secured;
mod shared_locks;
mod side;
mod step;
mod tls;
mod watching;

use std::time::{Duration, Instant};

/// Polls `attempt` every millisecond until it returns a value. Returns `None` on timeout.
async fn poll_briefly<T, F: Future<Output = Option<T>>>(
    mut attempt: impl FnMut() -> F,
) -> Option<T> {
    let until = Instant::now() + conclave_testkit::TIMEOUT / 10;
    loop {
        let found = attempt().await;
        if found.is_some() || Instant::now() > until {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
