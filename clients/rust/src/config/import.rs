//! Imports entries under a prefix.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    config::{
        Changes, ConfigError, Entries, Plan,
        plan::{Leased, Others, Target},
    },
    error::Error,
    kv::{Kv, keys::KeyRange},
    transport::Backoff,
};

/// How often an import is planned before it reports a conflict.
const ATTEMPTS: usize = 8;

/// Entries to write under a prefix; see [`Kv::import`].
#[derive(Clone, Debug)]
#[must_use = "an import does nothing unless passed to `Kv::import`"]
pub struct Import {
    prefix: Bytes,
    entries: Entries,
    prunes: bool,
    keeps_leases: bool,
    is_in_steps: bool,
}

impl Import {
    /// Writes each entry's value to the key that consists of `prefix` and the entry's key. A list in
    /// a file replaces the stored list, so the keys of its former items are deleted.
    pub fn new(prefix: impl Into<Bytes>, entries: Entries) -> Import {
        Import {
            prefix: prefix.into(),
            entries,
            prunes: false,
            keeps_leases: false,
            is_in_steps: false,
        }
    }

    /// Also deletes all other keys with the prefix, except those that are bound to a lease.
    pub fn prune(mut self) -> Import {
        self.prunes = true;
        self
    }

    /// Allows changing the values of keys that are bound to a lease. They keep their leases.
    pub fn keep_lease(mut self) -> Import {
        self.keeps_leases = true;
        self
    }

    /// Makes the changes in several transactions, deletions last, so that their number and total
    /// size are unlimited. Readers may then see some changes without the others, and concurrent
    /// imports may mix.
    pub fn in_steps(mut self) -> Import {
        self.is_in_steps = true;
        self
    }
}

impl Kv {
    /// Computes the changes of an import without making them.
    ///
    /// # Errors
    /// [`ConfigError::Leased`], [`ConfigError::TooManyChanges`], and [`Error::InvalidArgument`] for
    /// an empty or reserved key.
    pub async fn plan_import(&self, import: &Import) -> Result<Plan, ConfigError> {
        let entries = import.entries.with_prefix(&import.prefix);
        if entries
            .keys()
            .any(|key| key.is_empty() || self.namespace.is_reserved(key))
        {
            return Err(ConfigError::Client(Error::InvalidArgument {
                reason: "INVALID_ARGUMENT".to_owned(),
                message: "a key is empty or under the reserved prefix `_conclave/`".to_owned(),
            }));
        }
        let prefix = || KeyRange::prefix(import.prefix.clone());
        let (range, others) = if import.prunes {
            (prefix(), Others::Prune)
        } else {
            (span(&entries).unwrap_or_else(prefix), Others::Ignore)
        };
        let target = Target {
            range,
            entries,
            others,
            were_leased: BTreeSet::new(),
            is_in_steps: import.is_in_steps,
            leased: if import.keeps_leases {
                Leased::Write
            } else {
                Leased::Fail
            },
        };
        target.plan(self).await
    }

    /// Writes the entries that differ from the current keys, all in one revision or none. After a
    /// concurrent write, it compares again, so concurrent imports never mix; but see
    /// [`Changes::concurrently_deleted`]. Safe to repeat. An import [in steps](Import::in_steps) is
    /// not atomic, and may mix with others.
    ///
    /// # Errors
    /// As [`Kv::plan_import`] and [`Plan::apply`]. [`ConfigError::Conflict`] only if other clients
    /// keep writing to the prefix.
    pub async fn import(&self, import: &Import) -> Result<Changes, ConfigError> {
        let mut backoff = Backoff::default();
        for _ in 1..ATTEMPTS {
            match self.plan_import(import).await?.apply().await {
                Err(ConfigError::Conflict) => backoff.pause(false).await,
                applied => return applied,
            }
        }
        self.plan_import(import).await?.apply().await
    }
}

/// The smallest range with the keys and the lists; `None` without entries.
fn span(entries: &Entries) -> Option<KeyRange> {
    let (first, last) = (entries.keys().next()?, entries.keys().next_back()?);
    if first == last && entries.lists.is_empty() {
        return Some(KeyRange::from(first));
    }
    let keys = KeyRange::between(first.clone(), [last, &b"\0"[..]].concat());
    Some(entries.list_ranges().fold(keys, |all, list| {
        KeyRange::between(all.key.min(list.key), all.end.max(list.end))
    }))
}
