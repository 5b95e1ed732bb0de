//! Checks that a reentrant grant lasts until all of its acquires are released, and no longer.
//!
//! At the revision of a release's response, the grant exists if and only if other acquires still
//! share it. So an acquire counts once however often it was sent, none is lost, and a release ends
//! only one. No acquire can be released twice, and a grant is shared only if both the first acquire
//! and the next request it.

use super::{Verdict, broken};

const NAME: &str = "shared";

/// A node acknowledges a release by a live session, after which `left` acquires share the grant.
/// `is_there`: the grant's key exists at the revision of the response.
pub(crate) fn released(token: u64, left: usize, is_there: bool) -> Verdict {
    if is_there == (left > 0) {
        return Ok(());
    }
    let is = if is_there { "still" } else { "not" };
    let what = format!("token {token} is {is} held after a release, with {left} acquires left");
    broken(NAME, what)
}

/// A node acknowledges a second release of the same acquire.
pub(crate) fn released_again(token: u64) -> Verdict {
    broken(NAME, format!("token {token}: an acquire released twice"))
}

/// A holder acquires its lock again, and gets the same token.
pub(crate) fn joined(token: u64, may_share: bool) -> Verdict {
    if may_share {
        Ok(())
    } else {
        broken(NAME, format!("non-reentrant token {token} is shared"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_reentrant_lock_that_is_freed_too_early_or_too_late() {
        released(5, 1, true).unwrap();
        released(5, 0, false).unwrap();
        assert_eq!(released(5, 1, false).unwrap_err().checker, "shared");
        assert!(released(5, 0, true).is_err());
    }

    #[test]
    fn finds_a_repeated_release_and_an_unrequested_reentrant_acquire() {
        assert!(released_again(5).is_err());
        joined(5, true).unwrap();
        assert!(joined(5, false).is_err());
    }
}
