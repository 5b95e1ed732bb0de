//! What the holder of the relay's lock does: read rows, put their jobs, delete the rows.
//!
//! Row 8 can commit before row 7, so there is no cursor: each read begins at a queue's lowest ID.
//! Queues share a put in the order of their names. If `mail` fills it, the next one begins after
//! `mail`, so a backlog delays the other queues by one put.
//!
//! Queues with rejected jobs are read over a second connection, since such a read may have to step
//! over a million rows that wait behind an invalid one. No queue is read over both at once.
//!
//! A connection outlasts a change of the URL or of a host's address, and the former database then
//! merely looks idle. So both connections are replaced regularly, between two puts. The new one may
//! lead to a copy that still has the rows of the last put, so it begins by deleting those.

use std::{cell::RefCell, convert::Infallible, slice, time::Duration};

use conclave_client::{Client, Error as PutError, LockGuard, Queue};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use crate::{
    connection::UrlSource,
    error::{Error, is_forbidden},
    metrics::Metrics,
    outbox::{Outbox, Queues, ROWS_MAX, Rejection},
    position,
    retries::Retries,
    row::{Row, by_queue},
};

/// While rows keep coming, the relay polls this many times as often. Without any rest, it would
/// cost the database and the cluster a commit for every few rows.
const BUSY_POLLS: u32 = 4;
/// A long transaction keeps deleted rows, and each read then steps over them. Resting this many
/// times as long as a read took limits such reads to a fifth of one of the database's cores.
const REST_FACTOR: u32 = 4;
/// A rest delays every job.
const REST_MAX: Duration = Duration::from_secs(2);
/// How long to do without a second connection that was refused.
const CONNECT_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Holder<'a> {
    client: &'a Client,
    outbox: Outbox,
    /// The position's queue, guarded by the lock. It stays locked from a put to its delete.
    own: Mutex<Queue>,
    metrics: &'a Metrics,
    retries: RefCell<Retries>,
}

impl<'a> Holder<'a> {
    /// Finishes what the previous holder has left.
    pub(crate) async fn take_over(
        client: &'a Client,
        lock: &LockGuard,
        outbox: Outbox,
        metrics: &'a Metrics,
    ) -> Result<Self, Error> {
        // The guard also fails if the database has changed its ID while this relay waited.
        let name = outbox.name();
        let own = lock.session().queue(&name).guarded(name, lock.token());
        let mut retries = Retries::default();
        for queue in &outbox.with_invalid_rows {
            retries.found_invalid(queue);
        }
        let holder = Holder {
            client,
            outbox,
            own: Mutex::new(own),
            metrics,
            retries: RefCell::new(retries),
        };
        holder.delete_last_put(&holder.outbox).await?;
        Ok(holder)
    }

    /// After an error, a put may still be applied, so the caller must give up the lock.
    pub(crate) async fn run(
        mut self,
        url: &UrlSource,
        poll: Duration,
        lifetime: Duration,
    ) -> Result<Infallible, Error> {
        loop {
            self.outbox = tokio::select! {
                failed = self.send_shared(poll) => return failed,
                failed = self.send_retries(url, poll) => return failed,
                next = self.next_connection(url, lifetime) => next,
            };
            self.delete_last_put(&self.outbox).await?;
        }
    }

    /// Connects after `lifetime`, and resolves at a moment when no put is under way.
    async fn next_connection(&self, url: &UrlSource, lifetime: Duration) -> Outbox {
        loop {
            sleep(lifetime).await;
            match self.outbox.open_again(url).await {
                Ok(next) => {
                    drop(self.own.lock().await);
                    return next;
                }
                Err(error) => tracing::warn!(%error, "no new connection; keeping the old one"),
            }
        }
    }

    /// A new connection must do this before it reads.
    async fn delete_last_put(&self, outbox: &Outbox) -> Result<(), Error> {
        let own = self.own.lock().await;
        let position = position::read(self.client, &own).await?;
        outbox.delete(&position).await
    }

    async fn send_shared(&self, poll: Duration) -> Result<Infallible, Error> {
        // The queue that filled the last put; empty if none did.
        let mut previous = String::new();
        let mut took_before = Duration::ZERO;
        loop {
            let skipped = self.retries.borrow().queues();
            let queues = Queues::After {
                previous: &previous,
                skipped,
            };
            let batch = self.outbox.read(queues, ROWS_MAX).await?;
            self.send(&self.outbox, &batch.rows).await?;
            // A single slow read only shows that a machine was busy for a moment.
            let rest = rest_after(batch.took.min(took_before));
            took_before = batch.took;
            match batch.rows.last() {
                Some(last) if batch.is_full => previous.clone_from(&last.queue),
                _ if !previous.is_empty() => previous.clear(),
                Some(_) => sleep(rest.max(poll / BUSY_POLLS)).await,
                None => sleep(rest.max(poll)).await,
            }
        }
    }

    async fn send_retries(&self, url: &UrlSource, poll: Duration) -> Result<Infallible, Error> {
        let mut second = None;
        let mut connect_at = Instant::now();
        loop {
            let Some((queues, rows_max)) = self.retries.borrow().next() else {
                second.take_if(|_| self.retries.borrow().is_empty());
                sleep(poll).await;
                continue;
            };
            if second.is_none() && connect_at <= Instant::now() {
                match self.outbox.open_again(url).await {
                    Ok(outbox) => self.delete_last_put(second.insert(outbox)).await?,
                    Err(error) => {
                        tracing::warn!(%error, "no second connection; retries share the first");
                        connect_at = Instant::now() + CONNECT_INTERVAL;
                    }
                }
            }
            let outbox = second.as_ref().unwrap_or(&self.outbox);
            let batch = match outbox.read(Queues::Only(&queues), rows_max).await {
                Ok(batch) => batch,
                // If the cause concerns all queues, the shared reads fail too.
                Err(error) => {
                    for queue in &queues {
                        self.retries.borrow_mut().back_off(queue, &error);
                    }
                    second = None;
                    continue;
                }
            };
            let postponed = self.retries.borrow_mut().postponed(&queues[0], &batch.rows);
            if let Some(postponed) = postponed {
                outbox.reject(&queues[0], &postponed).await?;
            } else if self.send(outbox, &batch.rows).await? {
                // This rest delays no other queue, so it may exceed the limit.
                let rest = rest_after(batch.took).max(batch.took).max(poll);
                self.retries.borrow_mut().passed(&queues, &batch, rest);
            }
        }
    }

    /// Returns `false` if Conclave has rejected the jobs.
    async fn send(&self, outbox: &Outbox, rows: &[Row]) -> Result<bool, Error> {
        if rows.is_empty() {
            return Ok(true);
        }
        let own = self.own.lock().await;
        match position::put(self.client, &own, rows).await {
            Ok(position) => {
                self.metrics.update(|it| it.jobs += rows.len() as u64);
                outbox.delete(&position).await?;
                Ok(true)
            }
            Err(error) if is_full(&error) || is_forbidden(&error) || is_invalid(&error) => {
                // What was rejected may be the client's retry of a put that had been applied.
                let position = position::read(self.client, &own).await?;
                outbox.delete(&position).await?;
                self.narrow_down(outbox, rows, &error).await?;
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Takes one step towards the queue or the row that a rejection is about.
    async fn narrow_down(
        &self,
        outbox: &Outbox,
        rows: &[Row],
        error: &PutError,
    ) -> Result<(), Error> {
        let named = match error {
            PutError::QueueFull { queue } => by_queue(rows).find(|it| it[0].queue == *queue),
            _ => None,
        };
        match named.unwrap_or(rows) {
            [row] if is_invalid(error) => self.reject(outbox, row, error.to_string()).await?,
            [row] => self.retries.borrow_mut().back_off(&row.queue, error),
            rows => self.retries.borrow_mut().halve(rows),
        }
        Ok(())
    }

    async fn reject(&self, outbox: &Outbox, row: &Row, error: String) -> Result<(), Error> {
        let Row { queue, uuid, .. } = row;
        let rejection = Rejection { id: row.id, error };
        outbox.reject(queue, slice::from_ref(&rejection)).await?;
        self.metrics.update(|it| it.rejected_rows += 1);
        tracing::warn!(
            queue,
            uuid,
            error = rejection.error,
            "a row waits, with the rest of its group"
        );
        let mut retries = self.retries.borrow_mut();
        retries.found_invalid(queue).rejected(row, rejection.error);
        Ok(())
    }
}

/// The least rest after a read that was not full.
fn rest_after(took: Duration) -> Duration {
    REST_MAX.min(REST_FACTOR * took)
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
