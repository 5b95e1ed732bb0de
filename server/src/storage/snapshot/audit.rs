//! Integrity checks for snapshots without a valid hash. They detect corruption that would lose data
//! or stop a server, but may miss a flipped bit in a name or value.

use std::{collections::BTreeSet, io};

use conclave_core::{
    checkpoint::{self, FirstCheckpoint},
    limits,
    state::State,
};
use conclave_primitives::Coordinator;
use conclave_proto::{
    etcd::mvccpb::KeyValue,
    internal::{Command, Entry, FinishRestore, Stamp, checkpoint_record::Record, command::Body},
};
use prost::Message as _;

use super::{
    Contents, Snapshot,
    bolt::{Order, Reader},
    first_format, header, import, invalid,
    medium::Medium,
    schema::{self, decode, ensure, number},
};

/// The two limits end the trial of a corrupt state in which a timer stays due for ever. Most follow-ups
/// end a wait, hand over a job or remove a record, so an intact state needs about one per record.
const FOLLOW_UPS_PER_RECORD_MAX: usize = 8;
/// Besides, each timer may end a penalty, after which all candidates of an election move.
const MOVES_MAX: usize = limits::TIMERS_PER_ENTRY_MAX * limits::RANKED_CANDIDATES_MAX;

/// Checks that the database contains everything that etcd always writes.
pub(super) fn check_complete(file: &Reader<'_>) -> io::Result<()> {
    if !file.has_both_metas {
        return Err(invalid(
            "a meta page is corrupt, so its last transaction may be lost",
        ));
    }
    // Conclave writes no free pages.
    if file.unused_pages()? > 0 && file.has(schema::OWN) && !import::has_been_in_etcd(file)? {
        return Err(invalid("it is corrupt: some pages are unreachable"));
    }
    let needed = [schema::LEASES, schema::AUTH, schema::USERS, schema::ROLES];
    if let Some(bucket) = needed.into_iter().find(|bucket| !file.has(bucket)) {
        return Err(invalid(format!(
            "it is corrupt: bucket `{bucket}` is missing"
        )));
    }
    // Corruption here would turn authentication off.
    file.each(schema::AUTH, Order::Ascending, |key, value| {
        let is_switch = key == schema::AUTH_ENABLED.as_bytes() && matches!(value, [0 | 1]);
        ensure(is_switch || key == schema::AUTH_REVISION.as_bytes())
    })?;
    check_history(file)
}

/// Checks that every revision since the last compaction has a record.
fn check_history(file: &Reader<'_>) -> io::Result<()> {
    let mut newest = import::compacted(file)?;
    file.each(schema::KEYS, Order::Ascending, |at, stored| {
        if number(at)? > newest + 1 {
            return Err(invalid(format!(
                "it is corrupt: revision {} is missing",
                newest + 1
            )));
        }
        newest = newest.max(number(at)?);
        let found: KeyValue = decode(stored)?;
        ensure(matches!(at.get(17..), Some([] | [schema::DELETED])))?;
        ensure(found.encoded_len() == stored.len() && found.key.is_empty() == stored.is_empty())
    })
}

/// Checks each record of a file of version 0.1.0, as the import of a database does.
pub(super) fn check_first_format(file: &dyn Medium) -> io::Result<()> {
    let revision = header::revision(file)?;
    first_format::read(file, &mut |record| match record {
        Record::Version(it) if it.ended_revision == 0 => ensure(import::is_live(&it, revision)),
        Record::Unversioned(it) => ensure(import::is_well_formed(&it, revision)),
        _ => Ok(()),
    })?;
    ensure(revision <= limits::RESTORED_REVISION_MAX)
}

/// Simulates the first start after a restore, in memory.
pub(super) fn simulate_restore(snapshot: &Snapshot) -> io::Result<Contents> {
    let mut first = FirstCheckpoint::default();
    let mut reader = checkpoint::Reader::default();
    let mut bound_to = BTreeSet::new();
    let mut sessions = BTreeSet::new();
    let mut keys = 0;
    let contents = snapshot.read(&mut |record| {
        match &record {
            Record::Version(it) | Record::Unversioned(it) if it.ended_revision == 0 => {
                bound_to.extend(it.lease);
                keys += 1;
            }
            Record::Session(it) => drop(sessions.insert(it.id)),
            _ => {}
        }
        let kept = first.record(record);
        kept.map_or(Ok(()), |it| reader.take(&it).map_err(invalid))
    })?;
    for record in first.finish(1, contents.revision) {
        reader.take(&record).map_err(invalid)?;
    }
    ensure(bound_to.is_subset(&sessions))?;
    let mut state = State::<Coordinator>::restore(reader.finish().map_err(invalid)?);
    // The state has fewer keys than the file if corruption has made two names equal.
    ensure(state.keyspace().len() + state.records().len() == keys)?;
    ensure(conclave_primitives::are_consistent(state.records()))?;
    ensure(conclave_primitives::are_keys_consistent(state.keyspace()))?;
    let (index, term) = FirstCheckpoint::AT;
    let entry = first_entry().encode_to_vec().into();
    state.limit_follow_ups(FOLLOW_UPS_PER_RECORD_MAX * keys + MOVES_MAX);
    state
        .apply(index + 1, term, &entry, |_| false)
        .map_err(invalid)?;
    ensure(state.has_follow_ups_left())?;
    Ok(contents)
}

fn first_entry() -> Entry {
    Entry {
        stamp: Some(Stamp {
            agreed_date_ms: crate::wall_clock::now_ms(),
            ..Stamp::default()
        }),
        commands: vec![Command {
            body: Some(Body::FinishRestore(FinishRestore::default())),
            ..Command::default()
        }],
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, sync::Arc};

    use conclave_proto::internal::CheckpointVersion;

    use super::*;

    fn key(name: &'static str, revision: u64) -> CheckpointVersion {
        CheckpointVersion {
            key: name.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..CheckpointVersion::default()
        }
    }

    /// Reads a file of version 0.1.0 that has a valid manifest, but no hash.
    fn read(records: Vec<Record>, revision: u64) -> io::Result<Contents> {
        let (mut first, mut file) = (FirstCheckpoint::default(), tempfile::tempfile()?);
        let mut encoded = Vec::from_iter(records.into_iter().filter_map(|it| first.record(it)));
        encoded.extend(first.finish(1, revision));
        file.write_all(b"conclave snapshot 1\n")?;
        for record in encoded {
            file.write_all(&(record.len() as u32).to_be_bytes())?;
            file.write_all(&record)?;
        }
        file.set_len(512)?;
        Snapshot::of_file(file, Arc::default())?.contents()
    }

    /// With more candidates around them, the keys among these made applying panic or never end.
    #[test]
    fn records_that_no_server_writes_are_rejected() {
        let (of_e, of_f) = ("_conclave/elect/e/1", "_conclave/elect/f/1");
        let keys =
            |names: &[&'static str]| names.iter().map(|it| Record::Version(key(it, 2))).collect();
        assert_eq!(read(keys(&[of_e, "e/1"]), 9).unwrap().keys, 1);
        let from_the_future = CheckpointVersion {
            create_revision: 1 << 62,
            ..key("a", 2)
        };
        let last_version = CheckpointVersion {
            version: u64::MAX,
            ..key("a", 2)
        };
        let malformed = CheckpointVersion {
            value: vec![0xff].into(),
            ..key("job/00000001", 2)
        };
        for (records, revision) in [
            (vec![Record::Version(from_the_future)], 9),
            (vec![Record::Version(last_version)], 9),
            (vec![Record::Unversioned(malformed)], 9),
            (keys(&[of_e, of_f, "e/1", "f/1"]), 9),
            (keys(&[of_e, "e/1", "f/1"]), 9),
            (keys(&[of_e]), 9),
            (vec![], u64::MAX),
        ] {
            let error = read(records.clone(), revision).expect_err(&format!("{records:?}"));
            assert!(error.to_string().contains("corrupt"), "{error}");
        }
    }
}
