//! Encodes a large protobuf message piece by piece, so that its bytes never exist all at once.
//!
//! A message is the concatenation of its fields. Append them in the order of their numbers, on
//! which the JSON gateway relies.

use std::{collections::VecDeque, mem};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, message},
};
use tonic::Status;

/// The size of a piece: one HTTP/2 frame. A stalled call leaves a few of them in its connection.
pub(crate) const PIECE_BYTES: usize = 16 << 10;
/// An estimate of the memory of a [`Part::Deferred`].
const DEFERRED_BYTES: usize = 256;

/// The fields of a message that are yet to be encoded.
#[derive(Default)]
pub(crate) struct Encoding {
    parts: VecDeque<Part>,
    len: usize,
    held_bytes: usize,
    /// The memory of the largest deferred part, once loaded.
    loaded_bytes: usize,
    /// Encoded, but too much for one piece.
    rest: Bytes,
}

enum Part {
    Ready(Append),
    Deferred(Box<dyn FnOnce() -> Loading + Send>),
}

/// Appends some bytes to the buffer. Returns whether there are more.
type Append = Box<dyn FnMut(&mut Vec<u8>) -> bool + Send>;
pub(crate) type Loading = BoxFuture<'static, Result<Encoding, Status>>;

impl Encoding {
    /// The fields of a message, which are encoded together.
    pub(crate) fn of(fields: impl Message + 'static) -> Self {
        Self::ready(fields.encoded_len(), 0, move |buffer| {
            fields.encode(buffer).expect("a vector grows as needed");
            false
        })
    }

    /// Bytes that are already encoded.
    pub(crate) fn raw(bytes: Vec<u8>) -> Self {
        Self::ready(bytes.len(), 0, move |buffer| {
            buffer.extend_from_slice(&bytes);
            false
        })
    }

    /// A field of type `bytes`, which is copied only a piece at a time.
    pub(crate) fn bytes(number: u32, mut value: Bytes) -> Self {
        if value.is_empty() {
            return Self::default();
        }
        let field = Self::ready(value.len(), 0, move |buffer| {
            let room = PIECE_BYTES.saturating_sub(buffer.len());
            buffer.extend_from_slice(&value.split_to(room.min(value.len())));
            !value.is_empty()
        });
        field.nested(number)
    }

    /// A repeated field. Each element is dropped once it is encoded.
    pub(crate) fn repeated<M: Message + 'static>(number: u32, elements: Vec<M>) -> Self {
        let len = message::encoded_len_repeated(number, &elements);
        let overhead = elements.capacity() * size_of::<M>();
        let mut elements = elements.into_iter();
        Self::ready(len, overhead, move |buffer| {
            let next = elements.next();
            next.map(|it| message::encode(number, &it, buffer))
                .is_some()
        })
    }

    fn ready(
        len: usize,
        overhead: usize,
        append: impl FnMut(&mut Vec<u8>) -> bool + Send + 'static,
    ) -> Self {
        Self {
            parts: [Part::Ready(Box::new(append))].into(),
            len,
            held_bytes: len + overhead,
            ..Self::default()
        }
    }

    /// Drops the fields. `load` must produce the same ones when it is their turn.
    pub(crate) fn deferred(self, load: impl FnOnce() -> Loading + Send + 'static) -> Self {
        Self {
            parts: [Part::Deferred(Box::new(load))].into(),
            held_bytes: DEFERRED_BYTES,
            loaded_bytes: self.memory_bytes(),
            ..self
        }
    }

    /// Makes this message a field of another.
    pub(crate) fn nested(self, number: u32) -> Self {
        let mut prefix = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut prefix);
        encode_varint(self.len as u64, &mut prefix);
        Self::raw(prefix).then(self)
    }

    /// Appends further fields.
    pub(crate) fn then(mut self, mut next: Self) -> Self {
        self.parts.append(&mut next.parts);
        self.len += next.len;
        self.held_bytes += next.held_bytes;
        self.loaded_bytes = self.loaded_bytes.max(next.loaded_bytes);
        self
    }

    /// The size of the whole message.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The most memory that it keeps alive, including values that it shares with the state.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.held_bytes + self.loaded_bytes
    }

    /// The next piece, or `None` after the last.
    pub(crate) async fn next_piece(&mut self) -> Result<Option<Bytes>, Status> {
        if self.rest.is_empty() {
            self.rest = self.encode_some().await?.into();
            if self.rest.len() <= 2 * PIECE_BYTES {
                return Ok(Some(mem::take(&mut self.rest)).filter(|it| !it.is_empty()));
            }
        }
        // A slice would keep the whole buffer alive in a stalled connection.
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        Ok(Some(Bytes::copy_from_slice(&piece)))
    }

    async fn encode_some(&mut self) -> Result<Vec<u8>, Status> {
        let mut buffer = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 4);
        while buffer.len() < PIECE_BYTES
            && let Some(part) = self.parts.pop_front()
        {
            match part {
                Part::Ready(mut append) => {
                    if append(&mut buffer) {
                        self.parts.push_front(Part::Ready(append));
                    }
                }
                Part::Deferred(load) => {
                    let loaded = load().await?.parts.into_iter().rev();
                    loaded.for_each(|part| self.parts.push_front(part));
                }
            }
        }
        Ok(buffer)
    }
}

impl FromIterator<Self> for Encoding {
    fn from_iter<I: IntoIterator<Item = Self>>(fields: I) -> Self {
        fields.into_iter().fold(Self::default(), Self::then)
    }
}
