//! The history of a key.
//!
//! A version names the revision that wrote it, so a read just before that revision finds the
//! previous one. Deletions leave no such trace; they are found by replaying events, in windows that
//! grow backwards from the present.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    config::{
        ConfigError,
        scan::{explain, no_such_revision, oldest_revision},
    },
    error::Error,
    kv::{
        Get, Kv,
        keys::{Event, EventKind},
        watch::{
            Watch,
            replay::{can_replay, replay},
        },
    },
};

/// The revision of an empty cluster.
const EMPTY_REVISION: i64 = 1;
/// Revisions in the first window that is searched for deletions.
const FIRST_WINDOW: i64 = 4_096;
/// How much each window grows.
const WINDOW_FACTOR: i64 = 8;

/// The changes of a key. Returned by [`Kv::history`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct History {
    /// The revision at which the history starts.
    pub revision: i64,
    /// Writes and deletions, newest first and without gaps; one per revision. The last one may
    /// precede the oldest readable revision, if it was still current then.
    pub events: Vec<Event>,
    /// Why the list ends.
    pub end: HistoryEnd,
}

/// Why a [`History`] ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HistoryEnd {
    /// The key has no earlier changes.
    Complete,
    /// The limit was reached. There may be earlier changes.
    Limit,
    /// Earlier changes, if there were any, have been compacted.
    Compacted {
        /// The lowest revision that can still be read.
        oldest: i64,
    },
    /// The key was absent before this, and may have been deleted. The server cannot tell, because
    /// it is etcd before 3.4.31 or 3.5.13.
    Unknown,
}

impl Kv {
    /// Returns the last `limit` changes of a key, including deletions and the versions before them.
    /// With a `revision`, ignores later changes.
    ///
    /// Each change costs one read. To find a deletion, or that there is none, the server scans its
    /// history back to that point.
    ///
    /// # Errors
    /// [`ConfigError::Compacted`] and [`ConfigError::NoSuchRevision`] if `revision` is unreadable.
    pub async fn history(
        &self,
        key: impl Into<Bytes>,
        revision: Option<i64>,
        limit: usize,
    ) -> Result<History, ConfigError> {
        let key = key.into();
        if let Some(revision @ ..=0) = revision {
            return Err(no_such_revision(self, &key, revision).await);
        }
        let at = revision.unwrap_or(0);
        let revision = match self.get(Get::new(&key).at_revision(at).count_only()).await {
            Ok(found) => revision.unwrap_or(found.revision),
            Err(error) => return Err(explain(self, &key, at, error).await),
        };
        let mut walk = Walk {
            kv: self,
            key,
            finds_deletions: None,
            deletions: VecDeque::new(),
            window: FIRST_WINDOW,
        };
        let mut events = Vec::new();
        let mut at = revision;
        let end = loop {
            if at <= EMPTY_REVISION {
                break HistoryEnd::Complete;
            }
            if events.len() == limit {
                break HistoryEnd::Limit;
            }
            match walk.last_change(at, limit - events.len()).await {
                Ok(Some(event)) => {
                    at = event.kv.mod_revision - 1;
                    events.push(event);
                }
                Ok(None) if walk.finds_deletions().await? => break HistoryEnd::Complete,
                Ok(None) => break HistoryEnd::Unknown,
                Err(Error::Compacted { compacted: oldest }) => {
                    break HistoryEnd::Compacted { oldest };
                }
                Err(error) => return Err(error.into()),
            }
        };
        Ok(History {
            revision,
            events,
            end,
        })
    }
}

/// A walk backwards through the changes of a key.
struct Walk<'a> {
    kv: &'a Kv,
    key: Bytes,
    /// `None` until the server has been asked.
    finds_deletions: Option<bool>,
    /// The newest deletions in the last window, oldest first.
    deletions: VecDeque<Event>,
    /// The number of revisions in the next window.
    window: i64,
}

impl Walk<'_> {
    /// The last change at or before revision `at`. At most `wanted` more will be requested.
    async fn last_change(&mut self, at: i64, wanted: usize) -> Result<Option<Event>, Error> {
        let mut found = match self.kv.get(Get::new(&self.key).at_revision(at)).await {
            Err(Error::Compacted { .. }) => {
                let compacted = oldest_revision(self.kv, &self.key, at).await?;
                return Err(Error::Compacted { compacted });
            }
            found => found?,
        };
        match found.kvs.pop() {
            Some(kv) => Ok(Some(Event {
                kind: EventKind::Put,
                kv,
                previous: None,
            })),
            None if self.finds_deletions().await? => self.last_deletion(at, wanted).await,
            None => Ok(None),
        }
    }

    async fn finds_deletions(&mut self) -> Result<bool, Error> {
        Ok(match self.finds_deletions {
            Some(known) => known,
            None => *self.finds_deletions.insert(can_replay(self.kv).await?),
        })
    }

    async fn last_deletion(&mut self, at: i64, wanted: usize) -> Result<Option<Event>, Error> {
        let mut unsearched = at;
        loop {
            while let Some(deletion) = self.deletions.pop_back() {
                if deletion.kv.mod_revision <= at {
                    return Ok(Some(deletion));
                }
            }
            if unsearched <= EMPTY_REVISION {
                return Ok(None);
            }
            let mut first = (unsearched - self.window).max(EMPTY_REVISION + 1);
            self.window = self.window.saturating_mul(WINDOW_FACTOR);
            while let Err(error) = self.search(first, unsearched, wanted).await {
                match error {
                    // Search the part of the window that remains.
                    Error::Compacted { compacted } if compacted <= unsearched => first = compacted,
                    error => return Err(error),
                }
            }
            unsearched = first - 1;
        }
    }

    /// Finds the newest `wanted` deletions in an inclusive range of revisions.
    async fn search(&mut self, first: i64, last: i64, wanted: usize) -> Result<(), Error> {
        let watch = Watch::new(&self.key).from_revision(first).no_puts();
        let mut deletions = VecDeque::new();
        let keep = |deletion| {
            if deletions.len() == wanted {
                deletions.pop_front();
            }
            deletions.push_back(deletion);
        };
        replay(self.kv, watch, last, keep).await?;
        self.deletions = deletions;
        Ok(())
    }
}
