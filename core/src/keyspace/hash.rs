//! An incrementally computed hash of all keys at one revision.
//!
//! It uses the same walk as a frozen view (see `frozen`). Versions compacted ahead of the walk are
//! hashed as they are dropped, so nodes may hash in different orders; the result is unaffected.

use xxhash_rust::xxh3::Xxh3;

use super::{Keyspace, Record, RevisionError, frozen::Walk};
use crate::ids::Revision;

/// A keyspace hash. For a given revision, it is equal on all nodes that applied the same entries,
/// regardless of compaction. Under apply version 1, it also depends on the compacted revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hashed {
    /// The hash of all keys readable at `revision`. An empty keyspace also has a hash.
    pub hash: u32,
    /// The revision.
    pub revision: Revision,
    /// The lowest readable revision when hashing started; 0 if nothing was compacted.
    pub compacted: Revision,
}

/// What a hash covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// All versions readable at or before its revision. Used under apply version 1.
    History,
    /// All versions readable at its revision.
    Revision,
}

/// A hash in progress.
#[derive(Clone, Debug)]
pub(super) struct Hashing {
    walk: Walk,
    sum: Sum,
}

/// The sum over the versions visited so far.
#[derive(Clone, Debug)]
struct Sum {
    revision: Revision,
    compacted: Revision,
    /// Versions that ended by this revision do not count.
    ended_by: Revision,
    sum: u64,
}

impl Hashing {
    fn new(
        keyspace: &Keyspace,
        revision: Option<Revision>,
        scope: Scope,
    ) -> Result<Self, RevisionError> {
        let revision = revision.unwrap_or(keyspace.revision);
        keyspace.check_readable(revision)?;
        let compacted = keyspace.compacted();
        let (ended_by, sum) = match scope {
            Scope::History => (compacted, 0),
            Scope::Revision => (revision, 1),
        };
        Ok(Self {
            walk: Walk::default(),
            sum: Sum {
                revision,
                compacted,
                ended_by,
                sum,
            },
        })
    }

    /// Adds a past version that is about to be dropped, unless already visited.
    pub(super) fn rescue(&mut self, ended: Revision, record: &Record) {
        if self.walk.is_ahead(ended, record) {
            self.sum.add(ended, record);
        }
    }
}

impl Sum {
    /// Adds a version, if the hash covers it.
    fn add(&mut self, ended: Revision, record: &Record) {
        if record.mod_revision > self.revision || ended <= self.ended_by {
            return;
        }
        let ended = if ended > self.revision { 0 } else { ended };
        self.sum = self.sum.wrapping_add(of_version(ended, record));
    }
}

impl Keyspace {
    /// Starts hashing at a revision (`None` for the current one), aborting any hash in progress.
    pub(crate) fn begin_hash(
        &mut self,
        revision: Option<Revision>,
        scope: Scope,
    ) -> Result<(), RevisionError> {
        self.hashing.0 = None;
        self.hashing.0 = Some(Hashing::new(self, revision, scope)?);
        Ok(())
    }

    /// Hashes up to `max` more versions or `max_bytes` of values. Returns the hash once complete.
    pub(crate) fn continue_hashing(&mut self, max: usize, max_bytes: usize) -> Option<Hashed> {
        let Hashing { walk, sum } = self.hashing.0.as_mut()?;
        let mut left = max_bytes;
        let is_whole = walk.advance(&self.live, &self.past, max, |ended, record| {
            sum.add(ended, record);
            left = left.saturating_sub(record.value.len());
            left > 0
        });
        let Sum {
            revision,
            compacted,
            sum,
            ended_by: _,
        } = *sum;
        is_whole.then(|| {
            self.hashing.0 = None;
            Hashed {
                hash: folded(sum),
                revision,
                compacted,
            }
        })
    }

    pub(crate) fn abort_hash(&mut self) {
        self.hashing.0 = None;
    }
}

/// The lengths come first, so that two different versions never hash the same bytes.
fn of_version(ended: Revision, record: &Record) -> u64 {
    let Record {
        key,
        value,
        create_revision,
        mod_revision,
        version,
        lease,
    } = record;
    let mut hash = Xxh3::new();
    for number in [
        key.len() as u64,
        value.len() as u64,
        *create_revision,
        *mod_revision,
        *version,
        lease.map_or(0, |session| session.0.cast_unsigned()),
        ended,
    ] {
        hash.update(&number.to_le_bytes());
    }
    hash.update(key);
    hash.update(value);
    hash.digest()
}

/// Folds the hash to the API's 32 bits.
fn folded(hash: u64) -> u32 {
    let [a, b, c, d, e, f, g, h] = hash.to_le_bytes();
    u32::from_le_bytes([a ^ e, b ^ f, c ^ g, d ^ h])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(keyspace: &mut Keyspace, key: &str, value: &str) {
        let mut overlay = keyspace.overlay();
        overlay.put(key.to_owned().into(), value.to_owned().into(), None);
        let writes = overlay.into_writes();
        keyspace.keep(writes);
    }

    fn delete(keyspace: &mut Keyspace, key: &str) {
        let mut overlay = keyspace.overlay();
        overlay.delete(key.as_bytes());
        let writes = overlay.into_writes();
        keyspace.keep(writes);
    }

    fn hash_of(keyspace: &Keyspace, revision: Option<Revision>, scope: Scope) -> Hashed {
        let mut keyspace = keyspace.clone();
        keyspace.begin_hash(revision, scope).unwrap();
        keyspace.continue_hashing(usize::MAX, usize::MAX).unwrap()
    }

    fn hash(keyspace: &Keyspace, revision: Option<Revision>) -> Hashed {
        hash_of(keyspace, revision, Scope::Revision)
    }

    fn some_history() -> Keyspace {
        let mut keyspace = Keyspace::new();
        for round in 0..6 {
            for key in ["a", "b", "c", "d"] {
                write(&mut keyspace, key, &format!("{key}{round}"));
            }
            delete(&mut keyspace, "b");
        }
        keyspace
    }

    #[test]
    fn concurrent_writes_do_not_change_the_hash() {
        let mut keyspace = some_history();
        let revision = keyspace.revision();
        let expected = hash(&keyspace, None);
        keyspace
            .begin_hash(Some(revision), Scope::Revision)
            .unwrap();
        let mut round = 0;
        let hashed = loop {
            if let Some(hashed) = keyspace.continue_hashing(3, usize::MAX) {
                break hashed;
            }
            round += 1;
            write(&mut keyspace, "a", &format!("later{round}"));
            write(&mut keyspace, "bb", "new");
            delete(&mut keyspace, "c");
        };
        assert!(round > 3);
        assert_eq!(hashed, expected);
        assert_eq!(hash(&keyspace, Some(revision)), expected);
        assert_ne!(hash(&keyspace, None).hash, expected.hash);
    }

    #[test]
    fn compaction_changes_the_history_hash_but_sweeping_does_not() {
        let mut keyspace = some_history();
        let history = |keyspace: &Keyspace| hash_of(keyspace, None, Scope::History);
        let before = history(&keyspace);
        keyspace.compact(12).unwrap();
        let compacted = history(&keyspace);
        assert_ne!(compacted.hash, before.hash);
        assert_eq!(compacted.compacted, 12);
        keyspace.sweep(2);
        assert_eq!(history(&keyspace), compacted);
        keyspace.sweep(usize::MAX);
        assert_eq!(history(&keyspace), compacted);
    }

    #[test]
    fn the_hash_of_a_revision_is_the_same_before_and_after_a_compaction() {
        let mut keyspace = some_history();
        let revision = keyspace.revision() - 3;
        let before = hash(&keyspace, Some(revision));
        assert_ne!(hash(&keyspace, Some(revision - 1)).hash, before.hash);
        for compacted in [revision - 5, revision] {
            keyspace.compact(compacted).unwrap();
            assert_eq!(hash(&keyspace, Some(revision)).hash, before.hash);
            keyspace.sweep(usize::MAX);
            assert_eq!(hash(&keyspace, Some(revision)).hash, before.hash);
        }
        assert_ne!(hash(&Keyspace::new(), None).hash, 0, "of no keys");
    }

    #[test]
    fn compactions_during_hashing_neither_change_nor_delay_the_hash() {
        let mut keyspace = Keyspace::new();
        for round in 0..5 {
            for key in 0..200 {
                write(&mut keyspace, &format!("{key:03}"), &format!("{round}"));
            }
        }
        keyspace.compact(100).unwrap();
        let revision = keyspace.revision() - 300;
        let expected = hash(&keyspace, Some(revision));
        assert_eq!(expected.compacted, 100);
        keyspace
            .begin_hash(Some(revision), Scope::Revision)
            .unwrap();
        let mut rounds = 0;
        let hashed = loop {
            if let Some(hashed) = keyspace.continue_hashing(10, usize::MAX) {
                break hashed;
            }
            rounds += 1;
            write(&mut keyspace, "100", "later");
            let compacted = keyspace.compacted();
            keyspace.compact(compacted + 10).unwrap();
            // Drops some versions ahead of the walk and leaves others for later.
            keyspace.sweep(7);
        };
        assert_eq!(hashed, expected);
        assert!(rounds <= 101, "each version is met once: {rounds}");
        assert!(keyspace.compacted() > revision);
    }

    #[test]
    fn hashing_a_compacted_or_future_revision_fails() {
        let mut keyspace = some_history();
        keyspace.compact(12).unwrap();
        assert!(keyspace.begin_hash(Some(11), Scope::Revision).is_err());
        assert!(
            keyspace
                .begin_hash(Some(keyspace.revision() + 1), Scope::Revision)
                .is_err()
        );
        assert_eq!(
            keyspace.continue_hashing(9, 9),
            None,
            "nothing is under way"
        );
    }

    #[test]
    fn large_values_end_a_hashing_step_early() {
        let mut keyspace = Keyspace::new();
        for key in ["a", "b", "c"] {
            write(&mut keyspace, key, &"x".repeat(100));
        }
        keyspace.begin_hash(None, Scope::Revision).unwrap();
        assert_eq!(keyspace.continue_hashing(9, 150), None);
        assert_eq!(
            keyspace.continue_hashing(9, 150),
            Some(hash(&keyspace, None))
        );
    }

    #[test]
    fn the_hash_covers_key_value_and_lease() {
        let mut one = Keyspace::new();
        write(&mut one, "a", "bc");
        let mut other = Keyspace::new();
        write(&mut other, "ab", "c");
        assert_ne!(hash(&one, None).hash, hash(&other, None).hash);
        let mut bound = Keyspace::new();
        let mut overlay = bound.overlay();
        overlay.put("a".into(), "bc".into(), Some(crate::ids::SessionId(1)));
        let writes = overlay.into_writes();
        bound.keep(writes);
        assert_ne!(hash(&one, None).hash, hash(&bound, None).hash);
    }
}
