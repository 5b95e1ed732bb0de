//! Batches timestamp requests across a client's tasks: tasks that call while a request is in flight
//! share the next one, which is sent when that returns or has taken too long.

use std::{
    convert::Infallible,
    future, mem,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use conclave_proto::v1::{self, GetTimestampsRequest, oracle_client::OracleClient};
use tokio::{sync::oneshot, time};

use crate::{
    client::Client,
    error::Error,
    transport::{
        ATTEMPT_TIMEOUT, CALL_TIMEOUT, Transport, impl_with_header, multiplexer::named_calls,
        shutdown::spawn_or_release,
    },
};

named_calls! {
    "Oracle/Get": GetTimestampsRequest => GetTimestampsResponse,
}

impl_with_header! {
    Native, v1: GetTimestampsResponse,
    RaiseTimestampsResponse,
}

/// The maximum number of batches in flight.
const IN_FLIGHT_MAX: usize = 16;
/// How long tasks wait for a batch in flight before they get their own. Otherwise a distant
/// cluster would cost them two round trips.
const WAIT_MAX: Duration = Duration::from_millis(2);
/// The number of batches in flight from which [`BATCH_THRESHOLD`] no longer starts another.
const FULL_BATCHES_MAX: usize = 4;
/// The number of waiting tasks that starts another batch while one is in flight.
const BATCH_THRESHOLD: usize = 256;

/// The maximum number of timestamps per response.
const COUNT_MAX: usize = 1_000_000;

/// The error is boxed because thousands of waiting tasks should fit in the CPU's cache.
type Response = Result<u64, Box<Error>>;
type Waiter = oneshot::Sender<Response>;

/// The batching state that all tasks of a client share.
#[derive(Debug, Default)]
pub(crate) struct Timestamps(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    waiting: Vec<Waiter>,
    in_flight: usize,
    /// The highest timestamp that this client has received.
    highest: u64,
}

impl State {
    /// Dequeues the next batch of waiting tasks.
    fn next(&mut self) -> Vec<Waiter> {
        let others = self.waiting.split_off(self.waiting.len().min(COUNT_MAX));
        mem::replace(&mut self.waiting, others)
    }
}

impl Client {
    /// Returns a timestamp. It is unique forever, and higher than every timestamp that any client
    /// received from any server before this call. Concurrent calls are batched.
    ///
    /// Shifted right by 18 bits, it is Unix time in milliseconds, if the servers' clocks are
    /// correct. Timestamp order does not depend on the clocks.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no server responds within five seconds. [`Error::Server`] with the
    /// reason `TIMESTAMP_WENT_BACK` while the cluster is behind what this client has received, as it
    /// can be after a restore.
    pub async fn timestamp(&self) -> Result<u64, Error> {
        self.timestamps.one(&self.transport).await
    }

    /// Returns this many consecutive timestamps, at most 1,000,000. Otherwise like
    /// [`Client::timestamp`].
    pub async fn timestamps(&self, count: u32) -> Result<Range<u64>, Error> {
        if count == 0 {
            return Ok(0..0);
        }
        self.timestamps.get(&self.transport, count).await
    }

    /// Makes all timestamps that are requested afterwards higher than `above`. It cannot be undone.
    /// Requires the `root` role when authentication is enabled.
    ///
    /// # Errors
    /// [`Error::Server`] with the reason `TOO_FAR_AHEAD` if `above` is more than a day ahead of the
    /// clock.
    pub async fn raise_timestamps(&self, above: u64) -> Result<(), Error> {
        self.raise(above, false).await
    }

    /// Like [`Client::raise_timestamps`], but accepts any timestamp up to 2^62.
    pub async fn force_raise_timestamps(&self, above: u64) -> Result<(), Error> {
        self.raise(above, true).await
    }

    async fn raise(&self, above: u64, force: bool) -> Result<(), Error> {
        let request = v1::RaiseTimestampsRequest { above, force };
        let call = |line| async move { OracleClient::new(line).raise(request).await };
        let raised = self.transport.retry(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call);
        raised.await.map(drop)
    }
}

impl Timestamps {
    /// The highest timestamp that this client has received; 0 before the first.
    pub(crate) fn highest(&self) -> u64 {
        self.state().highest
    }

    /// Returns a timestamp from a request that is sent after this call began.
    pub(crate) async fn one(self: &Arc<Self>, transport: &Arc<Transport>) -> Result<u64, Error> {
        let response = self
            .enqueue(transport)
            .await
            .map_err(|_| Error::RuntimeStopped)?;
        response.map_err(|error| *error)
    }

    /// Queues a task for one timestamp. Sends a batch if none is in flight or enough tasks wait.
    fn enqueue(self: &Arc<Self>, transport: &Arc<Transport>) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state();
        state.waiting.push(sender);
        let is_next = state.in_flight == 0
            || (state.in_flight < FULL_BATCHES_MAX && state.waiting.len() >= BATCH_THRESHOLD);
        if is_next {
            self.start(state, transport);
        }
        receiver
    }

    /// Sends a batch for the waiting tasks.
    fn start(self: &Arc<Self>, mut state: MutexGuard<'_, State>, transport: &Arc<Transport>) {
        state.in_flight += 1;
        let waiters = state.next();
        drop(state);
        let timestamps = Arc::clone(self);
        let shared = Arc::clone(transport);
        let batches = async move { timestamps.serve(&shared, waiters).await };
        let dropped = Arc::clone(self);
        spawn_or_release(transport.runtime(), batches, move || {
            let mut state = dropped.state();
            state.in_flight -= 1;
            state.waiting.clear();
        });
    }

    /// Sends further batches for tasks that have waited too long. Never returns.
    async fn overtake(self: &Arc<Self>, transport: &Arc<Transport>) -> Infallible {
        loop {
            time::sleep(WAIT_MAX).await;
            let state = self.state();
            if state.in_flight >= IN_FLIGHT_MAX {
                break;
            } else if !state.waiting.is_empty() {
                self.start(state, transport);
            }
        }
        future::pending().await
    }

    /// Serves this batch, and then any tasks queued meanwhile, until none are left.
    async fn serve(self: &Arc<Self>, transport: &Arc<Transport>, mut waiters: Vec<Waiter>) {
        while !waiters.is_empty() {
            let count = u32::try_from(waiters.len()).unwrap_or(u32::MAX);
            let result = tokio::select! {
                biased;
                result = self.get(transport, count) => result,
                never = self.overtake(transport) => match never {},
            };
            match result {
                Ok(got) => {
                    for (waiter, timestamp) in waiters.into_iter().zip(got) {
                        // Sending fails only if the task has stopped waiting.
                        waiter.send(Ok(timestamp)).ok();
                    }
                }
                Err(error) => {
                    for waiter in waiters {
                        waiter.send(Err(Box::new(error.clone()))).ok();
                    }
                }
            }
            let mut state = self.state();
            waiters = state.next();
            if waiters.is_empty() {
                state.in_flight -= 1;
            }
        }
    }

    async fn get(&self, transport: &Arc<Transport>, count: u32) -> Result<Range<u64>, Error> {
        let before = self.highest();
        let request = || GetTimestampsRequest { count };
        let result = transport.retry_call(CALL_TIMEOUT, request).await;
        let first = match result {
            // A lost response only wastes timestamps, so the call counts as having no effect.
            Err(Error::OutcomeUnknown { message }) => return Err(Error::Unreachable { message }),
            result => result?.first,
        };
        if first <= before {
            // A server violated the ordering. Fail, since the caller's data may depend on it.
            return Err(Error::Server {
                reason: "TIMESTAMP_WENT_BACK".to_owned(),
                message: format!(
                    "received timestamp {first} after {before}, so the cluster was probably restored; \
                     run `conclave tso raise {before}`, or with a higher timestamp if one is in use"
                ),
            });
        }
        let end = first + u64::from(count);
        let mut state = self.state();
        state.highest = state.highest.max(end - 1);
        Ok(first..end)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
