//! What a few pages tell about a snapshot, without a check of its hash.

use std::io;

use conclave_core::ids::Revision;

use super::{bolt::Reader, first_format, import, medium::Medium, schema};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    /// The ID of the cluster that saved it; `None` for etcd, and for releases up to 0.1.4.
    pub(super) cluster: Option<u64>,
    pub(super) is_possibly_stale: bool,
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
            // etcd copies these into its own snapshots, where they are meaningless.
            Some(_) if import::has_been_in_etcd(&database)? => Ok(None),
            value => io::Result::Ok(value),
        };
        Ok(Self {
            cluster: own(schema::CLUSTER)?
                .and_then(|it| it.try_into().ok())
                .map(u64::from_be_bytes),
            is_possibly_stale: own(schema::STALE)?.is_some(),
            lost_bodies: import::lost_payloads(&database)?,
        })
    }
}

/// The newest revision.
pub(super) fn revision(file: &dyn Medium) -> io::Result<Revision> {
    match first_format::is_one(file) {
        true => first_format::read(file, &mut |_| Ok(())),
        false => import::revision(&Reader::open(file)?),
    }
}
