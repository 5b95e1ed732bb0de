//! Streams as HTTP bodies: a sequence of JSON objects in, and one per line out.

use std::{convert::Infallible, future::ready};

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tokio::sync::oneshot;
use tonic::{Status, Streaming};

use super::{Dialect, native, splitter::Splitter};

/// Receives the error of a malformed message in the request stream.
type Malformed = oneshot::Receiver<Status>;

/// The messages in a request body.
pub(super) struct Messages {
    body: BodyDataStream,
    splitter: Splitter,
    input: MessageDescriptor,
    dialect: Dialect,
}

impl Messages {
    pub(super) fn new(
        body: Body,
        json_max: usize,
        input: MessageDescriptor,
        dialect: Dialect,
    ) -> Self {
        Self {
            body: body.into_data_stream(),
            splitter: Splitter::new(json_max),
            input,
            dialect,
        }
    }

    /// Returns the next message as soon as it is complete, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<DynamicMessage>, Status> {
        loop {
            if let Some(json) = self.splitter.take() {
                return self.dialect.parse(&self.input, &json).map(Some);
            }
            let Some(chunk) = self.body.next().await else {
                let rest = self.splitter.rest();
                return match rest.trim_ascii().is_empty() {
                    true => Ok(None),
                    false => self.dialect.parse(&self.input, &rest).map(Some),
                };
            };
            let chunk = chunk.map_err(|error| Status::cancelled(error.to_string()))?;
            self.splitter.push(&chunk)?;
        }
    }

    /// Streams `first` and the remaining messages, up to a malformed one. The native API passes its
    /// error to `report`; etcd's gateway is silent.
    pub(super) fn rest(
        self,
        first: Option<DynamicMessage>,
        report: oneshot::Sender<Status>,
    ) -> impl Stream<Item = DynamicMessage> + Send {
        let others = stream::unfold((self, report), |(mut messages, report)| async move {
            match messages.next().await {
                Ok(message) => message.map(|message| (message, (messages, report))),
                Err(error) => {
                    tracing::debug!(%error, "request stream failed");
                    if messages.dialect == Dialect::Native {
                        report.send(native::after_earlier_requests(&error)).ok();
                    }
                    None
                }
            }
        });
        // If the body was empty, do not read it again.
        let is_empty = first.is_none();
        stream::iter(first).chain(others.take_while(move |_| ready(!is_empty)))
    }
}

/// The next response. A malformed request ends the stream, even if earlier ones lack a response.
pub(super) async fn next(
    answers: &mut Streaming<DynamicMessage>,
    malformed: &mut Malformed,
) -> Result<Option<DynamicMessage>, Status> {
    let answer = tokio::select! {
        biased;
        answer = answers.message() => answer?,
        Ok(error) = &mut *malformed, if !malformed.is_terminated() => return Err(error),
    };
    // The service may end its stream because the malformed request ended the client's.
    match answer {
        None => malformed.try_recv().map_or(Ok(None), Err),
        answer => Ok(answer),
    }
}

/// The lines of a streamed response. An error is always the last line.
pub(super) fn lines(
    dialect: Dialect,
    first: Option<DynamicMessage>,
    answers: Streaming<DynamicMessage>,
    malformed: Malformed,
) -> impl Stream<Item = Result<Bytes, Infallible>> {
    stream::unfold(Some((first, answers, malformed)), move |state| async move {
        let (first, mut answers, mut malformed) = state?;
        let next = match first {
            Some(first) => Ok(first),
            None => next(&mut answers, &mut malformed).await.transpose()?,
        };
        Some(
            match next.and_then(|message| dialect.result_line(&message)) {
                Ok(line) => (Ok(line), Some((None, answers, malformed))),
                Err(status) => (Ok(dialect.error_line(&status)), None),
            },
        )
    })
}
