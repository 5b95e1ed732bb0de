//! A connection that is replaced when it is crowded or unresponsive.
//!
//! A proxy limits the streams of a connection, so long-lived ones are spread over several. And
//! behind a load balancer, only a new connection can reach another member.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::{runtime::Handle, sync::Semaphore};
use tokio_util::sync::CancellationToken;
use tonic::transport;

use crate::{
    clock,
    session_state::Micros,
    transport::{
        contact::Contact,
        login::{Channel, Login},
        version::Proofs,
    },
};

/// The most long-lived streams per connection. Proxies allow 100 or 128 streams by default, and
/// short calls need the rest.
const STREAMS_MAX: usize = 64;

/// The connection to one address for one API.
pub(crate) struct Link {
    /// Creates a connection, which is established on first use.
    dial: Box<dyn Fn() -> (transport::Channel, Proofs) + Send + Sync>,
    current: Mutex<Arc<Connection>>,
}

/// One connection of a [`Link`]. It closes when its last call ends.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    /// Cancelled when the server counts as unresponsive: waiting calls should move.
    pub(crate) abandoned: CancellationToken,
    created: Micros,
    /// When a unary call last succeeded.
    last_success: AtomicU64,
    streams: Arc<Semaphore>,
}

/// Evidence that a server hangs or cannot serve.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Suspicion {
    /// When the call was sent that has failed or is late.
    pub(crate) sent: Micros,
    /// A younger connection is kept, which limits the rate of new ones.
    pub(crate) age_min: Micros,
}

impl Link {
    pub(crate) fn new(
        dial: impl Fn() -> (transport::Channel, Proofs) + Send + Sync + 'static,
        contact: Contact,
        login: Option<Arc<Login>>,
        runtime: Handle,
    ) -> Link {
        let channel = Channel::new(dial(), contact, login, runtime);
        Link {
            dial: Box::new(dial),
            current: Mutex::new(Connection::new(channel, CancellationToken::new())),
        }
    }

    /// The connection for a short call.
    pub(crate) fn current(&self) -> Arc<Connection> {
        Arc::clone(&self.lock())
    }

    /// A connection with room for a long-lived stream, and a channel that reserves that room until
    /// it is dropped.
    pub(crate) fn for_stream(&self) -> (Arc<Connection>, Channel) {
        let mut current = self.lock();
        loop {
            if let Ok(room) = Arc::clone(&current.streams).try_acquire_owned() {
                return (Arc::clone(&current), current.channel.reserving(room));
            }
            let channel = current.channel.with_connection((self.dial)());
            *current = Connection::new(channel, current.abandoned.clone());
        }
    }

    /// Replaces the connection, unless a unary call has succeeded on it in the meantime.
    pub(crate) fn suspect(&self, suspicion: Suspicion) {
        if self.current().last_success.load(Ordering::Relaxed) <= suspicion.sent {
            self.abandon(suspicion);
        }
    }

    /// Replaces the connection, unless it is newer than the call. Returns whether it did.
    pub(crate) fn abandon(&self, Suspicion { sent, age_min }: Suspicion) -> bool {
        let mut current = self.lock();
        if current.created > sent || clock::now() < current.created + age_min {
            return false;
        }
        current.abandoned.cancel();
        let channel = current.channel.with_connection((self.dial)());
        *current = Connection::new(channel, CancellationToken::new());
        true
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Connection>> {
        self.current.lock().expect("the mutex is not poisoned")
    }
}

impl Connection {
    fn new(channel: Channel, abandoned: CancellationToken) -> Arc<Connection> {
        Arc::new(Connection {
            channel,
            abandoned,
            created: clock::now(),
            last_success: AtomicU64::new(0),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        })
    }

    pub(crate) fn note_success(&self) {
        self.last_success.store(clock::now(), Ordering::Relaxed);
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current.fmt(f)
    }
}
