//! Protocol-independent descriptions of rejections. Servers only map the kind to a status code.

use std::fmt::Display;

use conclave_core::session::EndReason;

/// A rejection as reported to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// The category of the rejection.
    pub kind: Kind,
    /// A machine-readable identifier. Clients rely on it, so it never changes.
    pub reason: &'static str,
    /// A human-readable message.
    pub text: String,
    /// Machine-readable details. Their names never change either.
    pub details: Vec<(&'static str, String)>,
}

/// Categories of rejections, named after gRPC status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "same as the gRPC status codes")]
pub enum Kind {
    InvalidArgument,
    NotFound,
    AlreadyExists,
    FailedPrecondition,
    ResourceExhausted,
    DeadlineExceeded,
    Aborted,
    Cancelled,
}

impl Described {
    /// Creates a description without details.
    pub fn new(kind: Kind, reason: &'static str, text: impl Into<String>) -> Self {
        Self {
            kind,
            reason,
            text: text.into(),
            details: Vec::new(),
        }
    }

    /// Adds a detail.
    pub fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.details.push((name, value.to_string()));
        self
    }
}

/// The rejection for a session that is not alive.
pub fn session_ended(end: EndReason) -> Described {
    let (kind, reason, text) = match end {
        EndReason::Unknown => (Kind::NotFound, "SESSION_NOT_FOUND", "session not found"),
        EndReason::Expired => (
            Kind::FailedPrecondition,
            "SESSION_EXPIRED",
            "the session expired",
        ),
        EndReason::Closed => (
            Kind::FailedPrecondition,
            "SESSION_CLOSED",
            "the session was closed",
        ),
        EndReason::Revoked => (
            Kind::FailedPrecondition,
            "SESSION_REVOKED",
            "the session's lease was revoked",
        ),
    };
    Described::new(kind, reason, text)
}

/// The reasons why a session ends. Append only: stored responses hold an index into this table.
pub(crate) const END_REASONS: [EndReason; 4] = [
    EndReason::Unknown,
    EndReason::Expired,
    EndReason::Closed,
    EndReason::Revoked,
];

/// Encodes a value as its index in the table.
pub(crate) fn code<T: PartialEq>(table: &[T], value: &T) -> u32 {
    let place = table.iter().position(|known| known == value);
    place.map_or(u32::MAX, |place| place as u32)
}

/// The inverse of `code`.
pub(crate) fn decoded<T: Copy>(table: &[T], code: u32) -> Option<T> {
    table.get(code as usize).copied()
}
