//! Asks all listed servers at once.

use std::time::Duration;

use conclave_core::cluster_formation::{Leader, Presence, View};
use futures_util::future::join_all;
use tokio::time;

use super::{lobby::Lobby, local_state::LocalState};
use crate::peers::{Dialler, membership};

/// The longest that silent servers delay a restarting member. A sole voter may wait this long again
/// when it looks for rivals. Short, since after a full outage the others may all be down.
pub(super) const RESUME_WITHIN: Duration = Duration::from_secs(2);

/// The responses, in the order of the list.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) found: Vec<Presence>,
    /// Why each server is silent, or else whether it understands membership requests.
    pub(super) details: Vec<Result<bool, Silence>>,
    /// Whether this server merely assumes that its address leads the others to it.
    pub(super) assumes_own: bool,
}

/// Why a server counts as silent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Silence {
    #[error("{0}")]
    Unreachable(String),
    #[error("a member of cluster {0:x} responds there, which has no entry of this list")]
    Unrelated(u64),
}

impl Round {
    pub(super) async fn ask(
        dialler: &Dialler,
        local: &LocalState,
        lobby: &Lobby,
        within: Duration,
    ) -> Self {
        let urls = local.list.iter().map(|(_, url)| url);
        let asked = urls.map(|url| time::timeout(within, membership::ask(dialler, url)));
        let responses = join_all(asked).await;
        let judged = responses.into_iter().map(|response| match response {
            Ok(Ok((Presence::Member(view), _))) if !lobby.candidate().trusts(&view) => {
                (Presence::Silent, Err(Silence::Unrelated(view.cluster)))
            }
            Ok(Ok((presence, understands_requests))) => (presence, Ok(understands_requests)),
            Ok(Err(error)) => (
                Presence::Silent,
                Err(Silence::Unreachable(error.to_string())),
            ),
            Err(_) => (
                Presence::Silent,
                Err(Silence::Unreachable("timed out".to_owned())),
            ),
        });
        let (found, details) = judged.unzip();
        Self {
            found,
            details,
            assumes_own: false,
        }
    }

    /// Whether members respond, but no voter among them reports a leader.
    pub(super) fn lacks_leader(&self) -> bool {
        let leaders = self.found.iter().filter_map(|presence| match presence {
            Presence::Member(view) => Some(view.leader),
            _ => None,
        });
        leaders
            .max()
            .is_some_and(|leader| leader != Leader::Reported)
    }

    /// Takes this server to be at a position, unless another one has responded there.
    pub(super) fn assume_own(&mut self, position: usize, own: Presence) {
        self.assumes_own = true;
        if self.found[position] == Presence::Silent {
            self.found[position] = own;
        }
    }

    /// The servers that belong to a cluster, with their positions.
    pub(super) fn members_of(&self, cluster: u64) -> impl Iterator<Item = (usize, &View)> {
        let found = self.found.iter().enumerate();
        found.filter_map(move |(position, presence)| match presence {
            Presence::Member(view) if view.cluster == cluster => Some((position, view)),
            _ => None,
        })
    }

    /// The members of a cluster that this server may send a membership request to. A member of
    /// 0.1.5 would remove a healthy successor of this server, so it is asked only if there is no
    /// other, and the address is known to lead here.
    pub(super) fn grantors(&self, cluster: u64) -> Vec<(usize, &View)> {
        let grants =
            |(at, view): &(usize, &View)| view.has_leader() && self.details[*at] == Ok(true);
        let mut grantors = Vec::from_iter(self.members_of(cluster).filter(grants));
        if self.assumes_own || grantors.iter().any(|it| it.1.confirms_requests()) {
            grantors.retain(|it| it.1.confirms_requests());
        }
        grantors
    }
}
