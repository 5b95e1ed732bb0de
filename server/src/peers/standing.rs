//! Converts between a [`Presence`] and the response to a request for the roster.

use conclave_core::{
    formation::{Leader, Listed, Outsider, Presence, View},
    ids::NodeId,
    roster::Roster,
};
use conclave_proto::internal::{PeerFrame, PeerGreeting, Seat, Standing};

use super::dial::LinkError;

/// Fails if the sender is too old to describe itself.
pub(super) fn read(frame: PeerFrame) -> Result<Presence, LinkError> {
    let is_current = frame.standing.is_some();
    let standing = frame.standing.unwrap_or_default();
    let entry = |Seat { name, peer_url, .. }| Listed { name, peer_url };
    let (process, list) = (
        standing.process,
        standing.list.into_iter().map(entry).collect(),
    );
    let roster = frame.roster.and_then(Roster::from_schema);
    match frame.greeting.zip(roster) {
        Some((greeting, roster)) => Ok(Presence::Member(View {
            cluster: greeting.cluster_id,
            node: NodeId(greeting.node),
            process,
            list,
            leader: match frame.has_leader {
                true if roster.is_voter(NodeId(greeting.node)) => Leader::Reported,
                false if is_current => Leader::Absent,
                _ => Leader::Presumed,
            },
            roster,
            voters_needed: standing.voters_needed as usize,
        })),
        None if is_current => Ok(Presence::Outsider(Outsider {
            process,
            list,
            was_removed: standing.was_removed,
        })),
        None => Err(LinkError::Rejected("its version is too old".to_owned())),
    }
}

/// The response of a server that is not running as a member, and so knows no leader.
pub(super) fn write(presence: Presence) -> Option<PeerFrame> {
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

/// The fields that every server sends.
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
