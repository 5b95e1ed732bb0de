//! Multiplexes the calls to one server on a shared stream (`Channel.Connect`), batching concurrent
//! calls into one message. The stream is opened on demand, and again after it breaks.
//!
//! A proxy may limit the size of a request, and count a whole stream as one. So a stream is replaced
//! before it reaches nginx's default limit, and a large call is sent alone: if the proxy rejects
//! that, the call fails with the reason, and no other does.
//!
//! A call on the stream may still exceed a lower limit. The server has begun its response by then,
//! so the proxy can only cut the stream, as it would for every retry. The client then finds out
//! whether the proxy accepts a request of that size.

use std::{
    collections::BTreeMap,
    fmt,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
    time::Duration,
};

use conclave_proto::v1::{
    self, ClientFrame, ServerFrame, call::Request, channel_client::ChannelClient, reply::Outcome,
};
use prost::Message as _;
use tokio::{runtime::Handle, sync::oneshot, time::sleep};
use tokio_stream::Stream;
use tonic::{Code, Status, metadata::MetadataValue};

use crate::{
    clock,
    error::{AuthFailure, describe},
    session_state::Micros,
    transport::{
        RESPONSE_BYTES_MAX,
        link::{Connection, Link, Suspicion},
        login::{Channel, Token},
        proxy,
        shutdown::spawn_or_release,
        unary,
        version::{self, Proof},
    },
};

/// The maximum calls per message.
const FRAME_CALLS_MAX: usize = 256;
/// The bytes after which a stream accepts no more calls. The last one may add 64 KiB, or
/// be larger if it is the only one.
const STREAM_BYTES_MAX: usize = 900 << 10;
/// The most bytes that framing adds to a call.
const FRAMING_BYTES: usize = 9;
/// A named call with more bytes is sent alone.
const SHARED_BYTES_MAX: usize = 32 << 10;
/// No proxy is expected to reject a request of this size.
const ACCEPTED_BYTES: usize = 1 << 10;
/// How long calls stay on an abandoned connection, whose server may only be slow.
const LINGER: Duration = Duration::from_secs(2);
/// The message for calls that must then be repeated on the new connection.
pub(super) const MOVED: &str = "the client switched to another connection";
/// Begins the message for calls whose stream may have been cut because of its size.
const CUT: &str = "the call stream failed";

/// A request that can be sent on the stream.
pub(crate) trait Call {
    type Response;

    /// Whether the call can be large. Such calls use a separate stream, to not delay renewals.
    const IS_LONG: bool = false;
    /// Whether the call is sent alone, whatever its size.
    const IS_ALONE: bool = false;

    fn into_request(self) -> Request;

    /// Extracts the response; `None` if it belongs to another kind of request.
    fn decode_response(outcome: Outcome) -> Option<Self::Response>;
}

macro_rules! calls {
    ($($request:ident => $response:ident as $name:ident),* $(,)?) => {
        $(impl Call for v1::$request {
            type Response = v1::$response;

            fn into_request(self) -> Request {
                Request::$name(self)
            }

            fn decode_response(outcome: Outcome) -> Option<v1::$response> {
                match outcome {
                    Outcome::$name(response) => Some(response),
                    // The request may have been sent by name, with a version.
                    outcome => decode_response(outcome),
                }
            }
        })*
    };
}

calls!(
    OpenSessionRequest => OpenSessionResponse as OpenSession,
    RenewSessionRequest => RenewSessionResponse as RenewSession,
    CloseSessionRequest => CloseSessionResponse as CloseSession,
    AcquireRequest => AcquireResponse as AcquireLock,
    ReleaseRequest => ReleaseResponse as ReleaseLock,
    CancelRequest => CancelResponse as CancelLock,
    CampaignRequest => CampaignResponse as Campaign,
    ProclaimRequest => ProclaimResponse as Proclaim,
    ResignRequest => ResignResponse as Resign,
);

/// Implements [`Call`] for requests sent by method name. `long` marks those that can be large.
macro_rules! named_calls {
    ($($method:literal: $request:ident => $response:ident),* $(,)?) => {
        $crate::transport::multiplexer::named_calls!(false; $($method: $request => $response,)*);
    };
    (long $($method:literal: $request:ident => $response:ident),* $(,)?) => {
        $crate::transport::multiplexer::named_calls!(true; $($method: $request => $response,)*);
    };
    ($is_long:literal; $($method:literal: $request:ident => $response:ident,)*) => {
        $(impl $crate::transport::multiplexer::Call for conclave_proto::v1::$request {
            type Response = conclave_proto::v1::$response;

            const IS_LONG: bool = $is_long;

            fn into_request(self) -> conclave_proto::v1::call::Request {
                $crate::transport::multiplexer::named($method, &self)
            }

            fn decode_response(
                outcome: conclave_proto::v1::reply::Outcome,
            ) -> Option<Self::Response> {
                $crate::transport::multiplexer::decode_response(outcome)
            }
        })*
    };
}
pub(crate) use named_calls;

/// A named call that is sent alone, so that dropping it also ends it on the server.
pub(crate) struct Alone<C>(pub(crate) C);

impl<C: Call> Call for Alone<C> {
    type Response = C::Response;

    const IS_LONG: bool = C::IS_LONG;
    const IS_ALONE: bool = true;

    fn into_request(self) -> Request {
        self.0.into_request()
    }

    fn decode_response(outcome: Outcome) -> Option<C::Response> {
        C::decode_response(outcome)
    }
}

pub(crate) fn named(method: &str, request: &impl prost::Message) -> Request {
    Request::Method(v1::MethodCall {
        name: method.to_owned(),
        request: request.encode_to_vec().into(),
    })
}

pub(crate) fn decode_response<T: prost::Message + Default>(outcome: Outcome) -> Option<T> {
    match outcome {
        Outcome::Method(response) => T::decode(response).ok(),
        _ => None,
    }
}

/// The multiplexed calls to one server.
pub(crate) struct Calls {
    link: Arc<Link>,
    runtime: Handle,
    line: Mutex<Option<Arc<CallStream>>>,
}

/// One stream, from its first call to its end.
struct CallStream {
    state: Mutex<State>,
    /// The login that the stream was opened with.
    token: Token,
    /// For the connection of the stream.
    proof: Arc<Proof>,
}

#[derive(Default)]
struct State {
    /// Whether the stream accepts no more calls.
    has_ended: bool,
    /// The size of all calls so far.
    bytes: usize,
    /// When a call last succeeded.
    last_success: Option<Micros>,
    last_tag: u64,
    /// The callers awaiting a response, by call tag.
    waiting: BTreeMap<u64, oneshot::Sender<Result<Outcome, Status>>>,
    unsent: Vec<v1::Call>,
    /// Wakes the sending task while it waits for calls.
    sender: Option<Waker>,
}

impl Calls {
    pub(crate) fn new(link: Arc<Link>, runtime: Handle) -> Calls {
        Calls {
            link,
            runtime,
            line: Mutex::default(),
        }
    }

    /// Sends a request and awaits its response. It may take effect even if the future is dropped.
    pub(crate) async fn call<C: Call>(&self, request: C) -> Result<C::Response, Status> {
        let outcome = match request.into_request() {
            Request::Method(call) if C::IS_ALONE || call.request.len() > SHARED_BYTES_MAX => {
                Box::pin(self.call_alone(call)).await?
            }
            request => self.call_on_stream(request).await?,
        };
        C::decode_response(outcome)
            .ok_or_else(|| Status::internal("the response does not match the request type"))
    }

    /// Replaces the connection, unless a call has succeeded on the stream in the meantime.
    pub(crate) fn suspect(&self, suspicion: Suspicion) {
        let line = self.line();
        if let Some(line) = &*line {
            let mut state = line.state();
            if state.last_success <= Some(suspicion.sent) && self.link.abandon(suspicion) {
                state.end();
            }
        }
    }

    async fn call_alone(&self, call: v1::MethodCall) -> Result<Outcome, Status> {
        let (connection, channel) = self.link.for_stream();
        let abandoned = async {
            connection.abandoned.cancelled().await;
            sleep(LINGER).await;
        };
        tokio::select! {
            response = unary::call(channel, call) => response.map(Outcome::Method),
            () = abandoned => Err(Status::unavailable(MOVED)),
        }
    }

    async fn call_on_stream(&self, request: Request) -> Result<Outcome, Status> {
        let (sender, receiver) = oneshot::channel();
        let caller = self.begin(request, sender);
        let bytes = caller.bytes;
        let ended = |_| Err(Status::unavailable("the call stream ended"));
        let mut outcome = receiver.await.unwrap_or_else(ended);
        if let Err(status) = &mut outcome
            && self
                .link
                .current()
                .channel
                .note_rejection(&caller.line.token, status)
        {
            caller.line.state().end();
        }
        match outcome {
            Err(status) if bytes > ACCEPTED_BYTES && status.message().starts_with(CUT) => {
                Err(Box::pin(self.rejection_of(bytes)).await.unwrap_or(status))
            }
            outcome => outcome,
        }
    }

    /// A proxy's rejection, if a request of this size is too large even for a stream of its own.
    async fn rejection_of(&self, request_bytes: usize) -> Option<Status> {
        // A call adds two bytes for its tag, and a frame the call's field number and length.
        let call_bytes = 2 + request_bytes;
        let frame_bytes = 1 + prost::length_delimiter_len(call_bytes) + call_bytes;
        let response = self.call_alone(proxy::harmless_call(frame_bytes)).await;
        response.err().filter(proxy::is_too_large)
    }

    fn begin(&self, request: Request, sender: oneshot::Sender<Result<Outcome, Status>>) -> Caller {
        let bytes = request.encoded_len();
        let mut current = self.line();
        if let Some(line) = &*current {
            let mut state = line.state();
            // A limit on size must not fail other calls along with a large one.
            if bytes > SHARED_BYTES_MAX && state.bytes + bytes > STREAM_BYTES_MAX {
                state.end();
            }
            if !state.has_ended {
                let line = Arc::clone(line);
                let (tag, bytes) = state.begin(request, sender);
                return Caller { line, tag, bytes };
            }
        }
        let (connection, channel) = self.link.for_stream();
        let line = Arc::new(CallStream {
            state: Mutex::default(),
            token: channel.token(),
            proof: channel.proof(),
        });
        let (tag, bytes) = line.state().begin(request, sender);
        let running = Arc::clone(&line).run(connection, ChannelClient::new(channel));
        let dropped = Arc::clone(&line);
        let release = move || dropped.fail(&Status::unavailable("the call stream ended"));
        spawn_or_release(&self.runtime, running, release);
        *current = Some(Arc::clone(&line));
        Caller { line, tag, bytes }
    }

    fn line(&self) -> MutexGuard<'_, Option<Arc<CallStream>>> {
        self.line.lock().expect("the mutex is not poisoned")
    }
}

/// Tags a server's refusal to open a stream for a certificate's user. [`Channel`] has already
/// tagged that for a token.
fn mark_rejected_user(mut status: Status) -> Status {
    if status.code() == Code::Unauthenticated && AuthFailure::of(&status).is_none() {
        AuthFailure::Rejected.mark(&mut status);
    }
    status
}

impl Drop for Calls {
    fn drop(&mut self) {
        if let Some(line) = self.line().take() {
            line.state().end();
        }
    }
}

impl CallStream {
    /// Runs the stream until it ends, and then fails the outstanding calls.
    async fn run(self: Arc<Self>, connection: Arc<Connection>, client: ChannelClient<Channel>) {
        let abandoned = async {
            connection.abandoned.cancelled().await;
            self.state().end();
            sleep(LINGER).await;
        };
        let ended = tokio::select! {
            biased;
            ended = self.carry(client) => ended,
            () = abandoned => Err(Status::unavailable(MOVED)),
        };
        let status = match ended {
            Ok(()) => Status::unavailable("the server ended the call stream"),
            // No call was sent.
            Err(status) if AuthFailure::of(&status).is_some() => status,
            // The size is that of all calls together, so each may succeed on another stream.
            Err(status) if proxy::is_too_large(&status) && self.state().last_tag > 1 => {
                Status::unavailable(format!("{CUT}: {}", status.message()))
            }
            // The only call exceeds the server's limit, and would do so on any stream.
            Err(status) if status.code() == Code::OutOfRange && self.state().last_tag == 1 => {
                status
            }
            // A route may be missing briefly, and a release that failed would leak its grant.
            Err(status) if proxy::is_rejection(&status) && status.code() != Code::Unimplemented => {
                status
            }
            // The status is about the stream, so it must not look like a rejection of the calls.
            Err(status) if status.code() != Code::Unavailable => {
                Status::unavailable(format!("{CUT}: {}", describe(&status)))
            }
            Err(status) => status,
        };
        self.fail(&status);
    }

    fn fail(&self, status: &Status) {
        let waiting = {
            let mut state = self.state();
            state.end();
            state.unsent.clear();
            std::mem::take(&mut state.waiting)
        };
        for caller in waiting.into_values() {
            // Sending fails only if the caller has stopped waiting.
            caller.send(Err(status.clone())).ok();
        }
    }

    async fn carry(self: &Arc<Self>, client: ChannelClient<Channel>) -> Result<(), Status> {
        let mut request = tonic::Request::new(Sending(Arc::clone(self)));
        let enabled = MetadataValue::from_static("1");
        request
            .metadata_mut()
            .insert(conclave_proto::RENEWAL_EVENTS_HEADER, enabled);
        let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
        let opened = client.connect(request).await.map_err(mark_rejected_user);
        let mut frames = opened?.into_inner();
        while let Some(frame) = frames.message().await? {
            let is_success = |it: &v1::Reply| !matches!(it.outcome, Some(Outcome::Error(_)));
            let mut state = self.state();
            if frame.replies.iter().any(is_success) {
                state.last_success = Some(clock::now());
                self.proof.give();
            }
            state.deliver(frame);
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}

impl State {
    /// Queues a call. Returns its tag, and the size of its request as it is sent.
    fn begin(
        &mut self,
        mut request: Request,
        caller: oneshot::Sender<Result<Outcome, Status>>,
    ) -> (u64, usize) {
        if self.last_success.is_none() {
            request = version::with_version(request);
        }
        let bytes = request.encoded_len();
        self.last_tag += 1;
        let tag = self.last_tag;
        self.waiting.insert(tag, caller);
        let call = v1::Call {
            tag,
            request: Some(request),
        };
        self.bytes += call.encoded_len() + FRAMING_BYTES;
        self.has_ended |= self.bytes > STREAM_BYTES_MAX;
        self.unsent.push(call);
        self.wake();
        (tag, bytes)
    }

    fn deliver(&mut self, frame: ServerFrame) {
        for v1::Reply { tag, outcome } in frame.replies {
            let Some(caller) = self.waiting.remove(&tag) else {
                continue;
            };
            let result = match outcome {
                Some(Outcome::Error(error)) => Err(status(error)),
                Some(outcome) => Ok(outcome),
                None => Err(Status::internal("unknown response type")),
            };
            // Sending fails only if the caller has stopped waiting.
            caller.send(result).ok();
        }
    }

    /// The next message, or `None` if no calls are queued.
    fn frame(&mut self) -> Option<ClientFrame> {
        if self.unsent.is_empty() {
            return None;
        }
        let rest = self
            .unsent
            .split_off(self.unsent.len().min(FRAME_CALLS_MAX));
        let calls = std::mem::replace(&mut self.unsent, rest);
        Some(ClientFrame { calls })
    }

    fn end(&mut self) {
        self.has_ended = true;
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }
}

struct Sending(Arc<CallStream>);

impl Stream for Sending {
    type Item = ClientFrame;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<ClientFrame>> {
        let mut state = self.0.state();
        match state.frame() {
            Some(frame) => Poll::Ready(Some(frame)),
            None if state.has_ended => Poll::Ready(None),
            None => {
                state.sender = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// A waiting caller. Dropping it removes its call if still unsent.
struct Caller {
    line: Arc<CallStream>,
    tag: u64,
    /// The size of its request.
    bytes: usize,
}

impl Drop for Caller {
    fn drop(&mut self) {
        let mut state = self.line.state();
        if state.waiting.remove(&self.tag).is_some() {
            state.unsent.retain(|call| call.tag != self.tag);
        }
    }
}

/// The status that the same call would return outside of the shared stream.
fn status(error: v1::CallError) -> Status {
    let code = i32::try_from(error.code).map_or(Code::Unknown, Code::from);
    Status::with_details(code, error.message, error.details)
}

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls").finish_non_exhaustive()
    }
}
