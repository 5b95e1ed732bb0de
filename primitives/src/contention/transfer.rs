//! Planned handovers: a transfer chooses a successor, and asks the leader to step down.
//!
//! **Rules.**
//! - The leader must be a native candidate, since no other would hear the request.
//! - The successor is the waiter with the given value, or else the first one. No pinned contender
//!   may wait before it; see `succession`.
//! - A transfer in progress keeps its successor, and its deadline can only be brought forward. So
//!   a retry changes nothing.
//! - It works at the quota.

use bytes::Bytes;
use conclave_core::{
    ids::Revision,
    limits,
    machine::{Context, View},
};
use conclave_proto::internal::ElectTransfer;

use super::{
    Contenders, Error, Response,
    election::leads,
    rules::{live, not_holder},
    succession::{amend, ask_to_step_down},
    ticket::Ticket,
    value,
};
use crate::{
    described::{Described, Kind},
    name::validate_name,
};

/// A transfer that is in progress, or that named the leader and so did nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transfer {
    /// The term that it ends; `None` if the leader stays.
    pub ends: Option<Revision>,
    /// The key of the candidate that should lead.
    pub successor: Bytes,
}

/// Why a transfer cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// The election has no leader.
    NoLeader,
    /// The leader would not hear the request, or owns a slot.
    LeaderCannotStepDown,
    /// No other candidate waits.
    NoWaiter,
    /// No candidate has the value.
    UnknownValue,
    /// Several candidates have the value.
    AmbiguousValue,
    /// The successor would have to overtake a contender, and one of the two cannot move.
    SuccessorIsBlocked,
    /// A transfer to another candidate is in progress.
    InProgress,
}

impl Obstacle {
    pub(super) fn describe(self) -> Described {
        let (reason, text) = match self {
            Self::NoLeader => ("NOT_TRANSFERABLE", "the election has no leader"),
            Self::LeaderCannotStepDown => (
                "NOT_TRANSFERABLE",
                "the leader cannot be asked to step down: it uses etcd's API, campaigned without a \
                 request ID, or owns a slot",
            ),
            Self::NoWaiter => ("NO_SUCCESSOR", "no other candidate is waiting"),
            Self::UnknownValue => ("NO_SUCCESSOR", "no candidate has this value"),
            Self::AmbiguousValue => ("NO_SUCCESSOR", "several candidates have this value"),
            Self::SuccessorIsBlocked => (
                "NO_SUCCESSOR",
                "this candidate cannot move to the front: it, or a waiter before it, uses etcd's \
                 API or campaigned without a request ID",
            ),
            Self::InProgress => (
                "TRANSFER_IN_PROGRESS",
                "a transfer to another candidate is in progress",
            ),
        };
        Described::new(Kind::FailedPrecondition, reason, text)
    }
}

pub(super) fn transfer(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: ElectTransfer,
) -> Result<Response, Error> {
    validate_name(&command.name)?;
    let (name, view) = (Bytes::from(command.name), context.view());
    let leader = contenders.front(&name);
    let leader = leader.filter(|it| value_of(view, it).is_some());
    if command.token != 0 && leader.is_none_or(|it| it.waiter.revision != command.token) {
        return Err(not_holder(context, &name, command.token).into());
    }
    let leader = leader.ok_or(Obstacle::NoLeader)?;
    let successor = match &command.to {
        Some(value) => with_value(contenders, view, &name, value)?,
        None => contenders.queue(&name).nth(1).ok_or(Obstacle::NoWaiter)?,
    };
    if successor != leader {
        let leading = contenders
            .movable(leader)
            .ok_or(Obstacle::LeaderCannotStepDown)?;
        choose(contenders, context, &name, successor)?;
        let deadline = value::end_of(context.now(), command.within_ms);
        if leading.force_out_ms == 0 || deadline < leading.force_out_ms {
            ask_to_step_down(contenders, context, leader, deadline);
        }
        context.gives_back();
    } else if (contenders.candidates.get(leader)).is_some_and(|it| it.step_down_ms.is_some()) {
        return Err(Obstacle::InProgress.into());
    }
    Ok(Response::Transferring(Transfer {
        ends: (successor != leader).then_some(leader.waiter.revision),
        successor: successor.waiter.key.clone(),
    }))
}

/// A candidate's value; `None` for a contender of a lock.
fn value_of<'a>(view: View<'a>, ticket: &Ticket) -> Option<&'a Bytes> {
    let record = live(view.keyspace.get(&ticket.waiter.key));
    leads(record).then_some(&record.value)
}

fn with_value<'a>(
    contenders: &'a Contenders,
    view: View<'_>,
    name: &Bytes,
    value: &Bytes,
) -> Result<&'a Ticket, Error> {
    let too_many = contenders.queue(name).nth(limits::RANKED_CANDIDATES_MAX);
    if too_many.is_some() {
        return Err(Error::TooManyCandidates);
    }
    let queue = contenders.queue(name);
    let mut found = queue.filter(|it| value_of(view, it) == Some(value));
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only),
        (None, _) => Err(Obstacle::UnknownValue.into()),
        (Some(_), Some(_)) => Err(Obstacle::AmbiguousValue.into()),
    }
}

/// Marks the successor. A pinned first waiter needs no mark, since nobody can overtake it.
fn choose(
    contenders: &Contenders,
    context: &mut Context<'_>,
    name: &Bytes,
    successor: &Ticket,
) -> Result<(), Obstacle> {
    let waiters = contenders.queue(name).skip(1);
    let mut before = waiters.take_while(|it| *it != successor).peekable();
    let campaign = contenders.movable(successor);
    if let Some(first) = before.peek() {
        if contenders.movable(first).is_some_and(|it| it.chosen) {
            return Err(Obstacle::InProgress);
        } else if campaign.is_none() || before.any(|it| contenders.movable(it).is_none()) {
            return Err(Obstacle::SuccessorIsBlocked);
        }
    } else if value_of(context.view(), successor).is_none() {
        return Err(Obstacle::NoWaiter);
    }
    if campaign.is_some_and(|it| !it.chosen) {
        amend(contenders, context, successor, |it| it.chosen = true);
    }
    Ok(())
}
