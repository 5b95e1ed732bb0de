//! Saves the progress of a session's jobs.
//!
//! A handler that exports 50,000 rows sets its progress after each of them. A call for each would
//! slow it down, and fill the cluster's log with values that nobody reads.
//!
//! **Setting a value only stores it. A second later, the changed values of all the session's jobs
//! are sent together, one request at a time.** A report that gives a job back carries the latest
//! value itself, so it does not matter which of the two arrives first.

mod json;

use std::{
    mem,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use conclave_proto::v1::{JobClaim, JobProgress};
use tokio::time::sleep;

use super::{JOBS_MAX, job::Finish};
use crate::{
    error::{Error, invalid},
    session::{Core, renewals::Renewable as _},
};

/// The maximum size of a value, which the cluster enforces too.
const BYTES_MAX: usize = 1_024;
/// How long changes are collected. That is often enough for a progress bar, and most short jobs
/// are done before it has passed.
const INTERVAL: Duration = Duration::from_secs(1);

/// The progress of one claim.
#[derive(Debug)]
pub(super) struct Progress {
    claim: JobClaim,
    latest: Mutex<Latest>,
}

#[derive(Debug, Default)]
struct Latest {
    /// JSON text; empty: none.
    value: String,
    /// This attempt has changed the value.
    is_changed: bool,
    /// The [`Saver`] has yet to read the value.
    is_queued: bool,
}

/// The progress that one session has yet to send.
#[derive(Debug, Default)]
pub(crate) struct Saver {
    /// `None` while no task sends. The entry of a job that is done keeps nothing alive.
    queued: Mutex<Option<Vec<Weak<Progress>>>>,
    has_warned_of_space: AtomicBool,
}

impl Progress {
    /// `saved` is the field of the taken job.
    pub(super) fn new(claim: JobClaim, saved: Option<String>) -> Progress {
        Progress {
            claim,
            latest: Mutex::new(Latest {
                value: saved.unwrap_or_default(),
                ..Latest::default()
            }),
        }
    }

    pub(super) fn get(&self) -> Option<String> {
        Some(self.latest().value.clone()).filter(|value| !value.is_empty())
    }

    pub(super) fn set(self: &Arc<Self>, core: &Arc<Core>, value: String) -> Result<(), Error> {
        check(&value)?;
        let mut latest = self.latest();
        if latest.value == value {
            return Ok(());
        }
        latest.value = value;
        latest.is_changed = true;
        let was_queued = mem::replace(&mut latest.is_queued, true);
        drop(latest);
        if !was_queued {
            enqueue(core, Arc::downgrade(self));
        }
        Ok(())
    }

    /// What a failure, a snooze or a release must carry. That includes a value that was sent
    /// already, since it may still be under way, or have been dropped.
    pub(super) fn for_report(&self) -> Option<JobProgress> {
        let latest = self.latest();
        latest.is_changed.then(|| self.message(&latest))
    }

    /// Reads the value for the saver. The next change queues it again.
    fn dequeue(&self) -> JobProgress {
        let mut latest = self.latest();
        latest.is_queued = false;
        self.message(&latest)
    }

    fn message(&self, latest: &Latest) -> JobProgress {
        JobProgress {
            claim: Some(self.claim),
            value: latest.value.clone(),
        }
    }

    fn latest(&self) -> MutexGuard<'_, Latest> {
        self.latest.lock().expect("the mutex is not poisoned")
    }
}

impl Saver {
    /// Logs that the cluster had no space for a value, once in a session.
    pub(super) fn note_dropped(&self) {
        if !self.has_warned_of_space.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "the cluster has no space for the progress of a job, which keeps its previous value"
            );
        }
    }

    fn take_round(&self) -> Vec<Weak<Progress>> {
        self.queued().as_mut().map(mem::take).unwrap_or_default()
    }

    /// Returns whether nothing is queued. The next change then starts a new task.
    fn end_if_idle(&self) -> bool {
        self.queued().take_if(|queued| queued.is_empty()).is_some()
    }

    fn queued(&self) -> MutexGuard<'_, Option<Vec<Weak<Progress>>>> {
        self.queued.lock().expect("the mutex is not poisoned")
    }
}

fn enqueue(core: &Arc<Core>, progress: Weak<Progress>) {
    let mut queued = core.progress.queued();
    let is_idle = queued.is_none();
    queued.get_or_insert_default().push(progress);
    drop(queued);
    if is_idle {
        core.transport().runtime().spawn(save(Arc::clone(core)));
    }
}

/// Sends rounds until no value has changed.
async fn save(core: Arc<Core>) {
    loop {
        sleep(INTERVAL).await;
        let mut round = core.progress.take_round().into_iter();
        loop {
            let running = round.by_ref().filter_map(|progress| progress.upgrade());
            let running = running.filter(|progress| core.claims.is_live(progress.claim));
            let values = Vec::from_iter(running.take(JOBS_MAX).map(|it| it.dequeue()));
            if values.is_empty() {
                break;
            }
            send(&core, values).await;
        }
        if core.progress.end_if_idle() {
            return;
        }
    }
}

/// The request has an ID, so that a late copy of it cannot overwrite a newer value. Its stale claims
/// mean nothing, since their own reports may have overtaken it.
async fn send(core: &Core, progress: Vec<JobProgress>) {
    let finish = Finish {
        progress,
        ..Finish::default()
    };
    match finish.send_once(core).await {
        Ok(_) | Err(Error::SessionLost(_)) => {}
        Err(error) => crate::throttle::warn(&format!("failed to save progress: {error}")),
    }
}

/// Rejects what the cluster would reject, along with the values of all other jobs in the request.
pub(super) fn check(value: &str) -> Result<(), Error> {
    if value.len() > BYTES_MAX {
        let bytes = value.len();
        let message = format!("the progress has {bytes} bytes; the limit is {BYTES_MAX}");
        return Err(invalid(message));
    }
    if !json::is_valid(value) {
        return Err(invalid("the progress is not valid JSON".to_owned()));
    }
    Ok(())
}
