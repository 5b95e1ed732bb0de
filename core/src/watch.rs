//! Delivers key events to a node's watchers: [`Hub`].
//!
//! A watcher is in one of five stages:
//!
//! - **Live**: up to date. An index by key finds it when a new revision is applied.
//! - **Behind**: catching up from the history, a little in each event loop iteration.
//! - **Stalled**: paused, because its stream's unread bytes reached the limit of [`Hub::new`]. It
//!   becomes behind once half of them are read.
//! - **Starved**: paused, because its next revision is large and the streams together have reached
//!   the limit of [`Hub::limit_shared`].
//! - **Later**: waiting for its future start revision.
//!
//! Only a watcher's next revision determines what it receives, and the index and history have the
//! same events, so each event is delivered once, in order, and with the rest of its revision.
//!
//! Only committed entries are applied, so events are never retracted. If a compaction drops
//! undelivered events, the watcher is cancelled; it never misses events silently.

mod matcher;
mod unread;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::Arc,
};

use bytes::Bytes;

use self::{matcher::Matcher, unread::Unread};
use crate::{
    auth::{Auth, Caller, Denied},
    ids::Revision,
    keyspace::{Event, Interest, KeyRange, Keyspace},
    limits, planted,
};

/// Identifies a watcher. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatcherId(pub u64);

/// Identifies a reader's stream, which can have many watchers. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// A request from a stream's reader.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Creates a watcher.
    Create {
        /// Its stream. The first watcher of a stream creates the stream.
        stream: StreamId,
        /// Its id.
        watcher: WatcherId,
        /// Its event filter.
        of: Interest,
        /// The first revision; `None`: only future events.
        start: Option<Revision>,
        /// The caller, which needs read access to all these keys for the lifetime of the watch.
        caller: Caller,
    },
    /// Cancels a watcher. If it exists, the stream gets [`Notice::Canceled`].
    Cancel {
        /// Its id.
        watcher: WatcherId,
    },
    /// Requests a progress notice for a stream. Ignored unless all its watchers are live.
    Progress {
        /// The stream.
        stream: StreamId,
    },
    /// Requests a progress notice for one watcher. Ignored unless it is live.
    ProgressOf {
        /// The watcher.
        watcher: WatcherId,
    },
    /// Reports that the reader has consumed some of a stream's [`Notice::Events`].
    Consumed {
        /// The stream.
        stream: StreamId,
        /// The number of bytes, as counted in the notices.
        bytes: u64,
    },
    /// Ends a stream and all its watchers, without notices.
    Close {
        /// The stream.
        stream: StreamId,
    },
}

/// A message to a stream.
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    /// The watcher was created. Always its first notice.
    Created {
        /// The watcher.
        watcher: WatcherId,
        /// The current revision at that time.
        revision: Revision,
    },
    /// Events for a watcher.
    Events {
        /// The watcher.
        watcher: WatcherId,
        /// The revision up to which the watcher has now received all events.
        revision: Revision,
        /// In order. A revision's events are never split across notices.
        events: Arc<[Event]>,
        /// Their size, which counts as unread until [`Request::Consumed`].
        bytes: u64,
    },
    /// The watcher has ended. Always its last notice.
    Canceled {
        /// The watcher.
        watcher: WatcherId,
        /// If its next events were compacted, the lowest revision from which all events are known.
        /// `None` if the reader cancelled it.
        compacted: Option<Revision>,
    },
    /// The caller lacks or has lost read access to these keys. Always the watcher's last notice.
    Denied {
        /// The watcher.
        watcher: WatcherId,
        /// The reason.
        why: Denied,
    },
    /// All events up to this revision were sent.
    Progress {
        /// The watcher; `None` for all of the stream's watchers.
        watcher: Option<WatcherId>,
        /// The current revision.
        revision: Revision,
    },
    /// This node cannot create a watcher now, but another node may.
    Refused {
        /// The watcher.
        watcher: WatcherId,
    },
}

/// Notices for streams.
pub type Notices = Vec<(StreamId, Notice)>;

/// Counts for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The number of watchers.
    pub watchers: usize,
    /// The number that are behind or stalled.
    pub behind: usize,
    /// Events sent since startup, counted once per watcher.
    pub events: u64,
}

/// The use of the buffer that all streams share; see [`Hub::limit_shared`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharedBuffer {
    /// The bytes in it.
    pub bytes: u64,
    /// The number of watchers that wait for room in it.
    pub waiting: usize,
}

/// A node's watchers and streams.
#[derive(Debug)]
pub struct Hub {
    /// Live watchers have received all events up to this revision.
    seen: Revision,
    watchers: BTreeMap<WatcherId, Watcher>,
    streams: BTreeMap<StreamId, Stream>,
    live: Matcher,
    /// In round-robin order. Some of these watchers may no longer be behind.
    behind: VecDeque<WatcherId>,
    later: BTreeSet<(Revision, WatcherId)>,
    starved: BTreeSet<(Revision, WatcherId)>,
    /// This iteration's remaining budget of event deliveries to live watchers.
    deliveries_left: usize,
    /// This iteration's remaining budget of changes to scan for new watchers.
    at_once_left: usize,
    /// The limit on unread bytes per stream. The last revision may exceed it.
    queue_bytes_max: u64,
    /// The keyspace may no longer hold the versions in events up to this revision.
    released: Revision,
    /// The sum of [`Unread::shared_bytes`].
    shared_bytes: u64,
    shared_bytes_max: u64,
    /// The number of watchers that are behind, stalled or starved.
    lagging: usize,
    delivered: u64,
    /// The auth revision at which all watchers were last authorized.
    allowed_at: u64,
}

#[derive(Debug)]
struct Watcher {
    stream: StreamId,
    of: Interest,
    caller: Caller,
    /// The first undelivered revision. Not updated while the watcher is live.
    next: Revision,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Live,
    Behind,
    Stalled,
    Starved,
    Later,
}

#[derive(Debug, Default)]
struct Stream {
    watchers: BTreeSet<WatcherId>,
    /// The number of its watchers that are not live.
    unsynced: usize,
    stalled: BTreeSet<WatcherId>,
    unread: Unread,
}

fn bytes_of(events: &[Event]) -> u64 {
    events.iter().map(Event::bytes).sum()
}

/// Checks that a caller may watch these keys.
pub(crate) fn permits(auth: &Auth, caller: &Caller, range: &KeyRange) -> Result<(), Denied> {
    let (key, end) = range.clone().into_wire();
    auth.permit(caller)?.read(&key, &end)
}

impl Hub {
    /// An empty hub for a keyspace at this revision. Each stream may have `queue_bytes_max` unread
    /// bytes; the last revision may exceed that.
    pub fn new(seen: Revision, queue_bytes_max: u64) -> Self {
        Self {
            seen,
            watchers: BTreeMap::new(),
            streams: BTreeMap::new(),
            live: Matcher::default(),
            behind: VecDeque::new(),
            later: BTreeSet::new(),
            starved: BTreeSet::new(),
            deliveries_left: limits::WATCH_DELIVERIES_PER_TURN_MAX,
            at_once_left: limits::WATCH_CHANGES_PER_TURN_MAX,
            queue_bytes_max,
            released: 0,
            shared_bytes: 0,
            shared_bytes_max: u64::MAX,
            lagging: 0,
            delivered: 0,
            allowed_at: 0,
        }
    }

    /// Limits the memory of all streams' unread events, beyond `limits::WATCH_OWN_BYTES` each.
    /// Keys and values count only once their revision is compacted, since the keyspace shares them
    /// until then. That, or the last revision, may exceed the limit. Readers must report what they
    /// have consumed by the time that it reaches [`limits::WATCH_CONSUMED_BYTES_MAX`].
    pub fn limit_shared(&mut self, bytes_max: u64) {
        self.shared_bytes_max = bytes_max;
    }

    /// The use of the shared buffer.
    pub fn shared_buffer(&self) -> SharedBuffer {
        SharedBuffer {
            bytes: self.shared_bytes,
            waiting: self.starved.len(),
        }
    }

    /// Counts for metrics.
    pub fn load(&self) -> Load {
        Load {
            watchers: self.watchers.len(),
            behind: self.lagging,
            events: self.delivered,
        }
    }

    /// Whether a watcher is behind and could get more events now.
    pub fn has_work(&self) -> bool {
        !self.behind.is_empty() || (self.has_shared_room() && !self.starved.is_empty())
    }

    /// Handles a request. `keyspace` must be the one of the last [`Self::advance`].
    pub fn take(&mut self, request: Request, keyspace: &Keyspace, out: &mut Notices) {
        match request {
            Request::Create {
                stream,
                watcher,
                of,
                start,
                caller,
            } => {
                let next = start.unwrap_or(self.seen + 1);
                let next = match start {
                    Some(start) if planted!(ResumeOneTooLate) => start + 1,
                    _ => next,
                };
                self.create(stream, watcher, of, caller, next, out);
                if self.stage_of(watcher) == Some(Stage::Behind) && self.at_once_left > 0 {
                    // Most new watchers have little to catch up on, so they go live immediately.
                    let max = limits::WATCH_CHANGES_AT_ONCE;
                    let looked_at = self.catch_up_one(watcher, max, keyspace, out);
                    self.at_once_left = self.at_once_left.saturating_sub(looked_at + 4);
                }
            }
            Request::Cancel { watcher } => self.cancel(watcher, None, out),
            Request::Progress { stream } => {
                let all = self.streams.get(&stream);
                if planted!(ProgressTooEarly) {
                    let watcher = None;
                    let revision = self.seen;
                    return out.push((stream, Notice::Progress { watcher, revision }));
                }
                if all.is_some_and(|all| all.unsynced == 0 && !all.watchers.is_empty()) {
                    let watcher = None;
                    let revision = self.seen;
                    out.push((stream, Notice::Progress { watcher, revision }));
                }
            }
            Request::ProgressOf { watcher } => {
                if let Some(Watcher { stream, stage, .. }) = self.watchers.get(&watcher)
                    && *stage == Stage::Live
                {
                    let watcher = Some(watcher);
                    let revision = self.seen;
                    out.push((*stream, Notice::Progress { watcher, revision }));
                }
            }
            Request::Consumed { stream, bytes } => self.consumed(stream, bytes),
            Request::Close { stream } => {
                let closed = self.streams.get_mut(&stream);
                let watchers = closed.map(|closed| mem::take(&mut closed.watchers));
                for watcher in watchers.unwrap_or_default() {
                    self.set_stage(watcher, Stage::Stalled);
                    self.watchers.remove(&watcher);
                    self.lagging -= 1;
                }
                let closed = self.streams.remove(&stream);
                self.shared_bytes -= closed.map_or(0, |it| it.unread.shared_bytes());
            }
        }
    }

    /// Sends live watchers the events since the last call. Must be called after each entry, before
    /// the next one drops compacted events.
    pub fn advance(&mut self, keyspace: &Keyspace, out: &mut Notices) {
        self.release(keyspace.compacted());
        while self.seen < keyspace.revision() {
            if self.live.is_empty() && self.later.is_empty() {
                self.seen = keyspace.revision();
                return;
            }
            let revision = self.seen + 1;
            if !self.live.is_empty() {
                self.notify_live(revision, keyspace, out);
            }
            self.seen = revision;
            self.begin_later();
        }
    }

    /// Sends lagging watchers some of their events. Called once per event loop iteration.
    pub fn catch_up(&mut self, keyspace: &Keyspace, out: &mut Notices) {
        self.deliveries_left = limits::WATCH_DELIVERIES_PER_TURN_MAX;
        self.at_once_left = limits::WATCH_CHANGES_PER_TURN_MAX;
        let mut left = limits::WATCH_CHANGES_PER_TURN_MAX;
        while left > 0
            && let Some(watcher) = self.next_behind()
        {
            if self.stage_of(watcher) != Some(Stage::Behind) {
                continue;
            }
            let max = left.min(limits::WATCH_CHANGES_PER_STEP_MAX);
            let looked_at = self.catch_up_one(watcher, max, keyspace, out);
            // Each watcher has a fixed cost, even without events.
            left = left.saturating_sub(looked_at + 4);
            if self.stage_of(watcher) == Some(Stage::Behind) {
                self.behind.push_back(watcher);
            }
        }
    }

    /// Starved watchers go first and one at a time, since each may use up the room.
    fn next_behind(&mut self) -> Option<WatcherId> {
        match self.starved.first() {
            Some(&(_, watcher)) if self.has_shared_room() => {
                self.set_stage(watcher, Stage::Behind);
                self.behind.pop_back()
            }
            _ => self.behind.pop_front(),
        }
    }

    /// Switches to a newer keyspace. Watchers get the intervening events from its history.
    pub fn install(&mut self, keyspace: &Keyspace) {
        let seen = mem::replace(&mut self.seen, keyspace.revision());
        self.release(seen.max(keyspace.compacted()));
        let live: Vec<WatcherId> = self
            .watchers
            .iter()
            .filter(|(_, watcher)| watcher.stage == Stage::Live)
            .map(|(id, _)| *id)
            .collect();
        for id in live {
            if self.seen > seen {
                self.fall_behind(id, seen + 1);
            }
        }
        self.begin_later();
    }

    fn create(
        &mut self,
        stream: StreamId,
        id: WatcherId,
        of: Interest,
        caller: Caller,
        next: Revision,
        out: &mut Notices,
    ) {
        let revision = self.seen;
        let watcher = id;
        out.push((stream, Notice::Created { watcher, revision }));
        let watcher = Watcher {
            stream,
            of,
            caller,
            next,
            stage: Stage::Stalled,
        };
        let before = self.watchers.insert(id, watcher);
        assert!(before.is_none(), "watcher IDs must not be reused");
        let all = self.streams.entry(stream).or_default();
        all.watchers.insert(id);
        all.stalled.insert(id);
        all.unsynced += 1;
        self.lagging += 1;
        self.set_stage(id, self.due(next));
    }

    /// The stage of a watcher that has received everything before `next`.
    fn due(&self, next: Revision) -> Stage {
        if next <= self.seen {
            Stage::Behind
        } else if next == self.seen + 1 {
            Stage::Live
        } else {
            Stage::Later
        }
    }

    /// Ends watchers whose callers have lost read access. Call this after each entry.
    pub fn enforce(&mut self, auth: &Auth, out: &mut Notices) {
        // Enabling authentication does not change the auth revision.
        let now = auth.revision() << 1 | u64::from(auth.is_enabled());
        if mem::replace(&mut self.allowed_at, now) == now {
            return;
        }
        let denied = self.watchers.iter().filter_map(|(id, watcher)| {
            let why = permits(auth, &watcher.caller, &watcher.of.range).err()?;
            Some((*id, why))
        });
        for (watcher, why) in denied.collect::<Vec<_>>() {
            if let Some(stream) = self.remove(watcher) {
                out.push((stream, Notice::Denied { watcher, why }));
            }
        }
    }

    fn cancel(&mut self, id: WatcherId, compacted: Option<Revision>, out: &mut Notices) {
        if let Some(stream) = self.remove(id) {
            let notice = Notice::Canceled {
                watcher: id,
                compacted,
            };
            out.push((stream, notice));
        }
    }

    /// Removes a watcher, if it exists, and returns its stream.
    fn remove(&mut self, id: WatcherId) -> Option<StreamId> {
        self.set_stage(id, Stage::Stalled);
        let watcher = self.watchers.remove(&id)?;
        self.lagging -= 1;
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            stream.watchers.remove(&id);
            stream.stalled.remove(&id);
            stream.unsynced -= 1;
        }
        Some(watcher.stream)
    }

    fn consumed(&mut self, stream: StreamId, bytes: u64) {
        self.change_unread(stream, |unread| unread.consume(bytes));
        let window = self.window();
        if let Some(read) = self.streams.get_mut(&stream)
            && read.unread.bytes() <= window / 2
        {
            for watcher in mem::take(&mut read.stalled) {
                self.set_stage(watcher, Stage::Behind);
            }
        }
    }

    fn change_unread(&mut self, stream: StreamId, change: impl FnOnce(&mut Unread)) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            self.shared_bytes -= stream.unread.shared_bytes();
            change(&mut stream.unread);
            self.shared_bytes += stream.unread.shared_bytes();
        }
    }

    /// Charges the streams for the versions in their events up to this revision.
    fn release(&mut self, revision: Revision) {
        if revision <= self.released {
            return;
        }
        (self.released, self.shared_bytes) = (revision, 0);
        for Stream { unread, .. } in self.streams.values_mut() {
            unread.release(revision);
            self.shared_bytes += unread.shared_bytes();
        }
    }

    fn notify_live(&mut self, revision: Revision, keyspace: &Keyspace, out: &mut Notices) {
        let mut events = Vec::new();
        let mut delivered: Vec<(WatcherId, usize)> = Vec::new();
        let mut changed = keyspace.changed_by(revision);
        while delivered.len() <= self.deliveries_left
            && let Some((key, event)) = changed.next()
        {
            let before = delivered.len();
            let at = events.len();
            self.live
                .watching(key, &mut |watcher| delivered.push((watcher, at)));
            if delivered.len() > before {
                events.push(event());
            }
        }
        if delivered.len() > self.deliveries_left {
            let delivered = delivered.into_iter().map(|(watcher, _)| watcher);
            return self.leave_behind(revision, delivered, changed.map(|(key, _)| key));
        }
        delivered.sort_unstable();
        let events: Arc<[Event]> = events.into();
        for group in delivered.chunk_by(|(one, _), (other, _)| one == other) {
            let id = group[0].0;
            let of = &self.watchers[&id].of;
            let all = group.iter().map(|(_, at)| &events[*at]);
            let taken = all.filter(|event| of.takes_event(event));
            let count = taken.clone().count();
            if count == 0 {
                continue;
            }
            if self.is_full(id) {
                self.fall_behind(id, revision);
                continue;
            }
            let events = if count == events.len() {
                Arc::clone(&events)
            } else {
                taken.cloned().collect()
            };
            self.deliveries_left -= count;
            if !self.admits(id, &events) {
                self.fall_behind(id, revision);
                continue;
            }
            if planted!(TellARevisionInHalves) && events.len() > 1 {
                let (first, rest) = events.split_at(events.len() / 2);
                self.notify(id, revision, first.into(), out);
                self.notify(id, revision, rest.into(), out);
                continue;
            }
            self.notify(id, revision, events, out);
        }
    }

    /// Handles a revision that exceeds the delivery budget: all its watchers fall behind and catch
    /// up from the history. That removes them from the index, so each is found only once.
    fn leave_behind<'a>(
        &mut self,
        revision: Revision,
        found: impl Iterator<Item = WatcherId>,
        rest: impl Iterator<Item = &'a Bytes>,
    ) {
        found.for_each(|watcher| self.fall_behind(watcher, revision));
        let mut watching = Vec::new();
        for key in rest {
            self.live
                .watching(key, &mut |watcher| watching.push(watcher));
            for watcher in watching.drain(..) {
                self.fall_behind(watcher, revision);
            }
        }
    }

    /// Activates the watchers whose start revision is next or has passed.
    fn begin_later(&mut self) {
        while let Some((next, watcher)) = self.later.first().copied()
            && next <= self.seen + 1
        {
            self.set_stage(watcher, self.due(next));
        }
    }

    /// Makes a live watcher catch up from the history, starting at `next`.
    fn fall_behind(&mut self, id: WatcherId, next: Revision) {
        if let Some(watcher) = self.watchers.get_mut(&id) {
            watcher.next = next;
        }
        let stage = if self.is_full(id) {
            Stage::Stalled
        } else {
            Stage::Behind
        };
        self.set_stage(id, stage);
    }

    fn is_full(&self, id: WatcherId) -> bool {
        let watcher = self.watchers.get(&id);
        watcher
            .and_then(|watcher| self.streams.get(&watcher.stream))
            .is_some_and(|stream| self.has_no_room(stream))
    }

    fn has_no_room(&self, stream: &Stream) -> bool {
        stream.unread.bytes() >= self.window()
    }

    /// The unread bytes at which a stream stalls. Half of the shared buffer is kept for revisions
    /// that do not fit in a stream's own, so that slow readers rarely hold up the others.
    fn window(&self) -> u64 {
        if self.shared_bytes < self.shared_bytes_max / 2 {
            self.queue_bytes_max
        } else {
            self.queue_bytes_max.min(limits::WATCH_OWN_BYTES / 2)
        }
    }

    fn has_shared_room(&self) -> bool {
        self.shared_bytes < self.shared_bytes_max
    }

    /// Whether either buffer has room for these events of a watcher.
    fn admits(&self, id: WatcherId, events: &[Event]) -> bool {
        let unread = || self.streams[&self.watchers[&id].stream].unread.bytes();
        self.has_shared_room() || unread() + bytes_of(events) <= limits::WATCH_OWN_BYTES
    }

    /// Sends a lagging watcher some of its events. Returns the number of changes scanned.
    fn catch_up_one(
        &mut self,
        id: WatcherId,
        max: usize,
        keyspace: &Keyspace,
        out: &mut Notices,
    ) -> usize {
        let watcher = &self.watchers[&id];
        let stream = &self.streams[&watcher.stream];
        if self.has_no_room(stream) {
            self.set_stage(id, Stage::Stalled);
            return 0;
        }
        if !keyspace.knows_all(&watcher.of, watcher.next) {
            self.cancel(id, Some(keyspace.complete_from()), out);
            return 0;
        }
        let room = self.window() - stream.unread.bytes();
        let excerpt = keyspace.events_since(&watcher.of, watcher.next, max, room);
        if !self.admits(id, &excerpt.events) {
            self.set_stage(id, Stage::Starved);
            return excerpt.looked_at;
        }
        if !excerpt.events.is_empty() {
            self.notify(id, excerpt.next - 1, excerpt.events.into(), out);
        }
        if let Some(watcher) = self.watchers.get_mut(&id) {
            watcher.next = excerpt.next;
        }
        if excerpt.next > self.seen {
            self.set_stage(id, Stage::Live);
        }
        excerpt.looked_at
    }

    fn notify(
        &mut self,
        id: WatcherId,
        revision: Revision,
        events: Arc<[Event]>,
        out: &mut Notices,
    ) {
        let stream = self.watchers[&id].stream;
        let bytes = bytes_of(&events);
        self.delivered += events.len() as u64;
        let released = self.released;
        self.change_unread(stream, |unread| unread.add(&events, bytes, released));
        let notice = Notice::Events {
            watcher: id,
            revision,
            events,
            bytes,
        };
        out.push((stream, notice));
    }

    fn stage_of(&self, id: WatcherId) -> Option<Stage> {
        self.watchers.get(&id).map(|watcher| watcher.stage)
    }

    /// Moves a watcher, if it exists, to the collection for its new stage.
    fn set_stage(&mut self, id: WatcherId, stage: Stage) {
        let Some(watcher) = self.watchers.get_mut(&id) else {
            return;
        };
        let old = mem::replace(&mut watcher.stage, stage);
        if old == stage {
            return;
        }
        let Some(stream) = self.streams.get_mut(&watcher.stream) else {
            return;
        };
        match old {
            Stage::Live => {
                self.live.remove(&watcher.of.range, id);
                stream.unsynced += 1;
            }
            Stage::Stalled => {
                stream.stalled.remove(&id);
            }
            Stage::Later => {
                self.later.remove(&(watcher.next, id));
            }
            Stage::Starved => {
                self.starved.remove(&(watcher.next, id));
            }
            // The watcher stays in the queue of those that are behind, where `catch_up` skips it.
            Stage::Behind => {}
        }
        match stage {
            Stage::Live => {
                self.live.insert(&watcher.of.range, id);
                stream.unsynced -= 1;
            }
            Stage::Stalled => {
                stream.stalled.insert(id);
            }
            Stage::Later => {
                self.later.insert((watcher.next, id));
            }
            Stage::Starved => {
                self.starved.insert((watcher.next, id));
            }
            Stage::Behind => self.behind.push_back(id),
        }
        let lags = |stage| matches!(stage, Stage::Behind | Stage::Stalled | Stage::Starved);
        match (lags(old), lags(stage)) {
            (false, true) => self.lagging += 1,
            (true, false) => self.lagging -= 1,
            _ => {}
        }
    }
}
