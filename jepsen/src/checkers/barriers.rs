//! Checks that a barrier opens exactly when its last party arrives.
//!
//! The checker counts the arrivals in the committed log. All parties that wait at that moment must
//! get the same generation, and their arrival order. A party leaves earlier only for a reason.

use std::collections::BTreeMap;

use super::{Verdict, broken};

const NAME: &str = "barriers";

/// A request to wait at a barrier.
#[derive(Clone, Debug)]
pub(crate) struct Party {
    /// The session and request ID.
    pub(crate) id: (i64, u64),
    pub(crate) barrier: String,
    pub(crate) parties: u32,
    /// In log time.
    pub(crate) until_ms: Option<u64>,
}

/// How a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Opened { generation: u64, index: u32 },
    TimedOut,
    Withdrawn,
    SessionEnded,
}

#[derive(Debug, Default)]
pub(crate) struct Barriers {
    /// By the revision of their arrival.
    waiting: BTreeMap<u64, Party>,
    /// The parties of opened barriers that have no response yet, by the same revision.
    due: BTreeMap<u64, End>,
    /// By session and request ID.
    ends: BTreeMap<(i64, u64), End>,
}

impl Barriers {
    /// The parties that wait.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Party> {
        self.waiting.values()
    }

    pub(crate) fn arrived(&mut self, revision: u64, party: Party) -> Verdict {
        let (barrier, parties) = (party.barrier.clone(), party.parties);
        self.waiting.insert(revision, party);
        let here = || self.waiting.iter().filter(|(_, it)| it.barrier == barrier);
        if here().any(|(_, it)| it.parties != parties) {
            return broken(NAME, format!("the parties at {barrier} disagree"));
        }
        if here().count() == parties as usize {
            let generation = revision;
            for (index, (arrival, _)) in (0..).zip(here()) {
                self.due.insert(*arrival, End::Opened { generation, index });
            }
        }
        Ok(())
    }

    /// The wait that began at revision `arrival` ends. `is_called_off` tells whether the current
    /// entry withdrew it or ended its session.
    pub(crate) fn ended(
        &mut self,
        now_ms: u64,
        arrival: u64,
        end: End,
        is_called_off: impl FnOnce((i64, u64)) -> bool,
    ) -> Verdict {
        let Some(party) = self.waiting.remove(&arrival) else {
            return broken(NAME, format!("{arrival} got {end:?}, but does not wait"));
        };
        self.ends.insert(party.id, end);
        let due = self.due.remove(&arrival);
        let is_right = match (due, end) {
            (Some(due), _) => end == due,
            (None, End::Opened { .. }) => false,
            (None, End::TimedOut) => party.is_overdue(now_ms),
            (None, End::Withdrawn | End::SessionEnded) => is_called_off(party.id),
        };
        if is_right {
            Ok(())
        } else {
            broken(NAME, format!("{party:?} got {end:?}, but {due:?} was due"))
        }
    }

    /// Checks that an entry ended all waits that it had to.
    pub(crate) fn end_entry(
        &self,
        now_ms: u64,
        is_called_off: impl Fn((i64, u64)) -> bool,
    ) -> Verdict {
        for (arrival, party) in &self.waiting {
            if self.due.contains_key(arrival) || party.is_overdue(now_ms) || is_called_off(party.id)
            {
                return broken(NAME, format!("{party:?} still waits at {now_ms}"));
            }
        }
        Ok(())
    }

    /// A client was told how its wait ended. A request can also fail before it waits.
    pub(crate) fn responded(&self, id: (i64, u64), end: End) -> Verdict {
        match self.ends.get(&id) {
            Some(known) if *known == end => Ok(()),
            None if !matches!(end, End::Opened { .. }) && self.waiting().all(|it| it.id != id) => {
                Ok(())
            }
            known => broken(NAME, format!("{id:?} was told {end:?}, not {known:?}")),
        }
    }
}

impl Party {
    fn is_overdue(&self, now_ms: u64) -> bool {
        self.until_ms.is_some_and(|until_ms| now_ms > until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn party(session: i64, parties: u32) -> Party {
        Party {
            id: (session, 1),
            barrier: "start".to_owned(),
            parties,
            until_ms: Some(100),
        }
    }

    /// A barrier for two, at which parties arrived at revisions 1 to `arrivals`.
    fn after(arrivals: u8) -> Barriers {
        let mut barriers = Barriers::default();
        for at in 1..=arrivals {
            barriers.arrived(at.into(), party(at.into(), 2)).unwrap();
        }
        barriers
    }

    fn opened(generation: u64, index: u32) -> End {
        End::Opened { generation, index }
    }

    #[test]
    fn finds_a_barrier_that_opens_early_or_late() {
        assert!(after(1).ended(0, 1, opened(1, 0), |_| false).is_err());
        assert!(after(1).arrived(2, party(2, 3)).is_err());
        after(1).end_entry(0, |_| false).unwrap();
        assert!(after(2).end_entry(0, |_| false).is_err());
    }

    #[test]
    fn finds_parties_that_get_different_responses() {
        for (second, is_valid) in [
            (opened(2, 1), true),
            (opened(3, 1), false),
            (opened(2, 0), false),
            (End::TimedOut, false),
        ] {
            let mut barriers = after(2);
            barriers.ended(101, 1, opened(2, 0), |_| false).unwrap();
            assert_eq!(barriers.ended(101, 2, second, |_| false).is_ok(), is_valid);
            barriers.responded((1, 1), opened(2, 0)).unwrap();
            assert!(barriers.responded((1, 1), End::TimedOut).is_err());
            assert!(barriers.responded((3, 1), opened(2, 1)).is_err());
        }
    }

    #[test]
    fn finds_a_party_that_leaves_without_a_reason_or_stays_despite_one() {
        assert!(after(1).ended(100, 1, End::TimedOut, |_| false).is_err());
        after(1).ended(101, 1, End::TimedOut, |_| false).unwrap();
        assert!(after(1).ended(0, 1, End::Withdrawn, |_| false).is_err());
        after(1).ended(0, 1, End::Withdrawn, |_| true).unwrap();
        assert!(after(1).end_entry(101, |_| false).is_err());
        assert!(after(1).end_entry(0, |_| true).is_err());
    }
}
