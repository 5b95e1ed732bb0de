//! Builds the first checkpoint of a cluster restored from another cluster's data.

use bytes::Bytes;
use conclave_proto::internal::{
    CheckpointAuth, CheckpointManifest, CheckpointSystem, checkpoint_record::Record as Body,
};

use super::records::{Sum, encode, format_of};
use crate::{
    apply_version::{FLOORS_SINCE, HISTORY_GAPS_SINCE, RESTORE_NUMBERING_SINCE},
    ids::{Index, Revision, Term},
};

/// The apply version with which etcd's data, and data before version 5, is restored. It is part of
/// the cluster ID, so members of different releases must agree on it.
const OLD_DATA_RESTORED_AT: u32 = 6;

/// Converts the old cluster's records into the new cluster's, one at a time. The conversion is
/// deterministic, so each member can run it independently.
#[derive(Debug, Default)]
pub struct FirstCheckpoint {
    sum: Sum,
    system: CheckpointSystem,
    continuation: Continuation,
}

/// How a restored cluster continues the old one. The default leaves all numbers to the clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Continuation {
    /// Revisions continue at the snapshot's.
    pub keeps_revisions: bool,
    /// No timestamp below this is issued.
    pub timestamps_floor: u64,
    /// It has the old one's founding ID, and so its backups and its relays.
    pub keeps_founding: bool,
}

impl Continuation {
    /// Like [`FirstCheckpoint::apply_version`], but at least the version that knows these choices.
    pub fn apply_version(self, old: u32) -> u32 {
        let needed = if self.chooses_numbers() {
            FLOORS_SINCE
        } else {
            0
        };
        FirstCheckpoint::apply_version(old).max(needed)
    }

    /// Whether it leaves any number to something other than the clock.
    pub fn chooses_numbers(self) -> bool {
        self.keeps_revisions || self.timestamps_floor != 0
    }
}

impl FirstCheckpoint {
    /// Starts a conversion with an operator's choices.
    pub fn new(continuation: Continuation) -> Self {
        Self {
            continuation,
            ..Self::default()
        }
    }

    /// The index and term of the entry after which the new cluster's log begins.
    pub const AT: (Index, Term) = (1, 1);

    /// The apply version with which a cluster starts from data of version `old`, which is 0 for etcd's.
    /// It stays the same, so that the release that wrote the data can run the new cluster too. Older
    /// data is upgraded to version 6, since a restore by its rules would repeat job numbers.
    pub fn apply_version(old: u32) -> u32 {
        match old {
            0..RESTORE_NUMBERING_SINCE => OLD_DATA_RESTORED_AT,
            old => old,
        }
    }

    /// Returns the record to store, or `None` for dropped ones: history, members and alarms.
    pub fn record(&mut self, body: Body) -> Option<Bytes> {
        let kept = match body {
            Body::Version(ref version) if version.ended_revision != 0 => return None,
            Body::Order(_) | Body::Member(_) | Body::Roster(_) | Body::Manifest(_) => return None,
            Body::System(system) => {
                self.system = system;
                return None;
            }
            Body::Auth(auth) => Body::Auth(CheckpointAuth {
                key: Bytes::new(),
                ..auth
            }),
            body => body,
        };
        let record = encode(kept);
        self.sum.add(&record);
        Some(record)
    }

    /// Returns the final records. `revision` is the old cluster's latest revision.
    pub fn finish(mut self, cluster: u64, revision: Revision) -> [Bytes; 2] {
        let apply_version = self.continuation.apply_version(self.system.apply_version);
        // The new cluster takes its time from its own clocks, since the old ones may have been wrong.
        let backup_date_ms = if self.system.apply_version < HISTORY_GAPS_SINCE {
            0
        } else if self.system.is_restoring {
            self.system.backup_date_ms
        } else {
            self.system.date_ms
        };
        let Continuation {
            keeps_revisions,
            timestamps_floor,
            keeps_founding,
        } = self.continuation;
        let founding_id = Some(self.system.founding_id).filter(|_| keeps_founding);
        let system = encode(Body::System(CheckpointSystem {
            log_time_ms: self.system.log_time_ms,
            timestamps_end: self.system.timestamps_end.max(self.system.timestamps_floor),
            apply_version,
            is_restoring: true,
            backup_date_ms,
            keeps_revisions,
            timestamps_floor,
            founding_id: founding_id.unwrap_or(0),
            ..CheckpointSystem::default()
        }));
        self.sum.add(&system);
        let manifest = self.sum.seal(CheckpointManifest {
            format: format_of(apply_version),
            cluster_id: cluster,
            applied: Self::AT.0,
            term: Self::AT.1,
            digest: cluster,
            revision,
            compacted: revision,
            ..CheckpointManifest::default()
        });
        [system, encode(Body::Manifest(manifest))]
    }
}
