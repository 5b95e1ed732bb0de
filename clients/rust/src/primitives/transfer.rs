//! Planned handovers of a leadership.

use std::{future::IntoFuture, pin::Pin, time::Duration};

use bytes::Bytes;
use conclave_proto::v1::{self, Leader, TransferRequest};
use tokio::time::Instant;

use crate::{
    client::Client,
    error::{Error, Failure, incomplete},
    session::idempotent::long_poll,
    transport::{
        Backoff, Failed, impl_with_header,
        multiplexer::{Alone, named_calls},
    },
};

named_calls! {
    "Election/Transfer": TransferRequest => TransferResponse,
}

impl_with_header! {
    Native, v1: TransferResponse,
}

const WITHIN_DEFAULT: Duration = Duration::from_secs(30);
/// How long after the deadline the successor may come to lead: the longest lock-delay, which a new
/// leader of the cluster may restart.
const DELAY_MAX: Duration = Duration::from_secs(120);

/// A planned handover. Await it to get the new leader. Created by [`Client::transfer`].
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
    name: String,
    to: Option<Bytes>,
    within: Duration,
}

impl Client {
    /// Asks the leader of an election to step down, once awaited, and waits until its successor
    /// leads. All members must run 0.1.4 or later.
    ///
    /// # Errors
    /// [`Error::Server`] with the reason `NOT_TRANSFERABLE`, `NO_SUCCESSOR` or
    /// `TRANSFER_IN_PROGRESS` if the transfer cannot start, and with `TRANSFER_FAILED` if the term
    /// ended but the successor did not take over. [`Error::OutcomeUnknown`] if the cluster became
    /// unavailable.
    pub fn transfer(&self, name: impl Into<String>) -> Transfer {
        Transfer {
            client: self.clone(),
            name: name.into(),
            to: None,
            within: WITHIN_DEFAULT,
        }
    }
}

impl Transfer {
    /// Chooses the candidate with this value; the default is the first waiting one. Naming the
    /// leader changes nothing.
    pub fn to(mut self, value: impl Into<Bytes>) -> Transfer {
        self.to = Some(value.into());
        self
    }

    /// Sets how long the leader may take to resign: at most 24 h, and 30 s by default. It is then
    /// forced out, and the successor waits until it resigns, or else for its TTL, up to a minute.
    pub fn within(mut self, limit: Duration) -> Transfer {
        self.within = limit;
        self
    }

    async fn run(self) -> Result<Leader, Error> {
        let client = &self.client;
        let request = TransferRequest {
            name: client.namespace.name(&self.name),
            // With the term, a retry cannot depose the successor.
            term: client.leader(&self.name).await?.map_or(0, |it| it.term),
            to: self.to.clone(),
            within_ms: Some(self.within.as_millis().try_into().unwrap_or(u64::MAX)),
        };
        let (began, limit) = (Instant::now(), self.within.saturating_add(DELAY_MAX));
        let mut backoff = Backoff::default();
        let mut may_have_applied = false;
        loop {
            let left = limit.saturating_sub(began.elapsed());
            let call = Alone(request.clone());
            let attempt = long_poll(&client.transport, Some(limit), Some(left), call);
            let Failed { failure, moved } = match attempt.await {
                Ok(response) => {
                    let leader = client.namespace.stripped(response.leader);
                    return leader.ok_or_else(|| incomplete("leader"));
                }
                Err(failed) => failed,
            };
            may_have_applied |= matches!(failure, Failure::Unknown { .. });
            // An attempt may last for hours, so a read decides whether the cluster is available.
            if matches!(failure, Failure::Rejected(_))
                || (may_have_applied && request.term == 0)
                || began.elapsed() >= limit
                || client.leader(&self.name).await.is_err()
            {
                return Err(failure.into_error(may_have_applied));
            }
            backoff.pause(moved).await;
        }
    }
}

impl IntoFuture for Transfer {
    type Output = Result<Leader, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
