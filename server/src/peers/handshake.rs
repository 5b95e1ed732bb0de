//! Decides from a peer's first frame whether to reject the peer, and whether this member must stop.
//!
//! Raft assumes that equal IDs mean the same cluster and the same disk, but IDs can repeat. Suppose
//! that `a` bootstraps a cluster alone, and `b` and `c` are added. Then `a` loses its disk, and
//! restarts with the same flags. It bootstraps again with the same IDs, and would grant locks by
//! itself, beside `b` and `c`. But when `b` dials it, `b`'s lineage has the incarnation (the random
//! number) of `a`'s former directory. So `a` rejects `b`, and stops.
//!
//! Both sides of a connection apply the first row that matches:
//!
//! | the peer | is | and this member |
//! |---|---|---|
//! | has another cluster ID | rejected | stops if it is a sole founder that was replaced (1) |
//! | has a conflicting lineage | rejected | stops if it is new and was replaced (2) |
//! | has a later configuration than this sole voter | rejected | stops if it lost entries (3) |
//! | is registered with another data directory | rejected | goes on |
//! | runs a [release](crate::releases) that is too old | rejected | goes on |
//! | is anything else | passed | merges its lineage and cluster configuration (4) |
//!
//! A member was *replaced* if the peer knows it with another incarnation. A *sole founder* began a
//! cluster alone because its directory was empty, and the members have not changed since.
//!
//! 1. Only the dialled side checks this. The peer must have meant a member of this name, and must
//!    have a leader, unless this member started empty within the last 10 seconds.
//! 2. *New* means a sole founder, or a member that is still joining. A member that an operator has
//!    restored never stops, since the peer is probably left over from the old cluster. A joining
//!    member that the peer lists as removed learns of that removal instead.
//! 3. The peer must know this very directory. `server::halt` then checks whether the log has the
//!    later configuration, as it may after a crash.
//! 4. Only if the peer's configuration lists this member, as a present or a removed one.
//!
//! `accept` makes the remaining checks, such as whether the peer is a member at all. See also
//! `lineage.md` and `identity.md` in `docs/internals/decisions/`.

use std::{
    collections::BTreeMap,
    sync::{MutexGuard, PoisonError},
    time::Duration,
};

use conclave_core::{ids::NodeId, node::Handle, replica::Role};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{PeerFrame, PeerMessage, peer_message::Message};
use tokio::sync::watch;

use super::{
    Peers,
    dial::PAUSE_MAX,
    dialler::CONNECT_WITHIN,
    lineage::{Lineage, LineageFile},
};
use crate::{
    config::options::Url,
    releases::{self, OLDEST_PEER},
    storage,
};

/// For this long after its first start, a member loses almost nothing by stopping. So it then stops
/// even for a peer of another cluster that has no leader.
const NEW_FOR: Duration = Duration::from_secs(10);
/// Limits what a peer can put into status responses.
const VERSION_CHARS_MAX: usize = 64;

impl Peers {
    /// Adds the cluster configuration, lineage, version and wait to this member's first frame.
    pub(super) fn introduce(&self, frame: &mut PeerFrame) {
        frame.roster = Some(self.known.borrow().membership.to_schema());
        frame.lineage = self.lineage().get().to_schema();
        frame.version = env!("CARGO_PKG_VERSION").to_owned();
        frame.grants_wait_ms = self.grants_wait().as_millis() as u64;
    }

    /// Handles the first frame of a peer with this cluster's ID, or returns why it is rejected.
    pub(super) fn handle_greeting(
        &self,
        handle: &Handle<Coordinator>,
        from: NodeId,
        frame: &PeerFrame,
    ) -> Result<(), String> {
        let own = NodeId(self.greeting.node);
        let theirs = Lineage::of_sender(frame);
        let is_removed = frame.roster.iter().any(|it| it.removed.contains(&own.0));
        if !self.lineage().get().is_compatible(&theirs) {
            // A restored member never stops: the peer is probably left from the old cluster.
            let is_joining = !self.is_restored && handle.status().role == Role::Joining;
            if is_joining && is_removed {
                deliver_membership(handle, from, frame);
            } else if is_joining || self.is_sole_founder() {
                self.stop_if_replaced(own, &theirs);
            }
            return Err(format!(
                "members {from} and {own} have different histories: one has lost its data \
                 directory, or is left over from another restore or bootstrap; remove that member, \
                 and start it with an empty directory and --members or --join"
            ));
        }
        if self.note_newer_configuration(frame) {
            return Err(format!(
                "member {own} takes itself for the only voter, but member {from} knows a later \
                 change; unless {own} has just restarted, its data directory is outdated"
            ));
        }
        if let Some(greeting) = &frame.greeting {
            self.check_directory(greeting)?;
            self.join_grants_wait(frame.grants_wait_ms, &handle.status());
            if self.link(from).is_some() {
                let version = frame.version.chars().take(VERSION_CHARS_MAX);
                self.releases().insert(from, version.collect());
            }
            if releases::is_too_old(&frame.version) {
                let name = self
                    .link(from)
                    .map_or_else(|| from.to_string(), |it| it.member.name);
                return Err(format!(
                    "member {name} runs a release before {OLDEST_PEER}, and so cannot be a peer of {}; \
                     upgrade that member, which keeps its data",
                    env!("CARGO_PKG_VERSION")
                ));
            }
        }
        // A configuration that never listed this member is outdated or from another cluster.
        let mut members = frame.roster.iter().flat_map(|membership| &membership.seats);
        if is_removed || members.any(|member| member.node == own.0) {
            let checked = self.directory.checked_path();
            let merged = checked.and_then(|_| self.lineage().merge(theirs));
            merged.map_err(|error| format!("member {own} cannot write to its disk: {error}"))?;
            deliver_membership(handle, from, frame);
        }
        Ok(())
    }

    /// Whether this member is the only voter, and yet the sender has a newer cluster configuration.
    /// If so, its version is published to [`Peers::newer_configurations`].
    ///
    /// The sender counts only if it knows this very directory. Two restores of one snapshot have
    /// the same IDs, and a machine that is left over from the first must not stop the second.
    pub(super) fn note_newer_configuration(&self, frame: &PeerFrame) -> bool {
        let own = NodeId(self.greeting.node);
        let version = frame.roster.as_ref().map_or(0, |it| it.version);
        let known = &self.known.borrow().membership;
        let is_newer = version > known.version
            && known.voters().eq([own])
            && Lineage::of_sender(frame).confirms(own, self.greeting.incarnation);
        if is_newer {
            self.newer_configuration
                .send_modify(|it| *it = version.max(*it));
        }
        is_newer
    }

    /// The highest version that [`Peers::note_newer_configuration`] has noted, or 0.
    pub(crate) fn newer_configurations(&self) -> watch::Receiver<u64> {
        self.newer_configuration.subscribe()
    }

    /// Handles the first frame of another cluster's member. IDs of restored clusters and added
    /// members are not derived from flags, so a member that lost its directory now has different
    /// ones and is recognized by name and address.
    pub(super) fn handle_foreign_greeting(&self, frame: &PeerFrame) {
        // Without a leader, the sender may have missed that this machine was removed and reused.
        if !frame.has_leader && self.began_empty.is_none_or(|at| at.elapsed() > NEW_FOR) {
            return;
        }
        let mut members = frame.roster.iter().flat_map(|membership| &membership.seats);
        if self.is_sole_founder()
            && members.any(|it| it.node == frame.dialled && it.name == self.name)
        {
            self.stop_if_replaced(NodeId(frame.dialled), &Lineage::of_sender(frame));
        }
    }

    /// Gives former peers time to dial a new sole founder, which cannot otherwise distinguish a
    /// first start from a lost disk.
    pub(crate) async fn wait_for_former_peers(&self, own: &Url) {
        let is_reachable = own.host() != "localhost" && own.port() != 0;
        if self.began_empty.is_some() && is_reachable && self.is_sole_founder() {
            // A dial that began before this address existed must time out first.
            tokio::time::sleep(CONNECT_WITHIN + PAUSE_MAX / 2).await;
        }
    }

    /// Whether this member began a cluster alone, only because its directory was empty.
    fn is_sole_founder(&self) -> bool {
        let membership = &self.known.borrow().membership;
        !self.is_restored && membership.version == 0 && membership.seats.len() == 1
    }

    /// Makes [`Peers::replaced`] resolve if the peer knows `node` with another data directory.
    fn stop_if_replaced(&self, node: NodeId, theirs: &Lineage) {
        if !theirs.contradicts(node, self.greeting.incarnation) {
            return;
        }
        // Only a sole founder would serve after a restart, so only its directory is marked. Other
        // members serve nothing until they are admitted, and may try again.
        let mark = |data_dir| storage::mark_replaced(data_dir, node);
        if self.is_sole_founder()
            && let Err(error) = self.directory.checked_path().and_then(mark)
        {
            tracing::error!(%error, "cannot mark the data directory; do not restart this member");
        }
        self.replaced.set(node).ok();
    }

    /// Resolves when a cluster turns out to know this member with a different data directory, and
    /// returns its ID in that cluster. The server must then stop immediately.
    pub(crate) async fn replaced(&self) -> NodeId {
        *self.replaced.wait().await
    }

    /// The release that a peer ran when it was last connected, if it has been.
    pub(crate) fn version_of(&self, peer: NodeId) -> Option<String> {
        self.releases().get(&peer).cloned()
    }

    fn releases(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        self.releases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The random ID of a member's process, which changes at each start. For a peer, it is that of
    /// the process that last responded.
    pub(crate) fn boot_of(&self, member: NodeId) -> Option<u64> {
        if member.0 == self.greeting.node {
            Some(self.greeting.boot)
        } else {
            self.boots().get(&member).copied()
        }
    }

    pub(super) fn boots(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.boots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn lineage(&self) -> MutexGuard<'_, LineageFile> {
        self.lineage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn deliver_membership(handle: &Handle<Coordinator>, from: NodeId, frame: &PeerFrame) {
    let message = frame.roster.clone().map(Message::Roster);
    handle.peer(from, [PeerMessage { message }]);
}
