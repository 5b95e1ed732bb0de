//! The queues whose jobs get puts of their own, because a put was rejected.
//!
//! One rejected job fails a whole put. If `mail` has room for 300 jobs, a put of 900 for `mail` and
//! 5 for `bills` would fail forever.
//!
//! So such a queue leaves the shared puts. Its batch is halved after each rejection, and doubled
//! after each success, which also narrows down an invalid row. If even one job is too many, the
//! queue backs off. It returns once it has caught up and has no invalid row.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use tokio::time::Instant;

use crate::{
    outbox::{Batch, ROWS_MAX},
    row::Row,
};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// An invalid row is rejected every minute, so after this long it is gone.
const INVALID_FOR: Duration = Duration::from_secs(90);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Retries(BTreeMap<String, Retry>);

struct Retry {
    rows_max: usize,
    due: Instant,
    backoff: Duration,
    logged: Option<Instant>,
    found_invalid: Option<Instant>,
}

impl Retries {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn queues(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// The queue that has been due for longest, and the size of its batch.
    pub(crate) fn next(&self) -> Option<(String, usize)> {
        let (queue, retry) = self.0.iter().min_by_key(|(_, it)| it.due)?;
        (retry.due <= Instant::now()).then(|| (queue.clone(), retry.rows_max))
    }

    /// Notes that these rows of one queue were in a rejected put.
    pub(crate) fn halve(&mut self, rows: &[Row]) {
        self.schedule(&rows[0].queue, rows.len().div_ceil(2));
    }

    pub(crate) fn found_invalid(&mut self, queue: &str) {
        self.schedule(queue, 1).found_invalid = Some(Instant::now());
    }

    /// Notes that a queue takes no job at all, or that its rows cannot be read.
    pub(crate) fn back_off(&mut self, queue: &str, error: &impl Display) {
        let retry = self.schedule(queue, 1);
        retry.due += retry.backoff;
        retry.backoff = BACKOFF_MAX.min(2 * retry.backoff);
        if retry.logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            retry.logged = Some(Instant::now());
            tracing::warn!(queue, error = error.to_string(), "the rows of a queue wait");
        }
    }

    /// Notes that a queue has taken its batch. If it has caught up but stays here, it rests.
    pub(crate) fn passed(&mut self, queue: &str, batch: &Batch, rest: Duration) {
        let retry = self.schedule(queue, ROWS_MAX);
        retry.backoff = BACKOFF_MIN;
        if batch.is_full {
            retry.rows_max = ROWS_MAX.min(2 * batch.rows.len());
            return;
        }
        retry.due += rest;
        if retry.logged.take().is_some() {
            tracing::info!(queue, "the rows of a queue no longer wait");
        }
        if retry
            .found_invalid
            .is_none_or(|at| at.elapsed() > INVALID_FOR)
        {
            self.0.remove(queue);
        }
    }

    fn schedule(&mut self, queue: &str, rows_max: usize) -> &mut Retry {
        let due = Instant::now();
        let new = Retry {
            rows_max,
            due,
            backoff: BACKOFF_MIN,
            logged: None,
            found_invalid: None,
        };
        let retry = self.0.entry(queue.to_owned()).or_insert(new);
        (retry.rows_max, retry.due) = (rows_max, due);
        retry
    }
}
