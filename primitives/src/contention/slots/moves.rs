//! What operators do to slots: transfer one, or drain an instance.

use bytes::Bytes;
use conclave_core::{
    apply_version::DRAIN_EXPIRY_SINCE,
    history::{Category, Event, Subject, event},
    limits,
    machine::Context,
};
use conclave_proto::internal::{Instance, SlotsDrain};

use super::{amend, index::Slot, slot_key};
use crate::{
    contention::{
        Contenders, Obstacle, Rejection, Reply,
        instances::{self, InstanceId, Role},
    },
    name::validate_name,
};

/// Promises a slot to the member with this value, or else to the other one with the fewest. Returns
/// the key that it will have, which is the current one if the value is the owner's.
pub(crate) fn choose(
    contenders: &Contenders,
    context: &mut Context<'_>,
    slot: Slot<'_>,
    to: Option<&Bytes>,
) -> Result<Bytes, Obstacle> {
    let Slot {
        name,
        index,
        pool,
        owner,
    } = slot;
    let known = contenders.instances.of(name);
    let promised = pool.promised_to(index, known);
    let successor = match to.map(|value| Role::Member.instance(value)) {
        Some(instance) => {
            pool.of_instance(instance)
                .next()
                .ok_or(Obstacle::UnknownValue)?;
            let mut found = pool
                .staying(known)
                .filter(|(_, it)| it.instance == instance);
            let first = found.next().map(|(id, _)| id);
            found
                .next()
                .map_or(Ok(first), |_| Err(Obstacle::AmbiguousValue))?
        }
        None => promised.or_else(|| pool.next_owner(name, index, known, context)),
    };
    let successor = successor.ok_or(Obstacle::NoOtherMember)?;
    if promised.is_some_and(|it| it != successor) {
        return Err(Obstacle::InProgress);
    } else if promised.is_none() && successor != owner {
        end_promise(contenders, context, name, index);
        amend(context, name, successor, |it| it.promised.push(index));
    }
    Ok(slot_key(name, index, successor))
}

/// Removes the promise of a slot, whether or not its member can still take it.
pub(super) fn end_promise(
    contenders: &Contenders,
    context: &mut Context<'_>,
    name: &[u8],
    index: u32,
) {
    let members = contenders
        .slots
        .pool(name)
        .into_iter()
        .flat_map(|it| &it.members);
    for (id, _) in members.filter(|(_, it)| it.promised.contains(&index)) {
        amend(context, name, id, |it| {
            it.promised.retain(|other| *other != index)
        });
    }
}

/// Marks an instance as drained, or removes its record. Only the former needs space.
pub(crate) fn drain(
    contenders: &Contenders,
    context: &mut Context<'_>,
    SlotsDrain {
        name,
        value,
        resume,
    }: SlotsDrain,
) -> Result<Reply, Rejection> {
    validate_name(&name)?;
    let name = name.as_bytes();
    let id = Role::Member.instance(&value);
    let known = contenders.instances.of(name);
    let pool = contenders.slots.pool(name);
    let pool = pool.filter(|it| it.of_instance(id).next().is_some());
    if value.is_empty() || pool.is_none() && !known.contains_key(&id) {
        return Err(Obstacle::UnknownInstance.into());
    } else if !resume && pool.is_some_and(|it| it.staying(known).all(|(_, it)| it.instance == id)) {
        return Err(Obstacle::NoOtherMember.into());
    }
    let done = drain_event(name, &value, resume);
    instances::amend(context, name, id, |it| {
        if resume {
            *it = Instance::default();
        } else {
            it.drained = value;
        }
    });
    if !context.records.changes().is_empty() {
        context.record(Category::Administration, done);
    }
    if pool.is_none() {
        limit_drain(context, name, id);
    }
    Ok(Reply::Left)
}

/// If this instance is drained, lets that end unless the instance has a member a week from now.
pub(crate) fn limit_drain(context: &mut Context<'_>, name: &[u8], id: InstanceId) {
    if id != 0 && context.view().system.apply_version() >= DRAIN_EXPIRY_SINCE {
        let until_ms = context.now() + limits::DRAIN_KEPT_MS;
        instances::amend(context, name, id, |it| {
            it.drained_until_ms = if it.drained.is_empty() { 0 } else { until_ms };
        });
    }
}

fn drain_event(name: &[u8], value: &[u8], resume: bool) -> Event {
    let done = if resume { "resumed" } else { "drained" };
    let [value, slots] = [value, name].map(String::from_utf8_lossy);
    Event {
        detail: format!("{done} the instance {value} of the slots {slots}"),
        ..event(Subject::Cluster, name, "changed")
    }
}
