//! Planned handovers of a leadership or a slot.

use std::{future::IntoFuture, pin::Pin, time::Duration};

use bytes::Bytes;
use conclave_proto::v1::{self, Leader, TransferRequest};
use tokio::time::Instant;

use crate::{
    client::Client,
    error::{Error, Failure, incomplete},
    session::idempotent::long_poll,
    transport::{
        Backoff, CALL_TIMEOUT, Failed, WithHeader, impl_with_header,
        multiplexer::{Alone, Call, named_calls},
    },
};

named_calls! {
    "Election/Transfer": TransferRequest => TransferResponse,
}

impl_with_header! {
    Native, v1: TransferResponse,
}

const WITHIN_DEFAULT: Duration = Duration::from_secs(30);
/// How long a handover may overrun before its server is assumed to hang and the call is repeated.
const OVERRUN_MAX: Duration = Duration::from_secs(120);
/// How long to repeat a call whose attempts fail without waiting, although reads succeed.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// A planned handover. Await it to get the new leader. Created by [`Client::transfer`] and
/// [`Slots::transfer`](crate::Slots::transfer).
///
/// Dropping the future does not stop a transfer that has started.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// let leader = client.transfer("primary").to("10.0.0.8:5432").await?;
/// println!("the standby leads in term {}", leader.term);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Transfer {
    client: Client,
    /// The election, or why a slot has none.
    name: Result<String, Error>,
    to: Option<Bytes>,
    within: Duration,
}

impl Client {
    /// Asks the leader of an election to step down, once awaited, and waits until its successor
    /// leads.
    ///
    /// # Errors
    /// [`Error::Server`] with the reason `NOT_TRANSFERABLE`, `NO_SUCCESSOR` or
    /// `TRANSFER_IN_PROGRESS` if the transfer cannot start, and with `TRANSFER_FAILED` if the term
    /// ended but the successor did not take over. [`Error::OutcomeUnknown`] if the cluster became
    /// unavailable.
    pub fn transfer(&self, name: impl Into<String>) -> Transfer {
        Transfer::new(self, Ok(name.into()))
    }

    /// Sends a call that waits for a handover in `name`, which should take at most `expected`. It
    /// may take hours longer, so the call is repeated while the cluster is available.
    pub(super) async fn await_handover<C: Call<Response: WithHeader> + Clone>(
        &self,
        name: &str,
        request: C,
        expected: Duration,
        is_idempotent: bool,
    ) -> Result<C::Response, Error> {
        self.transport.allow_write()?;
        let limit = Some(expected.saturating_add(OVERRUN_MAX));
        let mut backoff = Backoff::default();
        let mut failing_since = Instant::now();
        let mut may_have_applied = false;
        loop {
            let sent = Instant::now();
            let attempt = long_poll(&self.transport, limit, limit, Alone(request.clone()));
            let Failed { failure, moved } = match attempt.await {
                Ok(response) => return Ok(response),
                Err(failed) => failed,
            };
            may_have_applied |= matches!(failure, Failure::Unknown { .. });
            if sent.elapsed() > CALL_TIMEOUT {
                failing_since = Instant::now();
            }
            if matches!(failure, Failure::Rejected(_))
                || (may_have_applied && !is_idempotent)
                || failing_since.elapsed() >= RETRY_TIMEOUT
                || self.leader(name).await.is_err()
            {
                return Err(failure.into_error(may_have_applied));
            }
            backoff.pause(moved).await;
        }
    }
}

impl Transfer {
    pub(super) fn new(client: &Client, name: Result<String, Error>) -> Transfer {
        Transfer {
            client: client.clone(),
            name,
            to: None,
            within: WITHIN_DEFAULT,
        }
    }

    /// Chooses the candidate with this value. The default is the first waiting one, or for a slot
    /// the other member with the fewest. Naming the leader only keeps it from being preempted.
    pub fn to(mut self, value: impl Into<Bytes>) -> Transfer {
        self.to = Some(value.into());
        self
    }

    /// Sets how long the leader may take to resign: at most 24 h, and 30 s by default. It is then
    /// forced out, and the successor waits until it resigns, or else for its TTL.
    pub fn within(mut self, limit: Duration) -> Transfer {
        self.within = limit;
        self
    }

    async fn run(self) -> Result<Leader, Error> {
        let client = &self.client;
        let name = self.name?;
        let request = TransferRequest {
            name: client.namespace.name(&name),
            // With the term, a retry cannot depose the successor.
            term: client.leader(&name).await?.map_or(0, |it| it.term),
            to: self.to,
            within_ms: Some(self.within.as_millis().try_into().unwrap_or(u64::MAX)),
        };
        let is_idempotent = request.term != 0;
        let response = client.await_handover(&name, request, self.within, is_idempotent);
        let leader = client.namespace.stripped(response.await?.leader);
        leader.ok_or_else(|| incomplete("leader"))
    }
}

impl IntoFuture for Transfer {
    type Output = Result<Leader, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
