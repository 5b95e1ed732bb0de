//! Runs a server that looks after its own membership, by the rules of
//! [`conclave_core::cluster_formation`].
//!
//! Until it is a member, and after its removal, it is an `applicant`: it reads its `local_state`,
//! asks the listed servers in a `round`, and responds to them in the `lobby`. Whenever it must
//! wait, it logs `advice`. The `founder` prepares a new cluster, and a `member` finishes what the
//! applicant has begun, while it looks for `rivals`. `directory` and `own_name` cope with a disk
//! and a DNS record that change after the start. `empty` says when no empty cluster is founded, and
//! `unlisted` applies that to a server without a list.

mod advice;
mod applicant;
mod directory;
mod empty;
mod founder;
mod lobby;
mod local_state;
mod member;
mod own_name;
mod rivals;
mod round;
mod unlisted;

use std::{
    fmt,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use jiff::civil::Date;

pub use self::unlisted::{abandon_founding, check_founding, found_alone, start_unlisted};
use self::{
    applicant::Applicant,
    local_state::LocalState,
    member::{End, StartParameters},
};
pub(super) use self::{local_state::with_listed_address, unlisted::check_founding_once};
use super::{
    ServerError, runtime,
    shutdown::{Requests, Shutdown},
};
use crate::{
    config::options::Options,
    net::BindError,
    storage::{StorageError, snapshot::source},
};

/// How long the threads of a removed member may take to release its directory and addresses.
/// Generous, since freeing a large state and finishing its checkpoint can take many seconds.
const RELEASED_WITHIN: Duration = Duration::from_secs(60);
/// How often the server checks for that. Short, since it delays rejoining.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How a server finds its cluster.
#[derive(Clone, Default)]
pub struct Plan {
    /// All servers as `name=url`. The first is the founder.
    pub members: Vec<String>,
    /// The snapshot from which a cluster is founded.
    pub restore_from: Option<String>,
    /// Whether that snapshot may be of a cluster that had none of these servers.
    pub restores_foreign: bool,
    /// Whether any snapshot in the backup folders forbids founding an empty cluster.
    pub is_strict: bool,
    /// The day on which no sign of an earlier cluster forbids that.
    pub found_empty: Option<Date>,
    /// Whether the server joins again after an operator has removed it.
    pub rejoins: bool,
    /// Whether an empty cluster begins at revision 1.
    pub keeps_revisions: bool,
    /// The user and password with which to ask to become a member.
    pub login: Option<(String, String)>,
    /// Whether discovery or DNS will name other founders.
    pub discovers: bool,
    /// Whether `--join` is set, which forbids founding an empty cluster.
    pub must_join: bool,
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan")
            .field("members", &self.members)
            .finish_non_exhaustive()
    }
}

/// Checks the syntax of [`Plan::restore_from`], and returns it.
pub fn parse_location(text: &str) -> Result<String, String> {
    source::check(text).map(|()| text.to_owned())
}

/// A server with `--members` has failed.
#[derive(Debug)]
pub struct RunError {
    /// The cause.
    pub error: ServerError,
    /// Whether a run as a member had ended before. A restart would then forget why the server must
    /// not serve.
    pub was_member: bool,
}

/// Runs a server until it is stopped or fails.
pub fn run(options: &Options, plan: &Plan, shutdown: Shutdown) -> Result<(), Box<RunError>> {
    let failure = |error, was_member| Box::new(RunError { error, was_member });
    let start = || {
        let listening = runtime()?.block_on(async { shutdown.listen() });
        let shutdown = listening.map_err(ServerError::Signals)?;
        Ok((shutdown, LocalState::open(options, plan)?))
    };
    let (mut shutdown, mut local) = start().map_err(|error| failure(error, false))?;
    let mut end = End::Rejected;
    let mut was_member = false;
    loop {
        let data = Arc::clone(&local.data);
        let awaited_host = local.awaited_host.clone();
        let applied = run_applicant(local, plan, &end, &mut shutdown);
        let has_run = matches!(applied, Ok(Some(_)));
        let ended = applied.and_then(|parameters| match parameters {
            Some(parameters) => member::run(parameters, plan, &mut shutdown),
            None => Ok(End::Rejected),
        });
        if shutdown.has_come {
            return ended.map(drop).map_err(|error| failure(error, was_member));
        }
        was_member |= ended.is_ok();
        let begin_again = || {
            let end = match ended {
                Ok(End::Removed) => End::Removed,
                _ if data.has_successor(has_run)? => {
                    tracing::warn!("the data directory was replaced: starting from the new one");
                    End::Rejected
                }
                // The DNS record of this server's name has changed again since the applicant checked it.
                Err(error) if awaited_host.reason(&error).is_some() => end,
                ended => ended?,
            };
            Ok((end, once_released(|| LocalState::open(options, plan))?))
        };
        (end, local) = begin_again().map_err(|error| failure(error, was_member))?;
    }
}

/// Returns once the server may start as a member, or `None` if it is stopped before.
fn run_applicant(
    local: LocalState,
    plan: &Plan,
    last: &End,
    shutdown: &mut Requests,
) -> Result<Option<StartParameters>, ServerError> {
    let runtime = runtime()?;
    let applicant = Applicant::new(local, plan)?;
    let applied = runtime.block_on(async {
        tokio::select! {
            applied = applicant.run(last) => Some(applied),
            () = shutdown.next() => None,
        }
    });
    // Closes the lobby, without waiting for a download or a DNS lookup.
    runtime.shutdown_background();
    applied.transpose()
}

fn once_released(
    open: impl Fn() -> Result<LocalState, ServerError>,
) -> Result<LocalState, ServerError> {
    let until = Instant::now() + RELEASED_WITHIN;
    loop {
        thread::sleep(RELEASE_POLL_INTERVAL);
        match open() {
            Err(
                ServerError::Storage(StorageError::InUse { .. })
                | ServerError::Bind(BindError::InUse { .. }),
            ) if Instant::now() < until => {}
            opened => return opened,
        }
    }
}
