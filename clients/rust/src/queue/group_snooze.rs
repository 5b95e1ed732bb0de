//! Snoozes that pause a job's whole group.
//!
//! A handler is told "Retry-After: 60" and snoozes its group. The cluster rejects that report if the
//! worker has lost its write permission. The job would then fail, and use up an attempt.
//!
//! **If the cluster denies a group snooze, the job alone is snoozed**, for the same time.

use std::{sync::Once, time::Duration};

use conclave_proto::v1::{JobClaim, JobSnooze};

use super::ms;
use crate::error::Error;

/// The range that the cluster enforces. It is applied here too, to hold for the ordinary snooze.
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(86_400);

pub(super) fn new(claim: JobClaim, delay: Duration) -> JobSnooze {
    JobSnooze {
        claim: Some(claim),
        delay_ms: ms(delay.clamp(DELAY_MIN, DELAY_MAX)),
        group: true,
    }
}

pub(super) fn is_among(snoozes: &[JobSnooze]) -> bool {
    snoozes.iter().any(|snooze| snooze.group)
}

/// Whether the cluster may accept an ordinary snooze after it has rejected that of a group.
pub(super) fn can_fall_back(error: &Error) -> bool {
    matches!(error, Error::Server { reason, .. } if reason == "PERMISSION_DENIED")
}

/// Makes the snoozes ordinary ones, and logs the cause once in a process.
pub(super) fn fall_back(snoozes: &mut [JobSnooze], error: &Error) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            %error,
            "snoozing only the job; pausing its group needs write permission for the queue"
        );
    });
    for snooze in snoozes {
        snooze.group = false;
    }
}
