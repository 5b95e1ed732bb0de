//! Runs a command under a lock or leadership, for `conclave lock` and `conclave elect`.

use std::{ffi::OsString, pin::pin, time::Duration};

use conclave_client::{Client, Error, LossReason, Session, SessionOptions};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use crate::{
    child::{
        blocker::{self, Blocker},
        held::Held,
        supervise::{Outcome, Running, may_resume, warn_of_short},
        suspension::suspend,
    },
    common::{
        connect::{connect, open_when_available, open_within, signals_after_prompt},
        failure::{Failure, HELD, LOST, UNREACHABLE},
        global::Global,
        output,
        process::{Signals, is_termination, signal_code},
        session::CLEANUP_TIMEOUT,
        waiting,
    },
};

/// Timeout for releasing the lock and closing the session; after it, they expire with the TTL.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between requests that the cluster has no space for.
const REJECTED_PAUSE: Duration = Duration::from_secs(5);

/// What to hold, and the command to run meanwhile.
pub(crate) struct Hold<'a> {
    pub(crate) names: &'a [&'a str],
    pub(crate) ttl: Duration,
    pub(crate) wait: Option<Duration>,
    /// If set, losing to another client is no error: it prints nothing, and exits with this code.
    pub(crate) conflict_exit_code: Option<u8>,
    /// Whether to wait out outages, and to start over after a loss.
    pub(crate) rejoins: bool,
    /// Whether to start over after stepping down on request.
    pub(crate) stands_by: bool,
    pub(crate) command: &'a [OsString],
}

/// How one session ended, with the outcome to exit with.
enum Ended {
    Finally(Result<u8, Failure>),
    /// The grant or the place in line was lost, so a new session could continue.
    Lost(Result<u8, Failure>),
    /// The leader was asked to step down, and did.
    SteppedDown,
    /// The request cannot succeed until space is freed.
    Rejected(Failure),
}

/// Opens a session, acquires the lock or leadership, and holds it while the command (if any) runs.
pub(crate) async fn run<F>(
    global: &Global,
    what: &Hold<'_>,
    request: impl Fn(&Session) -> F,
) -> Result<u8, Failure>
where
    F: Future<Output = Result<Held, Error>>,
{
    let mut signals = signals_after_prompt(global)?;
    warn_of_short(what.ttl);
    let client = connect(global)?;
    loop {
        let session = tokio::select! {
            opened = open_for(&client, what) => opened?,
            signal = signals.end() => return Ok(signal_code(signal.as_raw())),
        };
        let acquired = tokio::select! {
            acquired = acquire(&client, what, session.id(), request(&session)) => acquired,
            signal = signals.end() => Err(Ended::Finally(Ok(signal_code(signal.as_raw())))),
        };
        let ended = match acquired {
            Ok(held) => hold(held, what.command, global, &mut signals).await,
            Err(ended) => Ok(ended),
        };
        let ended = ended.unwrap_or_else(|failure| Ended::Finally(Err(failure)));
        let close_timeout = match ended {
            Ended::Finally(Ok(0)) => RELEASE_TIMEOUT,
            _ => CLEANUP_TIMEOUT,
        };
        if let Ok(Err(error)) = timeout(close_timeout, session.close()).await {
            tracing::debug!(%error, "failed to close the session; it will expire");
        }
        match ended {
            Ended::Lost(Err(failure)) if what.rejoins => output::report_line(&failure.message),
            Ended::Lost(Ok(_)) if what.rejoins => {}
            Ended::SteppedDown if what.stands_by => {
                output::report_line("stepped down; campaigning again");
            }
            Ended::SteppedDown => return Err(Failure::new(LOST, "stepped down on request")),
            Ended::Rejected(failure) if what.rejoins => {
                output::report_line(&failure.message);
                tokio::select! {
                    () = sleep(REJECTED_PAUSE) => {}
                    signal = signals.end() => return Ok(signal_code(signal.as_raw())),
                }
            }
            Ended::Rejected(failure) => return Err(failure),
            Ended::Lost(outcome) | Ended::Finally(outcome) => return outcome,
        }
    }
}

/// Timeout for diagnosing a failed acquisition.
const DIAGNOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Awaits the request of this session, and explains a long wait or a failure.
async fn acquire(
    client: &Client,
    what: &Hold<'_>,
    session: i64,
    request: impl Future<Output = Result<Held, Error>>,
) -> Result<Held, Ended> {
    let names = what.names;
    let explain = async || match what.conflict_exit_code {
        Some(_) => None,
        None => blocker::describe(client, names, session).await,
    };
    let error = match waiting::explained(request, explain).await {
        Ok(held) => return Ok(held),
        Err(error) => error,
    };
    let failure = not_acquired(&names.join("` with `"), &error, client.last_failure());
    Err(match error {
        Error::LockHeld | Error::WaitTimedOut => {
            Ended::Finally(conflict(client, what, failure).await)
        }
        Error::SessionLost(_) | Error::PlaceLost { .. } => Ended::Lost(Err(failure)),
        error if client.is_late_token(&error) => Ended::Lost(Err(failure)),
        error if error.is_no_space() => Ended::Rejected(failure),
        _ => Ended::Finally(Err(failure)),
    })
}

/// The outcome of a request that has given up. Only a lock that is in ordinary use may go unreported:
/// with an unrelated key under its name, or without a cluster, no host would ever run the command.
async fn conflict(client: &Client, what: &Hold<'_>, failure: Failure) -> Result<u8, Failure> {
    let is_answered = failure.code == HELD || client.last_failure().is_none();
    let found = timeout(DIAGNOSE_TIMEOUT, blocker::find(client, what.names)).await;
    let quiet_code = what.conflict_exit_code.filter(|_| is_answered);
    match (found.ok().flatten(), quiet_code) {
        (None | Some(Blocker::MinimumHold(_)), Some(code)) => Ok(code),
        (None, None) => Err(failure),
        // "Already held" would be wrong.
        (Some(blocker), _) if failure.code == HELD => Err(Failure::new(HELD, blocker.message())),
        (Some(blocker), _) => {
            output::report_line(&blocker.message());
            Err(failure)
        }
    }
}

async fn open_for(client: &Client, what: &Hold<'_>) -> Result<Session, Failure> {
    let options = SessionOptions {
        ttl: what.ttl,
        ..SessionOptions::default()
    };
    if what.rejoins {
        open_when_available(client, options).await
    } else {
        open_within(client, options, what.wait).await
    }
}

/// Holds the lock until the command exits, a termination signal arrives, or the lock is lost.
async fn hold(
    held: Held,
    args: &[OsString],
    global: &Global,
    signals: &mut Signals,
) -> Result<Ended, Failure> {
    if !args.is_empty() {
        return supervise(held, args, signals).await;
    }
    held.announce(global.output)?;
    tokio::select! {
        () = held.stepping_down() => {}
        _ = signals.end() => return Ok(Ended::Finally(release_held(held, 0).await)),
    }
    if !held.is_transferred() {
        return Ok(Ended::Lost(Err(held.loss(held.lost().await))));
    }
    resign(held).await;
    Ok(Ended::SteppedDown)
}

/// Maps `LockHeld` to a timeout unless `--try` was given, since `--wait 0` also fails with it.
pub(crate) fn try_or_timeout_error(try_now: bool, error: Error) -> Error {
    match error {
        Error::LockHeld if !try_now => Error::WaitTimedOut,
        error => error,
    }
}

/// `cause` is why no server has responded lately, if none has.
fn not_acquired(name: &str, error: &Error, cause: Option<String>) -> Failure {
    let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
    let code = Failure::from(error.clone()).code;
    match error {
        Error::SessionLost(LossReason::SessionExpired) => Failure::new(
            UNREACHABLE,
            format!("no contact with the cluster while waiting for `{name}`{cause}"),
        ),
        Error::WaitTimedOut => Failure::new(code, format!("`{name}`: {error}{cause}")),
        _ => Failure::new(code, format!("`{name}`: {error}")),
    }
}

/// Runs the command and forwards signals to it. Releases the lock once the command has exited.
async fn supervise(held: Held, args: &[OsString], signals: &mut Signals) -> Result<Ended, Failure> {
    signals.listen_for(Signal::TSTP)?;
    let running = match Running::start(&held, args).await {
        Ok(running) => running,
        Err(failure) => {
            held.mark_failed();
            release_held(held, failure.code).await?;
            return Err(failure);
        }
    };
    let group = running.group();
    let mut is_stopping = false;
    let outcome = {
        let mut supervised = pin!(running.supervise(&held));
        loop {
            tokio::select! {
                outcome = &mut supervised => break outcome?,
                signal = signals.next() => match signal {
                    Signal::TSTP => suspend(group, || may_resume(&held)),
                    signal => {
                        is_stopping |= is_termination(signal);
                        group.signal(signal);
                    }
                },
            }
        }
    };
    let (ended, code) = match outcome {
        Outcome::Exited(code) => {
            if code != 0 && !is_stopping {
                held.mark_failed();
            }
            return Ok(Ended::Finally(release_held(held, code).await));
        }
        Outcome::SteppedDown(code) => {
            resign(held).await;
            (Ended::SteppedDown, code)
        }
        Outcome::Unrenewed => {
            if timeout(CLEANUP_TIMEOUT, held.release_held()).await.is_err() {
                tracing::debug!("release timed out; the session will expire");
            }
            (Ended::Lost(Ok(LOST)), LOST)
        }
        Outcome::Lost => (Ended::Lost(Ok(LOST)), LOST),
    };
    Ok(if is_stopping {
        Ended::Finally(Ok(code))
    } else {
        ended
    })
}

/// Lets the successor lead. If the leader was forced out, this ends the lock-delay.
async fn resign(held: Held) {
    let resigned = timeout(RELEASE_TIMEOUT, held.release_held()).await;
    tracing::debug!(?resigned, "stepped down");
}

/// Releases the lock after the command has exited with `code`.
async fn release_held(held: Held, code: u8) -> Result<u8, Failure> {
    let described = held.described();
    match timeout(RELEASE_TIMEOUT, held.release_held()).await {
        Ok(Ok(())) => Ok(code),
        // That member has not looked at the lock, so this is no sign of a loss.
        Ok(Err(error)) if error.is_login_rejection() => {
            output::report_line(&format!(
                "the {described} will be released when its session ends, since a member has \
                 rejected the login: {error}"
            ));
            Ok(code)
        }
        Ok(Err(error)) => Err(Failure::new(
            LOST,
            format!("{described} was lost before it was released: {error}"),
        )),
        Err(_) => {
            output::report_line(&format!(
                "timed out releasing the {described}; it will be released when its TTL expires"
            ));
            Ok(code)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn try_and_zero_wait_have_different_exit_codes() {
        let code = |try_now| Failure::from(try_or_timeout_error(try_now, Error::LockHeld)).code;
        assert_eq!((code(true), code(false)), (73, 124));
    }
}
