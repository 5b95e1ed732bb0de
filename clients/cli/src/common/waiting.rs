//! Tells the user what a wait is for, once it has lasted.

use std::{future, time::Duration};

use tokio::time::sleep;

use crate::common::output;

const EXPLAIN_AFTER: Duration = Duration::from_secs(5);

/// Awaits `wait`. If that lasts, prints the first explanation that `explain` returns.
pub(crate) async fn explained<T>(
    wait: impl Future<Output = T>,
    explain: impl AsyncFn() -> Option<String>,
) -> T {
    let explained = async {
        loop {
            sleep(EXPLAIN_AFTER).await;
            if let Some(explanation) = explain().await {
                output::report_line(&explanation);
                return future::pending().await;
            }
        }
    };
    tokio::select! {
        biased;
        done = wait => done,
        never = explained => never,
    }
}
