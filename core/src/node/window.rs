//! Decides which requests must wait for the [`Window`], and which start at once.
//!
//! Nothing overtakes within the log, so a lock request that followed 10 MB of jobs into it would
//! wait until all of them are replicated. The window therefore keeps bulk data waiting in front of
//! the log. That helps only if small requests do not wait there too, so a request needs the window
//! only if it belongs to a [`Flow`]:
//!
//! | request | waits for the window | can be rejected by it |
//! |---|---|---|
//! | a read, a renewal, or a lock request of 100 bytes | no | no |
//! | a put of jobs, of any size | yes | yes |
//! | any other command above 1 KiB, such as a put of 5 KiB | yes | yes |
//! | a release of up to 64 KiB | only if it names a flow | no |
//! | a larger release | yes | yes |
//!
//! The member's own commands are never rejected. They undo calls that clients have abandoned, and
//! must not overtake those calls. So even a small one waits if commands are waiting in
//! [`Flow::Other`].
//!
//! When a disk is full, [`trim`] and [`reject`] may *change* a command, by removing job bodies that
//! cannot fit. See `space/forecast.rs` for why such a command is still proposed.

use super::{Request, inbox::Queued};
use crate::{
    auth::Caller,
    flow::{Admission, Flow, Window},
    machine::Machine,
    replica::{Answer, Failure, Replica},
};

/// A command that frees resources counts as small up to this size, and is never rejected here. Far
/// above the limit for other commands, so that uploads do not hold up releases.
const SMALL_PRIORITY_BYTES: usize = 64 << 10;

/// Returns the flow of a request of `bytes` bytes whose caller has named none, or `None` if the
/// request bypasses the window.
pub(super) fn flow_of<M: Machine>(request: &Request<M>, bytes: usize) -> Option<Flow> {
    match request {
        Request::Command(command) => Flow::by_size(&command.body, bytes),
        Request::PriorityCommand(_) => (bytes > SMALL_PRIORITY_BYTES).then_some(Flow::Other),
        _ => None,
    }
}

/// Removes from a command what the disks are expected to reject; see [`Replica::trim`].
pub(super) fn trim<M: Machine>(replica: &Replica<M>, queued: &mut Queued<M>) {
    if let (Some(flow), Request::Command(command)) = (queued.flow, &mut queued.request)
        && replica.trim(flow, &mut command.body)
    {
        queued.bytes = command.body.encoded_len();
    }
}

/// Returns the response to a request that was not admitted. `None` means that the command was cut
/// down to a few bytes instead, and that the caller must start it now; see [`Replica::reject`].
pub(super) fn reject<M: Machine>(
    replica: &Replica<M>,
    queued: &mut Queued<M>,
) -> Option<Result<Answer<M>, Failure>> {
    let (Some(flow), Request::Command(command)) = (queued.flow, &mut queued.request) else {
        return Some(Err(Failure::Overloaded));
    };
    let response = replica.reject(flow, &mut command.body);
    queued.bytes = command.body.encoded_len();
    response
}

pub(super) fn admit<M: Machine>(
    window: &mut Window<Queued<M>>,
    queued: Queued<M>,
    now_us: u64,
) -> Admission<Queued<M>> {
    let (is_own, is_small_release) = match queued.request {
        Request::Command(_) => (queued.caller == Caller::Member, false),
        _ => (false, queued.bytes <= SMALL_PRIORITY_BYTES),
    };
    let bytes = queued.bytes as u64;
    match queued.flow {
        None if is_own && window.holds(Flow::Other) => window.force(Flow::Other, bytes, queued),
        None => Admission::Start(queued),
        Some(flow) if is_own || is_small_release => window.force(flow, bytes, queued),
        Some(flow) => window.admit(flow, bytes, queued, now_us),
    }
}
