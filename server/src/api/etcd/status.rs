//! Maps every error of the etcd API to a gRPC status with etcd's code and message. No other module
//! does this. etcd clients compare the messages literally.
//!
//! `request timed out, possibly due to previous leader failure` means that the request may have
//! been applied; all other messages mean that it was not. Conclave's clients read this from the
//! status details. The Go client retries reads on UNAVAILABLE, and retries writes on none of these.
#![deny(clippy::wildcard_enum_match_arm)]

use conclave_core::{
    auth::{Denied, Refusal as Unchanged},
    keyspace::{RevisionError, txn::TxnError},
    replica::Failure,
    requests::NotRun,
    roster,
};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::node::status::ApiError;

const LEASE_NOT_FOUND: (Code, &str) = (Code::NotFound, "etcdserver: requested lease not found");

/// Why a call failed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Error {
    /// A read or write violates a transaction rule.
    Txn(TxnError),
    /// A range stream requested an order other than by key.
    StreamSorted,
    /// A range stream requested a filter.
    StreamFiltered,
    /// The `client-api-version` metadata is not UTF-8.
    InvalidClientVersion,
    /// No leader is known, and the client requires one.
    NoLeader,
    RequestTooLarge,
    /// This member is starting, or lags too far behind to serve.
    Behind,
    LeaseTtlTooLarge,
    /// The requested lease ID is in use.
    LeaseExists,
    /// No leader was reached in time.
    TimedOut,
    Stopped,
    /// The leader rejected a membership change.
    Members(roster::Refusal),
    InvalidMemberUrls,
    /// A member can have only one peer URL. Not an etcd error.
    SeveralPeerUrls,
    /// Only the leader can do this.
    NotLeader,
    /// Leadership cannot be moved to this member.
    BadTransferee,
    TransferTimedOut,
    /// CORRUPT cannot be raised manually: a diverged member stops instead. Not an etcd error.
    NoSuchAlarm,
    /// A defragmentation waits for a write that has failed. Not an etcd error.
    WritesPostponed,
    /// The export ended early: for example, the member stopped or installed a checkpoint, or the
    /// client stalled. Not an etcd error.
    SnapshotFailed,
    /// A snapshot was downloaded too slowly while another one waited.
    SnapshotTooSlow,
    /// Keys of a partly sent response were changed, and their old values compacted.
    ReadOutdated,
    /// A downgrade to the previous version, which is not supported.
    NotCapable,
    /// A downgrade to any other version.
    DowngradeTarget,
    DowngradeVersionFormat,
    UnknownAction,
    Auth(AuthError),
    Revision(RevisionError),
    /// Invalid lock or election name.
    BadName,
    /// A waiting contender has lost its lease or its key.
    SessionExpired,
    /// The lease contends for both a lock and an election of the same name.
    OtherContender,
    /// Defragmenting has not erased all that it should. Not an etcd error.
    BodiesNotErased,
    /// Users would not protect the data. Not an etcd error.
    SharedCa,
    /// The proclaimed value looks like a native lock's. Not an etcd error.
    ValueOfLock,
    NobodyElected,
    /// The candidate is not, or no longer, in the election.
    NotElected,
    /// The request has no `leader` field.
    LeaderMissing,
    /// An error from the lock or election service, for which etcd sets no code.
    InRecipe(Box<Self>),
    /// An error shared with the native API.
    Api(ApiError),
}

impl From<TxnError> for Error {
    fn from(error: TxnError) -> Self {
        Self::Txn(error)
    }
}

impl From<RevisionError> for Error {
    fn from(error: RevisionError) -> Self {
        Self::Revision(error)
    }
}

/// Authentication and user management errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuthError {
    /// Login requires authentication to be enabled.
    Disabled,
    /// Unknown user or wrong password.
    Failed,
    /// The user has no password.
    NoPassword,
    PasswordTooLong,
    PermissionNotGiven,
    Unchanged(Unchanged),
}

impl From<Unchanged> for Error {
    fn from(why: Unchanged) -> Self {
        Self::Auth(AuthError::Unchanged(why))
    }
}

impl From<AuthError> for Error {
    fn from(error: AuthError) -> Self {
        Self::Auth(error)
    }
}

impl From<ApiError> for Error {
    fn from(shared: ApiError) -> Self {
        match shared {
            ApiError::CatchingUp
            | ApiError::AwaitsVersion
            | ApiError::AwaitsFormerHolders(_)
            | ApiError::NoIssuerKeys(_) => Self::Behind,
            ApiError::LoginRejected(_) => Self::Api(Denied::LoginOver.into()),
            ApiError::Revision(error) => Self::Revision(error),
            shared @ (ApiError::Invalid(_)
            | ApiError::Wrong(_)
            | ApiError::SessionEnded(_)
            | ApiError::NoSession
            | ApiError::NoSchedule
            | ApiError::TransferFailed(_)
            | ApiError::TooFarAhead(_)
            | ApiError::NotRun(_)
            | ApiError::Denied(_)
            | ApiError::LoginEnded
            | ApiError::Rejected(_)
            | ApiError::WaitEnded(_)
            | ApiError::Blocked(..)
            | ApiError::NoSpace
            | ApiError::NoUsers
            | ApiError::Failed(_)
            | ApiError::SlowReader
            | ApiError::Internal(_)) => Self::Api(shared),
        }
    }
}

impl Error {
    /// Wraps the error as etcd's lock and election services do: UNKNOWN, unless it is retryable.
    pub(super) fn in_recipe(self) -> Self {
        if matches!(
            self,
            Self::Api(ApiError::Failed(_) | ApiError::LoginEnded | ApiError::Internal(_))
        ) {
            return self;
        }
        Self::InRecipe(Box::new(self))
    }

    /// Converts to a gRPC status. As in the native API, the details report whether the request may
    /// have been applied. Only Conclave's clients read them.
    pub(crate) fn into_status(self) -> Status {
        let (code, text) = self.code_and_text();
        let Some(failure) = self.failure() else {
            return Status::new(code, text);
        };
        let native = ApiError::Failed(failure).into_status(None);
        // Go prefers the code and message in the details, so they are duplicated there.
        Status::with_error_details(code, text, native.get_error_details())
    }

    /// Why the state machine did not respond, if that caused the error.
    fn failure(&self) -> Option<Failure> {
        if let Self::Api(ApiError::Failed(failure)) = self {
            return Some(*failure);
        }
        let is_stopping = *self == Self::Stopped;
        let no_leader = Failure::NotLeader { leader: None };
        matches!(self, Self::NoLeader | Self::Behind)
            .then_some(no_leader)
            .or_else(|| is_stopping.then_some(Failure::ShuttingDown))
    }

    /// The codes and messages that clients rely on.
    #[expect(clippy::too_many_lines, reason = "a single lookup table")]
    fn code_and_text(&self) -> (Code, &'static str) {
        match self {
            Self::Txn(error) => txn(*error),
            Self::StreamSorted => (
                Code::Unimplemented,
                "RangeStream does not support custom sort orders",
            ),
            Self::StreamFiltered => (
                Code::Unimplemented,
                "RangeStream does not support revision filters",
            ),
            Self::InvalidClientVersion => (
                Code::InvalidArgument,
                "etcdserver: invalid client api version",
            ),
            Self::NoLeader => (Code::Unavailable, "etcdserver: no leader"),
            Self::RequestTooLarge => (Code::InvalidArgument, "etcdserver: request is too large"),
            Self::Behind => (
                Code::Unavailable,
                "etcdserver: request timed out, waiting for the applied index took too long",
            ),
            Self::LeaseTtlTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
            Self::LeaseExists => (Code::FailedPrecondition, "etcdserver: lease already exists"),
            Self::TimedOut => (Code::Unavailable, "etcdserver: request timed out"),
            Self::Stopped => (Code::Unavailable, "etcdserver: server stopped"),
            Self::Members(why) => members(*why),
            Self::InvalidMemberUrls => (
                Code::InvalidArgument,
                "etcdserver: given member URLs are invalid",
            ),
            Self::SeveralPeerUrls => (
                Code::InvalidArgument,
                "etcdserver: a member has exactly one peer URL",
            ),
            Self::NotLeader => (Code::FailedPrecondition, "etcdserver: not leader"),
            Self::BadTransferee => (
                Code::FailedPrecondition,
                "etcdserver: bad leader transferee",
            ),
            Self::TransferTimedOut => (
                Code::Unknown,
                "etcdserver: request timed out, leader transfer took too long",
            ),
            Self::WritesPostponed => (
                Code::FailedPrecondition,
                "etcdserver: cannot defragment, since the disk is full or unreadable; retry ten seconds after fixing that",
            ),
            Self::BodiesNotErased => (
                Code::FailedPrecondition,
                "etcdserver: files with a missing or corrupt job body were not rewritten, so nothing in them was erased; retry once `conclave status` shows none, or cancel those jobs",
            ),
            Self::SharedCa => (
                Code::FailedPrecondition,
                "etcdserver: one CA signs the certificates of clients and of peers, so any user could join as a member; first set CONCLAVE_PEER_CERT_ALLOWED_CN on all members, or CONCLAVE_TRUSTED_NETWORK=peers",
            ),
            Self::NoSuchAlarm => (
                Code::Unimplemented,
                "etcdserver: alarm CORRUPT cannot be raised",
            ),
            Self::SnapshotTooSlow => (
                Code::Unavailable,
                "etcdserver: the snapshot was downloaded too slowly while another one waited",
            ),
            Self::ReadOutdated => (
                Code::Unavailable,
                "etcdserver: the revision was compacted while the response was being sent",
            ),
            Self::SnapshotFailed => (
                Code::Unavailable,
                "etcdserver: the snapshot could not be read",
            ),
            Self::NotCapable => (Code::FailedPrecondition, "etcdserver: not capable"),
            Self::DowngradeTarget => (
                Code::InvalidArgument,
                "etcdserver: invalid downgrade target version",
            ),
            Self::DowngradeVersionFormat => (
                Code::InvalidArgument,
                "etcdserver: wrong downgrade target version format",
            ),
            Self::UnknownAction => (Code::Unknown, "etcdserver: unknown method"),
            Self::Auth(error) => auth(*error),
            Self::Revision(error) => revision(*error),
            Self::BadName => (
                Code::InvalidArgument,
                "etcdserver: a name has 1 to 1024 bytes of UTF-8 and is not of the service",
            ),
            Self::SessionExpired => (Code::Unknown, "mutex: session is expired"),
            Self::OtherContender => (
                Code::FailedPrecondition,
                "etcdserver: the lease contends for a lock and an election of one name",
            ),
            Self::ValueOfLock => (
                Code::InvalidArgument,
                "etcdserver: the value is that of a native lock",
            ),
            Self::NobodyElected => (Code::Unknown, "election: no leader"),
            Self::NotElected => (Code::Unknown, "election: not leader"),
            Self::LeaderMissing => (Code::Unknown, "\"leader\" field must be provided"),
            Self::InRecipe(error) => (Code::Unknown, error.code_and_text().1),
            Self::Api(error) => api_error(error),
        }
    }
}

fn txn(error: TxnError) -> (Code, &'static str) {
    let text = match error {
        TxnError::EmptyKey => "etcdserver: key is not provided",
        TxnError::DuplicateKey => "etcdserver: duplicate key given in txn request",
        TxnError::TooManyOperations => "etcdserver: too many operations in txn request",
        TxnError::ValueGiven => "etcdserver: value is provided",
        TxnError::SessionGiven => "etcdserver: lease is provided",
        TxnError::KeyNotFound | TxnError::UnknownOperation => "etcdserver: key not found",
        TxnError::UnknownOrder => "etcdserver: invalid sort option",
        TxnError::SessionNotAlive(_) => return LEASE_NOT_FOUND,
        TxnError::Reserved => return (Code::PermissionDenied, "etcdserver: permission denied"),
        TxnError::Revision(error) => return revision(error),
    };
    (Code::InvalidArgument, text)
}

fn revision(error: RevisionError) -> (Code, &'static str) {
    let text = match error {
        RevisionError::Compacted { .. } => "etcdserver: mvcc: required revision has been compacted",
        RevisionError::Future { .. } => "etcdserver: mvcc: required revision is a future revision",
    };
    (Code::OutOfRange, text)
}

fn auth(error: AuthError) -> (Code, &'static str) {
    let (invalid, failed) = (Code::InvalidArgument, Code::FailedPrecondition);
    match error {
        AuthError::Disabled => (failed, "etcdserver: authentication is not enabled"),
        AuthError::Failed => (
            invalid,
            "etcdserver: authentication failed, invalid user ID or password",
        ),
        AuthError::NoPassword => (
            Code::Unknown,
            "auth: authentication failed, password was given for no password user",
        ),
        AuthError::PasswordTooLong => (Code::Unknown, "bcrypt: password length exceeds 72 bytes"),
        AuthError::PermissionNotGiven => (invalid, "etcdserver: permission not given"),
        AuthError::Unchanged(why) => match why {
            Unchanged::RootUserMissing => (failed, "etcdserver: root user does not exist"),
            Unchanged::RootRoleMissing => (failed, "etcdserver: root user does not have root role"),
            Unchanged::UserNameEmpty => (invalid, "etcdserver: user name is empty"),
            Unchanged::UserExists => (failed, "etcdserver: user name already exists"),
            Unchanged::UserNotFound => (failed, "etcdserver: user name not found"),
            Unchanged::RoleNameEmpty => (invalid, "etcdserver: role name is empty"),
            Unchanged::RoleExists => (failed, "etcdserver: role name already exists"),
            Unchanged::RoleNotFound => (failed, "etcdserver: role name not found"),
            Unchanged::RoleNotGranted => (failed, "etcdserver: role is not granted to the user"),
            Unchanged::PermissionNotGranted => {
                (failed, "etcdserver: permission is not granted to the role")
            }
            Unchanged::Invalid => (invalid, "etcdserver: invalid auth management"),
        },
    }
}

/// Also used as the cancel reason of a watch.
pub(super) fn denied(why: Denied) -> (Code, &'static str) {
    match why {
        Denied::Nobody => (Code::InvalidArgument, "etcdserver: user name is empty"),
        Denied::LoginOver => (Code::Unauthenticated, "etcdserver: invalid auth token"),
        Denied::NotPermitted => (Code::PermissionDenied, "etcdserver: permission denied"),
    }
}

fn members(why: roster::Refusal) -> (Code, &'static str) {
    use roster::Refusal as Why;
    let unmet = |text| (Code::FailedPrecondition, text);
    match why {
        Why::Busy | Why::NoMajority => (Code::Unavailable, "etcdserver: unhealthy cluster"),
        Why::NotPermitted => denied(Denied::NotPermitted),
        Why::NotFound => (Code::NotFound, "etcdserver: member not found"),
        Why::IdTaken => unmet("etcdserver: member ID already exist"),
        Why::UrlTaken => unmet("etcdserver: Peer URLs already exists"),
        Why::TooManyVoters => unmet("etcdserver: too many voting members in cluster"),
        Why::TooManyLearners => unmet("etcdserver: too many learner members in cluster"),
        Why::NoLearner => unmet("etcdserver: can only promote a learner member"),
        Why::NotInSync => {
            unmet("etcdserver: can only promote a learner member which is in sync with leader")
        }
        Why::LastVoter => (
            Code::Unknown,
            "etcdserver: re-configuration failed due to not enough started members",
        ),
    }
}

/// Not an etcd error.
const UPGRADE_UNFINISHED: (Code, &str) = (
    Code::FailedPrecondition,
    "etcdserver: upgrade not finished: all members must have started with this version, without \
     --hold-upgrade",
);

fn api_error(error: &ApiError) -> (Code, &'static str) {
    match error {
        ApiError::SessionEnded(_) | ApiError::NoSession => LEASE_NOT_FOUND,
        ApiError::Denied(why) => denied(*why),
        ApiError::LoginRejected(_) => denied(Denied::LoginOver),
        // With this code, etcd's Go client logs in again and resumes its watches.
        ApiError::LoginEnded => (Code::Unavailable, denied(Denied::LoginOver).1),
        ApiError::NoSpace => (
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
        ),
        ApiError::NoUsers => (Code::PermissionDenied, crate::node::status::NO_USERS),
        ApiError::Failed(failure) => failed(*failure),
        ApiError::NotRun(NotRun::UpgradeUnfinished) => UPGRADE_UNFINISHED,
        ApiError::Internal(what) => {
            tracing::error!(
                what,
                "bug: the replica returned an unexpected response type"
            );
            (Code::Internal, "etcdserver: internal error")
        }
        ApiError::Invalid(_)
        | ApiError::Wrong(_)
        | ApiError::NotRun(_)
        | ApiError::Rejected(_)
        | ApiError::WaitEnded(_)
        | ApiError::Blocked(..)
        | ApiError::Revision(_)
        | ApiError::NoSchedule
        | ApiError::TransferFailed(_)
        | ApiError::TooFarAhead(_)
        | ApiError::CatchingUp
        | ApiError::AwaitsVersion
        | ApiError::AwaitsFormerHolders(_)
        | ApiError::NoIssuerKeys(_)
        | ApiError::SlowReader => {
            tracing::error!(refusal = %error, "bug: unexpected error for the etcd API");
            (Code::Internal, "etcdserver: internal error")
        }
    }
}

fn failed(failure: Failure) -> (Code, &'static str) {
    match failure {
        Failure::NotLeader { .. } | Failure::NotAgreed => {
            (Code::Unavailable, "etcdserver: no leader")
        }
        Failure::Overloaded => (Code::ResourceExhausted, "etcdserver: too many requests"),
        Failure::OutcomeUnknown => (
            Code::Unavailable,
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
        Failure::ShuttingDown => (Code::Unavailable, "etcdserver: server stopped"),
    }
}

/// The error for an unknown method at `path`.
pub(crate) fn unknown_method(path: &str) -> Status {
    let (service, method) = path
        .trim_start_matches('/')
        .rsplit_once('/')
        .unwrap_or_default();
    let text = format!("unknown method {method} for service {service}");
    Status::unimplemented(text)
}

/// Converts tonic's message-too-large error to etcd's wording; `None` for other errors. This is
/// automatic for unary requests, but code that reads a request stream must call it.
pub(crate) fn too_long(status: &Status) -> Option<Status> {
    too_long_as_sent(status).or_else(|| too_long_decompressed(status))
}

fn too_long_decompressed(status: &Status) -> Option<Status> {
    let limit = status
        .message()
        .strip_prefix("Error decompressing: size limit, of ")?
        .strip_suffix(" bytes, exceeded while decompressing message")?;
    let text = format!("grpc: received message after decompression larger than max {limit}");
    Some(Status::resource_exhausted(text))
}

fn too_long_as_sent(status: &Status) -> Option<Status> {
    let numbers = status
        .message()
        .strip_prefix("Error, decoded message length too large: found ")?;
    let (found, limit) = numbers
        .strip_suffix(" bytes")?
        .split_once(" bytes, the limit is: ")?;
    let text = format!("grpc: received message larger than max ({found} vs. {limit})");
    Some(Status::resource_exhausted(text))
}

#[cfg(test)]
mod tests {
    use conclave_core::{ids::SessionId, session::EndReason};
    use prost::Message as _;

    use super::*;

    fn assert_reported(error: impl Into<Error>, code: Code, text: &str) {
        let status = error.into().into_status();
        assert_eq!(status.code(), code, "{text}");
        assert_eq!(status.message(), format!("etcdserver: {text}"));
    }

    #[test]
    fn kv_errors_match_etcd() {
        for (error, text) in [
            (TxnError::EmptyKey, "key is not provided"),
            (TxnError::DuplicateKey, "duplicate key given in txn request"),
            (
                TxnError::TooManyOperations,
                "too many operations in txn request",
            ),
            (TxnError::ValueGiven, "value is provided"),
            (TxnError::SessionGiven, "lease is provided"),
            (TxnError::KeyNotFound, "key not found"),
            (TxnError::UnknownOperation, "key not found"),
            (TxnError::UnknownOrder, "invalid sort option"),
        ] {
            assert_reported(error, Code::InvalidArgument, text);
        }
        let no_session = TxnError::SessionNotAlive(SessionId(1));
        assert_reported(no_session, Code::NotFound, "requested lease not found");
        assert_reported(
            TxnError::Reserved,
            Code::PermissionDenied,
            "permission denied",
        );
    }

    #[test]
    #[expect(clippy::too_many_lines, reason = "one table")]
    fn lease_and_admin_errors_match_etcd() {
        for (error, code, text) in [
            (
                Error::LeaseTtlTooLarge,
                Code::OutOfRange,
                "too large lease TTL",
            ),
            (
                Error::LeaseExists,
                Code::FailedPrecondition,
                "lease already exists",
            ),
            (Error::TimedOut, Code::Unavailable, "request timed out"),
            (Error::Stopped, Code::Unavailable, "server stopped"),
            (
                Error::Members(roster::Refusal::NotFound),
                Code::NotFound,
                "member not found",
            ),
            (
                Error::InvalidMemberUrls,
                Code::InvalidArgument,
                "given member URLs are invalid",
            ),
            (
                Error::Members(roster::Refusal::UrlTaken),
                Code::FailedPrecondition,
                "Peer URLs already exists",
            ),
            (
                Error::Members(roster::Refusal::NoLearner),
                Code::FailedPrecondition,
                "can only promote a learner member",
            ),
            (
                Error::Members(roster::Refusal::NoMajority),
                Code::Unavailable,
                "unhealthy cluster",
            ),
            (Error::NotLeader, Code::FailedPrecondition, "not leader"),
            (
                Error::BadTransferee,
                Code::FailedPrecondition,
                "bad leader transferee",
            ),
            (
                Error::TransferTimedOut,
                Code::Unknown,
                "request timed out, leader transfer took too long",
            ),
            (
                Error::NoSuchAlarm,
                Code::Unimplemented,
                "alarm CORRUPT cannot be raised",
            ),
            (
                Error::SnapshotFailed,
                Code::Unavailable,
                "the snapshot could not be read",
            ),
            (Error::NotCapable, Code::FailedPrecondition, "not capable"),
            (
                Error::DowngradeTarget,
                Code::InvalidArgument,
                "invalid downgrade target version",
            ),
            (
                Error::DowngradeVersionFormat,
                Code::InvalidArgument,
                "wrong downgrade target version format",
            ),
            (Error::UnknownAction, Code::Unknown, "unknown method"),
            (
                Unchanged::RootUserMissing.into(),
                Code::FailedPrecondition,
                "root user does not exist",
            ),
            (
                AuthError::Disabled.into(),
                Code::FailedPrecondition,
                "authentication is not enabled",
            ),
            (
                AuthError::PermissionNotGiven.into(),
                Code::InvalidArgument,
                "permission not given",
            ),
            (
                ApiError::Denied(Denied::Nobody).into(),
                Code::InvalidArgument,
                "user name is empty",
            ),
            (
                ApiError::Denied(Denied::LoginOver).into(),
                Code::Unauthenticated,
                "invalid auth token",
            ),
        ] {
            assert_reported(error, code, text);
        }
    }

    #[test]
    fn revision_errors_match_etcd() {
        let (asked, compacted, newest) = (3, 4, 2);
        let gone = RevisionError::Compacted { asked, compacted };
        let future = RevisionError::Future { asked, newest };
        for (error, text) in [
            (gone, "mvcc: required revision has been compacted"),
            (future, "mvcc: required revision is a future revision"),
        ] {
            assert_reported(error, Code::OutOfRange, text);
            assert_reported(TxnError::Revision(error), Code::OutOfRange, text);
            assert_reported(ApiError::Revision(error), Code::OutOfRange, text);
        }
    }

    #[test]
    fn other_errors_match_etcd() {
        let unavailable = Code::Unavailable;
        assert_reported(Error::NoLeader, unavailable, "no leader");
        assert_reported(
            Error::Behind,
            unavailable,
            "request timed out, waiting for the applied index took too long",
        );
        assert_reported(
            Error::RequestTooLarge,
            Code::InvalidArgument,
            "request is too large",
        );
        assert_reported(
            Error::InvalidClientVersion,
            Code::InvalidArgument,
            "invalid client api version",
        );
        let no_session = ApiError::SessionEnded(EndReason::Unknown);
        assert_reported(no_session, Code::NotFound, "requested lease not found");
        let full = "mvcc: database space exceeded";
        assert_reported(ApiError::NoSpace, Code::ResourceExhausted, full);
        let failed = |failure| ApiError::from(failure);
        let no_leader = Failure::NotLeader { leader: None };
        assert_reported(failed(no_leader), unavailable, "no leader");
        assert_reported(
            failed(Failure::Overloaded),
            Code::ResourceExhausted,
            "too many requests",
        );
        assert_reported(
            failed(Failure::OutcomeUnknown),
            unavailable,
            "request timed out, possibly due to previous leader failure",
        );
        assert_reported(failed(Failure::ShuttingDown), unavailable, "server stopped");
    }

    #[test]
    fn details_report_whether_the_request_may_have_applied() {
        let no_leader = Failure::NotLeader { leader: None };
        for (error, reason, may_have_applied) in [
            (Error::NoLeader, "NOT_LEADER", "false"),
            (Error::Stopped, "SHUTTING_DOWN", "false"),
            (ApiError::from(no_leader).into(), "NOT_LEADER", "false"),
            (
                ApiError::from(Failure::ShuttingDown).into(),
                "SHUTTING_DOWN",
                "false",
            ),
            (
                ApiError::from(Failure::Overloaded).into(),
                "OVERLOADED",
                "false",
            ),
            (
                ApiError::from(Failure::OutcomeUnknown).into(),
                "OUTCOME_UNKNOWN",
                "true",
            ),
        ] {
            let status = error.into_status();
            let details = tonic_types::pb::Status::decode(status.details()).unwrap();
            assert_eq!(details.code, i32::from(status.code()));
            assert_eq!(details.message, status.message());
            let info = status.get_details_error_info().unwrap();
            assert_eq!((&*info.domain, &*info.reason), ("conclave.dev", reason));
            assert_eq!(info.metadata["may_have_applied"], may_have_applied);
        }
        let rejected = Error::Txn(TxnError::EmptyKey).into_status();
        assert!(rejected.details().is_empty());
    }

    #[test]
    fn tonic_errors_are_reworded_to_match_grpc_go() {
        let tonic = Status::out_of_range(
            "Error, decoded message length too large: found 3000000 bytes, \
             the limit is: 2097152 bytes",
        );
        let status = too_long(&tonic).unwrap();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(
            status.message(),
            "grpc: received message larger than max (3000000 vs. 2097152)"
        );
        assert!(too_long(&Status::out_of_range("other")).is_none());

        let status = unknown_method("/etcdserverpb.KV/Fly");
        assert_eq!(status.code(), Code::Unimplemented);
        assert_eq!(
            status.message(),
            "unknown method Fly for service etcdserverpb.KV"
        );
    }
}
