//! Searches the retained jobs of a queue, in bounded steps and the last to finish first.
//!
//! A search by number would not do: job 7 may finish after job 900, and users look for what has
//! just happened. So the search walks backwards through the index by which results are evicted, and
//! a [`Cursor`] names the last job that it has examined. A job never moves in that index. Each one
//! that stays retained during a search is thus listed exactly once, and those that finish meanwhile
//! are not listed.

use std::{fmt, str::FromStr};

use conclave_core::{machine::View, planted};
use prost::Message as _;

use super::{
    find::{Found, Search},
    finished_info,
    text::Needle,
};
use crate::queue::{
    commands::or,
    index::{Index, results::AgeKey},
    per_queue::QueueHash,
};

/// Where a search of retained jobs continues. As text, it is opaque to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor(AgeKey);

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (revision, number) = self.0;
        write!(formatter, "{revision}-{number}")
    }
}

impl FromStr for Cursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (revision, number) = text.split_once('-').ok_or(())?;
        let parse = |digits: &str| digits.parse().or(Err(()));
        Ok(Self((parse(revision)?, parse(number)?)))
    }
}

pub(super) fn step(index: &Index, view: View<'_>, search: &Search) -> Found {
    let queue = QueueHash::of(&search.queue);
    let mut found = Found {
        total: index.results.count(queue),
        ..Found::default()
    };
    let body = Needle::new(&search.body);
    let before = search.cursor.map(|Cursor((revision, number))| {
        (revision, number + u64::from(planted!(FindAKeptJobTwice)))
    });
    let mut older = index.results.newest_first(queue, before).peekable();
    while let Some(age_key @ (_, number)) = older.next() {
        found.examined += 1;
        let mut info = finished_info(view, number).expect("every indexed result has a record");
        let job = &mut info.job;
        found.bytes += job.encoded_len();
        // The index has only a hash of the queue's name.
        if job.queue == search.queue
            && search.has_labels(&job.group, "", &job.key)
            && body.is_in(&job.body)
        {
            job.body.truncate(or(search.body_bytes_max, usize::MAX));
            // Results may be large, and are read by number.
            info.finished.iter_mut().for_each(|it| it.result.clear());
            found.jobs.push(info);
        }
        if found.is_spent() || found.jobs.len() == search.matches_max() {
            found.cursor = older.peek().map(|_| Cursor(age_key));
            break;
        }
    }
    found
}
