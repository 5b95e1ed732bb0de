//! The state of a watch, without clock or I/O: at which revision to resume after a broken stream,
//! and which received events are new. The client drives it over gRPC.
//!
//! Guarantee: however often the stream breaks, and whichever server serves the next one, every
//! event after the start of the watch is delivered once and in order, with all events of a revision
//! together. If the watch ends because of a compaction, it reports the lowest revision that can
//! still be watched.

use conclave_proto::etcd::{
    etcdserverpb::{WatchCreateRequest, WatchResponse},
    mvccpb,
};

use crate::kv::keys::Event;

/// The state of one watch. See the module for its guarantee.
#[derive(Clone, Debug)]
pub struct WatchState {
    request: WatchCreateRequest,
    /// The next revision to deliver. For a watch that starts at the current revision, `None` until
    /// a server reports that revision.
    next: Option<i64>,
    /// The fragments of a split message received so far.
    parts: Vec<mvccpb::Event>,
    stage: Stage,
    /// The revision of the last stream-wide progress notification.
    progress: i64,
}

/// The progress of the current stream's server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Asked,
    /// The server has not reached the watch's start revision.
    Ahead,
    /// The server may still be sending past events.
    Begun,
    /// The server has sent all past events.
    CaughtUp,
}

/// The watch ID of a stream-wide progress notification.
const NO_WATCH: i64 = -1;
/// How many progress requests may go unanswered during catch-up. A server does not respond to them
/// while it sends past events, which is usually brief but unbounded.
const CATCH_UP_PROBES_MAX: u32 = 20;

/// What the caller has to do after a message.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Nothing.
    Nothing,
    /// The watch is live: from now on it misses no event. Returned once for each stream.
    Live,
    /// Deliver these events, in this order. Never empty.
    Events(Vec<Event>),
    /// The watch has ended.
    Ended(WatchEnd),
}

/// Why the cluster ended a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEnd {
    /// Events below this revision were compacted before they were delivered.
    Compacted {
        /// The lowest revision that can still be watched.
        compacted: i64,
    },
    /// The server rejected the watch.
    Refused {
        /// The server's reason.
        reason: String,
    },
}

impl WatchState {
    /// Creates the state for this request, overriding its watch ID, fragmentation and progress
    /// notification settings.
    pub fn new(request: WatchCreateRequest) -> WatchState {
        let next = (request.start_revision != 0).then_some(request.start_revision);
        WatchState {
            request: WatchCreateRequest {
                watch_id: 0,
                // Progress notifications advance an idle watch's revision. Without them, compacting
                // unrelated events would end the watch.
                progress_notify: true,
                fragment: true,
                ..request
            },
            next,
            parts: Vec::new(),
            stage: Stage::Asked,
            progress: 0,
        }
    }

    /// Returns the request for a new stream, and discards any partial message from the last one.
    pub fn begin(&mut self) -> WatchCreateRequest {
        self.parts.clear();
        self.stage = Stage::Asked;
        WatchCreateRequest {
            start_revision: self.next.unwrap_or(0),
            ..self.request.clone()
        }
    }

    /// The revision up to which all events were delivered; `None` if the watch has not started.
    pub fn revision(&self) -> Option<i64> {
        self.next.map(|next| next - 1)
    }

    /// Like [`WatchState::revision`], but also trusts responses to progress requests, which older
    /// etcd versions may send too early.
    pub(crate) fn progress(&self) -> i64 {
        self.progress.max(self.revision().unwrap_or(0))
    }

    /// How many consecutive progress requests may get no response before the client considers the
    /// server dead: none before the watch is created, and unlimited until the server reaches the
    /// start revision, since etcd does not respond until then; [`WatchState::reached`] ends that
    /// phase.
    pub fn unanswered_max(&self) -> u32 {
        match self.stage {
            Stage::Asked => 0,
            Stage::Ahead => u32::MAX,
            Stage::Begun => CATCH_UP_PROBES_MAX,
            Stage::CaughtUp => 1,
        }
    }

    /// Records that the server responded to a read at this revision. Once it has reached the
    /// watch's start revision, it also responds to progress requests.
    pub fn reached(&mut self, revision: i64) {
        if self.stage == Stage::Ahead && self.next.is_some_and(|next| next <= revision) {
            self.stage = Stage::CaughtUp;
        }
    }

    /// Handles a message from the server.
    pub fn received(&mut self, response: WatchResponse) -> Step {
        let revision = response.header.map_or(0, |header| header.revision);
        if response.canceled {
            return Step::Ended(end(response));
        }
        if response.created {
            // A watch with a given start revision keeps it: past events follow.
            let next = *self.next.get_or_insert(revision + 1);
            self.stage = if next <= revision {
                Stage::Begun
            } else {
                Stage::Ahead
            };
            return Step::Live;
        }
        if response.watch_id == NO_WATCH {
            // Only a liveness signal. The revision must not advance the watch, since older etcd
            // versions may still have events below it to send.
            self.progress = revision;
            self.stage = Stage::CaughtUp;
            return Step::Nothing;
        }
        if self.stage == Stage::Ahead {
            // The server had no past events to send.
            self.stage = Stage::CaughtUp;
        }
        self.parts.extend(response.events);
        if response.fragment {
            return Step::Nothing;
        }
        let next = self.next.unwrap_or(0);
        let events = std::mem::take(&mut self.parts);
        let Some(last) = events.last().map(revision_of) else {
            // During catch-up, the header's revision can be ahead of the events. Only a message
            // without events means that all events up to that revision were sent.
            self.next = Some(next.max(revision + 1));
            return Step::Nothing;
        };
        self.next = Some(next.max(last + 1));
        let news: Vec<Event> = events
            .into_iter()
            .filter(|event| revision_of(event) >= next)
            .map(Event::from)
            .collect();
        if news.is_empty() {
            Step::Nothing
        } else {
            Step::Events(news)
        }
    }
}

fn end(response: WatchResponse) -> WatchEnd {
    match response {
        response if response.compact_revision != 0 => WatchEnd::Compacted {
            compacted: response.compact_revision,
        },
        response if response.cancel_reason.is_empty() => WatchEnd::Refused {
            reason: "the server gave no reason".to_owned(),
        },
        response => WatchEnd::Refused {
            reason: response.cancel_reason,
        },
    }
}

fn revision_of(event: &mvccpb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

#[cfg(test)]
mod tests {
    use conclave_proto::etcd::etcdserverpb::ResponseHeader;
    use proptest::prelude::*;

    use super::*;

    fn response(revision: i64) -> WatchResponse {
        WatchResponse {
            header: Some(ResponseHeader {
                revision,
                ..ResponseHeader::default()
            }),
            ..WatchResponse::default()
        }
    }

    fn created(revision: i64) -> WatchResponse {
        WatchResponse {
            created: true,
            ..response(revision)
        }
    }

    fn event(revision: i64, sub: usize) -> mvccpb::Event {
        mvccpb::Event {
            kv: Some(mvccpb::KeyValue {
                key: vec![u8::try_from(sub).unwrap()].into(),
                mod_revision: revision,
                ..mvccpb::KeyValue::default()
            }),
            ..mvccpb::Event::default()
        }
    }

    fn state(start_revision: i64) -> WatchState {
        WatchState::new(WatchCreateRequest {
            start_revision,
            ..WatchCreateRequest::default()
        })
    }

    #[test]
    fn a_watch_without_a_start_revision_resumes_after_its_creation_revision() {
        let mut state = state(0);
        assert_eq!((state.begin().start_revision, state.revision()), (0, None));
        // The stream broke before the watch was live, so its start is not fixed yet.
        assert_eq!(state.begin().start_revision, 0);
        assert_eq!(state.received(created(7)), Step::Live);
        assert_eq!(state.begin().start_revision, 8);
        assert_eq!(state.received(created(20)), Step::Live);
        assert_eq!(state.begin().start_revision, 8, "20 is no promise");
        assert_eq!(state.received(response(20)), Step::Nothing);
        assert_eq!(
            (state.begin().start_revision, state.revision()),
            (21, Some(20))
        );
    }

    #[test]
    fn a_server_that_sends_past_events_may_be_silent_for_longer() {
        let mut state = state(3);
        state.begin();
        assert_eq!(state.unanswered_max(), 0);
        state.received(created(9));
        assert!(state.unanswered_max() > 1);
        let progress = WatchResponse {
            watch_id: NO_WATCH,
            ..response(9)
        };
        assert_eq!(state.received(progress), Step::Nothing);
        assert_eq!(state.unanswered_max(), 1);
        assert_eq!(state.begin().start_revision, 3, "9 is no promise");
        assert_eq!(state.unanswered_max(), 0);
    }

    #[test]
    fn a_server_need_not_report_progress_before_the_start_revision_of_a_watch() {
        // One watch starts at the current revision, the others at a future one.
        for (start, newest) in [(0, 2), (3, 2), (9, 2)] {
            let mut state = state(start);
            state.begin();
            state.received(created(newest));
            assert_eq!(state.unanswered_max(), u32::MAX);
            let next = start.max(newest + 1);
            state.reached(next - 1);
            assert_eq!(state.unanswered_max(), u32::MAX);
            let mut received = state.clone();
            state.reached(next);
            assert_eq!(state.unanswered_max(), 1);
            let events = vec![event(next, 0)];
            let news = WatchResponse {
                events,
                ..response(next)
            };
            assert!(matches!(received.received(news), Step::Events(_)));
            assert_eq!(received.unanswered_max(), 1);
        }
    }

    #[test]
    fn a_cancelled_watch_reports_its_compact_revision_or_reason() {
        let compacted = WatchResponse {
            canceled: true,
            compact_revision: 9,
            ..response(0)
        };
        let end = WatchEnd::Compacted { compacted: 9 };
        assert_eq!(state(3).received(compacted), Step::Ended(end));
        let rejected = WatchResponse {
            created: true,
            canceled: true,
            watch_id: -1,
            cancel_reason: "no".to_owned(),
            ..response(4)
        };
        let reason = "no".to_owned();
        let end = WatchEnd::Refused { reason };
        assert_eq!(state(3).received(rejected), Step::Ended(end));
    }

    /// A simulated stream: the server's initial lag, revisions per message, events per fragment,
    /// and the number of messages before it breaks.
    #[derive(Clone, Debug)]
    struct Stream {
        behind: i64,
        batch: usize,
        part: usize,
        breaks_after: usize,
        progress: bool,
    }

    fn stream() -> impl Strategy<Value = Stream> {
        (
            0..20_i64,
            1..6_usize,
            1..4_usize,
            0..12_usize,
            any::<bool>(),
        )
            .prop_map(|(behind, batch, part, breaks_after, progress)| Stream {
                behind,
                batch,
                part,
                breaks_after,
                progress,
            })
    }

    /// A server's messages on one stream. Like etcd, it sends past events with headers that are
    /// ahead of them, and a progress notification only after all events.
    fn responses(
        history: &[Vec<mvccpb::Event>],
        start: i64,
        newest: i64,
        how: &Stream,
    ) -> Vec<WatchResponse> {
        let mut responses = vec![created(newest)];
        let from = if start == 0 { newest + 1 } else { start };
        let revisions: Vec<i64> = (from..=newest)
            .filter(|revision| !history[usize::try_from(*revision).unwrap()].is_empty())
            .collect();
        for batch in revisions.chunks(how.batch) {
            let events: Vec<mvccpb::Event> = batch
                .iter()
                .flat_map(|revision| history[usize::try_from(*revision).unwrap()].clone())
                .collect();
            let parts = events.chunks(how.part);
            let count = parts.len();
            responses.extend(parts.enumerate().map(|(n, events)| WatchResponse {
                events: events.to_vec(),
                fragment: n + 1 < count,
                ..response(newest)
            }));
        }
        if how.progress {
            responses.push(response(newest));
        }
        responses
    }

    proptest! {
        #[test]
        fn broken_streams_never_lose_or_duplicate_watch_events(
            sizes in prop::collection::vec(0..4_usize, 5..60),
            start in 0..20_i64,
            streams in prop::collection::vec(stream(), 1..12),
        ) {
            let history: Vec<Vec<mvccpb::Event>> = sizes
                .iter()
                .enumerate()
                .map(|(revision, size)| {
                    let revision = i64::try_from(revision).unwrap();
                    (0..*size).map(|sub| event(revision, sub)).collect()
                })
                .collect();
            let newest = i64::try_from(history.len()).unwrap() - 1;
            let mut state = state(start.min(newest));
            let mut received: Vec<Event> = Vec::new();
            // The last stream does not break.
            let last = Stream { behind: 0, batch: 3, part: 2, breaks_after: 1_000, progress: true };
            for how in streams.iter().chain([&last]) {
                let request = state.begin();
                prop_assert!(request.fragment && request.progress_notify);
                let at = (newest - how.behind).max(0);
                let sent = responses(&history, request.start_revision, at, how);
                for message in sent.into_iter().take(how.breaks_after) {
                    let before = state.revision();
                    match state.received(message) {
                        Step::Events(events) => received.extend(events),
                        Step::Ended(end) => prop_assert!(false, "{end:?}"),
                        Step::Nothing | Step::Live => {}
                    }
                    prop_assert!(before <= state.revision(), "never goes back");
                }
            }
            let begin = match start.min(newest) {
                // The first stream that delivered a message determined the start.
                0 => streams
                    .iter()
                    .find(|how| how.breaks_after > 0)
                    .map_or(newest, |how| (newest - how.behind).max(0)) + 1,
                start => start,
            };
            let expected: Vec<Event> = history
                .iter()
                .skip(usize::try_from(begin).unwrap())
                .flatten()
                .cloned()
                .map(Event::from)
                .collect();
            prop_assert_eq!(received, expected);
            prop_assert_eq!(state.revision(), Some(newest.max(begin - 1)));
        }
    }
}
