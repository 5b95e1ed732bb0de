//! A snapshot's buckets, and the mapping between their records and checkpoint records.
//!
//! Keys, leases, users and roles use etcd's buckets; everything else is in [`OWN`] as checkpoint
//! records. etcd preserves unknown buckets, so they may return with changed keys; the [`Seal`]
//! detects that.

use std::io;

use bytes::{Buf as _, Bytes};
use conclave_core::{ids::Revision, limits};
use conclave_proto::{
    etcd::{authpb, mvccpb::KeyValue},
    internal::{CheckpointRole, CheckpointUser, CheckpointVersion, Permission},
};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::invalid;
use crate::etcd_format::signed;

/// Key versions, indexed by [`revision_key`].
pub(super) const KEYS: &str = "key";
pub(super) const LEASES: &str = "lease";
pub(super) const USERS: &str = "authUsers";
pub(super) const ROLES: &str = "authRoles";
pub(super) const AUTH: &str = "auth";
pub(super) const AUTH_ENABLED: &str = "authEnabled";
pub(super) const AUTH_REVISION: &str = "authRevision";
pub(super) const META: &str = "meta";
/// In [`META`]: the last finished compaction, and one that may have been in progress.
pub(super) const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
/// In [`META`]: written by etcd and its tools, never by Conclave.
pub(super) const CONSISTENT_INDEX: &str = "consistent_index";
pub(super) const OWN: &str = "conclave";
/// The payloads of jobs, by ID. One that was lost before the snapshot is all zeros.
pub(super) const PAYLOADS: &str = "conclave_payloads";
/// What is known only once [`PAYLOADS`] is written. Buckets are written in the order of their names.
pub(super) const SUMMARY: &str = "conclave_summary";
/// In [`SUMMARY`]: the number of lost payloads.
pub(super) const LOST: &str = "lost";
pub(super) const OWN_META: &str = "conclave_meta";
pub(super) const SEAL: &str = "seal";
/// In [`OWN_META`]: present if no quorum confirmed that the snapshot is up to date.
pub(super) const STALE: &str = "stale";
/// In [`OWN_META`], since 0.1.5: the ID of the cluster that saved the snapshot.
pub(super) const CLUSTER: &str = "cluster";
/// In [`OWN_META`], since apply version 11: its founding ID, and a line `NAME=URL` for each of its members.
pub(super) const FOUNDING: &str = "founding";
pub(super) const MEMBERS: &str = "members";
/// etcd's tools expect these, even if they are empty.
pub(super) const OF_ETCD: [&str; 10] = [
    KEYS,
    LEASES,
    USERS,
    ROLES,
    AUTH,
    META,
    "alarm",
    "cluster",
    "members",
    "members_removed",
];

/// The format version of [`OWN`]. Format 1 was not a database.
pub(super) const FORMAT: u32 = 2;
/// The version of a file with [`PAYLOADS`], so that no release ignores them.
pub(super) const FORMAT_WITH_PAYLOADS: u32 = 3;
/// The revision key suffix of a tombstone.
pub(super) const DELETED: u8 = b't';

/// Identifies the keys that the records in [`OWN`] belong to.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Seal {
    #[prost(uint32, tag = "1")]
    pub(super) format: u32,
    #[prost(uint64, tag = "2")]
    pub(super) revision: Revision,
    /// An order-independent hash of the live keys.
    #[prost(fixed64, tag = "3")]
    pub(super) keys_hash: u64,
}

impl Seal {
    /// Adds a key, as it is stored in [`KEYS`].
    pub(super) fn add(&mut self, stored: &[u8]) {
        self.keys_hash = self.keys_hash.wrapping_add(xxh3_64(stored));
    }
}

/// A record of [`LEASES`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl_s: i64,
}

/// `sub` distinguishes the writes of one revision.
pub(super) fn revision_key(revision: Revision, sub: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
}

/// The number at the start of a key or value, such as the revision of a [`revision_key`].
pub(super) fn number(mut bytes: &[u8]) -> io::Result<u64> {
    let number = bytes.try_get_u64().ok();
    number
        .filter(|it| *it <= limits::RESTORED_REVISION_MAX)
        .ok_or_else(corrupt)
}

pub(super) fn decode<T: Message + Default>(stored: &[u8]) -> io::Result<T> {
    T::decode(stored).map_err(|_| corrupt())
}

pub(super) fn stored_key(version: CheckpointVersion) -> KeyValue {
    KeyValue {
        key: version.key,
        create_revision: signed(version.create_revision),
        mod_revision: signed(version.mod_revision),
        version: signed(version.version),
        value: version.value,
        lease: version.lease.unwrap_or_default(),
    }
}

pub(super) fn key_of(stored: KeyValue) -> io::Result<CheckpointVersion> {
    Ok(CheckpointVersion {
        key: stored.key,
        value: stored.value,
        create_revision: unsigned(stored.create_revision)?,
        mod_revision: unsigned(stored.mod_revision)?,
        version: unsigned(stored.version)?,
        lease: Some(stored.lease).filter(|lease| *lease != 0),
        ended_revision: 0,
    })
}

pub(super) fn stored_user(user: CheckpointUser) -> Vec<u8> {
    let no_password = user.password_hash.is_empty();
    let stored = authpb::User {
        name: user.name.into(),
        password: user.password_hash.into(),
        roles: user.roles,
        options: Some(authpb::UserAddOptions { no_password }),
    };
    stored.encode_to_vec()
}

/// etcd does not record when a password changed, so `auth_revision` is assumed.
pub(super) fn user_of(stored: authpb::User, auth_revision: u64) -> io::Result<CheckpointUser> {
    let has_password = stored.options.is_none_or(|options| !options.no_password);
    Ok(CheckpointUser {
        name: text(stored.name)?,
        password_hash: if !has_password {
            String::new()
        } else if stored.password.is_empty() {
            crate::etcd_format::LOCKED.to_owned()
        } else {
            text(stored.password)?
        },
        roles: stored.roles,
        password_revision: auth_revision,
    })
}

pub(super) fn stored_role(role: CheckpointRole) -> Vec<u8> {
    let permissions = role.permissions.into_iter().map(|it| authpb::Permission {
        perm_type: it.kind,
        key: it.key,
        range_end: it.end,
    });
    let stored = authpb::Role {
        name: role.name.into(),
        key_permission: permissions.collect(),
    };
    stored.encode_to_vec()
}

pub(super) fn role_of(stored: authpb::Role) -> io::Result<CheckpointRole> {
    let permissions = stored.key_permission.into_iter().map(|it| Permission {
        kind: it.perm_type,
        key: it.key,
        end: it.range_end,
    });
    Ok(CheckpointRole {
        name: text(stored.name)?,
        permissions: permissions.collect(),
    })
}

fn text(bytes: Bytes) -> io::Result<String> {
    String::from_utf8(bytes.into()).map_err(|_| invalid("a user or role name is not valid UTF-8"))
}

fn unsigned(number: i64) -> io::Result<u64> {
    u64::try_from(number).map_err(|_| corrupt())
}

pub(super) fn ensure(is_intact: bool) -> io::Result<()> {
    is_intact.then_some(()).ok_or_else(corrupt)
}

pub(super) fn corrupt() -> io::Error {
    invalid("a record is corrupt")
}
