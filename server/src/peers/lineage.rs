//! Distinguishes clusters with the same ID: two restores of one snapshot, or two bootstraps with
//! the same flags.
//!
//! A member's *lineage* is the incarnation of every data directory that it knows of. Members
//! compare lineages in the handshake and persist their union before exchanging any message.
//! `docs/internals/decisions/lineage.md` explains why this keeps two histories apart.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use conclave_core::{ids::NodeId, log::Recovered, roster::Roster};
use conclave_proto::internal::{Directory, PeerFrame, StoredLineage};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::storage::{self, LINEAGE};

/// The first known incarnation of each member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lineage(BTreeMap<NodeId, u64>);

impl Lineage {
    /// The lineage of a first frame's sender, with the directories in its cluster configuration.
    pub(super) fn of_sender(frame: &PeerFrame) -> Self {
        let members = frame.roster.iter().flat_map(|it| &it.seats);
        Self::from_schema(&frame.lineage).with(members.map(|it| (NodeId(it.node), it.incarnation)))
    }

    fn from_schema(directories: &[Directory]) -> Self {
        Self::default().with(
            directories
                .iter()
                .map(|it| (NodeId(it.node), it.incarnation)),
        )
    }

    pub(super) fn to_schema(&self) -> Vec<Directory> {
        let directory = |(node, incarnation): (&NodeId, &u64)| Directory {
            node: node.0,
            incarnation: *incarnation,
        };
        self.0.iter().map(directory).collect()
    }

    fn with(mut self, more: impl IntoIterator<Item = (NodeId, u64)>) -> Self {
        for (node, incarnation) in more.into_iter().filter(|(_, it)| *it != 0) {
            self.0.entry(node).or_insert(incarnation);
        }
        self
    }

    /// Whether the member is known with a different data directory.
    pub(super) fn contradicts(&self, node: NodeId, incarnation: u64) -> bool {
        self.0.get(&node).is_some_and(|known| *known != incarnation)
    }

    /// Whether the member is known with this data directory.
    pub(super) fn confirms(&self, node: NodeId, incarnation: u64) -> bool {
        self.0.get(&node) == Some(&incarnation)
    }

    /// Whether both can belong to one cluster. Agreement on most members outweighs a conflict: a
    /// member may have first seen a founder after that founder lost its directory.
    pub(super) fn is_compatible(&self, other: &Self) -> bool {
        let shared = || self.0.iter().filter(|(id, _)| other.0.contains_key(id));
        let equal = shared().filter(|(id, it)| other.0[id] == **it).count();
        let all = self.0.len() + other.0.len() - shared().count();
        equal == shared().count() || 2 * equal > all
    }
}

/// This member's lineage and its file.
#[derive(Debug)]
pub(super) struct LineageFile {
    path: PathBuf,
    /// Seeds the checksum, so that the file is valid only with the log it was written for.
    incarnation: u64,
    lineage: Lineage,
}

impl LineageFile {
    /// Without a valid file, starts from the log and cluster configuration. Peers supply the rest.
    pub(super) fn open(data_dir: &Path, log: &Recovered, configured: &Roster) -> Self {
        let (node, incarnation) = (log.identity.node, log.identity.incarnation);
        let path = data_dir.join(LINEAGE);
        let stored = fs::read(&path).ok().and_then(|it| decode(&it, incarnation));
        if stored.is_none() && path.exists() {
            tracing::warn!(file = %path.display(), "ignoring a corrupt file; it will be rebuilt");
        }
        // Several directories may compete for an unstarted member's ID; the leader picks one.
        let own = configured.is_voter(node).then_some((node, incarnation));
        // One of the incarnations in the log may be a wiped directory, so use them only if the rest
        // outweigh it.
        let met = &log.membership.incarnations;
        let met = (2 * met.len() > log.membership.voters.len()).then(|| met.clone());
        let lineage = Lineage::default()
            .with(own)
            .with(
                configured
                    .seats
                    .iter()
                    .map(|(id, it)| (*id, it.incarnation)),
            )
            .with(stored.unwrap_or_default().0)
            .with(met.unwrap_or_default());
        Self {
            path,
            incarnation,
            lineage,
        }
    }

    pub(super) fn get(&self) -> &Lineage {
        &self.lineage
    }

    /// Durably merges a peer's lineage. Writes only if it changes.
    pub(super) fn merge(&mut self, theirs: Lineage) -> io::Result<()> {
        let merged = self.lineage.clone().with(theirs.0);
        if merged != self.lineage {
            storage::replace_file(&self.path, &encode(&merged, self.incarnation))?;
            self.lineage = merged;
        }
        Ok(())
    }
}

fn encode(lineage: &Lineage, seed: u64) -> Vec<u8> {
    let directories = lineage.to_schema();
    let mut bytes = StoredLineage { directories }.encode_to_vec();
    bytes.extend(xxh3_64_with_seed(&bytes, seed).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8], seed: u64) -> Option<Lineage> {
    let (body, checksum) = bytes.split_last_chunk()?;
    let stored = StoredLineage::decode(body).ok()?;
    (u64::from_le_bytes(*checksum) == xxh3_64_with_seed(body, seed))
        .then(|| Lineage::from_schema(&stored.directories))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter per member for its directory; `.` is unknown.
    fn lineage(letters: &str) -> Lineage {
        let incarnations = letters.bytes().map(|letter| u64::from(letter - b'.'));
        Lineage::default().with((1..).map(NodeId).zip(incarnations))
    }

    #[test]
    fn only_directories_of_one_bootstrap_are_compatible() {
        for (one, other, expected, case) in [
            ("a..", ".a.", true, "the first handshake"),
            ("aaaa.", "....a", true, "a late founder"),
            ("aaa", "", true, "a new member, or an old version"),
            ("aaa", "aab", true, "one has met an emptied founder"),
            ("aaa", "..b", false, "the emptied founder itself"),
            ("aaaaa", "bbbb.", false, "a leftover of another restore"),
            ("aaa..", "b..bb", false, "restored alone and grown, twice"),
            ("aaaaabb", "b....bb", false, "two have greeted both at once"),
        ] {
            let (one, other) = (lineage(one), lineage(other));
            assert_eq!(one.is_compatible(&other), expected, "{case}");
            assert_eq!(other.is_compatible(&one), expected, "{case}");
        }
    }

    #[test]
    fn a_file_that_is_corrupt_or_from_another_directory_is_ignored() {
        let bytes = encode(&lineage("a.b"), 7);
        assert_eq!(decode(&bytes, 7), Some(lineage("a.b")));
        assert_eq!(decode(&bytes, 8), None);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(decode(&flipped, 7), None);
            assert_eq!(decode(&bytes[..at], 7), None);
        }
    }
}
