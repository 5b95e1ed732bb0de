//! How a server that is not running as a member responds to peers and probes.
//!
//! Its client ports stay closed. A refused connection is the only failure after which every client
//! knows that its request has not run, and tries another member.

use std::{
    future::pending,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, Uri},
};
use conclave_core::cluster_formation::{Candidate, Presence};
use tokio::time::Instant;
use tokio_stream::StreamExt as _;

use super::directory::DataDirectory;
use crate::{
    api::{connections, routes::Routes},
    config::options::Settings,
    metrics::Metrics,
    net::{self, ConnectionReceiver},
    peers::membership::{self, Description},
    server::{
        ServerError,
        listeners::{Listener, bind_all, client_acceptors, listen_all, peer_acceptors},
        systemd,
    },
};

/// After this much waiting, `/livez` fails, so that a pod restarts and reads its list again. That
/// leaves the other pods minutes to be scheduled and started.
const LIVE_FOR: Duration = Duration::from_secs(300);
/// A wait that lasts this long is logged as a warning, and repeated at this interval. Servers that
/// start together wait for less.
const WARN_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Lobby {
    candidate: Mutex<Candidate>,
    /// The directory that the candidate describes, unless it no longer matters.
    data: Option<Arc<DataDirectory>>,
    status: Mutex<WaitStatus>,
    /// See [`super::empty`].
    objection: Mutex<Option<String>>,
    has_probes: OnceLock<()>,
    opened_at: OnceLock<Instant>,
}

/// What the server is waiting for.
#[derive(Debug, Default)]
struct WaitStatus {
    text: String,
    /// A likely cause of any wait.
    hint: Option<String>,
    /// The texts that were logged since the last warning.
    logged: Vec<String>,
    warn_at: Option<Instant>,
    /// Whether a restart would do harm now.
    is_busy: bool,
    /// Counts from the first wait. Attempts that fail do not extend it.
    live_until: Option<Instant>,
}

impl Lobby {
    pub(super) fn new(candidate: Candidate, data: Option<Arc<DataDirectory>>) -> Arc<Self> {
        Arc::new(Self {
            candidate: Mutex::new(candidate),
            data,
            status: Mutex::default(),
            objection: Mutex::default(),
            has_probes: OnceLock::new(),
            opened_at: OnceLock::new(),
        })
    }

    pub(super) fn candidate(&self) -> MutexGuard<'_, Candidate> {
        self.candidate
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn status(&self) -> MutexGuard<'_, WaitStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn objection(&self) -> MutexGuard<'_, Option<String>> {
        self.objection
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn opened_at(&self) -> Option<Instant> {
        self.opened_at.get().copied()
    }

    pub(super) fn has_probes(&self) -> bool {
        self.has_probes.get().is_some()
    }

    /// Listens until the runtime ends.
    pub(super) fn open(self: &Arc<Self>, settings: &Settings) -> Result<(), ServerError> {
        let metrics = Arc::new(Metrics::new());
        let peers = listen_all(
            bind_all(&settings.listen_peer)?,
            peer_acceptors(settings, &metrics)?,
        )?;
        self.open_probes(settings)?;
        tokio::spawn(Arc::clone(self).serve_peers(accept(peers)));
        self.opened_at.get_or_init(Instant::now);
        systemd::notify(systemd::READY);
        Ok(())
    }

    /// Like [`Lobby::open`], but only for probes. It does nothing if they are open already.
    pub(super) fn open_probes(self: &Arc<Self>, settings: &Settings) -> Result<(), ServerError> {
        if self.has_probes() {
            return Ok(());
        }
        let probes = listen_all(
            bind_all(&settings.listen_metrics)?,
            client_acceptors(settings, &Arc::new(Metrics::new()))?,
        )?;
        let routes = Routes::of_http(Router::new().fallback(probe).with_state(Arc::clone(self)));
        tokio::spawn(connections::serve(
            routes,
            accept(probes),
            settings.keepalive,
            0,
            pending(),
        ));
        self.has_probes.get_or_init(|| ());
        Ok(())
    }

    async fn serve_peers(self: Arc<Self>, connections: ConnectionReceiver) {
        let mut connections = pin!(net::incoming(connections).filter_map(Result::ok));
        while let Some(connection) = connections.next().await {
            let lobby = Arc::clone(&self);
            tokio::spawn(async move {
                let served = membership::serve_while_waiting(connection, || lobby.description());
                if let Some(roster) = served.await {
                    lobby.candidate().greeted(&roster);
                }
            });
        }
    }

    fn description(&self) -> Description {
        let presence = if self.data.as_ref().is_none_or(|it| it.check().is_ok()) {
            self.candidate().presence()
        } else {
            Presence::Silent
        };
        Description {
            presence,
            objection: self.objection().clone(),
        }
    }

    /// Appends a likely cause to the reason of every wait.
    pub(super) fn add_to_waits(&self, hint: String) {
        self.status().hint = Some(hint);
    }

    /// Reports why the server cannot go on.
    pub(super) fn wait(&self, reason: &str) {
        let mut status = self.status();
        status
            .live_until
            .get_or_insert_with(|| Instant::now() + LIVE_FOR);
        status.is_busy = false;
        let hint = String::from_iter(status.hint.iter().map(|it| format!("; also, {it}")));
        status.post(&format!("waiting: {reason}{hint}"));
    }

    /// Reports a state that a restart must not interrupt.
    pub(super) fn stay(&self, state: &str) {
        let mut status = self.status();
        status.is_busy = true;
        status.post(state);
    }

    /// Gives the next wait its full time.
    pub(super) fn note_progress(&self) {
        self.status().live_until = None;
    }
}

impl WaitStatus {
    fn post(&mut self, text: &str) {
        // Replace control characters, since the text may quote another server.
        self.text = text.replace(char::is_control, " ");
        systemd::notify(&format!("STATUS={}", self.text));
        let now = Instant::now();
        if now >= *self.warn_at.get_or_insert(now + WARN_EVERY) {
            (self.logged, self.warn_at) = (vec![self.text.clone()], None);
            tracing::warn!("{}", self.text);
        } else if !self.logged.contains(&self.text) {
            self.logged.push(self.text.clone());
            tracing::info!("{}", self.text);
        }
    }
}

fn accept(listeners: Vec<Listener>) -> ConnectionReceiver {
    let (sender, connections) = net::connections();
    for (listener, acceptor) in listeners {
        tokio::spawn(net::accept(
            listener,
            acceptor,
            vec![sender.clone()],
            None,
            || (),
        ));
    }
    connections
}

async fn probe(State(lobby): State<Arc<Lobby>>, uri: Uri) -> (StatusCode, String) {
    let status = lobby.status();
    let is_live = status.is_busy || status.live_until.is_none_or(|it| Instant::now() < it);
    if uri.path().starts_with("/livez") && is_live {
        (StatusCode::OK, "ok\n".to_owned())
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{}\n", status.text),
        )
    }
}

#[cfg(test)]
mod tests {
    use conclave_core::cluster_formation::{Directory, Listed};

    use super::*;

    #[tokio::test]
    async fn only_a_long_wait_fails_the_liveness_probe() {
        let (name, peer_url) = Default::default();
        let candidate = Candidate::new(Listed { name, peer_url }, Vec::new(), 1, Directory::Empty);
        let lobby = Lobby::new(candidate, None);
        let get = async |path| probe(State(Arc::clone(&lobby)), Uri::from_static(path)).await;
        lobby.wait("for b");
        assert_eq!(get("/livez").await.0, StatusCode::OK);
        let waiting = (
            StatusCode::SERVICE_UNAVAILABLE,
            "waiting: for c\n".to_owned(),
        );
        *lobby.status().live_until.as_mut().unwrap() -= LIVE_FOR;
        lobby.wait("for c");
        assert_eq!(get("/livez").await, waiting);
        assert_eq!(get("/readyz").await, waiting);
        lobby.stay("restoring");
        assert_eq!(get("/livez").await.0, StatusCode::OK);
        lobby.wait("for c");
        assert_eq!(get("/livez").await, waiting);
        lobby.note_progress();
        assert_eq!(get("/livez").await.0, StatusCode::OK);
    }
}
