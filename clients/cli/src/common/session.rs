//! Single-call sessions, and lookup of the lock or leadership that `--guard` refers to.

use std::env;
use std::time::Duration;

use clap::Args;
use conclave_client::{Error, Session, SessionOptions};
use tokio::time::timeout;

use crate::common::{
    connect::{connect, open_within},
    failure::{Failure, USAGE},
    global::Global,
    namespace, output,
    process::{Signals, signal_code},
};

/// The result of a call.
pub(crate) enum Ended<T> {
    Done(Result<T, Error>),
    /// A signal interrupted the call; holds the exit code.
    Stopped(u8),
}

/// Runs `work` in a new session named `purpose`, or after this process if that is empty. A signal
/// closes the session, cancelling its waits.
pub(crate) async fn in_session<T, F>(
    global: &Global,
    purpose: &str,
    signals: &mut Signals,
    work: impl FnOnce(Session) -> F,
) -> Result<Ended<T>, Failure>
where
    F: Future<Output = Result<T, Error>>,
{
    in_session_within(global, purpose, None, signals, work).await
}

/// Like [`in_session`], for work with the timeout `wait`, which also limits opening the session.
pub(crate) async fn in_session_within<T, F>(
    global: &Global,
    purpose: &str,
    wait: Option<Duration>,
    signals: &mut Signals,
    work: impl FnOnce(Session) -> F,
) -> Result<Ended<T>, Failure>
where
    F: Future<Output = Result<T, Error>>,
{
    let options = SessionOptions {
        name: output::plain(purpose).chars().take(60).collect(),
        ..SessionOptions::default()
    };
    let client = connect(global)?;
    let session = tokio::select! {
        opened = open_within(&client, options, wait) => opened?,
        // The call has not started, so a signal just exits.
        signal = signals.end() => return Err(Failure::new(signal_code(signal.as_raw()), "stopped")),
    };
    let ended = tokio::select! {
        done = work(session.clone()) => Ended::Done(done),
        signal = signals.end() => Ended::Stopped(signal_code(signal.as_raw())),
    };
    // The call is done, so use a short timeout. If no server responds, the session expires.
    timeout(CLEANUP_TIMEOUT, session.close()).await.ok();
    Ok(ended)
}

/// The options for writes that need a lock or leadership.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Guard {
    /// Write only if the innermost enclosing `conclave lock` or `conclave elect` is still held, and
    /// is exclusive.
    #[arg(long = "guard")]
    is_guarded: bool,
    /// Like --guard, but also for a shared lock or a semaphore.
    #[arg(long = "guard-shared", conflicts_with = "is_guarded")]
    allows_shared: bool,
}

/// The innermost enclosing `conclave lock` or `conclave elect`.
pub(crate) struct Grant {
    pub(crate) name: String,
    pub(crate) token: u64,
    pub(crate) may_be_shared: bool,
}

impl Guard {
    pub(crate) fn is_requested(self) -> bool {
        self.is_guarded || self.allows_shared
    }

    /// The grant that the write depends on, if any.
    pub(crate) fn grant(self) -> Result<Option<Grant>, Failure> {
        if !self.is_requested() {
            return Ok(None);
        }
        let token = env::var(GUARD_TOKEN).ok().and_then(|it| it.parse().ok());
        let (name, token) = env::var(GUARD_NAME).ok().zip(token).ok_or_else(|| {
            Failure::new(
                USAGE,
                "--guard and --guard-shared work only in commands run by `conclave lock` or `conclave elect`",
            )
        })?;
        let namespace = namespace::get();
        let Some(name) = name.strip_prefix(namespace).filter(|it| !it.is_empty()) else {
            let message = format!("--guard: `{name}` is outside the namespace `{namespace}`");
            return Err(Failure::new(USAGE, message));
        };
        Ok(Some(Grant {
            name: name.to_owned(),
            token,
            may_be_shared: self.allows_shared,
        }))
    }
}

/// Environment variables with the name and token of the innermost enclosing lock or election. The
/// name includes its namespace, since a command may use another one.
pub(crate) const GUARD_NAME: &str = "CONCLAVE_GUARD_NAME";

pub(crate) const GUARD_TOKEN: &str = "CONCLAVE_GUARD_TOKEN";

/// Short timeout for best-effort cleanup: closing a session or releasing a lock.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_millis(500);
