//! Runs the server as a member, and finishes founding or joining.
//!
//! A member may find out only while it runs that it must not: an operator has removed it, or its
//! data is not the real cluster's. A server with `--members` must then stop serving, but may be
//! able to join again without an operator. So it does not exit. It goes back to being an applicant,
//! which is a server that is not running as a member, and [`End`] tells the applicant why:
//!
//! ```text
//! LocalState::open ---> applicant --- StartParameters ---> member
//!        ^                                                   |
//!        +----------------------- End -----------------------+
//! ```
//!
//! For example, `c` is removed while it is down. If no listed server responds when it restarts, it
//! resumes as a member. A peer later tells it of its removal, so it ends with [`End::Rejected`].
//! The applicant then waits until an operator adds `c` again, and sets the old files aside. A member that a
//! peer knows with another data directory ends likewise, after marking its own as `replaced`.
//!
//! Some steps of founding and joining need a running member, so they happen here, in this order:
//!
//! 1. A sole voter looks for [`rivals`] before it serves.
//! 2. A founder creates the user root, if it was told to, before any other server may join.
//! 3. A new cluster serves once a majority of the list votes. The file `founding` is then removed.
//! 4. Once the member votes, is ready and has all job bodies, it deletes the files that were set
//!    aside. Until then, they might be the last copy of something.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

use conclave_core::{
    cluster_formation::{Listed, Rivals, voters_needed},
    replica::Fatal,
};
use tokio::{
    task,
    time::{self, Instant},
};

use super::{
    Plan, advice,
    founder::{self, Staged},
    local_state::LocalState,
    rivals,
};
use crate::{
    api::{
        etcd::{Etcd, create_root},
        http,
    },
    config::options::{Options, RootPassword, Url},
    node::{caller, context::ServiceContext},
    server::{
        HEALTH_EVERY, Server, ServerError, WATCH_EVERY,
        halt::{self, Halt},
        shutdown::Requests,
        systemd,
    },
    storage::{self, failed, founding, learner, members, removed},
    wall_clock,
};

/// How long a founder waits for voters before it warns, and how often it repeats that. Servers that
/// start together join sooner.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// What the applicant hands over once the server may start as a member.
#[derive(Debug)]
pub(super) struct StartParameters {
    options: Options,
    entries: Vec<Listed>,
    voters_needed: usize,
    list: Vec<(String, Url)>,
    /// What the cluster begins with, if this server has just founded it.
    founded: Option<Staged>,
}

/// Why a member has ended, other than by an error or a shutdown. It decides what the applicant does
/// next.
#[derive(Debug)]
pub(super) enum End {
    /// The member was removed while it served. Joining again would undo what the operator wants, so
    /// the server stays idle.
    Removed,
    /// The member had been removed before it saw a leader, or the cluster knows it with another
    /// data directory. The server applies afresh, as it does at its first start.
    Rejected,
    /// The member was the only voter, and has stopped because another cluster serves on its list,
    /// or because its data is outdated. The server keeps its files, and waits while that holds.
    Yielded(Rivals),
}

impl StartParameters {
    /// Consumes `local`, which unlocks the data directory so that the member can lock it.
    pub(super) fn new(local: LocalState, founded: Option<Staged>) -> Result<Self, ServerError> {
        let mut options = local.options.clone();
        let data_dir = local.data.unreplaced()?;
        learner::forget(data_dir).map_err(failed(data_dir))?;
        let mut awaited = 0;
        if local.directory.is_some()
            && let Some(recorded) = members::load(data_dir)?
        {
            options.initial_cluster.clear();
            // A shorter list is how an operator gives up on servers that never came.
            let needed = voters_needed(local.list.len());
            awaited = founding::voters_needed(data_dir, recorded.cluster).min(needed);
            let own = &recorded.own().peer_url;
            if local
                .listed_url()
                .is_none_or(|it| !it.is_same_endpoint(own))
            {
                tracing::warn!("{}", advice::unlisted(&local, own));
            }
        }
        Ok(Self {
            entries: local.entries(),
            voters_needed: awaited,
            list: local.list,
            options,
            founded,
        })
    }
}

pub(super) fn run(
    parameters: StartParameters,
    plan: &Plan,
    shutdown: &mut Requests,
) -> Result<End, ServerError> {
    let StartParameters {
        list,
        options,
        entries,
        voters_needed,
        founded,
    } = parameters;
    let server = Server::start_listed(&options, entries, voters_needed, prepare)?;
    let context = Arc::clone(&server.context);
    systemd::notify("STATUS=");
    report_founding(&context, plan, founded);
    let halt = async {
        tokio::select! {
            halt = halt::watch(Arc::clone(&context)) => halt,
            halt = rivals::watch(&context, &list) => halt,
        }
    };
    let data_dir = options.data_dir();
    let node = match server.run(shutdown, halt) {
        Ok(None) if context.handle.status().leaders_seen.0 > 0 => return Ok(End::Removed),
        Ok(None) => return Ok(End::Rejected),
        Ok(Some(Halt::Yielded(rivals))) => return Ok(End::Yielded(rivals)),
        Ok(Some(Halt::Replaced(node))) | Err(ServerError::Fatal(Fatal::Replaced { node })) => node,
        Ok(Some(halt)) => return Err(halt.into_error(&data_dir)),
        Err(error) => return Err(error),
    };
    tracing::warn!(member = %node, "the cluster knows this member with another data directory");
    let checked = context.peers.directory.checked_path();
    checked
        .and_then(|it| storage::mark_replaced(it, node))
        .map_err(failed(&data_dir))?;
    Ok(End::Rejected)
}

/// Logs what a cluster that was just `founded` began with, and sets the metrics for that.
fn report_founding(context: &ServiceContext, plan: &Plan, founded: Option<Staged>) {
    let settings = &context.settings;
    let beside_backups_ms =
        founding::beside_backups_ms(&settings.data_dir, settings.topology.cluster);
    context
        .metrics
        .founded_beside_backups_ms
        .store(beside_backups_ms, Ordering::Relaxed);
    match founded {
        Some(Staged::Restored(name, saved_at)) => report_restore(context, &name, saved_at),
        Some(Staged::Empty(others)) if !others.is_empty() => tracing::error!(
            pattern = plan.restore_from,
            "all listed servers were empty: founded an empty cluster, since no snapshot matches \
             --restore-from, but {}; to restore one, stop all servers, move their data directories \
             away, and correct --restore-from",
            founder::describe(&others)
        ),
        Some(Staged::Empty(_)) if plan.restore_from.is_some() => tracing::warn!(
            pattern = plan.restore_from,
            "all listed servers were empty, and no snapshot matches: founded an empty cluster"
        ),
        Some(Staged::Empty(_)) => {
            tracing::info!("all listed servers were empty: founded an empty cluster");
        }
        None => {}
    }
}

fn report_restore(context: &ServiceContext, snapshot: &str, saved_at: SystemTime) {
    let age_s = saved_at.elapsed().unwrap_or_default().as_secs();
    let metrics = &context.metrics;
    metrics.restored_age.store(age_s, Ordering::Relaxed);
    metrics
        .restored_at
        .store(wall_clock::now_ms() / 1_000, Ordering::Relaxed);
    tracing::warn!(
        snapshot,
        age_s,
        "all listed servers were empty: founded a cluster from a snapshot; later writes are lost"
    );
}

/// Runs before this member adds any starting server. A founder thus creates root while it is alone,
/// so that no member ever serves without authentication.
pub(super) async fn prepare(context: Arc<ServiceContext>) {
    context.peers.started().await;
    let is_founder = context.peers.voters_needed() > 0 && context.settings.topology.version == 0;
    let access = &context.settings.access;
    if let Some(RootPassword(password)) = &access.root_password
        && access.creates_root
        && is_founder
    {
        let etcd = Etcd(Arc::clone(&context));
        // In etcd's style, all founders do this, and may get in each other's way.
        while let Err(error) = caller::as_member(create_root(&etcd, password)).await {
            tracing::info!(
                error = error.into_status().message(),
                "cannot create root yet"
            );
            time::sleep(HEALTH_EVERY).await;
        }
    }
    tokio::spawn(async move {
        finish_founding(&context).await;
        delete_former_files(&context).await;
    });
}

async fn finish_founding(context: &ServiceContext) {
    let needed = context.peers.voters_needed();
    let mut warned_at = Instant::now();
    while context.handle.status().roster.voters().count() < needed {
        if warned_at.elapsed() >= WARN_EVERY {
            warned_at = Instant::now();
            tracing::warn!(
                "waiting: this new cluster serves once {needed} of its servers vote; start the \
                 others and see their logs, or restart with a shorter --members"
            );
        }
        time::sleep(WATCH_EVERY).await;
    }
    let checked = context.peers.directory.checked_path();
    if let Err(error) = checked.and_then(|it| founding::record(it, 0, 0)) {
        tracing::warn!(%error, "cannot remove the file `founding` from the data directory");
    }
    context.peers.finish_founding();
}

/// Deletes the files of the former member on this server, once this member votes, is ready and has
/// all job bodies.
async fn delete_former_files(context: &ServiceContext) {
    let has_bodies = || context.bodies.store.usage().missing == 0;
    while !(context.votes() && http::is_ready(context).await.is_ok() && has_bodies()) {
        time::sleep(HEALTH_EVERY).await;
    }
    let directory = Arc::clone(&context.peers.directory);
    let cluster = context.settings.topology.cluster;
    let delete = move || removed::delete(directory.checked_path()?, cluster);
    if let Ok(Err(error)) = task::spawn_blocking(delete).await {
        tracing::warn!(%error, "cannot delete the files of the removed member");
    }
}
