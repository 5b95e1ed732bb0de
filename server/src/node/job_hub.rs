//! Wakes calls that wait for a job to change. This state is not replicated.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use conclave_primitives::queue::{End, Event, JobNumber};
use tokio::sync::watch;

/// The watched jobs, each with its outcome once it is deleted.
#[derive(Debug, Default)]
pub(crate) struct JobHub(Mutex<BTreeMap<JobNumber, watch::Sender<Option<End>>>>);

/// One call's subscription to a job.
pub(crate) struct JobWatch<'a> {
    hub: &'a JobHub,
    number: JobNumber,
    changes: watch::Receiver<Option<End>>,
}

impl JobHub {
    /// Call this before reading the job, so that no change is missed in between.
    pub(crate) fn watch(&self, number: JobNumber) -> JobWatch<'_> {
        JobWatch {
            hub: self,
            number,
            changes: self.jobs().entry(number).or_default().subscribe(),
        }
    }

    pub(crate) fn publish(&self, events: impl Iterator<Item = Event>) {
        let jobs = self.jobs();
        for event in events {
            if let Event::Changed { number, end } = event
                && let Some(changes) = jobs.get(&number)
            {
                changes.send_replace(end);
            }
        }
    }

    /// Makes every call reread its job, because this member has missed events.
    pub(crate) fn missed(&self) {
        self.jobs().values().for_each(|it| it.send_modify(|_| ()));
    }

    fn jobs(&self) -> MutexGuard<'_, BTreeMap<JobNumber, watch::Sender<Option<End>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl JobWatch<'_> {
    pub(crate) async fn changed(&mut self) {
        // The sender lives as long as this receiver.
        self.changes.changed().await.ok();
    }

    /// How the job ended, if it was deleted since the watch began.
    pub(crate) fn end(&self) -> Option<End> {
        *self.changes.borrow()
    }
}

impl Drop for JobWatch<'_> {
    fn drop(&mut self) {
        let mut jobs = self.hub.jobs();
        // Drop the receiver under the lock, or the last two watches could each see the other.
        self.changes = watch::channel(None).1;
        if jobs.get(&self.number).is_some_and(watch::Sender::is_closed) {
            jobs.remove(&self.number);
        }
    }
}
