//! `conclave.v1.Channel`: many calls on one stream.
//!
//! All work happens when the stream of answers is polled: it reads the calls that have arrived,
//! runs them, and collects finished answers into one frame. So answers from one turn of the node
//! leave in one message. And if a client does not read its answers, the server does not read its
//! calls.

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

/// The number of calls of one stream in progress above which new ones are refused, unless they free
/// or renew something. The replica accepts as many.
const RUNNING_MAX: usize = limits::PENDING_COMMANDS_MAX;
/// The number of calls in progress above which no more are read until answers have left. That does
/// not take long, since not all of these calls can wait for locks, unless the client does not read
/// its answers.
const TAKEN_MAX: usize = 2 * RUNNING_MAX;
/// Frames that are read before other tasks on this thread may run. A client puts some hundred calls
/// into one frame.
const FRAMES_MAX: usize = 4;
/// The most answers in one frame.
const REPLIES_MAX: usize = 512;
/// A frame with this many bytes gets no more answers. The largest answer has jobs of 1 MiB, and
/// clients accept frames of 4 MiB.
const REPLIES_BYTES_MAX: usize = 1 << 20;

/// See the module.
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

/// The answers to the calls of one stream.
pub(crate) struct Replies {
    context: Arc<ServiceContext>,
    /// Resolves when the server stops; then no more calls are accepted.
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
        // tokio's budget lets a task receive 128 answers before it must yield. After that, every
        // finished call looks pending. Polling on would visit all of them in vain each time, which
        // is quadratic in their number.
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
