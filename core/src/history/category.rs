//! The categories of events. Each has its own space, so that a flood of one evicts no other.

const MIB: usize = 1 << 20;

/// Where an event is stored. The order and the sizes are part of apply version 6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// Forced releases, revoked sessions, and changes to users, roles, members and the cluster.
    Administration,
    /// Calls that change queues and schedules.
    QueueOperations,
    /// Calls that cancel, reschedule or run single jobs.
    JobOperations,
    /// Deletes of key ranges, of several keys at once, or of the key of a native lock.
    Deletes,
    /// Sessions that expired, or that their own users revoked.
    Sessions,
    /// Terms of elections.
    Terms,
    /// Grants that lasted a minute, or were lost.
    LongGrants,
    /// The other grants.
    BriefGrants,
    /// Failed attempts of jobs, and how those jobs ended.
    Attempts,
    /// Runs of schedules, and how their jobs ended.
    Runs,
    /// The same for schedules that run every few minutes, or more often.
    FrequentRuns,
}

impl Category {
    /// All categories.
    pub const ALL: [Self; 11] = [
        Self::Administration,
        Self::QueueOperations,
        Self::JobOperations,
        Self::Deletes,
        Self::Sessions,
        Self::Terms,
        Self::LongGrants,
        Self::BriefGrants,
        Self::Attempts,
        Self::Runs,
        Self::FrequentRuns,
    ];

    /// The size above which its oldest events are dropped.
    pub fn bytes_max(self) -> usize {
        match self {
            Self::Attempts => 3 * MIB,
            Self::BriefGrants => 2 * MIB,
            Self::Sessions | Self::LongGrants | Self::Runs => MIB,
            Self::Administration
            | Self::QueueOperations
            | Self::JobOperations
            | Self::Deletes
            | Self::Terms
            | Self::FrequentRuns => MIB / 2,
        }
    }

    /// Whether its events name the caller, and are logged by the member that served the call.
    pub fn is_audited(self) -> bool {
        matches!(
            self,
            Self::Administration | Self::QueueOperations | Self::JobOperations | Self::Deletes
        )
    }
}
