//! Runs a server that looks after its own membership, by the rules of
//! [`conclave_core::formation`].
//!
//! Until it is a member, and after its removal, it is an `applicant`: it finds its `place` on the
//! disk, asks the listed servers in a `round`, and responds to them in the `lobby`. Whenever it must
//! wait, it logs `advice`. The `founder` prepares a new cluster, and a `member` finishes what the
//! applicant has begun, while it looks for `rivals`. `directory` and `own_name` cope with a disk and
//! a DNS record that change after the start.

mod advice;
mod applicant;
mod directory;
mod founder;
mod lobby;
mod member;
mod own_name;
mod place;
mod rivals;
mod round;

use std::{
    fmt,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use self::{
    applicant::Applicant,
    member::{Admission, End},
    place::Place,
};
use super::{
    ServerError, runtime,
    shutdown::{Requests, Shutdown},
};
use crate::{
    config::options::{ExtraOptions, Options},
    net::BindError,
    storage::{StorageError, snapshot::source},
};

/// How long the threads of a removed member may take to release its directory and addresses.
/// Generous, since freeing a large state and finishing its checkpoint can take many seconds.
const RELEASED_WITHIN: Duration = Duration::from_secs(60);
/// How often the server checks for that. Short, since it delays rejoining.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Adds this server through the client API, for members that understand no request for a seat.
pub type AddAsClient = Arc<dyn Fn(Options) -> Result<(), String> + Send + Sync>;

/// How a server finds its cluster.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Plan {
    /// All servers as `name=url`. The first is the founder.
    pub members: Vec<String>,
    /// The snapshot from which a cluster is founded.
    pub restore_from: Option<String>,
    /// Whether to wait, rather than found an empty cluster, beside snapshots that do not match.
    pub is_strict: bool,
    /// Whether an empty cluster begins at revision 1.
    pub keeps_revisions: bool,
    /// The user and password with which to request a seat.
    pub login: Option<(String, String)>,
    /// Whether a new cluster enables authentication, with that password for root.
    pub creates_root: bool,
    /// Set by `--join`, which also forbids founding an empty cluster.
    pub add_as_client: Option<AddAsClient>,
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("Plan").field("members", &self.members)).finish_non_exhaustive()
    }
}

/// Checks the syntax of [`Plan::restore_from`], and returns it.
pub fn parse_location(text: &str) -> Result<String, String> {
    source::check(text).map(|()| text.to_owned())
}

/// Runs a server until it is stopped or fails.
pub fn run(
    options: &Options,
    extra: &ExtraOptions,
    plan: &Plan,
    shutdown: Shutdown,
) -> Result<(), ServerError> {
    let listening = runtime()?.block_on(async { shutdown.listen() });
    let mut shutdown = listening.map_err(ServerError::Signals)?;
    let (mut place, mut end) = (Place::find(options, extra, plan)?, End::Rejected);
    loop {
        let (data, awaited) = (Arc::clone(&place.data), place.awaited.clone());
        let admitted = admit(place, plan, &end, &mut shutdown);
        let has_run = matches!(admitted, Ok(Some(_)));
        let ended = admitted.and_then(|admission| match admission {
            Some(admission) => member::run(admission, plan, &mut shutdown),
            None => Ok(End::Rejected),
        });
        if shutdown.has_come {
            return ended.map(drop);
        }
        end = match ended {
            Ok(End::Removed) => End::Removed,
            _ if data.has_successor(has_run)? => {
                tracing::warn!("the data directory was replaced: starting from the new one");
                End::Rejected
            }
            // The record has changed again since the applicant checked it.
            Err(error) if awaited.reason(&error).is_some() => end,
            ended => ended?,
        };
        place = once_released(|| Place::find(options, extra, plan))?;
    }
}

/// Returns once the server may start as a member, or `None` if it is stopped before.
fn admit(
    place: Place,
    plan: &Plan,
    last: &End,
    shutdown: &mut Requests,
) -> Result<Option<Admission>, ServerError> {
    let (runtime, applicant) = (runtime()?, Applicant::new(place, plan)?);
    let admitted = runtime.block_on(async {
        tokio::select! {
            admitted = applicant.run(last) => Some(admitted),
            () = shutdown.next() => None,
        }
    });
    // Closes the lobby, without waiting for a download or a DNS lookup.
    runtime.shutdown_background();
    admitted.transpose()
}

fn once_released(find: impl Fn() -> Result<Place, ServerError>) -> Result<Place, ServerError> {
    let until = Instant::now() + RELEASED_WITHIN;
    loop {
        thread::sleep(RELEASE_POLL_INTERVAL);
        match find() {
            Err(
                ServerError::Storage(StorageError::InUse { .. })
                | ServerError::Bind(BindError::InUse { .. }),
            ) if Instant::now() < until => {}
            found => return found,
        }
    }
}
