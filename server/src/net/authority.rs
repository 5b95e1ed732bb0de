//! Rewrites the `:authority` header of requests, which this server never reads.
//!
//! The HTTP/2 library resets requests whose `:authority` is not valid in a URI. Some etcd clients
//! send such values: the Go client when the endpoint has a scheme (`etcdctl endpoint status`), and
//! gRPC's C core when it has several addresses. The value is overwritten before the library sees
//! it, with a valid one of the same length so that both header tables (RFC 7541, section 2.3) stay
//! in sync. This file parses frames; `fields` parses the headers in them.
//!
//! An empty value cannot be overwritten, so the library still rejects it.

mod fields;

use fields::Fields;

/// The first bytes of every HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x8;
const WITH_PRIORITY: u8 = 0x20;

/// Rewrites `:authority` in a connection's bytes, which may arrive in chunks of any size.
#[derive(Debug, Default)]
pub(crate) struct Names {
    at: At,
    /// The header block parser; a block may continue in the next frame.
    fields: Fields,
}

/// A position in the stream of frames (RFC 9113, section 4.1).
#[derive(Clone, Copy, Debug)]
enum At {
    /// In the preface, with this many bytes read.
    Preface(usize),
    /// This is not HTTP/2.
    Other,
    /// In the header of a frame, with this many bytes read.
    Head([u8; 9], usize),
    /// Before the padding length.
    Padding { flags: u8, left: usize },
    /// In a header frame: the bytes remaining before, in and after the header block.
    Headers {
        before: usize,
        left: usize,
        behind: usize,
    },
    /// In non-header bytes, with this many left.
    Skipped(usize),
}

impl Default for At {
    fn default() -> Self {
        Self::Preface(0)
    }
}

impl Names {
    /// Whether no bytes have been processed yet.
    pub(crate) fn is_new(&self) -> bool {
        matches!(self.at, At::Preface(0))
    }

    /// Whether the client speaks HTTP/2.
    pub(crate) fn is_http_2(&self) -> bool {
        !matches!(self.at, At::Preface(_) | At::Other)
    }

    pub(crate) fn pass(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let passed = self.step(bytes);
            bytes = &mut bytes[passed..];
        }
    }

    /// Consumes some of the bytes and returns how many.
    fn step(&mut self, bytes: &mut [u8]) -> usize {
        let length = bytes.len();
        match self.at {
            At::Other => return length,
            At::Preface(seen) => {
                self.at = match seen + 1 {
                    _ if bytes[0] != PREFACE[seen] => At::Other,
                    seen if seen == PREFACE.len() => At::Head([0; 9], 0),
                    seen => At::Preface(seen),
                };
            }
            At::Head(mut head, seen) => {
                let passed = length.min(head.len() - seen);
                head[seen..][..passed].copy_from_slice(&bytes[..passed]);
                self.at = match seen + passed {
                    9 => begun(head),
                    seen => At::Head(head, seen),
                };
                return passed;
            }
            At::Padding { flags, left } => {
                self.at = headers(flags, left - 1, usize::from(bytes[0]));
            }
            At::Headers {
                before: 0,
                left,
                behind,
            } => {
                let passed = left.min(length);
                self.fields.pass(&mut bytes[..passed]);
                let left = left - passed;
                self.at = match left {
                    0 => skipped(behind),
                    _ => At::Headers {
                        before: 0,
                        left,
                        behind,
                    },
                };
                return passed;
            }
            At::Headers {
                before,
                left,
                behind,
            } => {
                let passed = before.min(length);
                self.at = At::Headers {
                    before: before - passed,
                    left,
                    behind,
                };
                return passed;
            }
            At::Skipped(left) => {
                let passed = left.min(length);
                self.at = skipped(left - passed);
                return passed;
            }
        }
        1
    }
}

fn begun(head: [u8; 9]) -> At {
    let [a, b, c, kind, flags, ..] = head;
    let length = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
    match kind {
        HEADERS if flags & PADDED != 0 && length > 0 => At::Padding {
            flags,
            left: length,
        },
        HEADERS => headers(flags, length, 0),
        CONTINUATION => headers(0, length, 0),
        _ => skipped(length),
    }
}

/// The position in a header frame with `left` bytes remaining, including padding.
fn headers(flags: u8, left: usize, padding: usize) -> At {
    let before = if flags & WITH_PRIORITY != 0 { 5 } else { 0 };
    match left.checked_sub(before + padding) {
        None | Some(0) => skipped(left),
        Some(headers) => At::Headers {
            before,
            left: headers,
            behind: padding,
        },
    }
}

fn skipped(left: usize) -> At {
    match left {
        0 => At::Head([0; 9], 0),
        _ => At::Skipped(left),
    }
}

#[cfg(test)]
mod tests {
    use super::{fields::LETTER, *};

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Rewrites the stream in chunks of this size.
    fn passed(stream: &[u8], piece: usize) -> Vec<u8> {
        let mut stream = stream.to_vec();
        let mut names = Names::default();
        stream.chunks_mut(piece).for_each(|piece| names.pass(piece));
        stream
    }

    /// A header block with other fields before and after the authority, in every encoding.
    fn block(authority: &[u8]) -> Vec<u8> {
        let before: [&[u8]; 5] = [
            b"\x83\x3f\xe1\x1f",
            // Fields with a literal name, a static table index, and a large index.
            b"\x40\x04name\x05value",
            b"\x04\x05/path",
            b"\x1f\x80\x01\x03far",
            b"\xff\x80\x01",
        ];
        [&before.concat(), authority, b"\x5f\x02te\x86"].concat()
    }

    #[test]
    fn an_invalid_authority_header_is_replaced_by_a_valid_one() {
        let long = [b"\x01\x7f\x49".as_slice(), &[b'#'; 200]].concat();
        let long_after = [b"\x01\x7f\x49".as_slice(), &[LETTER; 200]].concat();
        let cases: [(&[u8], &[u8]); 5] = [
            (b"\x41\x0ahttp://a:1", b"\x41\x0aaaaaaaaaaa"),
            // Huffman-coded.
            (b"\x41\x83\x9d\x29\xae", b"\x41\x03aaa"),
            (b"\x11\x03a,b", b"\x11\x03aaa"),
            (b"\x41\x00", b"\x41\x00"),
            (&long, &long_after),
        ];
        for (authority, after) in cases {
            let stream = |block: Vec<u8>| {
                let (one, two) = block.split_at(block.len() / 2);
                let padded = [b"\x03prio!".as_slice(), one, b"\x41\x41\x41"].concat();
                let frames = [
                    PREFACE.to_vec(),
                    frame(4, 0, b""),
                    frame(0, 0, b"\x41\x01x"),
                    frame(HEADERS, PADDED | WITH_PRIORITY, &padded),
                    frame(CONTINUATION, 4, two),
                    frame(0, 0, b"\x41\x01x"),
                    frame(HEADERS, 4, &block),
                ];
                frames.concat()
            };
            let expected = stream(block(after));
            for piece in [1, 2, 7, 64, usize::MAX] {
                let seen = passed(&stream(block(authority)), piece);
                assert!(seen == expected, "{authority:?} in pieces of {piece}");
            }
        }
    }

    #[test]
    fn data_other_than_http_2_passes_unchanged() {
        let others: [&[u8]; 3] = [
            b"GET /version HTTP/1.1\r\nhost: http://a\r\n\r\n",
            b"PRI * HTTP/3",
            b"PUT",
        ];
        for other in others {
            assert_eq!(passed(other, 5), other);
        }
    }

    #[test]
    fn random_frames_never_panic_and_are_rewritten_the_same_in_any_chunks() {
        let mut state = 1_u64;
        let mut byte = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 56) as u8
        };
        for _ in 0..2_000 {
            let length = usize::from(byte());
            let payload: Vec<u8> = (0..length).map(|_| byte()).collect();
            let head = frame(
                if byte() < 128 { HEADERS } else { CONTINUATION },
                byte(),
                &payload,
            );
            let stream = [PREFACE, &head, &payload].concat();
            assert_eq!(passed(&stream, 3), passed(&stream, usize::MAX));
        }
    }
}
