//! Checks that no acknowledged operation is lost.
//!
//! A session whose opening was acknowledged is alive at the end, or its end is recorded. A released
//! grant stays released. A grant that its client still trusts exists: a check of its token
//! succeeds, and so does its first release. No new request is rejected because its owner still
//! contends with a released token. (`linearizable` checks the same for plain keys.)

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, broken};

const NAME: &str = "acknowledged";

/// The last acknowledged operation on a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promise {
    Opened,
    Closed,
}

/// A session's status in the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Alive,
    /// It ended, and the reason is recorded.
    Ended,
    /// There is no record of it.
    Nothing,
}

#[derive(Debug, Default)]
pub(crate) struct Acknowledged {
    sessions: BTreeMap<i64, Promise>,
    /// The release revision of each token.
    released: BTreeMap<u64, u64>,
    forced: BTreeSet<u64>,
}

impl Acknowledged {
    /// A node acknowledges that a session was opened.
    pub(crate) fn opened(&mut self, session: i64) {
        self.sessions.entry(session).or_insert(Promise::Opened);
    }

    /// A node acknowledges that a session was closed.
    pub(crate) fn closed(&mut self, session: i64) {
        self.sessions.insert(session, Promise::Closed);
    }

    /// A node acknowledges a release, or a duplicate of that request. A second release of the same
    /// grant is stale and must not be acknowledged.
    pub(crate) fn released(&mut self, token: u64, revision: u64) -> Verdict {
        let released = *self.released.entry(token).or_insert(revision);
        if released == revision {
            return Ok(());
        }
        broken(NAME, format!("token {token} released twice"))
    }

    /// An operator force-released a grant.
    pub(crate) fn forced(&mut self, token: u64) {
        self.forced.insert(token);
    }

    /// Checks that a token is not granted at or after the revision of its release.
    pub(crate) fn granted(&self, token: u64, revision: u64) -> Verdict {
        if self
            .released
            .get(&token)
            .is_some_and(|released| *released <= revision)
        {
            return broken(NAME, format!("token {token} granted after its release"));
        }
        Ok(())
    }

    /// A client that still trusts its grant learns that it is not held.
    pub(crate) fn denied(&self, token: u64, how: &str) -> Verdict {
        if self.forced.contains(&token) {
            return Ok(());
        }
        broken(
            NAME,
            format!("token {token} is trusted by its client, but {how}"),
        )
    }

    /// A node reports that a client still contends with a token that it gave up.
    pub(crate) fn still_contending(&self, token: u64) -> Verdict {
        if self.released.contains_key(&token) {
            return broken(
                NAME,
                format!("token {token} still contends after its release"),
            );
        }
        Ok(())
    }

    /// Checks the final status of all sessions, and the tokens of all live keys.
    pub(crate) fn check_final(
        &self,
        known: impl Fn(i64) -> Known,
        alive: impl IntoIterator<Item = u64>,
    ) -> Verdict {
        for (session, promise) in &self.sessions {
            let lost = match (promise, known(*session)) {
                (_, Known::Nothing) => true,
                (Promise::Closed, Known::Alive) => true,
                (_, Known::Ended) | (Promise::Opened, Known::Alive) => false,
            };
            if lost {
                return broken(
                    NAME,
                    format!("session {session:x}: acknowledged {promise:?} was lost"),
                );
            }
        }
        match alive
            .into_iter()
            .find(|token| self.released.contains_key(token))
        {
            Some(token) => broken(NAME, format!("the release of token {token} was lost")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_lost_session() {
        let mut checker = Acknowledged::default();
        checker.opened(1);
        checker.check_final(|_| Known::Alive, []).unwrap();
        checker.check_final(|_| Known::Ended, []).unwrap();
        let verdict = checker.check_final(|_| Known::Nothing, []);
        assert_eq!(verdict.unwrap_err().checker, "acknowledged");
        checker.closed(1);
        checker.check_final(|_| Known::Ended, []).unwrap();
        assert!(checker.check_final(|_| Known::Alive, []).is_err());
    }

    #[test]
    fn finds_a_lost_release() {
        let mut checker = Acknowledged::default();
        checker.released(5, 9).unwrap();
        checker.check_final(|_| Known::Alive, [6]).unwrap();
        assert!(checker.check_final(|_| Known::Alive, [6, 5]).is_err());
        checker.granted(5, 8).unwrap();
        assert!(checker.granted(5, 9).is_err());
        assert!(checker.still_contending(5).is_err());
        checker.granted(6, 9).unwrap();
    }

    #[test]
    fn finds_an_accepted_release_with_a_stale_token() {
        let mut checker = Acknowledged::default();
        checker.released(5, 9).unwrap();
        checker.released(6, 10).unwrap();
        // The response to a duplicate request.
        checker.released(5, 9).unwrap();
        assert!(checker.released(5, 11).is_err());
    }

    #[test]
    fn finds_a_lost_grant() {
        let mut checker = Acknowledged::default();
        assert!(checker.denied(5, "its check failed").is_err());
        checker.forced(5);
        checker.denied(5, "its check failed").unwrap();
    }
}
