//! `conclave serve --check`: reports what a start would refuse, without starting.
//!
//! A package is upgraded under three running members. If their settings no longer pass, nothing shows
//! that until a power cut makes all three refuse together. So the check works beside a running member: it
//! binds no address, and asks that member what it would otherwise read from its directory. It also fails
//! if a member would start, but turn the clients of other hosts away.

use super::{
    ServerError,
    formation::{self, Plan},
    protection, startup,
};
use crate::{
    config::options::{Address, ClusterState, Options, Settings},
    storage::{self, StorageError, members, restore},
};

/// Checks the settings, and the files that they name. If a member runs, `has_users` may be called with its
/// client addresses, to ask it whether authentication is enabled.
pub fn check(
    options: &Options,
    plan: &Plan,
    has_users: impl FnOnce(&[Address]) -> Option<bool>,
) -> Result<(), ServerError> {
    let settings = settings(options, plan)?;
    startup::check_files(&settings)?;
    startup::logins(&settings)?;
    let checked = match storage::lock_if_exists(&settings.data_dir) {
        Ok(_lock) if storage::is_new(&settings.data_dir) && must_found(options, plan) => {
            let has_others = plan.members.is_empty() && !options.split_cluster()?.1.is_empty();
            return formation::check_founding_once(&settings, plan, has_others);
        }
        Ok(_lock) => protection::check_with(&settings, || restore::has_users(&settings)),
        Err(StorageError::InUse { .. }) => {
            protection::check_with(&settings, || has_users(&settings.listen_client))
        }
        Err(error) => return Err(error.into()),
    };
    Ok(checked?)
}

/// Whether an empty directory leads to an empty cluster. A server with others on its list may join them.
fn must_found(options: &Options, plan: &Plan) -> bool {
    let has_source = plan.must_join || plan.restore_from.is_some() || plan.members.len() > 1;
    !has_source && options.initial_cluster_state == ClusterState::New
}

fn settings(options: &Options, plan: &Plan) -> Result<Settings, ServerError> {
    let mut options = formation::with_listed_address(options, plan)?;
    let recorded = members::read(&options.data_dir(), &options.name)?;
    if !plan.members.is_empty() {
        options.initial_cluster.clear();
        let listed = plan.members.iter().filter(|_| recorded.is_none());
        options.initial_cluster.extend(listed.cloned());
    }
    Ok(match recorded {
        Some(_) => options.validate_with(recorded)?,
        None => options.split_cluster()?.0,
    })
}
