//! Maps the errors of the native API's handlers to gRPC statuses. Worker streams
//! (`api/native/queue/work.rs`) also map some themselves, and transport errors, such as an expired
//! deadline or a truncated frame, get their status where they occur.
//!
//! Each status built here carries a `google.rpc.ErrorInfo` with the domain [`DOMAIN`], a stable
//! reason, and metadata:
//!
//! - `may_have_applied`: `true` or `false`; present if the state machine did not respond;
//! - `leader`: the leader's client address, where useful;
//! - `token`, `forced`, `loss`, `detail`, `attachment`, `obstacle`: depend on the reason.
#![deny(clippy::wildcard_enum_match_arm)]

use std::collections::HashMap;

use conclave_core::{
    apply_version::APPLY_VERSION_SERVED_MIN, auth::Denied, keyspace::RevisionError, limits,
    replica::Failure, requests::NotRun, session::EndReason,
};
use conclave_primitives::{
    coordinator::Rejection,
    described::{Kind, session_ended},
    name,
};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The domain of every reason.
pub(crate) const DOMAIN: &str = "conclave.dev";
/// The text of [`ApiError::NoUsers`].
pub(crate) const NO_USERS: &str = "the cluster has no users, so this server serves only its own machine; \
    run `conclave auth enable --create-root` there, or start it with CONCLAVE_TRUSTED_NETWORK=clients";

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum ApiError {
    /// The request is invalid and was not submitted.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// Like `Invalid`, with a message built for this request.
    #[error("{0}")]
    Wrong(String),
    /// The session is not alive.
    #[error("{}", session_ended(*.0).text)]
    SessionEnded(EndReason),
    /// The request needs a session, and names none.
    #[error("session not found: session_id is missing; open a session first")]
    NoSession,
    /// The named schedule does not exist.
    #[error("there is no schedule with this name")]
    NoSchedule,
    /// A raise of timestamps to this many hours ahead needs `force`.
    #[error(
        "the timestamp is more than {0} hours ahead of the clock, and a raise cannot be undone; \
         force it if that is intended"
    )]
    TooFarAhead(u64),
    /// The term has ended, but the wanted successor does not lead.
    #[error("the transfer failed: {0}")]
    TransferFailed(&'static str),
    /// The request was not run because of its session's request state.
    #[error("{}", not_run(*.0))]
    NotRun(NotRun),
    /// Authentication or authorization failed.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// [`Denied::LoginOver`], with the cause for which a token or a certificate is not accepted.
    #[error("{0}")]
    LoginRejected(String),
    /// This member cannot verify a token, but another may. Clients treat it like a missing leader,
    /// since released ones would give up their locks on a reason that they do not know. It names no
    /// leader, which may be this member.
    #[error("{0}")]
    NoIssuerKeys(String),
    /// The login ended while a call waited or a stream was open. Unlike [`Denied::LoginOver`], the
    /// request may have taken effect, and clients retry it.
    #[error("the login became invalid during the call: log in again and retry")]
    LoginEnded,
    /// The state machine rejected the request.
    #[error("{}", .0.describe().text)]
    Rejected(Rejection),
    /// Like `Rejected`, after waiting in a queue. The queue position is lost.
    #[error("{}", .0.describe().text)]
    WaitEnded(Rejection),
    /// A lock or leadership was not granted, and this sentence names the key that blocks it.
    #[error("{}: {}", .0.describe().text, .1)]
    Blocked(Box<Rejection>, String),
    /// A revision that cannot be read or compacted.
    #[error(transparent)]
    Revision(#[from] RevisionError),
    /// The state is at its quota, and the command would grow it.
    #[error(
        "storage quota reached, or disks nearly full: drain or purge queues, delete counters or keys \
         (see `conclave kv usage`), compact, raise the quota or free disk space; then clear the alarm if `conclave status` shows one"
    )]
    NoSpace,
    /// This attempt got no response from the state machine.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// This member cannot authorize calls yet. Clients treat it like a missing leader.
    #[error("this member is catching up after its start")]
    CatchingUp,
    /// Nothing is granted for this many more seconds. Clients treat it like a missing leader.
    #[error(
        "the cluster was restored, and grants nothing for another {0} s, so that former holders can stop"
    )]
    AwaitsFormerHolders(u64),
    /// See [`crate::auth::other_hosts`].
    #[error("{NO_USERS}")]
    NoUsers,
    /// Likewise, because its data has an apply version that is not served.
    #[error(
        "this member has the data of an earlier release, and serves only once the cluster has switched \
         to apply version {APPLY_VERSION_SERVED_MIN}; start the other members, and finish their upgrade"
    )]
    AwaitsVersion,
    /// The client read a stream too slowly and its queue overflowed.
    #[error("the stream was read too slowly and missed events")]
    SlowReader,
    /// A bug in this server.
    #[error("internal error: {0}")]
    Internal(&'static str),
}

impl ApiError {
    /// The gRPC status; `leader` is the client address of the leader.
    pub(crate) fn into_status(self, leader: Option<&str>) -> Status {
        self.status_with(self.to_string(), leader)
    }

    /// The same with another message.
    pub(crate) fn status_with(&self, message: String, leader: Option<&str>) -> Status {
        let mut metadata = self.metadata();
        if let (Some(leader), Self::Failed(_) | Self::CatchingUp | Self::AwaitsVersion) =
            (leader, self)
        {
            metadata.insert("leader".to_owned(), leader.to_owned());
        }
        let (code, reason) = self.code_and_reason();
        let details = ErrorDetails::with_error_info(reason, DOMAIN, metadata);
        Status::with_error_details(code, message, details)
    }

    /// The codes and reasons that clients rely on.
    fn code_and_reason(&self) -> (Code, &'static str) {
        match self {
            Self::Invalid(invalid) => (Code::InvalidArgument, invalid_reason(*invalid)),
            Self::Wrong(_) => (Code::InvalidArgument, "INVALID_ARGUMENT"),
            Self::TooFarAhead(_) => (Code::FailedPrecondition, "TOO_FAR_AHEAD"),
            Self::SessionEnded(end) => {
                let described = session_ended(*end);
                (code_of(described.kind), described.reason)
            }
            Self::NoSession => Self::SessionEnded(EndReason::Unknown).code_and_reason(),
            Self::Rejected(rejection) | Self::WaitEnded(rejection) => {
                let described = rejection.describe();
                (code_of(described.kind), described.reason)
            }
            Self::Blocked(rejection, _) => Self::Rejected(*rejection.clone()).code_and_reason(),
            Self::NoSchedule => (Code::NotFound, "NO_SCHEDULE"),
            Self::TransferFailed(_) => (Code::Aborted, "TRANSFER_FAILED"),
            Self::NotRun(why) => not_run_status(*why),
            Self::Denied(why) => match why {
                Denied::Nobody => (Code::Unauthenticated, "LOGIN_NEEDED"),
                Denied::LoginOver => (Code::Unauthenticated, "LOGIN_OVER"),
                Denied::NotPermitted => (Code::PermissionDenied, "PERMISSION_DENIED"),
            },
            Self::LoginRejected(_) => Self::Denied(Denied::LoginOver).code_and_reason(),
            Self::Revision(RevisionError::Compacted { .. }) => {
                (Code::OutOfRange, "REVISION_COMPACTED")
            }
            Self::Revision(RevisionError::Future { .. }) => (Code::OutOfRange, "REVISION_FUTURE"),
            Self::NoSpace => (Code::ResourceExhausted, "NO_SPACE"),
            Self::Failed(failure) => match failure {
                Failure::NotLeader { .. } => (Code::Unavailable, "NOT_LEADER"),
                Failure::NotAgreed => (Code::Unavailable, "NOT_AGREED"),
                Failure::Overloaded => (Code::ResourceExhausted, "OVERLOADED"),
                Failure::OutcomeUnknown => (Code::Unavailable, "OUTCOME_UNKNOWN"),
                Failure::ShuttingDown => (Code::Unavailable, "SHUTTING_DOWN"),
            },
            Self::CatchingUp
            | Self::AwaitsVersion
            | Self::AwaitsFormerHolders(_)
            | Self::NoIssuerKeys(_) => (Code::Unavailable, "NOT_LEADER"),
            Self::NoUsers => (Code::PermissionDenied, "NO_USERS"),
            Self::LoginEnded => (Code::Unavailable, "OUTCOME_UNKNOWN"),
            Self::SlowReader => (Code::ResourceExhausted, "OVERLOADED"),
            Self::Internal(_) => (Code::Internal, "INTERNAL"),
        }
    }

    fn metadata(&self) -> HashMap<String, String> {
        let pairs = match self {
            Self::Invalid(_)
            | Self::Wrong(_)
            | Self::SessionEnded(_)
            | Self::NoSession
            | Self::NoSchedule
            | Self::TransferFailed(_)
            | Self::TooFarAhead(_)
            | Self::Denied(_)
            | Self::LoginRejected(_)
            | Self::Revision(_)
            | Self::NoUsers
            | Self::NoSpace => vec![],
            Self::Rejected(rejection) | Self::WaitEnded(rejection) => rejection.describe().details,
            Self::Blocked(_, obstacle) => vec![("obstacle", obstacle.clone())],
            Self::NotRun(NotRun::Attached { attachment }) => {
                vec![("attachment", attachment.to_string())]
            }
            Self::NotRun(_) => vec![],
            Self::Failed(failure) => {
                vec![("may_have_applied", failure.may_have_applied().to_string())]
            }
            Self::SlowReader
            | Self::CatchingUp
            | Self::AwaitsVersion
            | Self::AwaitsFormerHolders(_)
            | Self::NoIssuerKeys(_) => {
                vec![("may_have_applied", false.to_string())]
            }
            Self::LoginEnded | Self::Internal(_) => {
                vec![("may_have_applied", true.to_string())]
            }
        };
        pairs
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    }
}

fn invalid_reason(invalid: Invalid) -> &'static str {
    match invalid {
        Invalid::Lock(invalid) => invalid.describe().reason,
        Invalid::Ttl => "INVALID_TTL",
        Invalid::LockDelay => "INVALID_LOCK_DELAY",
        Invalid::SessionName => "INVALID_NAME",
        Invalid::SessionMetadata => "INVALID_SESSION_METADATA",
        Invalid::Argument(_) => "INVALID_ARGUMENT",
    }
}

fn code_of(kind: Kind) -> Code {
    match kind {
        Kind::InvalidArgument => Code::InvalidArgument,
        Kind::NotFound => Code::NotFound,
        Kind::AlreadyExists => Code::AlreadyExists,
        Kind::FailedPrecondition => Code::FailedPrecondition,
        Kind::ResourceExhausted => Code::ResourceExhausted,
        Kind::DeadlineExceeded => Code::DeadlineExceeded,
        Kind::Aborted => Code::Aborted,
        Kind::Cancelled => Code::Cancelled,
    }
}

fn not_run_status(why: NotRun) -> (Code, &'static str) {
    match why {
        NotRun::Over => (Code::FailedPrecondition, "STALE_REQUEST"),
        NotRun::Superseded => (Code::FailedPrecondition, "SESSION_SUPERSEDED"),
        NotRun::TooMany => (Code::ResourceExhausted, "TOO_MANY_REQUESTS"),
        NotRun::WrongSecret => (Code::PermissionDenied, "WRONG_SECRET"),
        NotRun::Attached { .. } => (Code::FailedPrecondition, "ATTACHMENT_CHANGED"),
        NotRun::UpgradeUnfinished => (Code::FailedPrecondition, "UPGRADE_UNFINISHED"),
    }
}

fn not_run(why: NotRun) -> &'static str {
    match why {
        NotRun::Over => "the request has already ended and will not run (again)",
        NotRun::Superseded => "another client process has attached to the session",
        NotRun::TooMany => "the session has too many requests in flight",
        NotRun::WrongSecret => "wrong session secret",
        NotRun::Attached { .. } => "the session has a different current attachment",
        NotRun::UpgradeUnfinished => {
            "the upgrade is not finished: not all members run a version that supports this \
             request, or a member is holding the upgrade"
        }
    }
}

/// What is wrong with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Invalid {
    /// A name, owner, reason or value of a lock or election.
    #[error(transparent)]
    Lock(#[from] name::Invalid),
    /// The TTL of a session.
    #[error(
        "ttl_ms must be {} to {}, or 0",
        limits::SESSION_TTL_MS_MIN,
        limits::SESSION_TTL_MS_MAX
    )]
    Ttl,
    /// The delay of a lock.
    #[error("lock_delay_ms must be at most {}", limits::LOCK_DELAY_MS_MAX)]
    LockDelay,
    /// The name of a session.
    #[error("name is longer than {} bytes", limits::SESSION_NAME_BYTES_MAX)]
    SessionName,
    /// The metadata of a session.
    #[error(
        "metadata has more than {} entries or {} bytes",
        limits::SESSION_METADATA_ENTRIES_MAX,
        limits::SESSION_METADATA_BYTES_MAX
    )]
    SessionMetadata,
    /// Anything else.
    #[error("{0}")]
    Argument(&'static str),
}

#[cfg(test)]
mod tests {
    use conclave_core::{
        ids::{NodeId, SessionId},
        system::ForcedRelease,
    };

    use conclave_primitives::{
        contention::{LossReason, Rejection as R},
        name,
    };

    use super::*;

    fn rejected(rejection: R) -> ApiError {
        ApiError::Rejected(Rejection::Contention(rejection))
    }

    fn forced() -> ForcedRelease {
        ForcedRelease {
            session: SessionId(7),
            token: 9,
            lock: "deploy".to_owned(),
            owner: String::new(),
            reason: "stuck".to_owned(),
        }
    }

    /// The parts that clients of any language rely on: code, reason, metadata.
    fn described(error: ApiError) -> String {
        let status = error.into_status(Some("http://h:1"));
        let info = status
            .get_details_error_info()
            .expect("every status has it");
        assert_eq!(info.domain, DOMAIN);
        assert!(!status.message().is_empty());
        let mut metadata: Vec<String> = info
            .metadata
            .iter()
            .map(|(key, value)| format!(" {key}={value}"))
            .collect();
        metadata.sort();
        format!("{:?} {}{}", status.code(), info.reason, metadata.concat())
    }

    #[test]
    fn errors_of_invalid_requests_name_the_field() {
        let table: [(Invalid, &str); 14] = [
            (Invalid::LockDelay, "INVALID_LOCK_DELAY"),
            (name::Invalid::NameEmpty.into(), "INVALID_NAME"),
            (name::Invalid::NameTooLong.into(), "INVALID_NAME"),
            (name::Invalid::NameWithZero.into(), "INVALID_NAME"),
            (name::Invalid::NameReserved.into(), "INVALID_NAME"),
            (name::Invalid::OwnerTooLong.into(), "INVALID_OWNER"),
            (name::Invalid::ReasonEmpty.into(), "INVALID_REASON"),
            (name::Invalid::ReasonTooLong.into(), "INVALID_REASON"),
            (name::Invalid::ValueTooLong.into(), "INVALID_VALUE"),
            (name::Invalid::ValueOfLock.into(), "INVALID_VALUE"),
            (Invalid::Ttl, "INVALID_TTL"),
            (Invalid::SessionName, "INVALID_NAME"),
            (Invalid::SessionMetadata, "INVALID_SESSION_METADATA"),
            (Invalid::Argument("x"), "INVALID_ARGUMENT"),
        ];
        for (invalid, reason) in table {
            assert_eq!(
                described(invalid.into()),
                format!("InvalidArgument {reason}"),
                "{invalid:?}"
            );
        }
    }

    #[test]
    fn failures_report_whether_the_request_may_have_applied() {
        let not_leader = Failure::NotLeader {
            leader: Some(NodeId(1)),
        };
        let here = "leader=http://h:1";
        let table: [(ApiError, String); 6] = [
            (
                not_leader.into(),
                format!("Unavailable NOT_LEADER {here} may_have_applied=false"),
            ),
            (
                Failure::Overloaded.into(),
                format!("ResourceExhausted OVERLOADED {here} may_have_applied=false"),
            ),
            (
                Failure::OutcomeUnknown.into(),
                format!("Unavailable OUTCOME_UNKNOWN {here} may_have_applied=true"),
            ),
            (
                Failure::ShuttingDown.into(),
                format!("Unavailable SHUTTING_DOWN {here} may_have_applied=false"),
            ),
            (
                ApiError::SlowReader,
                "ResourceExhausted OVERLOADED may_have_applied=false".to_owned(),
            ),
            (
                ApiError::Internal("x"),
                "Internal INTERNAL may_have_applied=true".to_owned(),
            ),
        ];
        for (error, expected) in table {
            let shown = format!("{error:?}");
            assert_eq!(described(error), expected, "{shown}");
        }
    }

    #[test]
    fn compacted_and_future_revisions_have_different_errors() {
        let (asked, compacted, newest) = (3, 4, 2);
        let gone = RevisionError::Compacted { asked, compacted };
        let future = RevisionError::Future { asked, newest };
        assert_eq!(described(gone.into()), "OutOfRange REVISION_COMPACTED");
        assert_eq!(described(future.into()), "OutOfRange REVISION_FUTURE");
    }

    #[test]
    fn a_full_quota_has_its_own_error_reason() {
        assert_eq!(described(ApiError::NoSpace), "ResourceExhausted NO_SPACE");
    }

    #[test]
    fn every_request_reports_an_ended_session_with_the_same_error() {
        for (end, expected) in [
            (EndReason::Unknown, "NotFound SESSION_NOT_FOUND"),
            (EndReason::Expired, "FailedPrecondition SESSION_EXPIRED"),
            (EndReason::Closed, "FailedPrecondition SESSION_CLOSED"),
            (EndReason::Revoked, "FailedPrecondition SESSION_REVOKED"),
        ] {
            assert_eq!(described(ApiError::SessionEnded(end)), expected);
            assert_eq!(described(rejected(R::SessionEnded(end))), expected);
        }
    }

    #[test]
    fn requests_that_are_not_executed_report_the_reason() {
        for (why, expected) in [
            (NotRun::Over, "FailedPrecondition STALE_REQUEST"),
            (NotRun::Superseded, "FailedPrecondition SESSION_SUPERSEDED"),
            (NotRun::TooMany, "ResourceExhausted TOO_MANY_REQUESTS"),
            (NotRun::WrongSecret, "PermissionDenied WRONG_SECRET"),
            (
                NotRun::Attached { attachment: 3 },
                "FailedPrecondition ATTACHMENT_CHANGED attachment=3",
            ),
        ] {
            assert_eq!(described(ApiError::NotRun(why)), expected);
        }
    }

    #[test]
    fn a_lost_place_in_the_lock_queue_reports_the_reason() {
        let lost = |loss| described(rejected(R::PlaceLost(loss)));
        let ended = |end| lost(LossReason::SessionEnded(end));
        let forced = lost(LossReason::Forced("stuck".to_owned()));
        assert_eq!(forced, "Aborted PLACE_LOST detail=stuck loss=forced");
        assert_eq!(
            lost(LossReason::KeyDeleted),
            "Aborted PLACE_LOST loss=key_deleted"
        );
        assert_eq!(
            ended(EndReason::Expired),
            "Aborted PLACE_LOST loss=session_expired"
        );
        assert_eq!(
            ended(EndReason::Closed),
            "Aborted PLACE_LOST loss=session_closed"
        );
        assert_eq!(ended(EndReason::Revoked), "Aborted PLACE_LOST loss=revoked");
        assert_eq!(ended(EndReason::Unknown), "Aborted PLACE_LOST loss=unknown");
    }

    #[test]
    fn state_machine_rejections_have_stable_reasons() {
        let described = |rejection| described(rejected(rejection));
        let not_holder = |forced| described(R::NotHolder { forced });
        let contending = described(R::AlreadyContending { token: 5 });
        assert_eq!(
            described(R::Invalid(name::Invalid::NameEmpty)),
            "InvalidArgument INVALID_NAME"
        );
        assert_eq!(described(R::Held), "FailedPrecondition LOCK_HELD");
        assert_eq!(
            described(R::WaitTimedOut),
            "DeadlineExceeded WAIT_TIMED_OUT"
        );
        assert_eq!(described(R::Cancelled), "Cancelled CANCELLED");
        assert_eq!(contending, "AlreadyExists ALREADY_CONTENDING token=5");
        assert_eq!(not_holder(None), "FailedPrecondition NOT_HOLDER");
        assert_eq!(
            not_holder(Some(forced())),
            "FailedPrecondition NOT_HOLDER forced=stuck"
        );
        assert_eq!(described(R::NotHeld), "NotFound NOT_HELD");
        assert_eq!(
            described(R::TooManyHolds),
            "ResourceExhausted TOO_MANY_ENTRIES"
        );
        assert_eq!(
            described(R::TooManyLocks),
            "ResourceExhausted TOO_MANY_LOCKS"
        );
        assert_eq!(
            described(R::TooManyRequests),
            "ResourceExhausted TOO_MANY_REQUESTS"
        );
    }
}
