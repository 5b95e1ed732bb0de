//! A priority queue of timers, with at most one pending step for each name.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::ids::LogTime;

#[derive(Debug, PartialEq)]
pub(crate) struct TimerQueue<Step> {
    steps: BTreeMap<Bytes, (LogTime, Step)>,
    due: BTreeSet<(LogTime, Bytes)>,
}

impl<Step> Default for TimerQueue<Step> {
    fn default() -> Self {
        Self {
            steps: BTreeMap::new(),
            due: BTreeSet::new(),
        }
    }
}

impl<Step> TimerQueue<Step> {
    /// Replaces the step of a name.
    pub(super) fn set(&mut self, name: &Bytes, next: Option<(LogTime, Step)>) {
        if let Some((name, (due, _))) = self.steps.remove_entry(name) {
            self.due.remove(&(due, name));
        }
        if let Some((due, step)) = next {
            self.due.insert((due, name.clone()));
            self.steps.insert(name.clone(), (due, step));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    pub(super) fn next_due(&self) -> Option<LogTime> {
        self.due.first().map(|(due, _)| *due)
    }

    /// The earliest step, if it is due at exactly this time.
    pub(super) fn first_at(&self, time: Option<LogTime>) -> Option<(&Bytes, &Step)> {
        let (_, name) = self.due.first().filter(|(due, _)| Some(*due) == time)?;
        Some((name, &self.steps[name].1))
    }
}
