//! Sends a session's idempotent requests, retrying each until the cluster responds. A waiting
//! request follows when the rest of the client switches to another server.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use conclave_proto::v1::{RequestNumber, WithdrawRequest, WithdrawResponse};
use futures_util::TryFutureExt as _;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::{
    clock,
    error::{Error, Failure},
    session::{
        Core,
        renewals::Renewable as _,
        requests::{Next, Outcome},
    },
    transport::{
        ATTEMPT_TIMEOUT, Backoff, Failed, Transport, WithHeader,
        multiplexer::{Call, named_calls},
    },
};

/// How long a waiting call stays on a server after the client fails over, in case it returns.
const FAILOVER_LINGER: Duration = Duration::from_secs(1);
/// The grace period after a wait's timeout, before the server counts as unresponsive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a rejected login, each of which costs a server a password check.
const LOGIN_PAUSE: Duration = Duration::from_millis(500);

named_calls! {
    "Session/Withdraw": WithdrawRequest => WithdrawResponse,
}

/// Makes one attempt to withdraw a waiting request.
pub(crate) async fn withdraw(core: &Core, request: u64) -> Result<WithdrawResponse, Failed> {
    let withdraw = WithdrawRequest {
        session_id: core.id(),
        number: Some(core.number(request)),
    };
    despite_rejected_login(core.transport().call(ATTEMPT_TIMEOUT, withdraw)).await
}

/// Makes a rejected login a reason to retry, for an attempt that gives something up. If logins work
/// again before the session is lost, nothing else would free what the session still holds. The same
/// goes for a server that is too old, since another one may replace it.
pub(crate) fn despite_rejected_login<T>(
    attempt: impl Future<Output = Result<T, Failed>>,
) -> impl Future<Output = Result<T, Failed>> {
    attempt.or_else(async |mut failed| {
        if let Failure::Rejected(error) = &failed.failure
            && error.is_turned_away()
        {
            failed.failure = Failure::NotApplied {
                message: error.to_string(),
                is_reached: true,
                leader: None,
            };
            sleep(LOGIN_PAUSE).await;
        }
        Err(failed)
    })
}

/// Retries a wait like [`retry_until_response`], and also returns whether it is over. After a rejected
/// login, an earlier attempt without a response may still be waiting, so the caller must withdraw it.
pub(crate) async fn retry_wait<T, F>(
    core: &Core,
    request: u64,
    attempt: impl Fn() -> F,
) -> (Result<T, Error>, bool)
where
    F: Future<Output = Result<T, Failed>>,
{
    let may_be_waiting = AtomicBool::new(false);
    let note = |failed: &Failed| {
        if matches!(failed.failure, Failure::Unknown { .. }) {
            may_be_waiting.store(true, Ordering::Relaxed);
        }
    };
    let result = retry(core, || attempt().inspect_err(note)).await;
    let is_over =
        !(may_be_waiting.into_inner() && result.as_ref().is_err_and(Error::is_turned_away));
    if is_over {
        core.end_request(request);
    }
    (result, is_over)
}

/// Sends a write with a new ID, retrying until the cluster responds or the session ends. If the
/// future is dropped, the request may or may not take effect.
pub(crate) async fn execute<T, F>(
    core: &Core,
    attempt: impl Fn(RequestNumber) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Failed>>,
{
    core.transport().allow_write()?;
    let _room = core.window.call().await;
    execute_now(core, attempt).await
}

/// Like [`execute`], for a request that frees something and so must not queue behind others.
pub(crate) async fn execute_now<T, F>(
    core: &Core,
    attempt: impl Fn(RequestNumber) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Failed>>,
{
    let guard = RequestIdGuard {
        core,
        request: core.begin_request()?,
    };
    retry(core, || attempt(core.number(guard.request))).await
}

/// Retires a request ID on drop, since the request is no longer retried.
struct RequestIdGuard<'a> {
    core: &'a Core,
    request: u64,
}

impl Drop for RequestIdGuard<'_> {
    fn drop(&mut self) {
        self.core.end_request(self.request);
    }
}

/// Like [`execute_now`], for a request that waits in the cluster for up to `wait`. `call` builds
/// it from its ID and the remaining milliseconds. Dropping the future withdraws it in the
/// background.
pub(crate) async fn execute_and_wait<C: Call<Response: WithHeader>>(
    core: &Arc<Core>,
    wait: Option<Duration>,
    call: impl Fn(RequestNumber, Option<u64>) -> C,
) -> Result<C::Response, Error> {
    let started = Instant::now();
    let request = core.begin_request()?;
    let mut waiting = PendingWait {
        core: Arc::clone(core),
        request,
        is_over: false,
    };
    let attempt = || {
        let left = wait.map(|wait| wait.saturating_sub(started.elapsed()));
        let call = call(core.number(request), wait_ms(wait, left));
        long_poll(core.transport(), wait, left, call)
    };
    let (waited, is_over) = retry_wait(core, request, attempt).await;
    waiting.is_over = is_over;
    waited
}

/// A pending wait. Dropping it withdraws it in the background.
struct PendingWait {
    core: Arc<Core>,
    request: u64,
    is_over: bool,
}

impl Drop for PendingWait {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        let core = Arc::clone(&self.core);
        let request = self.request;
        let runtime = core.transport().runtime().clone();
        runtime.spawn(async move {
            let attempt = || withdraw(&core, request);
            if let Err(error) = retry_until_response(&core, request, attempt).await {
                tracing::debug!(%error, request, "failed to cancel a dropped wait");
            }
        });
    }
}

/// Retries a request until the cluster responds or the session ends, and then retires its ID. If
/// the future is dropped earlier, the caller must finish the request some other way.
pub(crate) async fn retry_until_response<T, F>(
    core: &Core,
    request: u64,
    attempt: impl Fn() -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Failed>>,
{
    let result = retry(core, attempt).await;
    core.end_request(request);
    result
}

/// Like [`retry_until_response`], but keeps the ID so that the response can be requested again.
pub(crate) async fn retry<T, F>(core: &Core, attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Failed>>,
{
    let mut backoff = Backoff::default();
    loop {
        let (outcome, moved) = tokio::select! {
            biased;
            attempted = attempt() => split(attempted),
            reason = core.lost() => return Err(Error::SessionLost(reason)),
        };
        match outcome.next() {
            Next::Done(result) => return result.map_err(|error| core.note_error(error)),
            Next::Repeat => backoff.pause(moved).await,
        }
    }
}

/// The outcome of an attempt, and whether the next attempt goes to another server.
pub(crate) fn split<T>(attempted: Result<T, Failed>) -> (Outcome<T, Error>, bool) {
    match attempted {
        Ok(response) => (Outcome::Answered(response), false),
        Err(Failed { failure, moved }) => {
            let outcome = match failure {
                Failure::Rejected(error) => Outcome::Refused(error),
                Failure::NotApplied { .. } | Failure::Overloaded { .. } => Outcome::NotApplied,
                Failure::Unknown { .. } => Outcome::Unknown,
            };
            (outcome, moved)
        }
    }
}

/// Sends a call that may wait; `left` is the remainder of its timeout `wait`. The server enforces
/// the timeout unless it hangs, so the client allows slightly longer. When the client switches
/// servers, the call fails so that the next attempt follows.
pub(crate) async fn long_poll<C: Call<Response: WithHeader>>(
    transport: &Arc<Transport>,
    wait: Option<Duration>,
    left: Option<Duration>,
    request: C,
) -> Result<C::Response, Failed> {
    if wait == Some(Duration::ZERO) {
        return transport.call(ATTEMPT_TIMEOUT, request).await;
    }
    let (index, calls) = transport.calls::<C>();
    let sent = clock::now();
    let settle = |result| {
        let settled = transport.settle(index, result);
        settled.inspect_err(|failed| failed.suspect(sent, |it| calls.suspect(it)))
    };
    let mut call = pin!(calls.call(request));
    let limit = left.map(|left| left.saturating_add(RESPONSE_TIMEOUT));
    let mut late = pin!(sleep(limit.unwrap_or(Duration::MAX)));
    loop {
        tokio::select! {
            biased;
            result = &mut call => return settle(result),
            () = transport.switched_from(index) => {}
            () = &mut late, if limit.is_some() => {
                let silent = Status::deadline_exceeded("no response");
                return settle(Err(silent));
            }
        }
        match timeout(FAILOVER_LINGER, &mut call).await {
            Ok(result) => return settle(result),
            Err(_) if transport.is_current(index) => {}
            Err(_) => {
                return Err(Failed {
                    failure: switched_server(),
                    moved: true,
                });
            }
        }
    }
}

/// The remaining timeout to send; `None` for no timeout.
pub(crate) fn wait_ms(wait: Option<Duration>, left: Option<Duration>) -> Option<u64> {
    let is_try = wait == Some(Duration::ZERO);
    left.map(|left| match u64::try_from(left.as_millis()) {
        // Zero would mean "do not wait", but the last attempt of a wait still has to.
        Ok(ms) if is_try => ms,
        Ok(ms) => ms.max(1),
        Err(_) => u64::MAX,
    })
}

/// The failure of a call whose server the client has switched away from.
fn switched_server() -> Failure {
    Failure::Unknown {
        message: "the client switched to another server".to_owned(),
        is_reached: true,
    }
}
