//! Checks that no queue harms locks or other queues: neither by its size nor by its traffic.

use super::{Verdict, broken};

const NAME: &str = "isolation";

/// The longest that a call may take at the leader while a producer saturates the links.
const SLOWEST_US: u64 = 400_000;
/// These take several seconds, in which the members reclaim and report their space.
const REJECTIONS_MAX: u32 = 30;

/// A call of this kind has been open for so long during the saturation.
pub(crate) fn took(call: &str, us: u64) -> Verdict {
    if us <= SLOWEST_US {
        Ok(())
    } else {
        broken(NAME, format!("{call} took {us} us beside a busy producer"))
    }
}

/// A call during the saturation ended this way instead of with a response.
pub(crate) fn failed(how: &str) -> Verdict {
    broken(NAME, format!("a call failed beside a busy producer: {how}"))
}

/// The terms before and after the saturation.
pub(crate) fn terms(before: u64, after: u64) -> Verdict {
    if before == after {
        Ok(())
    } else {
        broken(NAME, "a busy producer caused an election".to_owned())
    }
}

/// Something that must always have space was rejected.
pub(crate) fn lacks_space(what: &str) -> Verdict {
    broken(NAME, format!("a backlog has left no space for {what}"))
}

/// Keys have taken space that jobs or the disks need.
pub(crate) fn keys_beyond_their_mark(projected_bytes: u64) -> Verdict {
    broken(
        NAME,
        format!("keys grew beyond their mark, to {projected_bytes} bytes"),
    )
}

/// A client that has space, or a cycle that needs none, has been rejected so often in a row.
pub(crate) fn rejected(what: &str, times: u32) -> Verdict {
    if times < REJECTIONS_MAX {
        Ok(())
    } else {
        broken(NAME, format!("{what} was rejected {times} times in a row"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_slow_call_and_an_election() {
        assert_eq!((took("a read", SLOWEST_US), terms(2, 2)), (Ok(()), Ok(())));
        assert!(took("a read", SLOWEST_US + 1).is_err());
        assert!(terms(2, 3).is_err());
    }
}
