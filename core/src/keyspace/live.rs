//! The latest version of each key or record.
//!
//! Most are in a [`KeyMap`]. But when job 10,048 begins a block of 64 numbers, and jobs 5,952 to 6,015
//! are still there, those belong to a backlog. Their records then move to the [`cold`] ones,
//! which take half the memory. Readers and writers see no difference.

mod loader;

use std::{borrow::Cow, ops::Bound};

pub(crate) use self::loader::Loader;
use super::{
    Record,
    cold::{self, Cold},
    key_map::{Address, KeyMap, address, within},
    merge_by,
};
use crate::numbered::{BLOCK, Number as _};

/// A block becomes cold once it is this many numbers behind. A queue that keeps up with its producers
/// has finished it by then, and so copies nothing.
const COLD_AFTER: u64 = 4_096;
/// Fewer records would not make up for the size of a block.
const COLD_RECORDS_MIN: usize = 8;

/// Records with distinct keys, in key order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Live {
    hot: KeyMap<Record>,
    cold: Cold,
}

impl Live {
    pub(super) fn len(&self) -> usize {
        self.hot.len() + self.cold.len()
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&Record> {
        match self.hot.get(key) {
            None if self.cold.len() != 0 => self.cold.get(address(key)?),
            found => found,
        }
    }

    /// Returns the record that it replaces.
    #[inline]
    pub(super) fn insert(&mut self, record: Record) -> Option<Record> {
        let Some(replaced) = self.remove_cold(&record.key) else {
            return self.hot.insert(record);
        };
        // A new version has the key of the old one.
        self.hot.insert(cold::copied(record));
        Some(replaced)
    }

    #[inline]
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Record> {
        self.hot.remove(key).or_else(|| self.remove_cold(key))
    }

    #[inline]
    fn remove_cold(&mut self, key: &[u8]) -> Option<Record> {
        if self.cold.len() == 0 {
            return None;
        }
        let take_back = |record| drop(self.hot.insert(record));
        self.cold.remove(address(key)?, take_back)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.range(Bound::Unbounded, Bound::Unbounded)
    }

    /// The records between two bounds, in order.
    pub(super) fn range(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl Iterator<Item = &Record> {
        let cold =
            (self.cold.len() != 0).then(|| within(from, to, |it| self.cold.starting_near(it)));
        let hot = self.hot.range(from, to);
        let cold = cold.into_iter().flatten();
        merge_by(hot, cold, |record| &record.key, |record, _| record)
    }

    /// Like [`Self::get`], but leaves no view of a cold block behind.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<Cow<'_, Record>> {
        let hot = self.hot.get(key).map(Cow::Borrowed);
        hot.or_else(|| self.cold.peek(address(key)?).map(Cow::Owned))
    }

    /// The records with a prefix, in order. Unlike [`Self::range`], this takes no memory for those
    /// that it has passed.
    pub(crate) fn scan(&self, prefix: &[u8]) -> impl Iterator<Item = Cow<'_, Record>> {
        let from = Bound::Included(prefix);
        let hot = self.hot.range(from, Bound::Unbounded).map(Cow::Borrowed);
        let cold = |start| self.cold.scan_near(start).map(Cow::<Record>::Owned);
        let cold = within(from, Bound::Unbounded, cold);
        merge_by(hot, cold, |record| &record.key, |record, _| record)
            .take_while(move |record| record.key.starts_with(prefix))
    }

    /// The records that are bound to a session, in order. None of them is cold.
    pub(super) fn bound(&self) -> impl Iterator<Item = &Record> {
        self.hot.iter().filter(|record| record.lease.is_some())
    }

    /// Notes that this key has changed. If it begins a block, an older block becomes cold.
    #[inline]
    pub(super) fn cool_behind(&mut self, key: &[u8]) {
        if key.last().is_some_and(|it| u64::from(*it) % BLOCK == 0)
            && let Some((prefix, number)) = address(key)
            && let Some(older) = number.checked_sub(COLD_AFTER)
        {
            self.cool((prefix, older));
        }
    }

    fn cool(&mut self, first: Address) {
        let numbered = &mut self.hot.numbered;
        let block = numbered.entries_from(first);
        let block = block.take_while(|(address, _)| address.split().0 == first);
        let fitting = block.filter(|(_, record)| cold::fits(record));
        let offsets = Vec::from_iter(fitting.map(|(address, _)| address.split().1));
        if offsets.len() >= COLD_RECORDS_MIN && !self.cold.has_block(first) {
            let take = |offset| Some((offset, numbered.remove(first.at(offset))?));
            let records = Vec::from_iter(offsets.into_iter().filter_map(take));
            self.cold.insert_block(first, &records);
        }
    }

    /// See [`Cold::drop_views`].
    #[inline]
    pub(super) fn drop_views(&mut self) {
        self.cold.drop_views();
    }
}

impl From<Vec<Record>> for Live {
    fn from(records: Vec<Record>) -> Self {
        Self {
            hot: records.into(),
            cold: Cold::default(),
        }
    }
}

impl PartialEq for Live {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, ops::RangeBounds};

    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::ids::SessionId;

    pub(super) fn key(prefix: &str, number: u64) -> Bytes {
        [prefix.as_bytes(), &number.to_be_bytes()].concat().into()
    }

    /// Some cannot be cold, for each of the reasons.
    pub(super) fn record(key: Bytes, revision: u64) -> Record {
        Record {
            key,
            value: vec![revision as u8; revision as usize * 37 % 600].into(),
            create_revision: revision,
            mod_revision: revision + u64::from(revision.is_multiple_of(13)),
            version: 1 + u64::from(revision.is_multiple_of(17)),
            lease: revision.is_multiple_of(19).then_some(SessionId(1)),
        }
    }

    #[test]
    fn only_a_backlog_becomes_cold_and_no_record_keeps_its_block() {
        let (mut live, job) = (Live::default(), |number| key("job/", number));
        for number in 0..COLD_AFTER + BLOCK {
            assert_eq!(
                live.cold.len() as u64,
                if number > COLD_AFTER { BLOCK } else { 0 }
            );
            live.insert(record(job(number), 1));
            live.cool_behind(&job(number));
        }
        let block = live.get(&job(0)).unwrap().key.clone();
        live.insert(record(block.clone(), 2));
        (1..BLOCK / 2).for_each(|number| drop(live.remove(&job(number))));
        assert_eq!(live.cold.len(), 0);
        assert!(block.is_unique());
    }

    fn bound() -> impl Strategy<Value = Bound<Bytes>> {
        let some = || (select(vec!["a/", "b", "c/"]), 0..200_u64).prop_map(|it| key(it.0, it.1));
        prop_oneof![
            Just(Bound::Unbounded),
            Just(Bound::Included("b".into())),
            some().prop_map(Bound::Included),
            some().prop_map(Bound::Excluded)
        ]
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_b_tree(
            // Each step inserts or removes a run of keys, may load all anew, and then reads a range.
            steps in vec(
                (any::<[bool; 2]>(), select(vec!["a/", "c/"]), 0..150_u64, 1..70_u64, bound(), bound()),
                0..25,
            ),
        ) {
            let (mut live, mut model, mut revision) = (Live::default(), BTreeMap::new(), 0);
            for ([inserts, cools], prefix, start, count, from, to) in steps {
                for key in (start..start + count).map(|number| key(prefix, number)) {
                    assert_eq!(live.peek(&key).as_deref(), model.get(&key));
                    assert_eq!(live.get(&key), model.get(&key));
                    revision += 1;
                    let new = record(key.clone(), revision);
                    if inserts {
                        assert_eq!(live.insert(new.clone()), model.insert(key, new));
                    } else {
                        assert_eq!(live.remove(&key), model.remove(&key));
                    }
                }
                if cools {
                    live = Loader::from_iter(live.iter().cloned()).finish();
                }
                let of_prefix = model.values().filter(|it| it.key.starts_with(prefix.as_bytes()));
                assert!(live.scan(prefix.as_bytes()).map(Cow::into_owned).eq(of_prefix.cloned()));
                let bounds = (from.as_ref().map(|it| &it[..]), to.as_ref().map(|it| &it[..]));
                let expected = model.values().filter(|it| RangeBounds::<[u8]>::contains(&bounds, &it.key[..]));
                assert!(live.range(bounds.0, bounds.1).eq(expected));
                assert!(live.clone().iter().eq(model.values()));
                assert_eq!(live.len(), model.len());
            }
        }
    }
}
