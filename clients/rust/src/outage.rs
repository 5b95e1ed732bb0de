//! Calls for when the cluster may be down: deadlines, and loops that replace a lost session.

use std::{
    future::IntoFuture,
    mem,
    panic::{AssertUnwindSafe, resume_unwind},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    client::Client,
    clock,
    error::Error,
    primitives::election::{Campaign, Leadership, stand_by},
    queue::work::Worker,
    session::{Session, SessionOptions},
    session_state::Micros,
    transport::Transport,
};

/// The pause between attempts to open a session, each of which retries for five seconds.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause between requests that the cluster has no space for.
pub(crate) const REJECTED_PAUSE: Duration = Duration::from_secs(5);
/// The pause between calls while the token is rejected, which fail at once.
pub(crate) const TOKEN_PAUSE: Duration = Duration::from_secs(1);
/// How long a loop that has ended waits for its session to close. It expires otherwise.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Why no session can be opened for now.
#[derive(Clone, Copy, PartialEq)]
enum Cause {
    Outage,
    NoSpace,
    Token,
}

impl Cause {
    fn pause(self) -> Duration {
        match self {
            Cause::Outage => PAUSE,
            Cause::NoSpace => REJECTED_PAUSE,
            Cause::Token => TOKEN_PAUSE,
        }
    }
}

/// The message for a call that has reached its limit, with the last failure since it began.
pub(crate) fn describe_timeout(transport: &Transport, began: Micros, limit: Duration) -> String {
    let cause = transport.failure_since(began);
    let cause = cause.unwrap_or_else(|| transport.with_servers("no response"));
    format!("timed out after {limit:?}: {cause}")
}

impl Client {
    /// Gives any call or sequence of calls a deadline, which holds even if no server responds. At
    /// the deadline, the future is dropped: waits are cancelled, and guards released. For a put,
    /// [`Queue::put_within`](crate::Queue::put_within) also tells whether the job may exist.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client, session: conclave_client::Session)
    /// # -> Result<(), conclave_client::Error> {
    /// let limit = std::time::Duration::from_secs(2);
    /// let guard = client.within(limit, session.lock("report").try_now()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// At the deadline, [`Error::OutcomeUnknown`] with the [last failure](Client::last_failure), if
    /// there was one in that time.
    pub async fn within<T>(
        &self,
        limit: Duration,
        call: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let began = clock::now();
        timeout(limit, call).await.unwrap_or_else(|_| {
            let message = describe_timeout(&self.transport, began, limit);
            Err(Error::OutcomeUnknown { message })
        })
    }

    /// Why this client's latest attempt to reach a server failed, unless a server has responded
    /// since. This explains a session that has expired. If some server has rejected the client's
    /// token in that time, it is that rejection.
    pub fn last_failure(&self) -> Option<String> {
        self.transport.failure_since(0)
    }

    /// Whether this error rejects the token in a file that has worked before. The program that
    /// writes the file may merely be late, so workers and leader loops treat that like an outage.
    #[doc(hidden)]
    pub fn is_late_token(&self, error: &Error) -> bool {
        self.transport.is_late_token(error)
    }

    /// Like [`Client::session`], but retries for as long as the cluster is unavailable or has no
    /// space for a session, and logs the start and the end of that. Once the client has had a
    /// session, this also waits for a new token in its [file](crate::ClientBuilder::token_file).
    ///
    /// # Errors
    /// Those that a retry cannot change, such as an invalid option or a wrong password.
    pub async fn session_when_available(&self, options: SessionOptions) -> Result<Session, Error> {
        let report = |error: &Error, _| {
            tracing::warn!(%error, "failed to open a session; retrying");
        };
        self.session_reporting(options, report).await
    }

    /// Like [`Client::session_when_available`], but passes its first error to `report`, and each
    /// one that has another kind of cause than the one before. With it comes the
    /// [last failure](Client::last_failure) during that attempt.
    #[doc(hidden)]
    pub async fn session_reporting(
        &self,
        options: SessionOptions,
        report: impl Fn(&Error, Option<String>),
    ) -> Result<Session, Error> {
        let mut reported = None;
        loop {
            let began = clock::now();
            let (error, cause) = match self.session(options.clone()).await {
                Err(error) if error.is_no_space() => (error, Cause::NoSpace),
                Err(error) if error.is_retryable() => (error, Cause::Outage),
                Err(error @ Error::SessionLost(_)) => (error, Cause::Outage),
                Err(error) if self.is_late_token(&error) => (error, Cause::Token),
                Ok(session) if reported.is_some() => {
                    tracing::warn!("the cluster is available, and the session is open");
                    return Ok(session);
                }
                opened => return opened,
            };
            if reported.replace(cause) != Some(cause) {
                report(&error, self.transport.failure_since(began));
            }
            sleep(cause.pause()).await;
        }
    }

    /// Creates a [`Worker`] for this queue that outlasts outages. It opens a session with these
    /// options, and a new one whenever that is lost.
    pub fn worker(&self, queue: impl Into<String>, options: SessionOptions) -> Worker {
        Worker::with_own_sessions(self.clone(), self.queue(queue).to_set(), options)
    }

    /// Like [`stand_by`], but outlasts outages. It opens a session with these options, and a new
    /// one whenever that is lost; `campaign` creates the campaign for each. A campaign is retried
    /// while the cluster has no space.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
    /// use conclave_client::{Session, SessionOptions};
    ///
    /// let campaign = |session: &Session| session.campaign("primary").value("10.0.0.7:5432");
    /// client
    ///     .lead(SessionOptions::default(), campaign, |leadership| async move {
    ///         println!("primary in term {}", leadership.term());
    ///         leadership.stepping_down().await;
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those that a new session cannot change, such as an invalid name or a missing permission.
    pub async fn lead<T, F>(
        &self,
        options: SessionOptions,
        campaign: impl Fn(&Session) -> Campaign,
        active: impl FnMut(Arc<Leadership>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = T>,
    {
        self.lead_in(&mut None, options, campaign, active).await
    }

    /// Like [`Client::lead`], but returns `None` once `stop` resolves. It then drops the function as
    /// at a loss, and closes the session, so that no successor waits for the TTL of a process that
    /// has exited. [`Client::lead_until_with_timeout`] lets the function finish first.
    pub async fn lead_until<T, F>(
        &self,
        options: SessionOptions,
        stop: impl Future<Output = ()>,
        campaign: impl Fn(&Session) -> Campaign,
        active: impl FnMut(Arc<Leadership>) -> F,
    ) -> Result<Option<T>, Error>
    where
        F: Future<Output = T>,
    {
        let stop = async {
            stop.await;
            Duration::ZERO
        };
        self.lead_until_with_timeout(options, stop, campaign, active)
            .await
    }

    /// Like [`Client::lead_until`], but `stop` returns how long a leader may take to finish its work.
    /// It is [asked to step down](Leadership::stepping_down), and still leads until its function
    /// returns or that time has elapsed. As after a transfer, the function's result is discarded.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
    /// use std::time::Duration;
    ///
    /// use conclave_client::{Session, SessionOptions};
    ///
    /// let stop = async {
    ///     tokio::signal::ctrl_c().await.unwrap_or_default();
    ///     Duration::from_secs(20)
    /// };
    /// let campaign = |session: &Session| session.campaign("scheduler");
    /// client
    ///     .lead_until_with_timeout(SessionOptions::default(), stop, campaign, |leadership| async move {
    ///         while !leadership.is_stepping_down() {
    ///             schedule_one_round(leadership.term()).await;
    ///         }
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// # async fn schedule_one_round(_term: u64) {}
    /// ```
    pub async fn lead_until_with_timeout<T, F>(
        &self,
        options: SessionOptions,
        stop: impl Future<Output = Duration>,
        campaign: impl Fn(&Session) -> Campaign,
        mut active: impl FnMut(Arc<Leadership>) -> F,
    ) -> Result<Option<T>, Error>
    where
        F: Future<Output = T>,
    {
        // The latest leadership. It has a receiver for as long as the function runs.
        let running = watch::Sender::new(Weak::new());
        let tracked = |leadership: Arc<Leadership>| {
            running.send_replace(Arc::downgrade(&leadership));
            let receiver = running.subscribe();
            let work = active(leadership);
            async move {
                let ended = AssertUnwindSafe(work).catch_unwind().await;
                ended.unwrap_or_else(|panic| {
                    // A stop must wait for the loop, which resigns and then resumes the panic.
                    mem::forget(receiver);
                    resume_unwind(panic)
                })
            }
        };
        let mut latest = None;
        {
            let mut leading = Box::pin(self.lead_in(&mut latest, options, campaign, tracked));
            let limit = tokio::select! {
                biased;
                limit = stop => limit,
                done = &mut leading => return done.map(Some),
            };
            if !limit.is_zero() {
                if let Some(leadership) = running.borrow().upgrade() {
                    leadership.ask_to_step_down(limit);
                }
                tokio::select! {
                    biased;
                    () = running.closed() => {}
                    () = sleep(limit) => tracing::warn!("the stop timeout has elapsed; dropping the leader's work"),
                    done = leading => return done.map(Some),
                }
            }
        }
        if let Some(session) = latest {
            timeout(CLOSE_TIMEOUT, session.close()).await.ok();
        }
        Ok(None)
    }

    /// The loop of these three. It keeps its current session in `latest`.
    async fn lead_in<T, F>(
        &self,
        latest: &mut Option<Session>,
        options: SessionOptions,
        campaign: impl Fn(&Session) -> Campaign,
        mut active: impl FnMut(Arc<Leadership>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = T>,
    {
        loop {
            let session = self.session_when_available(options.clone()).await?;
            let ended = stand_by(campaign(latest.insert(session.clone())), &mut active).await;
            match ended {
                Err(
                    error @ (Error::SessionLost(_) | Error::PlaceLost { .. } | Error::Cancelled),
                ) => {
                    tracing::warn!(%error, "campaigning again in a new session");
                }
                Err(error) if self.is_late_token(&error) => {
                    tracing::warn!(%error, "campaigning again in a new session");
                    timeout(CLOSE_TIMEOUT, session.close()).await.ok();
                }
                Err(error) if error.is_no_space() => {
                    tracing::warn!(%error, "campaigning again after a pause");
                    timeout(CLOSE_TIMEOUT, session.close()).await.ok();
                    sleep(REJECTED_PAUSE).await;
                }
                done => {
                    timeout(CLOSE_TIMEOUT, session.close()).await.ok();
                    return done;
                }
            }
            *latest = None;
        }
    }
}
