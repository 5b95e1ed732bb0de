//! Plans: the writes of an import or rollback, as one conditional transaction or several steps.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    config::{
        ConfigError, Entries,
        scan::{is_transient, scan},
    },
    error::Error,
    kv::{
        Delete, Get, Kv, Put,
        keys::{KeyRange, KeyValue},
        txn::{Compare, Op, OpResult, Txn},
    },
};

/// The maximum number of keys that one import or rollback can change, unless it is made in steps.
/// Unchanged keys do not count.
pub const CHANGES_MAX: usize = 4_000;
/// The maximum length of a list in the transaction. By default, servers allow a list and one nested
/// in it 128 items together, and the transaction 4,096 in total.
const LIST_MAX: usize = 64;
/// The highest `--max-request-bytes`.
const REQUEST_BYTES_MAX: usize = 32 << 20;
/// The size of a step with several changes: below the default limits of servers and proxies.
const STEP_BYTES_MAX: usize = 512 << 10;

// There may be one more put. The outer list also counts the keys, and there is one condition.
const _: () = assert!(CHANGES_MAX / LIST_MAX + 1 < LIST_MAX && CHANGES_MAX + LIST_MAX + 1 < 4_096);

/// What an import or rollback changes. Keys include the prefix and are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The revision that the changes are based on. Roll back to it to undo them.
    pub base_revision: i64,
    /// The revision that made the changes, or the last step; `None` if there are none or they are only planned.
    pub revision: Option<i64>,
    /// Keys that did not exist.
    pub created: Vec<Bytes>,
    /// Keys that had another value.
    pub updated: Vec<Bytes>,
    /// Keys that are pruned, or that were items of a list which is replaced.
    pub deleted: Vec<Bytes>,
    /// The number of keys that already have their value. They are not written, except for one if
    /// all changes are deletions.
    pub unchanged: usize,
    /// The number of keys that pruning would delete. Only a rollback counts them.
    pub kept: usize,
    /// The number of keys that are left alone because they are or were bound to a lease.
    pub leased: usize,
    /// The number of keys in the range that others deleted between planning and applying. No
    /// condition on a range detects that: such a key exists again only if the plan wrote it.
    pub concurrently_deleted: usize,
}

/// Changes that are computed but not yet applied. Created by [`Kv::plan_import`] and
/// [`Kv::plan_rollback`].
#[derive(Clone, Debug)]
#[must_use = "a plan changes nothing unless applied"]
pub struct Plan {
    kv: Kv,
    changes: Changes,
    /// The transactions, each with the number of keys that it changes.
    steps: Vec<(Txn, usize)>,
    /// The number of keys in the range, if the transaction counts them again.
    count: Option<usize>,
}

/// The desired state of a range of keys.
pub(super) struct Target {
    pub(super) range: KeyRange,
    /// Full keys, all within the range.
    pub(super) entries: Entries,
    pub(super) others: Others,
    /// Keys that were bound to a lease at the revision to restore. They are left alone.
    pub(super) were_leased: BTreeSet<Bytes>,
    pub(super) leased: Leased,
    pub(super) is_in_steps: bool,
}

/// What to do with keys that are in the range, but not among the entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Others {
    /// Except for the former items of the lists among the entries, which are deleted.
    Ignore,
    Count,
    Prune,
}

/// What to do if an entry would change a key that is bound to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leased {
    Fail,
    Skip,
    Write,
}

/// The put or deletion of one key.
struct Write {
    key: Bytes,
    value_bytes: usize,
    op: Op,
}

impl Plan {
    fn new(
        kv: &Kv,
        changes: Changes,
        steps: Vec<(Txn, usize)>,
        count: Option<usize>,
    ) -> Result<Plan, ConfigError> {
        let plan = Plan {
            kv: kv.clone(),
            changes,
            steps,
            count,
        };
        match plan.bytes() {
            bytes if bytes > REQUEST_BYTES_MAX => Err(ConfigError::TooLarge { bytes }),
            _ => Ok(plan),
        }
    }

    /// What applying this plan would change.
    pub fn changes(&self) -> &Changes {
        &self.changes
    }

    /// The size of the largest transaction, which the servers' `--max-request-bytes` limits.
    pub fn bytes(&self) -> usize {
        let sizes = self.steps.iter().map(|(txn, _)| txn.encoded_len());
        sizes.max().unwrap_or(0)
    }

    /// Makes all changes in one revision, or none. A plan in steps makes one revision per step, and
    /// a failure leaves the earlier steps in place. Sends nothing if there are no changes.
    ///
    /// # Errors
    /// [`ConfigError::Conflict`] if a key that the plan depends on was written since planning;
    /// [`ConfigError::TooLarge`] and [`ConfigError::TooManyOperations`] at the servers' limits.
    /// A plan in steps fails with [`ConfigError::Incomplete`] once a step was made.
    pub async fn apply(self) -> Result<Changes, ConfigError> {
        let mut changes = self.changes;
        let mut changed = 0;
        if changes.is_empty() {
            return Ok(changes);
        }
        for (txn, keys) in self.steps {
            let bytes = txn.encoded_len();
            let done = match self.kv.txn(txn).await {
                Ok(done) if done.succeeded => Ok(done),
                Ok(_) => Err(ConfigError::Conflict),
                Err(error) => Err(at_limit(error, keys, bytes)),
            };
            let done = done.map_err(|cause| match changed {
                0 => cause,
                _ => ConfigError::Incomplete {
                    changed,
                    base_revision: changes.base_revision,
                    cause: Box::new(cause),
                },
            })?;
            if let (Some(before), Some(OpResult::Found(now))) = (self.count, done.results.first()) {
                changes.concurrently_deleted = before.saturating_sub(now.count as usize);
            }
            changes.revision = Some(done.revision);
            changed += keys;
        }
        Ok(changes)
    }
}

impl Changes {
    /// The number of created, updated and deleted keys.
    pub fn len(&self) -> usize {
        self.created.len() + self.updated.len() + self.deleted.len()
    }

    /// Whether no key changes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Target {
    /// Reads the range and computes the transaction that gives it the desired state.
    pub(super) async fn plan(self, kv: &Kv) -> Result<Plan, ConfigError> {
        let mut changes = Changes::default();
        let mut current = BTreeMap::new();
        let mut count = 0;
        let sort = |found: KeyValue| {
            count += 1;
            match self.others {
                _ if self.entries.contains_key(&found.key) => {
                    current.insert(found.key.clone(), found);
                }
                Others::Ignore if !self.entries.replaces(&found.key) => {}
                _ if self.were_leased.contains(&found.key) => {}
                _ if is_transient(&found) => changes.leased += 1,
                Others::Count => changes.kept += 1,
                Others::Ignore | Others::Prune => changes.deleted.push(found.key),
            }
        };
        let base_revision = scan(kv, &self.range, None, sort).await?;
        changes.base_revision = base_revision;
        changes.leased += self.were_leased.len();
        let mut ops = self.writes(&current, &mut changes)?;
        if self.is_in_steps {
            // Deletions come last, so that readers miss no key that has only been renamed.
            ops.rotate_left(changes.deleted.len());
            return Plan::new(kv, changes, steps(ops, base_revision), None);
        }
        let mut ops = Vec::from_iter(ops.into_iter().map(|write| write.op));
        if ops.len() > CHANGES_MAX {
            return Err(ConfigError::TooManyChanges { changes: ops.len() });
        }
        // A condition on a range does not see deletions, so a concurrent plan needs a put to fail.
        let permanent = current.values().filter(|kv| !is_transient(kv));
        if !ops.is_empty()
            && ops.len() == changes.deleted.len()
            && let Some(kept) = permanent.min_by_key(|kv| kv.value.len())
        {
            ops.push(Put::new(kept.key.clone(), kept.value.clone()).into());
        }
        let (txn, count) = match self.exact_conditions(&current, base_revision) {
            Some(conditions) => (Txn::when(conditions), None),
            None => (self.unwritten_since(base_revision), Some(count)),
        };
        let txn = if ops.len() < LIST_MAX {
            txn.then(ops)
        } else {
            txn.then(
                ops.chunks(LIST_MAX)
                    .map(|ops| Txn::default().then(ops.to_vec())),
            )
        };
        let steps = vec![(txn, changes.len())];
        Plan::new(kv, changes, steps, count)
    }

    /// Returns the puts and deletes, and records the puts in `changes`.
    fn writes(
        &self,
        current: &BTreeMap<Bytes, KeyValue>,
        changes: &mut Changes,
    ) -> Result<Vec<Write>, ConfigError> {
        let mut ops = Vec::from_iter(changes.deleted.iter().map(|key| Write {
            key: key.clone(),
            value_bytes: 0,
            op: Delete::new(key).into(),
        }));
        for (key, value) in &self.entries {
            let (key, put) = (key.clone(), Put::new(key.clone(), value.clone()));
            let write = |put: Put| Write {
                key: key.clone(),
                value_bytes: value.len(),
                op: put.into(),
            };
            match current.get(&key) {
                None => {
                    ops.push(write(put));
                    changes.created.push(key);
                }
                Some(now) if now.value == value => changes.unchanged += 1,
                Some(now)
                    if !is_transient(now) || (now.lease != 0 && self.leased == Leased::Write) =>
                {
                    ops.push(write(put.lease(now.lease)));
                    changes.updated.push(key);
                }
                Some(_) if self.leased == Leased::Skip => changes.leased += 1,
                Some(_) => return Err(ConfigError::Leased { key }),
            }
        }
        Ok(ops)
    }

    /// One condition per key and list, if the plan depends on few. Unlike a condition on the range,
    /// these detect deletions and ignore unrelated keys.
    fn exact_conditions(
        &self,
        current: &BTreeMap<Bytes, KeyValue>,
        revision: i64,
    ) -> Option<Vec<Compare>> {
        let unchanged = |key: &Bytes| {
            Compare::mod_revision(key).equals(current.get(key).map_or(0, |kv| kv.mod_revision))
        };
        let is_single = self.range.end.is_empty() && !self.entries.is_empty();
        let count = self.entries.len() + self.entries.lists.len();
        let is_few = self.others != Others::Prune && count <= LIST_MAX;
        let lists = self.entries.list_ranges();
        let lists = lists.map(|range| Compare::mod_revision(range).is_below(revision + 1));
        (is_single || is_few).then(|| self.entries.keys().map(unchanged).chain(lists).collect())
    }

    /// A transaction that requires no put in the range after `revision`, and counts its keys.
    fn unwritten_since(&self, revision: i64) -> Txn {
        let unwritten = Compare::mod_revision(self.range.clone()).is_below(revision + 1);
        Txn::when([unwritten]).then([Get::new(self.range.clone()).count_only()])
    }
}

/// Splits writes into transactions, each of which requires that its keys are unwritten since
/// `revision`.
fn steps(writes: Vec<Write>, revision: i64) -> Vec<(Txn, usize)> {
    let size = |write: &Write| 2 * write.key.len() + write.value_bytes;
    let unwritten = |write: &Write| Compare::mod_revision(&write.key).is_below(revision + 1);
    let mut writes = writes.into_iter().peekable();
    let mut steps = Vec::new();
    while let Some(first) = writes.next() {
        let mut bytes = size(&first);
        let mut step = vec![first];
        while step.len() < LIST_MAX
            && let Some(next) = writes.next_if(|next| bytes + size(next) <= STEP_BYTES_MAX)
        {
            bytes += size(&next);
            step.push(next);
        }
        let txn = Txn::when(step.iter().map(unwritten));
        let keys = step.len();
        steps.push((txn.then(step.into_iter().map(|write| write.op)), keys));
    }
    steps
}

/// Recognizes the servers' limits by etcd's messages, since its API has no error reasons.
fn at_limit(error: Error, changes: usize, bytes: usize) -> ConfigError {
    let message = error.to_string();
    let too_large = [
        "request is too large",
        "larger than max",
        "length too large",
    ];
    if error.may_have_applied() {
        error.into()
    } else if message.contains("too many operations") {
        ConfigError::TooManyOperations { changes }
    } else if too_large.iter().any(|text| message.contains(text)) {
        ConfigError::TooLarge { bytes }
    } else {
        error.into()
    }
}
