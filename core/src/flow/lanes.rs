//! The messages that wait for one peer, in two lanes.
//!
//! Appends, checkpoint offers and forwarded commands stay in order, and all other messages overtake
//! them. That is safe because a heartbeat's commit index never exceeds what the follower has
//! acknowledged. Both lanes share a connection: with two, heartbeats would sustain a leader whose
//! large packets are dropped.

use std::collections::VecDeque;

use conclave_proto::internal::{PeerMessage, peer_message::Message};
use prost::Message as _;

use crate::{consensus::carries_log, limits, planted};

/// Messages in each lane. It absorbs a burst, and bounds the memory that tiny messages for a
/// stalled peer take beyond their encoded size.
const MESSAGES_MAX: usize = 8_192;
/// The size at which the urgent lane is full. Its messages are small and leave first, so it fills
/// only if the peer has stopped reading.
const URGENT_BYTES_MAX: u64 = 4 << 20;
/// Messages per frame: enough to amortize a write, while decoding a frame of tiny messages stays
/// brief.
const FRAME_MESSAGES_MAX: usize = 256;

/// A bounded queue of messages, of which the small and urgent ones leave first.
#[derive(Debug)]
pub struct Lanes {
    urgent: Lane,
    ordered: Lane,
}

#[derive(Debug)]
struct Lane {
    messages: VecDeque<(PeerMessage, u64)>,
    bytes: u64,
    /// The size at which it is full. Below it, a message of any size fits.
    bytes_max: u64,
}

impl Lanes {
    /// Lanes of which the ordered one is full at `bytes_max`.
    pub fn new(bytes_max: u64) -> Self {
        let lane = |bytes_max| Lane {
            messages: VecDeque::new(),
            bytes: 0,
            bytes_max,
        };
        Self {
            urgent: lane(URGENT_BYTES_MAX),
            ordered: lane(bytes_max),
        }
    }

    /// Queues a message, or returns it if its lane is full.
    pub fn push(&mut self, message: PeerMessage) -> Result<(), PeerMessage> {
        let is_ordered = match &message.message {
            Some(Message::Raft(bytes)) => carries_log(bytes),
            Some(Message::Forward(_)) => true,
            _ => false,
        };
        let lane = if is_ordered || planted!(UseOneLane) {
            &mut self.ordered
        } else {
            &mut self.urgent
        };
        if lane.messages.len() >= MESSAGES_MAX || lane.bytes >= lane.bytes_max {
            return Err(message);
        }
        let bytes = message.encoded_len() as u64;
        lane.messages.push_back((message, bytes));
        lane.bytes += bytes;
        Ok(())
    }

    /// Whether no message waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.urgent.messages.len() + self.ordered.messages.len()
    }

    /// Takes the messages of the next frame, with their size. A frame arrives as a whole, so only
    /// a message that is alone exceeds [`limits::FRAME_BYTES`].
    pub fn take_frame(&mut self) -> (Vec<PeerMessage>, u64) {
        let mut frame = Vec::with_capacity(self.len().min(FRAME_MESSAGES_MAX));
        let mut frame_bytes = 0;
        for lane in [&mut self.urgent, &mut self.ordered] {
            while let Some(&(_, bytes)) = lane.messages.front() {
                let is_full =
                    frame.len() == FRAME_MESSAGES_MAX || frame_bytes + bytes > limits::FRAME_BYTES;
                if is_full && !frame.is_empty() {
                    return (frame, frame_bytes);
                }
                frame.extend(lane.messages.pop_front().map(|(message, _)| message));
                lane.bytes -= bytes;
                frame_bytes += bytes;
            }
        }
        (frame, frame_bytes)
    }
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::{Forward, Held};

    use super::*;

    fn forward(boot: u64, bytes: usize) -> PeerMessage {
        let forward = Forward {
            boot,
            renewed: vec![1; bytes],
            ..Forward::default()
        };
        PeerMessage {
            message: Some(Message::Forward(forward)),
        }
    }

    fn urgent() -> PeerMessage {
        PeerMessage {
            message: Some(Message::Held(Held { index: 1 })),
        }
    }

    #[test]
    fn urgent_messages_overtake_and_never_share_a_frame_with_a_large_one() {
        let mut lanes = Lanes::new(1 << 20);
        let ordered = [forward(1, 100_000), forward(2, 10), forward(3, 10)];
        for message in ordered.iter().cloned().chain([urgent()]) {
            lanes.push(message).unwrap();
        }
        assert_eq!(lanes.take_frame().0, [urgent()]);
        assert_eq!(lanes.take_frame().0, ordered[..1]);
        lanes.push(urgent()).unwrap();
        assert_eq!(lanes.take_frame().0, [&[urgent()], &ordered[1..]].concat());
        assert!(lanes.is_empty());
    }

    #[test]
    fn each_lane_has_its_own_limits() {
        let mut lanes = Lanes::new(1_000);
        lanes.push(forward(1, 2_000)).unwrap();
        assert!(lanes.push(forward(2, 1)).is_err());
        let accepted = (0..).take_while(|_| lanes.push(urgent()).is_ok());
        assert_eq!(accepted.count(), MESSAGES_MAX);
        assert_eq!(lanes.take_frame().0.len(), FRAME_MESSAGES_MAX);
    }
}
