//! One call's view of a connection. It records when data arrives, to distinguish a large response
//! on a slow network from an unresponsive server.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::{Instant, error::Elapsed, timeout, timeout_at};
use tonic::{
    Response, Status,
    body::Body,
    codegen::{Body as HttpBody, BoxFuture, Service, http},
    transport::Error,
};

use crate::{clock, error::Failure, transport::login::Channel};

/// The timeout for a liveness probe.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A timer that fires this much too late shows that the program was blocked or paused.
const STALL: Duration = Duration::from_millis(250);

/// The connection of one call, with activity tracking.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    channel: Channel,
    activity: LastActivity,
}

/// When data last arrived; initially, when the call began.
#[derive(Clone, Debug)]
pub(crate) struct LastActivity(Arc<AtomicU64>);

/// A response body that records each arrival.
#[derive(Debug)]
pub(crate) struct TrackedBody {
    body: Body,
    activity: LastActivity,
}

impl Line {
    pub(crate) fn new(channel: Channel) -> Line {
        let activity = LastActivity(Arc::new(AtomicU64::new(clock::now())));
        Line { channel, activity }
    }

    /// The activity tracker, which can be read while the call runs.
    pub(crate) fn activity(&self) -> LastActivity {
        self.activity.clone()
    }
}

impl LastActivity {
    pub(crate) fn silence(&self) -> Duration {
        let last = self.0.load(Ordering::Relaxed);
        Duration::from_micros(clock::now().saturating_sub(last))
    }

    /// Awaits a call, and fails if the server is silent for longer than `limit`.
    pub(crate) async fn within<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut call = std::pin::pin!(call);
        loop {
            let left = limit.saturating_sub(self.silence());
            match timeout_unless_stalled(left, call.as_mut()).await {
                Ok(result) => return result,
                Err(_) if self.silence() < limit => {}
                Err(_) => return Err(Status::deadline_exceeded("no response")),
            }
        }
    }

    fn note(&self) {
        self.0.store(clock::now(), Ordering::Relaxed);
    }
}

/// Like [`timeout`], but starts once more if the program itself has not run in the meantime. The
/// response may then be waiting in a socket that the runtime has yet to read.
pub(crate) async fn timeout_unless_stalled<F: Future>(
    limit: Duration,
    mut call: Pin<&mut F>,
) -> Result<F::Output, Elapsed> {
    let Some(deadline) = Instant::now().checked_add(limit) else {
        return Ok(call.await);
    };
    match timeout_at(deadline, &mut call).await {
        Err(_) if deadline.elapsed() > STALL => timeout(limit, call).await,
        result => result,
    }
}

/// Probes a silent server with a small call. Returns its response, or `None` for a rejection, which
/// also proves that it is alive.
pub(crate) async fn probe<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Option<T>, Status> {
    let result = timeout(PROBE_TIMEOUT, call).await;
    match result.unwrap_or_else(|_| Err(Status::deadline_exceeded("the server is unresponsive"))) {
        Ok(response) => Ok(Some(response.into_inner())),
        Err(status) => match Failure::from(status.clone()) {
            Failure::Rejected(_) | Failure::Overloaded { .. } => Ok(None),
            Failure::NotApplied { .. } | Failure::Unknown { .. } => Err(status),
        },
    }
}

impl Service<http::Request<Body>> for Line {
    type Response = http::Response<TrackedBody>;
    type Error = Error;
    type Future = BoxFuture<Self::Response, Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let future = self.channel.call(request);
        let activity = self.activity();
        Box::pin(async move {
            let response = future.await?;
            activity.note();
            Ok(response.map(|body| TrackedBody { body, activity }))
        })
    }
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.activity.note();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
