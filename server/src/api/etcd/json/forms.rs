//! grpc-gateway's JSON encoding and HTTP error codes. Fields use their schema names (camelCase is
//! also accepted), 64-bit integers are strings, bytes are base64, and zero values are omitted.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use bytes::{Buf as _, Bytes};
use prost::Message as _;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::json;
use tonic::{
    Code, Status,
    codec::{DecodeBuf, Decoder, EncodeBuf, Encoder},
};

pub(super) const JSON: &str = "application/json";

/// Ignores unknown fields, as etcd does, because clients may be newer.
const PARSE: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
const PRINT: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);

/// Parses the first JSON value. Empty input yields an empty message.
pub(super) fn parse(of: &MessageDescriptor, json: &[u8]) -> Result<DynamicMessage, Status> {
    if json.trim_ascii().is_empty() {
        return Ok(DynamicMessage::new(of.clone()));
    }
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let parsed = DynamicMessage::deserialize_with_options(of.clone(), &mut deserializer, &PARSE);
    parsed.map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(super) fn print(message: &DynamicMessage) -> Result<Vec<u8>, Status> {
    let mut json = Vec::new();
    append(message, &mut json)?;
    Ok(json)
}

/// One line of a streamed response.
pub(super) fn result_line(message: &DynamicMessage) -> Result<Bytes, Status> {
    let mut line = b"{\"result\":".to_vec();
    append(message, &mut line)?;
    line.extend_from_slice(b"}\n");
    Ok(line.into())
}

/// The last line of a failed stream.
pub(crate) fn error_line(status: &Status) -> Bytes {
    let mut line = stream_error(status);
    line.push('\n');
    line.into()
}

/// The response to a request that fails before any output.
pub(crate) fn refused(status: &Status, is_stream: bool) -> Response {
    let body = if is_stream {
        stream_error(status)
    } else {
        // `error` is the old name of `message` in grpc-gateway. Clients still read it.
        let (code, message) = (i32::from(status.code()), status.message());
        json!({ "error": message, "code": code, "message": message }).to_string()
    };
    let code = http_code(status.code());
    (code, [(header::CONTENT_TYPE, JSON)], body).into_response()
}

/// The error for an oversized message, with the code that gRPC uses.
pub(super) fn too_large(bytes_max: usize) -> Status {
    Status::resource_exhausted(format!("JSON message is larger than {bytes_max} bytes"))
}

fn append(message: &DynamicMessage, json: &mut Vec<u8>) -> Result<(), Status> {
    let mut serializer = serde_json::Serializer::new(json);
    let printed = message.serialize_with_options(&mut serializer, &PRINT);
    printed.map_err(|error| Status::internal(error.to_string()))
}

/// A stream error, with the field names of both grpc-gateway versions.
fn stream_error(status: &Status) -> String {
    let (code, http) = (i32::from(status.code()), http_code(status.code()));
    json!({
        "error": {
            "code": code,
            "message": status.message(),
            "grpc_code": code,
            "http_code": http.as_u16(),
            "http_status": http.canonical_reason(),
        }
    })
    .to_string()
}

fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// A codec for messages whose schemas are known only at run time. Holds the response descriptor.
#[derive(Clone, Debug)]
pub(super) struct Codec(pub(super) MessageDescriptor);

impl tonic::codec::Codec for Codec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Codec;
    type Decoder = Codec;

    fn encoder(&mut self) -> Codec {
        self.clone()
    }

    fn decoder(&mut self) -> Codec {
        self.clone()
    }
}

impl Encoder for Codec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let encoded = item.encode(to);
        encoded.map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for Codec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let bytes = from.copy_to_bytes(from.remaining());
        let decoded = DynamicMessage::decode(self.0.clone(), bytes);
        let decoded = decoded.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Some(decoded))
    }
}
