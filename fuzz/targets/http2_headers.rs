//! The rewriter of `:authority`. An input is a chunk size in one byte, and a connection's bytes.
//!
//! The chunks must not matter. The model is the decoder of h2, which reads the result in a server:
//! it must find the same frames as before, except that every authority is valid.

#![no_main]

#[path = "../../server/src/net"]
mod net {
    pub mod authority;
}

use std::io::Cursor;

use bytes::Bytes;
use conclave_fuzz::{seeds, target};
use futures_util::{FutureExt as _, StreamExt as _};
use h2::{Codec, frame::Frame};

use crate::net::authority::Names;

target!(seeds, check);

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Each field of the tests in a frame of its own, and in a padded one with a continuation.
fn seeds() -> Vec<Vec<u8>> {
    let frame = |kind: u8, flags: u8, payload: &[u8]| {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    };
    let files = [
        "server/src/net/authority.rs",
        "server/src/net/authority/fields.rs",
    ];
    let connection = |field: Vec<u8>| {
        let padded = frame(1, 0x28, b"\x01prio!\x83\0");
        [
            b"\x02",
            PREFACE,
            &frame(1, 4, &field),
            &padded,
            &frame(9, 4, &field),
        ]
        .concat()
    };
    seeds::literals(&files)
        .into_iter()
        .map(connection)
        .collect()
}

fn check(input: &[u8]) {
    let Some((chunk_bytes, sent)) = input.split_first() else {
        return;
    };
    let rewritten = rewrite(sent, usize::MAX);
    assert_eq!(rewrite(sent, usize::from(*chunk_bytes) + 1), rewritten);
    if !sent.starts_with(PREFACE) {
        return assert_eq!(rewritten, sent);
    }
    let mut received = frames(&rewritten);
    for frame in frames(sent) {
        compare(frame, received.next().expect("a valid frame stays valid"));
    }
}

fn rewrite(sent: &[u8], chunk_bytes: usize) -> Vec<u8> {
    let (mut names, mut bytes) = (Names::default(), sent.to_vec());
    bytes.chunks_mut(chunk_bytes).for_each(|it| names.pass(it));
    assert_eq!(names.is_new(), sent.is_empty());
    assert_eq!(names.is_http_2(), sent.starts_with(PREFACE));
    bytes
}

/// The frames up to the first error. A server also closes the connection at a push promise.
fn frames(connection: &[u8]) -> impl Iterator<Item = Frame> + use<> {
    let mut codec = Codec::<_, Bytes>::new(Cursor::new(connection[PREFACE.len()..].to_vec()));
    std::iter::from_fn(move || codec.next().now_or_never()??.ok())
        .take_while(|it| !matches!(it, Frame::PushPromise(_)))
}

fn compare(sent: Frame, received: Frame) {
    let (mut sent, mut received) = match (sent, received) {
        (Frame::Headers(sent), Frame::Headers(received)) => {
            (sent.into_parts(), received.into_parts())
        }
        (sent, received) => return assert_eq!(sent, received),
    };
    let authority = received.0.authority.take();
    assert_eq!(authority.is_some(), sent.0.authority.take().is_some());
    assert!(authority.is_none_or(|it| it.bytes().all(|byte| byte == b'a')));
    assert_eq!(sent, received);
}
