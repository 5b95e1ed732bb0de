//! A guarded call takes effect exactly if its token holds the lock at that revision.

use super::{Verdict, broken};

const NAME: &str = "guarded";

/// A key of an exclusive lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contender {
    pub(crate) token: u64,
    /// A lock-delay has none.
    pub(crate) has_session: bool,
}

/// A call with this token was accepted or rejected while the lock had these keys.
pub(crate) fn decided(token: u64, is_accepted: bool, keys: &[Contender]) -> Verdict {
    let first = keys.iter().min_by_key(|key| key.token);
    let holds = first.is_some_and(|first| first.token == token && first.has_session);
    if holds == is_accepted {
        return Ok(());
    }
    let outcome = if is_accepted { "accepted" } else { "rejected" };
    let what = format!("the guard {token} was {outcome}, with the keys {keys:?}");
    broken(NAME, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_holder_passes() {
        let key = |token, has_session| Contender { token, has_session };
        let (held, delayed) = ([key(5, true), key(4, true)], [key(4, false)]);
        assert_eq!(decided(4, true, &held), Ok(()));
        assert!(decided(4, false, &held).is_err());
        assert!(decided(5, true, &held).is_err());
        assert!(decided(4, true, &delayed).is_err());
        assert!(decided(4, true, &[]).is_err());
    }
}
