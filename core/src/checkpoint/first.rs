//! The first checkpoint of a cluster that is made from the data of another one.

use bytes::Bytes;
use conclave_proto::internal::{
    CheckpointAuth, CheckpointManifest, CheckpointSystem, checkpoint_record::Record as Body,
};

use super::records::{FORMAT, Sum, encode};
use crate::{
    APPLY_VERSION,
    ids::{Index, Revision, Term},
};

/// Turns the records of the old cluster into those of the new one, one at a time. The result
/// depends on nothing but its inputs, so each member can make it by itself.
#[derive(Debug, Default)]
pub struct FirstCheckpoint {
    sum: Sum,
    system: CheckpointSystem,
}

impl FirstCheckpoint {
    /// The entry after which the log of the new cluster begins, and its term.
    pub const AT: (Index, Term) = (1, 1);

    /// The record to store. `None` for what stays behind: history, members and alarms.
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

    /// The last records. `revision` is the newest one of the old cluster.
    pub fn finish(mut self, cluster: u64, revision: Revision) -> [Bytes; 2] {
        let system = encode(Body::System(CheckpointSystem {
            log_time_ms: self.system.log_time_ms,
            timestamps_end: self.system.timestamps_end,
            apply_version: APPLY_VERSION,
            is_restoring: true,
            ..CheckpointSystem::default()
        }));
        self.sum.add(&system);
        let manifest = self.sum.seal(CheckpointManifest {
            format: FORMAT,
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
