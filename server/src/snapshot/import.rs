//! Reads a database of etcd 3.4 or later, or one that `export` wrote, as the records of a
//! checkpoint.

use std::{
    collections::{BTreeMap, HashSet},
    io,
};

use conclave_core::{checkpoint, ids::Revision, keyspace::REVISION_FRESH, limits};
use conclave_proto::{
    etcd::mvccpb::KeyValue,
    internal::{CheckpointAuth, CheckpointSession, checkpoint_record::Record},
};

use super::{
    Origin, Sink,
    bolt::{Order, Reader},
    invalid,
    schema::{self, Lease, Seal, decode, number},
};

type Sessions = BTreeMap<i64, CheckpointSession>;

/// Passes all records to the sink. Returns who wrote them, and the newest revision.
pub(super) fn read(file: &Reader<'_>, sink: Sink<'_>) -> io::Result<(Origin, Revision)> {
    if !file.has(schema::KEYS) || !file.has(schema::META) {
        return Err(invalid("it is the database of another program"));
    }
    let sealed = file.get(schema::OWN_META, schema::SEAL)?;
    let sealed: Option<Seal> = sealed.as_deref().map(decode).transpose()?;
    if sealed.is_some_and(|seal| seal.format != schema::FORMAT) {
        return Err(invalid("a newer version of Conclave wrote it"));
    }
    let mut sessions = leases(file)?;
    let found = keys(file, &sessions, sink)?;
    let origin = match sealed {
        None => Origin::Etcd,
        Some(seal) if seal == found => Origin::Conclave,
        Some(_) => Origin::EtcdAfterConclave,
    };
    file.each(schema::OWN, Order::Ascending, |_, stored| {
        let unknown = || invalid("a record of it is damaged, or of a newer version");
        match checkpoint::decode(stored).ok_or_else(unknown)? {
            // It says which timestamps were given out, whatever etcd did since.
            system @ Record::System(_) => sink(system)?,
            _ if origin != Origin::Conclave => {}
            Record::Session(session) => drop(sessions.insert(session.id, session)),
            record => sink(record)?,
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

/// As in etcd, each lease begins anew with its whole TTL.
fn leases(file: &Reader<'_>) -> io::Result<Sessions> {
    let mut sessions = Sessions::new();
    file.each(schema::LEASES, Order::Ascending, |_, stored| {
        let Lease { id, ttl_s } = decode(stored)?;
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
        revision: REVISION_FRESH,
        keys_hash: 0,
    };
    // A compaction may have dropped the newest record, if that was a deletion.
    for compaction in schema::COMPACTIONS {
        if let Some(at) = file.get(schema::META, compaction)? {
            seal.revision = seal.revision.max(number(&at)?);
        }
    }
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
        if version.mod_revision > seal.revision {
            return Err(schema::damaged());
        }
        // As in etcd, a key whose lease is missing stays.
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
    // Roles come first, since the rights of users follow from them.
    file.each(schema::ROLES, Order::Ascending, |_, stored| {
        sink(Record::Role(schema::role_of(decode(stored)?)?))
    })?;
    file.each(schema::USERS, Order::Ascending, |_, stored| {
        sink(Record::User(schema::user_of(decode(stored)?, revision)?))
    })
}
