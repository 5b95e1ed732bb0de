//! Refuses a start on old data that would end badly, while the old release can still return.
//!
//! This release serves only from [`APPLY_VERSION_SERVED_MIN`], and rejects peers that lack it.
//! Suppose that an operator replaces the members of 0.1.6 one at a time. The first would never join
//! the other two, and stopping the second would stop the cluster. So the first exits at once, before
//! it has written an entry or a checkpoint.
//!
//! The rule: a member whose own data is below that version exits if it is to hold the upgrade, or if
//! the voters that are too old deny it a majority. Any other member only rejects such peers, or one
//! forgotten machine could stop an upgraded cluster.

use std::collections::BTreeMap;

use conclave_core::{apply_version::APPLY_VERSION_SERVED_MIN, log::Recovered};
use futures_util::{StreamExt as _, stream::FuturesUnordered};

use super::{ServerError, startup::block_on};
use crate::{
    config::options::{Member, Settings},
    peers::{Dialler, runs_old_release},
    releases::{self, OLDEST_PEER},
    storage::{self, Storage},
};

/// Applies that rule to a member that has opened its data directory.
pub(super) fn check(settings: &Settings, storage: &Storage) -> Result<(), ServerError> {
    let version = storage.apply_version(&settings.data_dir)?;
    if version >= Some(APPLY_VERSION_SERVED_MIN) {
        return Ok(());
    }
    if let Some(version) = version {
        storage::check_hold(settings, version)?;
    }
    let dialler = Dialler::new(settings.peer_mode, settings.peer_tls.as_ref())?;
    if let Some(names) = block_on(old_voters_that_block(
        settings,
        &dialler,
        &storage.recovered,
    ))? {
        let remedy = releases::rejection_of(&names.join(", "));
        return Err(ServerError::OldPeers(remedy));
    }
    if let Some(from) = version {
        tracing::warn!(
            from,
            "the data has an old apply version, so this member serves no client until the cluster has \
             switched to version {APPLY_VERSION_SERVED_MIN}; a leader of this release does that at \
             once, whatever other members hold, and no release before {OLDEST_PEER} can return then"
        );
    }
    Ok(())
}

/// The names of the voters that are too old, if they deny the others a majority. It returns as soon
/// as that is decided, so a silent minority delays no start.
async fn old_voters_that_block<'a>(
    settings: &'a Settings,
    dialler: &Dialler,
    log: &Recovered,
) -> Option<Vec<&'a str>> {
    let topology = &settings.topology;
    let roster = topology.membership();
    let others = || topology.others().filter(|it| roster.is_voter(it.id));
    let mut suspects = BTreeMap::from_iter(others().map(|it| (it.id, it.name.as_str())));
    let ask = async |peer: &Member| {
        (
            peer.id,
            runs_old_release(dialler, &peer.peer_url, log).await,
        )
    };
    let mut responses = FuturesUnordered::from_iter(others().map(ask));
    while !roster.has_majority(|voter| !suspects.contains_key(&voter)) {
        match responses.next().await {
            Some((_, true)) => {}
            Some((peer, false)) => drop(suspects.remove(&peer)),
            None => return Some(suspects.into_values().collect()),
        }
    }
    None
}
