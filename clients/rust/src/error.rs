//! The client's error type, and conversions from server and connection errors.

use std::{collections::HashMap, panic::resume_unwind};

use tokio::task::JoinError;
use tonic::{Code, Status, metadata::MetadataValue};
use tonic_types::StatusExt as _;

use crate::{session_state::LossReason, throttle};

/// The domain of the error details that Conclave servers send.
pub(crate) const ERROR_DOMAIN: &str = "conclave.dev";
/// The reason for a call that the servers are too old for.
const UPGRADE_UNFINISHED: &str = "UPGRADE_UNFINISHED";
/// The message for a server before the oldest that the client supports.
pub(crate) const TOO_OLD: &str =
    "the server is too old for this client, which needs 0.1.7 or later; upgrade the servers";
/// How the message begins if a proxy rejects a request for its size.
pub(crate) const TOO_LARGE: &str = "the request is too large";
/// Follows the address of a server that knows nothing of a call's service.
pub(crate) const WRONG_PORT: &str = "does not serve Conclave's client API; it may be a peer port, a \
    metrics port or another server, such as etcd. The client port is 2379 by default";

/// The error returned by a failed call.
///
/// [`Error::is_retryable`] indicates whether a retry may succeed, and [`Error::may_have_applied`]
/// whether the call may have taken effect. Calls on a session need neither: they are retried until
/// the cluster responds or the session has ended.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A server address is invalid.
    #[error("invalid endpoint `{endpoint}`: {problem}")]
    InvalidEndpoint {
        /// The address as it was given.
        endpoint: String,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// A TLS file cannot be used.
    #[error("invalid TLS configuration: {message}")]
    Tls {
        /// The file, and what is wrong with it.
        message: String,
    },
    /// The TLS handshake with every server was rejected, by the server or by this client. The call
    /// had no effect.
    #[error("the TLS handshake failed: {message}")]
    Handshake {
        /// What is wrong with the certificate or the CA.
        message: String,
    },
    /// The request exceeds a limit or is malformed. For a job, the reason may also be `KEY_OF_DEAD_JOB`
    /// or `UNKNOWN_BATCH`.
    #[error("{message}")]
    InvalidArgument {
        /// A stable, machine-readable reason, such as `INVALID_NAME`.
        reason: String,
        /// A human-readable message.
        message: String,
    },
    /// The lock or leadership is already held, and the call was set not to wait.
    #[error("the lock or leadership is already held, or others are waiting for it")]
    LockHeld,
    /// The wait timed out before the lock was granted, the election was won, the counter reached
    /// the value, or the barrier opened.
    #[error("the wait timed out")]
    WaitTimedOut,
    /// The request was cancelled.
    #[error("the request was cancelled")]
    Cancelled,
    /// The pending request lost its place in the queue, for example because its key was deleted.
    #[error("the place in the queue was lost: {message}")]
    PlaceLost {
        /// How the place was lost.
        message: String,
    },
    /// This owner in this session already holds or is waiting for the lock or leadership. Tasks that
    /// should wait for each other need [`Client::lock`](crate::Client::lock), or different owners.
    #[error(
        "this owner in this session already holds or is waiting for the lock or leadership; tasks that \
         should wait for each other need `Client::lock`, or different owners"
    )]
    AlreadyContending,
    /// The grant with this token is not, or is no longer, held.
    #[error("not held with this token: {message}")]
    NotHolder {
        /// Details about the grant.
        message: String,
    },
    /// The lock is not held.
    #[error("the lock is not held")]
    NotHeld,
    /// The sum would be out of bounds; the counter is unchanged.
    #[error("the counter is at {value}, and the sum would be out of bounds")]
    OutOfBounds {
        /// The counter's current value.
        value: i64,
    },
    /// The counter does not have the expected value; it is unchanged.
    #[error("the counter is at {value}, not at the expected value")]
    NotExpected {
        /// The counter's current value.
        value: i64,
    },
    /// The queue has reached its job or byte limit, or is too large for the space that is left in
    /// the quota or on disk; nothing was enqueued.
    #[error(
        "the queue `{queue}` is full: it is at its own limit, or would take too much of the space that all queues share, in memory or on disk; see `conclave status`"
    )]
    QueueFull {
        /// The name of the queue.
        queue: String,
    },
    /// Jobs could wait for each other through their batches; nothing was enqueued.
    #[error("{message}")]
    #[non_exhaustive]
    DependencyCycle {
        /// The batch of the rejected job.
        batch: String,
        /// A human-readable message.
        message: String,
    },
    /// The claims on these jobs are stale: the jobs were completed, deleted or reassigned. A wait
    /// inside a job's handler also ends with this once the job has to stop.
    #[error("{}: stale claim: completed, deleted or reassigned", listed(.jobs))]
    ClaimLost {
        /// The job numbers.
        jobs: Vec<u64>,
    },
    /// The session has ended, and everything bound to it is lost.
    #[error("the session has ended: {0}")]
    SessionLost(LossReason),
    /// The lease does not exist, or has ended.
    #[error("lease not found: it was revoked, has expired, or never existed")]
    LeaseNotFound,
    /// The requested history has been compacted.
    #[error("{}", compacted_message(*.compacted))]
    Compacted {
        /// The lowest revision that can still be read or watched from; 0 if not reported.
        compacted: i64,
    },
    /// The servers are overloaded; the call had no effect.
    #[error("the servers are overloaded: {message}")]
    Overloaded {
        /// Which limit was reached.
        message: String,
    },
    /// No server could execute the call; it had no effect.
    #[error("the cluster is unavailable: {message}")]
    Unreachable {
        /// How the last attempt failed.
        message: String,
    },
    /// The call was sent, but its outcome is unknown.
    #[error("the call may have taken effect: {message}")]
    OutcomeUnknown {
        /// How the last attempt failed.
        message: String,
    },
    /// The runtime of the client has shut down, so no call can succeed any more. That happens to a
    /// client in a `static` when the first `#[tokio::test]` ends. A call that was under way may have
    /// taken effect.
    #[error(
        "the tokio runtime in which this client was created has shut down; create a client in each \
         runtime, or give it a lasting one with `ClientBuilder::runtime`"
    )]
    RuntimeStopped,
    /// [`LockRequest::run`](crate::LockRequest::run) had the lock, but lost it before the release. Its
    /// function may have run in part or in full. Inside the function of a lock, a leader or a slot, this
    /// is also the error of a write after the loss, which was not sent.
    #[error("the lock was lost while its function ran: {message}")]
    #[non_exhaustive]
    LockLost {
        /// How the lock was lost.
        message: String,
    },
    /// Any other server error. The reason `UPGRADE_UNFINISHED` means that the servers are too old: this
    /// client needs 0.1.7 or later, and 0.2.0 for the few calls that say so.
    #[error("{reason}: {message}")]
    Server {
        /// A stable, machine-readable reason, or the gRPC code.
        reason: String,
        /// A human-readable message.
        message: String,
    },
}

fn listed(jobs: &[u64]) -> String {
    let jobs: Vec<_> = jobs.iter().map(|job| format!("job {job}")).collect();
    jobs.join(", ")
}

fn compacted_message(compacted: i64) -> String {
    let what = match compacted {
        0 => "the history of that revision".to_owned(),
        compacted => format!("the history before revision {compacted}"),
    };
    format!("{what} has been compacted: read the current state and watch from the next revision")
}

impl Error {
    /// Whether retrying the call unchanged may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::LockHeld
            | Error::WaitTimedOut
            | Error::QueueFull { .. }
            | Error::Overloaded { .. }
            | Error::Unreachable { .. }
            | Error::OutcomeUnknown { .. } => true,
            Error::InvalidEndpoint { .. }
            | Error::Tls { .. }
            | Error::Handshake { .. }
            | Error::InvalidArgument { .. }
            | Error::Cancelled
            | Error::PlaceLost { .. }
            | Error::AlreadyContending
            | Error::NotHolder { .. }
            | Error::NotHeld
            | Error::OutOfBounds { .. }
            | Error::NotExpected { .. }
            | Error::DependencyCycle { .. }
            | Error::ClaimLost { .. }
            | Error::SessionLost(_)
            | Error::LeaseNotFound
            | Error::Compacted { .. }
            | Error::RuntimeStopped
            | Error::LockLost { .. }
            | Error::Server { .. } => false,
        }
    }

    /// Whether the call may have taken effect although it failed. After
    /// [`Error::SessionLost`], locks and leaderships are lost with their session, but jobs,
    /// counters and keys may have changed.
    pub fn may_have_applied(&self) -> bool {
        matches!(
            self,
            Error::OutcomeUnknown { .. }
                | Error::SessionLost(_)
                | Error::RuntimeStopped
                | Error::LockLost { .. }
        )
    }

    /// Whether the cluster rejected the credentials or their absence, and so has not looked at the request.
    #[doc(hidden)]
    pub fn is_login_rejection(&self) -> bool {
        match self {
            Error::InvalidArgument { message, .. } => message.contains("authentication failed"),
            Error::Server { reason, .. } => reason == "LOGIN_NEEDED" || self.is_login_over(),
            _ => false,
        }
    }

    /// Whether a server rejected the token or the certificate's user. Another one may accept them,
    /// since each has its own settings and keys. The etcd API has only a code for this.
    pub(crate) fn is_login_over(&self) -> bool {
        let reasons = ["LOGIN_OVER", "Unauthenticated"];
        matches!(self, Error::Server { reason, .. } if reasons.contains(&reason.as_str()))
    }

    /// The error of a read-only call, whose outcome is never unknown.
    pub(crate) fn of_read(self) -> Error {
        match self {
            Error::OutcomeUnknown { message } => Error::Unreachable { message },
            error => error,
        }
    }

    /// Whether the server has not looked at the request, because of the login or of its own version.
    pub(crate) fn is_turned_away(&self) -> bool {
        self.is_login_rejection() || self.is_old_server()
    }

    /// Whether the server is too old for this client.
    pub(crate) fn is_old_server(&self) -> bool {
        matches!(self, Error::Server { message, .. } if message.ends_with(TOO_OLD))
    }

    /// Whether the cluster has no space for the call.
    #[doc(hidden)]
    pub fn is_no_space(&self) -> bool {
        matches!(self, Error::Server { reason, .. } if reason == "NO_SPACE")
    }

    pub(crate) fn old_server(message: String) -> Error {
        let reason = UPGRADE_UNFINISHED.to_owned();
        Error::Server { reason, message }
    }
}

/// Whether a server has shown an old version, or does not know a method of the native API.
fn is_too_old(status: &Status) -> bool {
    let text = status.message();
    text == TOO_OLD
        || text == "request: there is none that this server knows"
        || text.starts_with("unknown method ") && text.contains(" for service conclave.v1.")
}

/// How one attempt failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The cluster rejected the call, and it is not repeated on another server.
    Rejected(Error),
    /// This server could not execute the call, and the attempt had no effect. `leader` is its
    /// leader hint, if any. `is_reached` is `true` if the error came from the server itself.
    NotApplied {
        message: String,
        is_reached: bool,
        leader: Option<String>,
    },
    /// This server is overloaded; the attempt had no effect.
    Overloaded { message: String },
    /// The attempt may have taken effect. `is_reached` as above.
    Unknown { message: String, is_reached: bool },
}

impl Failure {
    pub(crate) fn message(&self) -> String {
        match self {
            Failure::Rejected(error) => error.to_string(),
            Failure::NotApplied { message, .. }
            | Failure::Overloaded { message }
            | Failure::Unknown { message, .. } => message.clone(),
        }
    }

    /// See [`Error::is_login_over`].
    pub(crate) fn is_login_over(&self) -> bool {
        matches!(self, Failure::Rejected(error) if error.is_login_over())
    }

    pub(crate) fn is_old_server(&self) -> bool {
        matches!(self, Failure::Rejected(error) if error.is_old_server())
    }

    /// Whether the server itself reported the failure. If not, it may hang or be down.
    pub(crate) fn is_of_server(&self) -> bool {
        match self {
            Failure::Rejected(_) | Failure::Overloaded { .. } => true,
            Failure::NotApplied { is_reached, .. } | Failure::Unknown { is_reached, .. } => {
                *is_reached
            }
        }
    }

    /// The caller's error after the last attempt. `may_have_applied` refers to earlier attempts.
    pub(crate) fn into_error(self, may_have_applied: bool) -> Error {
        match self {
            Failure::Rejected(error) => error,
            Failure::Unknown { message, .. } => Error::OutcomeUnknown { message },
            Failure::NotApplied { message, .. } | Failure::Overloaded { message }
                if may_have_applied =>
            {
                Error::OutcomeUnknown { message }
            }
            Failure::NotApplied { message, .. } => Error::Unreachable { message },
            Failure::Overloaded { message } => Error::Overloaded { message },
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        if is_too_old(&status) {
            return Failure::Rejected(Error::old_server(TOO_OLD.to_owned()));
        }
        if let Some(failure @ (AuthFailure::Again | AuthFailure::Unreached)) =
            AuthFailure::of(&status)
        {
            return Failure::NotApplied {
                message: status.message().to_owned(),
                is_reached: failure == AuthFailure::Again,
                leader: None,
            };
        }
        let message = || status.message().to_owned();
        let Some(info) = status
            .get_details_error_info()
            .filter(|info| info.domain == ERROR_DOMAIN)
        else {
            return etcd(&status).unwrap_or_else(|| unexplained(&status));
        };
        match info.reason.as_str() {
            "NOT_LEADER" | "NOT_AGREED" | "SHUTTING_DOWN" => Failure::NotApplied {
                message: message(),
                is_reached: true,
                leader: info.metadata.get("leader").cloned(),
            },
            // Both limits clear as other requests finish.
            "OVERLOADED" | "TOO_MANY_REQUESTS" => Failure::Overloaded { message: message() },
            // A server with an internal error shuts down; the request may have been applied.
            "OUTCOME_UNKNOWN" | "INTERNAL" => Failure::Unknown {
                message: message(),
                is_reached: true,
            },
            _ => Failure::Rejected(rejection(&info.reason, message(), &info.metadata)),
        }
    }
}

/// Maps a Conclave server's error reason to the caller's error.
fn rejection(reason: &str, message: String, details: &HashMap<String, String>) -> Error {
    let detail = |name: &str| details.get(name).map_or("", String::as_str);
    let value = || detail("value").parse().unwrap_or_default();
    throttle::warn(detail("obstacle"));
    match reason {
        "OUT_OF_BOUNDS" => Error::OutOfBounds { value: value() },
        "NOT_EXPECTED" => Error::NotExpected { value: value() },
        "QUEUE_FULL" => Error::QueueFull {
            queue: detail("queue").to_owned(),
        },
        "DEPENDENCY_CYCLE" => Error::DependencyCycle {
            batch: detail("batch").to_owned(),
            message,
        },
        "STALE_CLAIMS" => Error::ClaimLost {
            jobs: detail("jobs")
                .split(',')
                .filter_map(|job| job.parse().ok())
                .collect(),
        },
        "LOCK_HELD" => Error::LockHeld,
        "WAIT_TIMED_OUT" => Error::WaitTimedOut,
        "CANCELLED" => Error::Cancelled,
        "PLACE_LOST" => Error::PlaceLost { message },
        "ALREADY_CONTENDING" => Error::AlreadyContending,
        "NOT_HOLDER" => Error::NotHolder { message },
        "NOT_HELD" => Error::NotHeld,
        "LEASE_NOT_FOUND" => Error::LeaseNotFound,
        // The cluster keeps no record of sessions that ended long ago.
        "SESSION_EXPIRED" | "SESSION_NOT_FOUND" => Error::SessionLost(LossReason::SessionExpired),
        "SESSION_CLOSED" => Error::SessionLost(LossReason::SessionClosed),
        "SESSION_SUPERSEDED" | "ATTACHMENT_CHANGED" => Error::SessionLost(LossReason::Superseded),
        "SESSION_REVOKED" => Error::SessionLost(LossReason::Revoked),
        _ if reason.starts_with("INVALID_")
            || matches!(reason, "KEY_OF_DEAD_JOB" | "UNKNOWN_BATCH") =>
        {
            Error::InvalidArgument {
                reason: reason.to_owned(),
                message,
            }
        }
        _ => Error::Server {
            reason: reason.to_owned(),
            message,
        },
    }
}

/// Translates etcd API errors, which have fixed messages instead of reasons. Conclave servers add a
/// reason where it determines whether the call took effect. Returns `None` for errors that say
/// nothing about the call itself; [`unexplained`] handles those.
fn etcd(status: &Status) -> Option<Failure> {
    let text = status.message().strip_prefix("etcdserver: ")?;
    let message = status.message().to_owned();
    let rejected = |error| Some(Failure::Rejected(error));
    match (text, status.code()) {
        ("no leader" | "not capable" | "rpc not supported for learner", _) => {
            Some(Failure::NotApplied {
                message,
                is_reached: true,
                leader: None,
            })
        }
        // etcd uses this text with more than one code.
        ("too many requests", _) => Some(Failure::Overloaded { message }),
        ("requested lease not found", _) => rejected(Error::LeaseNotFound),
        ("mvcc: required revision has been compacted", _) => {
            rejected(Error::Compacted { compacted: 0 })
        }
        ("mvcc: database space exceeded", _) => rejected(Error::Server {
            reason: "NO_SPACE".to_owned(),
            message: with_cause(status),
        }),
        ("user name is empty", _) => rejected(Error::Server {
            reason: "LOGIN_NEEDED".to_owned(),
            message: "authentication required".to_owned(),
        }),
        ("permission denied", _) => rejected(Error::Server {
            reason: "PERMISSION_DENIED".to_owned(),
            message,
        }),
        // The status codes of these two would imply an unknown outcome.
        ("unhealthy cluster", _) => rejected(Error::Server {
            reason: "NO_MAJORITY".to_owned(),
            message: "this change could cause a loss of quorum; first start or remove the members \
                that are down, or add a member, or wait until `conclave status` shows no missing \
                job bodies"
                .to_owned(),
        }),
        ("re-configuration failed due to not enough started members", _) => {
            rejected(Error::Server {
                reason: "NO_MAJORITY".to_owned(),
                message: "too few voting members would remain".to_owned(),
            })
        }
        (_, Code::InvalidArgument) => rejected(Error::InvalidArgument {
            reason: "INVALID_ARGUMENT".to_owned(),
            message,
        }),
        // The server is up, but does not know the outcome of the call.
        (_, Code::Unavailable) => Some(Failure::Unknown {
            message,
            is_reached: true,
        }),
        (_, Code::OutOfRange) => rejected(Error::Server {
            reason: "OUT_OF_RANGE".to_owned(),
            message,
        }),
        _ => None,
    }
}

/// etcd's message, and the cause if the server has named one.
fn with_cause(status: &Status) -> String {
    let cause = status.metadata().get_bin(conclave_proto::CAUSE_TRAILER);
    match cause.and_then(|it| it.to_bytes().ok()) {
        Some(cause) => format!("{}: {}", status.message(), String::from_utf8_lossy(&cause)),
        None => status.message().to_owned(),
    }
}

/// Translates a status without a known reason: from the connection, tonic or a foreign server.
fn unexplained(status: &Status) -> Failure {
    let message = describe(status);
    if never_connected(status) {
        return Failure::NotApplied {
            message,
            is_reached: false,
            leader: None,
        };
    }
    match status.code() {
        Code::Unknown
        | Code::Unavailable
        | Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Aborted
        | Code::Internal => Failure::Unknown {
            message,
            is_reached: false,
        },
        // The server reset the stream (ENHANCE_YOUR_CALM), and may have applied the call.
        Code::ResourceExhausted if causes(status).next().is_some() => Failure::Unknown {
            message,
            is_reached: false,
        },
        // gRPC uses the same code for a request that is too large, which no retry can change.
        Code::ResourceExhausted if !message.contains("larger than max") => {
            Failure::Overloaded { message }
        }
        code => Failure::Rejected(Error::Server {
            reason: format!("{code:?}"),
            message,
        }),
    }
}

fn never_connected(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<tonic::ConnectError>())
}

/// The message with the innermost cause, which is the most specific one.
pub(crate) fn describe(status: &Status) -> String {
    if let Some(reason) = std::error::Error::source(status).and_then(conclave_tls::explain) {
        return reason;
    }
    match causes(status).last() {
        Some(cause) if !status.message().contains(&cause.to_string()) => {
            format!("{}: {cause}", status.message())
        }
        _ => status.message().to_owned(),
    }
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
}

/// The result of a call that a background task made. A shutdown of the runtime cancels such tasks.
pub(crate) fn joined<T>(ended: Result<Result<T, Error>, JoinError>) -> Result<T, Error> {
    ended.unwrap_or_else(|error| match error.try_into_panic() {
        Ok(panic) => resume_unwind(panic),
        Err(_) => Err(Error::RuntimeStopped),
    })
}

/// The error for an argument that the client rejects by itself.
pub(crate) fn invalid(message: String) -> Error {
    Error::InvalidArgument {
        reason: "INVALID_ARGUMENT".to_owned(),
        message,
    }
}

/// The error for a response that lacks a required field.
pub(crate) fn incomplete(field: &str) -> Error {
    Error::Server {
        reason: "INCOMPLETE_ANSWER".to_owned(),
        message: format!("the response is missing `{field}`"),
    }
}

/// Client-internal metadata that tags an error with its [`AuthFailure`]. No server sends it.
pub(crate) const AUTH_FAILURE_HEADER: &str = "conclave-login";

/// Why a call was not executed for lack of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuthFailure {
    /// The next attempt logs in again.
    Again,
    /// The server could not be reached for the login.
    Unreached,
    /// The cluster rejects this user.
    Rejected,
}

impl AuthFailure {
    const ALL: [(Self, &str); 3] = [
        (Self::Again, "again"),
        (Self::Unreached, "unreached"),
        (Self::Rejected, "refused"),
    ];

    /// `None` if the error has other causes.
    pub(crate) fn of(status: &Status) -> Option<Self> {
        let found = status.metadata().get(AUTH_FAILURE_HEADER)?;
        let mut all = Self::ALL.iter();
        all.find(|(_, text)| found == text).map(|(it, _)| *it)
    }

    pub(crate) fn text(self) -> &'static str {
        let mut all = Self::ALL.iter();
        all.find(|(it, _)| *it == self).map_or("", |(_, text)| text)
    }

    /// Classifies the error of a failed login.
    pub(crate) fn of_login(status: &Status) -> Self {
        match status.code() {
            Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::PermissionDenied
            | Code::Unauthenticated => Self::Rejected,
            _ if Self::of(status).is_some() || std::error::Error::source(status).is_some() => {
                Self::Unreached
            }
            _ => Self::Again,
        }
    }

    pub(crate) fn mark(self, status: &mut Status) {
        let text = MetadataValue::from_static(self.text());
        status.metadata_mut().insert(AUTH_FAILURE_HEADER, text);
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    fn explained(code: Code, reason: &str, metadata: &[(&str, &str)]) -> Failure {
        let metadata: HashMap<String, String> = metadata
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        let details = ErrorDetails::with_error_info(reason, ERROR_DOMAIN, metadata);
        Status::with_error_details(code, "in words", details).into()
    }

    #[test]
    fn server_error_reasons_tell_whether_a_call_can_be_retried() {
        let not_leader = explained(Code::Unavailable, "NOT_LEADER", &[("leader", "b:1")]);
        assert!(matches!(not_leader, Failure::NotApplied { leader: Some(l), .. } if l == "b:1"));
        let unknown = explained(Code::Unavailable, "OUTCOME_UNKNOWN", &[]);
        assert!(unknown.into_error(false).may_have_applied());
        let expired = explained(Code::FailedPrecondition, "SESSION_EXPIRED", &[]);
        assert!(matches!(
            expired,
            Failure::Rejected(Error::SessionLost(LossReason::SessionExpired))
        ));
        let invalid = explained(Code::InvalidArgument, "INVALID_NAME", &[]);
        assert!(!invalid.into_error(false).is_retryable());
        let overloaded = explained(Code::ResourceExhausted, "OVERLOADED", &[]);
        assert!(overloaded.into_error(true).may_have_applied());
    }

    #[test]
    fn etcd_error_texts_tell_whether_a_call_may_have_been_applied() {
        let failure = |code, text: &str| Failure::from(Status::new(code, text));
        let no_leader = failure(Code::Unavailable, "etcdserver: no leader");
        assert!(matches!(
            no_leader,
            Failure::NotApplied {
                is_reached: true,
                ..
            }
        ));
        // Conclave adds a reason. The message alone does not say whether the call took effect.
        let text = "etcdserver: server stopped";
        let details = ErrorDetails::with_error_info("SHUTTING_DOWN", ERROR_DOMAIN, []);
        let stopped = Status::with_error_details(Code::Unavailable, text, details);
        assert!(matches!(stopped.into(), Failure::NotApplied { .. }));
        let stopped = failure(Code::Unavailable, text);
        assert!(matches!(stopped, Failure::Unknown { .. }));
        let late = failure(Code::Unavailable, "etcdserver: request timed out");
        assert!(matches!(
            late,
            Failure::Unknown {
                is_reached: true,
                ..
            }
        ));
        let busy = failure(Code::Unknown, "etcdserver: too many requests");
        assert!(matches!(busy, Failure::Overloaded { .. }));
        let gone = failure(Code::NotFound, "etcdserver: requested lease not found");
        assert!(matches!(gone, Failure::Rejected(Error::LeaseNotFound)));
        let full = "etcdserver: mvcc: database space exceeded";
        let full = failure(Code::ResourceExhausted, full).into_error(true);
        assert!(!full.is_retryable() && !full.may_have_applied());
        assert!(!compacted_message(0).contains('0') && compacted_message(7).contains("revision 7"));
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        let compacted = failure(Code::OutOfRange, compacted);
        assert!(matches!(
            compacted,
            Failure::Rejected(Error::Compacted { .. })
        ));
        let other = failure(Code::PermissionDenied, "etcdserver: permission denied");
        assert!(matches!(other, Failure::Rejected(Error::Server { .. })));
    }

    #[test]
    fn an_error_without_a_reason_means_that_the_call_may_have_been_applied() {
        let lost: Failure = Status::unavailable("connection reset").into();
        assert!(matches!(lost, Failure::Unknown { .. }));
        let full = Status::resource_exhausted("too many connections");
        let mut cut = full.clone();
        assert!(matches!(full.into(), Failure::Overloaded { .. }));
        cut.set_source(std::sync::Arc::new(std::io::Error::other("calm down")));
        assert!(matches!(cut.into(), Failure::Unknown { .. }));
        let foreign: Failure = Status::unimplemented("no such service").into();
        assert!(matches!(foreign, Failure::Rejected(Error::Server { .. })));
        let refused = tonic::ConnectError("refused".into());
        let refused: Failure = Status::from_error(Box::new(refused)).into();
        assert!(matches!(refused, Failure::NotApplied { .. }));
    }
}
