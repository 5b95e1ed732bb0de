//! Several queues that one worker serves.
//!
//! A worker for each of 30 queues would have 30 concurrencies, and asking the queues in turn would
//! cost a log entry for each empty one. So one take names them all. The cluster claims from the first
//! queue, then from the next, and if all are empty, it waits in all of them.
//!
//! With `mail`, `reports` and `exports`, a take that ends with a job of `reports` is followed by one
//! for `exports`, `mail` and `reports`.
//!
//! **The next take begins after the queue of the last job.** Moving on by one place would favour a
//! busy queue that follows many empty ones.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use conclave_proto::v1::{Guard, TakeJobsRequest};

use super::{Take, work::Worker};
use crate::{
    error::{Error, invalid},
    session::{Session, shared::SessionSource},
};

/// The maximum number of queues in one take.
const QUEUES_MAX: usize = 100;

/// A handle that claims jobs from 1 to 100 queues at once. Created by
/// [`Client::queue_set`](crate::Client::queue_set) or [`Session::queue_set`], and it lasts as long as
/// a [`Queue`](crate::Queue) from the same place.
///
/// The queues that have ready jobs take turns, and clones share the turn. Priorities count only within
/// a queue. Each queue applies its own limits, and one that is paused holds up no other.
///
/// A take needs write permission for every queue.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// let queues = client.queue_set(["mail", "reports", "exports"]);
/// queues.worker().concurrency(8).run(async |job| {
///     println!("job {} of {}", job.number(), job.queue());
///     std::io::Result::Ok(())
/// }).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct QueueSet {
    pub(super) source: SessionSource,
    names: Arc<[String]>,
    /// The index of the name with which the next take begins; `None` if that is always the first.
    turn: Option<Arc<AtomicUsize>>,
    /// For follow-up jobs.
    pub(super) guard: Option<Guard>,
}

impl QueueSet {
    pub(crate) fn new<N: Into<String>>(
        source: SessionSource,
        names: impl IntoIterator<Item = N>,
    ) -> QueueSet {
        let mut seen = HashSet::new();
        let names = names.into_iter().map(Into::<String>::into);
        QueueSet {
            source,
            names: names.filter(|name| seen.insert(name.clone())).collect(),
            turn: Some(Arc::default()),
            guard: None,
        }
    }

    pub(super) fn of_one(source: SessionSource, name: String, guard: Option<Guard>) -> QueueSet {
        QueueSet {
            source,
            names: Arc::new([name]),
            turn: None,
            guard,
        }
    }

    /// Takes from a later queue only what the earlier ones cannot supply, so the later ones can
    /// starve. If jobs reach two empty queues at once, the later one's may still come first.
    #[must_use]
    pub fn in_order(mut self) -> QueueSet {
        self.turn = None;
        self
    }

    /// The names in the order in which they were given, without repeated ones.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Once awaited, claims a job from any of the queues, waiting for one as long as the session
    /// lives. It fails with [`Error::InvalidArgument`] unless there are 1 to 100 queues.
    pub fn take(&self) -> Take {
        Take::new(self.clone())
    }

    /// Like [`Queue::worker`](crate::Queue::worker), with one concurrency for all the queues. A
    /// follow-up job that names no queue goes to that of the job that it follows.
    pub fn worker(&self) -> Worker {
        match &self.source {
            SessionSource::Fixed(session) => Worker::in_session(session.clone(), self.clone()),
            SessionSource::Shared(client) => {
                let options = client.shared.options.clone();
                Worker::with_own_sessions(client.clone(), self.clone(), options)
            }
        }
    }

    /// As [`Queue::withdrawn`](crate::Queue::withdrawn).
    pub async fn withdrawn(&self) {
        self.source.takes_withdrawn().await;
    }

    /// The same queues and turn, in this session.
    pub(super) fn in_session(&self, session: Session) -> QueueSet {
        QueueSet {
            source: SessionSource::Fixed(session),
            ..self.clone()
        }
    }

    /// Rejects a set that no take can name.
    pub(super) fn check(&self) -> Result<(), Error> {
        match self.names.len() {
            1..=QUEUES_MAX => Ok(()),
            count => Err(invalid(format!(
                "jobs can be taken from 1 to {QUEUES_MAX} queues at once, not from {count}"
            ))),
        }
    }

    /// The part of the next take that names the queues. Servers of all releases know it for one queue.
    pub(super) fn request(&self) -> TakeJobsRequest {
        if let [name] = &self.names[..] {
            return TakeJobsRequest {
                queue: name.clone(),
                ..TakeJobsRequest::default()
            };
        }
        let first = self.turn.as_ref().map(|turn| turn.load(Ordering::Relaxed));
        let mut queues = self.names.to_vec();
        queues.rotate_left(first.unwrap_or(0));
        TakeJobsRequest {
            queues,
            ..TakeJobsRequest::default()
        }
    }

    /// Gives the turn to the queue after this one.
    pub(super) fn pass_turn(&self, served: &str) {
        if let Some(turn) = &self.turn
            && let Some(at) = self.names.iter().position(|name| name == served)
        {
            turn.store((at + 1) % self.names.len(), Ordering::Relaxed);
        }
    }
}
