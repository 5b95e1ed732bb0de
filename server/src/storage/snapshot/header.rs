//! Reads the few facts about a snapshot that are needed without reading all of it.
//!
//! After each backup, `retention` decides which old ones may be deleted, and age is not enough for
//! that. If a cluster loses its data and starts empty, its next backups would push out the only
//! ones that have the data. Reading ten files of 1 GiB to find that out would be slow, above all
//! from a bucket. So these facts are looked up in a few pages of the database:
//!
//! | fact | use |
//! |---|---|
//! | the cluster ID | `retention` keeps the last backup of another cluster |
//! | the founding ID and the members | `ownership` tells whose snapshot it is |
//! | the [`revision`] | `retention` keeps a backup that is ahead of the newest one |
//! | lost job bodies | `retention` keeps a backup that lacks fewer than the newer ones |
//! | possibly stale: saved without a quorum | the CLI warns that acknowledged writes may be missing |
//!
//! The header is not a block at the start of the file: its fields are keys in the database. Reading
//! them does not check the file's hash, so a file with a header may still be damaged.

use std::io;

use conclave_core::ids::Revision;

use super::{bolt::Reader, first_format, import, medium::Medium, schema};

#[derive(Clone, Debug, Default)]
pub(super) struct Header {
    /// The ID of the cluster that saved it; `None` for etcd, and for releases up to 0.1.4.
    pub(super) cluster: Option<u64>,
    /// Its founding ID, or 0. Only with one are its members listed.
    pub(super) founding_id: u64,
    pub(super) members: Vec<String>,
    /// Whether no quorum confirmed that the state was up to date when it was saved, as with
    /// `--allow-stale` on a member that is cut off.
    pub(super) is_possibly_stale: bool,
    /// The number of job bodies that were already lost when the file was written.
    pub(super) lost_bodies: u64,
}

impl Header {
    /// Fails if the file is not a snapshot.
    pub(super) fn of(file: &dyn Medium) -> io::Result<Self> {
        if first_format::is_one(file) {
            return Ok(Self::default());
        }
        let database = Reader::open(file)?;
        let own = |key: &str| match database.get(schema::OWN_META, key)? {
            // Ignore Conclave's metadata in a file that has been in etcd, which copies it into its own
            // snapshots, where it is meaningless.
            Some(_) if import::has_been_in_etcd(&database)? => Ok(None),
            value => io::Result::Ok(value),
        };
        let number = |key| {
            let bytes = own(key)?.and_then(|it| it.try_into().ok());
            io::Result::Ok(bytes.map(u64::from_be_bytes))
        };
        let members = own(schema::MEMBERS)?.unwrap_or_default();
        Ok(Self {
            cluster: number(schema::CLUSTER)?,
            founding_id: number(schema::FOUNDING)?.unwrap_or(0),
            members: String::from_utf8_lossy(&members)
                .lines()
                .map(str::to_owned)
                .collect(),
            is_possibly_stale: own(schema::STALE)?.is_some(),
            lost_bodies: import::lost_payloads(&database)?,
        })
    }
}

/// The newest revision. It is not part of [`Header`], since a file of version 0.1.0 must be read in
/// full for it.
pub(super) fn revision(file: &dyn Medium) -> io::Result<Revision> {
    if first_format::is_one(file) {
        first_format::read(file, &mut |_| Ok(()))
    } else {
        import::revision(&Reader::open(file)?)
    }
}
