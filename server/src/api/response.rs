//! Sends responses within the [budget](crate::budget).
//!
//! tonic encodes a message in one buffer, and a stream keeps its largest buffer until it ends. So
//! only small unary responses go through tonic. For the others, a service returns a placeholder
//! with the real `body` in an extension, and [`attach`] swaps them.

pub(crate) mod body;
pub(crate) mod encoding;

use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt as _, stream};
use prost::Message;
use tonic::{Response, Status, body::Body, codegen::http};

use self::{body::MessageBody, encoding::Encoding};
use crate::budget::{Budget, Kind, Reservation, SMALL_BYTES, stall::HeldMemory};

/// A response message.
pub(crate) enum Outgoing<T> {
    Small(T),
    Large(Box<Large>),
}

/// A message that counts against the budget.
pub(crate) struct Large {
    pub(crate) encoding: Encoding,
    /// If `None`, the message waits for a reservation before it is encoded.
    pub(crate) reservation: Option<Reservation>,
}

/// The stream type of a service that responds with [`streamed`].
pub(crate) type Placeholder<T> = stream::Empty<Result<T, Status>>;

impl<T: Message + 'static> From<T> for Outgoing<T> {
    fn from(message: T) -> Self {
        Self::split(message, Encoding::of)
    }
}

impl<T> Outgoing<T> {
    pub(crate) fn large(encoding: Encoding) -> Self {
        let reservation = None;
        Self::Large(Box::new(Large {
            encoding,
            reservation,
        }))
    }

    /// A message that `split` divides if it is large.
    pub(crate) fn split(message: T, split: impl FnOnce(T) -> Encoding) -> Self
    where
        T: Message,
    {
        match message.encoded_len() {
            ..=SMALL_BYTES => Self::Small(message),
            _ => Self::large(split(message)),
        }
    }

    /// Uses a reservation that was made for an estimate of this message.
    pub(crate) fn covered_by(mut self, reservation: impl Into<Option<Reservation>>) -> Self {
        if let (Self::Large(large), Some(mut reservation)) = (&mut self, reservation.into()) {
            reservation.resize(large.encoding.memory_bytes());
            large.reservation = Some(reservation);
        }
        self
    }

    /// A message that must not wait, even without room.
    pub(crate) fn forced(self, budget: &Arc<Budget>) -> Self {
        match self {
            Self::Small(_) => self,
            Self::Large(_) => self.covered_by(budget.force(Kind::Result, 0)),
        }
    }

    /// The response to a read, unless it would have to wait for room.
    pub(crate) fn if_room(mut self, budget: &Arc<Budget>) -> Option<Self> {
        if let Self::Large(large) = &mut self {
            let bytes = large.encoding.memory_bytes();
            large.reservation = Some(budget.try_reserve(Kind::Read, bytes)?);
        }
        Some(self)
    }
}

impl Large {
    /// Waits for a reservation, if there is none. Never fails, since a command has taken effect.
    pub(crate) async fn reserved(mut self, budget: &Arc<Budget>) -> Self {
        if self.reservation.is_none() {
            let bytes = self.encoding.memory_bytes();
            let reserved = budget.reserve(Kind::Result, bytes).await;
            self.reservation = Some(reserved.unwrap_or_else(|_| budget.force(Kind::Result, bytes)));
        }
        self
    }
}

/// The response to a unary call.
pub(crate) fn unary<T>(budget: &Arc<Budget>, message: Outgoing<T>) -> Response<T>
where
    T: Message + Default + 'static,
{
    match message {
        Outgoing::Small(message) => Response::new(message),
        large => {
            detach(budget, HeldMemory::Budget, stream::iter([Ok(large)])).map(|()| T::default())
        }
    }
}

/// The response to a streaming call.
pub(crate) fn streamed<T, M, S>(
    budget: &Arc<Budget>,
    held: HeldMemory,
    messages: Response<S>,
) -> Response<Placeholder<T>>
where
    T: Message + 'static,
    M: Into<Outgoing<T>> + 'static,
    S: Stream<Item = Result<M, Status>> + Unpin + Send + 'static,
{
    detach(budget, held, messages.into_inner().map_ok(M::into)).map(|()| stream::empty())
}

/// The real body of a response, given whether to compress it. Extensions must be shareable.
#[derive(Clone)]
struct Detached(Arc<Mutex<Option<MakeBody>>>);
type MakeBody = Box<dyn FnOnce(bool) -> Body + Send>;

fn detach<T, S>(budget: &Arc<Budget>, held: HeldMemory, messages: S) -> Response<()>
where
    T: Message + 'static,
    S: Stream<Item = Result<Outgoing<T>, Status>> + Unpin + Send + 'static,
{
    let budget = Arc::clone(budget);
    let body: MakeBody = Box::new(|gzip| Body::new(MessageBody::new(messages, budget, gzip)));
    let mut response = Response::new(());
    response
        .extensions_mut()
        .insert(Detached(Arc::new(Mutex::new(Some(body)))));
    response.extensions_mut().insert(held);
    response
}

/// Replaces a placeholder with the real body. Leaves other responses unchanged.
pub(crate) fn attach(mut response: http::Response<Body>) -> http::Response<Body> {
    let detached = response.extensions_mut().remove::<Detached>();
    match detached.and_then(|Detached(body)| body.lock().ok()?.take()) {
        Some(body) => {
            let compresses = response.headers().contains_key("grpc-encoding");
            response.map(|_| body(compresses))
        }
        None => response,
    }
}
