//! Converts between a [`FrozenState`] and a sequence of records.
//!
//! Structs are destructured exhaustively, so a new state field is a compile error until it is
//! stored.

use std::{borrow::Cow, iter, sync::Arc};

use bytes::Bytes;
use conclave_proto::internal::{
    self, CheckpointEnded, CheckpointManifest, CheckpointMember, CheckpointOrder, CheckpointPair,
    CheckpointPlace, CheckpointRecord, CheckpointRequest, CheckpointSession, CheckpointSystem,
    CheckpointVersion, checkpoint_ended, checkpoint_record::Record as Body, checkpoint_request,
};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{FrozenState, Part};
use crate::{
    apply_version::{
        APPLY_VERSION_LATEST, HISTORY_SINCE, MEMBERSHIP_CHANGES_SINCE, RECORDS_SINCE,
        WRITE_ORDERS_SINCE,
    },
    ids::{NodeId, Revision, SessionId, WaiterId},
    keyspace::{FrozenKeys, Loader, Record, Versions, WriteOrder},
    planted,
    records::FrozenRecords,
    requests::{Answered, KeptReply, Requests, Slot},
    roster::Roster,
    session::{EndReason, Secret, Session, Sessions},
    system::{Ended, ForcedRelease, PublishedMember, System},
};

/// The latest format version. All earlier versions can still be read.
const FORMAT: u32 = 5;

/// The first byte of an encoded [`Body::Version`].
const VERSION_TAG: u8 = 1 << 3 | 2;

/// Why a sequence of records is not a valid checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// The manifest is missing.
    #[error("it is incomplete")]
    Incomplete,
    /// The records do not match the manifest.
    #[error("its records do not match its manifest")]
    Mismatch,
    /// A record is corrupt or was written by a newer version.
    #[error("record {number} cannot be read")]
    Record {
        /// Its zero-based position.
        number: u64,
    },
    /// The format version is unsupported.
    #[error("its format version is {found}, but this binary reads version {FORMAT}")]
    Format {
        /// The checkpoint's format version.
        found: u32,
    },
    /// This binary does not support the cluster's apply version.
    #[error("it requires apply version {needed}, which this program does not support")]
    ApplyVersion {
        /// The cluster's apply version.
        needed: u32,
    },
}

/// The newest format that an apply version supports. Writing that lets every member install the
/// checkpoint, and an upgrade be rolled back until the version is raised.
pub(super) fn format_of(apply_version: u32) -> u32 {
    match apply_version {
        0..WRITE_ORDERS_SINCE => 1,
        WRITE_ORDERS_SINCE..RECORDS_SINCE => 2,
        RECORDS_SINCE..MEMBERSHIP_CHANGES_SINCE => 3,
        MEMBERSHIP_CHANGES_SINCE..HISTORY_SINCE => 4,
        HISTORY_SINCE.. => FORMAT,
    }
}

/// Lazily encodes the parts of a frozen state as records. The manifest follows the last part, and
/// is omitted if that part never arrives.
pub fn records(parts: impl Iterator<Item = Part>) -> impl Iterator<Item = Bytes> {
    let mut sum = Sum::default();
    bodies(parts).map(move |body| match body {
        Body::Manifest(manifest) => encode(Body::Manifest(sum.seal(manifest))),
        body => {
            let bytes = encode(body);
            sum.add(&bytes);
            bytes
        }
    })
}

/// Like [`records`], but not encoded: keys and values share the state's memory, and the manifest
/// has no count or hash.
pub fn bodies(parts: impl Iterator<Item = Part>) -> impl Iterator<Item = Body> {
    parts.flat_map(|part| -> Box<dyn Iterator<Item = Body>> {
        match part {
            Part::Versions(some) => Box::new(versions(some)),
            Part::Rest(frozen) => {
                let (rest, manifest) = frozen.into_bodies();
                Box::new(rest.chain([Body::Manifest(manifest)]))
            }
        }
    })
}

fn versions(versions: Versions) -> impl Iterator<Item = Body> {
    let Versions {
        live,
        past,
        orders,
        records,
    } = versions;
    let live = live.into_iter().map(|record| (0, record));
    live.chain(past)
        .map(|(ended, record)| Body::Version(version(ended, record)))
        .chain(orders.into_iter().map(order))
        .chain(
            records
                .into_iter()
                .map(|it| Body::Unversioned(version(0, it))),
        )
}

fn order(order: WriteOrder) -> Body {
    let WriteOrder { revision, places } = order;
    Body::Order(CheckpointOrder { revision, places })
}

impl FrozenState {
    /// See [`records`].
    pub fn into_records(self) -> impl Iterator<Item = Bytes> {
        records(iter::once(Part::Rest(Box::new(self))))
    }

    /// Returns the data records and the manifest.
    fn into_bodies(self) -> (impl Iterator<Item = Body>, CheckpointManifest) {
        let Self {
            cluster,
            applied,
            term,
            digest,
            keyspace,
            records,
            sessions,
            system,
        } = self;
        let FrozenKeys {
            revision,
            compacted,
            restored_at,
            digest: keyspace_digest,
            live,
            past,
            orders,
        } = keyspace;
        let format = format_of(system.apply_version());
        let FrozenRecords {
            live: records,
            digest: records_digest,
        } = records;
        let versions = versions(Versions {
            live,
            past,
            orders,
            records: records.scan(b"").map(Cow::into_owned).collect(),
        });
        let bodies = versions
            .chain(sessions.into_iter().map(|(id, s)| session(id, s)))
            .chain(system_records(system));
        let manifest = CheckpointManifest {
            format,
            cluster_id: cluster,
            applied,
            term,
            digest,
            revision,
            compacted,
            keyspace_digest,
            restored_at,
            records: 0,
            hash: 0,
            unversioned_digest: records_digest,
        };
        (bodies, manifest)
    }
}

/// Checks that records are complete and in order.
#[derive(Debug, Default)]
pub struct Verifier {
    sum: Sum,
    manifest: Option<CheckpointManifest>,
}

impl Verifier {
    pub(super) fn take(&mut self, bytes: &[u8]) -> Result<(), Invalid> {
        match bytes.first() {
            // Most records are key versions. Their hash suffices, and decoding would copy them.
            Some(&VERSION_TAG) if self.manifest.is_none() => self.sum.add(bytes),
            _ => drop(self.decode(bytes)?),
        }
        Ok(())
    }

    /// Returns the manifest if the records are complete and intact.
    pub fn finish(self) -> Result<CheckpointManifest, Invalid> {
        let manifest = self.manifest.ok_or(Invalid::Incomplete)?;
        if !(1..=FORMAT).contains(&manifest.format) {
            let found = manifest.format;
            return Err(Invalid::Format { found });
        }
        if self.sum.seal(manifest) == manifest {
            Ok(manifest)
        } else {
            Err(Invalid::Mismatch)
        }
    }

    /// Decodes the next record; `None` for the manifest.
    pub fn decode(&mut self, bytes: &[u8]) -> Result<Option<Body>, Invalid> {
        let number = self.sum.records;
        let body = decode(bytes).filter(|_| self.manifest.is_none());
        match body.ok_or(Invalid::Record { number })? {
            Body::Manifest(manifest) => {
                self.manifest = Some(manifest);
                Ok(None)
            }
            body => {
                self.sum.add(bytes);
                Ok(Some(body))
            }
        }
    }
}

/// Rebuilds a frozen state from its records, in order.
#[derive(Debug, Default)]
pub struct Reader {
    verifier: Verifier,
    keyspace: FrozenKeys,
    records: Loader,
    sessions: Sessions,
    system: System,
}

impl Reader {
    /// Consumes the next record.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), Invalid> {
        let number = self.verifier.sum.records;
        let Some(body) = self.verifier.decode(bytes)? else {
            return Ok(());
        };
        self.keep(body).ok_or(Invalid::Record { number })
    }

    /// Returns the state if the records are complete and intact.
    pub fn finish(self) -> Result<FrozenState, Invalid> {
        let manifest = self.verifier.finish()?;
        let needed = self.system.apply_version();
        if needed > APPLY_VERSION_LATEST {
            return Err(Invalid::ApplyVersion { needed });
        }
        let CheckpointManifest {
            format: _,
            cluster_id,
            applied,
            term,
            digest,
            revision,
            compacted,
            keyspace_digest,
            restored_at,
            records: _,
            hash: _,
            unversioned_digest,
        } = manifest;
        Ok(FrozenState {
            cluster: cluster_id,
            applied,
            term,
            digest,
            keyspace: FrozenKeys {
                revision,
                compacted,
                digest: keyspace_digest,
                restored_at,
                ..self.keyspace
            },
            records: FrozenRecords {
                live: self.records.finish(),
                digest: unversioned_digest,
            },
            sessions: self.sessions,
            system: self.system,
        })
    }

    fn keep(&mut self, body: Body) -> Option<()> {
        match body {
            Body::Version(version) => match keyspace_record(version) {
                (0, record) => self.keyspace.live.push(record),
                ended => self.keyspace.past.push(ended),
            },
            Body::Unversioned(version) => self.records.push(keyspace_record(version).1),
            Body::Order(CheckpointOrder { revision, places }) => {
                self.keyspace.orders.push(WriteOrder { revision, places });
            }
            Body::Session(session) => {
                let id = SessionId(session.id);
                if self.sessions.get(id).is_some() {
                    return None;
                }
                self.sessions.insert(id, session_of(session)?);
            }
            Body::System(system) => self.system.restore_counts(system),
            Body::Member(member) => {
                let CheckpointMember {
                    node,
                    name,
                    client_urls,
                    apply_version,
                } = member;
                let member = PublishedMember {
                    name,
                    client_urls,
                    apply_version,
                };
                self.system.members.insert(NodeId(node), member);
            }
            Body::Ended(ended) => {
                self.system.record_end(Ended {
                    session: SessionId(ended.session_id),
                    reason: end_reason(ended.reason())?,
                    secret: secret_of(&ended.secret)?,
                });
            }
            Body::Forced(forced) => self.system.record_forced(forced_release(forced)),
            Body::Auth(auth) => Arc::make_mut(&mut self.system.auth).restore(auth),
            Body::Role(role) => Arc::make_mut(&mut self.system.auth).restore_role(role),
            Body::User(user) => Arc::make_mut(&mut self.system.auth).restore_user(user),
            Body::Roster(membership) => {
                self.system.membership = Arc::new(Roster::from_schema(membership)?)
            }
            Body::History(_) | Body::HistoryBlock(_) | Body::GrantStarts(_) => {
                self.system.history.restore(body)?;
            }
            Body::Manifest(_) => return None,
        }
        Some(())
    }
}

/// The count and hash of the records before the manifest.
#[derive(Debug, Default)]
pub(super) struct Sum {
    records: u64,
    /// The hash of the latest record, seeded with the previous hash.
    hash: u64,
}

impl Sum {
    pub(super) fn add(&mut self, record: &[u8]) {
        self.records += 1;
        self.hash = xxh3_64_with_seed(record, self.hash);
    }

    /// Completes the manifest. Its hash also covers the manifest itself.
    pub(super) fn seal(&self, manifest: CheckpointManifest) -> CheckpointManifest {
        let mut sealed = CheckpointManifest {
            records: self.records,
            hash: 0,
            ..manifest
        };
        sealed.hash = xxh3_64_with_seed(&sealed.encode_to_vec(), self.hash);
        sealed
    }
}

/// Encodes a record for storage.
pub fn encode(body: Body) -> Bytes {
    let record = CheckpointRecord { record: Some(body) };
    record.encode_to_vec().into()
}

/// Decodes a record. Returns `None` if it has unknown fields, which decoding would drop. Keys and
/// values are copied so that they do not pin the record's buffer.
pub fn decode(bytes: &[u8]) -> Option<Body> {
    let record = CheckpointRecord::decode(bytes).ok()?;
    if record.encoded_len() == bytes.len() {
        record.record
    } else {
        None
    }
}

fn version(ended_revision: Revision, record: Record) -> CheckpointVersion {
    let Record {
        key,
        value,
        create_revision,
        mod_revision,
        version,
        lease,
    } = record;
    CheckpointVersion {
        key,
        value,
        create_revision,
        mod_revision,
        version,
        lease: lease.map(|session| session.0),
        ended_revision,
    }
}

/// Returns the revision that ended a stored version (or 0) and the version itself.
pub fn keyspace_record(version: CheckpointVersion) -> (Revision, Record) {
    let CheckpointVersion {
        key,
        value,
        create_revision,
        mod_revision,
        version,
        lease,
        ended_revision,
    } = version;
    let record = Record {
        key,
        value,
        create_revision,
        mod_revision,
        version,
        lease: lease.map(SessionId),
    };
    (ended_revision, record)
}

fn session(id: SessionId, session: Session) -> Body {
    let Session {
        ttl_ms,
        name,
        metadata,
        opened_revision,
        opened_at,
        secret,
        owner,
        requests,
    } = session;
    let metadata = metadata.into_iter();
    let requests = planted!(RequestsLeftOutOfCheckpoint, Requests::default(), requests);
    let Requests {
        attachment,
        nonce,
        watermark,
        slots,
        bytes: _,
    } = requests;
    Body::Session(CheckpointSession {
        id: id.0,
        ttl_ms,
        name,
        metadata: metadata
            .map(|(key, value)| CheckpointPair { key, value })
            .collect(),
        opened_revision,
        opened_at_ms: opened_at,
        secret: secret_bytes(secret),
        attachment,
        attached_by: nonce,
        watermark,
        requests: slots.into_iter().map(request).collect(),
        owner: owner.unwrap_or_default(),
    })
}

fn session_of(session: CheckpointSession) -> Option<Session> {
    let CheckpointSession {
        id: _,
        ttl_ms,
        name,
        metadata,
        opened_revision,
        opened_at_ms,
        secret,
        attachment,
        attached_by: nonce,
        watermark,
        requests: slots,
        owner,
    } = session;
    let metadata = metadata.into_iter();
    let mut requests = Requests {
        attachment,
        nonce,
        watermark,
        ..Requests::default()
    };
    for slot in slots {
        let (number, slot) = slot_of(slot)?;
        requests.set(number, slot);
    }
    Some(Session {
        ttl_ms,
        name,
        metadata: metadata.map(|pair| (pair.key, pair.value)).collect(),
        opened_revision,
        opened_at: opened_at_ms,
        secret: secret_of(&secret)?,
        owner: Some(owner).filter(|owner| !owner.is_empty()),
        requests,
    })
}

fn request((number, slot): (u64, Slot)) -> CheckpointRequest {
    use checkpoint_request::Slot as Code;
    let (slot, revision) = match slot {
        Slot::Expected => (Code::Expected(true), 0),
        Slot::Waiting(WaiterId { revision, key }) => {
            (Code::Waiting(CheckpointPlace { revision, key }), 0)
        }
        Slot::Answered(Answered { revision, reply }) => match reply {
            KeptReply::Machine(reply) => (Code::Reply(reply), revision),
            KeptReply::NoSpace => (Code::NoSpace(true), revision),
        },
    };
    CheckpointRequest {
        number,
        slot: Some(slot),
        revision,
    }
}

fn slot_of(request: CheckpointRequest) -> Option<(u64, Slot)> {
    use checkpoint_request::Slot as Code;
    let CheckpointRequest {
        number,
        slot,
        revision,
    } = request;
    let completed = |reply| Slot::Answered(Answered { revision, reply });
    let slot = match slot? {
        Code::Expected(_) => Slot::Expected,
        Code::Waiting(CheckpointPlace { revision, key }) => {
            Slot::Waiting(WaiterId { revision, key })
        }
        Code::Reply(reply) => completed(KeptReply::Machine(reply)),
        Code::NoSpace(_) => completed(KeptReply::NoSpace),
    };
    Some((number, slot))
}

fn secret_bytes(secret: Option<Secret>) -> Bytes {
    secret.map_or(Bytes::new(), |secret| {
        Bytes::copy_from_slice(secret.bytes())
    })
}

/// `None` if the bytes are neither a valid secret nor empty.
fn secret_of(bytes: &Bytes) -> Option<Option<Secret>> {
    if bytes.is_empty() {
        return Some(None);
    }
    Secret::new(bytes).map(Some)
}

fn system_records(system: System) -> impl Iterator<Item = Body> {
    let System {
        log_time,
        wall_ms,
        lacks_room: _,
        ceiling_bytes: _,
        queue_disk: _,
        generation: _,
        timer_turn: _,
        quota_bytes: _,
        is_busy: _,
        sessions_opened,
        members,
        publications,
        apply_version,
        out_of_space,
        timestamps_end,
        ended,
        ended_by_id: _,
        ended_by_secret: _,
        forced,
        history,
        auth,
        membership,
        is_restoring,
        backup_ms,
        keeps_revisions,
        timestamps_floor,
        founding_id,
    } = system;
    let counts = Body::System(CheckpointSystem {
        log_time_ms: log_time,
        date_ms: wall_ms,
        sessions_opened,
        publications,
        apply_version,
        out_of_space: out_of_space.into_iter().map(|node| node.0).collect(),
        timestamps_end,
        is_restoring,
        backup_date_ms: backup_ms,
        keeps_revisions,
        timestamps_floor,
        founding_id,
    });
    let members = members.into_iter().map(member_record);
    let ended = ended.into_iter().map(ended_record);
    let forced = forced.into_values().map(forced_record);
    let users = auth
        .to_records()
        .into_iter()
        .flat_map(|(auth, users, roles)| {
            // Roles come first, since user permissions are derived from them.
            let roles = roles.into_iter().map(Body::Role);
            let users = users.into_iter().map(Body::User);
            iter::once(Body::Auth(auth)).chain(roles).chain(users)
        });
    let membership = (membership.version > 0).then(|| Body::Roster(membership.to_schema()));
    let rest = ended.chain(forced).chain(users).chain(membership);
    let rest = rest.chain(history.into_records());
    iter::once(counts).chain(members).chain(rest)
}

fn member_record((node, member): (NodeId, PublishedMember)) -> Body {
    let PublishedMember {
        name,
        client_urls,
        apply_version,
    } = member;
    Body::Member(CheckpointMember {
        node: node.0,
        name,
        client_urls,
        apply_version,
    })
}

fn ended_record(ended: Ended) -> Body {
    let Ended {
        session,
        reason,
        secret,
    } = ended;
    Body::Ended(CheckpointEnded {
        session_id: session.0,
        reason: reason_code(reason).into(),
        secret: secret_bytes(secret),
    })
}

fn forced_record(release: ForcedRelease) -> Body {
    let ForcedRelease {
        session,
        token,
        lock,
        owner,
        reason,
    } = release;
    Body::Forced(internal::ForcedRelease {
        session_id: session.0,
        token,
        lock,
        owner,
        reason,
    })
}

fn forced_release(forced: internal::ForcedRelease) -> ForcedRelease {
    let internal::ForcedRelease {
        session_id,
        token,
        lock,
        owner,
        reason,
    } = forced;
    ForcedRelease {
        session: SessionId(session_id),
        token,
        lock,
        owner,
        reason,
    }
}

fn reason_code(reason: EndReason) -> checkpoint_ended::Reason {
    match reason {
        EndReason::Expired => checkpoint_ended::Reason::Expired,
        EndReason::Closed => checkpoint_ended::Reason::Closed,
        EndReason::Revoked => checkpoint_ended::Reason::Revoked,
        EndReason::Unknown => checkpoint_ended::Reason::Unknown,
    }
}

/// `None` for `Unknown`, which is never recorded.
fn end_reason(reason: checkpoint_ended::Reason) -> Option<EndReason> {
    match reason {
        checkpoint_ended::Reason::Expired => Some(EndReason::Expired),
        checkpoint_ended::Reason::Closed => Some(EndReason::Closed),
        checkpoint_ended::Reason::Revoked => Some(EndReason::Revoked),
        checkpoint_ended::Reason::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::{
        CheckpointAuth, CheckpointRole, CheckpointUser, Permission, permission,
    };

    use super::*;
    use crate::auth::Auth;

    fn requests() -> Requests {
        let mut requests = Requests {
            attachment: 2,
            nonce: 8,
            watermark: 3,
            ..Requests::default()
        };
        let completed = |reply| Slot::Answered(Answered { revision: 4, reply });
        requests.set(2, Slot::Expected);
        let place = WaiterId {
            revision: 3,
            key: "n/7".into(),
        };
        requests.set(4, Slot::Waiting(place));
        requests.set(5, completed(KeptReply::Machine("reply".into())));
        requests.set(7, completed(KeptReply::NoSpace));
        requests
    }

    fn auth() -> Auth {
        let mut auth = Auth::default();
        auth.restore(CheckpointAuth {
            is_enabled: true,
            revision: 9,
            key: "key".into(),
        });
        auth.restore_role(CheckpointRole {
            name: "r".to_owned(),
            permissions: vec![Permission {
                kind: permission::Kind::Readwrite.into(),
                key: "a".into(),
                end: "b".into(),
            }],
        });
        auth.restore_user(CheckpointUser {
            name: "alice".to_owned(),
            password_hash: "hash".to_owned(),
            roles: vec!["r".to_owned()],
            password_revision: 7,
        });
        auth
    }

    fn frozen() -> FrozenState {
        let record = |key: &'static str, lease| Record {
            key: key.into(),
            value: "value".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease,
        };
        let mut sessions = Sessions::default();
        let opened = Session {
            ttl_ms: 1_000,
            name: "s".to_owned(),
            metadata: [("k".to_owned(), "v".to_owned())].into(),
            opened_revision: 1,
            opened_at: 5,
            secret: Secret::new(&[3; 16]),
            owner: Some("alice".to_owned()),
            requests: requests(),
        };
        sessions.insert(SessionId(7), opened);
        let mut system = System::default();
        system.stamp(internal::Stamp {
            log_time_ms: 90,
            date_ms: 80,
            ..internal::Stamp::default()
        });
        system.count_session();
        system.auth = Arc::new(auth());
        for (session, secret) in [(6, None), (5, Secret::new(&[5; 16]))] {
            system.record_end(Ended {
                session: SessionId(session),
                reason: EndReason::Expired,
                secret,
            });
        }
        FrozenState {
            cluster: 1,
            applied: 10,
            term: 2,
            digest: 3,
            keyspace: FrozenKeys {
                restored_at: 2,
                revision: 4,
                compacted: 2,
                digest: 5,
                live: vec![record("a", Some(SessionId(7))), record("b", None)],
                past: vec![(4, record("c", None))],
                orders: vec![WriteOrder {
                    revision: 3,
                    places: vec![1, 0],
                }],
            },
            records: FrozenRecords {
                live: Loader::from_iter([record("c", Some(SessionId(7)))]).finish(),
                digest: 6,
            },
            sessions,
            system,
        }
    }

    fn read(records: impl IntoIterator<Item = Bytes>) -> Result<FrozenState, Invalid> {
        let mut reader = Reader::default();
        for record in records {
            reader.take(&record)?;
        }
        reader.finish()
    }

    #[test]
    fn a_frozen_state_survives_encoding_and_decoding() {
        let read = read(frozen().into_records()).unwrap();
        assert_eq!(format!("{read:?}"), format!("{:?}", frozen()));
    }

    #[test]
    fn missing_reordered_or_extra_records_are_rejected() {
        let whole: Vec<Bytes> = frozen().into_records().collect();
        for length in 0..whole.len() {
            let cut = whole[..length].iter().cloned();
            assert_eq!(read(cut).unwrap_err(), Invalid::Incomplete);
        }
        for missing in 0..whole.len() - 1 {
            let mut row = whole.clone();
            row.remove(missing);
            assert_eq!(read(row).unwrap_err(), Invalid::Mismatch, "{missing}");
        }
        for place in 1..whole.len() - 1 {
            let mut row = whole.clone();
            row.swap(place - 1, place);
            read(row).unwrap_err();
        }
        read(whole.iter().chain(&whole[..1]).cloned()).unwrap_err();
    }

    #[test]
    fn any_flipped_bit_in_a_record_is_detected() {
        let whole: Vec<Bytes> = frozen().into_records().collect();
        for (place, record) in whole.iter().enumerate() {
            for bit in 0..record.len() * 8 {
                let mut row = whole.clone();
                let mut damaged = record.to_vec();
                damaged[bit / 8] ^= 1 << (bit % 8);
                row[place] = damaged.into();
                assert!(read(row).is_err(), "bit {bit} of record {place}");
            }
        }
    }

    #[test]
    fn a_newer_format_and_unknown_fields_are_rejected() {
        let mut row: Vec<Bytes> = frozen().into_records().collect();
        let Some(Body::Manifest(manifest)) = decode(&row.pop().unwrap()) else {
            panic!("the last record is the manifest");
        };
        let mut newer = row.clone();
        let format = FORMAT + 1;
        newer.push(encode(Body::Manifest(CheckpointManifest {
            format,
            ..manifest
        })));
        assert_eq!(read(newer).unwrap_err(), Invalid::Format { found: format });
        let unknown = [&row[0][..], &[0x78, 1]].concat();
        row[0] = unknown.into();
        assert_eq!(read(row).unwrap_err(), Invalid::Record { number: 0 });
    }
}
