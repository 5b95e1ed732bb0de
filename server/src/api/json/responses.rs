//! Converts the messages of a gRPC response to JSON.

use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use tonic::{Code, Status, body::Body};

use super::{
    Method,
    printer::{Printer, WHOLE_BYTES_MAX, exactly},
};
use crate::{
    api::{
        framing::{self, PREFIX_BYTES},
        request::reader::Reader,
    },
    budget::{SMALL_BYTES, stall::HeldMemory},
    time_slice,
};

pub(super) struct Responses {
    method: &'static Method,
    reader: Reader,
    /// Set while a large message is partly printed.
    printer: Option<Printer>,
    /// Set if the response may be evicted.
    pub(super) held: Option<HeldMemory>,
}

impl Responses {
    pub(super) fn new(method: &'static Method, response: Response<Body>) -> Result<Self, Status> {
        outcome(response.headers())?;
        Ok(Self {
            method,
            held: response.extensions().get().copied(),
            reader: Reader::new(response.into_body()),
            printer: None,
        })
    }

    /// Waits for the next message. Returns its length, or `None` at the end.
    pub(super) async fn wait(&mut self) -> Result<Option<usize>, Status> {
        match framing::parse(self.reader.peek(PREFIX_BYTES).await?) {
            Some((_, len)) => Ok(Some(len)),
            None => self
                .reader
                .trailers()
                .map_or(Ok(()), outcome)
                .map(|()| None),
        }
    }

    /// Prints the first piece of the message that [`Responses::wait`] announced.
    pub(super) async fn begin(&mut self, len: usize) -> Result<Bytes, Status> {
        let Method {
            dialect, output, ..
        } = self.method;
        self.reader.skip(PREFIX_BYTES).await?;
        let (before, after) = dialect.around(self.method.streams_out);
        let mut json = Vec::from(before);
        if len > WHOLE_BYTES_MAX {
            self.printer = Some(Printer::new(*dialect, output.clone(), len, &mut json));
            return match len {
                ..=SMALL_BYTES => Box::pin(self.print(json)).await,
                _ => Box::pin(self.resume(json)).await,
            };
        }
        dialect.print(output, exactly(&mut self.reader, len).await?, &mut json)?;
        json.extend_from_slice(after.as_bytes());
        Ok(json.into())
    }

    pub(super) fn is_within_message(&self) -> bool {
        self.printer.is_some()
    }

    /// Appends the next piece of the current message to `json`.
    pub(super) async fn resume(&mut self, json: Vec<u8>) -> Result<Bytes, Status> {
        time_slice::step().await;
        self.print(json).await
    }

    async fn print(&mut self, mut json: Vec<u8>) -> Result<Bytes, Status> {
        if let Some(printer) = &mut self.printer
            && printer.print(&mut self.reader, &mut json).await?
        {
            self.printer = None;
            let (_, after) = self.method.dialect.around(self.method.streams_out);
            json.extend_from_slice(after.as_bytes());
        }
        Ok(json.into())
    }
}

/// Fails if the headers or trailers have an error.
fn outcome(headers: &HeaderMap) -> Result<(), Status> {
    let error = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok);
    error.map_or(Ok(()), Err)
}
