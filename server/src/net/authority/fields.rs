//! An HPACK (RFC 7541) parser that finds and overwrites `:authority` values in any encoding.

/// The replacement byte. Every HTTP library accepts a host name made of it.
pub(super) const LETTER: u8 = b'a';

/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;
/// The index of the newest field in the dynamic table.
const NEWEST: usize = 62;
/// The name in plain and in Huffman encoding, which is unique for each string.
const NAME: &[u8] = b":authority";
const HUFFMAN_NAME: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// The length bit that marks a Huffman-coded string.
const HUFFMAN: u8 = 0x80;

/// The parser state. Blocks may arrive in chunks of any size.
#[derive(Debug, Default)]
pub(super) struct Fields {
    at: At,
    /// Whether the current field is added to the dynamic table.
    is_kept: bool,
    /// One bit per dynamic table field, newest lowest, set for `:authority`. 128 bits suffice: the
    /// table has 4,096 bytes and a field takes at least 32. Evicted fields stay, but no client
    /// refers to them.
    authorities: u128,
}

/// A position in a header block (RFC 7541, section 6).
#[derive(Clone, Copy, Debug, Default)]
enum At {
    #[default]
    Begins,
    /// In a multi-byte index; the next bits go at `shift`.
    Index {
        has_value: bool,
        index: usize,
        shift: u32,
    },
    /// Before the length of a string.
    Length(Text),
    /// In a multi-byte length; the next bits go at `shift`.
    LengthContinued {
        text: Text,
        length: usize,
        shift: u32,
    },
    /// In a string, with this many bytes left.
    Text(Text, usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Text {
    /// A field name. Holds the unmatched rest of `:authority` while the name may still be that.
    Name(Option<&'static [u8]>),
    Value,
    /// The value of `:authority`, which is replaced.
    Authority,
}

impl Fields {
    /// Parses the next chunk of a block and rewrites `:authority` values in it.
    pub(super) fn pass(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let passed = self.step(bytes);
            bytes = &mut bytes[passed..];
        }
    }

    /// Consumes some of the bytes and returns how many.
    fn step(&mut self, bytes: &mut [u8]) -> usize {
        let byte = &mut bytes[0];
        self.at = match self.at {
            At::Begins => self.begun(*byte),
            At::Index {
                has_value,
                index,
                shift,
            } => {
                let index = longer(index, *byte, shift);
                match *byte & 0x80 {
                    0 => self.indexed(has_value, index),
                    _ => At::Index {
                        has_value,
                        index,
                        shift: shift.saturating_add(7),
                    },
                }
            }
            At::Length(text) => self.measured(text, byte),
            At::LengthContinued {
                text,
                length,
                shift,
            } => {
                let length = longer(length, *byte, shift);
                match *byte & 0x80 {
                    0 => self.text(text, length),
                    _ => At::LengthContinued {
                        text,
                        length,
                        shift: shift.saturating_add(7),
                    },
                }
            }
            At::Text(text, left) => {
                let passed = left.min(bytes.len());
                let text = text.after(&mut bytes[..passed]);
                self.at = self.text(text, left - passed);
                return passed;
            }
        };
        1
    }

    /// The state after a field's first byte.
    fn begun(&mut self, first: u8) -> At {
        let (mask, has_value) = match first {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            // A dynamic table size update.
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        self.is_kept = matches!(first, 0x40..0x80);
        match first & mask {
            index if index == mask => At::Index {
                has_value,
                index: usize::from(mask),
                shift: 0,
            },
            index => self.indexed(has_value, usize::from(index)),
        }
    }

    /// The state after an index. 0 means that a literal name follows; others refer to a table.
    fn indexed(&mut self, has_value: bool, index: usize) -> At {
        match index {
            _ if !has_value => At::Begins,
            0 => At::Length(Text::Name(None)),
            _ => self.named(self.is_authority(index)),
        }
    }

    fn is_authority(&self, index: usize) -> bool {
        let of_client = index.checked_sub(NEWEST).map(u32::try_from);
        match of_client {
            None => index == AUTHORITY,
            Some(Ok(at)) => self.authorities.checked_shr(at).unwrap_or(0) & 1 == 1,
            Some(Err(_)) => false,
        }
    }

    /// The state after a field name.
    fn named(&mut self, is_authority: bool) -> At {
        if self.is_kept {
            self.authorities = self.authorities << 1 | u128::from(is_authority);
        }
        At::Length(if is_authority {
            Text::Authority
        } else {
            Text::Value
        })
    }

    /// The state after the first byte of a string length.
    fn measured(&mut self, text: Text, byte: &mut u8) -> At {
        let text = match text {
            Text::Name(_) => Text::Name(expected(*byte)),
            Text::Authority => {
                // Clear the Huffman bit. The length stays: the replacement is byte for byte.
                *byte &= !HUFFMAN;
                text
            }
            Text::Value => text,
        };
        match usize::from(*byte & !HUFFMAN) {
            0x7f => At::LengthContinued {
                text,
                length: 0x7f,
                shift: 0,
            },
            length => self.text(text, length),
        }
    }

    /// The state with `left` bytes of a string remaining, or after it if that is 0.
    fn text(&mut self, text: Text, left: usize) -> At {
        match (left, text) {
            (0, Text::Name(missing)) => self.named(missing.is_some()),
            (0, _) => At::Begins,
            _ => At::Text(text, left),
        }
    }
}

impl Text {
    /// Advances past these bytes, overwriting them if they belong to an `:authority`.
    fn after(self, bytes: &mut [u8]) -> Self {
        match self {
            Self::Name(missing) => Self::Name(missing.and_then(|name| name.strip_prefix(&*bytes))),
            Self::Authority => {
                bytes.fill(LETTER);
                self
            }
            Self::Value => self,
        }
    }
}

/// The encoding of `:authority` that has this length, if there is one.
fn expected(length: u8) -> Option<&'static [u8]> {
    let (name, code) = match length & HUFFMAN {
        0 => (NAME, 0),
        _ => (HUFFMAN_NAME, HUFFMAN),
    };
    (usize::from(length ^ code) == name.len()).then_some(name)
}

/// Adds the next seven bits to a varint. Saturates; the HTTP library closes such connections.
fn longer(number: usize, byte: u8, shift: u32) -> usize {
    let more = usize::from(byte & 0x7f).checked_shl(shift);
    number.saturating_add(more.unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rewrites one connection's blocks, checking several chunk sizes.
    fn passed(blocks: &[&[u8]]) -> Vec<u8> {
        let in_pieces = |length: usize| {
            let mut fields = Fields::default();
            let mut bytes = blocks.concat();
            bytes
                .chunks_mut(length)
                .for_each(|piece| fields.pass(piece));
            bytes
        };
        let whole = in_pieces(usize::MAX);
        for length in [1, 2, 3, 7] {
            assert_eq!(in_pieces(length), whole, "in pieces of {length}");
        }
        whole
    }

    #[test]
    fn an_authority_header_is_found_in_every_hpack_encoding() {
        let forms: [&[u8]; 10] = [
            // The name by index: indexed, not indexed, never indexed.
            b"\x41",
            b"\x01",
            b"\x11",
            // The literal name, plain and Huffman-coded.
            b"\x40\x0a:authority",
            b"\x00\x0a:authority",
            b"\x10\x0a:authority",
            b"\x40\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f",
            b"\x00\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f",
            // The name by dynamic table index.
            b"\x40\x0a:authority\x01b\x40\x01n\x01v\x7f\x00",
            b"\x41\x01b\x40\x01n\x01v\x0f\x30",
        ];
        for form in forms {
            // The value, plain and Huffman-coded.
            for value in [b"\x03a,b", b"\x83\x9d\x29\xae"] {
                let after = passed(&[b"\x83", form, value, b"\x04\x05/path"]);
                let end = b"\x03aaa\x04\x05/path";
                assert!(after.ends_with(end), "{form:x?} {value:x?}: {after:x?}");
            }
        }
    }

    #[test]
    fn other_header_fields_pass_unchanged() {
        let fields: [&[u8]; 12] = [
            b"\x83\x3f\xe1\x1f",
            b"\x40\x04name\x05value",
            b"\x04\x05/path",
            b"\x1f\x80\x01\x03far",
            b"\xff\x80\x01",
            b"\x5f\x02te\x86",
            // Names that are almost `:authority`: the same length, or the wrong encoding.
            b"\x40\x0a:authoritx\x03a,b",
            b"\x40\x09:authorit\x03a,b",
            b"\x40\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7e\x03a,b",
            b"\x40\x08\xb8\x3b\x53\x39\xec\x32\x7d\x7f\x03a,b",
            // An `:authority`, and a newer field whose name is used.
            b"\x41\x01a\x40\x01n\x01v\x7e\x03a,b",
            // Far beyond the table.
            b"\x7f\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x03a,b",
        ];
        for field in fields {
            assert_eq!(passed(&[field]), field);
        }
        assert_eq!(passed(&fields), fields.concat());
    }
}
