//! What a committed entry did to one queue, for the checkers that follow the log.

use std::collections::BTreeMap;

use super::groups::{Change, Rate};

/// A command's effect or a wait's end. They are listed in the order in which they took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    /// A put returned this number, which is an older job's unless `is_new`.
    Put {
        number: u64,
        key: String,
        is_new: bool,
    },
    Claimed {
        number: u64,
        token: u64,
        /// 0 for none.
        session: i64,
        group: String,
    },
    /// A report on a valid claim of this job.
    Reported(u64, Report),
    /// A purge has examined the jobs up to this number.
    Purged {
        up_to: u64,
        dead_only: bool,
    },
    /// An operator has changed this group.
    GroupChanged(String, Change),
    /// Or the rate of each group that has none of its own.
    GroupRateSet(Option<Rate>),
    /// A call with this tag began a wait, or retried it. A wait is named by its revision.
    CallOpened {
        wait: u64,
        request: Request,
        tag: u64,
    },
    CallClosed {
        request: Request,
        tag: u64,
    },
    WaitEnded {
        wait: u64,
        /// Whether it got jobs of this queue.
        has_jobs: bool,
        /// Older waits may have been unable to accept what it got.
        starts_with_a_suspect: bool,
    },
}

/// A session and a request ID.
pub(crate) type Request = (i64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Done,
    Failed,
    Extended,
    /// For this many milliseconds.
    SnoozedGroup(u64),
}

/// The timeout of every claim and extension in the workloads of these checkers.
pub(crate) const CLAIM_MS: u64 = 600;

/// A queue's jobs after an entry, by number.
pub(crate) type Listing = BTreeMap<u64, Listed>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) group: String,
    pub(crate) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It can be claimed now.
    Ready,
    /// It can be claimed by a worker with few enough suspects.
    Suspect,
    /// It waits for its group or a backoff.
    Blocked,
    /// With the claim's token.
    Claimed(u64),
    Dead,
    /// Only its key remains.
    Done,
}

/// Jobs in one group each, numbered from 1.
#[cfg(test)]
pub(crate) fn listing(stages: &[Stage]) -> Listing {
    let listed = |(number, &stage): (u64, _)| {
        let group = number.to_string();
        (number, Listed { group, stage })
    };
    (1..).zip(stages).map(listed).collect()
}

/// A new job without a key.
#[cfg(test)]
pub(crate) fn put(number: u64) -> Fact {
    Fact::Put {
        number,
        key: String::new(),
        is_new: true,
    }
}

/// A claim with the token 7, without a session.
#[cfg(test)]
pub(crate) fn claimed(number: u64) -> Fact {
    Fact::Claimed {
        number,
        token: 7,
        session: 0,
        group: String::new(),
    }
}
