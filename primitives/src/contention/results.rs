//! The replies, rejections and events of locks and elections, in types that can grow.

use conclave_core::{
    ids::{LogTime, Revision},
    limits,
};
use conclave_proto::internal::Campaign;

use super::{
    Event, Grant, Rejection, Reply,
    slots::InvalidJoin,
    ticket::Ticket,
    transfer::{Obstacle, Transfer},
};
use crate::{
    Invalid,
    described::{Described, Kind},
};

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    /// One of the results in the exhaustive [`Reply`].
    Replied(Reply),
    /// A transfer was accepted.
    Transferring(Transfer),
    /// A member of slots was added.
    Joined,
    /// A member of slots is gone or is draining, or a value was drained or resumed.
    Left,
}

/// The result of a command that changed nothing, or of a wait that ended without a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// One of the reasons in the exhaustive [`Rejection`].
    Rejected(Rejection),
    /// Sorting the election would involve more than `limits::RANKED_CANDIDATES_MAX` candidates.
    TooManyCandidates,
    /// A transfer or a drain cannot start.
    NoTransfer(Obstacle),
    /// A member cannot join slots.
    InvalidJoin(InvalidJoin),
    /// The other members of the slots have this count.
    OtherCount(u32),
}

/// An event for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// One of the events in the exhaustive [`Event`].
    Happened(Event),
    /// A leader or the owner of a slot should resign.
    StepDown(StepDown),
    /// A member owns another slot.
    SlotGranted(Grant),
}

/// A request that a leader resign.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepDown {
    /// The election.
    pub name: String,
    /// The leader's term.
    pub token: Revision,
    /// The time left until it is forced out; `None` for a slot that no transfer moves.
    pub within_ms: Option<u64>,
}

impl StepDown {
    /// The request to this candidate, if there is one.
    pub(super) fn of(ticket: &Ticket, campaign: &Campaign, now: LogTime) -> Option<Self> {
        // The deadline is one millisecond late; see `value::end_of`.
        let left = campaign.force_out_ms.saturating_sub(now + 1);
        campaign.step_down_ms.map(|_| Self {
            name: ticket.lock_name(),
            token: ticket.waiter.revision,
            within_ms: (campaign.force_out_ms != 0).then_some(left),
        })
    }
}

impl Notice {
    /// The lock or election that it is about.
    pub fn name(&self) -> &str {
        match self {
            Self::Happened(Event::GrantLost { grant, .. }) | Self::SlotGranted(grant) => {
                &grant.lock
            }
            Self::StepDown(request) => &request.name,
        }
    }
}

impl Error {
    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        match self {
            Self::Rejected(rejection) => rejection.describe(),
            Self::TooManyCandidates => Described::new(
                Kind::ResourceExhausted,
                "TOO_MANY_CANDIDATES",
                format!(
                    "priorities, and transfers to a named candidate, allow at most {} candidates",
                    limits::RANKED_CANDIDATES_MAX
                ),
            ),
            Self::NoTransfer(obstacle) => obstacle.describe(),
            Self::InvalidJoin(invalid) => invalid.describe(),
            Self::OtherCount(count) => Described::new(
                Kind::InvalidArgument,
                "INVALID_COUNT",
                format!("the other members have {count} slots; stop them all to change the count"),
            )
            .with("count", count),
        }
    }
}

macro_rules! variants_from {
    ($($Payload:ty => $Enum:ident::$Variant:ident,)*) => {$(
        impl From<$Payload> for $Enum {
            fn from(payload: $Payload) -> Self {
                Self::$Variant(payload.into())
            }
        }
    )*};
}

variants_from! {
    Reply => Response::Replied,
    Rejection => Error::Rejected,
    Invalid => Error::Rejected,
    Obstacle => Error::NoTransfer,
    InvalidJoin => Error::InvalidJoin,
    Event => Notice::Happened,
}

macro_rules! released_from {
    ($($Enum:ident::$Variant:ident => $Released:ty,)*) => {$(
        /// The form that [`Primitives`](crate::Primitives) returns. Panics on what only apply
        /// version 7 produces.
        impl From<$Enum> for $Released {
            fn from(wide: $Enum) -> Self {
                match wide {
                    $Enum::$Variant(released) => released,
                    later => unreachable!("{later:?} needs a later apply version"),
                }
            }
        }
    )*};
}

released_from! {
    Response::Replied => Reply,
    Error::Rejected => Rejection,
    Notice::Happened => Event,
}
