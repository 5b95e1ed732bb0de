//! Settings for periodic snapshots.

use std::{num::NonZeroUsize, path::PathBuf, time::Duration};

/// Where and how often a member saves snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backups {
    /// The directory, which is created if it does not exist, or an `s3://` URL.
    pub directory: PathBuf,
    /// The interval between snapshots.
    pub interval: Duration,
    /// How many of this member's snapshots to retain. With `NonZeroUsize::MAX`, none is deleted.
    pub keep: NonZeroUsize,
}
