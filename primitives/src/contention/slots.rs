//! Slots: a fixed number of elections, spread evenly over the live members.
//!
//! **Keys and records.** A member is the record `slot-member/N/S`, bound to its session, where `S`
//! is as in a contender's key. Slot 7 is the election `N/7`. Its owner is a candidate that never
//! had to wait, because the key is created only while that election has no contender.
//!
//! **Rules.** No target assignment is stored. Each step follows from the current owners:
//! - `balance` decides who gets a free slot, unless a transfer has promised it, and who has too many.
//! - Such a member is asked to step down from a slot, without a deadline. That slot no longer counts
//!   as kept, and the request is never retracted.
//! - A member that is about to leave, or whose value is drained, gives up all its slots.
//! - After a join, nobody is asked to step down for a short time, so that more joins are gathered.
//!   The first members also wait that long for their slots.
//!
//! Each step is a timer with its own revision, so tokens are unique and an entry's work is bounded.
//!
//! **Invariants.** A slot is granted only after its last owner resigned, left, lost its session, or
//! lost the key to a forced release or a delete. Once no step is due and all have resigned as asked,
//! the healthy instances differ by at most one slot.

mod balance;
pub(super) mod index;
mod listing;
pub(super) mod moves;
mod steps;
mod v7;
mod v8;

use bytes::Bytes;
use conclave_core::{
    apply_version::{PENALTY_LIMITS_SINCE, SLOT_MOVES_SINCE},
    ids::SessionId,
    keyspace::Record,
    limits,
    machine::{Context, View},
    planted,
};
use conclave_proto::internal::{Campaign, SlotMember, SlotsJoin, SlotsLeave};
use prost::Message as _;

pub use self::listing::{Blocked, Member, Page, Query, Summary};
use self::{index::Pool, steps::Step};
use super::{
    Contenders, Rejection, Reply,
    instances::{InstanceId, Role},
    penalty,
    rules::{live, put_companion, remove_key},
    succession::ask_to_step_down,
    value,
};
use crate::{
    Invalid,
    described::{Described, Kind},
    name::{self, campaign_key, contender_key},
};

pub(super) const MEMBERS: &[u8] = b"slot-member/";
/// Leaves room for a slash and the highest index.
const NAME_BYTES_MAX: usize = limits::NAME_BYTES_MAX - "/4095".len();

/// Why a member cannot join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJoin {
    /// The name leaves no room for the index of a slot.
    #[error("name is longer than {NAME_BYTES_MAX} bytes")]
    NameTooLong,
    /// The count is 0, or too high.
    #[error("count must be 1 to {}", limits::SLOTS_MAX)]
    Count,
    /// The value is too long.
    #[error("value is longer than {} bytes", limits::SHORT_VALUE_BYTES_MAX)]
    ValueTooLong,
    /// The slots have too many members.
    #[error("the slots already have {} members", limits::SLOT_MEMBERS_MAX)]
    TooManyMembers,
    /// The counts of the session's memberships would add up to too much.
    #[error(
        "a session's memberships may have {} slots in total",
        limits::SESSION_SLOTS_MAX
    )]
    TooManySlots,
    /// The keys of the slots would exceed the quota.
    #[error("the slots do not fit into the storage quota: shorten the value, or raise the quota")]
    NoSpace,
}

/// All variants of `InvalidJoin`. Append only: stored responses hold an index into this table.
pub(super) const INVALID_JOINS: [InvalidJoin; 6] = [
    InvalidJoin::NameTooLong,
    InvalidJoin::Count,
    InvalidJoin::ValueTooLong,
    InvalidJoin::TooManyMembers,
    InvalidJoin::TooManySlots,
    InvalidJoin::NoSpace,
];

impl InvalidJoin {
    pub(super) fn describe(self) -> Described {
        let (kind, reason) = match self {
            Self::NameTooLong => (Kind::InvalidArgument, "INVALID_NAME"),
            Self::Count => (Kind::InvalidArgument, "INVALID_COUNT"),
            Self::ValueTooLong => (Kind::InvalidArgument, "INVALID_VALUE"),
            Self::TooManyMembers => (Kind::ResourceExhausted, "TOO_MANY_CANDIDATES"),
            Self::TooManySlots => (Kind::ResourceExhausted, "TOO_MANY_LOCKS"),
            Self::NoSpace => (Kind::ResourceExhausted, "NO_SPACE"),
        };
        Described::new(kind, reason, self.to_string())
    }
}

/// Validates the arguments that only a join has.
pub fn validate_join(name: &str, count: u32, value: &Bytes) -> Result<(), Rejection> {
    if name.len() > NAME_BYTES_MAX {
        Err(InvalidJoin::NameTooLong.into())
    } else if !(1..=limits::SLOTS_MAX).contains(&count) {
        Err(InvalidJoin::Count.into())
    } else if value.len() > limits::SHORT_VALUE_BYTES_MAX {
        Err(InvalidJoin::ValueTooLong.into())
    } else if value::is_lock_value(value) {
        Err(Invalid::ValueOfLock.into())
    } else {
        Ok(())
    }
}

pub(super) fn join(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: SlotsJoin,
) -> Result<Reply, Rejection> {
    let session = SessionId(command.session_id);
    let key = member_key(&command.name, session, &command.owner)?;
    validate_join(&command.name, command.count, &command.value)?;
    context.session(session).map_err(Rejection::SessionEnded)?;
    if let Some(record) = context.records.get(&key) {
        let token = record.create_revision;
        return Err(Rejection::AlreadyContending { token });
    }
    let pool = contenders.slots.pool(command.name.as_bytes());
    if let Some(other) = pool.filter(|it| it.count != command.count) {
        return Err(Rejection::OtherCount(other.count));
    } else if pool.is_some_and(|it| it.members.len() >= limits::SLOT_MEMBERS_MAX) {
        return Err(InvalidJoin::TooManyMembers.into());
    } else if contenders.slots.count_of(session) + command.count as usize
        > limits::SESSION_SLOTS_MAX
    {
        return Err(InvalidJoin::TooManySlots.into());
    }
    // Check now that the slots' keys will fit, since timers write them, and a timer cannot be rejected.
    let known = pool.map_or(0, Pool::slot_bytes);
    let added = slot_bytes(&key, &command.value).saturating_sub(known) * u64::from(command.count);
    if added != 0 && !fits(context, contenders.slots.ungranted_bytes + added) {
        return Err(InvalidJoin::NoSpace.into());
    }
    let instance = Role::Member.instance(&command.value);
    penalty::v8::start(
        contenders,
        context,
        (&command.name.into(), instance),
        session,
    );
    // A stream of joins must not extend the wait.
    let now = context.now();
    let gathering = pool.map(|it| it.gathering().1).filter(|end| *end > now);
    let member = SlotMember {
        count: command.count,
        value: command.value,
        gather_until_ms: gathering.unwrap_or(now + limits::SLOT_JOINS_GATHERED_MS),
        shares_by_instance: context.view().system.apply_version() >= PENALTY_LIMITS_SINCE,
        ..SlotMember::default()
    };
    context.records.put_message(&key, &member, Some(session));
    Ok(Reply::Joined)
}

/// About what the two keys of one slot take, for the member with this record key and value.
fn slot_bytes(key: &[u8], value: &[u8]) -> u64 {
    (2 * key.len() + value.len()) as u64 + 2 * limits::RECORD_OVERHEAD_BYTES
}

fn fits(context: &Context<'_>, bytes: u64) -> bool {
    context.rules().admits_slots(&context.view(), bytes)
}

pub(super) fn leave(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: SlotsLeave,
) -> Result<Reply, Rejection> {
    let key = member_key(&command.name, SessionId(command.session_id), &command.owner)?;
    let Some(record) = context.view().records.get(&key) else {
        return Ok(Reply::Left);
    };
    context.gives_back();
    if let Some((name, instance)) = running_instance(record) {
        penalty::stop(
            contenders,
            context,
            (&name, instance),
            SessionId(command.session_id),
        );
        moves::limit_drain(context, &name, instance);
    }
    if command.drain {
        let draining = SlotMember {
            draining: true,
            ..member(record)
        };
        context.records.put_message(&key, &draining, record.lease);
    } else {
        remove(contenders, context, record);
    }
    Ok(Reply::Left)
}

/// The names and instances of a session's members that have not begun to stop.
pub(super) fn instances_of<'a>(
    contenders: &Contenders,
    view: View<'a>,
    session: SessionId,
) -> impl Iterator<Item = (Bytes, InstanceId)> + use<'a> {
    let has_members = contenders.slots.count_of(session) != 0;
    let records = has_members.then(|| view.records.of_session(session));
    records.into_iter().flatten().filter_map(running_instance)
}

fn running_instance(record: &Record) -> Option<(Bytes, InstanceId)> {
    let (name, _) = member_of(&record.key)?;
    let member = Some(member(record)).filter(|it| !it.draining)?;
    Some((name, Role::Member.instance(&member.value)))
}

/// Removes a session's members, since a new client process would not serve their slots.
pub(super) fn withdraw(contenders: &Contenders, context: &mut Context<'_>, session: SessionId) {
    if contenders.slots.count_of(session) == 0 {
        return;
    }
    for record in context.view().records.of_session(session) {
        remove(contenders, context, record);
    }
}

/// If this record is a member, deletes it and the keys of its slots.
fn remove(contenders: &Contenders, context: &mut Context<'_>, record: &Record) {
    let Some((name, id)) = member_of(&record.key) else {
        return;
    };
    let pool = contenders.slots.pool(&name).expect("it has a member");
    for index in pool.members[&id].owned() {
        remove_key(contenders, context, &slot_key(&name, index, &id));
    }
    context.records.delete(&record.key);
}

pub(super) fn fire(contenders: &Contenders, context: &mut Context<'_>, name: &Bytes, step: &Step) {
    let pool = contenders.slots.pool(name).expect("it has a step");
    let version = context.view().system.apply_version();
    if version >= PENALTY_LIMITS_SINCE && !pool.shares_by_instance() {
        // Switch the pool to sharing by instance, and skip the step: the index does not know the
        // version, and has planned it by the earlier rule.
        for id in pool.members.keys() {
            amend(context, name, id, |it| it.shares_by_instance = true);
        }
        return;
    }
    match step {
        Step::Grant(index) => {
            let known = contenders.instances.of(name);
            let promised = pool.promised_to(*index, known);
            let id = promised.or_else(|| pool.next_owner(name, *index, known, context));
            moves::end_promise(contenders, context, name, *index);
            grant(
                context,
                name,
                *index,
                id.expect("a member stays"),
                promised.is_some(),
            );
        }
        Step::StepDown(id) => {
            let index = if version < SLOT_MOVES_SINCE {
                v7::next_to_give_up(&pool.members[id])
            } else {
                pool.members[id].next_to_give_up()
            };
            let owner = index.and_then(|index| contenders.first(&slot_name(name, index)));
            let owner = owner.expect("the slot is owned");
            planted!(
                TakeASlotAway,
                remove_key(contenders, context, &owner.waiter.key),
                ask_to_step_down(contenders, context, owner, 0)
            );
        }
    }
}

fn grant(context: &mut Context<'_>, name: &[u8], index: u32, id: &[u8], chosen: bool) {
    let record = live(context.view().records.get(&record_key(name, id)));
    let key = slot_key(name, index, id);
    let campaign = Campaign {
        asked_ms: context.now(),
        slot: true,
        chosen,
        ..Campaign::default()
    };
    context
        .overlay
        .put_slices(&key, &member(record).value, record.lease);
    put_companion(context, campaign_key(&key), &campaign, record.lease);
}

/// Rewrites the record of the member with this ID.
fn amend(context: &mut Context<'_>, name: &[u8], id: &[u8], change: impl FnOnce(&mut SlotMember)) {
    let record = live(context.records.get(&record_key(name, id))).clone();
    let mut member = member(&record);
    change(&mut member);
    context
        .records
        .put_message(&record.key, &member, record.lease);
}

/// The key of a member's record.
pub(super) fn member_key(name: &str, session: SessionId, owner: &str) -> Result<Bytes, Invalid> {
    let key = contender_key(name, session, owner)?;
    Ok([MEMBERS, &key].concat().into())
}

/// The same, from the member's ID: the `S` that its record and its keys end with.
fn record_key(name: &[u8], id: &[u8]) -> Vec<u8> {
    [MEMBERS, name, b"/", id].concat()
}

/// The name of the slots and the ID of the member, if this is the key of a member's record.
pub(super) fn member_of(key: &Bytes) -> Option<(Bytes, Bytes)> {
    let key = key
        .starts_with(MEMBERS)
        .then(|| key.slice(MEMBERS.len()..))?;
    let name = name::lock_of(&key)?;
    let id = key.slice(name.len() + 1..);
    Some((name, id))
}

/// The name of a slot's election.
fn slot_name(name: &[u8], index: u32) -> Bytes {
    [name, b"/", index.to_string().as_bytes()].concat().into()
}

fn slot_key(name: &[u8], index: u32, id: &[u8]) -> Bytes {
    [&slot_name(name, index)[..], b"/", id].concat().into()
}

fn member(record: &Record) -> SlotMember {
    SlotMember::decode(record.value.clone()).expect("written by this module")
}

/// See [`crate::is_well_formed`].
pub(super) fn is_well_formed(record: &Record) -> bool {
    let (Some((name, _)), Ok(member)) =
        (member_of(&record.key), SlotMember::decode(&*record.value))
    else {
        return false;
    };
    record.lease.is_some_and(|it| name::is_of(&record.key, it))
        && member.gather_until_ms != 0
        && validate_join(&String::from_utf8_lossy(&name), member.count, &member.value).is_ok()
}
