//! The peer wire format: each frame is a 4-byte big-endian length followed by a [`PeerFrame`].
//!
//! Frames share a port with HTTP/2, which carries checkpoints. HTTP/2 starts with the letter `P`; a
//! frame cannot, because its length would exceed the maximum.
//!
//! Both sides send at least an empty frame every second to detect a dead peer. Elections do not
//! depend on this.

use std::{future::poll_fn, io, mem, pin::Pin, time::Duration};

use bytes::{BufMut as _, BytesMut};
use conclave_core::limits;
use conclave_proto::internal::PeerFrame;
use conclave_tls::Stream;
use prost::Message as _;
use tokio::{
    io::{AsyncWriteExt as _, ReadHalf, WriteHalf, split},
    net::TcpStream,
    time::{self, Instant, MissedTickBehavior},
};
use tokio_stream::{Stream as _, StreamExt as _};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use crate::config::tls::FRAMES;

/// The keepalive interval. It can be much longer than a heartbeat, since it only detects dead
/// connections, and elections do not depend on it.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Keepalive intervals without input before the connection is closed. Several, so that a brief
/// stall of the peer or a retransmission does not discard the queued messages.
const SILENT_INTERVALS_MAX: u32 = 4;
/// How often a frame that is still arriving is reported, since it counts as a heartbeat. Well below
/// any election timeout that suits a slow link.
const PROGRESS_EVERY: Duration = Duration::from_millis(50);
/// Maximum frame size. It fits a message with the largest command and ample overhead, and bounds
/// what a corrupt length can make a member allocate.
pub(super) const FRAME_BYTES_MAX: usize = limits::LARGE_COMMAND_BYTES_MAX + (8 << 20);
/// The initial size of the read buffer. It matches `limits::FRAME_BYTES`, so that an ordinary frame
/// takes about one read.
const READ_BYTES: usize = 64 << 10;
/// Bytes that a socket buffers without having sent them. Less would leave a fast link idle while the
/// event loop is busy.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 256 << 10;
/// Maximum capacity that the encoding buffer retains between frames. It fits a command of the
/// default maximum size, while a rare larger frame does not keep its memory.
const BUFFER_BYTES_KEPT: usize = 2 << 20;

#[derive(Debug)]
pub(super) struct Wire {
    from: FramedRead<ReadHalf<Stream>, LengthDelimitedCodec>,
    to: Writer,
}

#[derive(Debug)]
struct Writer {
    to: WriteHalf<Stream>,
    buffer: BytesMut,
}

impl Wire {
    pub(super) fn new(stream: Stream) -> Self {
        let (from, to) = split(stream);
        let codec = LengthDelimitedCodec::builder()
            .max_frame_length(FRAME_BYTES_MAX)
            .new_codec();
        Self {
            from: FramedRead::with_capacity(from, codec, READ_BYTES),
            to: Writer {
                to,
                buffer: BytesMut::new(),
            },
        }
    }

    /// The next frame; `None` if the other side has closed the connection.
    pub(super) async fn next(&mut self) -> io::Result<Option<PeerFrame>> {
        next(&mut self.from, || ()).await
    }

    pub(super) async fn send(&mut self, frame: &PeerFrame) -> io::Result<()> {
        self.to.send(frame).await
    }

    /// Sends `frames` and delivers incoming ones until the connection ends. Returns `Ok` if the
    /// peer closes the connection or `frames` ends.
    pub(super) async fn carry(
        self,
        frames: impl tokio_stream::Stream<Item = PeerFrame> + Unpin,
        deliver: impl FnMut(PeerFrame),
    ) -> io::Result<()> {
        self.carry_with_progress(frames, deliver, || ()).await
    }

    /// Like [`Wire::carry`], and calls `progress` now and then while a frame arrives slowly.
    pub(super) async fn carry_with_progress(
        mut self,
        mut frames: impl tokio_stream::Stream<Item = PeerFrame> + Unpin,
        mut deliver: impl FnMut(PeerFrame),
        mut progress: impl FnMut(),
    ) -> io::Result<()> {
        let sending = async {
            let mut timer = keepalive_timer();
            loop {
                let frame = tokio::select! {
                    biased;
                    frame = frames.next() => frame,
                    _ = timer.tick() => Some(PeerFrame::default()),
                };
                let Some(frame) = frame else {
                    return Ok(());
                };
                self.to.send(&frame).await?;
            }
        };
        let hearing = async {
            let mut timer = keepalive_timer();
            let mut silent = 0;
            let mut begun_bytes = 0;
            loop {
                tokio::select! {
                    biased;
                    frame = next(&mut self.from, &mut progress) => {
                        let Some(frame) = frame? else {
                            return Ok(());
                        };
                        silent = 0;
                        deliver(frame);
                    }
                    _ = timer.tick() => {
                        // A partly received frame counts as activity.
                        let before = mem::replace(&mut begun_bytes, self.from.read_buffer().len());
                        silent = if begun_bytes == before { silent + 1 } else { 0 };
                    }
                }
                if silent > SILENT_INTERVALS_MAX {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        };
        tokio::select! {
            ended = sending => ended,
            ended = hearing => ended,
        }
    }
}

impl Writer {
    async fn send(&mut self, frame: &PeerFrame) -> io::Result<()> {
        let bytes = frame.encoded_len();
        let length = u32::try_from(bytes).map_err(|_| io::ErrorKind::InvalidInput)?;
        self.buffer.reserve(size_of::<u32>() + bytes);
        self.buffer.put_u32(length);
        frame.encode(&mut self.buffer)?;
        self.to.write_all(&self.buffer).await?;
        self.buffer.clear();
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = BytesMut::new();
        }
        Ok(())
    }
}

async fn next(
    from: &mut FramedRead<ReadHalf<Stream>, LengthDelimitedCodec>,
    mut progress: impl FnMut(),
) -> io::Result<Option<PeerFrame>> {
    let mut received = from.read_buffer().len();
    let mut reported_at = None;
    let frame = poll_fn(|context| {
        let polled = Pin::new(&mut *from).poll_next(context);
        if polled.is_pending() && from.read_buffer().len() > received {
            received = from.read_buffer().len();
            let now = Instant::now();
            if now >= *reported_at.get_or_insert(now) + PROGRESS_EVERY {
                reported_at = Some(now);
                progress();
            }
        }
        polled
    });
    let Some(bytes) = frame.await.transpose()? else {
        return Ok(None);
    };
    // Decode from a slice to copy: long-lived log entries would otherwise pin the read buffer.
    Ok(Some(PeerFrame::decode(&bytes[..])?))
}

/// Keeps a backlog out of the kernel, where heartbeats and pings could not overtake it.
pub(super) fn limit_unsent(stream: &TcpStream) {
    // This fails for a Unix socket, which is never slow.
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream)
        .set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
        .ok();
    #[cfg(not(target_os = "linux"))]
    let _ = stream;
}

/// `Delay` avoids a burst of ticks after a process stall, which would look like a silent peer.
fn keepalive_timer() -> time::Interval {
    let mut timer = time::interval(KEEPALIVE_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer
}

/// Whether an accepted connection carries frames. With TLS, ALPN decides; otherwise the first byte
/// does, since the dialing side always sends first.
pub(super) async fn carries_frames(stream: &Stream) -> io::Result<bool> {
    const HTTP: &[u8] = b"P";
    let mut first = [0];
    match stream {
        Stream::Tls(_) => return Ok(stream.protocol() == Some(FRAMES.as_bytes())),
        Stream::Plain(stream) => stream.peek(&mut first).await?,
    };
    Ok(first != HTTP)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use conclave_proto::internal::{PeerMessage, peer_message::Message};
    use tokio::{net::TcpListener, sync::mpsc};

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await;
        (dialled.unwrap(), listener.accept().await.unwrap().0)
    }

    fn frame(bytes: usize) -> PeerFrame {
        let message = Message::Raft(Bytes::from(vec![7; bytes]));
        PeerFrame {
            messages: vec![PeerMessage {
                message: Some(message),
            }],
            ..PeerFrame::default()
        }
    }

    #[tokio::test]
    async fn frames_arrive_intact_and_in_order() {
        let (one, other) = pair().await;
        let sent = [frame(0), frame(5_000_000), frame(1), frame(70_000)];
        let frames = tokio_stream::iter(sent.clone()).chain(tokio_stream::pending());
        let (arrived, mut arrivals) = mpsc::unbounded_channel();
        let deliver = |frame: PeerFrame| {
            if !frame.messages.is_empty() {
                arrived.send(frame).unwrap();
            }
        };
        let all = async {
            for expected in sent {
                assert_eq!(arrivals.recv().await, Some(expected));
            }
        };
        tokio::select! {
            ended = Wire::new(Stream::Plain(one)).carry(frames, drop) => panic!("{ended:?}"),
            ended = Wire::new(Stream::Plain(other)).carry(tokio_stream::pending(), deliver) => panic!("{ended:?}"),
            () = all => {}
        }
    }

    #[tokio::test]
    async fn a_peer_connection_closes_when_its_stream_of_frames_ends() {
        let (one, other) = pair().await;
        let nothing = Wire::new(Stream::Plain(one)).carry(tokio_stream::empty(), drop);
        let (ended, _) = tokio::join!(
            nothing,
            Wire::new(Stream::Plain(other)).carry(tokio_stream::pending(), drop)
        );
        ended.unwrap();
    }

    #[tokio::test]
    async fn a_frame_that_arrives_slowly_reports_progress() {
        let (mut one, other) = pair().await;
        one.write_all(&[0, 1, 0, 0]).await.unwrap();
        let (report, mut reports) = mpsc::unbounded_channel();
        let wire = Wire::new(Stream::Plain(other));
        let progress = || report.send(()).unwrap();
        let trickle = async {
            for _ in 0..1_000 {
                one.write_all(&[0]).await.unwrap();
                time::sleep(PROGRESS_EVERY / 5).await;
            }
        };
        tokio::select! {
            ended = wire.carry_with_progress(tokio_stream::pending(), drop, progress) => panic!("{ended:?}"),
            () = trickle => panic!("no progress was reported"),
            _ = reports.recv() => {}
        }
    }

    #[tokio::test]
    async fn an_oversized_frame_is_rejected_before_it_is_read() {
        let (mut one, other) = pair().await;
        one.write_all(&[0x7f, 0, 0, 0]).await.unwrap();
        let other = Stream::Plain(other);
        assert!(carries_frames(&other).await.unwrap());
        let rejected = Wire::new(other).next().await.unwrap_err();
        assert_eq!(rejected.kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn connections_that_start_with_http_2_are_left_to_the_http_server() {
        let (mut one, other) = pair().await;
        one.write_all(b"PRI * HTTP/2.0").await.unwrap();
        assert!(!carries_frames(&Stream::Plain(other)).await.unwrap());
    }

    #[tokio::test]
    async fn a_silent_peer_connection_times_out_and_an_idle_one_stays_open() {
        let (one, _silent) = pair().await;
        let (two, other) = pair().await;
        let nothing = tokio_stream::pending::<PeerFrame>;
        let given_up = Wire::new(Stream::Plain(one)).carry(nothing(), drop);
        tokio::select! {
            ended = given_up => {
                assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
            }
            _ = Wire::new(Stream::Plain(two)).carry(nothing(), drop) => panic!("it was not silent"),
            _ = Wire::new(Stream::Plain(other)).carry(nothing(), drop) => panic!("it was not silent"),
        }
    }
}
