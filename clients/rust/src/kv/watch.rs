//! Watches: streams of key changes. [`crate::watch_state`] tracks which events are new; this module
//! adds the network.

pub(crate) mod replay;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use conclave_proto::etcd::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_client::WatchClient, watch_create_request::FilterType, watch_request::RequestUnion,
};
use futures_util::Stream;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming, metadata::MetadataValue};

use crate::{
    error::{Error, Failure},
    kv::{
        keys::{Event, KeyRange},
        revision_reached,
        watch_state::{Step, WatchEnd, WatchState},
    },
    namespace::Namespace,
    transport::{
        ATTEMPT_TIMEOUT, Backoff, CALL_TIMEOUT, Failed, RESPONSE_BYTES_MAX, Transport,
        WithHeader as _,
        connections::Api,
        idle_timeout::{LastActivity, Line},
        login::{Channel, Token},
        polled::{Polled, Source},
    },
};

/// Makes the server end the stream when it loses its leader, so that the watch can fail over.
const REQUIRE_LEADER: &str = "hasleader";

/// The idle time before the client probes the server: one with a hung disk keeps its connections
/// open but sends nothing.
const PROBE_AFTER_IDLE: Duration = Duration::from_secs(5);
/// The timeout for a probe, and for starting a watch.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The keys to watch and the start revision.
#[derive(Clone, Debug, PartialEq)]
pub struct Watch(WatchCreateRequest);

impl Watch {
    /// Watches one key or a range for future changes.
    pub fn new(keys: impl Into<KeyRange>) -> Watch {
        let KeyRange { key, end, .. } = keys.into();
        Watch(WatchCreateRequest {
            key,
            range_end: end,
            ..WatchCreateRequest::default()
        })
    }

    /// Starts at this revision, so that past changes are included. After a read at revision `r`, a
    /// watch from `r + 1` misses nothing.
    pub fn from_revision(mut self, revision: i64) -> Watch {
        self.0.start_revision = revision;
        self
    }

    /// Includes the previous key-value pair in each event.
    pub fn previous(mut self) -> Watch {
        self.0.prev_kv = true;
        self
    }

    /// Filters out put events.
    pub fn no_puts(mut self) -> Watch {
        self.0.filters.push(FilterType::Noput.into());
        self
    }

    /// Filters out delete events.
    pub fn no_deletes(mut self) -> Watch {
        self.0.filters.push(FilterType::Nodelete.into());
        self
    }
}

/// A live watch. It resumes automatically when its stream breaks, on another server if necessary.
/// No event is lost or delivered twice, and all events of one revision arrive together. Dropping it
/// cancels the watch.
///
/// The client detects an unresponsive server and moves the watch to another one.
///
/// The client does not buffer events for a slow reader; backpressure holds them on the server. If
/// they are compacted before they are read, the watch ends with [`Error::Compacted`].
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// use conclave_client::{Error, Get, KeyRange, Watch};
///
/// let keys = KeyRange::prefix("config/");
/// loop {
/// // Read the current keys, then follow each change.
///     let found = client.kv().get(Get::new(keys.clone())).await?;
///     let watch = Watch::new(keys.clone()).from_revision(found.revision + 1);
///     let mut watching = client.watch(watch).await?;
///     let error = loop {
///         match watching.next().await {
///             Ok(events) => println!("{events:?}"),
///             Err(error) => break error,
///         }
///     };
/// // The missed history is compacted: start again.
///     if !matches!(error, Error::Compacted { .. }) {
///         return Err(error);
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct WatchStream {
    watcher: Polled<Watcher>,
    /// The revision before the pending poll, if there is one.
    revision: i64,
}

#[derive(Debug)]
struct Watcher {
    transport: Arc<Transport>,
    namespace: Namespace,
    /// The first key of the watched range, which liveness probes read.
    key: Bytes,
    state: WatchState,
    stream: Option<Open>,
    backoff: Backoff,
    /// Why the last stream broke.
    broken: Option<String>,
    ended: Option<Error>,
}

/// The open stream to a server.
#[derive(Debug)]
struct Open {
    /// The server's index in the transport.
    index: usize,
    channel: Channel,
    /// The login that the stream was opened with.
    token: Token,
    activity: LastActivity,
    /// Never closed while the watch runs: some servers end the watch when the client ends its side.
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    /// When to probe the server, unless it sends something first.
    deadline: Instant,
    /// Whether a progress request or probe read is outstanding.
    is_probing: bool,
    /// Progress requests since the last message on this stream.
    probes: u32,
    /// The probe read in flight, if any.
    read: JoinSet<Result<Option<i64>, Status>>,
}

impl Open {
    /// Returns the server's next message. Cancel safe.
    async fn receive(
        &mut self,
        state: &mut WatchState,
        key: &Bytes,
    ) -> Result<WatchResponse, Status> {
        loop {
            tokio::select! {
                biased;
                message = self.responses.message() => {
                    self.read = JoinSet::new();
                    (self.is_probing, self.probes) = (false, 0);
                    self.deadline = Instant::now() + PROBE_AFTER_IDLE;
                    return message?.ok_or_else(|| Status::unavailable("the stream has ended"));
                }
                Some(Ok(read)) = self.read.join_next() => {
                    if let Some(revision) = read? {
                        state.reached(revision);
                    }
                    self.is_probing = false;
                    self.deadline = Instant::now() + PROBE_AFTER_IDLE;
                }
                () = sleep_until(self.deadline), if self.read.is_empty() => {
                    self.on_silence(state.unanswered_max(), key)?;
                }
            }
        }
    }

    /// Escalates on each missed deadline: a progress request, then a read, then failover.
    fn on_silence(&mut self, probes_max: u32, key: &Bytes) -> Result<(), Status> {
        self.deadline = Instant::now() + RESPONSE_TIMEOUT;
        if self.activity.silence() < RESPONSE_TIMEOUT {
            // A large response is still arriving.
        } else if probes_max == 0 || self.is_probing && self.probes >= probes_max {
            return Err(Status::deadline_exceeded("the server is unresponsive"));
        } else if self.is_probing {
            let line = Line::new(self.channel.clone());
            self.read.spawn(revision_reached(line, key.clone()));
        } else {
            self.request_progress();
        }
        Ok(())
    }

    fn request_progress(&mut self) {
        let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let progress = WatchRequest {
            request_union: Some(progress),
        };
        if self.requests.try_send(progress).is_err() {
            tracing::trace!("failed to send the progress request");
        }
        self.is_probing = true;
        self.probes += 1;
    }
}

impl WatchStream {
    pub(crate) async fn open(
        transport: Arc<Transport>,
        namespace: Namespace,
        watch: Watch,
    ) -> Result<WatchStream, Error> {
        Ok(WatchStream {
            watcher: Polled::new(Watcher::open(transport, namespace, watch).await?),
            revision: 0,
        })
    }

    /// Returns the next events: at least one, in order, and never splitting a revision. Waits for
    /// events even while no server is reachable. Cancel safe: no event is lost.
    ///
    /// # Errors
    /// [`Error::Compacted`] if events were compacted before delivery, or the server's error if it
    /// rejects the watch. The watch has then ended, and later calls return the same error.
    pub async fn next(&mut self) -> Result<Vec<Event>, Error> {
        self.watcher.next().await
    }

    /// The revision up to which all events have been delivered; a later watch can start at the next
    /// one. While [`WatchStream::next`] is awaited, it also advances periodically without events.
    pub fn revision(&self) -> i64 {
        let watcher = self.watcher.source();
        watcher.map_or(self.revision, |it| it.state.revision().unwrap_or(0))
    }
}

/// Yields the results of [`WatchStream::next`], and ends after the first error.
impl Stream for WatchStream {
    type Item = Result<Vec<Event>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.revision = self.revision();
        self.watcher.poll_next(context)
    }
}

impl Source for Watcher {
    type Item = Vec<Event>;

    async fn next(&mut self) -> Result<Vec<Event>, Error> {
        loop {
            if let Step::Events(events) = self.step().await? {
                return Ok(self.namespace.stripped(events));
            }
        }
    }
}

impl Watcher {
    /// Returns once the watch is live.
    async fn open(
        transport: Arc<Transport>,
        namespace: Namespace,
        watch: Watch,
    ) -> Result<Watcher, Error> {
        if watch.0.start_revision < 0 {
            return Err(Error::InvalidArgument {
                reason: "INVALID_REVISION".to_owned(),
                message: "a watch cannot start at a negative revision".to_owned(),
            });
        }
        let request = namespace.entered(watch.0);
        let began = Instant::now();
        let mut watcher = Watcher {
            transport,
            namespace,
            key: request.key.clone(),
            state: WatchState::new(request),
            stream: None,
            backoff: Backoff::default(),
            broken: None,
            ended: None,
        };
        let live = async {
            while watcher.step().await? != Step::Live {
                watcher.transport.check_handshakes(began, false)?;
            }
            Ok(())
        };
        if let Ok(result) = timeout(CALL_TIMEOUT, live).await {
            return result.map(|()| watcher);
        }
        let cause = watcher.broken.as_deref().unwrap_or("no response");
        let message = format!("no server started the watch: {cause}");
        Err(watcher.transport.unreachable(message))
    }

    /// Handles the next server message, or connects to a server.
    async fn step(&mut self) -> Result<Step, Error> {
        if let Some(error) = &self.ended {
            return Err(error.clone());
        }
        let received = match &mut self.stream {
            Some(open) => match open.receive(&mut self.state, &self.key).await {
                Ok(response) => {
                    if let (true, Some(sender)) = (response.created, response.sender()) {
                        self.transport.note_sender(open.index, sender);
                    }
                    match self.state.received(response) {
                        Step::Ended(WatchEnd::Refused { reason }) => {
                            let mut status = parse_rejection(reason);
                            open.channel.note_rejection(&open.token, &mut status);
                            Err((open.index, status))
                        }
                        step => Ok(step),
                    }
                }
                Err(status) => Err((open.index, status)),
            },
            None => self.connect().await.map(|()| Step::Nothing),
        };
        match received {
            Ok(Step::Ended(WatchEnd::Compacted { compacted })) => {
                Err(self.end(Error::Compacted { compacted }))
            }
            Ok(step) => {
                if step != Step::Nothing {
                    self.backoff = Backoff::default();
                }
                Ok(step)
            }
            Err((index, status)) => {
                self.stream = None;
                let Failed { failure, moved } = self.transport.failed(index, status);
                if let Failure::Rejected(error) = failure {
                    return Err(self.end(error));
                }
                tracing::debug!(?failure, "resuming the watch on a new stream");
                self.broken = Some(failure.message());
                self.backoff.pause(moved).await;
                Ok(Step::Nothing)
            }
        }
    }

    fn end(&mut self, error: Error) -> Error {
        self.stream = None;
        self.ended.insert(error).clone()
    }

    /// Opens a stream that resumes where the last one broke.
    async fn connect(&mut self) -> Result<(), (usize, Status)> {
        let (index, channel) = self.transport.server(Api::Etcd);
        let (requests, receiver) = mpsc::channel(1);
        let create = RequestUnion::CreateRequest(self.state.begin());
        let create = WatchRequest {
            request_union: Some(create),
        };
        let sent = requests.try_send(create);
        sent.expect("the new channel has capacity");
        let mut request = Request::new(ReceiverStream::new(receiver));
        let metadata = request.metadata_mut();
        metadata.insert(REQUIRE_LEADER, MetadataValue::from_static("true"));
        let line = Line::new(channel.clone());
        let activity = line.activity();
        let mut client = WatchClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let opened = timeout(ATTEMPT_TIMEOUT, client.watch(request)).await;
        let opened = opened.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
        self.stream = Some(Open {
            index,
            token: channel.token(),
            channel,
            activity,
            requests,
            responses: opened.map_err(|status| (index, status))?.into_inner(),
            deadline: Instant::now() + RESPONSE_TIMEOUT,
            is_probing: false,
            probes: 0,
            read: JoinSet::new(),
        });
        Ok(())
    }
}

/// Parses the Go-formatted gRPC error in the cancel reason of a watch.
fn parse_rejection(reason: String) -> Status {
    let parts = reason.strip_prefix("rpc error: code = ");
    match parts.and_then(|parts| parts.split_once(" desc = ")) {
        Some(("InvalidArgument", text)) => Status::invalid_argument(text),
        Some(("Unauthenticated", text)) => Status::unauthenticated(text),
        Some(("PermissionDenied", text)) => Status::permission_denied(text),
        _ => Status::failed_precondition(reason),
    }
}
