//! Which cluster a snapshot belongs to.
//!
//! Staging is restored from a backup of production, and then saves into the same folder. Its cluster ID is
//! new, but so is that of production after any restore. So a snapshot also has the *founding ID* of its
//! cluster, which a restore keeps only if it continues that cluster: if it shares a member's name and
//! address with the snapshot, or if the operator says so.
//!
//! The rule: no snapshot of another founding is deleted, replaced or automatically restored, unless the
//! operator says so. Those of etcd, and those before apply version 11, have no ID, so any cluster
//! may restore or prune them.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use conclave_core::ids::Revision;

use super::{
    Snapshot, Store,
    header::{self, Header},
    retention::is_damage,
};
use crate::config::options::{Member, Topology, Url};

/// A member as a snapshot lists it. The address is without TLS, which is a local setting.
pub(super) fn entry(name: &str, peer_url: &Url) -> String {
    format!("{name}={}", peer_url.recorded())
}

pub(super) fn entries(topology: &Topology) -> Vec<String> {
    let entry = |it: &Member| entry(&it.name, &it.peer_url);
    topology.current_members().map(entry).collect()
}

impl Header {
    pub(super) fn is_foreign_to(&self, founding_id: u64) -> bool {
        self.founding_id != 0 && self.founding_id != founding_id
    }

    pub(super) fn shares_a_member<'a>(
        &self,
        members: impl IntoIterator<Item = (&'a str, &'a Url)>,
    ) -> bool {
        let mut entries = members.into_iter().map(|(name, url)| entry(name, url));
        entries.any(|it| self.members.contains(&it))
    }
}

impl Snapshot {
    /// The founding ID of the cluster that saved it; 0 if it has none.
    pub fn founding_id(&self) -> u64 {
        self.header.founding_id
    }

    /// The members of that cluster as `NAME=URL`. A snapshot without a founding ID lists none.
    pub fn members(&self) -> &[String] {
        &self.header.members
    }

    /// Whether that cluster had one of these members, each a name and a peer address.
    pub(crate) fn shares_a_member<'a>(
        &self,
        members: impl IntoIterator<Item = (&'a str, &'a Url)>,
    ) -> bool {
        self.header.shares_a_member(members)
    }
}

/// The cluster that is about to save a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Saver {
    /// Its cluster ID.
    pub cluster: u64,
    /// Its founding ID, or 0.
    pub founding_id: u64,
    /// Its newest revision.
    pub revision: Revision,
}

/// Fails if `path` has a snapshot with data that a new one of this cluster would lack.
pub fn check_replaceable(path: &Path, saver: Saver) -> io::Result<()> {
    let revision = saver.revision;
    // Without a founding ID the cluster ID decides, as it does for the last file of a series.
    let is_foreign = |header: &Header| match header.founding_id {
        0 => header.cluster.is_some_and(|it| it != saver.cluster),
        founding_id => founding_id != saver.founding_id,
    };
    let read = || {
        let file = Store::of(path)?.open(path)?;
        io::Result::Ok((Header::of(&*file)?, header::revision(&*file)?))
    };
    let problem = match read() {
        Ok((header, _)) if is_foreign(&header) => {
            "it is the backup of another cluster, or of one whose data is lost".to_owned()
        }
        Ok((_, saved)) if saved > revision => {
            format!("it has revision {saved}, and so data that this cluster lacks at {revision}")
        }
        Ok(_) => return Ok(()),
        // Keys that may only write cannot see what they replace.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::PermissionDenied
            ) =>
        {
            return Ok(());
        }
        Err(error) if is_damage(&error) => return Ok(()),
        Err(error) => return Err(error),
    };
    let advice = "choose another name, or replace it with --force";
    Err(io::Error::other(format!("{problem}; {advice}")))
}
