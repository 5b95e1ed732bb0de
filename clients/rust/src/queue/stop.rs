//! Ends the waits of a handler whose job has to stop.
//!
//! A handler waits for a lock, and its job is cancelled. The handler has a grace period, in which it
//! could get the lock and begin work that nobody wants any more.
//!
//! **So each wait in a handler's own task fails once its claim has ended.**

use std::{future, sync::Arc};

use super::job::Job;
use crate::{error::Error, session::claims::Tracked, transport::block};

tokio::task_local! {
    /// The job number and the claim of the running handler.
    static HANDLED: (u64, Arc<Tracked>);
}

/// What makes a future the handler of a job.
pub(super) struct Scope((u64, Arc<Tracked>));

impl Scope {
    pub(super) fn of(job: &Job) -> Scope {
        Scope((job.number(), job.tracked()))
    }

    pub(super) fn run<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        HANDLED.scope(self.0, handler)
    }
}

/// Resolves with the error for a wait once the enclosing handler has to stop. Never outside of one.
pub(crate) async fn requested() -> Error {
    match HANDLED.try_with(Clone::clone) {
        Ok((number, claim)) if !block::is_exempt() => {
            Box::pin(claim.ended()).await;
            Error::ClaimLost { jobs: vec![number] }
        }
        _ => future::pending().await,
    }
}
