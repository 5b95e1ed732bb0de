//! The first start of a server without `--members`.
//!
//! Plain `conclave serve` loses its disk. If it began at revision 1 again, as etcd does, it would repeat
//! its fencing tokens. So outside of etcd's style it founds its cluster as a listed server does, from the
//! clock, and with root if it is told to. In either style, it obeys the rules of [`super::empty`].

use std::{thread, time::Duration};

use super::{
    Plan,
    empty::{self, Objection},
    member,
};
use crate::{
    config::{
        error::OptionsError,
        options::{Options, Settings},
    },
    server::{Server, ServerError, protection, startup},
    storage::{
        self, failed,
        founding::{self, Seed},
        members,
    },
};

/// The pause after the backups could not be listed.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Fails unless a server with an empty directory may found a cluster, alone or with the others of
/// `--initial-cluster`. It waits while its backups cannot be listed.
pub fn check_founding(options: &Options, plan: &Plan) -> Result<(), ServerError> {
    let (settings, others) = options.split_cluster()?;
    storage::check_neighbours(options)?;
    startup::check_files(&settings)?;
    loop {
        match empty::check(&settings, plan, plan.discovers || !others.is_empty()) {
            Err(objection @ Objection::Unreadable(_)) => tracing::warn!("waiting: {objection}"),
            checked => return judge(&settings, checked),
        }
        thread::sleep(RETRY_AFTER);
    }
}

/// Like [`check_founding`], but it fails where that waits.
pub(in crate::server) fn check_founding_once(
    settings: &Settings,
    plan: &Plan,
    has_others: bool,
) -> Result<(), ServerError> {
    judge(
        settings,
        empty::check(settings, plan, plan.discovers || has_others),
    )
}

fn judge(settings: &Settings, signs: Result<(), Objection>) -> Result<(), ServerError> {
    signs.map_err(|objection| OptionsError::Unsafe {
        what: format!("the data directory is empty, but {objection}"),
    })?;
    Ok(protection::check_founding(settings)?)
}

/// Discards a founding that a crash has interrupted, so that the directory counts as empty again.
pub fn abandon_founding(options: &Options) -> Result<(), ServerError> {
    let data_dir = options.data_dir();
    let _lock = storage::lock_if_exists(&data_dir)?;
    storage::restore::move_in(&data_dir)?;
    Ok(founding::abandon(&data_dir)?)
}

/// Makes an empty directory that of a cluster of one.
pub fn found_alone(options: &Options, plan: &Plan) -> Result<(), ServerError> {
    let settings = options.validate()?;
    startup::check_resources(&settings)?;
    let data_dir = &settings.data_dir;
    storage::make_durable(data_dir).map_err(failed(data_dir))?;
    let _lock = storage::lock_if_exists(data_dir)?;
    // Job bodies without a log are reported by the start.
    if storage::is_new(data_dir) && !storage::payloads::exist(data_dir) {
        let seed = Seed::Nothing {
            keeps_revisions: plan.keeps_revisions,
            is_beside_backups: false,
        };
        founding::stage(&settings, seed, 1)?;
        founding::commit(data_dir)?;
    }
    Ok(())
}

/// Starts a server, which finishes what [`found_alone`] has begun before it serves. If it `founds` a
/// cluster in etcd's style, it first creates root if it is told to.
pub fn start_unlisted(options: &Options, founds: bool) -> Result<Server, ServerError> {
    let data_dir = options.data_dir();
    let recorded = members::load(&data_dir).ok().flatten();
    let Some(topology) = recorded.or_else(|| Some(options.validate().ok()?.topology)) else {
        return Server::start(options);
    };
    if founds && options.access.creates_root {
        // A restart may come before the cluster has a majority.
        storage::make_durable(&data_dir)
            .and_then(|()| founding::record(&data_dir, topology.cluster, 1))
            .map_err(failed(&data_dir))?;
    }
    if founding::voters_needed(&data_dir, topology.cluster) > 0 {
        Server::start_listed(options, Vec::new(), 1, member::prepare)
    } else {
        Server::start(options)
    }
}
