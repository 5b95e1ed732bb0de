//! Streams as HTTP bodies: a sequence of JSON objects in, and one per line out.

use std::{convert::Infallible, future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::{sync::oneshot, time::timeout};
use tonic::Status;

use super::{Dialect, INLINE_BYTES_MAX, Method, native, responses::Responses, splitter::Splitter};
use crate::{
    api::request::reader::Reader,
    budget::{Budget, SMALL_BYTES},
    worker,
};

/// Proxies close a response that is silent for a minute, and some after 30 s.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// JSON allows it before the next message. An empty line would break readers that parse each line.
const PADDING: &[u8] = b" ";

/// Receives the error of a malformed message in the request stream.
type Malformed = oneshot::Receiver<Status>;

/// The messages in a request body, converted to gRPC.
pub(super) struct Messages {
    method: &'static Method,
    reader: Reader,
    splitter: Splitter,
    budget: Arc<Budget>,
}

impl Messages {
    pub(super) fn new(
        method: &'static Method,
        reader: Reader,
        json_max: usize,
        budget: Arc<Budget>,
    ) -> Self {
        Self {
            method,
            reader,
            splitter: Splitter::new(json_max),
            budget,
        }
    }

    /// Returns the next message as soon as it is complete, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let method = self.method;
        let json = self.next_object().await;
        let _reservation = self.reader.end_upload();
        match json? {
            None => Ok(None),
            Some(json) if json.len() <= INLINE_BYTES_MAX => method.convert(&json).map(Some),
            Some(json) => worker::run(async move { method.convert(&json).map(Some) }).await,
        }
    }

    async fn next_object(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(json) = self.splitter.take()? {
                return Ok(Some(json.freeze()));
            }
            if self.splitter.len() > SMALL_BYTES && !self.reader.is_uploading() {
                // Reserve for the largest object, since the size of this one is not known in advance.
                let bytes = self.splitter.bytes_max();
                self.reader
                    .begin_upload(&self.budget, self.method.rpc, bytes)?;
            }
            let chunk = self.reader.take_some().await?;
            if chunk.is_empty() {
                let rest = self.splitter.rest().freeze();
                return Ok(Some(rest).filter(|rest| !rest.trim_ascii().is_empty()));
            }
            self.splitter.push(&chunk);
        }
    }

    /// Streams `first` and the remaining messages, up to a malformed one. The native API passes its
    /// error to `report`; etcd's gateway is silent.
    pub(super) fn rest(
        self,
        first: Option<Bytes>,
        report: oneshot::Sender<Status>,
    ) -> impl Stream<Item = Result<Bytes, Infallible>> + Send {
        let others = stream::unfold((self, report), |(mut messages, report)| async move {
            match messages.next().await {
                Ok(message) => message.map(|message| (message, (messages, report))),
                Err(error) => {
                    tracing::debug!(%error, "request stream failed");
                    if messages.method.dialect == Dialect::Native {
                        report.send(native::after_earlier_requests(&error)).ok();
                    }
                    None
                }
            }
        });
        // If the body was empty, do not read it again.
        let is_empty = first.is_none();
        let others = others.take_while(move |_| ready(!is_empty));
        stream::iter(first).chain(others).map(Ok)
    }
}

/// Waits for the next response. A malformed request ends the stream, even if earlier ones lack a
/// response.
pub(super) async fn wait(
    responses: &mut Responses,
    malformed: &mut Malformed,
) -> Result<Option<usize>, Status> {
    let len = tokio::select! {
        biased;
        len = responses.wait() => len?,
        Ok(error) = &mut *malformed, if !malformed.is_terminated() => return Err(error),
    };
    // The service may end its stream because the malformed request ended the client's.
    match len {
        None => malformed.try_recv().map_or(Ok(None), Err),
        len => Ok(len),
    }
}

/// The lines of a streamed response. An error is always the last line; one within a line aborts
/// the response. A silent subscription is padded.
pub(super) fn lines(
    method: &'static Method,
    responses: Responses,
    malformed: Malformed,
) -> impl Stream<Item = Result<Bytes, Status>> {
    let is_padded = native::SUBSCRIPTIONS.contains(&method.path.as_str());
    stream::unfold(
        Some(Box::new((responses, malformed))),
        move |state| async move {
            let mut state = state?;
            let (responses, malformed) = &mut *state;
            if responses.is_within_message() {
                let piece = responses.resume(Vec::new()).await;
                let state = piece.is_ok().then_some(state);
                return Some((piece, state));
            }
            let next = if is_padded {
                timeout(SILENCE_MAX, wait(responses, malformed)).await
            } else {
                Ok(wait(responses, malformed).await)
            };
            let Ok(next) = next else {
                return Some((Ok(Bytes::from_static(PADDING)), Some(state)));
            };
            let piece = match next.transpose()? {
                Ok(len) => responses.begin(len).await,
                Err(status) => Err(status),
            };
            Some(match piece {
                Ok(piece) => (Ok(piece), Some(state)),
                Err(status) => (Ok(method.dialect.error_line(&status)), None),
            })
        },
    )
}
