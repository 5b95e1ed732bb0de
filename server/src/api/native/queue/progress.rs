//! Validates the progress in a worker's report.

use conclave_core::limits;
use conclave_proto::{internal, v1};
use prost::Message as _;
use serde::de::IgnoredAny;

use super::convert::claim;
use crate::node::{context::ServiceContext, status::Invalid};

/// What a value adds to a command beyond its own encoding: a tag and a length.
const FRAMING_BYTES: usize = 3;

/// Adds progress to a command. Returns the claims whose values it has no room for, since those must
/// not fail the rest of the report.
pub(super) fn add(
    context: &ServiceContext,
    finish: &mut internal::QueueFinish,
    updates: Vec<v1::JobProgress>,
) -> Result<Vec<v1::JobClaim>, Invalid> {
    let mut dropped = Vec::new();
    if updates.is_empty() {
        return Ok(dropped);
    } else if updates.len() > limits::JOBS_TAKEN_MAX {
        let many = "progress: at most 1,000 values are allowed per call";
        return Err(Invalid::Argument(many));
    }
    let mut room = room(context, finish);
    for update in updates {
        validate(&update.value)?;
        match room.checked_sub(update.encoded_len() + FRAMING_BYTES) {
            Some(left) => {
                room = left;
                finish.progress.push(internal::JobProgress {
                    claim: update.claim.map(claim),
                    value: update.value,
                });
            }
            None => dropped.push(update.claim.unwrap_or_default()),
        }
    }
    Ok(dropped)
}

/// The bytes that are left in a command for progress.
fn room(context: &ServiceContext, finish: &internal::QueueFinish) -> usize {
    match finish.encoded_len() {
        // Applying would drop the values too, but only after they had been logged. Other reports end
        // when the queues have drained, whereas these would use up the log that locks need.
        0 if context.do_disks_stop_keys() => 0,
        bytes => limits::JOBS_PUT_BYTES_MAX.saturating_sub(bytes),
    }
}

fn validate(value: &str) -> Result<(), Invalid> {
    if value.len() > limits::JOB_PROGRESS_BYTES_MAX {
        Err(Invalid::Argument("progress: must be at most 1,024 bytes"))
    } else if serde_json::from_str::<IgnoredAny>(value).is_err() {
        Err(Invalid::Argument(
            "progress: must be JSON text, such as 42, \"uploading\" or {\"done\":3,\"total\":8}",
        ))
    } else {
        Ok(())
    }
}
