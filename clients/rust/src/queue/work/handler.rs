//! One run of a job's handler. It has a task of its own, so that neither a panic nor a blocked
//! thread keeps the job from being reported.

use std::{
    any::Any,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
};

use tokio::task::JoinHandle;
use tracing::{Instrument as _, Span};

use super::Next;
use crate::queue::{failure, job::Job, stop, trace::Attempt};

/// A running handler, which is dropped with this value.
pub(super) struct Handler(JoinHandle<Result<Next, String>>);

impl Handler {
    pub(super) fn start<W, N, E>(job: Job, call: impl FnOnce(Job) -> W) -> Handler
    where
        W: Future<Output = Result<N, E>> + Send + 'static,
        N: Into<Next>,
        E: fmt::Display + 'static,
    {
        let attempt = Attempt::begin(&job);
        let span = span_of(&job);
        let scope = stop::Scope::of(&job);
        // The handler may panic before it returns its future.
        let work = span.in_scope(|| catch_unwind(AssertUnwindSafe(|| call(job))).map_err(panicked));
        let run = attempt.run(async move {
            let next = work?.await.map_err(|error| failure::describe(&error))?;
            Ok(next.into().traced())
        });
        Handler(tokio::spawn(scope.run(run).instrument(span)))
    }

    /// Drops the handler at its next `await`.
    pub(super) fn abort(&self) {
        self.0.abort();
    }

    /// Resolves with the handler's outcome or error message. Cancel safe.
    pub(super) async fn ended(&mut self) -> Result<Next, String> {
        match (&mut self.0).await {
            Ok(done) => done,
            Err(error) if error.is_panic() => Err(panicked(error.into_panic())),
            Err(_) => Err("the worker's runtime shut down".to_owned()),
        }
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        self.abort();
    }
}

/// A span for the handler's log lines, inside the worker's. It has the highest level, so that a
/// filter for warnings keeps it. If a filter leaves out this crate, the worker's span remains.
fn span_of(job: &Job) -> Span {
    let span = tracing::error_span!(
        "job",
        queue = job.queue(),
        number = job.number(),
        attempt = job.attempt()
    );
    span.or_current()
}

fn panicked(payload: Box<dyn Any + Send>) -> String {
    let message = payload.downcast_ref::<String>().map(String::as_str);
    match message.or_else(|| payload.downcast_ref::<&str>().copied()) {
        Some(message) => format!("the worker panicked: {message}"),
        None => "the worker panicked".to_owned(),
    }
}
