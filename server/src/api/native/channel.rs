//! `conclave.v1.Channel`: multiplexes many calls on one stream.
//!
//! Polling the response stream does all the work: it reads new calls, runs them, and batches
//! finished responses into one frame. Responses from one event loop iteration thus share a message,
//! and a client that stops reading responses gets backpressure on its calls.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use async_trait::async_trait;
use conclave_core::{limits, replica::Failure};
use conclave_proto::v1::{self, call::Request as Body, channel_server::Channel, reply::Outcome};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::task::coop;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    api::native::{dispatch, election, lock, session},
    methods::{self, Method},
    metrics::Counted,
    node::{
        context::ServiceContext,
        status::{Invalid, Refusal},
    },
};

/// In-flight calls per stream above which new ones are rejected, except releases and renewals.
/// Matches the replica's limit.
const RUNNING_MAX: usize = limits::PENDING_COMMANDS_MAX;
/// In-flight calls above which reading pauses until responses are sent. Not all of them can be
/// waiting for locks, so the pause is short unless the client stops reading.
const TAKEN_MAX: usize = 2 * RUNNING_MAX;
/// Frames to read before yielding to other tasks. A frame holds up to a few hundred calls.
const FRAMES_MAX: usize = 4;
/// Maximum responses per frame.
const REPLIES_MAX: usize = 512;
/// Size at which a frame is full. The largest response holds 1 MiB of jobs; clients accept 4 MiB.
const REPLIES_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(crate) struct ChannelService(pub(crate) Arc<ServiceContext>);

#[async_trait]
impl Channel for ChannelService {
    type ConnectStream = Counted<Replies>;

    async fn connect(
        &self,
        request: Request<Streaming<v1::ClientFrame>>,
    ) -> Result<Response<Self::ConnectStream>, Status> {
        let open = async {
            Ok(Replies {
                context: Arc::clone(&self.0),
                closed: Box::pin(self.0.hub.closed()),
                frames: Some(request.into_inner()),
                running: FuturesUnordered::new(),
            })
        };
        self.0.stream(Method::ChannelConnect, open).await
    }
}

type Running = Pin<Box<dyn Future<Output = v1::Reply> + Send>>;

/// The response stream of a channel.
pub(crate) struct Replies {
    context: Arc<ServiceContext>,
    /// Resolves on shutdown, after which no more calls are accepted.
    closed: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// `None` when no more frames will be read.
    frames: Option<Streaming<v1::ClientFrame>>,
    running: FuturesUnordered<Running>,
}

impl Stream for Replies {
    type Item = Result<v1::ServerFrame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.take_calls(cx)?;
        let (mut replies, mut bytes) = (Vec::new(), 0);
        // Stop when tokio's coop budget (128 responses) is exhausted. Finished calls then appear
        // pending, and polling them all each time would take quadratic time.
        while replies.len() < REPLIES_MAX
            && bytes < REPLIES_BYTES_MAX
            && coop::has_budget_remaining()
            && let Poll::Ready(Some(reply)) = this.running.poll_next_unpin(cx)
        {
            if let Some(Outcome::Method(answer)) = &reply.outcome {
                bytes += answer.len();
            }
            replies.push(reply);
        }
        if !replies.is_empty() {
            return Poll::Ready(Some(Ok(v1::ServerFrame { replies })));
        }
        if !coop::has_budget_remaining() {
            // There may be more finished calls, so poll again.
            cx.waker().wake_by_ref();
        }
        match this.frames {
            None if this.running.is_empty() => Poll::Ready(None),
            _ => Poll::Pending,
        }
    }
}

impl Replies {
    /// Starts the calls that have arrived. An error ends the stream.
    fn take_calls(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        if self.frames.is_some() && self.closed.as_mut().poll(cx).is_ready() {
            self.frames = None;
        }
        for _ in 0..FRAMES_MAX {
            if self.running.len() >= TAKEN_MAX {
                return Ok(());
            }
            let Some(frames) = &mut self.frames else {
                return Ok(());
            };
            let Poll::Ready(next) = frames.poll_next_unpin(cx) else {
                return Ok(());
            };
            match next.transpose()? {
                Some(frame) => frame.calls.into_iter().for_each(|call| self.begin(call)),
                None => self.frames = None,
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn begin(&mut self, call: v1::Call) {
        let wants = match &call.request {
            Some(Body::OpenSession(_) | Body::AcquireLock(_) | Body::Campaign(_)) => true,
            Some(Body::Method(method)) => !methods::gives_back(&method.name),
            _ => false,
        };
        let running = if !wants || self.running.len() < RUNNING_MAX {
            run(&self.context, call)
        } else {
            let error = self.context.status_of(Failure::Overloaded.into());
            Box::pin(async move { failed(call.tag, &error) })
        };
        self.running.push(running);
    }
}

/// Runs a call as its service would.
fn run(context: &Arc<ServiceContext>, call: v1::Call) -> Running {
    let context = Arc::clone(context);
    let tag = call.tag;
    macro_rules! call {
        ($method:ident, $work:path, $request:ident, $outcome:ident) => {
            Box::pin(async move {
                let work = $work(&context, $request);
                match context.serve(Method::$method, work).await {
                    Ok(response) => v1::Reply {
                        tag,
                        outcome: Some(Outcome::$outcome(response.into_inner())),
                    },
                    Err(status) => failed(tag, &status),
                }
            })
        };
    }
    match call.request {
        Some(Body::OpenSession(request)) => {
            call!(SessionOpen, session::open, request, OpenSession)
        }
        Some(Body::RenewSession(request)) => {
            call!(SessionRenew, session::renew, request, RenewSession)
        }
        Some(Body::CloseSession(request)) => {
            call!(SessionClose, session::close, request, CloseSession)
        }
        Some(Body::AcquireLock(request)) => {
            call!(LockAcquire, lock::acquire, request, AcquireLock)
        }
        Some(Body::ReleaseLock(request)) => {
            call!(LockRelease, lock::release, request, ReleaseLock)
        }
        Some(Body::CancelLock(request)) => {
            call!(LockCancel, lock::cancel, request, CancelLock)
        }
        Some(Body::Campaign(request)) => {
            call!(ElectionCampaign, election::campaign, request, Campaign)
        }
        Some(Body::Proclaim(request)) => {
            call!(ElectionProclaim, election::proclaim, request, Proclaim)
        }
        Some(Body::Resign(request)) => {
            call!(ElectionResign, election::resign, request, Resign)
        }
        Some(Body::Method(v1::MethodCall { name, request })) => {
            match dispatch::call(&context, &name, request) {
                Some(running) => Box::pin(async move {
                    match running.await {
                        Ok(answer) => v1::Reply {
                            tag,
                            outcome: Some(Outcome::Method(answer)),
                        },
                        Err(status) => failed(tag, &status),
                    }
                }),
                None => unknown(tag, &context),
            }
        }
        None => unknown(tag, &context),
    }
}

fn unknown(tag: u64, context: &ServiceContext) -> Running {
    // The Go client matches on this text.
    let unknown = Invalid::Argument("request: there is none that this server knows");
    let reply = failed(tag, &context.status_of(Refusal::from(unknown)));
    Box::pin(async move { reply })
}

fn failed(tag: u64, status: &Status) -> v1::Reply {
    let error = v1::CallError {
        code: status.code() as u32,
        message: status.message().to_owned(),
        details: status.details().to_vec().into(),
    };
    v1::Reply {
        tag,
        outcome: Some(Outcome::Error(error)),
    }
}
