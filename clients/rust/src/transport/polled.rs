//! Adapts a type with an async `next` method to [`Stream`](futures_util::Stream).

use std::{
    fmt,
    future::poll_fn,
    sync::{Mutex, PoisonError},
    task::{Context, Poll, ready},
};

use futures_util::future::BoxFuture;

use crate::error::Error;

/// Produces items until it fails.
pub(crate) trait Source: Send + 'static {
    type Item;

    /// Must be cancel safe.
    fn next(&mut self) -> impl Future<Output = Result<Self::Item, Error>> + Send;
}

type Call<S> = BoxFuture<'static, (Box<S>, Result<<S as Source>::Item, Error>)>;

/// A source that can be both awaited and polled. It has either the source or a call that owns it.
pub(crate) struct Polled<S: Source> {
    source: Option<Box<S>>,
    /// The mutex is never locked; it only keeps this type `Sync`.
    call: Option<Mutex<Call<S>>>,
    has_failed: bool,
}

impl<S: Source> Polled<S> {
    pub(crate) fn new(source: S) -> Self {
        Self {
            source: Some(Box::new(source)),
            call: None,
            has_failed: false,
        }
    }

    /// The source, unless a poll has left a call pending.
    pub(crate) fn source(&self) -> Option<&S> {
        self.source.as_deref()
    }

    pub(crate) async fn next(&mut self) -> Result<S::Item, Error> {
        match &mut self.source {
            Some(source) => source.next().await,
            None => poll_fn(|context| self.poll_call(context)).await,
        }
    }

    /// Yields the items and the first error, and then ends.
    pub(crate) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<S::Item, Error>>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        if let Some(mut source) = self.source.take() {
            self.call = Some(Mutex::new(Box::pin(async move {
                let item = source.next().await;
                (source, item)
            })));
        }
        let item = ready!(self.poll_call(context));
        self.has_failed = item.is_err();
        Poll::Ready(Some(item))
    }

    fn poll_call(&mut self, context: &mut Context<'_>) -> Poll<Result<S::Item, Error>> {
        let call = self.call.as_mut().expect("a call owns the source");
        let call = call.get_mut().unwrap_or_else(PoisonError::into_inner);
        let (source, item) = ready!(call.as_mut().poll(context));
        (self.source, self.call) = (Some(source), None);
        Poll::Ready(item)
    }
}

impl<S: Source + fmt::Debug> fmt::Debug for Polled<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(f)
    }
}
