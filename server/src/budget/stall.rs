//! Ends the responses of clients that have stopped reading, once others need their memory.
//!
//! hyper does not poll a body while its client is not reading, so the body cannot time out by
//! itself. The body is therefore shared with another task, which can drop it.

use std::{
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use tonic::{Status, body::Body};

/// How far a client may fall behind its minimum rate. Longer than most pauses of a healthy one.
const LAG_MAX: Duration = Duration::from_secs(5);
/// The rate at which a client must send or receive what others are waiting for. Low enough for a
/// poor link, but a client cannot hold the budget by trickling bytes.
pub(crate) const BYTES_PER_SECOND_MIN: u32 = 64 << 10;

/// How far a transfer is behind a minimum rate. Only time spent waiting for the client counts, and
/// being fast earns no credit.
#[derive(Debug)]
pub(crate) struct Lag {
    bytes_per_second: u32,
    behind: Duration,
}

impl Lag {
    pub(crate) fn new(bytes_per_second: u32) -> Self {
        Self {
            bytes_per_second,
            behind: Duration::ZERO,
        }
    }

    /// Notes that the client took this long for these bytes.
    pub(crate) fn note(&mut self, waited: Duration, bytes: usize) {
        let earned = Duration::from_secs(bytes as u64) / self.bytes_per_second;
        // The lag is capped, so that a client can make up for a long pause that harmed nobody.
        self.behind = (self.behind + waited)
            .saturating_sub(earned)
            .min(2 * LAG_MAX);
    }

    /// Whether the client is too far behind, given the current wait.
    pub(crate) fn is_excessive(&self, waiting: Duration) -> bool {
        self.behind + waiting > LAG_MAX
    }
}

/// What an unread response holds. Also marks a response as one that may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeldMemory {
    /// Reservations.
    Budget,
    /// A part of the node's buffer for watch events.
    Events,
    /// Either.
    Both,
}

/// The responses that may be evicted.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    bodies: Mutex<Vec<Weak<Mutex<SharedBody>>>>,
    evictions: AtomicU64,
}

/// A response body that both its connection and [`Readers::evict`] can reach.
#[derive(Debug)]
struct SharedBody {
    /// `None` once evicted.
    body: Option<Body>,
    held: HeldMemory,
    /// The time and size of the last frame, until the connection asks for the next.
    sending: Option<(Instant, usize)>,
    lag: Lag,
}

impl Readers {
    /// Makes a body evictable. It then ends with `last`.
    pub(crate) fn register(&self, body: Body, held: HeldMemory, last: Last) -> Body {
        let shared = Arc::new(Mutex::new(SharedBody {
            body: Some(body),
            held,
            sending: None,
            lag: Lag::new(BYTES_PER_SECOND_MIN),
        }));
        locked(&self.bodies).push(Arc::downgrade(&shared));
        Body::new(Evictable { shared, last })
    }

    /// Drops the stalled responses whose memory is needed. Returns their number.
    pub(crate) fn evict(&self, now: Instant, is_needed: impl Fn(HeldMemory) -> bool) -> usize {
        let mut evicted = Vec::new();
        locked(&self.bodies).retain(|shared| {
            let Some(shared) = shared.upgrade() else {
                return false;
            };
            // A body that is being polled has not stalled.
            if let Ok(mut shared) = shared.try_lock()
                && is_needed(shared.held)
                && let Some((since, _)) = shared.sending
                && shared
                    .lag
                    .is_excessive(now.saturating_duration_since(since))
            {
                evicted.extend(shared.body.take());
                return false;
            }
            true
        });
        self.evictions
            .fetch_add(evicted.len() as u64, Ordering::Relaxed);
        evicted.len()
    }

    pub(crate) fn evictions(&self) -> u64 {
        self.evictions.load(Ordering::Relaxed)
    }
}

/// Produces the end of an evicted response.
pub(crate) type Last = fn(Status) -> Result<Frame<Bytes>, Status>;

struct Evictable {
    shared: Arc<Mutex<SharedBody>>,
    last: Last,
}

impl HttpBody for Evictable {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let shared = &mut *locked(&self.shared);
        let Some(body) = &mut shared.body else {
            shared.body = Some(Body::empty());
            // etcd's clients resume a watch with this code. Within a message, grpc-go reports
            // INTERNAL instead, after which they resume a watch too, but do not retry a read.
            let status = Status::unavailable("the response was read too slowly");
            return Poll::Ready(Some((self.last)(status)));
        };
        if let Some((since, bytes)) = shared.sending.take() {
            shared.lag.note(since.elapsed(), bytes);
        }
        let frame = ready!(Pin::new(body).poll_frame(context));
        let data = frame.iter().flatten().find_map(Frame::data_ref);
        shared.sending = data.map(|data| (Instant::now(), data.len()));
        Poll::Ready(frame)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: a body that panicked is not polled again.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures_util::stream;

    use super::*;

    #[test]
    fn a_trickle_falls_behind_and_a_fast_client_makes_up_for_a_pause() {
        let (mut lag, second) = (Lag::new(1_000), Duration::from_secs(1));
        lag.note(Duration::ZERO, 1_000_000);
        (0..6).for_each(|_| lag.note(second, 10));
        assert!(lag.is_excessive(Duration::ZERO));
        lag.note(3_600 * second, 0);
        lag.note(Duration::ZERO, 10_000);
        assert!(!lag.is_excessive(second));
    }

    #[test]
    fn only_a_stalled_response_whose_memory_is_needed_is_evicted() {
        let readers = Readers::default();
        let register = |body| readers.register(Body::new(body), HeldMemory::Budget, Err);
        let silent = stream::pending::<Result<Bytes, Status>>();
        let mut idle = register(axum::body::Body::from_stream(silent));
        let mut stalled = register("unread".into());
        let mut context = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut idle).poll_frame(&mut context).is_pending());
        assert!(Pin::new(&mut stalled).poll_frame(&mut context).is_ready());
        let later = Instant::now() + 2 * LAG_MAX;
        assert_eq!(readers.evict(later, |held| held == HeldMemory::Events), 0);
        assert_eq!(readers.evict(later, |_| true), 1);
        let last = Pin::new(&mut stalled).poll_frame(&mut context);
        assert!(matches!(last, Poll::Ready(Some(Err(_)))));
    }
}
