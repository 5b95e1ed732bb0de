//! Restores the values that keys had at an earlier revision.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    config::{
        Changes, ConfigError, Entries, Plan,
        plan::{Leased, Others, Target},
        scan::{is_transient, scan},
    },
    kv::{
        Get, Kv,
        keys::{KeyRange, KeyValue},
    },
};

/// The keys to restore, and the revision to take their values from; see [`Kv::rollback`].
#[derive(Clone, Debug)]
#[must_use = "a rollback does nothing unless passed to `Kv::rollback`"]
pub struct Rollback {
    range: KeyRange,
    revision: i64,
    others: Others,
    leased: Leased,
    is_in_steps: bool,
}

impl Rollback {
    /// Restores one key. Fails if it did not exist at `revision`, or because of a lease. Any write
    /// that [`Kv::history`] lists can be restored, even if its revision is compacted.
    pub fn key(key: impl Into<Bytes>, revision: i64) -> Rollback {
        Rollback {
            range: KeyRange::key(key),
            revision,
            others: Others::Count,
            leased: Leased::Fail,
            is_in_steps: false,
        }
    }

    /// Restores all keys with a prefix. Keeps keys that did not exist at `revision`, and skips
    /// those that are or were bound to a lease.
    pub fn prefix(prefix: impl Into<Bytes>, revision: i64) -> Rollback {
        Rollback {
            range: KeyRange::prefix(prefix),
            revision,
            others: Others::Count,
            leased: Leased::Skip,
            is_in_steps: false,
        }
    }

    /// Deletes keys that did not exist at the revision, unless they are bound to a lease.
    pub fn prune(mut self) -> Rollback {
        self.others = Others::Prune;
        self
    }

    /// Allows changing the value of a single key that is bound to a lease. It keeps its current
    /// lease. Has no effect on a prefix.
    pub fn keep_lease(mut self) -> Rollback {
        if self.is_single() {
            self.leased = Leased::Write;
        }
        self
    }

    /// Makes the changes in several transactions; see [`Import::in_steps`](super::Import::in_steps).
    pub fn in_steps(mut self) -> Rollback {
        self.is_in_steps = true;
        self
    }

    fn is_single(&self) -> bool {
        self.range.end.is_empty()
    }
}

impl Kv {
    /// Computes the changes of a rollback without making them.
    ///
    /// # Errors
    /// [`ConfigError::Compacted`] and [`ConfigError::NoSuchRevision`] if the revision is
    /// unreadable. For a single key, [`ConfigError::NotFound`], [`ConfigError::Leased`] and
    /// [`ConfigError::WasLeased`]; for a prefix, [`ConfigError::TooManyChanges`].
    pub async fn plan_rollback(&self, rollback: &Rollback) -> Result<Plan, ConfigError> {
        let range = &rollback.range;
        let revision = rollback.revision;
        let is_single = rollback.is_single();
        let mut target = Target {
            range: range.clone(),
            entries: Entries::new(),
            others: rollback.others,
            is_in_steps: rollback.is_in_steps,
            were_leased: BTreeSet::new(),
            leased: rollback.leased,
        };
        let mut was_leased = false;
        let mut restore = |old: KeyValue| {
            was_leased |= is_transient(&old);
            if !is_transient(&old) || is_single {
                target.entries.insert(old.key, old.value);
            } else {
                target.were_leased.insert(old.key);
            }
        };
        let key = range.key.clone();
        match scan(self, range, Some(revision), &mut restore).await {
            // Compaction keeps the version that was current, which `history` therefore lists.
            Err(error @ ConfigError::Compacted { oldest, .. }) if is_single => {
                let kept = self
                    .get(Get::new(&key).at_revision(oldest))
                    .await?
                    .kvs
                    .pop();
                restore(
                    kept.filter(|kept| kept.mod_revision <= revision)
                        .ok_or(error)?,
                );
            }
            Err(error) => return Err(error),
            Ok(_) => {}
        }
        let was_missing = is_single && target.entries.is_empty();
        let plan = target.plan(self).await?;
        let is_pruned =
            rollback.others == Others::Prune && plan.changes().len() + plan.changes().leased > 0;
        if was_missing && !is_pruned {
            return Err(ConfigError::NotFound { key, revision });
        }
        if is_single && was_leased && !plan.changes().created.is_empty() {
            return Err(ConfigError::WasLeased { key });
        }
        if is_single && plan.changes().leased > 0 {
            return Err(ConfigError::Leased { key });
        }
        Ok(plan)
    }

    /// Writes the values that keys had at an earlier revision as one new revision, or as several
    /// [in steps](Rollback::in_steps). Keys that already have their old value are not written; but
    /// see [`Changes::unchanged`].
    ///
    /// # Errors
    /// As [`Kv::plan_rollback`] and [`Plan::apply`]. A [`ConfigError::Conflict`] is not retried,
    /// since that would overwrite a change that the caller has not seen.
    pub async fn rollback(&self, rollback: &Rollback) -> Result<Changes, ConfigError> {
        self.plan_rollback(rollback).await?.apply().await
    }
}
