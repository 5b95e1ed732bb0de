//! Finds out which member of which cluster a starting server is: from its data directory, from the
//! members that it joins, or from its flags.

use std::{panic, thread};

use crate::{
    joining, members,
    options::{ClusterState, Options, Settings, Topology},
    peers::Dialler,
    restore,
    server::{ServerError, runtime},
    storage,
};

/// Completes the options with the members, and reads the files that they name.
pub(crate) fn settings(options: &Options) -> Result<Settings, ServerError> {
    let data_dir = options.data_dir();
    restore::move_in(&data_dir)?;
    let joins = options.initial_cluster_state == ClusterState::Existing;
    let recorded = match members::read(&data_dir, &options.name)? {
        None if joins && storage::is_new(&data_dir) => join(options)?,
        recorded => recorded,
    };
    if recorded.as_ref().is_some_and(|it| options.lists_others(it)) {
        tracing::warn!("--initial-cluster has other members than the data directory, which counts");
    }
    let settings = options.validate_with(recorded)?;
    for tls in [&settings.client_tls, &settings.peer_tls]
        .into_iter()
        .flatten()
    {
        tls.check_files()?;
    }
    if let Some(backups) = &settings.backups {
        backups.check_directory().map_err(ServerError::Backups)?;
    }
    Ok(settings)
}

/// `None` if the options name no other member.
fn join(options: &Options) -> Result<Option<Topology>, ServerError> {
    let (alone, others) = options.split_cluster()?;
    if others.is_empty() {
        return Ok(None);
    }
    let dialler = Dialler::new(alone.peer_mode, alone.peer_tls.as_ref())?;
    tracing::info!("the data directory is empty: asks the other members for its id");
    let find = || {
        let seat = joining::find_seat(alone.topology.own(), &others, &dialler);
        Ok(Some(runtime()?.block_on(seat)?))
    };
    // The caller's thread may have a runtime already, and then cannot block on another.
    let found = thread::scope(|scope| scope.spawn(find).join());
    found.unwrap_or_else(|panic| panic::resume_unwind(panic))
}
