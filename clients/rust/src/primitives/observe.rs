//! Observes an election's leader and proclaimed values, across server failures.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use conclave_proto::v1::{
    Leader, LeaderRequest, ObserveRequest, ObserveResponse, election_client::ElectionClient,
};
use futures_util::Stream;
use tokio::time::{Instant, timeout};
use tonic::{Status, Streaming};

use crate::{
    error::Error,
    namespace::Namespace,
    transport::{
        ATTEMPT_TIMEOUT, Backoff, CALL_TIMEOUT, Failed, RESPONSE_BYTES_MAX, Transport,
        connections::Api,
        idle_timeout::probe,
        login::Channel,
        polled::{Polled, Source},
    },
};

/// How often to check whether the client has switched to another server.
const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The idle time before the client probes the server: one with a hung disk keeps its connections
/// open but sends nothing.
const PROBE_AFTER_IDLE: Duration = Duration::from_secs(5);

/// Observes an election. Created by [`crate::Client::observe`].
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// let mut observer = client.observe("primary");
/// loop {
///     match observer.next().await?.leader {
///         Some(leader) => println!("{:?} leads in term {}", leader.value, leader.term),
///         None => println!("nobody leads"),
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Observer(Polled<ObserverState>);

#[derive(Debug)]
struct ObserverState {
    transport: Arc<Transport>,
    namespace: Namespace,
    name: String,
    /// The revision of the last reported change; 0 before the first.
    reported: u64,
    missed: bool,
    stream: Option<Open>,
}

/// The open stream to a server.
#[derive(Debug)]
struct Open {
    /// The server's index in the transport.
    index: usize,
    channel: Channel,
    reported: Streaming<ObserveResponse>,
    /// When the server last responded.
    last_activity: Instant,
}

/// The state of an election after a change.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The revision of the change.
    pub revision: u64,
    /// The leader after the change, if any.
    pub leader: Option<Leader>,
    /// Whether earlier changes may be missing. This happens if the observer was disconnected for so
    /// long that they were compacted.
    pub missed: bool,
}

impl Observer {
    pub(crate) fn new(transport: &Arc<Transport>, namespace: &Namespace, name: String) -> Observer {
        Observer(Polled::new(ObserverState {
            transport: Arc::clone(transport),
            namespace: namespace.clone(),
            name: namespace.name(name),
            reported: 0,
            missed: false,
            stream: None,
        }))
    }

    /// Returns the election's current state on the first call, and then every change in order: a
    /// new leader, no leader, or a new value. No change is skipped, even if servers fail, unless
    /// [`Observed::missed`] is set. Cancel safe.
    ///
    /// # Errors
    /// If no server responds for a few seconds, or the name is invalid. The next call resumes from
    /// the same point.
    pub async fn next(&mut self) -> Result<Observed, Error> {
        self.0.next().await
    }
}

/// Yields the results of [`Observer::next`], and ends after the first error.
impl Stream for Observer {
    type Item = Result<Observed, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(context)
    }
}

impl Source for ObserverState {
    type Item = Observed;

    async fn next(&mut self) -> Result<Observed, Error> {
        let began = Instant::now();
        // The timeout starts when the stream breaks, since it may have been idle for hours.
        let mut deadline: Option<Instant> = None;
        let mut backoff = Backoff::default();
        loop {
            let (index, status) = match self.step().await {
                Ok(observed) => return Ok(observed),
                Err(broken) => broken,
            };
            if self.stream.take().is_some() {
                deadline = None;
            }
            let Some(status) = status else {
                continue;
            };
            let until = *deadline.get_or_insert_with(|| Instant::now() + CALL_TIMEOUT);
            let Failed { failure, moved } = self.transport.failed(index, status);
            match failure.into_error(false) {
                Error::Server { reason, .. } if reason == "REVISION_COMPACTED" => {
                    (self.reported, self.missed) = (0, true);
                }
                error if !error.is_retryable() || Instant::now() >= until => {
                    return Err(self.transport.or_old_server(error));
                }
                _ => {
                    self.transport.check_handshakes(began, false)?;
                    backoff.pause(moved).await;
                }
            }
        }
    }
}

impl ObserverState {
    /// Returns the next change. Fails with the server's index, and a status if the stream broke or
    /// `None` if the client has switched servers.
    async fn step(&mut self) -> Result<Observed, (usize, Option<Status>)> {
        let open = match &mut self.stream {
            Some(open) => open,
            None => {
                let (index, channel) = self.transport.server(Api::Native);
                let mut client = ElectionClient::new(channel.clone())
                    .max_decoding_message_size(RESPONSE_BYTES_MAX);
                let opening = client.observe(ObserveRequest {
                    name: self.name.clone(),
                    after_revision: self.reported,
                });
                let opened = timeout(ATTEMPT_TIMEOUT, opening).await;
                let opened = opened.unwrap_or_else(|_| Err(Status::unavailable("no response")));
                let opened = opened.map_err(|status| (index, Some(status)))?;
                self.stream.insert(Open {
                    index,
                    channel,
                    reported: opened.into_inner(),
                    last_activity: Instant::now(),
                })
            }
        };
        let index = open.index;
        loop {
            match timeout(SERVER_CHECK_INTERVAL, open.reported.message()).await {
                Ok(Ok(Some(reported))) => {
                    open.last_activity = Instant::now();
                    self.reported = reported.revision;
                    return Ok(Observed {
                        revision: reported.revision,
                        leader: self.namespace.stripped(reported.leader),
                        missed: std::mem::take(&mut self.missed),
                    });
                }
                Ok(Ok(None)) => {
                    let ended = Status::unavailable("the server ended the stream");
                    return Err((index, Some(ended)));
                }
                Ok(Err(status)) => return Err((index, Some(status))),
                Err(_) if !self.transport.is_current(index) => return Err((index, None)),
                Err(_) if open.last_activity.elapsed() < PROBE_AFTER_IDLE => {}
                Err(_) => {
                    let name = self.name.clone();
                    let mut client = ElectionClient::new(open.channel.clone());
                    let probed = probe(client.leader(LeaderRequest { name })).await;
                    probed.map_err(|status| (index, Some(status)))?;
                    open.last_activity = Instant::now();
                }
            }
        }
    }
}
