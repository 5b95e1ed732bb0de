//! Each group of a queue stays within its rate, its pause and its concurrency, and waits for nothing
//! else. It has a record only while one of those gives a reason for it.
//!
//! The server forgets a group as soon as it can, and converts its records to a new rate by timers.
//! This checker never forgets one, and follows only the commands. It also decides which jobs may
//! start, so that [`super::assignment`] finds a call that waits beside such a job.

mod tokens;

use std::collections::BTreeMap;

pub(crate) use self::tokens::Rate;
use self::tokens::Tokens;
use super::{
    Verdict, broken,
    queue_facts::{Fact, Listed, Listing, Report, Stage},
};

const RATE: &str = "group_rate";
const PAUSE: &str = "group_pause";
const CONCURRENCY: &str = "group_concurrency";
const RECORD: &str = "group_record";
const SPACE: &str = "claim_space";

const SNOOZE_MS_MIN: u64 = 1_000;
const SNOOZE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// The settings of a queue that do not change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ordering {
    pub(crate) concurrency: usize,
    pub(crate) is_unordered: bool,
}

/// What an operator does to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// For this many milliseconds, or else until a resume.
    Pause(Option<u64>),
    Resume,
    Rate(Option<Rate>),
    Concurrency(Option<usize>),
}

#[derive(Debug)]
pub(crate) struct Groups {
    ordering: Ordering,
    /// The rate of each group that has none of its own.
    rate: Option<Rate>,
    now_ms: u64,
    by_name: BTreeMap<String, Group>,
    /// The group of each job that has started, by its number.
    names: BTreeMap<u64, String>,
}

#[derive(Debug)]
struct Group {
    own_rate: Option<Rate>,
    own_concurrency: Option<usize>,
    tokens: Tokens,
    /// It is certainly paused before the first time, and certainly not from the second on. They
    /// differ by the last millisecond, and after a snooze that may have lacked space.
    paused_before_ms: u64,
    served_from_ms: u64,
}

impl Group {
    fn pause(&mut self, until_ms: u64, is_certain: bool) {
        if is_certain {
            self.paused_before_ms = self.paused_before_ms.max(until_ms);
        }
        self.served_from_ms = self.served_from_ms.max(until_ms.saturating_add(1));
    }

    fn may_wait(&self, now_ms: u64) -> bool {
        now_ms < self.served_from_ms || !self.tokens.has_one()
    }

    fn may_have_record(&self, now_ms: u64) -> bool {
        let has_limits = self.own_rate.is_some() || self.own_concurrency.is_some();
        has_limits || now_ms < self.served_from_ms || !self.tokens.is_full()
    }
}

impl Groups {
    pub(crate) fn new(ordering: Ordering) -> Self {
        Self {
            ordering,
            rate: None,
            now_ms: 0,
            by_name: BTreeMap::new(),
            names: BTreeMap::new(),
        }
    }

    /// Checks an entry. Unless the cluster `has_space`, a snooze may have failed to pause its group.
    pub(crate) fn entry(
        &mut self,
        now_ms: u64,
        facts: &[Fact],
        after: &Listing,
        has_space: bool,
    ) -> Verdict {
        for group in self.by_name.values_mut() {
            group.tokens.refill(now_ms - self.now_ms);
        }
        self.now_ms = now_ms;
        for fact in facts {
            match fact {
                Fact::Claimed {
                    number,
                    token,
                    group,
                    ..
                } if !group.is_empty() => self.started(*number, *token, group, after)?,
                Fact::Reported(number, Report::SnoozedGroup(ms)) => {
                    self.snoozed(*number, *ms, has_space);
                }
                Fact::GroupChanged(name, change) => self.change(name, *change),
                Fact::GroupRateSet(rate) => self.set_rate(*rate),
                _ => {}
            }
        }
        Ok(())
    }

    fn started(&mut self, number: u64, token: u64, name: &str, after: &Listing) -> Verdict {
        self.names.insert(number, name.to_owned());
        // The older claims that have outlasted the entry were live at this one.
        let is_live = |job: &&Listed| matches!(job.stage, Stage::Claimed(it) if it <= token);
        let claims = jobs_of(after, name).filter(is_live).count();
        let concurrency = self.concurrency(name);
        let now_ms = self.now_ms;
        let group = self.group(name);
        let violated = if now_ms < group.paused_before_ms {
            PAUSE
        } else if claims > concurrency {
            CONCURRENCY
        } else if !group.tokens.spend() {
            RATE
        } else {
            return Ok(());
        };
        let what = format!("job {number} starts at {now_ms} ms, as claim {claims} of {group:?}");
        broken(violated, what)
    }

    fn snoozed(&mut self, number: u64, ms: u64, has_space: bool) {
        let until_ms = self.now_ms + ms.clamp(SNOOZE_MS_MIN, SNOOZE_MS_MAX);
        // Under the queue's group rate, the space is reserved.
        let is_certain = has_space || self.rate.is_some();
        if let Some(name) = self.names.remove(&number) {
            self.group(&name).pause(until_ms, is_certain);
        }
    }

    fn change(&mut self, name: &str, change: Change) {
        let (now_ms, queue_rate) = (self.now_ms, self.rate);
        let group = self.group(name);
        match change {
            Change::Pause(Some(0)) => {}
            Change::Pause(ms) => group.pause(ms.map_or(u64::MAX, |ms| now_ms + ms), true),
            Change::Resume => (group.paused_before_ms, group.served_from_ms) = (0, 0),
            Change::Rate(rate) => {
                group.own_rate = rate;
                group.tokens.set_rate(rate.or(queue_rate));
            }
            Change::Concurrency(concurrency) => group.own_concurrency = concurrency,
        }
    }

    fn set_rate(&mut self, rate: Option<Rate>) {
        self.rate = rate;
        for group in self.by_name.values_mut() {
            group.tokens.set_rate(group.own_rate.or(rate));
        }
    }

    fn group(&mut self, name: &str) -> &mut Group {
        let new = || Group {
            own_rate: None,
            own_concurrency: None,
            tokens: Tokens::full(self.rate),
            paused_before_ms: 0,
            served_from_ms: 0,
        };
        self.by_name.entry(name.to_owned()).or_insert_with(new)
    }

    fn concurrency(&self, name: &str) -> usize {
        let own = self.by_name.get(name).and_then(|it| it.own_concurrency);
        own.unwrap_or(self.ordering.concurrency)
    }

    /// Checks the names of the groups that have a record after the entry.
    pub(crate) fn records(&self, names: &[String]) -> Verdict {
        for name in names {
            let group = self.by_name.get(name);
            if !group.is_some_and(|group| group.may_have_record(self.now_ms)) {
                let what = format!("{name} has a record at {} ms: {group:?}", self.now_ms);
                return broken(RECORD, what);
            }
        }
        Ok(())
    }

    /// Takes a listing in which all due jobs count as ready, and leaves only those ready that may
    /// certainly start. `stopping` has a group for each ended claim that keeps its place.
    pub(crate) fn startable(&self, due: &Listing, stopping: &[String]) -> Listing {
        let mut listing = due.clone();
        for (number, job) in &mut listing {
            let stopping = stopping.iter().filter(|it| **it == job.group).count();
            if job.stage == Stage::Ready && !self.may_start(*number, &job.group, due, stopping) {
                job.stage = Stage::Blocked;
            }
        }
        listing
    }

    fn may_start(&self, number: u64, name: &str, due: &Listing, stopping: usize) -> bool {
        let is_claimed = |job: &&Listed| matches!(job.stage, Stage::Claimed(_));
        let may_be_ahead = |other: u64, job: &Listed| match job.stage {
            Stage::Suspect if self.ordering.is_unordered => true,
            Stage::Suspect | Stage::Blocked => !self.ordering.is_unordered && other < number,
            _ => false,
        };
        let mut others = due.iter().filter(|(_, job)| job.group == name);
        let group = self.by_name.get(name);
        name.is_empty()
            || jobs_of(due, name).filter(is_claimed).count() + stopping < self.concurrency(name)
                && !group.is_some_and(|group| group.may_wait(self.now_ms))
                && !others.any(|(other, job)| may_be_ahead(*other, job))
    }
}

fn jobs_of<'a>(listing: &'a Listing, name: &'a str) -> impl Iterator<Item = &'a Listed> {
    listing.values().filter(move |job| job.group == name)
}

/// Checks the projected size around a take that stores nothing but its claims. A claim must work
/// even without space, so the record that it may create must have been counted before.
pub(crate) fn claimed_in_reserved_space(before: u64, after: u64) -> Verdict {
    if after <= before {
        return Ok(());
    }
    let what = format!("a claim raised the projected size from {before} to {after}");
    broken(SPACE, what)
}

#[cfg(test)]
mod tests;
