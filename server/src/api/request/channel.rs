//! Admits the large calls on a channel one by one. Rejecting a whole frame would end the stream,
//! and with it the renewals and releases that share it.

use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::decode_varint;
use tokio::sync::mpsc;
use tonic::Status;

use super::reader::Reader;
use crate::{
    api::framing::{PREFIX_BYTES, prefix},
    budget::{Budget, Reservation, SMALL_BYTES},
    methods::Method,
};

/// A larger frame is split into frames of about this size, which bounds what is buffered for its
/// small calls. Ordinary frames stay below it, and are passed on whole.
pub(super) const FRAME_BYTES: usize = 64 << 10;
/// Enough for the start of a call, up to the end of its method's name.
const HEAD_BYTES: usize = 96;
/// The protobuf keys of `ClientFrame.calls`, `Call.tag`, `Call.method` and `MethodCall.name`.
const CALLS: u8 = 1 << 3 | 2;
const TAG: u8 = 1 << 3;
const METHOD: u8 = 11 << 3 | 2;
const NAME: u8 = 1 << 3 | 2;

/// A call that bypasses tonic's decoder, which would keep a buffer of its size.
#[derive(Debug)]
pub(crate) enum LargeCall {
    /// A `ClientFrame` with only this call.
    Admitted(Bytes, Option<Reservation>),
    /// The call with this tag was discarded.
    Rejected(u64),
}

/// A request extension. Each large call is followed by an ordinary frame, which may be empty.
pub(crate) type LargeCalls = Arc<mpsc::UnboundedReceiver<LargeCall>>;

/// Splits the large frames of one stream.
pub(super) struct FrameSplitter {
    pub(super) large: mpsc::UnboundedSender<LargeCall>,
    /// The unread bytes of the current frame.
    pub(super) left: usize,
}

impl FrameSplitter {
    /// Reads calls up to the next large one. Returns a gRPC message with the small ones.
    pub(super) async fn next(
        &mut self,
        reader: &mut Reader,
        budget: &Arc<Budget>,
    ) -> Result<Bytes, Status> {
        let mut frame = vec![0; PREFIX_BYTES];
        while self.left > 0 && frame.len() < FRAME_BYTES {
            let head = reader.peek(self.left.min(HEAD_BYTES)).await?;
            let head = Head::parse(head).filter(|head| head.bytes <= self.left);
            // If the head cannot be parsed, treat the rest as one call, and leave it to the decoder.
            let head = head.unwrap_or(Head {
                bytes: self.left,
                tag: None,
                method: Method::ChannelConnect,
            });
            self.left -= head.bytes;
            if head.bytes > SMALL_BYTES {
                // Fails only if the stream has ended.
                self.large.send(head.admit(reader, budget).await?).ok();
                break;
            }
            frame.extend_from_slice(&whole(reader, head.bytes).await?);
        }
        let prefix = prefix(false, frame.len() - PREFIX_BYTES);
        frame[..PREFIX_BYTES].copy_from_slice(&prefix);
        Ok(frame.into())
    }
}

/// What the first bytes of a call reveal.
struct Head {
    /// Its size as a field of the frame.
    bytes: usize,
    tag: Option<u64>,
    method: Method,
}

impl Head {
    fn parse(head: &[u8]) -> Option<Self> {
        let mut rest = head;
        let len = usize::try_from(field(&mut rest, CALLS)?).ok()?;
        let bytes = len.checked_add(head.len() - rest.len())?;
        let tag = field(&mut rest, TAG);
        // Of the calls with a field of their own, only a campaign can be large and wait.
        let method = method(rest).unwrap_or(Method::ElectionCampaign);
        Some(Self { bytes, tag, method })
    }

    async fn admit(self, reader: &mut Reader, budget: &Arc<Budget>) -> Result<LargeCall, Status> {
        if let Err(status) = reader.begin_upload(budget, Some(self.method), self.bytes) {
            reader.skip(self.bytes).await?;
            return self.tag.map(LargeCall::Rejected).ok_or(status);
        }
        let call = whole(reader, self.bytes).await?;
        Ok(LargeCall::Admitted(call, reader.end_upload()))
    }
}

fn method(mut rest: &[u8]) -> Option<Method> {
    field(&mut rest, METHOD)?;
    let len = usize::try_from(field(&mut rest, NAME)?).ok()?;
    Method::named(str::from_utf8(rest.get(..len)?).ok()?)
}

/// Consumes `key` and the number after it: a value or a length.
fn field(bytes: &mut &[u8], key: u8) -> Option<u64> {
    *bytes = bytes.strip_prefix(&[key])?;
    decode_varint(bytes).ok()
}

async fn whole(reader: &mut Reader, bytes: usize) -> Result<Bytes, Status> {
    let taken = Some(reader.take(bytes).await?).filter(|taken| taken.len() == bytes);
    taken.ok_or_else(|| Status::internal("the stream ended within a frame"))
}
