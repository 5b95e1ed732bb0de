//! A wait for jobs is parked while no call is open for it. It keeps its position and its timeout.
//!
//! The wait lists its open calls instead of trusting the newest one: a member that was hung may
//! propose a call that its client has long replaced, and then report its end. A call at a member
//! that crashed stays in the list, so that wait is not parked again.

use conclave_core::{
    apply_version::PARKED_WAITS_SINCE,
    ids::SessionId,
    machine::{Context, WaiterId},
    requests::RequestStatus,
};
use conclave_proto::internal::{JobWaiter, QueuePark};
use prost::Message as _;

use crate::queue::stored;

/// Open calls that a wait's record lists; it has several only after retries. Beyond this, it
/// forgets them and is never parked, since any of them may be open. Changing it needs a new apply
/// version.
const CALLS_MAX: usize = 8;

/// The open calls of a new wait. Without any, it is never parked.
pub(in crate::queue) fn first_calls(context: &Context<'_>, request: u64, tag: u64) -> Vec<u64> {
    let can_park = context.view().system.apply_version() >= PARKED_WAITS_SINCE;
    Vec::from_iter((can_park && request != 0 && tag != 0).then_some(tag))
}

/// Adds the call of a retry, which ends parking.
pub(in crate::queue) fn call_began(context: &mut Context<'_>, place: &WaiterId, tag: u64) {
    change(context, place, |wait| {
        if (wait.is_parked || !wait.calls.is_empty()) && !wait.calls.contains(&tag) {
            match wait.calls.len() {
                CALLS_MAX => wait.calls.clear(),
                _ => wait.calls.push(tag),
            }
            wait.is_parked = false;
        }
    });
}

/// Removes a call, and parks its wait if that was the last.
pub(in crate::queue) fn call_ended(context: &mut Context<'_>, park: QueuePark) {
    let status = context.status(SessionId(park.session_id), park.request);
    let Some(RequestStatus::Waiting(place)) = status else {
        return;
    };
    let place = place.clone();
    change(context, &place, |wait| {
        if let Some(at) = wait.calls.iter().position(|tag| *tag == park.tag) {
            wait.calls.remove(at);
            wait.is_parked = wait.calls.is_empty();
        }
    });
}

/// Rewrites a wait, if it is one for jobs and changes.
fn change(context: &mut Context<'_>, place: &WaiterId, change: impl FnOnce(&mut JobWaiter)) {
    let record = context.records.get(&place.key);
    let Some(record) = record.filter(|_| place.key.starts_with(stored::WAITS)) else {
        return;
    };
    let mut wait = stored::wait(record);
    change(&mut wait);
    let (value, session) = (wait.encode_to_vec(), record.lease);
    if value != record.value {
        // Allowed above the quota, like the take itself.
        context.gives_back();
        (context.records).put(place.key.clone(), value.into(), session);
    }
}
