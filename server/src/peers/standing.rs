//! Converts between a [`Presence`] and the frame in which a server describes itself.
//!
//! A server that starts with `--members` must decide whether to found a cluster, join one, or wait.
//! So it asks every address on that list for the cluster configuration. The configuration alone is
//! not enough: an empty server has none, and an address may lead to an unexpected process. The
//! response therefore also has the message [`Standing`], with the sender's process ID and its own
//! list, whose entries are [`Listed`] names and addresses. That message is unrelated to a lock's
//! `Standing`, which is the state of a contender.
//!
//! A [`Presence`] is what the asking server has found at one address:
//!
//! | response | presence |
//! |---|---|
//! | none | `Silent` |
//! | only a `Standing` | an [`Outsider`]: a server that is empty, or was removed from its cluster |
//! | a greeting and a configuration | `Member`, with that member's [`View`] of its cluster |
//!
//! `process` is random for each start. With the list `a, b, c`, the server `a` founds a cluster
//! only if it finds its own process ID at `a`, and the same three outsiders in two rounds. And a
//! member grants a membership request only if it finds the sender's ID at the sender's address.
//!
//! Only a voter's word makes a leader [`Leader::Reported`]. A learner does not notice that its
//! leader has gone silent, so its leader is only [`Leader::Presumed`]. That is enough for a starting
//! server to join its cluster, or to wait because of it. A running sole voter stops if it finds
//! another cluster on its list, and that drastic step needs a reported leader.
//!
//! The rules themselves are in [`conclave_core::cluster_formation`].

use conclave_core::{
    cluster_formation::{Leader, Listed, Outsider, Presence, View},
    ids::NodeId,
    roster::Roster,
};
use conclave_proto::internal::{PeerFrame, PeerGreeting, Seat, Standing};

use super::dial::LinkError;

/// Fails if the frame has neither a `Standing` nor a cluster configuration.
pub(crate) fn read(frame: PeerFrame) -> Result<Presence, LinkError> {
    let has_standing = frame.standing.is_some();
    let standing = frame.standing.unwrap_or_default();
    let entry = |Seat { name, peer_url, .. }| Listed { name, peer_url };
    let process = standing.process;
    let list = standing.list.into_iter().map(entry).collect();
    let roster = frame.roster.and_then(Roster::from_schema);
    match frame.greeting.zip(roster) {
        Some((greeting, roster)) => Ok(Presence::Member(View {
            cluster: greeting.cluster_id,
            node: NodeId(greeting.node),
            process,
            list,
            leader: if !frame.has_leader {
                Leader::Absent
            } else if roster.is_voter(NodeId(greeting.node)) {
                Leader::Reported
            } else {
                Leader::Presumed
            },
            roster,
            voters_needed: standing.voters_needed as usize,
        })),
        None if has_standing => Ok(Presence::Outsider(Outsider {
            process,
            list,
            was_removed: standing.was_removed,
        })),
        None => Err(LinkError::Rejected(
            "it does not describe itself".to_owned(),
        )),
    }
}

/// The response of a server that is not running as a member, and so knows no leader.
pub(crate) fn write(presence: Presence) -> Option<PeerFrame> {
    match presence {
        Presence::Silent => None,
        Presence::Outsider(it) => Some(PeerFrame {
            standing: Some(Standing {
                was_removed: it.was_removed,
                ..of(it.process, &it.list)
            }),
            ..PeerFrame::default()
        }),
        Presence::Member(it) => Some(PeerFrame {
            greeting: Some(PeerGreeting {
                cluster_id: it.cluster,
                node: it.node.0,
                ..PeerGreeting::default()
            }),
            roster: Some(it.roster.to_schema()),
            standing: Some(Standing {
                voters_needed: u32::try_from(it.voters_needed).unwrap_or(u32::MAX),
                ..of(it.process, &it.list)
            }),
            ..PeerFrame::default()
        }),
    }
}

/// A `Standing` with the fields that both members and outsiders send.
pub(super) fn of(process: u64, list: &[Listed]) -> Standing {
    let entry = |it: &Listed| Seat {
        name: it.name.clone(),
        peer_url: it.peer_url.clone(),
        ..Seat::default()
    };
    Standing {
        process,
        list: list.iter().map(entry).collect(),
        ..Standing::default()
    }
}
