//! In a fair queue, the next job is from the group that has waited longest, counted from its last
//! claim or from when that job was enqueued, whichever is later.

use std::collections::BTreeMap;

use super::{
    Verdict, broken,
    queue_facts::{Fact, Listed, Listing, Stage},
};

const NAME: &str = "fairness";

#[derive(Debug, Default)]
pub(crate) struct Fairness {
    /// Counts puts and claims, as the time of the next two fields.
    clock: u64,
    /// By job number.
    enqueued: BTreeMap<u64, u64>,
    /// By group.
    last_claims: BTreeMap<String, u64>,
    before: Listing,
}

impl Fairness {
    pub(crate) fn entry(&mut self, facts: &[Fact], after: Listing) -> Verdict {
        let before = std::mem::take(&mut self.before);
        let mut rivals = Vec::from_iter(before.keys().copied());
        rivals.retain(|number| stays_ready(*number, &before, &after));
        for fact in facts {
            self.clock += 1;
            match *fact {
                Fact::Put { number, .. } => drop(self.enqueued.insert(number, self.clock)),
                Fact::Claimed { number, .. } => {
                    // Nobody can have deleted it in the entry that enqueued it.
                    let group = &after.get(&number).unwrap_or_else(|| &before[&number]).group;
                    let since = self.waits_since(number, group);
                    rivals.retain(|rival| *rival != number);
                    let is_older = |it: &&u64| self.waits_since(**it, &before[it].group) < since;
                    if let Some(rival) = rivals.iter().find(is_older) {
                        return broken(NAME, format!("job {number} took the turn of job {rival}"));
                    }
                    self.last_claims.insert(group.clone(), self.clock);
                }
                _ => {}
            }
        }
        self.enqueued.retain(|number, _| after.contains_key(number));
        self.before = after;
        Ok(())
    }

    fn waits_since(&self, number: u64, group: &str) -> u64 {
        let last_claim = self.last_claims.get(group).copied().unwrap_or(0);
        last_claim.max(self.enqueued[&number])
    }
}

/// Whether a job could be claimed at any time between two listings, until it was.
fn stays_ready(number: u64, before: &Listing, after: &Listing) -> bool {
    let job = &before[&number];
    // A job whose claim has ended may have come back, and then blocked this one.
    let has_ended = |(other, it): (&u64, &Listed)| {
        let was_running = it.group == job.group && matches!(it.stage, Stage::Claimed(_));
        was_running && after.get(other) != Some(it)
    };
    job.stage == Stage::Ready
        && !before.iter().any(has_ended)
        && after.get(&number).is_some_and(|it| it.stage != Stage::Dead)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::queue_facts::{claimed, listing, put};

    #[test]
    fn a_group_that_has_had_its_turn_waits_for_the_others() {
        for (second, is_valid) in [(2, true), (1, false)] {
            let (mut checker, ready) = (Fairness::default(), listing(&[Stage::Ready; 2]));
            let first = [put(1), put(2), claimed(1)];
            checker.entry(&first, ready.clone()).unwrap();
            assert_eq!(checker.entry(&[claimed(second)], ready).is_ok(), is_valid);
        }
    }
}
