//! Looks for other clusters on the list of a running member; see
//! [`conclave_core::cluster_formation::Rivals`].
//!
//! Each address is asked on its own. A round would take as long as its slowest server, and keep a
//! sole voter serving beside a rival meanwhile.

use std::time::Duration;

use conclave_core::cluster_formation::{Rivals, View};
use futures_util::future::{select_all, try_join_all};
use tokio::time::{self, Instant};

use super::round::RESUME_WITHIN;
use crate::{
    config::options::Url,
    node::context::ServiceContext,
    server::halt::{self, Halt},
};

/// How often a sole voter asks each listed server. It bounds how long it serves beside a rival, and
/// each attempt takes a connection.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// How often any member asks each listed server, and warns of another cluster there. Rarely, since
/// only a sole voter has to stop for a rival.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// Lets the member serve if it has no rival, and resolves when it must stop for one.
pub(super) async fn watch(context: &ServiceContext, list: &[(String, Url)]) -> Halt {
    let servers = list
        .iter()
        .enumerate()
        .map(|(position, entry)| ListedServer {
            context,
            position,
            entry,
        });
    halt::until_settled(context).await;
    if halt::identity(context).is_sole_voter() {
        if let Err(halt) = try_join_all(servers.clone().map(ListedServer::check)).await {
            return halt;
        }
        if halt::is_outdated(context).await {
            return Halt::Yielded(Rivals::outdated());
        }
    }
    context.peers.start();
    select_all(servers.map(|it| Box::pin(it.watch()))).await.0
}

/// A server on the list.
#[derive(Clone, Copy)]
struct ListedServer<'a> {
    context: &'a ServiceContext,
    position: usize,
    entry: &'a (String, Url),
}

impl ListedServer<'_> {
    async fn watch(self) -> Halt {
        let mut ask_at = Instant::now();
        let mut warn_at = Instant::now() + WARN_EVERY;
        loop {
            time::sleep_until(ask_at + ASK_EVERY).await;
            ask_at = Instant::now();
            let may_warn = ask_at >= warn_at;
            if may_warn {
                warn_at = ask_at + WARN_EVERY;
            }
            if may_warn || halt::identity(self.context).is_sole_voter() {
                match self.check().await {
                    Ok(Some(view)) if may_warn => self.warn(&view),
                    Ok(_) => {}
                    Err(halt) => return halt,
                }
            }
        }
    }

    /// Returns the view of another process that is a member there, unless this one must stop for it.
    async fn check(self) -> Result<Option<View>, Halt> {
        let peers = &self.context.peers;
        let found = time::timeout(RESUME_WITHIN, peers.look_at(&self.entry.1)).await;
        let Ok(Some(view)) = found else {
            return Ok(None);
        };
        // Read this member's identity only now, since the other server may have joined while it was
        // asked.
        let own = halt::identity(self.context);
        let is_related =
            view.is_related_to(&self.context.settings.name, &self.context.settings.list);
        if is_related && own.yields_to(&view, peers.has_started()) {
            tracing::error!(
                server = self.entry.0,
                "stopping, since a listed server belongs to another cluster that has a leader"
            );
            return Err(Halt::Yielded(Rivals::at(self.position, view.cluster)));
        }
        Ok(Some(view))
    }

    /// Logs what only an operator can resolve, such as two clusters with several voters each.
    fn warn(self, view: &View) {
        let own = halt::identity(self.context);
        if own.is_foreign(view) {
            tracing::error!(
                server = self.entry.0,
                "a listed server belongs to another cluster, which may grant the same locks; stop \
                 the servers of the obsolete one, and move their data directories away; if its \
                 address leads to another environment, correct the DNS"
            );
        } else if view.node == own.node {
            tracing::error!(
                server = self.entry.0,
                "a listed server runs as the same member as this one; stop the one whose machine is \
                 a clone, and move its data directory away"
            );
        }
    }
}
