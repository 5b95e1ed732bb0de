//! What a user may see of the history.

use conclave_core::{
    auth::Permit,
    history::{Event, Subject},
};

use crate::permissions::{Kind, read_keys};

/// What `user`, who has this permit, may see of an event.
pub fn visible_part(permit: &Permit<'_>, user: Option<&str>, event: Event) -> Option<Event> {
    if permit.administer().is_ok() {
        return Some(event);
    }
    let event = without_others_addresses(event, user);
    let name = String::from_utf8_lossy(&event.name);
    let is_visible = match event.subject() {
        Subject::Lock | Subject::Election => read_keys(permit, &name).is_ok(),
        Subject::Queue if Kind::Queue.read(permit, &name).is_ok() => true,
        // Readers of a schedule learn how its jobs ended, but nothing about the workers.
        Subject::Queue if !event.schedule.is_empty() => {
            Kind::Schedule.read(permit, &event.schedule).ok()?;
            return Some(Event {
                holder: None,
                detail: String::new(),
                ..event
            });
        }
        Subject::Schedule => Kind::Schedule.read(permit, &name).is_ok(),
        Subject::Keys => Some(&*event.user) == user || permit.read(&event.name, &event.end).is_ok(),
        Subject::Session => event.holder.iter().any(|it| Some(&*it.user) == user),
        Subject::Queue
        | Subject::User
        | Subject::Role
        | Subject::Member
        | Subject::Cluster
        | Subject::Any => false,
    };
    is_visible.then_some(event)
}

/// As in the lists of sessions and callers, only root sees where other users are.
fn without_others_addresses(mut event: Event, user: Option<&str>) -> Event {
    if Some(&*event.user) != user {
        event.address.clear();
    }
    if let Some(holder) = event.holder.as_mut().filter(|it| Some(&*it.user) != user) {
        holder.address.clear();
    }
    event
}
