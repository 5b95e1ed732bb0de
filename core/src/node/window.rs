//! Decides which requests pass through the [`Window`].
//!
//! Small commands without jobs pass it by, so that uploads do not delay locks. The exception are
//! those of the member itself: they undo abandoned calls, and must not overtake them.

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

/// The flow of a request that names none, and has `bytes` bytes.
pub(super) fn flow_of<M: Machine>(request: &Request<M>, bytes: usize) -> Option<Flow> {
    match request {
        Request::Command(command) => Flow::by_size(&command.body, bytes),
        Request::PriorityCommand(_) => (bytes > SMALL_PRIORITY_BYTES).then_some(Flow::Other),
        _ => None,
    }
}

/// See [`Replica::trim`].
pub(super) fn trim<M: Machine>(replica: &Replica<M>, queued: &mut Queued<M>) {
    if let (Some(flow), Request::Command(command)) = (queued.flow, &mut queued.request)
        && replica.trim(flow, &mut command.body)
    {
        queued.bytes = command.body.encoded_len();
    }
}

/// See [`Replica::reject`].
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
