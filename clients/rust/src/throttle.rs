//! Does something at most once a minute for each subject, so that a thousand waits for one blocked
//! lock cost one call and one line of the log.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use crate::{clock, session_state::Micros};

pub(crate) const INTERVAL: Duration = Duration::from_secs(60);
/// Bounds the memory and the log. Further subjects of an interval count as repeated.
const SUBJECTS_MAX: usize = 256;

static LOGGED: Recent = Recent::new();

/// The end of the current interval, and the subjects that came up in it.
pub(crate) struct Recent(Mutex<(Micros, BTreeSet<String>)>);

impl Recent {
    pub(crate) const fn new() -> Recent {
        Recent(Mutex::new((0, BTreeSet::new())))
    }

    /// Returns whether the subject is new in this interval.
    pub(crate) fn insert(&self, subject: &str) -> bool {
        let (until, subjects) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if clock::now() >= *until {
            *until = clock::now() + INTERVAL.as_secs() * 1_000_000;
            subjects.clear();
        }
        subjects.len() < SUBJECTS_MAX && subjects.insert(subject.to_owned())
    }
}

/// Logs a warning, unless it is empty or was logged recently.
pub(crate) fn warn(text: &str) {
    if !text.is_empty() && LOGGED.insert(text) {
        tracing::warn!("{text}");
    }
}
