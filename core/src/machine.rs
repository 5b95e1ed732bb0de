//! The interface to the primitives: a [`Machine`] defines what commands do to the keyspace.
//!
//! A machine's state consists only of keys and records; its in-memory data is a derived index. A
//! command runs in two steps:
//!
//! 1. [`Machine::execute`] reads the index and writes to overlays, which commit atomically.
//! 2. After the commit, [`Machine::settle`] updates the index and returns the resolved waits.
//!
//! Core also calls `settle` when a session ends or a plain transaction writes, so ownership is
//! decided in one place.
//!
//! Implementations must be deterministic: no clock, randomness or iteration in hash order.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use conclave_proto::internal::{Guard, Request};

use crate::{
    apply_version::{
        APPLY_VERSION_LATEST, APPLY_VERSION_SERVED_MIN, HISTORY_SINCE, RESTORE_NUMBERING_SINCE,
    },
    auth::{Denied, Permit},
    flow::Flow,
    history::{self, Category, Recorder},
    ids::{LogTime, Revision, SessionId},
    keyspace::{Change, Keyspace, Overlay, Record, Writes},
    payloads::{Live, Payload},
    records::Records,
    requests::RequestStatus,
    session::{EndReason, Session, Sessions},
    space::{Consumer, DiskRoom, Footprint, Forecast, Rules, Tier},
    system::{ForcedRelease, System},
};

pub use crate::ids::WaiterId;

/// The capacity that a list of changes retains for the next command. Most commands then allocate
/// nothing, while a huge delete does not keep its memory.
const CHANGES_REUSED_MAX: usize = 1_024;

/// The replicated state machine. See the module for the contract.
///
/// Core knows nothing about locks or queues, so it asks the machine whenever a command's meaning
/// matters. The methods form these groups, in which they are also declared.
///
/// # Decoding and versions
///
/// The log holds commands as bytes, which [`decode`](Self::decode) reads. Old and new members share
/// one log during an upgrade, so core accepts a command only once the cluster has reached the apply
/// version that [`known_since`](Self::known_since) names for it.
///
/// # Running a command
///
/// [`execute`](Self::execute) turns a command into writes. A command may have a *guard*, which
/// makes it depend on a lock that the client believes it holds. etcd clients write keys without
/// such a command, so [`check_guard`](Self::check_guard) checks the guards of those writes, and
/// [`follow`](Self::follow) adds whatever must change along with them.
///
/// # The index
///
/// Finding the next holder of a lock must not scan keys, so a machine keeps an index.
/// [`settle`](Self::settle) updates it after each commit, and [`rebuild`](Self::rebuild) creates it
/// when a checkpoint is loaded.
///
/// # Running a request only once
///
/// A client that gets no response sends its request again, with the ID that
/// [`request`](Self::request) extracts. Core stores the first response as [`keep`](Self::keep)
/// encodes it, and answers the retry with what [`recall`](Self::recall) decodes. If the request is
/// still waiting, core calls [`retried`](Self::retried) instead. A `place` identifies such a wait.
///
/// # Timers
///
/// A machine has no clock. It says when it next needs to act, in log time with
/// [`next_due`](Self::next_due) or in wall-clock time with [`next_date`](Self::next_date). The
/// leader then logs an entry, at which every member calls [`fire`](Self::fire).
///
/// # The end of a session or of its client
///
/// When a session ends, core deletes the keys and records that are bound to it. A claimed job must
/// survive that, so [`outlives`](Self::outlives) and [`record_outlives`](Self::record_outlives) can
/// give a new value instead. If the session goes on with a new client process,
/// [`withdraw`](Self::withdraw) ends what only the old process knew of.
///
/// # Queries
///
/// [`query`](Self::query) and [`holdings`](Self::holdings) read the state between entries. They
/// share a thread with applying, so [`work`](Self::work) reports their cost, by which core limits
/// the queries of one event loop iteration.
///
/// # Permissions
///
/// Only the machine knows which names a command touches, so the methods that begin with `permits`
/// check them. Core itself checks the sessions that [`sessions`](Self::sessions) and
/// [`queried_session`](Self::queried_session) return.
///
/// # Hints for scheduling
///
/// [`reach`](Self::reach), [`can_wait`](Self::can_wait) and
/// [`may_be_awaited`](Self::may_be_awaited) help the leader to decide which commands share an entry
/// and how soon to send it. A wrong hint costs time, but does not change what an entry does.
///
/// # Space
///
/// Hidden methods tell core how much memory the index takes and which job bodies are on disk, for
/// the quota and the disk limits.
pub trait Machine: fmt::Debug + PartialEq + Sized {
    /// A decoded command.
    type Command: fmt::Debug;
    /// The result of a successful command.
    type Reply: fmt::Debug + Clone + PartialEq;
    /// The result of a rejected command, which changes nothing.
    type Rejection: fmt::Debug + Clone + PartialEq;
    /// The reason for a command's changes, passed from `execute` to `settle`.
    type Note: fmt::Debug;
    /// An event for a session.
    type Event: fmt::Debug + Clone + PartialEq;
    /// A read-only request.
    type Query: fmt::Debug;
    /// The result of a query.
    type QueryResult: fmt::Debug + Clone + PartialEq;

    // Decoding and versions.

    /// Decodes a command. Returns `None`, which stops the node, if any part or field is unknown.
    fn decode(bytes: Bytes) -> Option<Self::Command>;

    /// The apply version that this command needs. Members reject it until that version is active.
    fn known_since(_command: &Self::Command) -> u32 {
        APPLY_VERSION_SERVED_MIN
    }

    /// The highest apply version that this machine supports, by default the latest. A cluster with
    /// such a member goes no higher.
    fn apply_version_max() -> u32 {
        APPLY_VERSION_LATEST
    }

    // Running a command.

    /// Runs a command against `context`. On `Err`, its writes are dropped.
    fn execute(
        &self,
        context: &mut Context<'_>,
        command: Self::Command,
    ) -> Result<Executed<Self::Reply, Self::Note>, Self::Rejection>;

    /// The guard of a command.
    fn guard(_command: &Self::Command) -> Option<&Guard> {
        None
    }

    /// Checks that the grant guarding a write to plain keys is still held.
    fn check_guard(&self, context: &Context<'_>, guard: Guard) -> Result<(), Self::Rejection>;

    /// Adds the writes that must accompany a transaction on plain keys.
    fn follow(&self, overlay: &mut Overlay<'_>);

    // The index.

    /// Updates the index with these changes, and returns the resolved waits and resulting events.
    fn settle(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Self::Note>,
    ) -> Settled<Self::Reply, Self::Rejection, Self::Event>;

    /// Replaces [`Machine::settle`] once the cluster has a history, and adds to it.
    fn settle_and_record(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Self::Note>,
        _recorder: &mut Recorder<'_>,
    ) -> Settled<Self::Reply, Self::Rejection, Self::Event> {
        self.settle(changes, cause)
    }

    /// Builds the index from keys and records. Must equal the incrementally maintained index.
    fn rebuild(keyspace: &Keyspace, records: &Records) -> Self;

    // Running a request only once.

    /// The sending session and request ID. Core runs a command with an ID at most once.
    fn request(command: &Self::Command) -> Option<(SessionId, &Request)>;

    /// Compactly encodes the response to a command with a request ID, for storage.
    fn keep(response: &Result<Self::Reply, Self::Rejection>) -> Bytes;

    /// Decodes a stored response.
    fn recall(kept: &Bytes) -> Result<Self::Reply, Self::Rejection>;

    /// Handles a retry of the request that waits at `place`. Must not end any wait.
    fn retried(&self, _context: &mut Context<'_>, _command: &Self::Command, _place: &WaiterId) {}

    /// The response to a request that was withdrawn before it arrived.
    fn withdrawn() -> Self::Rejection;

    /// Ends one wait, if it is still pending.
    fn end_wait(&self, context: &mut Context<'_>, place: &WaiterId);

    // Timers.

    /// The log time at which the next timer is due. A timer due at 0 fires right after the command
    /// that set it, so any change can trigger follow-up changes.
    fn next_due(&self) -> Option<LogTime>;

    /// The wall-clock time at which the next timer is due, in milliseconds since the Unix epoch.
    fn next_date(&self) -> Option<u64> {
        None
    }

    /// Runs the first due timer. Called only once the time from `next_due` or `next_date` has
    /// passed, and must advance that time.
    fn fire(&self, context: &mut Context<'_>) -> Self::Note;

    // The end of a session or of its client.

    /// Runs just before a session ends. Its writes, and the timers that they make due at 0, take
    /// revisions of their own.
    fn before_end(&self, _context: &mut Context<'_>, _session: SessionId, _reason: EndReason) {}

    /// The new value of a key that outlives its session and becomes unbound. `None` deletes it.
    fn outlives(&self, record: &Record, reason: EndReason, now: LogTime) -> Option<Bytes>;

    /// The same for a record without history.
    fn record_outlives(&self, _record: &Record, _system: &System) -> Option<Bytes> {
        None
    }

    /// The same for all records of a session, by key. Core calls only this, so that a new value can
    /// depend on what else the session held.
    fn outliving_records(&self, state: View<'_>, session: SessionId) -> BTreeMap<Bytes, Bytes> {
        let records = state.records.of_session(session);
        let value = |it: &Record| Some((it.key.clone(), self.record_outlives(it, state.system)?));
        records.filter_map(value).collect()
    }

    /// Handles a takeover of the session by another client process: ends the waits whose request
    /// IDs `ends` selects, and drops state that only the previous process could use.
    fn withdraw(&self, context: &mut Context<'_>, session: SessionId, ends: &dyn Fn(u64) -> bool);

    /// Runs at the end of a restore. Log time has stood still for the age of the snapshot.
    fn after_restore(&self, _context: &mut Context<'_>, _age_ms: u64) {}

    // Queries.

    /// Runs a query, in bounded time.
    fn query(&self, state: View<'_>, query: Self::Query) -> Self::QueryResult;

    /// A session's holdings and waits.
    fn holdings(&self, state: View<'_>, session: SessionId) -> Self::QueryResult;

    /// The cost of a query result, in key lookups.
    fn work(result: &Self::QueryResult) -> usize;

    // Permissions.

    /// Authorizes a command. Core has already checked that the caller may use its session.
    fn permits(
        &self,
        permit: &Permit<'_>,
        state: View<'_>,
        command: &Self::Command,
    ) -> Result<(), Denied>;

    /// Authorizes a query.
    fn permits_query(
        &self,
        permit: &Permit<'_>,
        state: View<'_>,
        query: &Self::Query,
    ) -> Result<(), Denied>;

    /// Checks that the caller may learn whether this guard holds.
    fn permits_guard(permit: &Permit<'_>, _guard: &Guard) -> Result<(), Denied> {
        permit.administer()
    }

    /// Checks that the caller has the permission needed to bind this record to a session.
    fn permits_record(&self, permit: &Permit<'_>, _record: &Record) -> Result<(), Denied> {
        permit.administer()
    }

    /// The sessions that a command refers to. Core checks that the caller may use them.
    fn sessions(command: &Self::Command) -> NamedSessions {
        NamedSessions {
            sender: Self::request(command).map(|(id, _)| id),
            lease: None,
        }
    }

    /// The session that a query refers to. Core checks that the caller may use it.
    fn queried_session(_query: &Self::Query) -> Option<SessionId> {
        None
    }

    // Hints for scheduling.

    /// Roughly how many keys and records the command changes, if it can be many.
    fn reach(_command: &Self::Command) -> usize {
        0
    }

    /// What rewriting or deleting these records costs the index beyond the usual, in changes of keys.
    /// It decides when an entry [is busy](Context::is_busy), so it must be deterministic.
    fn extra_work<'a>(&self, _records: impl Iterator<Item = &'a Record>) -> usize {
        0
    }

    /// Whether this encoded command may have a [`Machine::reach`] even if it is short. Only such
    /// short commands are decoded to find out.
    fn may_reach_far(_command: &[u8]) -> bool {
        false
    }

    /// Whether the leader may delay this command until the next one arrives, judging by its applied
    /// state. A wrong result delays the command by at most `limits::BATCHED_WITHIN_US`.
    fn can_wait(&self, _state: View<'_>, _command: &Self::Command) -> bool {
        false
    }

    /// Whether a client may be waiting on this waiter. If so, the leader broadcasts the commit
    /// immediately, since the client may be connected to any member.
    fn may_be_awaited(_place: &WaiterId) -> bool {
        true
    }

    /// The flow in which a command waits, given the one that follows from the command alone.
    fn resolve_flow(&self, flow: Flow) -> Flow {
        flow
    }

    // Space.

    /// What the index knows about the machine's size.
    fn footprint(&self) -> Footprint {
        Footprint::default()
    }

    /// The payloads that the records refer to.
    fn payloads(&self, _records: &Records) -> Live {
        Live::default()
    }

    /// The command without the data that the disks are [expected to reject](Forecast), if it has any.
    /// Applying that must never store anything incomplete.
    fn trim(&self, _state: View<'_>, _command: &Bytes, _forecast: &Forecast) -> Option<Bytes> {
        None
    }
}

/// The sessions that a command refers to.
#[derive(Clone, Copy, Debug, Default)]
pub struct NamedSessions {
    /// The session on whose behalf it runs.
    pub sender: Option<SessionId>,
    /// Another session that it binds a key to.
    pub lease: Option<SessionId>,
}

impl NamedSessions {
    /// For a command that refers only to its sender.
    pub fn sender(id: i64) -> Self {
        Self {
            sender: Some(SessionId(id)),
            lease: None,
        }
    }
}

/// The result of executing a command: a reply `R` and a note `N` for `settle`.
#[derive(Debug)]
pub struct Executed<R, N> {
    /// The result or pending wait.
    pub outcome: Outcome<R>,
    /// Passed on to `settle`.
    pub note: N,
}

/// A result, or the wait that will produce it.
#[derive(Debug)]
pub enum Outcome<R> {
    /// The command is done.
    Done(R),
    /// The response follows when `settle` resolves this wait, possibly for this same command.
    Waiting(WaiterId),
}

impl<R> Outcome<R> {
    /// Converts the result.
    pub fn map<T>(self, change: impl FnOnce(R) -> T) -> Outcome<T> {
        match self {
            Self::Done(result) => Outcome::Done(change(result)),
            Self::Waiting(place) => Outcome::Waiting(place),
        }
    }
}

/// The writes of a command, timer or session end, in order.
#[derive(Debug, Default)]
pub struct Changes {
    /// Changes to keys.
    pub keys: Vec<Change>,
    /// Changes to records without history.
    pub records: Vec<Change>,
}

impl Changes {
    /// Whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.records.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len() + self.records.len()
    }

    /// Drops the changes, and keeps enough of their memory for most commands.
    pub(crate) fn clear(&mut self) {
        for changes in [&mut self.keys, &mut self.records] {
            changes.clear();
            changes.shrink_to(CHANGES_REUSED_MAX);
        }
    }
}

/// Why keys and records changed.
#[derive(Debug)]
pub enum Cause<'a, N> {
    /// A transaction on plain keys.
    Txn,
    /// A session ended.
    SessionEnded(EndReason),
    /// A client withdrew the request, or attached to its session and no longer wants it.
    Unwanted,
    /// A command or timer of the machine.
    Machine(&'a N),
}

/// The effects of changes: waits resolved with a reply `R` or rejection `X`, and events `E`.
#[derive(Debug)]
pub struct Settled<R, X, E> {
    /// The resolved waits and their results.
    pub resolved: Vec<(WaiterId, Result<R, X>)>,
    /// Session events. Those for [`SessionId::NONE`] go to the server and are not in the digest.
    pub events: Vec<(SessionId, E)>,
}

impl<R, X, E> Default for Settled<R, X, E> {
    fn default() -> Self {
        Self {
            resolved: Vec::new(),
            events: Vec::new(),
        }
    }
}

/// A read-only view of the state.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The keys.
    pub keyspace: &'a Keyspace,
    /// The records without history.
    pub records: &'a Records,
    /// The live sessions.
    pub sessions: &'a Sessions,
    /// The rest of the replicated state.
    pub system: &'a System,
    /// The log time on this member's clock, which also advances between entries.
    pub now: LogTime,
    /// The caller's permissions. Lists omit what it may not read.
    pub reader: Permit<'a>,
}

impl View<'_> {
    /// The size of the state, as the quota counts it.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.keyspace.bytes() + self.records.bytes() + self.sessions.bytes()
    }

    /// The cluster's wall-clock time at `now`.
    pub fn date_ms(&self) -> u64 {
        self.system.date_ms() + self.now.saturating_sub(self.system.log_time())
    }
}

/// A command's execution context. Its writes are committed or discarded atomically.
#[derive(Debug)]
pub struct Context<'a> {
    /// The keys, with this command's writes on top.
    pub overlay: Overlay<'a>,
    /// The records without history, with this command's writes on top.
    pub records: Overlay<'a>,
    state: View<'a>,
    pub(crate) footprint: Footprint,
    staged: Staged,
}

#[derive(Debug)]
pub(crate) struct Written {
    pub(crate) keys: Writes,
    pub(crate) records: Writes,
}

/// Effects of a command other than writes to keys and records.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    pub(crate) withdrawn: Option<(SessionId, u64)>,
    pub(crate) forced: Option<Box<ForcedRelease>>,
    pub(crate) gives_back: bool,
    pub(crate) lacks_space: bool,
    pub(crate) tier: Tier,
    pub(crate) events: Vec<(Category, history::Event)>,
    pub(crate) payloads: Vec<Payload>,
}

impl<'a> Context<'a> {
    /// Collects its writes in the vectors of `empty`.
    #[inline]
    pub(crate) fn new(state: View<'a>, footprint: Footprint, empty: Changes) -> Self {
        let overlay = state.keyspace.overlay().reusing(empty.keys);
        Self {
            records: state
                .records
                .overlay(overlay.revision())
                .reusing(empty.records),
            overlay,
            state,
            footprint,
            staged: Staged::default(),
        }
    }

    #[inline(always)]
    pub(crate) fn into_parts(self) -> (Written, Staged) {
        let written = Written {
            keys: self.overlay.into_writes(),
            records: self.records.into_writes(),
        };
        (written, self.staged)
    }

    /// The state without this command's writes.
    pub fn view(&self) -> View<'a> {
        self.state
    }

    /// Log time of the entry being applied.
    pub fn now(&self) -> LogTime {
        self.state.system.log_time()
    }

    /// Wall-clock time of the entry being applied, in milliseconds since the Unix epoch.
    pub fn date_ms(&self) -> u64 {
        self.state.system.date_ms()
    }

    /// The revision at which the cluster was restored, if later than `written`. The old cluster may
    /// have continued past `written`, but never counted this high.
    pub fn restored_after(&self, written: Revision) -> Option<Revision> {
        let restored_at = self.state.keyspace.restored_at();
        let applies = self.state.system.apply_version() >= RESTORE_NUMBERING_SINCE;
        (applies && written < restored_at).then_some(restored_at)
    }

    /// Whether records without history should not grow.
    pub fn lacks_room(&self) -> bool {
        self.state.system.lacks_room
    }

    /// The rules for space, and its use before this command.
    #[inline(always)]
    pub fn rules(&self) -> Rules<'_> {
        Rules::of(&self.state, &self.footprint)
    }

    /// Declares at which mark core rejects this command, unless it only deletes.
    pub fn stops_with(&mut self, tier: Tier) {
        self.staged.tier = tier;
    }

    /// Counts the timers of this entry, once so many have fired that the rest should take turns.
    /// [`Machine::fire`] may then run any due timer, unless one is due at 0.
    pub fn timer_turn(&self) -> Option<usize> {
        self.state.system.timer_turn
    }

    /// Declares that the command adds these bytes. Core rejects it if the consumer may not grow.
    pub fn needs_space(&mut self, consumer: Consumer, bytes: u64) {
        self.staged.lacks_space |= !self.rules().admits_other(consumer, bytes);
    }

    /// Has core reject the command for lack of space.
    pub fn reject_for_space(&mut self) {
        self.staged.lacks_space = true;
    }

    /// The use of the disk before this command.
    #[inline]
    pub fn disk_room(&self) -> DiskRoom {
        DiskRoom::new(self.state.system.queue_disk, self.footprint.payload_bytes)
    }

    /// Stores a payload if the command succeeds. It must also write a record that refers to it.
    pub fn keep_payload(&mut self, payload: Payload) {
        self.staged.payloads.push(payload);
    }

    /// The quota of the leader that proposed this entry; 0 before apply version 5.
    pub fn quota_bytes(&self) -> u64 {
        self.state.system.quota_bytes
    }

    /// Whether the current entry has already done much work, so that optional work should wait.
    pub fn is_busy(&self) -> bool {
        self.state.system.is_busy
    }

    /// A live session, or why it is not alive.
    pub fn session(&self, id: SessionId) -> Result<&'a Session, EndReason> {
        self.state
            .sessions
            .get(id)
            .ok_or_else(|| self.state.system.end_reason(id))
    }

    /// The forced release of a grant, if still retained.
    pub fn forced_release(&self, token: Revision) -> Option<&'a ForcedRelease> {
        self.state.system.forced_release(token)
    }

    /// The status of a live session's request, by request ID.
    pub fn status(&self, session: SessionId, number: u64) -> Option<RequestStatus<'a>> {
        let session = self.state.sessions.get(session)?;
        Some(session.requests.status(number))
    }

    /// Withdraws a request that has not yet arrived, so that it never runs. Returns false if the
    /// session has no room to record that.
    pub fn forestall(&mut self, session: SessionId, number: u64) -> bool {
        let live = self.state.sessions.get(session);
        let has_room = live.is_some_and(|live| live.requests.has_room_for(number));
        if has_room {
            self.staged.withdrawn = Some((session, number));
        }
        has_room
    }

    /// Marks the command as freeing resources, which lets it write while the quota is exceeded.
    pub fn gives_back(&mut self) {
        self.staged.gives_back = true;
    }

    /// Whether the apply version has a history.
    pub fn has_history(&self) -> bool {
        self.state.system.apply_version() >= HISTORY_SINCE
    }

    /// Adds an event to the history if the command succeeds; see [`Recorder::record`].
    pub fn record(&mut self, category: Category, event: history::Event) {
        self.staged.events.push((category, event));
    }

    /// Records a forced release, so that the former holder can learn of it later.
    pub fn record_forced_release(&mut self, record: ForcedRelease) {
        self.staged.forced = Some(Box::new(record));
    }
}
