//! Runs a command under a lock or leadership, for `conclave lock` and `conclave elect`.
//!
//! The command and its descendants must exit before another client can acquire the lock. While
//! renewals succeed, the lock is held until they exit. If renewals fail, the processes get SIGTERM
//! in time to exit cleanly, and SIGKILL shortly before the client's deadline, which precedes the
//! cluster's.

use std::{ffi::OsString, io, pin::pin, time::Duration};

use conclave_client::{Client, Error, Leadership, LockGuard, LossReason, Session, SessionOptions};
use rustix::process::Signal;
use serde_json::json;
use tokio::{
    process::Child,
    time::{Instant, sleep, timeout},
};

use crate::{
    child::{blocker, group::Group, suspension::suspend, watchdog::Watchdog},
    common::{
        connect::{connect, open_when_available, open_within},
        failure::{Failure, LOST, UNREACHABLE},
        global::Global,
        namespace,
        output::{self, Format},
        process::{Signals, command, is_termination, not_started, signal_code},
        session::{CLEANUP_TIMEOUT, GUARD_NAME, GUARD_TOKEN},
        waiting,
    },
};

/// Maximum time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(5);
/// Maximum time between SIGKILL and the deadline.
const MARGIN_MAX: Duration = Duration::from_millis(250);
/// Deadline poll interval. Timers stop during system suspend, but the deadline does not.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for releasing the lock and closing the session; after it, they expire with the TTL.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

const LOCK: [&str; 3] = [
    "CONCLAVE_LOCK_NAME",
    "CONCLAVE_LOCK_KEY",
    "CONCLAVE_LOCK_TOKEN",
];
const ELECTION: [&str; 3] = [
    "CONCLAVE_ELECTION_NAME",
    "CONCLAVE_ELECTION_KEY",
    "CONCLAVE_ELECTION_TERM",
];

/// A held lock or leadership.
pub(crate) enum Held {
    /// A lock.
    Lock(LockGuard),
    /// Leadership.
    Leadership(Leadership),
}

impl Held {
    /// The kind and name, for messages.
    fn described(&self) -> String {
        match self {
            Self::Lock(guard) => format!(
                "lock `{}`",
                guard.names().collect::<Vec<_>>().join("` with `")
            ),
            Self::Leadership(leadership) => format!("leadership of `{}`", leadership.name()),
        }
    }

    fn session(&self) -> &Session {
        match self {
            Self::Lock(guard) => guard.session(),
            Self::Leadership(leadership) => leadership.session(),
        }
    }

    fn remaining(&self) -> Duration {
        match self {
            Self::Lock(guard) => guard.remaining(),
            Self::Leadership(leadership) => leadership.remaining(),
        }
    }

    async fn lost(&self) -> LossReason {
        match self {
            Self::Lock(guard) => guard.lost().await,
            Self::Leadership(leadership) => leadership.lost().await,
        }
    }

    async fn release_held(self) -> Result<(), Error> {
        match self {
            Self::Lock(guard) => guard.release().await,
            Self::Leadership(leadership) => leadership.resign().await,
        }
    }

    fn announce(&self, format: Format) -> Result<(), Failure> {
        let session = output::session_hex(self.session().id());
        let (key, number) = match self {
            Self::Lock(guard) => (guard.key(), guard.token()),
            Self::Leadership(leadership) => (leadership.key(), leadership.term()),
        };
        let text = output::shown(key);
        match (self, format) {
            (Self::Lock(_), Format::Table) => {
                output::text(&format!("key    {text}\ntoken  {number}\n"))?;
            }
            (Self::Leadership(_), Format::Table) => {
                output::text(&format!("key   {text}\nterm  {number}\n"))?;
            }
            (Self::Lock(guard), Format::Json) => {
                let mut shown = json!({
                    "lock": guard.name(),
                    "token": number,
                    "session_id": session,
                });
                if guard.names().nth(1).is_some() {
                    shown["with"] = guard.names().skip(1).collect();
                }
                output::put_bytes(&mut shown, "key", key);
                output::json(&shown)?;
            }
            (Self::Leadership(leadership), Format::Json) => {
                let mut shown = json!({
                    "election": leadership.name(),
                    "term": number,
                    "session_id": session,
                });
                output::put_bytes(&mut shown, "key", key);
                output::json(&shown)?;
            }
        }
        Ok(())
    }

    fn environment(&self) -> [(&'static str, String); 6] {
        let (variables, name, key, token) = match self {
            Self::Lock(guard) => (LOCK, guard.name(), guard.key(), guard.token()),
            Self::Leadership(leader) => (ELECTION, leader.name(), leader.key(), leader.term()),
        };
        let [name_variable, key_variable, token_variable] = variables;
        [
            (name_variable, name.to_owned()),
            (key_variable, String::from_utf8_lossy(key).into_owned()),
            (token_variable, token.to_string()),
            (GUARD_NAME, [namespace::get(), name].concat()),
            (GUARD_TOKEN, token.to_string()),
            ("CONCLAVE_SESSION", output::session_hex(self.session().id())),
        ]
    }
}

/// What to hold, and the command to run meanwhile.
pub(crate) struct Hold<'a> {
    pub(crate) names: &'a [&'a str],
    pub(crate) ttl: Duration,
    pub(crate) wait: Option<Duration>,
    /// Whether to wait out outages, and to start over after a loss.
    pub(crate) rejoins: bool,
    pub(crate) command: &'a [OsString],
}

/// How one session ended, with the outcome to exit with.
enum Ended {
    Finally(Result<u8, Failure>),
    /// The grant or the place in line was lost, so a new session could continue.
    Lost(Result<u8, Failure>),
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
    let mut signals = Signals::new()?;
    if what.ttl < conclave_client::FAILOVER_TTL_MIN {
        output::report_line("with a --ttl below 3s the command may be stopped when a server fails");
    }
    let client = connect(global)?;
    loop {
        let session = tokio::select! {
            opened = open_for(&client, what) => opened?,
            signal = signals.end() => return Ok(signal_code(signal.as_raw())),
        };
        let acquired = tokio::select! {
            acquired = acquire(&client, what.names, session.id(), request(&session)) => acquired,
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
            Ended::Lost(outcome) | Ended::Finally(outcome) => return outcome,
        }
    }
}

/// Timeout for diagnosing a failed acquisition.
const DIAGNOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Awaits the request of this session, and explains a long wait or a failure.
async fn acquire(
    client: &Client,
    names: &[&str],
    session: i64,
    request: impl Future<Output = Result<Held, Error>>,
) -> Result<Held, Ended> {
    let explain = async || blocker::describe(client, names, session).await;
    let error = match waiting::explained(request, explain).await {
        Ok(held) => return Ok(held),
        Err(error) => error,
    };
    let failure = not_acquired(&names.join("` with `"), &error, client.last_failure());
    if matches!(error, Error::LockHeld | Error::WaitTimedOut)
        && let Ok(Some(message)) =
            timeout(DIAGNOSE_TIMEOUT, blocker::plain_key(client, names)).await
    {
        output::report_line(&message);
    }
    Err(match error {
        Error::SessionLost(_) | Error::PlaceLost { .. } => Ended::Lost(Err(failure)),
        _ => Ended::Finally(Err(failure)),
    })
}

async fn open_for(client: &Client, what: &Hold<'_>) -> Result<Session, Failure> {
    let options = SessionOptions {
        ttl: what.ttl,
        ..SessionOptions::default()
    };
    match what.rejoins {
        true => open_when_available(client, options).await,
        false => open_within(client, options, what.wait).await,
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
    Ok(tokio::select! {
        reason = held.lost() => Ended::Lost(Err(lost(&held, &reason))),
        _ = signals.end() => Ended::Finally(release_held(held, 0).await),
    })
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

/// Runs the command, and terminates it if the lock is lost or about to be.
async fn supervise(held: Held, args: &[OsString], signals: &mut Signals) -> Result<Ended, Failure> {
    signals.listen_for(Signal::TSTP)?;
    let watchdog = Watchdog::start().await?;
    let group = watchdog.group();
    let mut child = match start(&held, args, group) {
        Ok(child) => child,
        Err(failure) => {
            watchdog.end().await;
            release_held(held, failure.code).await?;
            return Err(failure);
        }
    };
    let grace = grace(held.session().ttl());
    let margin = margin(held.session().ttl());
    let kept = format!("the {} is held until they exit", held.described());
    let mut finished = pin!(group.finished(&mut child, &kept));
    let mut is_stopping = false;
    let loss = loop {
        tokio::select! {
            code = &mut finished => {
                watchdog.end().await;
                return Ok(Ended::Finally(release_held(held, code?).await));
            }
            signal = signals.next() => match signal {
                Signal::TSTP => suspend(group, || held.remaining() > margin),
                signal => {
                    is_stopping |= is_termination(signal);
                    group.signal(signal);
                }
            },
            reason = loss_or_deadline(&held, grace + margin) => break reason,
        }
    };
    let failure = match &loss {
        Some(reason) => lost(&held, reason),
        // The lock is not lost yet, but would be if the command kept running.
        None => Failure::new(
            LOST,
            format!("{} lost: cannot renew it on any server", held.described()),
        ),
    };
    output::report_line(&format!("{}; stopping the command", failure.message));
    group.signal(Signal::TERM);
    let began = Instant::now();
    let time_left = || {
        let grace = grace.saturating_sub(began.elapsed());
        match loss {
            // The lock is already lost, so the deadline does not matter.
            Some(_) => grace,
            None => held.remaining().saturating_sub(margin).min(grace),
        }
    };
    if !ends_within(&mut finished, time_left).await {
        group.kill();
        // A process may have forked during the kill, so repeat until all have exited.
        while timeout(POLL_INTERVAL, &mut finished).await.is_err() {
            group.kill();
        }
    }
    watchdog.end().await;
    if loss.is_none() && timeout(CLEANUP_TIMEOUT, held.release_held()).await.is_err() {
        tracing::debug!("release timed out; the session will expire");
    }
    Ok(match is_stopping {
        true => Ended::Finally(Ok(failure.code)),
        false => Ended::Lost(Ok(failure.code)),
    })
}

fn start(held: &Held, args: &[OsString], group: Group) -> Result<Child, Failure> {
    let mut command = command(args);
    group.enroll(&mut command);
    command
        .envs(held.environment())
        .spawn()
        .map_err(|error| not_started(&args[0], &error))
}

/// Returns the reason once the lock is lost, or `None` once the deadline is only `lead` away.
async fn loss_or_deadline(held: &Held, lead: Duration) -> Option<LossReason> {
    loop {
        let left = held.remaining();
        let pause = left.saturating_sub(lead);
        if pause.is_zero() && !left.is_zero() {
            return None;
        }
        tokio::select! {
            biased;
            reason = held.lost() => return Some(reason),
            () = sleep(pause.min(POLL_INTERVAL)) => {}
        }
    }
}

/// Returns whether the command exits before the timeout. Polls the clock, like
/// [`loss_or_deadline`].
async fn ends_within(
    mut end: impl Future<Output = io::Result<u8>> + Unpin,
    time_left: impl Fn() -> Duration,
) -> bool {
    loop {
        let left = time_left();
        if timeout(left.min(POLL_INTERVAL), &mut end).await.is_ok() {
            return true;
        }
        if left <= POLL_INTERVAL {
            return false;
        }
    }
}

/// Releases the lock after the command has exited with `code`.
async fn release_held(held: Held, code: u8) -> Result<u8, Failure> {
    let described = held.described();
    match timeout(RELEASE_TIMEOUT, held.release_held()).await {
        Ok(Ok(())) => Ok(code),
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

fn lost(held: &Held, reason: &LossReason) -> Failure {
    Failure::new(LOST, format!("{} lost: {reason}", held.described()))
}

/// Time allowed for the command to exit after SIGTERM.
fn grace(ttl: Duration) -> Duration {
    GRACE_MAX.min(ttl / 4)
}

fn margin(ttl: Duration) -> Duration {
    MARGIN_MAX.min(ttl / 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn try_and_zero_wait_have_different_exit_codes() {
        let code = |try_now| Failure::from(try_or_timeout_error(try_now, Error::LockHeld)).code;
        assert_eq!((code(true), code(false)), (73, 124));
    }

    #[test]
    fn every_ttl_leaves_time_to_stop_the_command_before_the_session_expires() {
        for ttl_ms in [500, 1_000, 10_000, 60_000, 86_400_000] {
            let ttl = Duration::from_millis(ttl_ms);
            // Renewals start after a third of the TTL at the latest; the deadline is at 0.85 of it.
            assert!(grace(ttl) + margin(ttl) < ttl.mul_f64(0.85) - ttl / 3);
        }
    }
}
