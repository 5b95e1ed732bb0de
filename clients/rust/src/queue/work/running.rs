//! A worker's claimed jobs: those that occupy a slot, and those whose acks are under way.

use std::pin::Pin;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::task::{JoinSet, yield_now};
use tracing::Instrument as _;

use super::ignore_panic;
use crate::error::Error;

/// An ack that awaits its response. Fails only if the session is lost.
pub(super) type Ack = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

pub(super) struct Running {
    slots: usize,
    jobs: JoinSet<Result<Option<Ack>, Error>>,
    acks: FuturesUnordered<Ack>,
}

impl Running {
    pub(super) fn new(slots: usize) -> Running {
        Running {
            slots,
            jobs: JoinSet::new(),
            acks: FuturesUnordered::new(),
        }
    }

    pub(super) fn spawn(
        &mut self,
        job: impl Future<Output = Result<Option<Ack>, Error>> + Send + 'static,
    ) {
        self.jobs.spawn(job.in_current_span());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.acks.is_empty()
    }

    /// How many jobs to claim. None while more acks are under way than there are slots.
    pub(super) fn free(&self) -> usize {
        if self.acks.len() > self.slots {
            0
        } else {
            self.slots - self.jobs.len()
        }
    }

    /// Frees the slots of all jobs that can finish without waiting, so that one take fills them.
    pub(super) async fn settle(&mut self) -> Result<(), Error> {
        let mut before = usize::MAX;
        while (1..before).contains(&self.jobs.len()) {
            before = self.jobs.len();
            yield_now().await;
            while let Some(done) = self.jobs.try_join_next() {
                self.acks.extend(ignore_panic(done)?);
            }
        }
        Ok(())
    }

    /// Waits until a slot is freed or an ack is confirmed; `None` if there are no jobs. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Result<(), Error>> {
        tokio::select! {
            biased;
            Some(acked) = self.acks.next() => Some(acked),
            Some(done) = self.jobs.join_next() => {
                Some(ignore_panic(done).map(|ack| self.acks.extend(ack)))
            }
            else => None,
        }
    }
}
