//! Coverage counters for faults and operations. A run proves nothing about those that never occur.

use std::fmt;

use crate::checkers::{job_status, shared_locks::Coverage, slots, succession};

macro_rules! counted {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name { $($variant,)* }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];

            pub(crate) fn word(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }
        }
    };
}

counted! {
    /// Injected faults.
    Fault {
        MessageLost = "message_lost",
        MessageDoubled = "message_doubled",
        MessageDelayed = "message_delayed",
        MessageReordered = "message_reordered",
        Split = "partition_split",
        LeaderIsolated = "partition_leader",
        OneWay = "partition_one_way",
        PeerLost = "peer_lost",
        TrueHint = "peer_died",
        FalseHint = "peer_died_falsely",
        Storm = "network_storm",
        Crash = "crash",
        CrashOfLeader = "crash_leader",
        CrashOfAll = "crash_all",
        CrashDuringSync = "crash_during_sync",
        CrashDuringCheckpoint = "crash_during_checkpoint",
        CrashWithNewUsers = "users_crash",
        SlowReplay = "slow_replay",
        CheckpointDamaged = "checkpoint_damaged",
        CheckpointsLost = "checkpoints_all_damaged",
        FetchBroken = "checkpoint_fetch_broken",
        CrashDuringFetch = "crash_during_fetch",
        CrashDuringInstall = "crash_during_install",
        CrashDuringPack = "crash_during_pack",
        PackDamaged = "pack_damaged",
        LogDamaged = "log_damaged",
        Reboot = "boot_clock_reset",
        Pause = "pause",
        PauseOfLeader = "pause_leader",
        PauseOfAll = "pause_all",
        PacketsAfterPause = "packets_after_pause",
        SlowSync = "slow_sync",
        SlowLeaderDisk = "slow_leader_disk",
        UnevenLog = "uneven_log",
        HungLog = "hung_log",
        DiskFilled = "disk_filled",
        UnreadableLog = "unreadable_log",
        UnevenPacks = "uneven_packs",
        HungPacks = "hung_packs",
        UnreadablePacks = "unreadable_packs",
        UnevenCheckpoints = "uneven_checkpoints",
        HungCheckpoints = "hung_checkpoints",
        UnreadableCheckpoints = "unreadable_checkpoints",
        SaturatedLinks = "saturated_links",
        FailedLogRead = "failed_log_read",
        FailedLoad = "failed_checkpoint_load",
        FailedSync = "failed_sync",
        CallLost = "client_call_lost",
        ReplyLost = "client_reply_lost",
        ConnectionLost = "client_connection_lost",
        ClientCut = "client_partition",
        ClientDeath = "client_death",
        ClientReturn = "client_return",
        CallRepeated = "client_call_repeated",
        StreamBroken = "stream_broken",
        ReaderSlow = "reader_slow",
    }
}

counted! {
    /// Completed operations, by outcome.
    Operation {
        MemberAdded = "member_added",
        MemberPromoted = "member_promoted",
        MemberUpdated = "member_updated",
        MemberRemoved = "member_removed",
        MemberRejected = "member_refused",
        SessionOpened = "session_opened",
        SessionClosed = "session_closed",
        SessionAttached = "session_attached",
        WaitResumed = "wait_resumed",
        GrantResumed = "grant_resumed",
        OldAttachmentRejected = "old_attachment_refused",
        RespondedAgain = "answered_again",
        Renewed = "renewed",
        SessionExpired = "session_expired",
        GrantedByTry = "granted_by_try",
        GrantedInTime = "granted_in_time",
        GrantedWithoutLimit = "granted_without_limit",
        Shared = "grant_shared",
        NotShared = "grant_not_shared",
        SharedGrantResumed = "shared_grant_resumed",
        CancelledBesideGrant = "cancelled_beside_grant",
        PlainLocked = "plain_locked",
        PlainRetried = "plain_asked_again",
        PlainWithdrawn = "plain_withdrawn",
        PlainUnlocked = "plain_unlocked",
        Held = "held",
        WaitTimedOut = "wait_timed_out",
        LostWithDelay = "lost_with_delay",
        Cancelled = "cancelled",
        Released = "released",
        ReleasedOneOfSeveral = "released_one_of_several",
        UndoneReleaseRejected = "undone_release_refused",
        StaleReleaseRejected = "stale_release_refused",
        ForceReleased = "force_released",
        Proclaimed = "proclaimed",
        StaleProclaimRejected = "stale_proclaim_refused",
        Checked = "checked",
        Listed = "listed",
        Compacted = "compacted",
        Disarmed = "disarmed",
        ClocksAccepted = "clocks_accepted",
        Get = "get",
        Put = "put",
        Delete = "delete",
        Swapped = "compare_and_put",
        SwapMissed = "compare_failed",
        KeyPut = "key_put",
        KeyDeleted = "key_deleted",
        RangeDeleted = "range_deleted",
        KeySwapped = "key_swapped",
        Txn = "txn",
        TxnInTxn = "txn_in_txn",
        TxnRejected = "txn_refused",
        RangeRead = "range_read",
        ReadPast = "range_read_past",
        ReadLocally = "range_read_locally",
        ReadInPieces = "range_read_in_pieces",
        RevisionRejected = "revision_refused",
        Compared = "compared",
        KeysCompacted = "keys_compacted",
        WatchBegun = "watch_begun",
        WatchResumed = "watch_resumed",
        WatchNotified = "watch_told",
        WatchProgress = "watch_progress",
        WatchCompacted = "watch_compacted",
        WatchEnded = "watch_ended",
        WatchBehind = "watch_behind",
        WatchedAtFollower = "watched_at_follower",
        LeaseChosen = "lease_with_chosen_id",
        LeaseMade = "lease_with_made_id",
        LeaseExists = "lease_exists",
        LeaseRenewed = "lease_renewed",
        LeaseRevoked = "lease_revoked",
        LeaseOver = "lease_over",
        LeaseExpired = "lease_expired_with_keys",
        TimeLeft = "time_left",
        KeyBound = "key_bound",
        KeyBoundAndRenewed = "key_bound_and_lease_renewed",
        BoundInTxn = "key_bound_in_txn",
        BoundTooLate = "key_bound_too_late",
        KeysOfLease = "keys_of_lease",
        Counted = "counted",
        CountReached = "count_reached",
        CountNotReached = "count_not_reached",
        SequenceNumber = "numbered",
        RwExclusive = "rw_exclusive",
        RwShared = "rw_shared",
        RwPermits = "rw_permits",
        RwSet = "rw_set",
        RwPlain = "rw_plain",
        RwTogether = "rw_held_together",
        RwLastPermit = "rw_last_permit",
        RwDowngraded = "rw_downgraded",
        RwBusy = "rw_busy",
        RwTimedOut = "rw_timed_out",
        RwCancelled = "rw_cancelled",
        RwPlaceLost = "rw_place_lost",
        RwReleased = "rw_released",
        RwReleasedAfterLoss = "rw_released_after_loss",
        RwDelayed = "rw_lock_delay",
        RwForced = "rw_force_released",
        RwKeyDeleted = "rw_key_deleted",
        RwKeyWritten = "rw_key_written",
        RwRevoked = "rw_session_revoked",
        RwChecked = "rw_checked",
        BarrierOpened = "barrier_opened",
        BarrierTimedOut = "barrier_timed_out",
        BarrierWithdrawn = "barrier_withdrawn",
        BarrierRejected = "barrier_refused",
        Elected = "ranked_elected",
        EtcdElected = "etcd_elected",
        ChosenElected = "chosen_elected",
        CandidateMoved = "candidate_moved",
        MovedBehindPinned = "candidate_moved_behind_pinned",
        Preempted = "leader_preempted",
        ForcedOut = "leader_forced_out",
        DelayCutShort = "leader_delay_cut_short",
        Transferred = "transferred",
        TransferredAtQuota = "transferred_at_quota",
        TransferRejected = "transfer_refused",
        SlotGranted = "slot_granted",
        SlotMoved = "slot_moved",
        SlotsEven = "slots_even",
        SlotsDrained = "slots_drained",
        SlotCountRejected = "slot_count_refused",
        RenewedWithoutNews = "renewed_without_news",
        LossHeardOnRenewal = "loss_heard_on_renewal",
        JobPut = "job_put",
        JobTaken = "job_taken",
        NoJob = "no_job",
        JobFinished = "job_finished",
        JobCancelled = "job_cancelled",
        JobSnoozed = "job_snoozed",
        JobResult = "job_result",
        JobScheduled = "job_scheduled",
        JobExtended = "job_extended",
        JobsPurged = "jobs_purged",
        JobResumed = "job_resumed",
        ProgressDropped = "progress_dropped",
        ProgressStale = "progress_stale",
        ProgressOfOldBody = "progress_of_old_body",
        TimeoutWaitLengthened = "timeout_wait_lengthened",
        KeptJobFound = "kept_job_found",
        GroupLimited = "group_limited",
        GroupSnoozed = "group_snoozed",
        TakenFromSeveral = "taken_from_several_queues",
        KeyKnown = "job_key_known",
        WaitParked = "wait_parked",
        GuardAccepted = "guard_accepted",
        StaleClaim = "stale_claim",
        Timestamps = "timestamps",
        TimestampsRaised = "timestamps_raised",
        PinnedRead = "pinned_reads",
        SafePointAdvanced = "safe_points_advanced",
        OutsiderAllowed = "users_outsider_allowed",
        OutsiderDenied = "users_outsider_denied",
        NotUpgraded = "not_upgraded",
        UpgradedMidway = "upgraded_midway",
        Unknown = "outcome_unknown",
        YieldedToPriority = "yielded_to_priority",
        Restored = "restored_from_checkpoint",
        Installed = "installed_checkpoint",
        InstalledUnderAnother = "installed_under_another_leader",
        SentFromDisk = "sent_from_disk",
        AppliedFromDisk = "applied_from_disk",
        NoSpace = "no_space",
        Packed = "payloads_packed",
        PacksMerged = "packs_merged",
        PayloadFetched = "payloads_fetched",
        PayloadRepaired = "payloads_repaired",
        SpaceShort = "space_short",
        WritePostponed = "write_postponed",
        LockedDuringAlarm = "locked_during_alarm",
        PutWithoutRoom = "put_without_room",
        CycleMoved = "cycle_moved",
        IndexRebuilt = "index_rebuilt",
    }
}

/// The counts for one or more seeds.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    faults: Vec<u64>,
    operations: Vec<u64>,
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            faults: vec![0; Fault::ALL.len()],
            operations: vec![0; Operation::ALL.len()],
        }
    }
}

impl Tally {
    pub(crate) fn fault(&mut self, fault: Fault) {
        self.faults[fault as usize] += 1;
    }

    pub(crate) fn operation(&mut self, operation: Operation) {
        self.operations[operation as usize] += 1;
    }

    /// Adds the situations that only the checker of shared locks sees.
    pub(crate) fn cover(&mut self, coverage: Coverage) {
        self.operations[Operation::RwTogether as usize] += coverage.together;
        self.operations[Operation::RwLastPermit as usize] += coverage.last_permits;
        self.operations[Operation::RwDelayed as usize] += coverage.delays;
    }

    /// The same for the checkers of priorities, transfers and slots.
    pub(crate) fn cover_leading(&mut self, election: succession::Coverage, slots: slots::Coverage) {
        let counts = [
            (Operation::ChosenElected, election.chosen_elected),
            (Operation::CandidateMoved, election.moves),
            (Operation::MovedBehindPinned, election.moves_behind_pinned),
            (Operation::Preempted, election.preemptions),
            (Operation::ForcedOut, election.forced_out),
            (Operation::DelayCutShort, election.delays_cut_short),
            (Operation::SlotMoved, slots.moves),
            (Operation::SlotsEven, slots.even),
        ];
        for (operation, count) in counts {
            self.operations[operation as usize] += count;
        }
    }

    /// The same for the checker of the status of jobs.
    pub(crate) fn cover_status(&mut self, coverage: job_status::Coverage) {
        let counts = [
            (Operation::ProgressStale, coverage.stale_values),
            (Operation::ProgressOfOldBody, coverage.values_for_old_bodies),
            (Operation::TimeoutWaitLengthened, coverage.longer_waits),
        ];
        for (operation, count) in counts {
            self.operations[operation as usize] += count;
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        let pairs = self.faults.iter_mut().zip(&other.faults);
        pairs.for_each(|(mine, theirs)| *mine += theirs);
        let pairs = self.operations.iter_mut().zip(&other.operations);
        pairs.for_each(|(mine, theirs)| *mine += theirs);
    }

    /// The number of injected faults, excluding lost, duplicated and late messages.
    pub(crate) fn faults(&self) -> u64 {
        let network_noise = [
            Fault::MessageLost,
            Fault::MessageDoubled,
            Fault::MessageDelayed,
            Fault::MessageReordered,
            Fault::CallLost,
            Fault::ReplyLost,
            Fault::CallRepeated,
            Fault::PacketsAfterPause,
            Fault::StreamBroken,
            Fault::FailedLogRead,
            Fault::SlowReplay,
        ];
        let injected = Fault::ALL
            .iter()
            .filter(|fault| !network_noise.contains(fault));
        injected.map(|fault| self.faults[*fault as usize]).sum()
    }

    /// The number of operations that clients completed, excluding renewals, unknown outcomes,
    /// no-space rejections and server-initiated actions.
    pub(crate) fn operations(&self) -> u64 {
        let others = [
            Operation::RenewedWithoutNews,
            Operation::Renewed,
            Operation::SessionExpired,
            Operation::Unknown,
            Operation::YieldedToPriority,
            Operation::Restored,
            Operation::Installed,
            Operation::InstalledUnderAnother,
            Operation::RespondedAgain,
            Operation::SentFromDisk,
            Operation::AppliedFromDisk,
            Operation::NoSpace,
            Operation::SpaceShort,
            Operation::WritePostponed,
            Operation::WatchNotified,
            Operation::LeaseExpired,
            Operation::WatchBehind,
            Operation::WatchedAtFollower,
            Operation::IndexRebuilt,
            Operation::RwTogether,
            Operation::RwLastPermit,
            Operation::RwDelayed,
            Operation::ChosenElected,
            Operation::CandidateMoved,
            Operation::MovedBehindPinned,
            Operation::Preempted,
            Operation::ForcedOut,
            Operation::DelayCutShort,
            Operation::TransferredAtQuota,
            Operation::SlotMoved,
            Operation::SlotsEven,
            Operation::UpgradedMidway,
            Operation::ProgressStale,
            Operation::ProgressOfOldBody,
            Operation::TimeoutWaitLengthened,
        ];
        let completed = Operation::ALL
            .iter()
            .filter(|operation| !others.contains(operation));
        completed
            .map(|operation| self.operations[*operation as usize])
            .sum()
    }

    /// The faults and operations that never occurred.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let faults = Fault::ALL
            .iter()
            .filter(|fault| self.faults[**fault as usize] == 0);
        let operations = Operation::ALL
            .iter()
            .filter(|operation| self.operations[**operation as usize] == 0);
        faults
            .map(|fault| fault.word())
            .chain(operations.map(|operation| operation.word()))
            .collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = Fault::ALL
            .iter()
            .map(|fault| (fault.word(), self.faults[*fault as usize]));
        let operations = Operation::ALL
            .iter()
            .map(|operation| (operation.word(), self.operations[*operation as usize]));
        for (word, count) in faults.chain(operations) {
            write!(f, " {word}={count}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tallies_can_be_added_and_report_missing_faults() {
        let mut one = Tally::default();
        one.fault(Fault::Crash);
        one.fault(Fault::MessageLost);
        one.operation(Operation::Get);
        one.operation(Operation::Renewed);
        let mut sum = one.clone();
        sum.add(&one);
        assert_eq!((sum.faults(), sum.operations()), (2, 2));
        assert!(!sum.missing().contains(&"crash"));
        assert!(sum.missing().contains(&"pause"));
    }
}
