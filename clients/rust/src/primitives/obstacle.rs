//! Logs the ordinary key that blocks a lock or an election.
//!
//! The key `settings/color` blocks the lock `settings` for as long as it exists. The server says so
//! when it rejects an acquire, but [`Error::LockHeld`](crate::Error::LockHeld) has no room for a
//! message, and a wait without a timeout gets no error at all. So the client logs the server's
//! sentence as a warning, and a long wait asks for it. Each happens once a minute at most.

use conclave_proto::v1::{CheckRequest, lock_client::LockClient};
use tokio::time::{sleep, timeout};

use crate::{
    primitives::contention::Contended,
    session::window::LOG_AFTER,
    throttle::{self, INTERVAL, Recent},
    transport::{CALL_TIMEOUT, Transport, connections::Api},
};

static ASKED: Recent = Recent::new();

/// Looks for an obstacle to a wait for these locks, for as long as it lasts. Never resolves.
pub(crate) async fn keep_asking<T>(transport: &Transport, wanted: &Contended) -> T {
    if !tracing::enabled!(tracing::Level::WARN) {
        return std::future::pending().await;
    }
    sleep(LOG_AFTER).await;
    loop {
        for name in Vec::from_iter(wanted.names()) {
            if ASKED.insert(name) {
                // Boxed, since every waiting call would otherwise have room for it.
                Box::pin(ask(transport, name.to_owned())).await;
            }
        }
        sleep(INTERVAL).await;
    }
}

/// A failure is ignored, and does not count against the server.
async fn ask(transport: &Transport, name: String) {
    let mut locks = LockClient::new(transport.server(Api::Native).1);
    let checked = timeout(CALL_TIMEOUT, locks.check(CheckRequest { name, token: 0 })).await;
    if let Ok(Ok(response)) = checked {
        throttle::warn(&response.get_ref().obstacle);
    }
}
