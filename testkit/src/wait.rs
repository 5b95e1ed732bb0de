//! Waits for conditions, so that no test has to guess how long something takes.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

/// The timeout of all waits. No successful operation takes this long.
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer, since such conditions often run a program.
const BLOCKING_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls `attempt` until it returns a value. Panics on timeout.
pub async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    attempt: impl FnMut() -> F,
) -> T {
    within(TIMEOUT, what, attempt).await
}

/// Like [`eventually`], with another timeout.
pub async fn within<T, F: Future<Output = Option<T>>>(
    timeout: Duration,
    what: &str,
    mut attempt: impl FnMut() -> F,
) -> T {
    let until = Instant::now() + timeout;
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(Instant::now() < until, "gave up waiting for {what}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Awaits a future. Panics on timeout.
pub async fn soon<T>(future: impl IntoFuture<Output = T>) -> T {
    timeout(TIMEOUT, future).await.expect("it ends in time")
}

/// Blocks the thread to poll a condition, and returns whether it became true before the timeout.
pub fn becomes_true(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let until = Instant::now() + timeout;
    while !condition() {
        if Instant::now() > until {
            return false;
        }
        thread::sleep(BLOCKING_POLL_INTERVAL);
    }
    true
}
