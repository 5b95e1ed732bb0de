//! What the holder of the relay's lock does: read rows, put their jobs, delete the rows.
//!
//! Row 8 can commit before row 7, so there is no cursor: each read begins at a queue's lowest ID.
//! Queues share a put in the order of their names. If `mail` fills it, the next one begins after
//! `mail`, so a backlog delays the other queues by one put.

use std::{convert::Infallible, time::Duration};

use conclave_client::{Client, Error as PutError, LockGuard, Queue};
use tokio::time::{Instant, sleep};

use crate::{
    error::{Error, is_forbidden},
    metrics::Metrics,
    outbox::{Outbox, Queues, ROWS_MAX},
    position,
    retries::Retries,
    row::{Row, by_queue},
};

/// While rows keep coming, the relay polls this many times as often. Without any rest, it would
/// cost the database and the cluster a commit for every few rows.
const BUSY_POLLS: u32 = 4;

pub(crate) struct Holder<'a> {
    client: &'a Client,
    outbox: Outbox,
    /// The position's queue. Puts through it are guarded by the lock.
    own: Queue,
    metrics: &'a Metrics,
    retries: Retries,
    /// The queue that filled the last shared put; empty if none did.
    previous: String,
}

impl<'a> Holder<'a> {
    /// Finishes what the previous holder has left.
    pub(crate) async fn take_over(
        client: &'a Client,
        lock: &LockGuard,
        outbox: Outbox,
        metrics: &'a Metrics,
    ) -> Result<Self, Error> {
        let own = lock.session().queue(outbox.name());
        let holder = Holder {
            client,
            // The guard also fails if the database has changed its ID while this relay waited.
            own: own.guarded(outbox.name(), lock.token()),
            outbox,
            metrics,
            retries: Retries::default(),
            previous: String::new(),
        };
        holder.delete_sent_rows().await?;
        Ok(holder)
    }

    /// After an error, a put may still be applied, so the caller must give up the lock.
    pub(crate) async fn run(mut self, poll: Duration) -> Result<Infallible, Error> {
        loop {
            let rest = self.send_shared(poll).await?;
            match self.retries.next() {
                Some((queue, rows_max)) => self.send_alone(&queue, rows_max).await?,
                None if rest.is_zero() => {}
                None => sleep(rest).await,
            }
        }
    }

    /// Returns how long to rest before the next call.
    async fn send_shared(&mut self, poll: Duration) -> Result<Duration, Error> {
        let (began, previous) = (Instant::now(), std::mem::take(&mut self.previous));
        let queues = Queues::After {
            previous: &previous,
            skipped: self.retries.queues(),
        };
        let batch = self.outbox.read(queues, ROWS_MAX).await?;
        let has_passed = self.send(&batch.rows).await?;
        Ok(match batch.rows.last() {
            Some(last) if batch.is_full => {
                self.previous.clone_from(&last.queue);
                Duration::ZERO
            }
            _ if !has_passed || !previous.is_empty() => Duration::ZERO,
            Some(_) => poll / BUSY_POLLS,
            // Dead rows can make an empty read slow.
            None => poll.max(began.elapsed()),
        })
    }

    async fn send_alone(&mut self, queue: &str, rows_max: usize) -> Result<(), Error> {
        let batch = self.outbox.read(Queues::Only(queue), rows_max).await?;
        if self.send(&batch.rows).await? {
            self.retries.passed(queue, batch.rows.len(), batch.is_full);
        }
        Ok(())
    }

    /// Returns `false` if Conclave has rejected the jobs.
    async fn send(&mut self, rows: &[Row]) -> Result<bool, Error> {
        if rows.is_empty() {
            return Ok(true);
        }
        match position::put(self.client, &self.own, rows).await {
            Ok(position) => {
                self.metrics.update(|it| it.jobs += rows.len() as u64);
                self.outbox.delete(&position).await?;
                Ok(true)
            }
            Err(error) if is_full(&error) || is_forbidden(&error) || is_invalid(&error) => {
                // What was rejected may be the client's retry of a put that had been applied.
                self.delete_sent_rows().await?;
                self.narrow_down(rows, &error).await?;
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn delete_sent_rows(&self) -> Result<(), Error> {
        let position = position::read(self.client, &self.own).await?;
        self.outbox.delete(&position).await
    }

    /// Takes one step towards the queue or the row that a rejection is about.
    async fn narrow_down(&mut self, rows: &[Row], error: &PutError) -> Result<(), Error> {
        let named = match error {
            PutError::QueueFull { queue } => by_queue(rows).find(|it| it[0].queue == *queue),
            _ => None,
        };
        match named.unwrap_or(rows) {
            [row] if is_invalid(error) => {
                let error = error.to_string();
                self.outbox.reject(row, &error).await?;
                self.retries.limit(&row.queue, 1);
                self.metrics.update(|it| it.rejected_rows += 1);
                let Row { queue, uuid, .. } = row;
                tracing::warn!(
                    queue,
                    uuid,
                    error,
                    "a row waits, with the rest of its group"
                );
            }
            [row] => self.retries.back_off(&row.queue, error),
            rows => {
                for rows in by_queue(rows) {
                    self.retries.limit(&rows[0].queue, rows.len().div_ceil(2));
                }
            }
        }
        Ok(())
    }
}

fn is_full(error: &PutError) -> bool {
    matches!(error, PutError::QueueFull { .. }) || error.is_no_space()
}

/// That includes a put above `--max-request-bytes`, which gRPC itself rejects.
fn is_invalid(error: &PutError) -> bool {
    match error {
        PutError::Server { reason, .. } => reason == "OutOfRange" || reason == "ResourceExhausted",
        error => matches!(error, PutError::InvalidArgument { .. }),
    }
}
