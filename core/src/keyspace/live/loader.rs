//! Makes the records of a checkpoint cold while they are read.
//!
//! A member's memory limit must also fit its start. A million waiting jobs take 150 MB once they
//! are [cold](crate::keyspace::cold), but more than twice as much if all of them are built first.
//!
//! A checkpoint has its records in key order, except for those that changed while it was written.
//! If job 900 was finished meanwhile, it may read `… 126, 127, 128, 900, 129 …`.
//!
//! So a block becomes cold as soon as a record of another block follows, and is opened again if
//! more of its own arrive. All blocks become cold, since it is not known which are needed soon.

use super::Live;
use crate::{
    keyspace::{
        Record,
        key_map::{Address, KeyMap, address},
    },
    numbered::Number as _,
};

/// Collects records in any order. Of those with equal keys, the first is kept.
#[derive(Debug, Default)]
pub(crate) struct Loader {
    numbered: Live,
    /// The block of the latest numbered record.
    open: Option<Address>,
    others: Vec<Record>,
}

impl Loader {
    pub(crate) fn push(&mut self, record: Record) {
        let Some(address) = address(&record.key) else {
            return self.others.push(record);
        };
        self.open(address.split().0);
        let hot = &mut self.numbered.hot.numbered;
        if hot.get(address).is_none() {
            hot.insert(address, record);
        }
    }

    pub(crate) fn finish(mut self) -> Live {
        self.close();
        let mut hot = KeyMap::from(self.others);
        hot.numbered = self.numbered.hot.numbered;
        let cold = self.numbered.cold;
        Live { hot, cold }
    }

    fn open(&mut self, first: Address) {
        if self.open != Some(first) {
            self.close();
            let Live { hot, cold } = &mut self.numbered;
            cold.remove_block(first, |record| drop(hot.insert(record)));
            self.open = Some(first);
        }
    }

    fn close(&mut self) {
        if let Some(first) = self.open.take() {
            self.numbered.cool(first);
        }
    }
}

impl FromIterator<Record> for Loader {
    fn from_iter<I: IntoIterator<Item = Record>>(records: I) -> Self {
        let mut loader = Self::default();
        records.into_iter().for_each(|record| loader.push(record));
        loader
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::{
        keyspace::live::tests::{key, record},
        numbered::BLOCK,
    };

    #[test]
    fn only_one_block_is_hot_at_a_time_although_some_records_come_early() {
        let early = 900..920;
        let numbers = (0..130).chain(early.clone());
        let numbers = numbers.chain((130..1_024).filter(|it| !early.contains(it)));
        let mut loader = Loader::default();
        for number in numbers {
            loader.push(record(key("job/", number), 1));
            // The two records that began the third block are too few to be cold.
            assert!(loader.numbered.hot.len() as u64 <= BLOCK + 2);
        }
        assert_eq!(loader.finish().cold.len(), 1_024);
    }

    proptest! {
        #[test]
        fn it_keeps_the_first_record_of_each_key_in_any_order(
            runs in vec((select(vec!["a/", "b\0", "c/"]), 0..150_u64, 1..70_u64), 0..20),
        ) {
            let keys = runs.into_iter().flat_map(|(prefix, start, count)| {
                (start..start + count).map(move |number| key(prefix, number))
            });
            let records = Vec::from_iter(keys.zip(1..).map(|(key, revision)| record(key, revision)));
            let (loaded, expected) = (Loader::from_iter(records.clone()).finish(), Live::from(records));
            assert_eq!(loaded.len(), expected.len());
            assert_eq!(loaded, expected);
        }
    }
}
