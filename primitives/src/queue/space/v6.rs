//! The decisions up to apply version 6: no queue grows once the records take half of the quota.
//!
//! They are frozen, and pinned by the recorded logs in `tests/fixtures`.

use conclave_core::machine::Context;

use super::{Gain, Growth, exceeds_limits};
use crate::queue::{Rejection, Shortage, index::jobs_of_queue::QueueIndex};

pub(super) fn admit(
    queue: &str,
    index: Option<&QueueIndex>,
    gain: Gain,
    growth: &mut Growth,
) -> Result<(), Rejection> {
    let gained = growth.add_to(queue, index, gain);
    if !growth.is_unlimited && exceeds_limits(index, gained) {
        Err(Rejection::Full(Shortage::Unknown, queue.to_owned()))
    } else {
        Ok(())
    }
}

pub(super) fn check_half_of_quota(context: &Context<'_>, growth: &Growth) -> Result<(), Rejection> {
    match growth.by_queue.iter().next() {
        Some((queue, _))
            if context.lacks_room() && !growth.is_unlimited && !growth.adds_nothing() =>
        {
            Err(Rejection::Full(Shortage::Unknown, queue.to_owned()))
        }
        _ => Ok(()),
    }
}

pub(super) fn forbids_growth(context: &Context<'_>) -> bool {
    context.lacks_room() || context.view().system.is_out_of_space()
}
