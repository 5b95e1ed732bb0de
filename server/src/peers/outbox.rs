//! The queue of outgoing messages to one peer.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    task::{Context, Poll, Waker},
};

use conclave_core::flow::Lanes;
use conclave_proto::internal::{PeerFrame, PeerGreeting, PeerMessage};
use tokio_stream::Stream;

use crate::metrics::LinkCounters;

/// A bounded queue. It accepts messages only while a stream drains it.
#[derive(Debug)]
pub(super) struct Outbox {
    /// See [`Lanes::new`].
    bytes_max: u64,
    queue: Mutex<Queue>,
    counters: Arc<LinkCounters>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The number of the latest stream. An older one may still exist.
    stream: u64,
    /// `None` without a connection.
    lanes: Option<Lanes>,
    reader: Option<Waker>,
}

impl Outbox {
    pub(super) fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            queue: Mutex::default(),
            counters: Arc::default(),
        })
    }

    /// Queues a message. Returns it if there is no connection or the queue is full. The stream sees
    /// the message after [`Outbox::wake`].
    pub(super) fn push(&self, message: PeerMessage) -> Result<(), PeerMessage> {
        let pushed = match &mut self.queue().lanes {
            Some(lanes) => lanes.push(message),
            None => Err(message),
        };
        if pushed.is_err() {
            self.counters.dropped.fetch_add(1, Ordering::Relaxed);
        }
        pushed
    }

    /// Wakes the stream if there are messages.
    pub(super) fn wake(&self) {
        let mut queue = self.queue();
        if queue.lanes.as_ref().is_none_or(Lanes::is_empty) {
            return;
        }
        let reader = queue.reader.take();
        drop(queue);
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Starts a stream of the greeting and all messages queued from now on. Ends the previous one.
    pub(super) fn open(self: &Arc<Self>, greeting: PeerGreeting) -> Frames {
        let mut queue = self.queue();
        let stream = queue.stream + 1;
        let before = std::mem::replace(
            &mut *queue,
            Queue {
                stream,
                lanes: Some(Lanes::new(self.bytes_max)),
                reader: None,
            },
        );
        drop(queue);
        if let Some(reader) = before.reader {
            reader.wake();
        }
        Frames {
            outbox: Arc::clone(self),
            stream,
            greeting: Some(greeting),
        }
    }

    /// Ends the current stream and drops its messages.
    pub(super) fn close(&self) {
        let mut queue = self.queue();
        let stream = queue.stream;
        *queue = Queue {
            stream,
            ..Queue::default()
        };
    }

    pub(super) fn is_open(&self) -> bool {
        self.queue().lanes.is_some()
    }

    pub(super) fn counters(&self) -> &Arc<LinkCounters> {
        &self.counters
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        // Ignore poisoning: nothing panics in the middle of an update.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One stream of frames to a member.
#[derive(Debug)]
pub(super) struct Frames {
    outbox: Arc<Outbox>,
    stream: u64,
    greeting: Option<PeerGreeting>,
}

impl Stream for Frames {
    type Item = PeerFrame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<PeerFrame>> {
        if let Some(greeting) = self.greeting.take() {
            return Poll::Ready(Some(PeerFrame {
                greeting: Some(greeting),
                ..PeerFrame::default()
            }));
        }
        let mut queue = self.outbox.queue();
        let is_current = queue.stream == self.stream;
        let Some(lanes) = queue.lanes.as_mut().filter(|_| is_current) else {
            return Poll::Ready(None);
        };
        let (messages, bytes) = lanes.take_frame();
        if messages.is_empty() {
            queue.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        drop(queue);
        let counters = &self.outbox.counters;
        counters.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        counters
            .sent
            .fetch_add(messages.len() as u64, Ordering::Relaxed);
        Poll::Ready(Some(PeerFrame {
            messages,
            ..PeerFrame::default()
        }))
    }
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::{Forward, peer_message::Message};
    use tokio_stream::StreamExt as _;

    use super::*;

    fn message(bytes: usize) -> PeerMessage {
        PeerMessage {
            message: Some(Message::Raft(vec![0; bytes].into())),
        }
    }

    /// Polls for the next frame without waiting.
    fn next(frames: &mut Frames) -> Poll<Option<PeerFrame>> {
        Pin::new(frames).poll_next(&mut Context::from_waker(Waker::noop()))
    }

    fn next_len(frames: &mut Frames) -> usize {
        match next(frames) {
            Poll::Ready(Some(frame)) => frame.messages.len(),
            Poll::Ready(None) => panic!("the stream ended"),
            Poll::Pending => 0,
        }
    }

    #[test]
    fn a_peer_stream_begins_with_a_greeting_and_carries_only_later_messages() {
        let outbox = Outbox::new(64 << 20);
        drop(outbox.push(message(1)));
        let mut frames = outbox.open(PeerGreeting {
            node: 7,
            ..PeerGreeting::default()
        });
        let Poll::Ready(Some(first)) = next(&mut frames) else {
            panic!("no greeting")
        };
        assert_eq!(first.greeting.unwrap().node, 7);
        assert!(next(&mut frames).is_pending());
        drop(outbox.push(message(1)));
        drop(outbox.push(message(2)));
        assert_eq!(next_len(&mut frames), 2);
        let dropped = outbox.counters.dropped.load(Ordering::Relaxed);
        assert_eq!(
            (dropped, outbox.counters.sent.load(Ordering::Relaxed)),
            (1, 2)
        );
    }

    #[test]
    fn peer_frames_are_limited_in_messages_and_bytes() {
        let outbox = Outbox::new(64 << 20);
        let mut frames = outbox.open(PeerGreeting::default());
        next_len(&mut frames);
        for _ in 0..300 {
            drop(outbox.push(message(1)));
        }
        assert_eq!([next_len(&mut frames), next_len(&mut frames)], [256, 44]);
        for _ in 0..3 {
            drop(outbox.push(message(30 << 10)));
        }
        assert_eq!([next_len(&mut frames), next_len(&mut frames)], [2, 1]);
    }

    #[test]
    fn the_queue_for_a_member_that_does_not_read_is_bounded() {
        let outbox = Outbox::new(64 << 20);
        let _frames = outbox.open(PeerGreeting::default());
        let accepted = (0..).take_while(|_| outbox.push(message(1)).is_ok());
        assert_eq!(accepted.count(), 8_192);
        assert_eq!(outbox.counters.dropped.load(Ordering::Relaxed), 1);
        let forward = Forward {
            renewed: vec![1; 1 << 20],
            ..Forward::default()
        };
        let ordered = PeerMessage {
            message: Some(Message::Forward(forward)),
        };
        for (message, count) in [(ordered, 64), (message(1 << 20), 4)] {
            let _frames = outbox.open(PeerGreeting::default());
            let accepted = (0..70).filter(|_| outbox.push(message.clone()).is_ok());
            assert_eq!(accepted.count(), count);
        }
    }

    #[tokio::test]
    async fn a_new_peer_stream_ends_the_previous_one() {
        let outbox = Outbox::new(64 << 20);
        let mut old = outbox.open(PeerGreeting::default());
        old.next().await;
        let reading = tokio::spawn(async move { old.next().await });
        tokio::task::yield_now().await;
        let mut new = outbox.open(PeerGreeting::default());
        assert_eq!(reading.await.unwrap(), None);
        new.next().await;
        let reading = tokio::spawn(async move { (new.next().await, new) });
        tokio::task::yield_now().await;
        drop(outbox.push(message(1)));
        outbox.wake();
        let (frame, mut new) = reading.await.unwrap();
        assert_eq!(frame.unwrap().messages.len(), 1);
        outbox.close();
        assert_eq!(new.next().await, None);
    }
}
