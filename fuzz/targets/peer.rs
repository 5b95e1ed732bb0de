//! Peer frames and their handshake. An input is a byte that selects a sole founder or one of three,
//! and the frames of a connection as parts. The last part is sent without a length.
//!
//! The member must close the connection once the peer has, and may accept only another member of
//! its cluster. What a starting server reads from a frame must survive being written again. Members
//! trust each other, so the messages after the handshake are decoded, but no replica acts on them.

#![no_main]

use std::{os::fd::OwnedFd, sync::LazyLock};

use bytes::{Buf as _, BufMut as _};
use conclave_core::limits::LARGE_COMMAND_BYTES_MAX;
use conclave_fuzz::{Caps, join, split, target};
use conclave_proto::internal::{
    Command, Forward, LoadRequest, PeerFrame, PeerMessage, SeatRequest, peer_message::Message,
};
use conclave_server::{
    fuzzing::{PeerPort, read_presence, write_presence},
    options::Options,
};
use prost::Message as _;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    runtime::{Builder, Runtime},
};

target!(seeds, check, CAPS);

/// The length of a frame reserves the address space for it.
const CAPS: Caps = Caps {
    bytes: Caps::DEFAULT.bytes + LARGE_COMMAND_BYTES_MAX,
    ..Caps::DEFAULT
};
const FOUNDERS: [&str; 3] = [
    "default=http://localhost:2380",
    "b=http://localhost:2381",
    "c=http://localhost:2382",
];

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_all().build().unwrap());

thread_local! {
    static MEMBERS: [Member; 2] = [1, 3].map(Member::open);
}

struct Member {
    port: PeerPort,
    /// Its response to a starting server, with its IDs and its cluster configuration.
    description: PeerFrame,
    _directory: TempDir,
}

impl Member {
    fn open(founders: usize) -> Self {
        let directory = TempDir::new().unwrap();
        let options = Options {
            data_dir: Some(directory.path().to_owned()),
            initial_cluster: FOUNDERS.map(String::from)[..founders].to_vec(),
            ..Options::default()
        };
        let port = RUNTIME
            .block_on(async { PeerPort::open(&options.validate().unwrap()) })
            .unwrap();
        let description = converse(&port, &[&question().encode_to_vec(), &[]]).remove(0);
        Self {
            port,
            description,
            _directory: directory,
        }
    }

    fn has_peer(&self, first: &PeerFrame) -> bool {
        let (own, theirs) = (
            self.description.greeting.unwrap(),
            first.greeting.unwrap_or_default(),
        );
        let mut members = self.description.roster.iter().flat_map(|it| &it.seats);
        (theirs.cluster_id, theirs.protocol) == (own.cluster_id, own.protocol)
            && theirs.node != own.node
            && members.any(|it| it.node == theirs.node)
    }
}

fn question() -> PeerFrame {
    PeerFrame {
        asks_for_roster: true,
        ..PeerFrame::default()
    }
}

/// Each founder's greeting and a starting server's question, followed by other kinds of frames.
fn seeds() -> Vec<Vec<u8>> {
    let forward = Forward {
        commands: vec![Command::default()],
        ..Forward::default()
    };
    let messages = [
        Message::Raft(vec![7].into()),
        Message::Forward(forward),
        Message::LoadRequest(LoadRequest::default()),
    ];
    let later = PeerFrame {
        messages: messages.map(|it| PeerMessage { message: Some(it) }).into(),
        seat_request: Some(SeatRequest::default()),
        ..PeerFrame::default()
    };
    let ping = PeerFrame {
        ping_us: 1,
        ..PeerFrame::default()
    };
    let mut firsts = vec![question()];
    for mut frame in MEMBERS.with(|all| all.each_ref().map(|it| it.description.clone())) {
        frame.dialled = frame.greeting.unwrap().node;
        for member in frame.roster.clone().unwrap().seats {
            frame.greeting.as_mut().unwrap().node = member.node;
            firsts.push(frame.clone());
        }
    }
    let to_each = |first: &PeerFrame| {
        let frames =
            join([first, &later, &ping, &PeerFrame::default()].map(PeerFrame::encode_to_vec));
        [0, 1].map(|member| [&[member], &frames[..]].concat())
    };
    firsts.iter().flat_map(to_each).collect()
}

fn check(input: &[u8]) {
    let Some((choice, frames)) = input.split_first() else {
        return;
    };
    let frames = split(frames);
    MEMBERS.with(|members| {
        let member = &members[usize::from(*choice) % members.len()];
        let responses = converse(&member.port, &frames);
        if frames.len() == 1 {
            return;
        }
        let Ok(first) = PeerFrame::decode(frames[0]) else {
            return assert_eq!(responses, []);
        };
        if first.asks_for_roster {
            assert_eq!(responses[0], member.description);
        } else if responses[0].greeting.is_some() {
            assert!(member.has_peer(&first), "{first:?}");
        } else {
            assert!(responses.len() == 1 && !responses[0].refusal.is_empty());
        }
        if let Some(written) = read_presence(first).and_then(write_presence) {
            assert_eq!(
                read_presence(written.clone()).and_then(write_presence),
                Some(written)
            );
        }
    });
}

/// Sends frames on a new connection, and returns those of the member.
fn converse(port: &PeerPort, parts: &[&[u8]]) -> Vec<PeerFrame> {
    let (unframed, frames) = parts.split_last().unwrap();
    let (mut sent, mut received) = (Vec::new(), Vec::new());
    for frame in frames {
        sent.put_u32(frame.len() as u32);
        sent.put_slice(frame);
    }
    sent.put_slice(unframed);
    RUNTIME.block_on(async {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        ours.write_all(&sent).await.unwrap();
        ours.shutdown().await.unwrap();
        port.accept(OwnedFd::from(theirs.into_std().unwrap()).into())
            .await
            .unwrap();
        // The connection is reset if the member leaves bytes unread.
        ours.read_to_end(&mut received).await.ok();
    });
    let (mut rest, mut responses) = (&received[..], Vec::new());
    // With this letter, the connection belongs to the HTTP/2 server.
    while !sent.starts_with(b"P") && rest.has_remaining() {
        let length = rest.get_u32() as usize;
        responses.push(PeerFrame::decode(rest.copy_to_bytes(length)).unwrap());
    }
    responses
}
