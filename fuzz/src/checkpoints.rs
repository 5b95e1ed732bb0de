//! Checkpoints as inputs: each part of the input is a record.

use bytes::Bytes;
use conclave_core::checkpoint::{
    self, CheckpointStore as _, FjallCheckpoints, FrozenState, Invalid, Reader,
};
use conclave_proto::internal::checkpoint_record::Record;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{join, seeds, split};

/// The checkpoints of all releases, and excerpts of them, in which a mutation is more likely to hit
/// a rare record.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut inputs = Vec::new();
    for fixture in seeds::fixtures().filter(|it| it.path().join("data").exists()) {
        let store = FjallCheckpoints::open(fixture.path().join("data/checkpoints")).unwrap();
        for at in store.list().unwrap() {
            let mut records = Vec::new();
            let mut take = |record: &[u8]| {
                records.push(record.to_vec());
                true
            };
            store.read(at.into(), &mut take).unwrap();
            read(&self::records(&join(&records))).expect("the repair follows the format");
            inputs.push(join(&records));
            let (needed, others): (Vec<_>, Vec<_>) = records.iter().partition(|it| {
                matches!(
                    checkpoint::decode(it),
                    Some(Record::System(_) | Record::Manifest(_))
                )
            });
            inputs.extend(others.chunks(8).map(|it| join(it.iter().chain(&needed))));
        }
    }
    inputs
}

/// The records of an input. A manifest gets the right count and hash, unless its count is 0.
pub fn records(input: &[u8]) -> Vec<Bytes> {
    let mut records = Vec::from_iter(split(input).into_iter().map(Bytes::copy_from_slice));
    let (last, others) = records.split_last_mut().expect("an input has a part");
    if let Some(Record::Manifest(mut manifest)) = checkpoint::decode(last)
        && manifest.records != 0
    {
        (manifest.records, manifest.hash) = (others.len() as u64, 0);
        let seed = others
            .iter()
            .fold(0, |seed, it| xxh3_64_with_seed(it, seed));
        manifest.hash = xxh3_64_with_seed(&manifest.encode_to_vec(), seed);
        *last = checkpoint::encode(Record::Manifest(manifest));
    }
    records
}

/// Reads records as a starting server does.
pub fn read(records: &[Bytes]) -> Result<FrozenState, Invalid> {
    let mut reader = Reader::default();
    records.iter().try_for_each(|it| reader.take(it))?;
    reader.finish()
}
