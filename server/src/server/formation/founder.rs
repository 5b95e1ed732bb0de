//! Prepares the data directory of a new cluster, from a snapshot if there is one.

use std::{
    error::Error,
    iter,
    sync::Arc,
    time::{Duration, SystemTime},
};

use conclave_core::cluster_formation::voters_needed;
use tokio::{
    task,
    time::{self, Instant},
};

use super::{Plan, empty, lobby::Lobby, local_state::LocalState};
use crate::{
    config::options::ClusterState,
    storage::{
        former_holders,
        founding::{self, Seed},
        snapshot::{
            Snapshot,
            source::{self, Newest},
        },
    },
};

/// How long a founder listens for members of a former cluster. They dial a new listener within this
/// time, which is their longest reconnect backoff plus a connect timeout.
const FORMER_PEERS_WITHIN: Duration = Duration::from_millis(1_500);
/// An attempt may be a large download. So the pause after it is as long as all failed ones
/// together, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// The settings that forbid founding any empty cluster.
const EXPECTS_DATA: &str = "--initial-cluster-state=existing and any --join";

/// What a cluster that is ready to be committed begins with.
#[derive(Debug)]
pub(super) enum Staged {
    /// The snapshot with this name, which was saved at this time.
    Restored(String, SystemTime),
    /// Nothing, although the folder of `--restore-from` may have these other snapshots.
    Empty(Vec<String>),
}

#[derive(Debug, Default)]
pub(super) struct Founder {
    pub(super) staged: Option<Staged>,
    /// Why the last attempt failed, and when to make the next.
    failure: Option<(String, Instant)>,
    spent: Duration,
}

impl Founder {
    /// Sets `staged`, or returns why the server must wait. With an `objection`, it only restores.
    pub(super) async fn stage(
        &mut self,
        local: &LocalState,
        plan: &Plan,
        lobby: &Lobby,
        objection: Option<String>,
    ) -> Result<(), String> {
        let began = Instant::now();
        if let Some((reason, _)) = self.failure.as_ref().filter(|it| began < it.1) {
            return Err(reason.clone());
        }
        let staged = attempt(local, plan, lobby, objection).await;
        self.spent += began.elapsed();
        let retry_at = Instant::now() + self.spent.min(PAUSE_MAX);
        self.failure = staged.as_ref().err().map(|it| (it.clone(), retry_at));
        self.staged = Some(staged?);
        lobby.note_progress();
        Ok(())
    }
}

async fn attempt(
    local: &LocalState,
    plan: &Plan,
    lobby: &Lobby,
    objection: Option<String>,
) -> Result<Staged, String> {
    let began = Instant::now();
    if let Some(location) = &plan.restore_from {
        lobby.stay(&format!("all listed servers are empty: reading {location}"));
    }
    let newest = find(local, plan, objection).await?;
    let staged = write(local, plan, newest).await?;
    time::sleep_until(lobby.opened_at().unwrap_or(began) + FORMER_PEERS_WITHIN).await;
    if matches!(staged, Staged::Restored(..)) {
        lobby.stay("giving the lock holders of the lost cluster 30 seconds to notice");
        time::sleep_until(began + former_holders::WAIT_MIN).await;
    }
    Ok(staged)
}

/// What to begin with, or why the settings forbid that.
async fn find(
    local: &LocalState,
    plan: &Plan,
    objection: Option<String>,
) -> Result<Newest, String> {
    let settings = &local.settings;
    let found = match plan.restore_from.clone() {
        Some(location) => {
            // With --restore-foreign, the newest is wanted, whoever has saved it.
            let own = Some(local.list.clone()).filter(|_| !plan.restores_foreign);
            blocking(move || source::newest(&location, &own.unwrap_or_default())).await
        }
        None => Ok(Newest::Unmatched(Vec::new())),
    };
    let expects_data = settings.cluster_state == ClusterState::Existing || plan.must_join;
    let is_strict = plan.is_strict && !empty::is_ordered(plan);
    match found {
        Err(error) => Err(format!(
            "all listed servers are empty, but --restore-from cannot be read: {error}; repair \
             that, name another snapshot, or remove the setting to found an empty cluster"
        )),
        Ok(Newest::Unmatched(others)) if !others.is_empty() && (is_strict || expects_data) => {
            Err(format!(
                "all listed servers are empty, and no snapshot matches --restore-from, but {}; \
                 correct --restore-from, or, to found an empty cluster, {}",
                describe(&others),
                if expects_data {
                    format!("remove {EXPECTS_DATA}")
                } else {
                    format!("add {}", empty::override_line())
                }
            ))
        }
        Ok(Newest::Unmatched(_)) if expects_data => Err(format!(
            "all listed servers are empty, and there is no snapshot; mount their volumes, name a \
             snapshot in --restore-from, or remove {EXPECTS_DATA} to found an empty cluster"
        )),
        Ok(Newest::Found(found))
            if is_foreign(local, &found.snapshot) && !plan.restores_foreign =>
        {
            Err(format!(
                "all listed servers are empty, but {} is the backup of a cluster with other members ({}); \
                 correct --restore-from, or add CONCLAVE_RESTORE_FOREIGN=true to restore it as a copy, \
                 and also CONCLAVE_KEEP_FOUNDING=true if these servers replace that cluster",
                found.name,
                found.snapshot.members().join(",").escape_debug()
            ))
        }
        Ok(found) => match (&found, objection) {
            (Newest::Unmatched(_), Some(objection)) => {
                Err(format!("all listed servers are empty, but {objection}"))
            }
            _ => Ok(found),
        },
    }
}

fn is_foreign(local: &LocalState, snapshot: &Snapshot) -> bool {
    let listed = local.list.iter().map(|(name, url)| (name.as_str(), url));
    snapshot.founding_id() != 0 && !snapshot.shares_a_member(listed)
}

/// Describes the snapshots that do not match, of which there must be some.
pub(super) fn describe(others: &[String]) -> String {
    let example = others.last().map_or("", String::as_str).escape_debug();
    match others.len() {
        1 => format!("its folder has the snapshot {example}"),
        count => format!("its folder has {count} others, such as {example}"),
    }
}

async fn write(local: &LocalState, plan: &Plan, newest: Newest) -> Result<Staged, String> {
    let keeps_revisions = plan.keeps_revisions;
    let needed = voters_needed(plan.members.len());
    let settings = local.settings.clone();
    let data = Arc::clone(&local.data);
    let staged = match &newest {
        Newest::Found(it) => Staged::Restored(it.name.clone(), it.saved_at),
        Newest::Unmatched(others) => Staged::Empty(others.clone()),
    };
    let keeps_founding = local.options.keeps_founding
        || matches!(&newest, Newest::Found(it) if !is_foreign(local, &it.snapshot));
    let written = blocking(move || {
        let seed = match &newest {
            Newest::Found(it) => Seed::Snapshot {
                snapshot: &it.snapshot,
                keeps_founding,
            },
            Newest::Unmatched(others) => Seed::Nothing {
                keeps_revisions,
                is_beside_backups: !others.is_empty(),
            },
        };
        // Check the data directory again, since reading the snapshot has taken time.
        data.check()?;
        founding::stage(&settings, seed, needed)
    });
    let written = written.await;
    // Report a replaced data directory first, so that the snapshot is not blamed for the failure.
    local
        .data
        .unreplaced()
        .map_err(|_| "the data directory was replaced")?;
    match (written, staged) {
        (Ok(()), staged) => Ok(staged),
        (Err(error), Staged::Restored(name, _)) => Err(format!(
            "cannot restore {name}: {error}; if it is damaged, delete it, or name an older one in \
             --restore-from"
        )),
        (Err(error), Staged::Empty(_)) => {
            Err(format!("cannot found a cluster: {error}; check the disk"))
        }
    }
}

/// Runs `work` on another thread. An error comes with its causes.
async fn blocking<T: Send + 'static, E: Error + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    let done = task::spawn_blocking(work).await;
    done.map_err(|error| error.to_string())?.map_err(|error| {
        let causes = iter::successors(Some(&error as &dyn Error), |it| (*it).source());
        Vec::from_iter(causes.map(ToString::to_string)).join(": ")
    })
}
