//! The promises that must always hold, one a file.
//!
//! A checker sees what happened, with true times that no part of the system under test can see. It
//! does not know which environment feeds it, so the simulator and the real processes can share it.
//! Each has a positive control beside it: a history that breaks the promise, which the checker must
//! refuse.

pub(crate) mod acknowledged;
pub(crate) mod counted;
pub(crate) mod early_expiry;
pub(crate) mod equal_state;
pub(crate) mod fenced;
pub(crate) mod fifo;
pub(crate) mod jobs;
pub(crate) mod leases;
pub(crate) mod linearizable;
pub(crate) mod liveness;
pub(crate) mod lock_delay;
pub(crate) mod majority;
pub(crate) mod model;
pub(crate) mod observed;
pub(crate) mod once;
pub(crate) mod one_holder;
pub(crate) mod policies;
pub(crate) mod scheduled;
pub(crate) mod serializable;
pub(crate) mod shared;
pub(crate) mod timestamps;
pub(crate) mod tokens_grow;
pub(crate) mod wakeups;
pub(crate) mod watched;

/// Not in a file of its own: a node stops only if its disk failed.
pub(crate) const STAYS_UP: &str = "stays_up";

/// Not in a file of its own: a starting node has a whole checkpoint of the entries that its log no
/// longer holds, unless its checkpoints were damaged at rest.
pub(crate) const WHOLE_CHECKPOINT: &str = "whole_checkpoint";

/// Not in a file of its own: a member that needed a checkpoint continues from the log after it,
/// even while clients write. No member fetches one without need.
pub(crate) const CATCHES_UP: &str = "catches_up";

/// Not in a file of its own: correct members send each other no message that the receiver refuses.
pub(crate) const WELL_FORMED: &str = "well_formed";

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// Which checker found it.
    pub(crate) checker: &'static str,
    /// What it saw.
    pub(crate) what: String,
}

/// A checker's result for one observation.
pub(crate) type Verdict = Result<(), Violation>;

/// The verdict that a promise was broken.
pub(crate) fn broken(checker: &'static str, what: String) -> Verdict {
    Err(Violation { checker, what })
}
