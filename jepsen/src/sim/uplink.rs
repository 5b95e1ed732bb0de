//! Limited bandwidth: each node sends one frame at a time, to its peers in turn.

use std::collections::BTreeMap;

use conclave_core::{allowance::Allowance, flow::Lanes};
use conclave_proto::internal::PeerMessage;

use super::context::{Event, SimContext};

/// The uplinks of all nodes. They lose and reorder nothing, so they are used only after the faults.
#[derive(Debug, Default)]
pub(crate) struct Uplinks {
    /// `None` while messages take the faulty network instead.
    pub(crate) bytes_per_second: Option<u64>,
    by_node: BTreeMap<usize, Uplink>,
}

#[derive(Debug, Default)]
struct Uplink {
    by_peer: BTreeMap<usize, Lanes>,
    last_peer: usize,
    is_busy: bool,
}

impl Uplink {
    /// The next frame, its size and its receiver.
    fn take_frame(&mut self) -> Option<(Vec<PeerMessage>, u64, usize)> {
        let peers = self.by_peer.iter().filter(|(_, lanes)| !lanes.is_empty());
        let to = peers
            .map(|(to, _)| *to)
            .min_by_key(|to| (*to <= self.last_peer, *to))?;
        self.last_peer = to;
        let (frame, bytes) = self.by_peer.get_mut(&to)?.take_frame();
        Some((frame, bytes, to))
    }
}

impl SimContext {
    pub(super) fn send_on_uplink(&mut self, from: usize, to: usize, message: PeerMessage) {
        let uplink = self.uplinks.by_node.entry(from).or_default();
        let new = || Lanes::new(Allowance::default().peer_queue_bytes());
        // A full lane drops it, as on a server.
        drop(uplink.by_peer.entry(to).or_insert_with(new).push(message));
        if !uplink.is_busy {
            self.transmit(from);
        }
    }

    /// Starts a node's next frame, if it has one.
    pub(super) fn transmit(&mut self, from: usize) {
        let bytes_per_second = self.uplinks.bytes_per_second.unwrap_or(u64::MAX);
        let uplink = self.uplinks.by_node.entry(from).or_default();
        let next = uplink.take_frame();
        uplink.is_busy = next.is_some();
        let Some((frame, bytes, to)) = next else {
            return;
        };
        let sent_us = self.now_us + bytes * 1_000_000 / bytes_per_second;
        self.schedule(sent_us, Event::Transmitted { node: from });
        let at_us = sent_us + self.network.conditions().delay_us;
        for message in frame {
            self.schedule(at_us, Event::Peer { from, to, message });
        }
    }
}
