//! Keeps jobs away from a waiting worker whose connection has closed.
//!
//! A take on an empty queue creates a *wait*, which is a record in the replicated state. A *call*
//! is one RPC that awaits the outcome, and is identified by a number, its *tag*. If the take has a
//! request ID, its wait outlives the call, so that a retry at another member finds it again. But
//! the call may also have ended because the worker died. The wait would then get the next job,
//! which nobody would run until the session expired, and which would lose an attempt.
//!
//! So a wait lists its open calls. While it has none, it is *parked*: it keeps its position and its
//! timeout, but gets no jobs.
//!
//! ```text
//! event                             open calls   gets jobs
//! the worker takes, with tag 71     71           yes
//! its connection closes             none         no
//! it retries, with tag 85           85           yes
//! ```
//!
//! Tracking only the newest call would not do. A member that hung with call 71 may propose it after
//! call 85, and then report its end, which would park the wait of a live worker.
//!
//! One gap remains. A member that crashes never reports the end of its calls, so their waits can
//! get jobs even if the worker has died.
//!
//! See `docs/internals/decisions/parked-waits.md`.

use conclave_core::{
    apply_version::PARKED_WAITS_SINCE,
    ids::SessionId,
    machine::{Context, WaiterId},
    requests::RequestStatus,
};
use conclave_proto::internal::{JobWaiter, QueuePark};
use prost::Message as _;

use crate::queue::stored;

/// The most open calls that a wait lists; it has several only after retries. With one more, it
/// forgets them all and is never parked again, since any of them may still be open. Changing it
/// needs a new apply version.
const CALLS_MAX: usize = 8;

/// The list of open calls for a new wait. A wait that starts with an empty list is never parked.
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

/// Applies `change` to the wait at `place` if that is a wait for jobs, and writes any difference.
fn change(context: &mut Context<'_>, place: &WaiterId, change: impl FnOnce(&mut JobWaiter)) {
    let record = context.records.get(&place.key);
    let Some(record) = record.filter(|_| place.key.starts_with(stored::WAITS)) else {
        return;
    };
    let mut wait = stored::wait(record);
    change(&mut wait);
    let value = wait.encode_to_vec();
    let session = record.lease;
    if value != record.value {
        // Allowed above the quota, like the take itself.
        context.gives_back();
        context
            .records
            .put(place.key.clone(), value.into(), session);
    }
}
