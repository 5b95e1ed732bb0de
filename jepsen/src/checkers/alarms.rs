//! A leader raises the NOSPACE alarm only if the state exceeded the quota during its own term.

use conclave_core::ids::Term;

use super::{Verdict, broken};

pub(crate) const NAME: &str = "alarms";

#[derive(Debug, Default)]
pub(crate) struct Alarms {
    pub(crate) quota_bytes: u64,
    /// The term of the last entry after which an alarm was due, unless one has been raised for it.
    due_in: Option<Term>,
}

impl Alarms {
    /// The state after an entry of this term. Returns whether it calls for the alarm.
    pub(crate) fn applied(&mut self, term: Term, bytes: u64, is_raised: bool) -> bool {
        let is_due = bytes > self.quota_bytes && !is_raised;
        if is_due {
            self.due_in = Some(term);
        }
        is_due
    }

    /// The leader of this term raises the alarm.
    pub(crate) fn raised(&mut self, term: Term) -> Verdict {
        if self.due_in.take() == Some(term) {
            return Ok(());
        }
        let what = format!("the leader of term {term} raised NOSPACE within the quota");
        broken(NAME, what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_needs_its_own_cause_in_the_same_term() {
        let mut alarms = Alarms {
            quota_bytes: 100,
            ..Alarms::default()
        };
        alarms.applied(1, 101, false);
        alarms.applied(1, 50, false);
        assert_eq!(alarms.raised(1), Ok(()));
        assert!(alarms.raised(1).is_err());
        alarms.applied(1, 101, false);
        alarms.applied(2, 100, false);
        assert!(alarms.raised(2).is_err());
    }
}
