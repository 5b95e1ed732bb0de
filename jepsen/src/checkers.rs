//! Checkers for the invariants that must always hold, one per file.
//!
//! A checker sees events with their true times, which the system under test cannot see. Checkers
//! are independent of the environment, so the simulator and the black-box tests share them. Each
//! has a positive control: a test with an invalid history that the checker must reject.

pub(crate) mod acknowledged;
pub(crate) mod alarms;
pub(crate) mod assignment;
pub(crate) mod barriers;
pub(crate) mod claim_timeouts;
pub(crate) mod counted;
pub(crate) mod dependencies;
pub(crate) mod early_expiry;
pub(crate) mod equal_state;
pub(crate) mod fairness;
pub(crate) mod fenced;
pub(crate) mod fifo;
pub(crate) mod full_disks;
pub(crate) mod groups;
pub(crate) mod guarded;
pub(crate) mod isolation;
pub(crate) mod job_status;
pub(crate) mod jobs;
pub(crate) mod kept_search;
pub(crate) mod leases;
pub(crate) mod linearizable;
pub(crate) mod liveness;
pub(crate) mod lock_delay;
pub(crate) mod majority;
pub(crate) mod model;
pub(crate) mod observed;
pub(crate) mod once;
pub(crate) mod one_holder;
pub(crate) mod operations;
pub(crate) mod ordering;
pub(crate) mod owners;
pub(crate) mod payloads;
pub(crate) mod penalty;
pub(crate) mod permissions;
pub(crate) mod policies;
pub(crate) mod progress_space;
pub(crate) mod queue_facts;
pub(crate) mod read_back;
pub(crate) mod reentrancy;
pub(crate) mod retention;
pub(crate) mod safe_points;
pub(crate) mod scheduled;
pub(crate) mod serializable;
pub(crate) mod session_claims;
pub(crate) mod shared_locks;
pub(crate) mod sick_disks;
pub(crate) mod slots;
pub(crate) mod succession;
pub(crate) mod suspects;
pub(crate) mod timestamps;
pub(crate) mod tokens_grow;
pub(crate) mod wakeups;
pub(crate) mod watched;

/// Checked inline: a node stops only if its disk failed.
pub(crate) const STAYS_UP: &str = "stays_up";

/// Checked inline: a starting node has an intact checkpoint of the entries that its log no longer
/// holds, unless its checkpoints were corrupted at rest.
pub(crate) const WHOLE_CHECKPOINT: &str = "whole_checkpoint";

/// Checked inline: a member that needed a checkpoint continues from the log after it, even while
/// clients write. No member fetches one unnecessarily.
pub(crate) const CATCHES_UP: &str = "catches_up";

/// Checked inline: a leader whose disk stays slow hands over to a member with a fast one.
pub(crate) const LEAVES_SLOW_DISK: &str = "leaves_slow_disk";

/// Checked inline: correct members never reject each other's messages.
pub(crate) const WELL_FORMED: &str = "well_formed";

/// Checked inline: a transfer and a forced release need no space.
pub(crate) const TRANSFERS_AT_THE_QUOTA: &str = "transfers_at_the_quota";

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The name of the checker.
    pub(crate) checker: &'static str,
    /// A description of the violation.
    pub(crate) what: String,
}

/// A checker's result for one observation.
pub(crate) type Verdict = Result<(), Violation>;

/// Returns a violation.
pub(crate) fn broken(checker: &'static str, what: String) -> Verdict {
    Err(Violation { checker, what })
}
