//! What both sides of a new connection do with the first frame of the other: reject members of
//! another history, learn from those of their own, and notice that this member has lost its data.

use std::{
    sync::{MutexGuard, PoisonError},
    time::Duration,
};

use conclave_core::{ids::NodeId, node::Handle, replica::Role};
use conclave_primitives::Primitives;
use conclave_proto::internal::{PeerFrame, PeerMessage, peer_message::Message};

use super::{
    Peers,
    dial::PAUSE_MAX,
    dialler::CONNECT_WITHIN,
    lineage::{Lineage, LineageFile},
};
use crate::{config::options::Url, storage};

/// For this long after its first start, a member has next to nothing to lose by stopping.
const NEW_FOR: Duration = Duration::from_secs(10);

impl Peers {
    /// Adds what this member knows of the cluster to its first frame.
    pub(super) fn introduce(&self, frame: &mut PeerFrame) {
        frame.roster = Some(self.known.borrow().roster.to_schema());
        frame.lineage = self.lineage().get().to_schema();
    }

    /// Takes the first frame of a member with this cluster's id, or says why it is rejected.
    pub(super) fn meet(
        &self,
        handle: &Handle<Primitives>,
        from: NodeId,
        frame: &PeerFrame,
    ) -> Result<(), String> {
        let (own, theirs) = (NodeId(self.greeting.node), Lineage::of_sender(frame));
        let is_removed = frame.roster.iter().any(|it| it.removed.contains(&own.0));
        if !self.lineage().get().is_compatible(&theirs) {
            // A restored directory never gives way: the other side is probably a leftover.
            let is_joining = !self.is_restored && handle.status().role == Role::Joining;
            if is_joining && is_removed {
                deliver_roster(handle, from, frame);
            } else if is_joining || self.is_sole_founder() {
                self.stop_if_replaced(own, &theirs);
            }
            return Err(format!(
                "members {from} and {own} have different histories: one has lost its data \
                 directory, or is left from another restore or bootstrap. Remove that member, and \
                 start it with an empty directory and --join"
            ));
        }
        if let Some(greeting) = &frame.greeting {
            self.check_directory(greeting)?;
        }
        // A roster that has never listed this member is outdated, or that of a stranger.
        let mut seats = frame.roster.iter().flat_map(|roster| &roster.seats);
        if is_removed || seats.any(|seat| seat.node == own.0) {
            let merged = self.lineage().merge(theirs);
            merged.map_err(|error| format!("member {own} cannot write to its disk: {error}"))?;
            deliver_roster(handle, from, frame);
        }
        Ok(())
    }

    /// Takes the first frame of a member of another cluster. The ids of a restored cluster and of
    /// added members do not follow from flags, so a member that lost its directory has other ones
    /// now. It is recognized by its name and address.
    pub(super) fn meet_foreigner(&self, frame: &PeerFrame) {
        // Without a leader, the sender may have missed that this machine was removed and reused.
        if !frame.has_leader && self.began_empty.is_none_or(|at| at.elapsed() > NEW_FOR) {
            return;
        }
        let mut seats = frame.roster.iter().flat_map(|roster| &roster.seats);
        if self.is_sole_founder()
            && seats.any(|it| it.node == frame.dialled && it.name == self.name)
        {
            self.stop_if_replaced(NodeId(frame.dialled), &Lineage::of_sender(frame));
        }
    }

    /// A new sole founder cannot tell a first start from a lost disk. If it has had peers, this
    /// gives them time to dial it.
    pub(crate) async fn wait_for_former_peers(&self, own: &Url) {
        let is_reachable = own.host() != "localhost" && own.port() != 0;
        if self.began_empty.is_some() && is_reachable && self.is_sole_founder() {
            // A dial that began before this address existed must time out first.
            tokio::time::sleep(CONNECT_WITHIN + PAUSE_MAX / 2).await;
        }
    }

    /// Whether this member has bootstrapped a cluster from nothing, with nobody's consent.
    fn is_sole_founder(&self) -> bool {
        let roster = &self.known.borrow().roster;
        !self.is_restored && roster.version == 0 && roster.seats.len() == 1
    }

    fn stop_if_replaced(&self, node: NodeId, theirs: &Lineage) {
        if !theirs.contradicts(node, self.greeting.incarnation) {
            return;
        }
        // Any other member serves nothing before it is admitted, so it may try again.
        if self.is_sole_founder()
            && let Err(error) = storage::mark_replaced(&self.data_dir, node)
        {
            tracing::error!(%error, "cannot mark the data directory; do not start it again");
        }
        self.replaced.set(node).ok();
    }

    /// Resolves, with this member's id there, once a cluster turns out to know it with another data
    /// directory. The server must stop at once.
    pub(crate) async fn replaced(&self) -> NodeId {
        *self.replaced.wait().await
    }

    fn lineage(&self) -> MutexGuard<'_, LineageFile> {
        self.lineage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn deliver_roster(handle: &Handle<Primitives>, from: NodeId, frame: &PeerFrame) {
    let message = frame.roster.clone().map(Message::Roster);
    handle.peer(from, [PeerMessage { message }]);
}
