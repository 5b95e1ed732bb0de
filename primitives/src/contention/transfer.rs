//! Planned handovers: a transfer chooses a successor, and asks the leader to step down.
//!
//! **Rules.**
//! - The leader must be a native candidate, since no other would hear the request.
//! - The successor is the waiter with the given value, or else the first one. No pinned contender
//!   may wait before it; see `succession`.
//! - A transfer in progress keeps its successor, and its deadline can only be brought forward. So
//!   a retry changes nothing.
//! - A transfer to the leader only marks it as chosen, so that nobody preempts it.
//! - The successor for a slot is another member; see `slots::moves`.
//! - It works at the quota.

use bytes::Bytes;
use conclave_core::{
    apply_version::{CHOSEN_LEADERS_SINCE, SLOT_MOVES_SINCE},
    ids::Revision,
    limits,
    machine::{Context, View},
};
use conclave_proto::internal::ElectTransfer;

use super::{
    Contenders, Rejection, Reply,
    election::leads,
    rules::{live, not_holder},
    slots::moves,
    succession::{amend, ask_to_step_down},
    ticket::Ticket,
    value,
};
use crate::{
    described::{Described, Kind},
    name::validate_name,
};

/// A transfer that is in progress, or that named the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The term that it ends; `None` if the leader stays.
    pub ends: Option<Revision>,
    /// The key of the candidate that should lead.
    pub successor: Bytes,
}

/// Why a transfer cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The election has no leader.
    NoLeader,
    /// The leader would not hear the request, or owns a slot before apply version 8.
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
    /// No other member of the slots can take over.
    NoOtherMember,
    /// The value to drain or resume is not known.
    UnknownInstance,
}

impl Obstacle {
    pub(super) fn describe(self) -> Described {
        let (reason, text) = match self {
            Self::NoLeader => ("NOT_TRANSFERABLE", "the election has no leader"),
            Self::LeaderCannotStepDown => (
                "NOT_TRANSFERABLE",
                "the leader cannot be asked to step down: it uses etcd's API, campaigned without a \
                 request ID, or owns a slot in a cluster whose upgrade is unfinished",
            ),
            Self::NoOtherMember => (
                "NO_SUCCESSOR",
                "no instance can take over: none has joined, or it is stopping or drained",
            ),
            Self::UnknownInstance => {
                let text = "no instance has joined these slots with this value";
                return Described::new(Kind::InvalidArgument, "INVALID_VALUE", text);
            }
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
) -> Result<Reply, Rejection> {
    validate_name(&command.name)?;
    let name = Bytes::from(command.name);
    let view = context.view();
    let leader = contenders.front(&name);
    let leader = leader.filter(|it| value_of(view, it).is_some());
    if command.token != 0 && leader.is_none_or(|it| it.waiter.revision != command.token) {
        return Err(not_holder(context, &name, command.token));
    }
    let leader = leader.ok_or(Obstacle::NoLeader)?;
    let version = view.system.apply_version();
    let to = command.to.as_ref();
    let successor = match contenders.slots.owned(&name) {
        Some(slot) if version >= SLOT_MOVES_SINCE => moves::choose(contenders, context, slot, to)?,
        _ => choose_candidate(contenders, context, leader, to)?,
    };
    let leading = contenders
        .candidates
        .get(leader)
        .copied()
        .unwrap_or_default();
    let ends = (successor != leader.waiter.key).then_some(leader.waiter.revision);
    if ends.is_some() {
        let deadline = value::end_of(context.now(), command.within_ms);
        if leading.force_out_ms == 0 || deadline < leading.force_out_ms {
            ask_to_step_down(contenders, context, leader, deadline);
        }
    } else if leading.step_down_ms.is_some() {
        return Err(Obstacle::InProgress.into());
    } else if version >= CHOSEN_LEADERS_SINCE {
        mark_as_chosen(contenders, context, leader);
    }
    context.gives_back();
    Ok(Reply::Transferring(Transfer { ends, successor }))
}

/// Returns the key of the candidate that should lead, which may be the leader.
fn choose_candidate(
    contenders: &Contenders,
    context: &mut Context<'_>,
    leader: &Ticket,
    to: Option<&Bytes>,
) -> Result<Bytes, Rejection> {
    let name = leader.lock();
    let successor = match to {
        Some(value) => with_value(contenders, context.view(), &name, value)?,
        None => contenders.queue(&name).nth(1).ok_or(Obstacle::NoWaiter)?,
    };
    if successor != leader {
        contenders
            .movable(leader)
            .ok_or(Obstacle::LeaderCannotStepDown)?;
        choose(contenders, context, &name, successor)?;
    }
    Ok(successor.waiter.key.clone())
}

fn mark_as_chosen(contenders: &Contenders, context: &mut Context<'_>, candidate: &Ticket) {
    if contenders.movable(candidate).is_some_and(|it| !it.chosen) {
        amend(contenders, context, candidate, |it| it.chosen = true);
    }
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
) -> Result<&'a Ticket, Rejection> {
    let too_many = contenders.queue(name).nth(limits::RANKED_CANDIDATES_MAX);
    if too_many.is_some() {
        return Err(Rejection::TooManyCandidates);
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
    mark_as_chosen(contenders, context, successor);
    Ok(())
}
