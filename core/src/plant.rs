//! Deliberately planted bugs that prove the simulator finds them. Each is a plausible mistake of a
//! line or two. They are compiled out without the `plants` feature; with it, at most one is active.

use std::{
    env,
    sync::{
        LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
};

#[cfg(feature = "plants")]
pub use active::choose;
#[cfg(feature = "plants")]
pub(crate) use active::{expiry_term, forget_a_lock, note_node_term};

/// `planted!(Bug)` is whether that [`Bug`] is active. `planted!(Bug, wrong, right)` evaluates
/// `wrong` if it is, and `right` otherwise.
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        ($crate::plant::ENABLED && $crate::plant::Bug::$bug.is_chosen())
    };
    ($bug:ident, $wrong:expr, $right:expr $(,)?) => {
        if $crate::planted!($bug) {
            $wrong
        } else {
            $right
        }
    };
}

/// Whether this build can activate a bug.
pub const ENABLED: bool = cfg!(feature = "plants");

macro_rules! plants {
    ($($Bug:ident $name:literal $seed:literal,)*) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = $name] $Bug,)*
        }

        /// The name of each [`Bug`], and the seed that the search for it tries first.
        pub const PLANTED: &[(&str, u64)] = &[$(($name, $seed),)*];
    };
}

/// The index of the chosen bug. Servers and model tests get its name from the environment.
static CHOSEN: LazyLock<AtomicUsize> = LazyLock::new(|| {
    let name = ENABLED.then(|| env::var("PLANTED_BUG").ok()).flatten();
    AtomicUsize::new(name.and_then(|name| index_of(&name)).unwrap_or(NONE))
});
const NONE: usize = usize::MAX;

fn index_of(name: &str) -> Option<usize> {
    PLANTED.iter().position(|(known, _)| *known == name)
}

/// Whether a bug is active.
pub fn is_any_chosen() -> bool {
    ENABLED && CHOSEN.load(Ordering::Relaxed) != NONE
}

impl Bug {
    /// Whether the simulator has chosen this bug.
    pub fn is_chosen(self) -> bool {
        CHOSEN.load(Ordering::Relaxed) == self as usize
    }
}

plants! {
    AckBeforeFsync "ack-before-fsync" 4,
    ReuseReadContext "reuse-read-context" 8,
    RenewWithoutConfirmation "renew-without-confirmation" 9,
    ClockOverStall "clock-over-stall" 1,
    GrantSecond "grant-second" 1,
    AcceptStaleRelease "accept-stale-release" 1,
    ObserveLastOnly "observe-last-only" 1,
    AcceptStaleTerm "accept-stale-term" 1,
    ForgetLockAtRecovery "forget-lock-at-recovery" 2,
    CompactLocally "compact-locally" 1,
    SkipLockDelay "skip-lock-delay" 1,
    OneReleaseFreesAll "one-release-frees-all" 1,
    AcquireCountsTwice "acquire-counts-twice" 1,
    CutBehindUnsyncedCheckpoint "cut-behind-unsynced-checkpoint" 1,
    RetryRunsTwice "retry-runs-twice" 1,
    RequestsLeftOutOfCheckpoint "requests-left-out-of-checkpoint" 1,
    NewLeaderKeepsOldDeadlines "new-leader-keeps-old-deadlines" 2,
    ExpiryAgainstNodeTerm "expiry-against-node-term" 1,
    CompareAfterOwnWrites "compare-after-own-writes" 1,
    CompareAgainstStaleState "compare-against-stale-state" 1,
    DeleteRangeMissesLast "delete-range-misses-last" 1,
    SerializableAsLinearizable "serializable-as-linearizable" 1,
    ResumeOneTooLate "resume-one-too-late" 3,
    TellARevisionInHalves "tell-a-revision-in-halves" 2,
    ProgressTooEarly "progress-too-early" 1,
    ExpiryLeavesKeys "expiry-leaves-keys" 1,
    TimeLeftAsGranted "time-left-as-granted" 1,
    LateWithdrawalTakesTheLock "late-withdrawal-takes-the-lock" 22,
    OfferTheNewestCheckpointAgain "offer-the-newest-checkpoint-again" 7,
    ForgetTheOrderOfWrites "forget-the-order-of-writes" 1,
    CountOneTooEarly "count-one-too-early" 7,
    ForgetWhoWaitsForACount "forget-who-waits-for-a-count" 3,
    ShareWithAWriter "share-with-a-writer" 1,
    GrantOnePermitTooMany "grant-one-permit-too-many" 1,
    LetReadersPassAWaiter "let-readers-pass-a-waiter" 1,
    GrantPartOfASet "grant-part-of-a-set" 1,
    OpenABarrierEarly "open-a-barrier-early" 1,
    PutOnlyTheFirstJob "put-only-the-first-job" 1,
    AcceptAStaleClaim "accept-a-stale-claim" 2,
    TakeTheNewestJob "take-the-newest-job" 1,
    PassOverAClaimedJob "pass-over-a-claimed-job" 2,
    HalveTheDelay "halve-the-delay" 1,
    RunAJobOnceMore "run-a-job-once-more" 1,
    ForgetTheKeysOfJobs "forget-the-keys-of-jobs" 1,
    PutTheNextJobAnyway "put-the-next-job-anyway" 1,
    DoubleTheConcurrency "double-the-concurrency" 1,
    IgnoreTheRate "ignore-the-rate" 1,
    ExtendTheAttempt "extend-the-attempt" 1,
    LetACancelledJobRun "let-a-cancelled-job-run" 1,
    LoseTheResult "lose-the-result" 1,
    WakeASnoozedJob "wake-a-snoozed-job" 1,
    PutADateTwice "put-a-date-twice" 1,
    ResetTheSchedule "reset-the-schedule" 1,
    ForgetTheNewestNumber "forget-the-newest-number" 4,
    BelieveTheClockThatIsAhead "believe-the-clock-that-is-ahead" 2,
    GiveOutAWindowAgain "give-out-a-window-again" 20,
    GiveTimestampsUnconfirmed "give-timestamps-unconfirmed" 3,
    KeepTimestampsOverTerms "keep-timestamps-over-terms" 3,
    RejectACommandTooEarly "reject-a-command-too-early" 2,
    CountARemovedVoter "count-a-removed-voter" 1,
    CountALearner "count-a-learner" 2,
    ChangeMembersBeforeTheCommit "change-members-before-the-commit" 20,
    ReadOverwrittenEntries "read-overwritten-entries" 2,
    IgnoreASlowDisk "ignore-a-slow-disk" 2,
    OvertakeADeadJob "overtake-a-dead-job" 1,
    ExceedTheGroupConcurrency "exceed-the-group-concurrency" 1,
    ReleaseAHeldJobEarly "release-a-held-job-early" 1,
    LoseAReplacement "lose-a-replacement" 1,
    ReadWithoutPermission "read-without-permission" 1,
    ServeWhileReplaying "serve-while-replaying" 1,
    ChangeUsersBeforeSaving "change-users-before-saving" 9,
    ServeBeforeCatchingUp "serve-before-catching-up" 1,
    ProposeWhileReplaying "propose-while-replaying" 9,
    AcceptTheGuardOfAWaiter "accept-the-guard-of-a-waiter" 1,
    ServeAParkedWait "serve-a-parked-wait" 1,
    IgnoreAnExtension "ignore-an-extension" 1,
    ForgetTheTurnOfAGroup "forget-the-turn-of-a-group" 1,
    PurgeNewerJobs "purge-newer-jobs" 1,
    FreeAKeyEarly "free-a-key-early" 1,
    LetAJobWaitTooLong "let-a-job-wait-too-long" 1,
    FixTheWindow "fix-the-window" 1,
    TakeNoTurns "take-no-turns" 1,
    UseOneLane "use-one-lane" 1,
    StopAllQueues "stop-all-queues" 2,
    ReserveNothingForJobs "reserve-nothing-for-jobs" 5,
    KeepWholeErrors "keep-whole-errors" 5,
    LetAStuckStageGrow "let-a-stuck-stage-grow" 10,
    LetSequencesFillTheQuota "let-sequences-fill-the-quota" 9,
    KeepAGroupInOrder "keep-a-group-in-order" 1,
    GiveUpOnABatchEarly "give-up-on-a-batch-early" 1,
    CountDeadJobsAsDone "count-dead-jobs-as-done" 1,
    DeleteTheBlockerFirst "delete-the-blocker-first" 1,
    FindOtherGroups "find-other-groups" 1,
    IgnorePriorities "ignore-priorities" 1,
    OvertakeAnEtcdCandidate "overtake-an-etcd-candidate" 1,
    ForceOutEarly "force-out-early" 1,
    TakeASlotAway "take-a-slot-away" 1,
    IgnoreTheRemainder "ignore-the-remainder" 1,
    CheckpointBeforeThePacks "checkpoint-before-the-packs" 20,
    SealNothingAtACheckpoint "seal-nothing-at-a-checkpoint" 1,
    TrustAnUnsavedDeath "trust-an-unsaved-death" 4,
    NeverMergePacks "never-merge-packs" 1,
    IndexAnUnsyncedPack "index-an-unsynced-pack" 7,
    ForgetThePackDirectory "forget-the-pack-directory" 1,
    TrustAPack "trust-a-pack" 5,
    OutrunThePacks "outrun-the-packs" 1,
    BlameTheLinks "blame-the-links" 1,
    IgnoreAStall "ignore-a-stall" 2,
    TakeAnErrorForALoss "take-an-error-for-a-loss" 6,
    NeverShrinkTheLog "never-shrink-the-log" 1,
    LetKeysTakeTheReserve "let-keys-take-the-reserve" 2,
    StopLocksWithKeys "stop-locks-with-keys" 1,
    ForbidALongerName "forbid-a-longer-name" 24,
    RenewWithoutNews "renew-without-news" 1,
    ShortenALeadersDelay "shorten-a-leaders-delay" 2,
    KeepPriorityOnTheBench "keep-priority-on-the-bench" 1,
    GrantToTheBench "grant-to-the-bench" 1,
    HandOverASecondSuspect "hand-over-a-second-suspect" 5,
    WaitBehindASuspect "wait-behind-a-suspect" 1,
    EndAClaimSilently "end-a-claim-silently" 1,
    PassAPin "pass-a-pin" 1,
    PassAHold "pass-a-hold" 1,
    LowerASafePoint "lower-a-safe-point" 1,
    IgnoreTheFloor "ignore-the-floor" 1,
    TakeSilenceForEmpty "take-silence-for-empty" 2,
    TakeRemovedForEmpty "take-removed-for-empty" 16,
    IgnoreAnotherList "ignore-another-list" 3,
    LetAnyoneFound "let-anyone-found" 1,
    FoundAfterOneRound "found-after-one-round" 1,
    IgnoreARestart "ignore-a-restart" 1,
    IgnoreAFormerPeer "ignore-a-former-peer" 1,
    ActForATwin "act-for-a-twin" 1,
    ServeAsALoneFounder "serve-as-a-lone-founder" 1,
    TrustAnEqualClusterId "trust-an-equal-cluster-id" 1,
    ServeWithoutASecondRound "serve-without-a-second-round" 1,
    IgnoreALateRival "ignore-a-late-rival" 1,
    ForgetARival "forget-a-rival" 1,
    ServeAsAClone "serve-as-a-clone" 1,
    IgnoreANewerRoster "ignore-a-newer-roster" 1,
    WriteToAReplacedDirectory "write-to-a-replaced-directory" 1,
    GrantASeatUnchecked "grant-a-seat-unchecked" 2,
    TrustAnyAddress "trust-any-address" 1,
    CountAProcessTwice "count-a-process-twice" 163,
    ForgetALearner "forget-a-learner" 2,
    CompactForOneDisk "compact-for-one-disk" 15,
    LogRejectedBodies "log-rejected-bodies" 1,
    CallAFullDiskAnOverload "call-a-full-disk-an-overload" 26,
    BenchAtTheFirstFailure "bench-at-the-first-failure" 1,
    PileUpSlots "pile-up-slots" 1,
    KeepSlotsOnTheBench "keep-slots-on-the-bench" 1,
    ShareBySession "share-by-session" 1,
    ReturnALastAttempt "return-a-last-attempt" 1,
    RiskALastAttempt "risk-a-last-attempt" 1,
    NeverHalveALimit "never-halve-a-limit" 1,
    WaitForAFreeWorker "wait-for-a-free-worker" 3,
    ForgetARemoval "forget-a-removal" 4,
    RejoinAfterARemoval "rejoin-after-a-removal" 1,
    TrustAnyClusterAfterARemoval "trust-any-cluster-after-a-removal" 2,
    AcceptStaleProgress "accept-stale-progress" 1,
    KeepOldProgress "keep-old-progress" 1,
    LetProgressGrow "let-progress-grow" 1,
    CountASnoozeOfZero "count-a-snooze-of-zero" 1,
    FindAKeptJobTwice "find-a-kept-job-twice" 1,
    ShortenTheWaitAfterATimeout "shorten-the-wait-after-a-timeout" 1,
    ForgetTheRateOfAnEmptyGroup "forget-the-rate-of-an-empty-group" 3,
    ExceedTheBurstOfAGroup "exceed-the-burst-of-a-group" 3,
    RefillAtAChangeOfRate "refill-at-a-change-of-rate" 3,
    KeepTheOldGroupRate "keep-the-old-group-rate" 3,
    PreferTheRateOfTheQueue "prefer-the-rate-of-the-queue" 3,
    ShortenAPause "shorten-a-pause" 3,
    SnoozeOnlyTheJob "snooze-only-the-job" 3,
    ExceedAnOwnConcurrency "exceed-an-own-concurrency" 3,
    WaitForAFullBucket "wait-for-a-full-bucket" 3,
    KeepAnIdleRecord "keep-an-idle-record" 3,
    ReserveNothingForGroups "reserve-nothing-for-groups" 3,
    WaitOnlyInTheFirstQueue "wait-only-in-the-first-queue" 3,
    ParkOnlyTheFirstQueue "park-only-the-first-queue" 3,
    ServeAWaitTwice "serve-a-wait-twice" 3,
    CountSuspectsPerQueue "count-suspects-per-queue" 1,
    FreeAPlaceAtOnce "free-a-place-at-once" 1,
    IgnoreAStoppedWorker "ignore-a-stopped-worker" 1,
    GrantAForcedLockAtOnce "grant-a-forced-lock-at-once" 1,
    RestartAFinishedBatch "restart-a-finished-batch" 3,
    RunAWaiterWithoutItsJobs "run-a-waiter-without-its-jobs" 3,
    NeverHaltByDefault "never-halt-by-default" 1,
    DropARunWithoutRoom "drop-a-run-without-room" 1,
}

/// The planted bugs of payloads.
pub const OF_PAYLOADS: &[&str] = &[
    "checkpoint-before-the-packs",
    "seal-nothing-at-a-checkpoint",
    "trust-an-unsaved-death",
    "never-merge-packs",
    "index-an-unsynced-pack",
    "forget-the-pack-directory",
    "trust-a-pack",
    "outrun-the-packs",
];

/// The planted bugs that show only during membership changes.
pub const OF_MEMBERS: [&str; 3] = [
    "count-a-removed-voter",
    "count-a-learner",
    "change-members-before-the-commit",
];

/// The planted bugs of shared locks, semaphores, sets and barriers.
pub const OF_SHARING: [&str; 5] = [
    "share-with-a-writer",
    "grant-one-permit-too-many",
    "let-readers-pass-a-waiter",
    "grant-part-of-a-set",
    "open-a-barrier-early",
];

/// The planted bugs of ordered queues.
pub const OF_ORDERING: &[&str] = &[
    "overtake-a-dead-job",
    "exceed-the-group-concurrency",
    "release-a-held-job-early",
    "lose-a-replacement",
    "keep-a-group-in-order",
    "give-up-on-a-batch-early",
    "count-dead-jobs-as-done",
    "delete-the-blocker-first",
    "find-other-groups",
];

/// The planted bugs that show only with authentication.
pub const OF_USERS: &[&str] = &[
    "read-without-permission",
    "serve-while-replaying",
    "change-users-before-saving",
    "serve-before-catching-up",
];

#[cfg(feature = "plants")]
mod active {
    use std::{cell::Cell, sync::atomic::Ordering};

    use conclave_proto::internal::{
        Command, Entry, PrimitiveCommand, command::Body, primitive_command::Contention as Primitive,
    };
    use prost::Message as _;

    use super::{CHOSEN, NONE, index_of};
    use crate::{ids::Term, log::LogEntry};

    /// Activates a bug in this process. Returns whether one of that name exists.
    pub fn choose(name: &str) -> bool {
        let index = index_of(name);
        CHOSEN.store(index.unwrap_or(NONE), Ordering::Relaxed);
        index.is_some()
    }

    thread_local! {
        /// The current term of the node that is applying entries.
        static NODE_TERM: Cell<Term> = const { Cell::new(0) };
    }

    /// Sets the current term of the node that applies entries next on this thread.
    pub(crate) fn note_node_term(term: Term) {
        NODE_TERM.set(term);
    }

    /// The term to compare an expiry with. The correct one is the entry's.
    pub(crate) fn expiry_term(of_entry: Term) -> Term {
        planted!(ExpiryAgainstNodeTerm, NODE_TERM.get(), of_entry)
    }

    /// Removes the newest acquire from the entries of a log.
    pub(crate) fn forget_a_lock(mut entries: Vec<LogEntry>) -> Vec<LogEntry> {
        if !planted!(ForgetLockAtRecovery) {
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
