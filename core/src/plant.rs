//! Bugs planted on purpose, to prove that the simulator finds them. They exist only in builds with
//! the feature `plants`, and even there only the chosen one is active. Each is a line or two where
//! a mistake would be easy to make. Other builds contain only the names.

#[cfg(feature = "plants")]
pub use planted::{choose, is};
#[cfg(feature = "plants")]
pub(crate) use planted::{expiry_term, forget_a_lock, note_node_term};

/// All planted bugs, each with a seed with which the simulator finds it in a minute.
pub const PLANTED: &[(&str, u64)] = &[
    ("ack-before-fsync", 2),
    ("reuse-read-context", 4),
    ("renew-without-confirmation", 2),
    ("clock-over-stall", 1),
    ("grant-second", 2),
    ("accept-stale-release", 2),
    ("observe-last-only", 2),
    ("accept-stale-term", 2),
    ("forget-lock-at-recovery", 1),
    ("compact-locally", 2),
    ("skip-lock-delay", 5),
    ("one-release-frees-all", 2),
    ("acquire-counts-twice", 2),
    ("cut-behind-unsynced-checkpoint", 1),
    ("retry-runs-twice", 1),
    ("requests-left-out-of-checkpoint", 1),
    ("new-leader-keeps-old-deadlines", 2),
    ("expiry-against-node-term", 2),
    ("compare-after-own-writes", 1),
    ("compare-against-stale-state", 1),
    ("delete-range-misses-last", 2),
    ("serializable-as-linearizable", 1),
    ("resume-one-too-late", 1),
    ("tell-a-revision-in-halves", 2),
    ("progress-too-early", 1),
    ("expiry-leaves-keys", 1),
    ("time-left-as-granted", 2),
    ("late-withdrawal-takes-the-lock", 176),
    ("offer-the-newest-checkpoint-again", 8),
    ("forget-the-order-of-writes", 1),
    ("count-one-too-early", 18),
    ("forget-who-waits-for-a-count", 2),
    ("put-only-the-first-job", 1),
    ("accept-a-stale-claim", 1),
    ("take-the-newest-job", 2),
    ("pass-over-a-claimed-job", 1),
    ("halve-the-delay", 2),
    ("run-a-job-once-more", 3),
    ("forget-the-keys-of-jobs", 1),
    ("put-the-next-job-anyway", 1),
    ("double-the-concurrency", 1),
    ("ignore-the-rate", 1),
    ("extend-the-attempt", 1),
    ("let-a-cancelled-job-run", 1),
    ("lose-the-result", 1),
    ("wake-a-snoozed-job", 1),
    ("put-a-date-twice", 1),
    ("reset-the-schedule", 1),
    ("forget-the-newest-number", 3),
    ("believe-the-clock-that-is-ahead", 1),
    ("give-out-a-window-again", 5),
    ("give-timestamps-unconfirmed", 2),
    ("keep-timestamps-over-terms", 8),
    ("count-a-removed-voter", 1),
    ("count-a-learner", 1),
    ("change-members-before-the-commit", 20),
];

/// The planted bugs that show only while members change.
pub const OF_MEMBERS: [&str; 3] = [
    "count-a-removed-voter",
    "count-a-learner",
    "change-members-before-the-commit",
];

#[cfg(feature = "plants")]
mod planted {
    use std::{
        cell::Cell,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use conclave_proto::internal::{
        Command, Entry, PrimitiveCommand, command::Body, primitive_command::Contention as Primitive,
    };
    use prost::Message as _;

    use super::PLANTED;
    use crate::{ids::Term, log::LogEntry};

    /// The chosen bug: its position in the list, counted from 1; 0 for none.
    static CHOSEN: AtomicUsize = AtomicUsize::new(0);

    /// Activates a bug in this process. Returns whether one of that name exists.
    pub fn choose(name: &str) -> bool {
        let place = PLANTED.iter().position(|(known, _)| *known == name);
        CHOSEN.store(place.map_or(0, |place| place + 1), Ordering::Relaxed);
        place.is_some()
    }

    /// Whether this bug is the chosen one.
    pub fn is(name: &str) -> bool {
        match CHOSEN.load(Ordering::Relaxed) {
            0 => false,
            chosen => PLANTED[chosen - 1].0 == name,
        }
    }

    thread_local! {
        /// The current term of the node that is applying entries.
        static NODE_TERM: Cell<Term> = const { Cell::new(0) };
    }

    /// Sets the current term of the node that applies entries next on this thread.
    pub(crate) fn note_node_term(term: Term) {
        NODE_TERM.set(term);
    }

    /// The term that an expiry is compared with. It should be that of the entry.
    pub(crate) fn expiry_term(of_entry: Term) -> Term {
        match is("expiry-against-node-term") {
            true => NODE_TERM.get(),
            false => of_entry,
        }
    }

    /// Removes the newest acquire from the entries of a log.
    pub(crate) fn forget_a_lock(mut entries: Vec<LogEntry>) -> Vec<LogEntry> {
        if !is("forget-lock-at-recovery") {
            return entries;
        }
        for log_entry in entries.iter_mut().rev() {
            let Ok(mut entry) = Entry::decode(log_entry.data.clone()) else {
                continue;
            };
            if let Some(place) = entry.commands.iter().rposition(is_acquire) {
                entry.commands.remove(place);
                log_entry.data = entry.encode_to_vec().into();
                break;
            }
        }
        entries
    }

    fn is_acquire(command: &Command) -> bool {
        let Some(Body::Machine(bytes)) = &command.body else {
            return false;
        };
        let command = PrimitiveCommand::decode(bytes.clone()).ok();
        command.is_some_and(|command| matches!(command.contention, Some(Primitive::LockAcquire(_))))
    }
}
