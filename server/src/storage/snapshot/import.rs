//! Converts a database written by etcd 3.4 or later, or by `export`, to checkpoint records.

use std::{
    collections::{BTreeMap, HashSet},
    io,
};

use bytes::Bytes;
use conclave_core::{
    apply_version::APPLY_VERSION_LATEST,
    checkpoint,
    ids::Revision,
    keyspace::REVISION_FRESH,
    limits,
    payloads::{Payload, PayloadRef},
};
use conclave_proto::{
    etcd::mvccpb::KeyValue,
    internal::{CheckpointAuth, CheckpointSession, CheckpointVersion, checkpoint_record::Record},
};

use super::{
    Origin, Sink,
    bolt::{Order, Reader},
    export::is_for_etcd,
    invalid,
    schema::{self, Lease, Seal, decode, ensure, number},
};

type Sessions = BTreeMap<i64, CheckpointSession>;

/// Passes all records to the sink. Returns their origin and the newest revision.
pub(super) fn read(file: &Reader<'_>, sink: Sink<'_>) -> io::Result<(Origin, Revision)> {
    if !file.has(schema::KEYS) || !file.has(schema::META) {
        return Err(invalid("it is another application's database"));
    }
    let sealed = file.get(schema::OWN_META, schema::SEAL)?;
    let sealed: Option<Seal> = sealed.as_deref().map(decode).transpose()?;
    let formats = schema::FORMAT..=schema::FORMAT_WITH_PAYLOADS;
    if sealed.is_some_and(|seal| !formats.contains(&seal.format)) {
        return Err(invalid("it was written by a newer version of Conclave"));
    }
    let mut sessions = leases(file)?;
    let mut found = keys(file, &sessions, sink)?;
    found.format = sealed.map_or(0, |seal| seal.format);
    let was_in_etcd = has_been_in_etcd(file)?;
    let origin = match sealed {
        None => Origin::Etcd,
        Some(seal) if seal == found => Origin::Conclave,
        // Every change in etcd increments the revision.
        Some(seal) if seal.revision < found.revision && was_in_etcd => Origin::EtcdAfterConclave,
        Some(_) => {
            return Err(invalid(
                "it is corrupt: its keys do not match their checksum",
            ));
        }
    };
    ensure(sealed.is_some() == file.has(schema::OWN))?;
    file.each(schema::OWN, Order::Ascending, |_, stored| {
        let unknown = || invalid("a record is corrupt or from a newer version");
        match checkpoint::decode(stored).ok_or_else(unknown)? {
            // Always keep this record: it tracks which timestamps were issued.
            system @ Record::System(_) => sink(system)?,
            _ if origin != Origin::Conclave => {}
            Record::Session(session) => {
                // Every session has a lease, unless it expired in etcd.
                ensure(sessions.insert(session.id, session).is_some() || was_in_etcd)?;
            }
            record => {
                ensure(is_own(&record, found.revision))?;
                sink(record)?;
            }
        }
        Ok(())
    })?;
    sessions
        .into_values()
        .map(Record::Session)
        .try_for_each(&mut *sink)?;
    users(file, sink)?;
    Ok((origin, found.revision))
}

/// Passes the payloads that the records refer to to the sink, in order. Omits those that were
/// already lost when the file was written.
pub(super) fn payloads(
    file: &Reader<'_>,
    mut wanted: Vec<PayloadRef>,
    sink: &mut dyn FnMut(Payload) -> io::Result<()>,
) -> io::Result<()> {
    if wanted.is_empty() {
        return Ok(());
    }
    let corrupt = |id| {
        invalid(format!(
            "it is corrupt: the body of job {id} is damaged or missing"
        ))
    };
    wanted.sort_unstable_by_key(|it| it.id);
    let mut wanted = wanted.into_iter();
    let mut lost = lost_payloads(file)?;
    file.each(schema::PAYLOADS, Order::Ascending, |key, stored| {
        let next = wanted.next().ok_or_else(schema::corrupt)?;
        if key != next.id.to_be_bytes() || stored.len() != next.bytes as usize {
            return Err(corrupt(next.id));
        }
        match Payload::verified(next.id, next.hash, Bytes::copy_from_slice(stored)) {
            Some(payload) => sink(payload)?,
            None if lost > 0 && stored.iter().all(|byte| *byte == 0) => lost -= 1,
            None => return Err(corrupt(next.id)),
        }
        Ok(())
    })?;
    wanted.next().map_or(Ok(()), |it| Err(corrupt(it.id)))
}

/// The number of payloads that were already lost when the file was written.
pub(super) fn lost_payloads(file: &Reader<'_>) -> io::Result<u64> {
    let count = file.get(schema::SUMMARY, schema::LOST)?;
    count.map_or(Ok(0), |it| number(&it))
}

/// The apply version of the cluster that wrote the file; `None` if that was etcd.
pub(super) fn apply_version(file: &Reader<'_>) -> io::Result<Option<u32>> {
    // Search backwards, since the system record is among the last.
    let found = file.find_last(schema::OWN, |_, stored| match checkpoint::decode(stored)? {
        Record::System(system) => Some(system.apply_version),
        _ => None,
    })?;
    match found {
        Some(version) if version > APPLY_VERSION_LATEST => Err(invalid(format!(
            "it has apply version {version}, but this release supports {APPLY_VERSION_LATEST}: use the \
             release that saved it, or an earlier backup"
        ))),
        _ => Ok(found),
    }
}

/// The revision that [`read`] would return.
pub(super) fn revision(file: &Reader<'_>) -> io::Result<Revision> {
    let last = file.find_last(schema::KEYS, |at, _| Some(number(at)))?;
    Ok(compacted(file)?.max(last.transpose()?.unwrap_or(0)))
}

pub(super) fn has_been_in_etcd(file: &Reader<'_>) -> io::Result<bool> {
    Ok(file.get(schema::META, schema::CONSISTENT_INDEX)?.is_some())
}

/// Whether `export` could have written this record to Conclave's bucket.
fn is_own(record: &Record, revision: Revision) -> bool {
    match record {
        Record::Version(version) => is_live(version, revision) && !is_for_etcd(version),
        Record::Unversioned(version) => is_well_formed(version, revision),
        Record::Ended(_)
        | Record::Forced(_)
        | Record::History(_)
        | Record::HistoryBlock(_)
        | Record::GrantStarts(_) => true,
        _ => false,
    }
}

/// Whether this is a valid record of a primitive at `revision`.
pub(super) fn is_well_formed(version: &CheckpointVersion, revision: Revision) -> bool {
    let (_, record) = checkpoint::keyspace_record(version.clone());
    is_live(version, revision) && conclave_primitives::is_well_formed(&record)
}

/// Whether this is a valid live key at `revision`.
pub(super) fn is_live(key: &CheckpointVersion, revision: Revision) -> bool {
    [1, key.create_revision, key.mod_revision, revision].is_sorted()
        && key.version.cast_signed() > 0
        && key.ended_revision == 0
        && !key.key.is_empty()
}

/// The revision up to which history may be missing.
pub(super) fn compacted(file: &Reader<'_>) -> io::Result<Revision> {
    schema::COMPACTIONS
        .iter()
        .try_fold(REVISION_FRESH, |newest, name| {
            let at = file.get(schema::META, name)?;
            Ok(newest.max(at.as_deref().map_or(Ok(0), number)?))
        })
}

/// As in etcd, each lease restarts with its full TTL.
fn leases(file: &Reader<'_>) -> io::Result<Sessions> {
    let mut sessions = Sessions::new();
    file.each(schema::LEASES, Order::Ascending, |key, stored| {
        let Lease { id, ttl_s } = decode(stored)?;
        ensure(key == id.to_be_bytes())?;
        let ttl_ms = u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1_000);
        let session = CheckpointSession {
            id,
            attachment: 1,
            ttl_ms: ttl_ms.clamp(limits::LEASE_TTL_MS_MIN, limits::LEASE_TTL_MS_MAX),
            ..CheckpointSession::default()
        };
        sessions.insert(id, session);
        Ok(())
    })?;
    Ok(sessions)
}

/// Reads the history backwards, so that the first record of a key is its newest.
fn keys(file: &Reader<'_>, sessions: &Sessions, sink: Sink<'_>) -> io::Result<Seal> {
    let mut seal = Seal {
        format: schema::FORMAT,
        // A compaction may have dropped the newest record, if that was a deletion.
        revision: compacted(file)?,
        keys_hash: 0,
    };
    let mut seen = HashSet::<Box<[u8]>>::new();
    file.each(schema::KEYS, Order::Descending, |at, stored| {
        seal.revision = seal.revision.max(number(at)?);
        let found: KeyValue = decode(stored)?;
        let is_deleted = at.get(17) == Some(&schema::DELETED);
        // A record without a key only marks a revision.
        if found.key.is_empty() || !seen.insert(found.key[..].into()) || is_deleted {
            return Ok(());
        }
        seal.add(stored);
        let mut version = schema::key_of(found)?;
        ensure(version.mod_revision == number(at)? && is_live(&version, seal.revision))?;
        // As in etcd, keep a key whose lease is missing.
        version.lease.take_if(|lease| !sessions.contains_key(lease));
        sink(Record::Version(version))
    })?;
    Ok(seal)
}

fn users(file: &Reader<'_>, sink: Sink<'_>) -> io::Result<()> {
    let revision = file.get(schema::AUTH, schema::AUTH_REVISION)?;
    let revision = revision.as_deref().map_or(Ok(1), number)?.max(1);
    sink(Record::Auth(CheckpointAuth {
        is_enabled: file.get(schema::AUTH, schema::AUTH_ENABLED)? == Some(vec![1]),
        revision,
        ..CheckpointAuth::default()
    }))?;
    // Roles come first, since users' permissions derive from them.
    file.each(schema::ROLES, Order::Ascending, |name, stored| {
        let role = schema::role_of(decode(stored)?)?;
        ensure(name == role.name.as_bytes())?;
        sink(Record::Role(role))
    })?;
    file.each(schema::USERS, Order::Ascending, |name, stored| {
        let user = schema::user_of(decode(stored)?, revision)?;
        ensure(name == user.name.as_bytes())?;
        sink(Record::User(user))
    })
}
