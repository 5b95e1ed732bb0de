//! The replicated state, which changes only through [`State::apply`].
//!
//! Applying does no I/O, reads no clock and cannot fail for external reasons. A rejection is a
//! replicated result like any other. An entry that this version does not understand stops the node.
//!
//! In reading order:
//! - [`records`], [`session`], [`requests`], [`system`]: the parts of the state besides the keys;
//! - `session_commands`: opening and ending sessions; `dedup`: running a request only once;
//! - `access`, `session_access`: permission checks; `query`: queries;
//! - `recorded`: events for the history; `restored`: the first entry after a restore;
//! - `frozen`: point-in-time views; `legacy`: the rules of the first apply versions.

mod access;
mod dedup;
mod deletions;
mod frozen;
mod legacy;
pub(crate) mod query;
mod recorded;
pub mod records;
pub mod requests;
mod restored;
pub mod session;
mod session_access;
mod session_commands;
pub mod system;

use std::sync::Arc;

use bytes::Bytes;
use conclave_proto::internal::{
    Command, Entry, GuardedWrite, NoSpace, Origin, PublishMember, QueueDisk, command,
    guarded_write::Write,
};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    answer::{Answer, AnswerBody, Fatal, SessionEvent, SessionEventBody},
    apply_version::{
        FOUNDING_ID_SINCE, REVISION_HASH_SINCE, TIMER_TURNS_SINCE, WRITE_ORDERS_SINCE,
    },
    auth::{Caller, Permit},
    frozen::InProgress,
    history::{self, Call, Category},
    ids::{Index, LogTime, NodeId, Revision, SessionId, Term},
    keyspace::{
        Hashed, Keyspace, Overlay, RevisionError, Scope, Versions, reach,
        txn::{self, TxnError},
    },
    limits,
    machine::{
        Cause, Changes, Context, Executed, Machine, Outcome, Settled, Staged, View, WaiterId,
        Written,
    },
    payloads::{Live, Payload},
    space::{self, Footprint, Need, Tier},
};

pub use self::{
    deletions::{deletes_keys, describe_deleted},
    frozen::{FrozenState, Part},
    restored::{LARGE_REVISIONS_FROM, revisions_ahead_ms},
};
use self::{
    records::{FrozenRecords, Records},
    requests::{Answered, KeptReply, Slot},
    session::Sessions,
    system::{PublishedMember, System},
};

type SettledBy<M> =
    Settled<<M as Machine>::Reply, <M as Machine>::Rejection, <M as Machine>::Event>;

/// The replicated state.
#[derive(Debug, PartialEq)]
pub struct State<M: Machine> {
    cluster: u64,
    applied: Index,
    /// The term of the last applied entry.
    term: Term,
    digest: u64,
    keyspace: Keyspace,
    records: Records,
    sessions: Sessions,
    system: System,
    machine: M,
    cursor: InProgress<StateCursor>,
    call: Call,
    /// See [`State::take_audited`].
    audited: InProgress<Vec<history::Audited>>,
    /// See [`State::take_payloads`].
    created: InProgress<Vec<Payload>>,
    /// The memory of the last command's changes.
    spare: InProgress<Changes>,
    /// See [`State::limit_follow_ups`].
    follow_ups_left: InProgress<usize>,
}

/// A frozen view in progress: the data copied at its start and the parts read so far.
#[derive(Debug)]
struct StateCursor {
    applied: Index,
    term: Term,
    digest: u64,
    system: System,
    sessions: Option<Sessions>,
    records: Option<FrozenRecords>,
}

/// The results of applying one entry.
#[derive(Debug)]
pub struct Applied<M: Machine> {
    /// One for each command that has an origin, in order.
    pub outcomes: Vec<(Origin, Outcome<Answer<M>>)>,
    /// The resolved waits.
    pub resolved: Vec<Resolved<M>>,
    /// Session events, in order.
    pub events: Vec<SessionEvent<M::Event>>,
    /// Sessions that opened or ended, in order.
    pub lives: Vec<Life>,
    /// The cost of the entry: the number of keys it wrote, deleted or may have scanned.
    pub work: usize,
}

/// A resolved wait.
#[derive(Debug)]
pub struct Resolved<M: Machine> {
    /// The waiter.
    pub place: WaiterId,
    /// The revision of the change that ended it.
    pub revision: Revision,
    /// The response to the waiting request.
    pub result: Result<M::Reply, M::Rejection>,
}

/// A session lifecycle event; see [`Applied::lives`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// It was opened.
    Opened {
        /// The session.
        session: SessionId,
        /// How long it lives without a renewal.
        ttl_ms: u64,
    },
    /// It ended.
    Ended(SessionId),
}

impl<M: Machine> Default for Applied<M> {
    fn default() -> Self {
        Self {
            outcomes: Vec::new(),
            resolved: Vec::new(),
            events: Vec::new(),
            lives: Vec::new(),
            work: 0,
        }
    }
}

impl<M: Machine> State<M> {
    /// The state before the first entry.
    pub fn new(cluster: u64) -> Self {
        let keyspace = Keyspace::new();
        let records = Records::default();
        Self {
            cluster,
            applied: 0,
            term: 0,
            digest: cluster,
            machine: M::rebuild(&keyspace, &records),
            keyspace,
            records,
            sessions: Sessions::default(),
            system: System::default(),
            cursor: InProgress::default(),
            call: Call::default(),
            audited: InProgress::default(),
            created: InProgress::default(),
            spare: InProgress::default(),
            follow_ups_left: InProgress::default(),
        }
    }

    /// An empty state that stands in while this one is replaced. It has the same system table,
    /// since an empty one would say that authentication is off.
    pub(crate) fn placeholder(&self) -> Self {
        Self {
            system: self.system.clone(),
            ..Self::new(self.cluster)
        }
    }

    /// Starts a frozen view of the current state, dropping any view in progress.
    pub fn freeze(&mut self) {
        let with_orders = self.system.apply_version() >= WRITE_ORDERS_SINCE;
        self.keyspace.freeze(with_orders);
        self.records.freeze();
        self.sessions.freeze();
        self.cursor = InProgress(Some(StateCursor {
            applied: self.applied,
            term: self.term,
            digest: self.digest,
            system: self.system.clone(),
            sessions: None,
            records: None,
        }));
    }

    /// Abandons the frozen view, if there is one.
    pub(crate) fn thaw(&mut self) {
        self.keyspace.thaw();
        self.records.thaw();
        self.sessions.thaw();
        self.cursor = InProgress(None);
    }

    /// The last entry of the frozen view in progress, if any.
    pub fn frozen_at(&self) -> Option<Index> {
        self.cursor.0.as_ref().map(|cursor| cursor.applied)
    }

    /// Reads up to `max` more key versions and sessions of the frozen view, copying only handles.
    /// The last part has the rest of the state. Together the parts show the state at
    /// [`State::freeze`], regardless of later entries. Returns `None` if no view is in progress.
    pub fn read_frozen_part(&mut self, max: usize) -> Option<Part> {
        if let Some(frozen) = self.read_frozen_rest(max) {
            return Some(Part::Rest(Box::new(frozen)));
        }
        let versions = self.keyspace.take_read()?;
        let records = self.records.take_read().unwrap_or_default();
        Some(Part::Versions(Versions {
            records,
            ..versions
        }))
    }

    /// The last part, once everything else is read.
    fn read_frozen_rest(&mut self, max: usize) -> Option<FrozenState> {
        let cursor = self.cursor.0.as_mut()?;
        let mut left = max;
        if cursor.sessions.is_none() {
            cursor.sessions = Some(self.sessions.read_frozen(&mut left)?);
        }
        if cursor.records.is_none() {
            cursor.records = Some(self.records.read_frozen(left)?);
        }
        let keyspace = self.keyspace.read_frozen(left)?;
        let StateCursor {
            applied,
            term,
            digest,
            system,
            sessions,
            records,
        } = self.cursor.0.take()?;
        Some(FrozenState {
            cluster: self.cluster,
            applied,
            term,
            digest,
            keyspace,
            sessions: sessions.expect("read earlier"),
            records: records.expect("read earlier"),
            system,
        })
    }

    /// Starts hashing at a revision (`None` for the current one), aborting any hash in progress.
    pub(crate) fn begin_hash(&mut self, revision: Option<Revision>) -> Result<(), RevisionError> {
        // Version 1 members hash the entire history, and operators compare hashes across members.
        let scope = if self.system.apply_version() < REVISION_HASH_SINCE {
            Scope::History
        } else {
            Scope::Revision
        };
        self.keyspace.begin_hash(revision, scope)
    }

    /// Hashes up to `max` more versions or `max_bytes` of values. Returns the hash once complete.
    pub(crate) fn continue_hashing(&mut self, max: usize, max_bytes: usize) -> Option<Hashed> {
        self.keyspace.continue_hashing(max, max_bytes)
    }

    pub(crate) fn abort_hash(&mut self) {
        self.keyspace.abort_hash();
    }

    /// Restores the state from a frozen view. Applying continues after [`State::applied`].
    pub fn restore(frozen: FrozenState) -> Self {
        let FrozenState {
            cluster,
            applied,
            term,
            digest,
            keyspace,
            records,
            sessions,
            system,
        } = frozen;
        let keyspace = Keyspace::restore(keyspace);
        let records = Records::restore(records);
        let machine = M::rebuild(&keyspace, &records);
        Self {
            cluster,
            applied,
            term,
            digest,
            machine,
            keyspace,
            records,
            sessions,
            system,
            cursor: InProgress::default(),
            call: Call::default(),
            audited: InProgress::default(),
            created: InProgress::default(),
            spare: InProgress::default(),
            follow_ups_left: InProgress::default(),
        }
    }

    /// The cluster it belongs to.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// The term of the last applied entry; 0 before the first.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The last applied entry.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// A hash of every key change and entry outcome, equal on all nodes that applied the same
    /// entries. Members compare it, so what it covers changes only with the apply version.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The size of all keys, values, history and sessions, plus fixed overhead. Equal on all nodes.
    pub fn bytes(&self) -> u64 {
        self.view().bytes()
    }

    /// The keys.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// The records without history.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Frees the memory that reading a backlog has taken. Writing a record does that too.
    pub(crate) fn drop_views(&mut self) {
        self.records.drop_views();
    }

    /// The number of keys and records bound to a session, all of which change when it ends.
    pub fn bound_to(&self, session: SessionId) -> usize {
        self.keyspace.keys_bound(session) + self.records.bound_to(session)
    }

    /// What ending a session costs, in changes of keys.
    pub(crate) fn work_of_ending(&self, session: SessionId) -> usize {
        self.bound_to(session) + self.machine.extra_work(self.records.of_session(session))
    }

    /// The live sessions.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// The system table.
    pub fn system(&self) -> &System {
        &self.system
    }

    /// The state machine's index.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// All that takes space.
    #[inline]
    pub(crate) fn usage(&self) -> (View<'_>, Footprint) {
        (self.view(), self.machine.footprint())
    }

    /// What this state needs on disk.
    pub(crate) fn need(&self) -> Need {
        Need::of(&self.view(), self.machine.footprint())
    }

    /// A read-only view for queries.
    pub fn view(&self) -> View<'_> {
        View {
            keyspace: &self.keyspace,
            records: &self.records,
            sessions: &self.sessions,
            system: &self.system,
            now: self.system.log_time(),
            reader: Permit::ALL,
        }
    }

    /// The log time at which an entry is due even without client commands: at the next timer, or
    /// immediately while compacted versions remain.
    pub fn next_due(&self) -> Option<LogTime> {
        if self.keyspace.has_superseded() {
            return Some(0);
        }
        self.machine.next_due()
    }

    /// Applies the entry at `index`, which must be the next one. An empty entry changes nothing.
    /// Commands that are not `own` have no local client, so their outcomes omit read results.
    pub fn apply(
        &mut self,
        index: Index,
        term: Term,
        data: &Bytes,
        own: impl Fn(&Origin) -> bool,
    ) -> Result<Applied<M>, Fatal> {
        assert_eq!(index, self.applied + 1, "entries are applied in order");
        let mut applied = Applied::default();
        self.audited = InProgress(None);
        self.created = InProgress(None);
        if !data.is_empty() {
            let entry = decode(index, data)?;
            self.system.stamp(entry.stamp.unwrap_or_default());
            self.keyspace.sweep(limits::SWEPT_PER_ENTRY_MAX);
            self.fire_timers(&mut applied);
            applied.outcomes.reserve(entry.commands.len());
            for command in entry.commands {
                let needs_results = command.origin.as_ref().is_some_and(&own);
                self.apply_command(index, term, command, needs_results, &mut applied)?;
                self.call = Call::default();
                self.follow_up(&mut applied);
            }
            self.system.lacks_room = false;
            self.system.is_busy = false;
            self.system.quota_bytes = 0;
            self.system.ceiling_bytes = 0;
            self.system.queue_disk = QueueDisk::default();
            self.system.generation = system::Generation::default();
            if self.system.founding_id == 0 && self.system.apply_version() >= FOUNDING_ID_SINCE {
                // As good as random: the entry has the leader's clock, and the digest all before it.
                self.system.founding_id = xxh3_64_with_seed(data, self.digest).max(1);
            }
        }
        self.applied = index;
        self.term = term;
        self.update_digest(term, &applied);
        Ok(applied)
    }

    /// The payloads that the last entry has created. The state does not keep them.
    pub fn take_payloads(&mut self) -> Vec<Payload> {
        self.created.0.take().unwrap_or_default()
    }

    /// The payloads that the records refer to.
    pub fn payloads(&self) -> Live {
        self.machine.payloads(&self.records)
    }

    /// When the next wall-clock timer is due, in milliseconds since the Unix epoch.
    pub fn next_date(&self) -> Option<u64> {
        self.machine.next_date()
    }

    /// The first half of an entry's timers fire in the order of their times, and the rest by turns.
    fn fire_timers(&mut self, applied: &mut Applied<M>) {
        let now = self.system.log_time();
        let wall_ms = self.system.date_ms();
        for fired in 0..limits::TIMERS_PER_ENTRY_MAX {
            let is_due = self.machine.next_due().is_some_and(|due| due <= now)
                || self.machine.next_date().is_some_and(|due| due <= wall_ms);
            if !is_due {
                break;
            }
            let turn = fired.checked_sub(limits::TIMERS_PER_ENTRY_MAX / 2);
            self.system.timer_turn =
                turn.filter(|_| self.system.apply_version() >= TIMER_TURNS_SINCE);
            self.fire(applied);
            // A timer that fired by turn gets its follow-ups at once and outside the turns, so that
            // they do not use up the turn of another timer.
            if self.system.timer_turn.take().is_some() {
                self.follow_up(applied);
            }
        }
        self.follow_up(applied);
    }

    /// Makes applying end even if corrupt records keep a timer due for ever: from now on, at most
    /// `count` timers fire as follow-ups, and further ones stay due. Only for a trial whose result
    /// is discarded, since a member with a limit could diverge from the others.
    pub fn limit_follow_ups(&mut self, count: usize) {
        self.follow_ups_left = InProgress(Some(count));
    }

    /// Whether the limit of [`State::limit_follow_ups`] has not been reached.
    pub fn has_follow_ups_left(&self) -> bool {
        self.follow_ups_left.0 != Some(0)
    }

    /// Fires the timers that the last command made due immediately.
    fn follow_up(&mut self, applied: &mut Applied<M>) {
        while self.machine.next_due() == Some(0) {
            match &mut self.follow_ups_left.0 {
                Some(0) => return,
                Some(left) => *left -= 1,
                None => {}
            }
            self.fire(applied);
        }
    }

    fn fire(&mut self, applied: &mut Applied<M>) {
        self.note_work(applied);
        let mut context = self.context();
        let note = self.machine.fire(&mut context);
        let (written, staged) = context.into_parts();
        let changes = self.keep(written);
        self.keep_staged(staged);
        self.settle(&changes, Cause::Machine(&note), applied);
    }

    fn note_work(&mut self, applied: &Applied<M>) {
        self.system.is_busy = applied.work >= limits::ENTRY_KEYS_MAX;
    }

    /// Takes the command's caller and address for the history. Returns whose permissions apply to it.
    fn begin_call(&mut self, command: &mut Command, is_own: bool) -> Caller {
        let is_of_client = access::is_of_client(command);
        self.call = Call {
            caller: if self.system.auth.is_enabled() {
                Caller::from_schema(command.caller.take())
            } else {
                Caller::Member
            },
            address: std::mem::take(&mut command.address),
            is_own,
            is_for_leader: false,
            sender: None,
        };
        if is_of_client {
            self.call.caller.clone()
        } else {
            Caller::Member
        }
    }

    fn apply_command(
        &mut self,
        index: Index,
        term: Term,
        mut command: Command,
        needs_results: bool,
        applied: &mut Applied<M>,
    ) -> Result<(), Fatal> {
        let unknown = |what: &str| Fatal::Unknown {
            index,
            what: what.to_owned(),
        };
        let caller = self.begin_call(&mut command, needs_results);
        let body = command
            .body
            .ok_or_else(|| unknown("unknown command type"))?;
        self.note_work(applied);
        let permitted = self.system.auth.permit(&caller);
        if let Err(denied) = permitted.and_then(|permit| self.permits(&permit, &body)) {
            let response = self.response(term, AnswerBody::Denied(denied));
            let outcome = Outcome::Done(response);
            applied
                .outcomes
                .extend(command.origin.map(|it| (it, outcome)));
            return Ok(());
        }
        applied.work += reach::of_command(&self.keyspace, &body);
        let outcome = match body {
            command::Body::Machine(bytes) => {
                let command =
                    M::decode(bytes).ok_or_else(|| unknown("unknown state machine command"))?;
                self.execute_once(term, command, &caller, applied)
            }
            command::Body::Txn(txn) => {
                Outcome::Done(self.write(Write::Txn(txn), term, needs_results, applied))
            }
            command::Body::Put(put) => {
                Outcome::Done(self.write(Write::Put(put), term, needs_results, applied))
            }
            command::Body::DeleteRange(delete) => {
                Outcome::Done(self.write(Write::DeleteRange(delete), term, needs_results, applied))
            }
            command::Body::GuardedWrite(GuardedWrite { guard, write }) => {
                let write = write.ok_or_else(|| unknown("unknown write type"))?;
                let guard = guard.unwrap_or_default();
                Outcome::Done(match self.machine.check_guard(&self.context(), guard) {
                    Ok(()) => self.write(write, term, needs_results, applied),
                    Err(why) => self.response(term, AnswerBody::Machine(Err(why))),
                })
            }
            body => {
                let event = recorded::administration(&body, &self.system);
                self.call.is_for_leader = recorded::is_for_leader(&body, command.origin);
                let body = self.execute_own(body, term, &caller, &unknown, applied)?;
                if let Some(event) = event.filter(|_| !body.is_rejection()) {
                    self.record(Category::Administration, event);
                }
                Outcome::Done(self.response(term, body))
            }
        };
        if let Some(origin) = command.origin {
            applied.outcomes.push((origin, outcome));
        }
        Ok(())
    }

    /// Runs a client's write to plain keys.
    fn write(
        &mut self,
        write: Write,
        term: Term,
        needs_results: bool,
        applied: &mut Applied<M>,
    ) -> Answer<M> {
        let body = match write {
            Write::Txn(txn) => {
                let reply = self.write_keys(applied, |overlay, sessions| {
                    txn::execute(overlay, sessions, txn, needs_results)
                });
                reply.map(AnswerBody::Txn)
            }
            Write::Put(put) => {
                let reply = self.write_keys(applied, |overlay, sessions| {
                    txn::execute_put(overlay, sessions, put)
                });
                reply.map(AnswerBody::Operation)
            }
            Write::DeleteRange(delete) => {
                let reply = self.write_keys(applied, |overlay, _| {
                    txn::execute_delete(overlay, delete, needs_results)
                });
                reply.map(AnswerBody::Operation)
            }
        };
        self.response(term, body.unwrap_or(AnswerBody::NoSpace))
    }

    /// Runs a command defined by core rather than by the state machine.
    fn execute_own(
        &mut self,
        body: command::Body,
        term: Term,
        caller: &Caller,
        unknown: &impl Fn(&str) -> Fatal,
        applied: &mut Applied<M>,
    ) -> Result<AnswerBody<M>, Fatal> {
        Ok(match body {
            command::Body::OpenSession(open) => self.open_session(open, caller, applied),
            command::Body::AttachSession(attach) => self.attach_session(&attach, caller, applied),
            command::Body::CloseSession(close) => self.close_session(&close, applied),
            command::Body::WithdrawRequest(request) => self.withdraw_request(&request, applied),
            command::Body::GrantLease(grant) => self.grant_lease(&grant, applied),
            command::Body::RevokeLease(revoke) => self.revoke_lease(&revoke, applied),
            command::Body::ExpireSessions(expire) => self.expire_sessions(&expire, term, applied),
            command::Body::PublishMember(member) => self.publish_member(member),
            command::Body::Compact(compact) => {
                AnswerBody::Compacted(self.keyspace.compact(compact.revision))
            }
            command::Body::NoSpace(alarm) => {
                let was_raised = self.system.is_out_of_space();
                let members = self.no_space(&alarm);
                if self.system.is_out_of_space() != was_raised {
                    self.record(Category::Administration, recorded::alarm(was_raised));
                }
                AnswerBody::Alarms(members)
            }
            command::Body::ReserveTimestamps(reserve) => {
                let end = &mut self.system.timestamps_end;
                *end = reserve.end.max(*end);
                AnswerBody::Done
            }
            command::Body::RaiseTimestamps(raise) => {
                self.system.raise_timestamps(raise.floor);
                AnswerBody::Done
            }
            command::Body::AcceptClocks(accept) => {
                let date_ms = accept.date_ms;
                self.system.accept_time(date_ms);
                AnswerBody::Date { date_ms }
            }
            command::Body::ChangeAuth(change) => {
                let changed = Arc::make_mut(&mut self.system.auth).change(change);
                let changed = changed.ok_or_else(|| unknown("unknown auth change"))?;
                AnswerBody::AuthChanged(changed)
            }
            command::Body::ChangeMembers(change) => {
                let changed = self.system.change_members(change);
                AnswerBody::Members(changed.ok_or_else(|| unknown("unknown membership change"))?)
            }
            command::Body::FinishRestore(finish) => {
                self.finish_restore(finish, applied);
                AnswerBody::Done
            }
            command::Body::RaiseApplyVersion(raise) => {
                if raise.version > M::apply_version_max() {
                    return Err(unknown(&format!("apply version {}", raise.version)));
                }
                self.system.raise_apply_version(raise.version);
                AnswerBody::Done
            }
            command::Body::Machine(_)
            | command::Body::Txn(_)
            | command::Body::Put(_)
            | command::Body::DeleteRange(_)
            | command::Body::GuardedWrite(_) => return Err(unknown("unexpected command type")),
        })
    }

    /// Runs `work` on an overlay and commits its writes. `None` if rejected for lack of space.
    fn write_keys<R>(
        &mut self,
        applied: &mut Applied<M>,
        work: impl FnOnce(&mut Overlay<'_>, &Sessions) -> Result<R, TxnError>,
    ) -> Option<Result<R, TxnError>> {
        let mut changes = self.spare.0.take().unwrap_or_default();
        let mut overlay = self.keyspace.overlay().reusing(changes.keys);
        let reply = match work(&mut overlay, &self.sessions) {
            Ok(reply) => reply,
            Err(error) => return Some(Err(error)),
        };
        self.machine.follow(&mut overlay);
        let ranges = std::mem::take(&mut overlay.deleted_ranges);
        let writes = overlay.into_writes();
        if space::rejects_writes(self.usage(), Tier::Keys, &[&writes]) {
            return None;
        }
        changes.keys = self.keyspace.keep(writes);
        self.record_deletes(&ranges);
        self.settle(&changes, Cause::Txn, applied);
        changes.clear();
        self.spare.0 = Some(changes);
        Some(Ok(reply))
    }

    /// Raises or clears the NOSPACE alarm. Returns the affected members.
    fn no_space(&mut self, alarm: &NoSpace) -> Vec<NodeId> {
        let member = NodeId(alarm.member);
        if alarm.raised {
            self.system.raise_out_of_space(member);
            return vec![member];
        }
        let only = (alarm.member != 0).then_some(member);
        self.system.clear_out_of_space(only)
    }

    /// Planted bug: compacts on this member alone, without a log entry.
    #[cfg(feature = "plants")]
    pub(crate) fn compact_locally(&mut self, revision: Revision) {
        let is_rejected = self.keyspace.compact(revision).is_err();
        tracing::debug!(
            revision,
            refused = is_rejected,
            "compacted locally, bypassing the log"
        );
    }

    fn publish_member(&mut self, member: PublishMember) -> AnswerBody<M> {
        let PublishMember {
            node,
            name,
            client_urls,
            apply_version,
        } = member;
        self.system.publish(
            NodeId(node),
            PublishedMember {
                name,
                client_urls,
                apply_version,
            },
        );
        AnswerBody::Done
    }

    /// Runs a state machine command. `request_id` is its live session and request ID, if any.
    fn execute(
        &mut self,
        command: M::Command,
        request_id: Option<(SessionId, u64)>,
        applied: &mut Applied<M>,
    ) -> Outcome<AnswerBody<M>> {
        let spare = self.spare.0.take().unwrap_or_default();
        let mut context = self.context_reusing(spare);
        let Executed { outcome, note } = match self.machine.execute(&mut context, command) {
            Ok(executed) => executed,
            Err(rejection) => return Outcome::Done(AnswerBody::Machine(Err(rejection))),
        };
        let (written, staged) = context.into_parts();
        let writes = [&written.keys, &written.records];
        if staged.lacks_space
            || !staged.gives_back && space::rejects_writes(self.usage(), staged.tier, &writes)
        {
            return Outcome::Done(AnswerBody::NoSpace);
        }
        let mut changes = self.keep(written);
        self.keep_staged(staged);
        let settled = self.update_machine(&changes, Cause::Machine(&note), applied);
        if let (Some(request_id), Outcome::Waiting(place)) = (request_id, &outcome) {
            // Register the wait only if it is still open. Most acquires are granted at once, which ends
            // their own wait.
            match settled.resolved.iter().find(|(ended, _)| ended == place) {
                Some((_, result)) => {
                    let completed = self.completed_now(KeptReply::Machine(M::keep(result)));
                    self.sessions.skip_wait(request_id, place, completed);
                }
                None => self.sessions.wait(request_id, place.clone()),
            }
        }
        self.announce(settled, applied);
        changes.clear();
        self.spare.0 = Some(changes);
        outcome.map(|reply| AnswerBody::Machine(Ok(reply)))
    }

    /// Commits a command's writes. This takes one revision, even if only records changed.
    fn keep(&mut self, written: Written) -> Changes {
        let keys = self.keyspace.keep(written.keys);
        let records = self.records.keep(written.records);
        if let Some(change) = records.first() {
            self.keyspace.advance_to(change.revision);
        }
        Changes { keys, records }
    }

    fn context(&self) -> Context<'_> {
        self.context_reusing(Changes::default())
    }

    #[inline]
    fn context_reusing(&self, empty: Changes) -> Context<'_> {
        Context::new(self.view(), self.machine.footprint(), empty)
    }

    fn keep_staged(&mut self, staged: Staged) {
        if let Some((id, number)) = staged.withdrawn {
            let stored = M::keep(&Err(M::withdrawn()));
            let completed = self.completed_now(KeptReply::Machine(stored));
            self.sessions.change(id, |requests| {
                requests.set(number, Slot::Answered(completed));
            });
        }
        if let Some(record) = staged.forced {
            self.system.record_forced(*record);
        }
        for (category, event) in staged.events {
            self.record(category, event);
        }
        if !staged.payloads.is_empty() {
            let created = self.created.0.get_or_insert_default();
            created.extend(staged.payloads);
        }
    }

    fn settle(&mut self, changes: &Changes, cause: Cause<'_, M::Note>, applied: &mut Applied<M>) {
        let settled = self.update_machine(changes, cause, applied);
        self.announce(settled, applied);
    }

    fn update_machine(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, M::Note>,
        applied: &mut Applied<M>,
    ) -> SettledBy<M> {
        if changes.is_empty() {
            return Settled::default();
        }
        applied.work += changes.len();
        if !changes.records.is_empty() {
            let replaced = changes.records.iter().flat_map(|change| &change.before);
            applied.work += self.machine.extra_work(replaced);
        }
        match self.recorder() {
            (machine, Some(mut recorder)) => {
                machine.settle_and_record(changes, cause, &mut recorder)
            }
            (machine, None) => machine.settle(changes, cause),
        }
    }

    /// Stores the responses to resolved waits, and adds them and the events to the entry's results.
    fn announce(&mut self, Settled { resolved, events }: SettledBy<M>, applied: &mut Applied<M>) {
        let revision = self.keyspace.revision();
        for (place, result) in resolved {
            self.sessions.resolve(&place, || Answered {
                revision,
                reply: KeptReply::Machine(M::keep(&result)),
            });
            applied.resolved.push(Resolved {
                place,
                revision,
                result,
            });
        }
        applied
            .events
            .extend(events.into_iter().map(|(session, event)| SessionEvent {
                session,
                revision,
                body: SessionEventBody::Machine(event),
            }));
    }

    fn completed_now(&self, reply: KeptReply) -> Answered {
        let revision = self.keyspace.revision();
        Answered { revision, reply }
    }

    fn response(&self, term: Term, body: AnswerBody<M>) -> Answer<M> {
        Answer {
            revision: self.keyspace.revision(),
            term,
            has_waited: false,
            body,
        }
    }

    fn update_digest(&mut self, term: Term, applied: &Applied<M>) {
        let parts = [
            self.applied,
            term,
            // XOR, so that members without records and timestamps agree as long as both are 0.
            self.keyspace.digest() ^ self.records.digest() ^ self.system.timestamps_end(),
            self.keyspace.revision(),
            self.keyspace.compacted() ^ self.system.history.digest(),
            self.bytes(),
            self.sessions.len() as u64,
            self.system.log_time(),
            u64::from(self.system.is_out_of_space()) ^ self.system.membership.version << 1,
            // XOR, as above.
            u64::from(self.system.apply_version()) ^ (self.system.auth.revision() - 1) << 32,
            applied.fingerprint(),
        ];
        let mut bytes = [0; 88];
        for (chunk, part) in bytes.chunks_exact_mut(8).zip(parts) {
            chunk.copy_from_slice(&part.to_be_bytes());
        }
        self.digest = xxh3_64_with_seed(&bytes, self.digest);
    }
}

impl<M: Machine> Applied<M> {
    /// A hash of the entry's results: waiting and rejected commands, resolved waits, and sessions
    /// that opened, ended or got an event.
    fn fingerprint(&self) -> u64 {
        let outcomes = self.outcomes.iter().map(|(_, outcome)| match outcome {
            Outcome::Waiting(place) => place.fingerprint(),
            Outcome::Done(response) => u64::from(response.body.is_rejection()),
        });
        let resolved = self.resolved.iter();
        let resolved =
            resolved.map(|end| end.place.fingerprint() << 1 | u64::from(end.result.is_ok()));
        let events = self
            .events
            .iter()
            // Leave out events without a session, since earlier versions have no such events.
            .filter(|event| event.session != SessionId::NONE)
            .map(|event| event.session.0.cast_unsigned());
        let lives = self.lives.iter().map(|life| match life {
            Life::Opened { session, .. } | Life::Ended(session) => session.0.cast_unsigned(),
        });
        let all = outcomes.chain(resolved).chain(events).chain(lives);
        // Each step is a bijection of the accumulator, so order matters.
        all.fold(0, |number, part| {
            (number ^ part)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15)
                .rotate_left(29)
        })
    }
}

/// Decodes an entry. Fails on unknown fields: dropping them would apply the entry differently.
fn decode(index: Index, data: &Bytes) -> Result<Entry, Fatal> {
    let unknown = |what: &str| Fatal::Unknown {
        index,
        what: what.to_owned(),
    };
    let entry = Entry::decode(data.clone()).map_err(|_| unknown("it cannot be decoded"))?;
    if entry.encoded_len() == data.len() {
        Ok(entry)
    } else {
        Err(unknown("it has unknown fields"))
    }
}
