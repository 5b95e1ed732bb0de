//! A worker's claimed jobs: those that occupy a slot, and those whose acks are under way.

use std::{collections::HashMap, pin::Pin};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    task::{Id, JoinError, JoinSet, yield_now},
    time::Instant,
};

use super::ignore_panic;
use crate::error::Error;

/// An ack or release that awaits its response. Fails only if the session is lost.
pub(super) type Ack = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

/// How the task of a job has ended.
type Joined = Result<(Id, Result<Option<Ack>, Error>), JoinError>;

pub(super) struct Running {
    slots: usize,
    jobs: JoinSet<Result<Option<Ack>, Error>>,
    starts: HashMap<Id, Instant>,
    acks: FuturesUnordered<Ack>,
}

impl Running {
    pub(super) fn new(slots: usize) -> Running {
        Running {
            slots,
            jobs: JoinSet::new(),
            starts: HashMap::new(),
            acks: FuturesUnordered::new(),
        }
    }

    pub(super) fn spawn(
        &mut self,
        job: impl Future<Output = Result<Option<Ack>, Error>> + Send + 'static,
    ) -> Id {
        let task = self.jobs.spawn(job).id();
        self.starts.insert(task, Instant::now());
        task
    }

    pub(super) fn track(&mut self, ack: Ack) {
        self.acks.push(ack);
    }

    /// Whether this job still occupies its slot.
    pub(super) fn contains(&self, task: Id) -> bool {
        self.starts.contains_key(&task)
    }

    /// When the youngest job that occupies a slot started.
    pub(super) fn last_start(&self) -> Option<Instant> {
        self.starts.values().max().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.acks.is_empty()
    }

    /// How many jobs to claim. None while more acks are under way than there are slots.
    pub(super) fn free(&self) -> usize {
        match self.acks.len() > self.slots {
            true => 0,
            false => self.slots - self.jobs.len(),
        }
    }

    /// Frees the slots of all jobs that can finish without waiting, so that one take fills them.
    pub(super) async fn settle(&mut self) -> Result<(), Error> {
        let mut before = usize::MAX;
        while (1..before).contains(&self.jobs.len()) {
            before = self.jobs.len();
            yield_now().await;
            while let Some(done) = self.jobs.try_join_next_with_id() {
                self.vacate(done)?;
            }
        }
        Ok(())
    }

    /// Waits until a slot is freed or an ack is confirmed; `None` if there are no jobs. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Result<(), Error>> {
        tokio::select! {
            biased;
            Some(acked) = self.acks.next() => Some(acked),
            Some(done) = self.jobs.join_next_with_id() => Some(self.vacate(done)),
            else => None,
        }
    }

    /// Waits until no ack is under way. Cancel safe.
    pub(super) async fn reported(&mut self) -> Result<(), Error> {
        while let Some(acked) = self.acks.next().await {
            acked?;
        }
        Ok(())
    }

    fn vacate(&mut self, done: Joined) -> Result<(), Error> {
        let task = done.as_ref().map_or_else(JoinError::id, |(task, _)| *task);
        self.starts.remove(&task);
        self.acks.extend(ignore_panic(done.map(|(_, ack)| ack))?);
        Ok(())
    }
}
