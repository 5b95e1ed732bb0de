//! Apply versions, and the version from which each feature or rule is in force.
//!
//! The apply version determines the semantics of commands: code branches on the one that the
//! cluster has agreed on in the log. Versions 1 to 10 are frozen. A change to what applying does,
//! even a bug fix, must take effect only from version 11, and gets a constant here.
//!
//! The rules of every version stay, since a log holds commands and not their effects. But clients
//! are served only from [`APPLY_VERSION_SERVED_MIN`] on, so code that builds a command or a response
//! never asks for an earlier version.
//!
//! | Version | Release | Checkpoint format | Main changes |
//! |---|---|---|---|
//! | 1 | 0.1.0 | 1 | keys, sessions, locks and elections |
//! | 2 | | 2 | write orders; the key hash covers only its revision |
//! | 3 | | 3 | records, counters, queues, sequences, timestamps, guards and access control |
//! | 4 | 0.1.1 | 4 | membership changes and restores |
//! | 5 | 0.1.2 | 4 | shared locks, sets of locks, barriers, queue policies and large commands |
//! | 6 | 0.1.3 | 5 | the history, parked waits for jobs, ordered queues and parties |
//! | 7 | 0.1.4 | 5 | shared space below a ceiling, unordered groups, the outcomes of batches, priorities and transfers in elections, slots, a history with gaps and busy sources, and job bodies on disk |
//! | 8 | 0.1.5 | 5 | one rule for the quota and the disks, locks beyond the quota, turns for timers, penalties, moving slots, minimum holds, one suspect per worker, events for ended claims, safe points, a floor for timestamps, and restores that keep revisions |
//! | 9 | 0.1.6 | 5 | results, errors and scheduled runs follow a majority of the disks, and the harm of penalties and of suspects is limited |
//! | 10 | 0.1.7 | 5 | the progress, times and snoozes of jobs, summaries of retained jobs, the rates, pauses and limits of groups, and takes from several queues |
//! | 11 | | 5 | groups halt by default, successors wait for holders that are stopping, finished batches are remembered, attempts are never returned, and scheduled runs wait for room |
//!
//! The constants follow in the order of their versions, and mark where applying branches.

/// The highest apply version that this binary supports.
pub const APPLY_VERSION_LATEST: u32 = 11;

/// The lowest apply version at which clients are served: that of the last release. Every peer that
/// may connect supports it.
pub const APPLY_VERSION_SERVED_MIN: u32 = 10;

/// The apply version of the first release.
pub const APPLY_VERSION_FIRST: u32 = 1;

/// Whether this is a release's apply version at which no client is served. A new cluster has the version 0.
pub fn is_only_replayed(version: u32) -> bool {
    (APPLY_VERSION_FIRST..APPLY_VERSION_SERVED_MIN).contains(&version)
}

/// Checkpoints contain write orders.
pub(crate) const WRITE_ORDERS_SINCE: u32 = 2;
/// The key hash covers only its revision, instead of the entire history.
pub(crate) const REVISION_HASH_SINCE: u32 = 2;

/// The state contains records without history.
pub(crate) const RECORDS_SINCE: u32 = 3;
/// Entries carry a reliable wall-clock time, and an operator can accept the members' clocks.
pub(crate) const WALL_CLOCK_SINCE: u32 = 3;
/// The slots that an acknowledgement frees do not count towards a session's limit of open requests.
pub(crate) const FREED_SLOTS_UNCOUNTED_SINCE: u32 = 3;

/// The membership can change, and a cluster can be restored from a snapshot.
pub(crate) const MEMBERSHIP_CHANGES_SINCE: u32 = 4;

/// A restore keeps revisions short, and job numbers, sequence numbers and lease tokens continue
/// above it.
pub(crate) const RESTORE_NUMBERING_SINCE: u32 = 5;
/// Entries carry the leader's quota, and sessions can be opened at the quota.
pub(crate) const QUOTA_IN_ENTRIES_SINCE: u32 = 5;
/// Leases and sessions have the same permission rule, and guards are authorized.
pub(crate) const UNIFIED_SESSION_ACCESS_SINCE: u32 = 5;
/// A session needs no permission to release what it holds. Otherwise its renewals would keep a lock
/// or job that its user can no longer release.
pub const RELEASE_WITHOUT_PERMISSION_SINCE: u32 = 5;
/// Queues have policies, results and totals. Schedules keep their run times when redeclared, and
/// respect the limits of their queues.
pub const QUEUE_POLICIES_SINCE: u32 = 5;

/// The state contains the history of events.
pub(crate) const HISTORY_SINCE: u32 = 6;
/// A native contender records that an etcd client has joined it, after which its grant cannot be
/// downgraded.
pub const ETCD_JOIN_MARKS_SINCE: u32 = 6;
/// A wait for jobs is parked while no call is open for it.
pub const PARKED_WAITS_SINCE: u32 = 6;
/// Changing a queue's rate limit keeps the spent tokens.
pub const RATE_KEEPS_SPENT_TOKENS_SINCE: u32 = 6;

/// Entries carry a ceiling, below which queues, counters and sequences share the space. Jobs can be
/// redriven and rescheduled at the quota.
pub const SHARED_SPACE_SINCE: u32 = 7;
/// A dropped call cannot withdraw a grant whose key a call to etcd's services has joined.
pub const JOINED_GRANTS_KEPT_SINCE: u32 = 7;
/// A turn stays with its group, and a job that is replaced during a claim goes to the back.
pub const GROUP_TURNS_SINCE: u32 = 7;
/// Waiters learn how their batches ended, and can count dead jobs as finished.
pub const BATCH_OUTCOMES_SINCE: u32 = 7;
/// A purge deletes every job before those that hold it back. Cancelling spares completed jobs.
pub const ORDERED_DELETES_SINCE: u32 = 7;
/// A report can always evict enough results for its own, however many it has.
pub const EVICTIONS_BY_SIZE_SINCE: u32 = 7;
/// Candidates have priorities, leadership can be transferred, and slots exist.
pub const SUCCESSION_SINCE: u32 = 7;
/// The history limits every field, and keeps the events of busy sources from evicting others.
pub(crate) const BUSY_SOURCES_SINCE: u32 = 7;
/// The history records the time that a restore loses, transactions and revocations that delete
/// several keys, who deletes a lock's key, missed runs,
/// and the range of jobs in a purge or redrive.
pub const HISTORY_GAPS_SINCE: u32 = 7;

/// Entries carry [marks](crate::space), and one threshold decides what may grow.
pub const MARKS_SINCE: u32 = 8;
/// When many timers are due, primitives and queues take turns.
pub(crate) const TIMER_TURNS_SINCE: u32 = 8;
/// Instances that fail get a penalty, which users call the bench.
pub const BENCH_SINCE: u32 = 8;
/// Slots can be transferred and drained. Balancing takes the oldest grant, and a hash breaks ties.
pub const SLOT_MOVES_SINCE: u32 = 8;
/// The lock-delay of a leader that is forced out lasts its TTL, even above a minute.
pub const FULL_LEADER_DELAY_SINCE: u32 = 8;
/// A transfer to the current leader keeps it from being preempted.
pub const CHOSEN_LEADERS_SINCE: u32 = 8;
/// Jobs are marked as suspects, and no worker gets two of those at once.
pub const SUSPECTS_SINCE: u32 = 8;
/// A session gets an event when one of its claims is ended by anything but its own report.
pub const CLAIM_EVENTS_SINCE: u32 = 8;
/// An operator can raise timestamps, and choose where a restore continues.
pub(crate) const FLOORS_SINCE: u32 = 8;

/// Entries carry the marks of a majority of the disks, for data that would otherwise be lost.
pub(crate) const MAJORITY_MARKS_SINCE: u32 = 9;
/// The key of a sequence can be proposed without its value, if a disk has no room for it.
pub const TRIMMED_SEQUENCES_SINCE: u32 = 9;
/// Only a second failure penalizes an instance, and no instance gets more than twice its share.
pub const PENALTY_LIMITS_SINCE: u32 = 9;
/// The drain of an instance ends once that has been absent for a week.
pub const DRAIN_EXPIRY_SINCE: u32 = 9;
/// Each lost worker halves a suspect's limit, and a last attempt that was not lost alone is returned.
pub const SUSPECT_LIMITS_SINCE: u32 = 9;
/// A restore shortens minimum holds by the age of its snapshot.
pub(crate) const RESTORED_HOLDS_SINCE: u32 = 9;
/// Moving an existing pin forward needs no permission for its safe point.
pub const FREE_PIN_MOVES_SINCE: u32 = 9;

/// Jobs have progress, wall-clock times and a count of snoozes, and retained jobs have a summary.
pub const JOB_STATUS_SINCE: u32 = 10;
/// The backoff after an attempt's timeout is lengthened, differently for each job.
pub const TIMEOUT_SPREAD_SINCE: u32 = 10;

/// A schedule belongs to its queue.
pub const OWNED_SCHEDULES_SINCE: u32 = 11;
/// A put is rejected if it could not do with its unique key what it asks for.
pub const STRICT_KEYS_SINCE: u32 = 11;
/// A claim or a grant that is taken away keeps its place until its holder has stopped.
pub const STOPPING_HOLDERS_SINCE: u32 = 11;
/// An ordered group halts at a dead job unless its queue's settings suggest otherwise.
pub const DEFAULT_HALT_SINCE: u32 = 11;
/// A finished batch is remembered, and one with cancelled jobs makes its waiters dead.
pub const FINISHED_BATCHES_SINCE: u32 = 11;
/// No attempt is returned. Instead, a job that has lost a worker is a suspect in its last attempt.
pub const STRICT_ATTEMPTS_SINCE: u32 = 11;
/// A sequence continues above its highest key.
pub const ASCENDING_SEQUENCES_SINCE: u32 = 11;
/// A run of a schedule that finds no room stays due.
pub const POSTPONED_RUNS_SINCE: u32 = 11;
/// The state has a founding ID.
pub const FOUNDING_ID_SINCE: u32 = 11;
/// A restore adds the age of its snapshot to the timestamps.
pub const AGED_TIMESTAMPS_SINCE: u32 = 11;
