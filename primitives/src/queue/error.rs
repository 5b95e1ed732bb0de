//! The rejections of queue commands, in a type that can grow.

use super::{Conflict, Rejection};
use crate::described::Described;

/// The result of a command that changed nothing, or of a wait that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// One of the reasons in the exhaustive [`Rejection`].
    Rejected(Rejection),
    /// Settings or job options exclude each other, in this queue or for this batch.
    Conflict(Conflict, String),
}

impl Error {
    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        match self {
            Self::Rejected(rejection) => rejection.describe(),
            Self::Conflict(conflict, subject) => conflict.describe(subject),
        }
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        match rejection.conflict() {
            Some((conflict, subject)) => conflict.about(subject),
            None => Self::Rejected(rejection),
        }
    }
}

/// The form that [`Primitives`](crate::Primitives) returns. It stays at apply version 6, so the arm
/// for a later variant is unreachable.
impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        match error {
            Error::Rejected(rejection) => rejection,
            Error::Conflict(conflict, subject) => Self::Full(conflict.reserved_name(&subject)),
        }
    }
}
