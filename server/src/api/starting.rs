//! Holds calls while this member is starting.
//!
//! Every call passes here before its caller is identified, so no service ever sees the users of a
//! member that still replays its log or catches up with the leader, or an apply version that is too
//! old to be served. Nor does a new cluster acknowledge anything before a majority of its list
//! votes, or a sole voter before it has looked for rivals.

use std::time::Duration;

use crate::{
    api::etcd::LEADER_WITHIN,
    node::{context::ServiceContext, status::ApiError},
};

/// Whether the member serves clients.
pub(super) fn is_over(context: &ServiceContext) -> bool {
    context.handle.takes_calls() && context.peers.voters_needed() == 0
}

/// Waits until the member serves clients. Fails with a retryable error if that takes too long.
pub(super) async fn hold(context: &ServiceContext, is_native: bool) -> Result<(), ApiError> {
    // etcd's clients do not retry writes. Native ones do, and are better off at another member.
    let within = if is_native && context.handle.status().roster.seats.len() > 1 {
        Duration::ZERO
    } else {
        LEADER_WITHIN
    };
    if context.wait_until(within, || is_over(context)).await {
        Ok(())
    } else {
        Err(context.why_no_calls())
    }
}
