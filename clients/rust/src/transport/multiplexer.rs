//! Multiplexes the calls to one server on a shared stream (`Channel.Connect`), batching concurrent
//! calls into one message. The stream is opened on demand, and again after it breaks.

use std::{
    collections::BTreeMap,
    fmt,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use conclave_proto::v1::{
    self, ClientFrame, ServerFrame, call::Request, channel_client::ChannelClient, reply::Outcome,
};
use prost::Message as _;
use tokio::{runtime::Handle, sync::oneshot};
use tokio_stream::Stream;
use tonic::{Code, Status};

use crate::{
    error::{AuthFailure, describe},
    transport::login::Channel,
};

/// The maximum calls per message. A server accepts 2 MiB; most calls are a few KiB at most.
const FRAME_CALLS_MAX: usize = 256;
/// The maximum message size, unless a single call is larger.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// A request that can be sent on the stream.
pub(crate) trait Call {
    type Response;

    /// Whether the call can be large. Such calls use a separate stream, to not delay renewals.
    const IS_LONG: bool = false;

    fn into_request(self) -> Request;

    /// Extracts the response; `None` if it belongs to another kind of request.
    fn answer(outcome: Outcome) -> Option<Self::Response>;
}

macro_rules! calls {
    ($($request:ident => $answer:ident as $name:ident),* $(,)?) => {
        $(impl Call for v1::$request {
            type Response = v1::$answer;

            fn into_request(self) -> Request {
                Request::$name(self)
            }

            fn answer(outcome: Outcome) -> Option<v1::$answer> {
                match outcome {
                    Outcome::$name(answer) => Some(answer),
                    _ => None,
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
    ($($method:literal: $request:ident => $answer:ident),* $(,)?) => {
        $crate::transport::multiplexer::named_calls!(false; $($method: $request => $answer,)*);
    };
    (long $($method:literal: $request:ident => $answer:ident),* $(,)?) => {
        $crate::transport::multiplexer::named_calls!(true; $($method: $request => $answer,)*);
    };
    ($is_long:literal; $($method:literal: $request:ident => $answer:ident,)*) => {
        $(impl $crate::transport::multiplexer::Call for conclave_proto::v1::$request {
            type Response = conclave_proto::v1::$answer;

            const IS_LONG: bool = $is_long;

            fn into_request(self) -> conclave_proto::v1::call::Request {
                $crate::transport::multiplexer::named($method, &self)
            }

            fn answer(outcome: conclave_proto::v1::reply::Outcome) -> Option<Self::Response> {
                $crate::transport::multiplexer::answer(outcome)
            }
        })*
    };
}
pub(crate) use named_calls;

/// A request optionally sent under a newer method name, so that old members reject it instead of
/// dropping some of its fields.
pub(crate) struct Renamed<C>(pub(crate) Option<&'static str>, pub(crate) C);

impl<C: Call + prost::Message> Call for Renamed<C> {
    type Response = C::Response;

    const IS_LONG: bool = C::IS_LONG;

    fn into_request(self) -> Request {
        match self.0 {
            Some(method) => named(method, &self.1),
            None => self.1.into_request(),
        }
    }

    fn answer(outcome: Outcome) -> Option<C::Response> {
        C::answer(outcome)
    }
}

pub(crate) fn named(method: &str, request: &impl prost::Message) -> Request {
    Request::Method(v1::MethodCall {
        name: method.to_owned(),
        request: request.encode_to_vec().into(),
    })
}

pub(crate) fn answer<T: prost::Message + Default>(outcome: Outcome) -> Option<T> {
    match outcome {
        Outcome::Method(answer) => T::decode(answer).ok(),
        _ => None,
    }
}

/// The multiplexed calls to one server.
pub(crate) struct Calls {
    channel: Channel,
    runtime: Handle,
    line: Mutex<Arc<CallStream>>,
}

/// One stream, from its first call to its end.
#[derive(Default)]
struct CallStream(Mutex<State>);

#[derive(Default)]
struct State {
    phase: Phase,
    last_tag: u64,
    /// The callers awaiting a response, by call tag.
    waiting: BTreeMap<u64, oneshot::Sender<Result<Outcome, Status>>>,
    unsent: Vec<v1::Call>,
    /// Wakes the sending task while it waits for calls.
    sender: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Unused,
    Open,
    /// The stream accepts no more calls.
    Ended,
}

impl Calls {
    pub(crate) fn new(channel: Channel, runtime: Handle) -> Calls {
        Calls {
            channel,
            runtime,
            line: Mutex::default(),
        }
    }

    /// Sends a request and awaits its response. It may take effect even if the future is dropped.
    pub(crate) async fn call<C: Call>(&self, request: C) -> Result<C::Response, Status> {
        let (tag, line, answer) = self.begin(request.into_request());
        let waiting = Caller { line, tag };
        let mut outcome = answer.await;
        if let Ok(Err(status)) = &mut outcome
            && self.channel.note_refusal(status)
        {
            waiting.line.state().end();
        }
        drop(waiting);
        match outcome {
            Ok(Ok(outcome)) => C::answer(outcome)
                .ok_or_else(|| Status::internal("the response does not match the request type")),
            Ok(Err(status)) => Err(status),
            Err(_) => Err(Status::unavailable("the call stream ended")),
        }
    }

    fn begin(
        &self,
        request: Request,
    ) -> (
        u64,
        Arc<CallStream>,
        oneshot::Receiver<Result<Outcome, Status>>,
    ) {
        let mut line = self.line.lock().expect("the mutex is not poisoned");
        if line.state().phase == Phase::Ended {
            *line = Arc::default();
        }
        let mut state = line.state();
        if state.phase == Phase::Unused {
            state.phase = Phase::Open;
            let client = ChannelClient::new(self.channel.clone());
            self.runtime.spawn(Arc::clone(&line).run(client));
        }
        let (sender, answer) = oneshot::channel();
        let tag = state.begin(request, sender);
        drop(state);
        (tag, Arc::clone(&line), answer)
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        let line = self.line.get_mut().expect("the mutex is not poisoned");
        line.state().end();
    }
}

impl CallStream {
    /// Runs the stream until it ends, and then fails the outstanding calls.
    async fn run(self: Arc<Self>, client: ChannelClient<Channel>) {
        let status = match self.carry(client).await {
            Ok(()) => Status::unavailable("the server ended the call stream"),
            // No call was sent.
            Err(status) if AuthFailure::of(&status).is_some() => status,
            // The status is about the stream, so it must not look like a rejection of the calls.
            Err(status) if status.code() != Code::Unavailable => {
                Status::unavailable(format!("the call stream failed: {}", describe(&status)))
            }
            Err(status) => status,
        };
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

    async fn carry(self: &Arc<Self>, mut client: ChannelClient<Channel>) -> Result<(), Status> {
        let mut frames = client
            .connect(Sending(Arc::clone(self)))
            .await?
            .into_inner();
        while let Some(frame) = frames.message().await? {
            self.state().answered(frame);
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

impl State {
    fn begin(&mut self, request: Request, caller: oneshot::Sender<Result<Outcome, Status>>) -> u64 {
        self.last_tag += 1;
        let tag = self.last_tag;
        self.waiting.insert(tag, caller);
        self.unsent.push(v1::Call {
            tag,
            request: Some(request),
        });
        self.wake();
        tag
    }

    fn answered(&mut self, frame: ServerFrame) {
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
        let (mut count, mut bytes) = (0, 0);
        for call in self.unsent.iter().take(FRAME_CALLS_MAX) {
            bytes += call.encoded_len();
            if bytes > FRAME_BYTES_MAX && count > 0 {
                break;
            }
            count += 1;
        }
        let rest = self.unsent.split_off(count);
        let calls = std::mem::replace(&mut self.unsent, rest);
        Some(ClientFrame { calls })
    }

    fn end(&mut self) {
        self.phase = Phase::Ended;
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
            None if state.phase == Phase::Ended => Poll::Ready(None),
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
