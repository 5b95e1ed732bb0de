//! The queues whose jobs get puts of their own, because a put was rejected.
//!
//! One rejected job fails a whole put. If `mail` has room for 300 jobs, a put of 900 for `mail` and
//! 5 for `bills` would fail forever.
//!
//! So such a queue leaves the shared puts. Its batch is halved after each rejection, and doubled
//! after each success, which also narrows down an invalid row. If even one job is too many, the
//! queue backs off. It returns once it has caught up, or its batch has the full size again.

use std::{collections::BTreeMap, time::Duration};

use conclave_client::Error;
use tokio::time::Instant;

use crate::outbox::ROWS_MAX;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Retries(BTreeMap<String, Retry>);

struct Retry {
    rows_max: usize,
    due: Instant,
    backoff: Duration,
    logged: Option<Instant>,
}

impl Retries {
    pub(crate) fn queues(&self) -> Vec<&str> {
        self.0.keys().map(String::as_str).collect()
    }

    /// The queue that has been due for longest, and the size of its batch.
    pub(crate) fn next(&self) -> Option<(String, usize)> {
        let (queue, retry) = self.0.iter().min_by_key(|(_, it)| it.due)?;
        (retry.due <= Instant::now()).then(|| (queue.clone(), retry.rows_max))
    }

    /// Makes a queue due now, for a batch of at most this size.
    pub(crate) fn limit(&mut self, queue: &str, rows_max: usize) {
        self.schedule(queue, rows_max);
    }

    /// Notes that a queue takes no job at all.
    pub(crate) fn back_off(&mut self, queue: &str, error: &Error) {
        let retry = self.schedule(queue, 1);
        retry.due += retry.backoff;
        retry.backoff = BACKOFF_MAX.min(2 * retry.backoff);
        if retry.logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            retry.logged = Some(Instant::now());
            tracing::warn!(queue, error = error.to_string(), "the rows of a queue wait");
        }
    }

    /// Notes that a queue has taken its batch.
    pub(crate) fn passed(&mut self, queue: &str, rows: usize, has_more: bool) {
        if has_more && 2 * rows < ROWS_MAX {
            self.schedule(queue, 2 * rows).backoff = BACKOFF_MIN;
        } else if self.0.remove(queue).is_some_and(|it| it.logged.is_some()) {
            tracing::info!(queue, "the rows of a queue no longer wait");
        }
    }

    fn schedule(&mut self, queue: &str, rows_max: usize) -> &mut Retry {
        let due = Instant::now();
        let new = Retry {
            rows_max,
            due,
            backoff: BACKOFF_MIN,
            logged: None,
        };
        let retry = self.0.entry(queue.to_owned()).or_insert(new);
        (retry.rows_max, retry.due) = (rows_max, due);
        retry
    }
}
