//! Decides when the history of keys must make way for live data.
//!
//! Old versions of keys are in every checkpoint, so 100 MiB of them take 300 MiB of each disk.
//! Compacting frees that, but on all members and for good, while a full disk is often one machine's
//! passing trouble, such as a log file that will be rotated. So the history is compacted early only
//! if it is in the way on more than half of the voters' disks. A member that is down is not among them.

use super::{CHECKPOINTS, Disks, Mark, Member, Need, encoded_bytes};
use crate::{
    ids::{NodeId, Revision},
    keyspace::Keyspace,
    planted,
};

/// History below 1/n of a disk's reserve frees too little to be worth the revisions of watchers.
const NEGLIGIBLE_DIVISOR: u64 = 64;

/// A compaction that a leader has proposed for lack of disk space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlyCompaction {
    /// The lowest revision that stays readable.
    pub revision: Revision,
    /// Whose disks needed it.
    pub members: Vec<NodeId>,
    pub(crate) at_us: u64,
}

impl Disks {
    /// The voters on whose disks the history is in the way, if they are a majority.
    pub(crate) fn filled_by_history(&self, keyspace: &Keyspace, need: Need) -> Option<Vec<NodeId>> {
        let history = bytes_on_disk(keyspace);
        let is_filled = |it: &&Member| is_filled_by(it, history, need);
        let filled = Vec::from_iter(self.members.iter().filter(is_filled).map(|it| it.id));
        (filled.len() > planted!(CompactForOneDisk, 0, self.voters / 2)).then_some(filled)
    }
}

/// What the history takes in a member's checkpoints.
pub(super) fn bytes_on_disk(keyspace: &Keyspace) -> u64 {
    let versions = keyspace.version_count() - keyspace.len();
    CHECKPOINTS * encoded_bytes(keyspace.history_bytes(), versions)
}

/// Whether history that takes this much of a member's disk is about to stop jobs or keys there. Beyond
/// the mark for keys, it must go even if that lets no key in: locks keep adding to it, and the member
/// ends once no checkpoint fits.
fn is_filled_by(member: &Member, history: u64, need: Need) -> bool {
    let reserve = member.volumes.data.reserve_bytes;
    let headroom = |mark| i128::from(member.headroom(mark, need).checkpoints);
    // Smaller checkpoints would free no inodes.
    !member.refuses_writes
        && history > reserve / NEGLIGIBLE_DIVISOR
        && (is_in_the_way(history, headroom(Mark::Ceiling), reserve)
            || headroom(Mark::Keys) < history.min(reserve).into())
}

/// Whether history takes more than half of what the live data leaves, and less than `ample` is free.
/// It is not in the way if the live data alone exceeds the limit.
pub(crate) fn is_in_the_way(history: u64, free: i128, ample: u64) -> bool {
    free.max(0) < history.min(ample).into() && -free <= history.into()
}
