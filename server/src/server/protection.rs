//! Refuses a start that would leave the data open, as far as that is safe to decide at a start.
//!
//! An operator upgrades a cluster without users, and has not read the changelog. If the first member
//! started and turned its clients away, that would be an outage. So it exits with the line to add, before
//! it has changed its directory, while the other two go on.
//!
//! Every start judges the settings by [`crate::config::exposure`]. The users count only at the first start
//! on the directory of an earlier release, and when a cluster is founded. At any later start they must
//! not, or a power cut after `auth disable` would keep all members down.

use crate::{
    config::{error::OptionsError, options::Settings},
    storage::{self, restore},
};

/// Checks a start. The caller holds the directory's lock.
pub(super) fn check(settings: &Settings) -> Result<(), OptionsError> {
    let is_upgrade = storage::is_of_earlier_release(&settings.data_dir);
    check_with(settings, || {
        is_upgrade.then(|| restore::has_users(settings))?
    })
}

/// Judges the settings, and calls `has_users` only if its result matters.
pub(super) fn check_with(
    settings: &Settings,
    has_users: impl FnOnce() -> Option<bool>,
) -> Result<(), OptionsError> {
    let matters = settings.open_client_address().is_some() || settings.admits_clients_as_peers();
    settings.check_exposure(matters.then(has_users).flatten())
}

/// Checks the founding of an empty cluster.
pub(super) fn check_founding(settings: &Settings) -> Result<(), OptionsError> {
    settings.check_exposure(Some(settings.access.creates_root))
}
