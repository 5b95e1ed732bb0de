//! `etcdserverpb.Watch`: multiplexes watchers on a stream.
//!
//! The node thread decides what each watcher receives ([`conclave_core::watch`]); this module
//! converts it to etcd's messages. A stream is polled by its own connection, so a slow client
//! delays only itself.

mod encode;

use std::{
    collections::{BTreeMap, VecDeque},
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use conclave_core::{
    auth::Denied,
    ids::Revision,
    keyspace::{Event, Interest, KeyRange},
    limits,
    replica::Failure,
    watch::{self, Notice, WatcherId},
};
use conclave_proto::etcd::{
    etcdserverpb::{
        WatchCreateRequest, WatchRequest, WatchResponse, watch_create_request::FilterType,
        watch_request::RequestUnion, watch_server::Watch,
    },
    mvccpb::{self, KeyValue, event::EventType},
};
use futures_util::stream::{self, StreamExt as _};
use prost::Message as _;
use tokio::time::{self, Instant, Interval, MissedTickBehavior};
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Etcd, kv::convert::key_value, signed, status, status::Error};
use crate::{
    api::{
        response::{self, Outgoing, Placeholder},
        routes::REQUEST_OVERHEAD_BYTES,
    },
    budget::{Kind, stall::HeldMemory},
    methods::Method,
    node::{caller, status::ApiError, watch_streams::WatchStream},
};

/// The watch ID of responses that belong to no watcher.
const NO_WATCHER: i64 = -1;
/// Maximum pending watcher creations per stream. Reading pauses at the limit. Many can share an
/// iteration, but one stream cannot fill the node's queue.
const CREATING_MAX: usize = 1_024;
/// Backoff when the node is overloaded. Short, since the stream is blocked meanwhile.
const RETRY_AFTER: Duration = Duration::from_millis(10);

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// Unlike the messages above, this one has the `etcdserver:` prefix, which clients match on.
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

#[derive(Clone, Debug)]
pub(super) struct WatchService(pub(super) Etcd);

#[async_trait]
impl Watch for WatchService {
    type WatchStream = Placeholder<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let etcd = &self.0;
        let open = |requests, wants_leader| async move {
            let serving = StreamState::new(etcd.clone(), requests, wants_leader);
            Ok(serving.into_stream().boxed())
        };
        let responses = etcd.stream(Method::Watch, request, open).await?;
        Ok(response::streamed(
            &etcd.budget,
            HeldMemory::Events,
            responses,
        ))
    }
}

/// The state of one watch stream.
struct StreamState {
    etcd: Etcd,
    reader: WatchStream,
    /// `None` once the client has half-closed the stream. The watchers remain.
    requests: Option<Streaming<WatchRequest>>,
    watchers: BTreeMap<WatcherId, WatcherState>,
    /// Watchers by wire ID, until the client cancels them. A compaction does not free the ID.
    named: BTreeMap<i64, WatcherId>,
    next_name: i64,
    /// Pending creations in request order. Clients match responses to requests by order.
    creating: VecDeque<Creating>,
    /// Responses to send, in order.
    ready: VecDeque<WatchResponse>,
    /// Bytes of events that were received but not yet reported as consumed.
    consumed: u64,
    /// Set once a watcher requests progress notifications.
    progress: Option<Interval>,
    is_over: Pin<Box<dyn Future<Output = Failure> + Send>>,
}

/// A watcher's options, as requested by the client.
#[derive(Clone, Copy, Debug)]
struct WatcherState {
    name: i64,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// Whether it received no events since the last progress check.
    is_quiet: bool,
}

#[derive(Debug)]
enum Creating {
    Requested(WatcherId),
    /// Rejected. The response waits for those of earlier requests.
    Rejected(WatchResponse),
}

impl StreamState {
    fn new(etcd: Etcd, requests: Streaming<WatchRequest>, wants_leader: bool) -> Self {
        let is_over = Arc::clone(&etcd.0).wait_closed(wants_leader);
        Self {
            reader: etcd.reader(),
            etcd,
            requests: Some(requests),
            watchers: BTreeMap::new(),
            named: BTreeMap::new(),
            next_name: 0,
            creating: VecDeque::new(),
            ready: VecDeque::new(),
            consumed: 0,
            progress: None,
            is_over: Box::pin(is_over),
        }
    }

    fn into_stream(self) -> impl stream::Stream<Item = Result<Outgoing<WatchResponse>, Status>> {
        stream::unfold(Some(self), |serving| async move {
            let mut serving = serving?;
            let etcd = serving.etcd.clone();
            let next = caller::while_logged_in(&etcd, pin!(serving.next())).await;
            match next.unwrap_or_else(|ended| Err(Error::from(ended).into_status())) {
                Ok(response) => Some((Ok(outgoing(&etcd, response)), Some(serving))),
                Err(status) => (status.code() != Code::Cancelled).then_some((Err(status), None)),
            }
        })
    }

    /// The next response. An error ends the stream.
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(response);
            }
            self.report_consumed()?;
            let asks = self.creating.len() < CREATING_MAX;
            tokio::select! {
                notice = self.reader.next() => self.handle_notice(notice)?,
                request = next_request(&mut self.requests), if asks && self.requests.is_some() => {
                    match request? {
                        Some(request) => self.handle_request(request).await?,
                        None => self.requests = None,
                    }
                }
                () = tick(&mut self.progress), if self.progress.is_some() => {
                    self.request_idle_progress()?;
                }
                failure = &mut self.is_over => return Err(failed(failure)),
            }
        }
    }

    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
            Some(RequestUnion::CancelRequest(cancel)) => {
                match self.named.remove(&cancel.watch_id) {
                    Some(watcher) if self.watchers.contains_key(&watcher) => {
                        self.ask(watch::Request::Cancel { watcher })
                    }
                    // As in etcd, a watcher cancelled by compaction can be cancelled again.
                    Some(_) => {
                        let revision = self.etcd.handle.status().revision;
                        let response = WatchResponse {
                            canceled: true,
                            ..self.response(cancel.watch_id, revision)
                        };
                        self.ready.push_back(response);
                        Ok(())
                    }
                    None => Ok(()),
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                let stream = self.reader.id();
                self.submit_with_retries(watch::Request::Progress { stream })
                    .await
            }
            None => Ok(()),
        }
    }

    async fn create(&mut self, create: WatchCreateRequest) -> Result<(), Status> {
        let name = create.watch_id;
        if let Some(reason) = rejection_reason(&create) {
            self.reject(reason);
            return Ok(());
        }
        let name = match name {
            0 => self.free_name(),
            name if self.named.contains_key(&name) => {
                self.reject(DUPLICATE_ID);
                return Ok(());
            }
            name => name,
        };
        let watcher = self.reader.watcher();
        let watched = WatcherState {
            name,
            prev_kv: create.prev_kv,
            fragment: create.fragment,
            progress_notify: create.progress_notify,
            is_quiet: true,
        };
        self.watchers.insert(watcher, watched);
        self.named.insert(name, watcher);
        self.creating.push_back(Creating::Requested(watcher));
        if create.progress_notify && self.progress.is_none() {
            self.progress = Some(self.interval());
        }
        let start = u64::try_from(create.start_revision).unwrap_or_default();
        let request = watch::Request::Create {
            stream: self.reader.id(),
            watcher,
            of: interest(create),
            start: (start > 0).then_some(start),
            caller: caller::current(),
        };
        self.submit_with_retries(request).await
    }

    fn free_name(&mut self) -> i64 {
        while self.named.contains_key(&self.next_name) {
            self.next_name += 1;
        }
        self.next_name += 1;
        self.next_name - 1
    }

    /// Rejects a creation. The response is queued behind those of earlier creations.
    fn reject(&mut self, reason: &str) {
        let response = WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..self.response(NO_WATCHER, self.etcd.handle.status().revision)
        };
        self.creating.push_back(Creating::Rejected(response));
        self.send_rejections();
    }

    fn send_rejections(&mut self) {
        while let Some(Creating::Rejected(_)) = self.creating.front() {
            if let Some(Creating::Rejected(response)) = self.creating.pop_front() {
                self.ready.push_back(response);
            }
        }
    }

    fn handle_notice(&mut self, notice: Notice) -> Result<(), Status> {
        match notice {
            Notice::Created { watcher, revision } => {
                let first = self.creating.pop_front();
                if !matches!(first, Some(Creating::Requested(id)) if id == watcher) {
                    return Err(Status::internal("watches were created out of order"));
                }
                if let Some(watched) = self.watchers.get(&watcher) {
                    let response = WatchResponse {
                        created: true,
                        ..self.response(watched.name, revision)
                    };
                    self.ready.push_back(response);
                }
                self.send_rejections();
            }
            Notice::Events {
                watcher,
                revision,
                events,
                bytes,
            } => {
                self.consumed += bytes;
                if let Some(watched) = self.watchers.get_mut(&watcher) {
                    watched.is_quiet = false;
                    let watched = *watched;
                    self.send_events(watched, revision, &events);
                }
            }
            Notice::Canceled { watcher, compacted } => {
                let Some(watched) = self.watchers.remove(&watcher) else {
                    return Ok(());
                };
                let revision = match compacted {
                    Some(_) => 0,
                    None => self.etcd.handle.status().revision,
                };
                let response = WatchResponse {
                    canceled: true,
                    compact_revision: compacted.map_or(0, signed),
                    ..self.response(watched.name, revision)
                };
                self.ready.push_back(response);
            }
            Notice::Denied { watcher, why } => self.denied(watcher, why),
            Notice::Progress { watcher, revision } => {
                let name = match watcher {
                    Some(watcher) => self.watchers.get(&watcher).map(|watched| watched.name),
                    None => Some(NO_WATCHER),
                };
                let response = name.map(|name| self.response(name, revision));
                self.ready.extend(response);
            }
            Notice::Refused { .. } => return Err(Error::Behind.into_status()),
        }
        Ok(())
    }

    /// As in etcd, a denied creation reports the full error text. Unlike in etcd, a running watch
    /// ends when its user loses read permission.
    fn denied(&mut self, watcher: WatcherId, why: Denied) {
        let (code, text) = status::denied(why);
        let reason = format!("rpc error: code = {code:?} desc = {text}");
        let Some(watched) = self.watchers.remove(&watcher) else {
            return;
        };
        self.named.remove(&watched.name);
        let is_new = |it: &Creating| matches!(it, Creating::Requested(id) if *id == watcher);
        let revision = self.etcd.handle.status().revision;
        if let Some(at) = self.creating.iter().position(is_new) {
            // As in etcd, the next watch reuses the ID.
            if self.next_name == watched.name + 1 {
                self.next_name = watched.name;
            }
            let response = WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: reason,
                ..self.response(NO_WATCHER, revision)
            };
            self.creating[at] = Creating::Rejected(response);
            return self.send_rejections();
        }
        let response = WatchResponse {
            canceled: true,
            cancel_reason: reason,
            ..self.response(watched.name, revision)
        };
        self.ready.push_back(response);
    }

    fn send_events(&mut self, watched: WatcherState, revision: Revision, events: &[Event]) {
        let events = events.iter().map(|event| wire(event, watched.prev_kv));
        let response = WatchResponse {
            events: events.collect(),
            ..self.response(watched.name, revision)
        };
        let bytes_max = self.etcd.settings.max_request_bytes + REQUEST_OVERHEAD_BYTES;
        if watched.fragment && response.encoded_len() >= bytes_max {
            self.ready.extend(fragments(response, bytes_max));
        } else {
            self.ready.push_back(response);
        }
    }

    fn response(&self, name: i64, revision: Revision) -> WatchResponse {
        let term = self.etcd.handle.status().term;
        WatchResponse {
            header: self.etcd.header(revision, term),
            watch_id: name,
            ..WatchResponse::default()
        }
    }

    /// Lets the node send further events, once the connection has taken the earlier ones.
    fn report_consumed(&mut self) -> Result<(), Status> {
        if self.consumed < limits::WATCH_CONSUMED_BYTES_MAX {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.consumed);
        let stream = self.reader.id();
        self.ask(watch::Request::Consumed { stream, bytes })
    }

    fn request_idle_progress(&mut self) -> Result<(), Status> {
        let wanting = self.watchers.iter_mut();
        let wanting = wanting.filter(|(_, watched)| watched.progress_notify);
        let mut quiet = Vec::new();
        for (watcher, watched) in wanting {
            if std::mem::replace(&mut watched.is_quiet, true) {
                quiet.push(*watcher);
            }
        }
        for watcher in quiet {
            match self.reader.ask(watch::Request::ProgressOf { watcher }) {
                // On overload, wait for the next interval.
                Ok(()) | Err(Failure::Overloaded) => {}
                Err(failure) => return Err(failed(failure)),
            }
        }
        Ok(())
    }

    fn ask(&self, request: watch::Request) -> Result<(), Status> {
        self.reader.ask(request).map_err(failed)
    }

    /// Retries a request while the node is overloaded, which blocks the stream.
    async fn submit_with_retries(&mut self, request: watch::Request) -> Result<(), Status> {
        loop {
            match self.reader.ask(request.clone()) {
                Err(Failure::Overloaded) => time::sleep(RETRY_AFTER).await,
                outcome => return outcome.map_err(failed),
            }
        }
    }

    /// The progress interval plus up to 10% jitter, so that streams do not all fire together.
    fn interval(&self) -> Interval {
        let period = Duration::from_millis(self.etcd.settings.watch_progress_ms);
        let spread = u32::try_from(self.reader.id().0 % 64).unwrap_or_default();
        let period = period + period / 640 * spread;
        let mut interval = time::interval_at(Instant::now() + period, period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        interval
    }
}

fn outgoing(etcd: &Etcd, response: WatchResponse) -> Outgoing<WatchResponse> {
    let mut outgoing = Outgoing::split(response, encode::response);
    if let Outgoing::Large(large) = &mut outgoing {
        // The node counts the events until they are reported as consumed.
        large.reservation = Some(etcd.budget.force(Kind::Result, 0));
    }
    outgoing
}

async fn next_request(
    requests: &mut Option<Streaming<WatchRequest>>,
) -> Result<Option<WatchRequest>, Status> {
    let Some(requests) = requests else {
        return Ok(None);
    };
    let reported = requests.message().await;
    reported.map_err(|error| status::too_long(&error).unwrap_or(error))
}

async fn tick(progress: &mut Option<Interval>) {
    if let Some(progress) = progress {
        progress.tick().await;
    }
}

fn failed(failure: Failure) -> Status {
    Error::Api(ApiError::Failed(failure)).into_status()
}

/// Validates a create request and returns the reason for rejecting it, if any.
fn rejection_reason(create: &WatchCreateRequest) -> Option<&'static str> {
    if create.start_revision < 0 {
        return Some(COMPACTED);
    }
    let (key, end) = range(create);
    (!end.is_empty() && end != [0] && end <= key).then_some(EMPTY_RANGE)
}

/// The watched range. An empty key means the lowest possible key.
fn range(create: &WatchCreateRequest) -> (&[u8], &[u8]) {
    let key = if create.key.is_empty() {
        &[0]
    } else {
        &create.key[..]
    };
    (key, &create.range_end)
}

fn interest(create: WatchCreateRequest) -> Interest {
    let (key, end) = range(&create);
    // Copy the range, since the watcher far outlives the request buffer.
    let range = KeyRange::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(end));
    let leaves_out = |kind: FilterType| create.filters.contains(&kind.into());
    Interest {
        range,
        puts: !leaves_out(FilterType::Noput),
        deletes: !leaves_out(FilterType::Nodelete),
    }
}

fn wire(event: &Event, prev_kv: bool) -> mvccpb::Event {
    let (kind, kv) = match &event.after {
        Some(after) => (EventType::Put, key_value(after.clone())),
        None => {
            let deleted = KeyValue {
                key: event.key.clone(),
                mod_revision: signed(event.revision),
                ..KeyValue::default()
            };
            (EventType::Delete, deleted)
        }
    };
    let before = event.before.as_ref().filter(|_| prev_kv);
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: before.cloned().map(key_value),
    }
}

/// Splits a response into fragments below `bytes_max`. An oversized event gets its own fragment.
fn fragments(mut whole: WatchResponse, bytes_max: usize) -> Vec<WatchResponse> {
    let events = std::mem::take(&mut whole.events);
    whole.fragment = true;
    let empty = whole.encoded_len();
    let mut parts = vec![whole.clone()];
    let mut bytes = empty;
    for event in events {
        let length = event.encoded_len();
        // Includes the field's tag and length.
        let takes = 1 + prost::length_delimiter_len(length) + length;
        let last = parts.last_mut().expect("parts is never empty");
        if !last.events.is_empty() && bytes + takes >= bytes_max {
            parts.push(whole.clone());
            bytes = empty;
        }
        bytes += takes;
        let last = parts.last_mut().expect("parts is never empty");
        last.events.push(event);
    }
    if let Some(last) = parts.last_mut() {
        last.fragment = false;
    }
    parts
}
