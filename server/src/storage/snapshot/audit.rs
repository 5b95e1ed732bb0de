//! Integrity checks for snapshots without a valid hash. They detect corruption that would lose data
//! or stop a server, but may miss a flipped bit in a name or value.

use std::{collections::BTreeSet, io};

use conclave_core::{
    checkpoint::{self, FirstCheckpoint},
    machine::Machine as _,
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
    import, invalid,
    schema::{self, decode, ensure, number},
};

/// Ends the trial of a corrupt state in which a timer stays due for ever. Each follow-up ends a wait,
/// hands over a job or removes a record, so an intact state needs about one per record at most.
const FOLLOW_UPS_PER_RECORD_MAX: usize = 8;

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

/// Simulates the first start after a restore, in memory.
pub(super) fn simulate_restore(snapshot: &Snapshot) -> io::Result<Contents> {
    let (mut first, mut reader) = (FirstCheckpoint::default(), checkpoint::Reader::default());
    let (mut bound_to, mut sessions, mut keys) = (BTreeSet::new(), BTreeSet::new(), 0);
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
    // There are fewer if corruption has made two names equal.
    ensure(state.keyspace().len() + state.records().len() == keys)?;
    ensure(conclave_primitives::are_consistent(state.records()))?;
    let (index, term) = FirstCheckpoint::AT;
    let entry = first_entry().encode_to_vec().into();
    state.limit_follow_ups(FOLLOW_UPS_PER_RECORD_MAX * keys);
    state
        .apply(index + 1, term, &entry, |_| false)
        .map_err(invalid)?;
    ensure(state.machine().next_due() != Some(0))?;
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
