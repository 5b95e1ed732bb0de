//! Merges a session's concurrent puts, and its acks, since a call costs far more than a job in it.
//!
//! Each queue has a lane for puts and one for acks. A call on an idle lane is sent at once. Those
//! that arrive meanwhile form the next round, which is sent when the previous one has finished.

mod acks;
mod puts;

use std::{
    collections::HashMap,
    mem,
    sync::{Mutex, MutexGuard},
};

use conclave_proto::v1::{JobClaim, NewJob};
use tokio::sync::oneshot;

pub(super) use self::{
    acks::ack,
    puts::{is_definite, put},
};
use crate::{error::Error, queue::PutJob};

/// The lanes of one session.
#[derive(Default)]
pub(crate) struct Merger {
    puts: Lanes<NewJob, PutJob>,
    /// The result is whether the claim was stale.
    acks: Lanes<JobClaim, bool>,
}

/// An item for the next round, and the caller that awaits its result.
struct Entry<I, R> {
    item: I,
    caller: oneshot::Sender<Result<R, Error>>,
}

/// The next round of each busy lane, by queue name.
struct Lanes<I, R>(Mutex<HashMap<String, Vec<Entry<I, R>>>>);

impl<I, R> Default for Lanes<I, R> {
    fn default() -> Self {
        Lanes(Mutex::default())
    }
}

impl<I, R> Lanes<I, R> {
    /// Takes a lane's next round. If there is none, the lane becomes idle.
    fn next_round(&self, queue: &str) -> Option<Vec<Entry<I, R>>> {
        let mut lanes = self.lock();
        let round = mem::take(lanes.get_mut(queue)?);
        if round.is_empty() {
            lanes.remove(queue);
            return None;
        }
        Some(round)
    }

    /// Drops all rounds, which fails their callers.
    fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Vec<Entry<I, R>>>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

impl<I, R> Entry<I, R> {
    fn respond(self, result: Result<R, Error>) {
        // Sending fails only if the caller has stopped waiting.
        self.caller.send(result).ok();
    }
}

async fn received<R>(result: oneshot::Receiver<Result<R, Error>>) -> Result<R, Error> {
    result.await.unwrap_or(Err(Error::RuntimeStopped))
}
