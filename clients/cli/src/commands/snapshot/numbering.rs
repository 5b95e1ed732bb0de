//! The flags that choose where a restored cluster's revisions and timestamps continue.

use clap::{Args, value_parser};
use conclave_server::storage::restore::{COUNTER_BITS, Numbering, RAISE_MAX, Revisions};

use crate::common::{
    date,
    failure::{Failure, USAGE},
    output,
};

/// Far below the revisions that a later restore chooses by the clock.
const BUMP_MAX: u64 = 1_000_000_000_000;
/// Beyond this, a number is probably in another unit, such as Unix nanoseconds.
const AHEAD_MS_MAX: u64 = 3_653 * 24 * 3_600_000;

#[derive(Clone, Debug, Args)]
pub(super) struct NumberingArgs {
    /// Continue with revisions of 15 digits. Needed if an earlier release has restored this file or
    /// a later one of its cluster, and clients have seen such tokens.
    #[arg(long)]
    large_revisions: bool,
    /// Continue at the snapshot's next revision, for a planned move. Revisions and fencing tokens
    /// repeat unless all writes had stopped before the snapshot.
    #[arg(long, conflicts_with = "large_revisions")]
    keep_revisions: bool,
    /// With --keep-revisions, skip this many revisions. It is ignored otherwise, since the restore
    /// then skips enough by itself.
    #[arg(long, value_name = "N")]
    bump_revision: Option<u64>,
    /// Issue only timestamps above this one. Needed if the old cluster's were ahead of the clock.
    #[arg(long, value_name = "TIMESTAMP", value_parser = value_parser!(u64).range(1..=RAISE_MAX))]
    min_timestamp: Option<u64>,
    /// Accept a --min-timestamp that is more than ten years ahead.
    #[arg(long, requires = "min_timestamp")]
    force: bool,
}

impl NumberingArgs {
    pub(super) fn resolve(&self) -> Result<Numbering, Failure> {
        let skipped_revisions = self.bump_revision.unwrap_or(0);
        if self.keep_revisions && skipped_revisions > BUMP_MAX {
            let message = format!("--bump-revision must be at most {BUMP_MAX}");
            return Err(Failure::new(USAGE, message));
        }
        let floor_ms = self.min_timestamp.unwrap_or(0) >> COUNTER_BITS;
        let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        if floor_ms > now_ms + AHEAD_MS_MAX && !self.force {
            let time = date::show(floor_ms);
            let message =
                format!("--min-timestamp stands for {time}; add --force if that is intended");
            return Err(Failure::new(USAGE, message));
        }
        Ok(Numbering {
            revisions: match (self.keep_revisions, self.large_revisions) {
                (true, _) => Revisions::Kept,
                (_, true) => Revisions::Large,
                _ => Revisions::Short,
            },
            skipped_revisions,
            timestamps_floor: self.min_timestamp.map_or(0, |it| it + 1),
        })
    }

    /// Reports what the flags have done, while the operator can still restore again.
    pub(super) fn warn(&self, saved_revision: u64) {
        if self.keep_revisions {
            let last = saved_revision + self.bump_revision.unwrap_or(0);
            output::report_line(&format!(
                "revisions continue after {last}; job IDs and fencing tokens repeat if the old \
                 cluster went further, so its writes must have stopped"
            ));
        }
        if let Some(timestamp) = self.min_timestamp {
            let time = date::show(timestamp >> COUNTER_BITS);
            output::report_line(&format!(
                "timestamps continue above {timestamp}, which stands for {time}"
            ));
        }
    }
}
