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
use prost::Message as _;
use tokio::{sync::mpsc, task::coop};
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    api::{
        native::{cooperative::Cooperative, dispatch, election, lock, renewal, session},
        request::channel::{LargeCall, LargeCalls},
        response::{self, Large, Outgoing, Placeholder, encoding::Encoding},
    },
    budget::{SMALL_BYTES, stall::HeldMemory},
    methods::{self, Method},
    node::{
        context::ServiceContext,
        status::{ApiError, Invalid},
        target::Targeted as _,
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
/// Maximum responses per frame. Sharing a frame saves work for each, but the first waits until the
/// last has been collected. tokio's coop budget usually ends a frame sooner, so this bounds only
/// the calls that use none of that budget, such as those that fail validation.
const REPLIES_MAX: usize = 512;
/// Size at which a frame is full, so that it needs no reservation from the budget. A larger
/// response gets a frame of its own.
const REPLIES_BYTES_MAX: usize = SMALL_BYTES;
/// The numbers of the fields `ServerFrame.replies` and `Reply.method`.
const FRAME_REPLIES: u32 = 1;
const REPLY_METHOD: u32 = 12;

#[derive(Clone, Debug)]
pub(crate) struct ChannelService(pub(crate) Arc<ServiceContext>);

#[async_trait]
impl Channel for ChannelService {
    type ConnectStream = Placeholder<v1::ServerFrame>;

    async fn connect(
        &self,
        mut request: Request<Streaming<v1::ClientFrame>>,
    ) -> Result<Response<Self::ConnectStream>, Status> {
        let large_calls = request.extensions_mut().remove::<LargeCalls>();
        let open = async {
            Ok(Replies {
                context: Arc::clone(&self.0),
                closed: Box::pin(self.0.hub.closed()),
                wants_events: renewal::wants_events(&request),
                frames: Some(request.into_inner()),
                large_calls: large_calls.and_then(Arc::into_inner),
                running: FuturesUnordered::new(),
                large_reply: None,
            })
        };
        let replies = self.0.stream(Method::ChannelConnect, open).await?;
        Ok(response::streamed(
            &self.0.budget,
            HeldMemory::Budget,
            replies,
        ))
    }
}

/// A call in progress. A large reply is a whole frame.
type Running = Pin<Box<dyn Future<Output = Outgoing<v1::Reply>> + Send>>;

/// The response stream of a channel.
pub(crate) struct Replies {
    context: Arc<ServiceContext>,
    /// Resolves on shutdown, after which no more calls are accepted.
    closed: Pin<Box<dyn Future<Output = ()> + Send>>,
    wants_events: bool,
    /// `None` when no more frames will be read.
    frames: Option<Streaming<v1::ClientFrame>>,
    /// The calls that were taken out of those frames.
    large_calls: Option<mpsc::UnboundedReceiver<LargeCall>>,
    running: FuturesUnordered<Cooperative<Running>>,
    /// The next frame to send.
    large_reply: Option<Box<Large>>,
}

impl Stream for Replies {
    type Item = Result<Outgoing<v1::ServerFrame>, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.take_calls(cx)?;
        let mut replies = Vec::new();
        let mut bytes = 0;
        // Without a coop budget, finished calls appear pending, and would lose their turn.
        while replies.len() < REPLIES_MAX
            && bytes < REPLIES_BYTES_MAX
            && this.large_reply.is_none()
            && coop::has_budget_remaining()
            && let Poll::Ready(Some(reply)) = this.poll_calls(cx)
        {
            match reply {
                Outgoing::Small(reply) => {
                    bytes += match &reply.outcome {
                        Some(Outcome::Method(response)) => response.len(),
                        Some(Outcome::RenewSession(it)) if it.attached.is_some() => {
                            it.encoded_len()
                        }
                        _ => 0,
                    };
                    replies.push(reply);
                }
                Outgoing::Large(large) => this.large_reply = Some(large),
            }
        }
        if !replies.is_empty() {
            return Poll::Ready(Some(Ok(Outgoing::Small(v1::ServerFrame { replies }))));
        }
        if let Some(large) = this.large_reply.take() {
            return Poll::Ready(Some(Ok(Outgoing::Large(large))));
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
    fn push(&self, call: Running) {
        self.running.push(Cooperative(call));
    }

    fn poll_calls(&mut self, cx: &mut Context<'_>) -> Poll<Option<Outgoing<v1::Reply>>> {
        renewal::WANTS_EVENTS.sync_scope(self.wants_events, || self.running.poll_next_unpin(cx))
    }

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
                Some(frame) => frame
                    .calls
                    .into_iter()
                    .for_each(|call| self.push(self.begin(call))),
                None => self.frames = None,
            }
            while let Some(Ok(call)) = self.large_calls.as_mut().map(|calls| calls.try_recv()) {
                self.begin_large(call)?;
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn begin_large(&self, call: LargeCall) -> Result<(), Status> {
        match call {
            LargeCall::Admitted(frame, mut reservation) => {
                let frame = v1::ClientFrame::decode(frame);
                let frame = frame.map_err(|error| Status::internal(error.to_string()))?;
                for call in frame.calls {
                    let running = self.begin(call);
                    let reservation = reservation.take();
                    self.push(Box::pin(async move {
                        let _reservation = reservation;
                        running.await
                    }));
                }
            }
            LargeCall::Rejected(tag) => self.push(self.overloaded(tag)),
        }
        Ok(())
    }

    fn begin(&self, call: v1::Call) -> Running {
        let is_limited = match &call.request {
            Some(Body::OpenSession(_) | Body::AcquireLock(_) | Body::Campaign(_)) => true,
            Some(Body::Method(method)) => !methods::releases_resource(&method.name),
            _ => false,
        };
        if !is_limited || self.running.len() < RUNNING_MAX {
            run(&self.context, call)
        } else {
            self.overloaded(call.tag)
        }
    }

    fn overloaded(&self, tag: u64) -> Running {
        let reply = failed(tag, &self.context.status_of(Failure::Overloaded.into()));
        Box::pin(async move { reply })
    }
}

/// Runs a call as its service would.
fn run(context: &Arc<ServiceContext>, call: v1::Call) -> Running {
    let context = Arc::clone(context);
    let tag = call.tag;
    macro_rules! call {
        ($method:ident, $work:path, $request:ident, $outcome:ident) => {
            Box::pin(async move {
                let target = $request.target();
                let work = std::pin::pin!($work(&context, $request));
                match context.serve(Method::$method, target, work).await {
                    Ok(response) => reply(tag, Outcome::$outcome(response.into_inner())),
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
            call!(SessionRenew, renewal::renew, request, RenewSession)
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
                        Ok(Outgoing::Small(response)) => reply(tag, Outcome::Method(response)),
                        Ok(Outgoing::Large(large)) => {
                            // Wait here, where it delays no other reply.
                            frame_of(tag, Box::pin(large.reserved(&context.budget)).await)
                        }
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
    // The Rust and Go clients match on this text.
    let unknown = Invalid::Argument("request: there is none that this server knows");
    let reply = failed(tag, &context.status_of(ApiError::from(unknown)));
    Box::pin(async move { reply })
}

fn reply(tag: u64, outcome: Outcome) -> Outgoing<v1::Reply> {
    let outcome = Some(outcome);
    Outgoing::Small(v1::Reply { tag, outcome })
}

/// The frame for the large response to a call by name.
fn frame_of(tag: u64, mut response: Large) -> Outgoing<v1::Reply> {
    let tag = Encoding::of(v1::Reply { tag, outcome: None });
    let reply = tag.then(response.encoding.nested(REPLY_METHOD));
    response.encoding = reply.nested(FRAME_REPLIES);
    Outgoing::Large(Box::new(response))
}

fn failed(tag: u64, status: &Status) -> Outgoing<v1::Reply> {
    let error = v1::CallError {
        code: status.code() as u32,
        message: status.message().to_owned(),
        details: status.details().to_vec().into(),
    };
    reply(tag, Outcome::Error(error))
}
