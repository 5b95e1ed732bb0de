//! A request for jobs, from one queue or from several.

use std::{collections::BTreeSet, future::IntoFuture, pin::Pin, sync::Arc, time::Duration};

use conclave_proto::v1::{self, Guard, TakeJobsRequest};
use tokio::time::Instant;

use super::{
    BoundQueue, LONG_CALL,
    job::{Claim, Finish},
    ms,
    set::QueueSet,
    stop,
};
use crate::{
    error::Error,
    session::{
        Session,
        idempotent::{
            self, despite_rejected_login, long_poll, retry, retry_until_response, retry_wait,
            wait_ms,
        },
        renewals::Renewable as _,
    },
    transport::Failed,
};

const UNFINISHED_UPGRADE: &str =
    "this client needs servers of 0.1.7 or later whose upgrade is finished; finish it";

/// A request for jobs. Await it to claim them. Created by [`Queue::take`](crate::Queue::take) or
/// [`QueueSet::take`].
///
/// Dropping the request cancels it in the background, and releases any jobs already claimed.
///
/// ```no_run
/// # async fn example(queue: conclave_client::Queue) -> Result<(), conclave_client::Error> {
/// use std::time::Duration;
///
/// // Up to ten jobs; none if there are none in five seconds.
/// let claims = queue.take().max(10).wait(Duration::from_secs(5)).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Take {
    queues: QueueSet,
    max: u32,
    wait: Option<Duration>,
    timeout: Option<Duration>,
}

impl Take {
    pub(super) fn new(queues: QueueSet) -> Take {
        Take {
            queues,
            max: 1,
            wait: None,
            timeout: None,
        }
    }

    /// Claims up to this many jobs: at most 1,000, and 1 MiB in total. The request does not wait
    /// for a full batch.
    pub fn max(mut self, max: u32) -> Take {
        self.max = max;
        self
    }

    /// Waits at most this long, by the cluster's clock, and then returns no jobs.
    pub fn wait(mut self, limit: Duration) -> Take {
        self.wait = Some(limit);
        self
    }

    /// Does not wait.
    pub fn try_now(self) -> Take {
        self.wait(Duration::ZERO)
    }

    /// Expires the claims after this time even if the session is still alive, unless
    /// [`Claim::extend`] is called.
    pub fn timeout(mut self, timeout: Duration) -> Take {
        self.timeout = Some(timeout);
        self
    }

    async fn run(self) -> Result<Vec<Claim>, Error> {
        self.queues.check()?;
        self.queues.source.namespace().allow_queues()?;
        self.queues.source.transport().allow_write()?;
        let session = self.queues.source.session().await?;
        let core = session.core();
        let line = || format!("queues {:?}", BTreeSet::from_iter(self.queues.names()));
        let request = |wait| self.request(&session, wait);
        let started = Instant::now();
        let mut left = self.wait;
        loop {
            let taken = tokio::select! {
                biased;
                error = stop::requested(), if left != Some(Duration::ZERO) => Err(error),
                taken = core.window.wait(line, left, request) => taken,
            };
            match taken {
                // A retried request also gets no jobs if its claims have ended in the meantime.
                Err(Error::WaitTimedOut) => {}
                claims => return claims,
            }
            left = self.wait.map(|wait| wait.saturating_sub(started.elapsed()));
            if left.is_some_and(|left| left.as_millis() == 0) {
                return Ok(Vec::new());
            }
        }
    }

    /// Fails with [`Error::WaitTimedOut`] if there are no jobs.
    async fn request(
        &self,
        session: &Session,
        wait: Option<Duration>,
    ) -> Result<Vec<Claim>, Error> {
        let core = session.core();
        let mut pending = PendingTake {
            request: core.begin_request()?,
            call: TakeJobsRequest {
                session_id: core.id(),
                max: self.max,
                // Zero would mean no timeout.
                timeout_ms: self.timeout.map_or(0, |timeout| ms(timeout).max(1)),
                ..self.queues.request()
            },
            session: session.clone(),
            guard: self.queues.guard.clone(),
            is_over: false,
        };
        let started = Instant::now();
        let attempt = || {
            let left = wait.map(|wait| wait.saturating_sub(started.elapsed()));
            pending.attempt(wait, left)
        };
        let (taken, is_over) = retry_wait(core, pending.request, attempt).await;
        pending.is_over = is_over;
        let taken = taken?;
        // After a suspend, the response may contain jobs that have since been reassigned.
        if let Some(reason) = core.lost_now() {
            return Err(Error::SessionLost(reason));
        }
        let is_upgraded = taken.jobs.iter().all(|job| job.progress.is_some());
        let claims = pending.claims(taken);
        if !is_upgraded {
            // Such a cluster would reject reports that have progress.
            if let Err(error) = release(claims, session).await {
                tracing::warn!(%error, "the jobs stay claimed until the session ends");
            }
            return Err(Error::old_server(UNFINISHED_UPGRADE.to_owned()));
        }
        let last = claims.last().ok_or(Error::WaitTimedOut)?;
        self.queues.pass_turn(last.queue());
        Ok(claims)
    }
}

impl IntoFuture for Take {
    type Output = Result<Vec<Claim>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

/// A pending request for jobs. Dropping it withdraws it in the background.
struct PendingTake {
    session: Session,
    guard: Option<Guard>,
    request: u64,
    call: TakeJobsRequest,
    is_over: bool,
}

impl PendingTake {
    fn attempt(
        &self,
        wait: Option<Duration>,
        left: Option<Duration>,
    ) -> impl Future<Output = Result<v1::TakeJobsResponse, Failed>> + use<> {
        let core = Arc::clone(self.session.core());
        let call = TakeJobsRequest {
            number: Some(core.number(self.request)),
            wait_ms: wait_ms(wait, left),
            ..self.call.clone()
        };
        // The response may be large, so allow more time.
        let at_least = |time: Duration| time.max(LONG_CALL);
        let (wait, left) = (wait.map(at_least), left.map(at_least));
        async move { long_poll(core.transport(), wait, left, call).await }
    }

    fn claims(&self, taken: v1::TakeJobsResponse) -> Vec<Claim> {
        let claim = |taken: v1::TakenJob| {
            let name = taken.job.as_ref().map(|job| job.queue.clone());
            let queue = BoundQueue {
                session: self.session.clone(),
                name: name.unwrap_or_default(),
                guard: self.guard.clone(),
            };
            Claim::new(queue, taken)
        };
        taken.jobs.into_iter().map(claim).collect()
    }
}

impl Drop for PendingTake {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        let dropped = PendingTake {
            session: self.session.clone(),
            guard: self.guard.clone(),
            request: self.request,
            call: self.call.clone(),
            is_over: true,
        };
        let core = Arc::clone(self.session.core());
        core.dropped_takes.send_modify(|count| *count += 1);
        core.transport().runtime().clone().spawn(async move {
            if let Err(error) = withdraw(&dropped).await {
                tracing::debug!(%error, "failed to cancel a dropped take");
            }
            core.dropped_takes.send_modify(|count| *count -= 1);
        });
    }
}

/// Withdraws a pending request for jobs. The cluster may already have claimed jobs for it, so this
/// resends the request to get its response and releases them.
async fn withdraw(take: &PendingTake) -> Result<(), Error> {
    let core = take.session.core();
    retry(core, || idempotent::withdraw(core, take.request)).await?;
    let again = || despite_rejected_login(take.attempt(Some(Duration::ZERO), Some(Duration::ZERO)));
    match retry_until_response(core, take.request, again).await {
        Ok(taken) => release(take.claims(taken), &take.session).await,
        Err(Error::Cancelled) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Gives jobs back without counting an attempt.
async fn release(claims: Vec<Claim>, session: &Session) -> Result<(), Error> {
    let finish = Finish {
        releases: claims.into_iter().map(Claim::end).collect(),
        ..Finish::default()
    };
    finish.send(session).await.map(drop)
}
