//! Sends a named call as a gRPC call of its own instead of on the shared stream.

use bytes::{Buf as _, BufMut as _, Bytes};
use conclave_proto::v1::MethodCall;
use tonic::{
    Request, Response, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::transport::login::Channel;

/// Returns the encoded response. Dropping the future cancels the call on the server.
pub(super) async fn call(channel: Channel, call: MethodCall) -> Result<Bytes, Status> {
    let path = format!("/conclave.v1.{}", call.name).try_into();
    let path = path.expect("a method name is a valid path");
    let mut grpc = Grpc::new(channel);
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::from_error(error.into()))?;
    let response = grpc.unary(Request::new(call.request), path, Verbatim).await;
    response.map(Response::into_inner)
}

/// The codec for messages that are already encoded.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Verbatim;
    type Decoder = Verbatim;

    fn encoder(&mut self) -> Verbatim {
        Verbatim
    }

    fn decoder(&mut self) -> Verbatim {
        Verbatim
    }
}

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
