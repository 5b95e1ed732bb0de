//! Assertions that also run in release builds, whenever a lock is granted or a job is claimed.
//!
//! A panic while applying would stop every member, and again at each replay of the log. So a failed
//! assertion is only logged and counted. A claim is checked before it is written, and withheld. A
//! grant follows from the order of keys, which is already decided, so it stands.

use std::sync::atomic::{AtomicU64, Ordering};

use conclave_core::plant;

static FAILURES: AtomicU64 = AtomicU64::new(0);
static LAST_SUBJECT: AtomicU64 = AtomicU64::new(0);

/// How many assertions have failed in this process. Anything but 0 is a bug in Conclave.
pub fn invariant_failures() -> u64 {
    FAILURES.load(Ordering::Relaxed)
}

/// Reports a violated invariant, and then returns `false`. `subject` is a token or job number.
///
/// # Panics
/// In debug builds if `is_true` is false, so that every test detects it.
pub(crate) fn check(is_true: bool, invariant: &'static str, subject: u64) -> bool {
    // A planted bug must reach the checker that it validates.
    if is_true || plant::is_any_chosen() {
        return true;
    }
    let failures = FAILURES.fetch_add(1, Ordering::Relaxed) + 1;
    // Clients retry, so the same assertion can fail very often.
    if LAST_SUBJECT.swap(subject, Ordering::Relaxed) != subject || failures.is_power_of_two() {
        tracing::error!(invariant, subject, failures, "bug: an assertion failed");
    }
    // This crate's unit tests observe what release builds do.
    #[cfg(not(test))]
    debug_assert!(is_true, "{subject}: {invariant}");
    false
}
