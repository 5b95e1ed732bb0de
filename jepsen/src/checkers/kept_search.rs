//! A search of finished jobs lists each match that stays retained exactly once.
//!
//! Jobs finish, expire and are evicted between its steps. So the client looks some jobs up by number
//! before the search and after it. A job that is retained both times was so throughout.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, broken};

const NAME: &str = "kept_search";

/// The groups of retained jobs, by number.
pub(crate) type Groups = BTreeMap<u64, String>;

/// One search, in all its steps.
#[derive(Debug, Default)]
pub(crate) struct KeptSearch {
    /// Empty for any group.
    pub(crate) group: String,
    before: Groups,
    listed: BTreeSet<u64>,
}

impl KeptSearch {
    /// `before` has the jobs that were retained before the first step.
    pub(crate) fn new(group: String, before: Groups) -> Self {
        Self {
            group,
            before,
            listed: BTreeSet::new(),
        }
    }

    /// A step has listed this job.
    pub(crate) fn listed(&mut self, number: u64, group: &str) -> Verdict {
        if !self.matches(group) {
            return broken(NAME, format!("job {number} is not of the sought group"));
        }
        if !self.listed.insert(number) {
            return broken(NAME, format!("job {number} was listed twice"));
        }
        Ok(())
    }

    /// `after` has the jobs that are retained after the last step.
    pub(crate) fn ended(&self, after: &Groups) -> Verdict {
        for (number, group) in &self.before {
            // A job without a summary has its group only for as long as its key is retained.
            let is_match = after.get(number).is_some_and(|it| self.matches(it));
            if is_match && self.matches(group) && !self.listed.contains(number) {
                return broken(NAME, format!("job {number} was not listed"));
            }
        }
        Ok(())
    }

    fn matches(&self, group: &str) -> bool {
        self.group.is_empty() || self.group == group
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_job_that_is_listed_twice_wrongly_or_not_at_all() {
        let kept = Groups::from([1, 2].map(|number| (number, "a".to_owned())));
        let mut search = KeptSearch::new("a".to_owned(), kept.clone());
        assert_eq!(search.listed(1, "a"), Ok(()));
        assert!(search.listed(1, "a").is_err());
        assert!(search.listed(3, "b").is_err());
        assert!(search.ended(&kept).is_err());
        assert_eq!(search.ended(&[(1, "a".to_owned())].into()), Ok(()));
        assert_eq!(search.ended(&[(2, String::new())].into()), Ok(()));
    }
}
