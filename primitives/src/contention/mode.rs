//! The modes in which a lock is requested, and which of them can hold it together.

use conclave_core::{limits, planted};
use conclave_proto::internal::LockSpec;

use crate::{Invalid, name::validate_name};

/// How a contender wants to hold a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Alone.
    Exclusive,
    /// With any number of other shared holders. It takes no permits.
    Shared,
    /// Shared, if the permits ahead of it plus its own are within its limit.
    Semaphore {
        /// How many permits it takes.
        permits: u32,
        /// The limit, which applies only to this contender.
        limit: u32,
    },
}

impl Mode {
    pub(crate) fn of(spec: &LockSpec) -> Self {
        let LockSpec { permits, limit, .. } = *spec;
        match (spec.shared, limit) {
            (false, _) => Self::Exclusive,
            (true, 0) => Self::Shared,
            (true, _) => Self::Semaphore { permits, limit },
        }
    }

    /// Whether others can hold the lock at the same time.
    pub fn is_shared(self) -> bool {
        self != Self::Exclusive
    }

    /// How many permits it takes.
    pub fn permits(self) -> u32 {
        match self {
            Self::Semaphore { permits, .. } => permits,
            Self::Exclusive | Self::Shared => 0,
        }
    }

    /// Whether it fits behind shared holders that have this many permits.
    pub(crate) fn fits_behind(self, taken: u64) -> bool {
        match self {
            Self::Exclusive => false,
            Self::Shared => true,
            Self::Semaphore { permits, limit } => {
                let limit = u64::from(limit) + u64::from(planted!(GrantOnePermitTooMany));
                taken + u64::from(permits) <= limit
            }
        }
    }
}

/// Validates the locks of one request: 1 to 64 different ones, each of which can be granted.
pub fn validate_locks(locks: &[LockSpec], is_reentrant: bool) -> Result<(), Invalid> {
    if !(1..=limits::LOCK_SET_MAX).contains(&locks.len()) {
        return Err(Invalid::SetSize);
    }
    for (at, lock) in locks.iter().enumerate() {
        validate_name(&lock.name)?;
        validate_permits(lock)?;
        if locks[..at].iter().any(|other| other.name == lock.name) {
            return Err(Invalid::LockTwice);
        }
    }
    if is_reentrant && locks.len() > 1 {
        Err(Invalid::ReentrantSet)
    } else {
        Ok(())
    }
}

fn validate_permits(lock: &LockSpec) -> Result<(), Invalid> {
    match (lock.permits, lock.limit) {
        (0, 0) => Ok(()),
        (_, 0) => Err(Invalid::Limit),
        (permits, limit) if lock.shared && (1..=limit).contains(&permits) => Ok(()),
        _ => Err(Invalid::Permits),
    }
}
