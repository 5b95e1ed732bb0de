//! How each API is written in JSON. In both, fields have their schema names (camelCase is also
//! accepted), 64-bit integers are strings, and bytes are base64.

use axum::{
    http::header,
    response::{IntoResponse as _, Response},
};
use bytes::{Buf, Bytes};
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde::Serializer;
use serde_json::{Value, json};
use tonic::Status;

use super::{etcd, native, strict};

pub(super) const JSON: &str = "application/json";
pub(super) const JSON_LINES: &str = "application/x-ndjson";
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// As grpc-gateway: ignores unknown fields and trailing text, and omits zero values.
    Etcd,
    /// Rejects what it does not understand, since a misspelled guard must not write unguarded.
    Native,
}

impl Dialect {
    /// The dialect of errors at this path.
    pub(crate) fn of(path: &str) -> Self {
        if path.starts_with(native::PREFIX) {
            Self::Native
        } else {
            Self::Etcd
        }
    }

    /// Parses a message. Empty input yields an empty one.
    pub(super) fn parse(
        self,
        of: &MessageDescriptor,
        json: &[u8],
    ) -> Result<DynamicMessage, Status> {
        let is_native = self == Self::Native;
        let unmarked = json.strip_prefix(BYTE_ORDER_MARK).filter(|_| is_native);
        let json = unmarked.unwrap_or(json);
        if json.trim_ascii().is_empty() {
            return Ok(DynamicMessage::new(of.clone()));
        }
        let options = DeserializeOptions::new().deny_unknown_fields(is_native);
        let mut input = serde_json::Deserializer::from_slice(json);
        let parsed = DynamicMessage::deserialize_with_options(of.clone(), &mut input, &options);
        match self {
            Self::Etcd => parsed.map_err(|error| error.to_string()),
            Self::Native => parsed
                .and_then(|message| strict::check(of, json).map(|()| message))
                .map_err(|error| format!("invalid {}: {error}", of.name())),
        }
        .map_err(Status::invalid_argument)
    }

    /// Appends the JSON of an encoded message.
    pub(super) fn print(
        self,
        of: &MessageDescriptor,
        encoded: impl Buf,
        json: &mut Vec<u8>,
    ) -> Result<(), Status> {
        self.serialize(of, encoded, &mut serde_json::Serializer::new(json))
    }

    /// The fields that [`Dialect::print`] would print.
    pub(super) fn to_value(self, of: &MessageDescriptor, encoded: &[u8]) -> Result<Value, Status> {
        self.serialize(of, encoded, serde_json::value::Serializer)
    }

    /// The text before and after each message of a response.
    pub(super) fn around(self, is_stream: bool) -> (&'static str, &'static str) {
        match self {
            _ if is_stream => ("{\"result\":", "}\n"),
            Self::Etcd => ("", ""),
            Self::Native => ("", "\n"),
        }
    }

    /// The content type of a streamed response.
    pub(super) fn stream_type(self) -> &'static str {
        match self {
            Self::Etcd => JSON,
            Self::Native => JSON_LINES,
        }
    }

    /// The last line of a failed stream.
    pub(crate) fn error_line(self, status: &Status) -> Bytes {
        let line = match self {
            Self::Etcd => etcd::error(status, true).1,
            Self::Native => json!({ "error": native::error(status).1 }),
        };
        format!("{line}\n").into()
    }

    /// The response to a request that fails before any output.
    pub(crate) fn error_response(self, status: &Status, is_stream: bool) -> Response {
        let ((code, body), end) = match self {
            Self::Etcd => (etcd::error(status, is_stream), ""),
            Self::Native => (native::error(status), "\n"),
        };
        (code, [(header::CONTENT_TYPE, JSON)], format!("{body}{end}")).into_response()
    }

    fn serialize<S: Serializer>(
        self,
        of: &MessageDescriptor,
        encoded: impl Buf,
        serializer: S,
    ) -> Result<S::Ok, Status> {
        let message = DynamicMessage::decode(of.clone(), encoded);
        let message = message.map_err(|error| Status::internal(error.to_string()))?;
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .skip_default_fields(self == Self::Etcd);
        let printed = message.serialize_with_options(serializer, &options);
        printed.map_err(|error| Status::internal(error.to_string()))
    }
}

/// The error for an oversized message, with the code that gRPC uses.
pub(super) fn too_large(bytes_max: usize) -> Status {
    Status::resource_exhausted(format!("JSON message is larger than {bytes_max} bytes"))
}
