//! Names the ordinary key that blocks a lock or an election.
//!
//! A program holds the lock `settings`, and writes the key `settings/color`. As in etcd, every key
//! directly under `settings/` is a contender, so that key is next in line and never leaves. All
//! later acquires fail or wait, although nobody seems to hold the lock.
//!
//! So an acquire or a campaign that gives up looks for such a key, and adds it to its error. A call
//! that waits for ever gets no error, and its client asks with `Lock.Check` instead.

use conclave_primitives::{contention, coordinator::Rejection};

use crate::node::{context::ServiceContext, replicated::inspect_local, status::ApiError};

/// Names and keys are cut to this length, since a gRPC error travels in headers of limited size.
const SHOWN_BYTES_MAX: usize = 200;

/// A sentence about the first of these names that a key blocks, from this member's state.
pub(super) async fn find(context: &ServiceContext, names: Vec<String>) -> Option<String> {
    let found = inspect_local(context, move |machine, view| {
        let of = |name: &String| Some(describe(name, &machine.blocking_key(view, name)?));
        Ok(names.iter().find_map(of))
    });
    found.await.ok()?
}

/// Adds the blocking key, if there is one, to the error of a call that did not get these names.
pub(super) async fn explain<T>(
    context: &ServiceContext,
    names: impl IntoIterator<Item = String>,
    outcome: Result<T, ApiError>,
) -> Result<T, ApiError> {
    use contention::Rejection::{Held, WaitTimedOut};
    if let Err(ApiError::Rejected(rejection) | ApiError::WaitEnded(rejection)) = &outcome
        && matches!(rejection, Rejection::Contention(Held | WaitTimedOut))
        && let Some(explanation) = find(context, Vec::from_iter(names)).await
    {
        return Err(ApiError::Blocked(Box::new(rejection.clone()), explanation));
    }
    outcome
}

fn describe(name: &str, key: &[u8]) -> String {
    let name = shown(name.as_bytes());
    let key = shown(key);
    format!(
        "`{name}` is blocked by the key `{key}`, since every key directly under that name counts \
         as a contender; use another name, or move that key"
    )
}

fn shown(text: &[u8]) -> String {
    let (start, rest) = text.split_at(text.len().min(SHOWN_BYTES_MAX));
    let start = String::from_utf8_lossy(start).replace(char::is_control, "?");
    if rest.is_empty() {
        start
    } else {
        start + "..."
    }
}
