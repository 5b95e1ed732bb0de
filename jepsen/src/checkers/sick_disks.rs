//! Checks that one member's sick disk costs nobody a session, and that uneven disks on all members
//! do not choke their writes. That a read error costs no attempt is checked in `payloads`.

use super::{Verdict, broken};

const NAME: &str = "sick_disks";

/// Enough for a stall and a transfer, or for two elections.
const RENEWAL_GAP_US_MAX: u64 = 3_000_000;
/// Ten of the slowest syncs.
const WRITE_US_MAX: u64 = 1_500_000;

/// No member has renewed a session for so long, although a majority is healthy.
pub(crate) fn not_renewed_for(us: u64) -> Verdict {
    if us <= RENEWAL_GAP_US_MAX {
        Ok(())
    } else {
        broken(NAME, format!("no member has renewed a session for {us} us"))
    }
}

/// One of many concurrent writes has been open for so long, although the links are idle.
pub(crate) fn write_took(us: u64) -> Verdict {
    if us <= WRITE_US_MAX {
        Ok(())
    } else {
        broken(NAME, format!("a write took {us} us on uneven disks"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_gap_in_the_renewals_and_a_slow_write() {
        assert_eq!(not_renewed_for(RENEWAL_GAP_US_MAX), Ok(()));
        assert!(not_renewed_for(RENEWAL_GAP_US_MAX + 1).is_err());
        assert_eq!(write_took(WRITE_US_MAX), Ok(()));
        assert!(write_took(WRITE_US_MAX + 1).is_err());
    }
}
