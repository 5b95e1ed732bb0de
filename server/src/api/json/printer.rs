//! Prints a large protobuf message as JSON while it is being read, a piece at a time.
//!
//! Small messages within it are printed by reflection, and this module adds the punctuation around
//! them. The result is the same as for the whole message, provided that its fields arrive in the
//! order of their numbers.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

use super::Dialect;
use crate::api::{request::reader::Reader, response::encoding::PIECE_BYTES};

/// A message up to this size is printed at once: under a millisecond even if its fields are tiny.
pub(super) const WHOLE_BYTES_MAX: usize = 4 << 10;
/// The most bytes of a field's key and its length or number.
const FIELD_HEAD_BYTES: usize = 15;
/// Bytes that become a piece of base64 without padding.
const BASE64_BYTES: usize = PIECE_BYTES / 4 * 3;

/// A message that is partly printed.
pub(super) struct Printer {
    dialect: Dialect,
    /// The messages that have begun, from the outermost.
    open: Vec<Object>,
    /// The unread bytes of a `bytes` value that has begun.
    value_left: Option<usize>,
}

impl Printer {
    /// Begins a message of `len` bytes.
    pub(super) fn new(
        dialect: Dialect,
        of: MessageDescriptor,
        len: usize,
        json: &mut Vec<u8>,
    ) -> Self {
        Self {
            dialect,
            open: vec![Object::begin(of, len, json)],
            value_left: None,
        }
    }

    /// Prints about a piece. Returns whether the message is complete.
    pub(super) async fn print(
        &mut self,
        reader: &mut Reader,
        json: &mut Vec<u8>,
    ) -> Result<bool, Status> {
        while json.len() < PIECE_BYTES
            && let Some(object) = self.open.last_mut()
        {
            if let Some(left) = self.value_left {
                let bytes = exactly(reader, left.min(BASE64_BYTES)).await?;
                json.extend(BASE64_STANDARD.encode(&bytes).into_bytes());
                self.value_left = Some(left - bytes.len()).filter(|left| *left > 0);
                json.extend(self.value_left.is_none().then_some(b'"'));
            } else if object.left == 0 {
                object.print_before(u32::MAX, self.dialect, json)?;
                json.push(b'}');
                self.open.pop();
            } else {
                self.read_field(reader, json).await?;
            }
        }
        Ok(self.open.is_empty())
    }

    async fn read_field(&mut self, reader: &mut Reader, json: &mut Vec<u8>) -> Result<(), Status> {
        let object = self.open.last_mut().expect("a message has begun");
        let head = reader.peek(object.left.min(FIELD_HEAD_BYTES)).await?;
        let (number, head, len) = field_head(head).ok_or_else(malformed)?;
        object.left = object.left.checked_sub(head + len).ok_or_else(malformed)?;
        let is_divisible = |it: &FieldDescriptor| {
            !it.is_map() && matches!(it.kind(), Kind::Message(_) | Kind::Bytes)
        };
        let Some(field) = object.of.get_field(number).filter(is_divisible) else {
            object
                .others
                .extend_from_slice(&exactly(reader, head + len).await?);
            return Ok(());
        };
        reader.skip(head).await?;
        object.begin_value(&field, self.dialect, json)?;
        match field.kind() {
            Kind::Message(of) if len <= WHOLE_BYTES_MAX => {
                self.dialect.print(&of, exactly(reader, len).await?, json)?;
            }
            Kind::Message(of) => self.open.push(Object::begin(of, len, json)),
            _ => {
                json.push(b'"');
                self.value_left = Some(len);
            }
        }
        Ok(())
    }
}

/// A message whose opening brace is printed.
struct Object {
    of: MessageDescriptor,
    /// Its bytes after the current field.
    left: usize,
    /// The encoded fields that are neither messages nor bytes.
    others: Vec<u8>,
    /// The number of the last printed field; 0 for none.
    last: u32,
    is_in_list: bool,
}

impl Object {
    fn begin(of: MessageDescriptor, len: usize, json: &mut Vec<u8>) -> Self {
        json.push(b'{');
        Self {
            of,
            left: len,
            others: Vec::new(),
            last: 0,
            is_in_list: false,
        }
    }

    /// Prints everything that precedes a value of this field.
    fn begin_value(
        &mut self,
        field: &FieldDescriptor,
        dialect: Dialect,
        json: &mut Vec<u8>,
    ) -> Result<(), Status> {
        if self.is_in_list && self.last == field.number() {
            json.push(b',');
            return Ok(());
        }
        self.print_before(field.number(), dialect, json)?;
        self.print_name(field, json);
        self.is_in_list = field.is_list();
        json.extend(self.is_in_list.then_some(b'['));
        Ok(())
    }

    /// Prints the other fields below this number, with defaults if the dialect has them.
    fn print_before(
        &mut self,
        number: u32,
        dialect: Dialect,
        json: &mut Vec<u8>,
    ) -> Result<(), Status> {
        json.extend(std::mem::take(&mut self.is_in_list).then_some(b']'));
        let due = self.last + 1..number;
        let fields = Vec::from_iter(self.of.fields().filter(|it| due.contains(&it.number())));
        if fields.is_empty() {
            return Ok(());
        }
        let values = dialect.to_value(&self.of, &self.others)?;
        for field in fields {
            if let Some(value) = values.get(field.name()) {
                self.print_name(&field, json);
                json.extend(value.to_string().into_bytes());
            }
        }
        Ok(())
    }

    fn print_name(&mut self, field: &FieldDescriptor, json: &mut Vec<u8>) {
        json.extend((self.last > 0).then_some(b','));
        json.extend([b"\"", field.name().as_bytes(), b"\":"].concat());
        self.last = field.number();
    }
}

/// A field's number, the size of its head, and the size of what follows that.
fn field_head(bytes: &[u8]) -> Option<(u32, usize, usize)> {
    let mut rest = bytes;
    let (number, wire_type) = decode_key(&mut rest).ok()?;
    let len = match wire_type {
        WireType::Varint => decode_varint(&mut rest).map(|_| 0).ok()?,
        WireType::LengthDelimited => u32::try_from(decode_varint(&mut rest).ok()?).ok()?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, bytes.len() - rest.len(), len as usize))
}

/// Takes a part of a message.
pub(super) async fn exactly(reader: &mut Reader, len: usize) -> Result<bytes::Bytes, Status> {
    let bytes = Some(reader.take(len).await?).filter(|bytes| bytes.len() == len);
    bytes.ok_or_else(malformed)
}

fn malformed() -> Status {
    Status::unavailable("the response ended within a message")
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, MapKey, Value};
    use tonic::body::Body;

    use super::{super::METHODS, *};

    /// Sets the fields that `pick` selects, with values large enough to be divided.
    fn filled(of: &MessageDescriptor, depth: usize, pick: &mut impl FnMut() -> bool) -> Value {
        let mut message = DynamicMessage::new(of.clone());
        for field in of.fields() {
            if !pick() {
                continue;
            }
            let mut value = || match field.kind() {
                Kind::Message(entry) if field.is_map() => {
                    let text = || "a\"b".to_owned();
                    let value = match entry.map_entry_value_field().kind() {
                        Kind::Uint64 => Value::U64(u64::MAX),
                        _ => Value::String(text()),
                    };
                    Value::Map([(MapKey::String(text()), value)].into())
                }
                Kind::Message(of) if depth > 0 => filled(&of, depth - 1, pick),
                Kind::Bytes if pick() => Value::Bytes(vec![0xfb; BASE64_BYTES + 1].into()),
                Kind::String => Value::String("é\n".to_owned()),
                Kind::Bool => Value::Bool(true),
                Kind::Int64 => Value::I64(-1),
                Kind::Uint64 => Value::U64(u64::MAX),
                Kind::Uint32 => Value::U32(7),
                Kind::Enum(_) => Value::EnumNumber(1),
                kind => kind.default_value(),
            };
            let value = if field.is_list() {
                Value::List(vec![value(), value()])
            } else {
                value()
            };
            message.set_field(&field, value);
        }
        Value::Message(message)
    }

    async fn in_pieces(dialect: Dialect, of: &MessageDescriptor, encoded: &[u8]) -> Vec<u8> {
        let frames = encoded.chunks(1_001).map(|it| Ok::<_, Status>(it.to_vec()));
        let body = axum::body::Body::from_stream(stream::iter(Vec::from_iter(frames)));
        let (mut reader, mut json) = (Reader::new(Body::new(body)), Vec::new());
        let mut printer = Printer::new(dialect, of.clone(), encoded.len(), &mut json);
        loop {
            let mut piece = Vec::new();
            let is_complete = printer.print(&mut reader, &mut piece).await.unwrap();
            assert!(piece.len() <= 3 * PIECE_BYTES);
            json.extend(piece);
            if is_complete {
                return json;
            }
        }
    }

    #[tokio::test]
    async fn every_response_is_printed_as_if_whole() {
        let mut count = 0_u32;
        for method in METHODS.values() {
            for skipped in [2, 3, 7] {
                let mut pick = || {
                    count += 1;
                    !count.is_multiple_of(skipped)
                };
                let message = filled(&method.output, 4, &mut pick);
                let encoded = message.as_message().unwrap().encode_to_vec();
                let (dialect, of, mut whole) = (method.dialect, &method.output, Vec::new());
                dialect.print(of, &encoded[..], &mut whole).unwrap();
                let divided = in_pieces(dialect, of, &encoded).await;
                assert!(divided == whole, "{}", method.path);
            }
        }
    }

    /// prost encodes a oneof at the position of its lowest number.
    #[test]
    fn no_field_of_a_response_is_numbered_within_a_oneof() {
        let mut messages = Vec::from_iter(METHODS.values().map(|method| method.output.clone()));
        let mut checked = Vec::new();
        while let Some(message) = messages.pop() {
            if checked.contains(&message) {
                continue;
            }
            for oneof in message.oneofs() {
                let numbers = || oneof.fields().map(|field| field.number());
                let span = numbers().min().unwrap()..=numbers().max().unwrap();
                let within = message.fields().filter(|it| span.contains(&it.number()));
                assert_eq!(within.count(), numbers().count(), "{}", oneof.full_name());
            }
            messages.extend(
                message
                    .fields()
                    .filter_map(|it| it.kind().as_message().cloned()),
            );
            checked.push(message);
        }
    }
}
