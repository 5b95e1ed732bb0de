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
    /// Why each server is silent, if it is.
    pub(super) silences: Vec<Option<Silence>>,
    /// Why the first server that objects to an empty cluster does so, with its name.
    pub(super) objection: Option<String>,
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
        let mut named = local.list.iter().zip(&responses);
        let objection = named.find_map(|((name, _), response)| match response {
            Ok(Ok(description)) => Some(format!("on {name}, {}", description.objection.as_ref()?)),
            _ => None,
        });
        let presences = responses.into_iter();
        let presences = presences.map(|response| response.map(|it| it.map(|it| it.presence)));
        let judged = presences.map(|response| match response {
            Ok(Ok(Presence::Member(view))) if !lobby.candidate().trusts(&view) => {
                (Presence::Silent, Some(Silence::Unrelated(view.cluster)))
            }
            Ok(Ok(presence)) => (presence, None),
            Ok(Err(error)) => (
                Presence::Silent,
                Some(Silence::Unreachable(error.to_string())),
            ),
            Err(_) => (
                Presence::Silent,
                Some(Silence::Unreachable("timed out".to_owned())),
            ),
        });
        let (found, silences) = judged.unzip();
        Self {
            found,
            silences,
            objection,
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
}
