//! Stops a member at once when its data turns out not to be the cluster's.
//!
//! A normal stop lets clients finish their requests and hands the leadership over. That would be
//! wrong for a machine that was reverted to last week's image, for example: each further lock that
//! it grants may have a holder in the real cluster.

use std::{future::pending, io, path::Path, sync::Arc, time::Duration};

use conclave_core::{
    cluster_formation::{Identity, Rivals},
    ids::NodeId,
    replica::{Fatal, Role},
};
use tokio::{task, time};

use super::{ServerError, WATCH_EVERY};
use crate::{node::context::ServiceContext, storage::failed};

/// How often a starting member checks whether it leads. Short, since a sole voter leads within
/// milliseconds, and its clients wait for that.
const LEADS_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why a member must stop at once.
#[derive(Debug)]
pub(super) enum Halt {
    /// A cluster knows this member, under this ID, with another data directory.
    Replaced(NodeId),
    /// It is a sole voter whose cluster has gone on, or beside which another one serves.
    Yielded(Rivals),
    /// The path of its data directory leads elsewhere.
    Moved(io::Error),
}

impl Halt {
    /// The error of a server that has no list, and so cannot wait or join again.
    pub(super) fn into_error(self, data_dir: &Path) -> ServerError {
        let reason = match self {
            Self::Replaced(node) => return Fatal::Replaced { node }.into(),
            Self::Moved(error) => error,
            Self::Yielded(_) => io::Error::other(
                "it is older than what another member knows of this one, as after a machine was \
                 reverted to an image; move it away, and add this server to the cluster again; if \
                 the other members are obsolete instead, stop them",
            ),
        };
        failed(data_dir)(reason).into()
    }
}

/// Resolves when one of the causes occurs that need no list.
pub(super) async fn watch(context: Arc<ServiceContext>) -> Halt {
    tokio::select! {
        node = context.peers.replaced() => Halt::Replaced(node),
        error = moved(&context) => Halt::Moved(error),
        () = outdated(&context) => Halt::Yielded(Rivals::outdated()),
    }
}

async fn moved(context: &ServiceContext) -> io::Error {
    loop {
        time::sleep(WATCH_EVERY).await;
        let directory = Arc::clone(&context.peers.directory);
        // Network storage may hang, and this thread also accepts connections and signals.
        match task::spawn_blocking(move || directory.checked_path().map(drop)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error,
            Err(_) => pending().await,
        }
    }
}

async fn outdated(context: &ServiceContext) {
    let mut versions = context.peers.newer_configurations();
    while !is_outdated(context).await {
        // Cannot fail, since the context owns the sender.
        versions.changed().await.ok();
    }
}

/// Whether a peer has shown that this sole voter has lost some of its log.
pub(super) async fn is_outdated(context: &ServiceContext) -> bool {
    let version = *context.peers.newer_configurations().borrow();
    if version == 0 {
        return false;
    }
    until_settled(context).await;
    identity(context).is_outdated_by(version)
}

/// This member, with its current cluster configuration.
pub(super) fn identity(context: &ServiceContext) -> Identity {
    Identity {
        cluster: context.settings.topology.cluster,
        node: context.settings.topology.own().id,
        roster: (*context.handle.status().roster).clone(),
    }
}

/// Waits until this member either leads with the newest cluster configuration of its log, or has
/// fellow voters.
///
/// A crash may have come between a change of the members and the write of `members.json`. The
/// member then starts as a sole voter, and finds the change only when it commits its log.
pub(super) async fn until_settled(context: &ServiceContext) {
    let own = context.settings.topology.own().id;
    let last = context.handle.status().last;
    loop {
        let status = context.handle.status();
        if !status.roster.voters().eq([own])
            || status.role == Role::Leader && status.committed >= last
        {
            return;
        }
        time::sleep(LEADS_POLL_INTERVAL).await;
    }
}
