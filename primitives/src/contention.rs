//! Locks and elections. They are one primitive, since both are a queue of contenders under a name.
//!
//! In reading order:
//!
//! - `value`: the value of a contender's key; `mode`: exclusive, shared or semaphore;
//! - `ticket`: a position in a queue; `sets`: the requests that are shared or for several locks;
//! - `contenders`: the index of all queues, which also determines the holders;
//! - `rules`: the rules that locks and elections share;
//! - [`mutex`]: the rules of the mutex;
//! - [`shared`]: the rules of shared locks, semaphores and several locks at once;
//! - [`election`]: the rules of the election, on the same queues;
//! - `succession`: priorities, preemption and deadlines; `transfer`: planned handovers;
//! - [`slots`]: many elections, spread over members; `timer_queue`: the timers of both;
//! - `penalty`: what happens to instances that fail; `instances`: their records;
//! - [`observer`]: derives the leader from the keys of an election;
//! - `access`: the permissions that commands need;
//! - `listing`, `census`, `details`, `deadlock`, `history`: reports for operators;
//! - `results`: the types that extend the released replies, rejections and events;
//! - `stored_response`: the stored form of responses, for request deduplication.

mod access;
mod census;
mod contenders;
mod counts;
mod deadlock;
mod details;
pub mod election;
pub(crate) mod history;
mod instances;
mod listing;
mod mode;
pub mod mutex;
pub mod observer;
mod penalty;
mod rules;
mod sets;
pub mod shared;
pub mod slots;
mod stopping;
mod stored_response;
mod succession;
mod ticket;
mod timer_queue;
mod transfer;
mod value;

use bytes::Bytes;
use conclave_core::{
    apply_version::APPLY_VERSION_SERVED_MIN,
    auth::{Denied, Permit},
    history::Recorder,
    ids::{LogTime, Revision, SessionId},
    keyspace::{Keyspace, Overlay, Record},
    limits,
    machine::{self, Cause, Changes, Context, NamedSessions, View, WaiterId},
    records::Records,
    session::EndReason,
    space::Tier,
    system::ForcedRelease,
};
use conclave_proto::internal::{Guard, Request, kept_answer, primitive_command};

use self::slots::InvalidJoin;
pub use self::{
    census::Census,
    contenders::Contenders,
    deadlock::DeadlockWait,
    details::{Candidacy, Detailed, Details},
    election::{ElectionInfo, Leader},
    listing::{Contender, LockInfo},
    mode::{Mode, validate_locks},
    penalty::Bench,
    rules::{Grant, Held, LossReason, Note, Waiting},
    sets::Standing,
    succession::StepDown,
    transfer::{Obstacle, Transfer},
    value::{is_forced_out, is_lock_delay},
};
use crate::{
    Invalid,
    described::{Described, Kind, session_ended},
    name, permissions,
    primitive::{Primitive, Read, earlier, writes_under},
    sequence::is_sequence,
};

pub use primitive_command::Contention as Command;

type Executed = machine::Executed<Reply, Note>;
type Settled = machine::Settled<Reply, Rejection, Event>;

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The contender holds the lock, or won the election; `token` is the create revision of `key`.
    Granted {
        /// The contender's key.
        key: Bytes,
        /// The fencing token.
        token: Revision,
    },
    /// The lock was released.
    Released,
    /// The grant of a set had been lost, and its remaining locks were released.
    ReleasedAfterLoss,
    /// A holder that an operator had forced out has stopped, and its place is free. It had lost its
    /// grant before, so its client gets this rejection.
    Stopped(Box<Rejection>),
    /// The grant is now shared.
    Downgraded,
    /// The request was withdrawn.
    Cancelled,
    /// An operator force-released this contender's lock.
    ForceReleased(Contender),
    /// The leader proclaimed its value.
    Proclaimed,
    /// The leader resigned.
    Resigned,
    /// A transfer was accepted.
    Transferring(Transfer),
    /// A member of slots was added.
    Joined,
    /// A member of slots is gone or is draining, or a value was drained or resumed.
    Left,
}

/// The result of a command that changed nothing, or of a wait that ended without a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// An invalid argument, which the server should have rejected.
    Invalid(Invalid),
    /// The session is not alive, or ended during the wait.
    SessionEnded(EndReason),
    /// Another contender holds the lock or is queued for it, and the request does not wait.
    Held,
    /// The wait timed out.
    WaitTimedOut,
    /// The request was withdrawn during the wait.
    Cancelled,
    /// The contender lost its place in the queue: its key was deleted, or an operator removed it.
    PlaceLost(LossReason),
    /// Another request of the same session and owner holds the lock or waits for it.
    AlreadyContending {
        /// The create revision of its key.
        token: Revision,
    },
    /// No grant with this token is currently held.
    NotHolder {
        /// The forced release that ended the grant, if any and still on record.
        forced: Option<ForcedRelease>,
    },
    /// The lock is not held.
    NotHeld,
    /// The session has too many unfinished requests to record another withdrawal.
    TooManyRequests,
    /// Too many acquires share the grant.
    TooManyHolds,
    /// The session already contends for `limits::SESSION_LOCKS_MAX` locks and elections.
    TooManyLocks,
    /// The lock already has `limits::LOCK_SHARED_MAX` shared holders and waiters.
    TooManyShared,
    /// The grant is shared, and the guard requires an exclusive one.
    NotExclusive,
    /// Sorting the election would involve more than `limits::RANKED_CANDIDATES_MAX` candidates.
    TooManyCandidates,
    /// A transfer or a drain cannot start.
    NoTransfer(Obstacle),
    /// A member cannot join slots.
    InvalidJoin(InvalidJoin),
    /// The other members of the slots have this count.
    OtherCount(u32),
}

impl From<Obstacle> for Rejection {
    fn from(obstacle: Obstacle) -> Self {
        Self::NoTransfer(obstacle)
    }
}

impl From<InvalidJoin> for Rejection {
    fn from(invalid: InvalidJoin) -> Self {
        Self::InvalidJoin(invalid)
    }
}

impl From<Invalid> for Rejection {
    fn from(invalid: Invalid) -> Self {
        Self::Invalid(invalid)
    }
}

/// An event for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A grant ended without being released by its owner.
    GrantLost {
        /// The lost grant.
        grant: Grant,
        /// Why it ended.
        reason: LossReason,
    },
    /// A leader or the owner of a slot should resign.
    StepDown(StepDown),
    /// A member owns another slot.
    SlotGranted(Grant),
}

impl Event {
    /// The lock or election that it is about.
    pub fn name(&self) -> &str {
        match self {
            Self::GrantLost { grant, .. } | Self::SlotGranted(grant) => &grant.lock,
            Self::StepDown(request) => &request.name,
        }
    }
}

/// A read-only request.
#[derive(Clone, Debug)]
pub enum Query {
    /// One lock, or a list of locks.
    Locks {
        /// Only this lock.
        name: Option<String>,
        /// Without `name`: list the locks after this name.
        after: String,
        /// Without `name`: the page size. 0 means the maximum, `limits::LIST_LOCKS_MAX`.
        limit: usize,
    },
    /// The leader of an election.
    Leader {
        /// The election's name.
        name: String,
    },
    /// One election, or a list of elections that have candidates.
    Elections {
        /// Only this election, whatever kind of contenders it has.
        name: Option<String>,
        /// Without `name`: list the elections after this name.
        after: String,
        /// Without `name`: the page size. 0 means the maximum, `limits::LIST_LOCKS_MAX`.
        limit: usize,
    },
    /// Whether the grant with this token is held.
    Check {
        /// The lock or election.
        name: String,
        /// The fencing token.
        token: Revision,
    },
    /// A session's grants, waits and forced releases.
    GrantsOf(SessionId),
    /// The cycles of (session, owner) pairs that wait for each other.
    Deadlocks,
}

/// The response to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryResult {
    /// For `Query::Locks`, sorted by name.
    Locks {
        /// The held locks; all others are free. Lists omit names that have only plain keys which
        /// happen to contain a `/`.
        locks: Vec<LockInfo>,
        /// The `after` for the next page, if there may be one.
        next: Option<String>,
        /// How many names were examined and omitted.
        skipped: usize,
    },
    /// For `Query::Leader`; `None` if there is no leader.
    Leader(Option<Leader>),
    /// For `Query::Elections`, sorted by name.
    Elections {
        /// The elections with at least one contender.
        elections: Vec<ElectionInfo>,
        /// The `after` for the next page, if there may be one.
        next: Option<String>,
        /// How many names were examined and omitted.
        skipped: usize,
    },
    /// For `Query::Check`.
    Checked(bool),
    /// For `Query::GrantsOf`.
    Grants {
        /// The held grants, sorted by key.
        grants: Vec<Held>,
        /// The pending waits, sorted by key.
        waiting: Vec<Waiting>,
        /// The forced releases still on record, sorted by token.
        forced: Vec<ForcedRelease>,
    },
    /// For `Query::Deadlocks`.
    Deadlocks {
        /// The cycles.
        deadlocks: Vec<Vec<DeadlockWait>>,
        /// Whether there may be more.
        is_truncated: bool,
        /// How many keys were examined.
        examined: usize,
    },
}

impl Contenders {
    /// Checks that the grant guarding a command is held.
    pub(crate) fn check_guard(&self, context: &Context<'_>, guard: Guard) -> Result<(), Rejection> {
        let lock = Bytes::from(guard.name);
        match rules::held_as(self, &lock, guard.token) {
            Some(mode) if mode.is_shared() && !guard.allow_shared => Err(Rejection::NotExclusive),
            Some(_) => Ok(()),
            None if conclave_core::planted!(AcceptTheGuardOfAWaiter)
                && self.find(&lock, guard.token).is_some() =>
            {
                Ok(())
            }
            None => Err(rules::not_holder(context, &lock, guard.token)),
        }
    }
}

impl Primitive for Contenders {
    type Command = Command;
    type Reply = Reply;
    type Rejection = Rejection;
    type Kept = kept_answer::Contention;
    type Note = Note;
    type Event = Event;

    fn rebuild(keyspace: &Keyspace, records: &Records) -> Self {
        Self::rebuild(keyspace, records)
    }

    fn permits(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        command: &Command,
    ) -> Result<(), Denied> {
        self.permits_command(permit, view, command)
    }

    fn sessions(command: &Command) -> NamedSessions {
        sender(command).map_or_else(NamedSessions::default, |(id, _)| NamedSessions::sender(id))
    }

    fn permits_record(&self, permit: &Permit<'_>, record: &Record) -> Option<Result<(), Denied>> {
        let (name, _) = slots::member_of(&record.key)?;
        Some(permissions::write_keys(
            permit,
            &String::from_utf8_lossy(&name),
        ))
    }

    fn known_since(_: &Command) -> u32 {
        APPLY_VERSION_SERVED_MIN
    }

    fn frees(command: &Command) -> bool {
        match command {
            Command::LockRelease(_)
            | Command::LockCancel(_)
            | Command::LockForceRelease(_)
            | Command::LockDowngrade(_)
            | Command::ElectResign(_)
            | Command::ElectTransfer(_)
            | Command::SlotsDrain(_)
            | Command::SlotsLeave(_) => true,
            Command::LockAcquire(_)
            | Command::LockAcquireSet(_)
            | Command::ElectCampaign(_)
            | Command::ElectProclaim(_)
            | Command::SlotsJoin(_) => false,
        }
    }

    fn request(command: &Command) -> Option<(SessionId, &Request)> {
        let (session, request) = sender(command)?;
        Some((SessionId(session), request?))
    }

    fn keep(response: Result<&Reply, &Rejection>) -> kept_answer::Contention {
        stored_response::keep(response)
    }

    fn recall(kept: kept_answer::Contention) -> Option<Result<Reply, Rejection>> {
        stored_response::recall(kept)
    }

    fn execute(&self, context: &mut Context<'_>, command: Command) -> Result<Executed, Rejection> {
        let needs_sequence = match &command {
            Command::LockAcquire(it) => is_sequence(context, &it.name),
            Command::LockAcquireSet(it) => it.locks.iter().any(|it| is_sequence(context, &it.name)),
            Command::ElectCampaign(it) => is_sequence(context, &it.name),
            _ => false,
        };
        if needs_sequence {
            return Err(Invalid::NameOfSequence.into());
        }
        context.stops_with(match &command {
            // Plain commands are the calls of etcd's services, and stop when writes of keys do.
            Command::LockAcquire(it) if it.plain => Tier::Keys,
            Command::ElectCampaign(it) if it.plain => Tier::Keys,
            _ => Tier::Locks,
        });
        let kept = |response| rules::done(response, Note::Kept);
        Ok(match command {
            Command::LockAcquire(command) => mutex::acquire(self, context, command)?,
            Command::LockAcquireSet(command) => shared::acquire(self, context, command)?,
            Command::LockDowngrade(command) => shared::downgrade(self, context, command)?,
            Command::LockRelease(command) => mutex::release(self, context, command)?,
            Command::LockCancel(command) => rules::cancel(self, context, command)?,
            Command::LockForceRelease(command) => mutex::force_release(self, context, command)?,
            Command::ElectCampaign(command) => election::campaign(self, context, command)?,
            Command::ElectProclaim(command) => election::proclaim(self, context, command)?,
            Command::ElectResign(command) => election::resign(self, context, command)?,
            Command::ElectTransfer(command) => kept(transfer::transfer(self, context, command)?),
            Command::SlotsDrain(command) => kept(slots::moves::drain(self, context, command)?),
            Command::SlotsJoin(command) => kept(slots::join(self, context, command)?),
            Command::SlotsLeave(command) => {
                rules::done(slots::leave(self, context, command)?, Note::Released)
            }
        })
    }

    fn is_affected(changes: &Changes) -> bool {
        !changes.keys.is_empty()
            || writes_under(changes, [sets::SETS, slots::MEMBERS, instances::INSTANCES])
    }

    fn settle(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Note>,
        recorder: Option<&mut Recorder<'_>>,
    ) -> Settled {
        let shift = self.update(changes);
        if let Some(recorder) = recorder {
            self.record(&shift, &cause, recorder);
        }
        self.remove_deleted_sets(changes);
        rules::settle(self, shift, cause)
    }

    #[inline]
    fn next_due(&self) -> Option<LogTime> {
        // A shortcut for the usual case, since `next_due` runs after every command.
        if self.steps.is_empty() && self.slots.steps.is_empty() && self.instances.timers.is_empty()
        {
            return rules::next_due(self);
        }
        let planned = earlier(self.steps.next_due(), self.slots.steps.next_due());
        let planned = earlier(planned, self.instances.timers.next_due());
        earlier(rules::next_due(self), planned)
    }

    fn fire(&self, context: &mut Context<'_>) -> Note {
        let due = self.next_due();
        if let Some((_, step)) = self.steps.first_at(due) {
            succession::fire(self, context, step)
        } else if let Some((name, step)) = self.slots.steps.first_at(due) {
            slots::fire(self, context, name, step);
            Note::Kept
        } else if let Some((_, instance)) = self.instances.timers.first_at(due) {
            penalty::fire(self, context, instance);
            Note::Kept
        } else {
            rules::fire(self, context)
        }
    }

    fn withdraw(&self, context: &mut Context<'_>, session: SessionId, ends: &dyn Fn(u64) -> bool) {
        rules::withdraw(self, context, session, ends);
        slots::withdraw(self, context, session);
    }

    fn end_wait(&self, context: &mut Context<'_>, place: &WaiterId) {
        rules::end_wait(self, context, place);
    }

    fn reach(command: &Command) -> usize {
        match command {
            Command::LockAcquireSet(command) => command.locks.len(),
            // A move deletes two keys and creates them again.
            Command::ElectCampaign(it) if it.priority != 0 => 4 * limits::RANKED_CANDIDATES_MAX,
            Command::ElectTransfer(_) => 4 * limits::RANKED_CANDIDATES_MAX,
            Command::SlotsJoin(command) => command.count as usize,
            Command::SlotsLeave(command) if !command.drain => limits::SLOTS_MAX as usize,
            _ => 0,
        }
    }

    fn can_wait(&self, view: View<'_>, command: &Command) -> bool {
        let (name, session, owner, wait_ms) = match command {
            Command::LockAcquire(it) => (&it.name, it.session_id, &it.owner, it.wait_ms),
            Command::ElectCampaign(it) if it.priority == 0 => {
                (&it.name, it.session_id, &it.owner, it.wait_ms)
            }
            _ => return false,
        };
        let session = SessionId(session);
        wait_ms != Some(0) && rules::waits_long(self, view.keyspace, name, session, owner)
    }

    fn may_be_awaited(place: &WaiterId) -> bool {
        // The key of any contender of this API.
        name::session_of(&place.key).is_some()
    }

    fn before_end(&self, context: &mut Context<'_>, session: SessionId, reason: EndReason) {
        penalty::before_end(self, context, session, reason);
        stopping::before_end(self, context, session, reason);
    }

    fn outlives(&self, record: &Record, reason: EndReason, now: LogTime) -> Option<Bytes> {
        mutex::outlives(self, record, reason, now)
    }

    fn follow(&self, overlay: &mut Overlay<'_>) {
        rules::follow(self, overlay);
    }
}

impl Read<Query> for Contenders {
    type Result = QueryResult;

    fn session(query: &Query) -> Option<SessionId> {
        match query {
            Query::GrantsOf(session) => Some(*session),
            _ => None,
        }
    }

    fn permits_query(&self, permit: &Permit<'_>, _: View<'_>, query: &Query) -> Result<(), Denied> {
        match query {
            Query::Locks {
                name: Some(name), ..
            }
            | Query::Elections {
                name: Some(name), ..
            }
            | Query::Leader { name }
            | Query::Check { name, .. } => permissions::read_keys(permit, name),
            // Lists omit what the caller may not read, and core checks the session.
            Query::Locks { .. }
            | Query::Elections { .. }
            | Query::GrantsOf(_)
            | Query::Deadlocks => Ok(()),
        }
    }

    fn query(&self, view: View<'_>, query: Query) -> QueryResult {
        match query {
            Query::Locks { name, after, limit } => listing::locks(self, view, name, after, limit),
            Query::Leader { name } => election::leader(self, view, name),
            Query::Elections { name, after, limit } => {
                election::elections(self, view, name, after, limit)
            }
            Query::Check { name, token } => {
                QueryResult::Checked(rules::held_as(self, &Bytes::from(name), token).is_some())
            }
            Query::GrantsOf(session) => rules::grants_of(self, view, session),
            Query::Deadlocks => deadlock::deadlocks(self, view),
        }
    }

    fn work(result: &QueryResult) -> usize {
        // Contenders beyond the listed ones are only counted, which is cheaper.
        let work = |listed: usize, total: usize| {
            listed * limits::READ_STEPS_LISTED + total.saturating_sub(listed) / 4
        };
        match result {
            QueryResult::Locks { locks, skipped, .. } => {
                let of = |lock: &LockInfo| {
                    work(1 + lock.waiters.len(), 1 + lock.waiters_total)
                        + work(lock.other_holders.len(), lock.other_holders_total)
                };
                locks.iter().map(of).sum::<usize>() + skipped
            }
            QueryResult::Elections {
                elections, skipped, ..
            } => {
                let of = |election: &ElectionInfo| {
                    work(election.candidates.len(), election.candidates_total)
                };
                elections.iter().map(of).sum::<usize>() + skipped
            }
            QueryResult::Grants {
                grants,
                waiting,
                forced,
            } => work(grants.len() + waiting.len() + forced.len(), 0),
            QueryResult::Deadlocks { examined, .. } => work(*examined, 0),
            QueryResult::Leader(_) | QueryResult::Checked(_) => 1,
        }
    }
}

/// See [`crate::is_well_formed`].
pub(crate) fn is_well_formed(record: &Record) -> bool {
    sets::is_well_formed(record)
        || slots::is_well_formed(record)
        || instances::is_well_formed(record)
}

/// The session that sent a command, and its request metadata, if any.
fn sender(command: &Command) -> Option<(i64, Option<&Request>)> {
    let (session, request) = match command {
        Command::LockAcquire(command) => (command.session_id, &command.request),
        Command::LockAcquireSet(command) => (command.session_id, &command.request),
        Command::LockDowngrade(command) => (command.session_id, &command.request),
        Command::LockRelease(command) => (command.session_id, &command.request),
        Command::LockCancel(command) => (command.session_id, &command.request),
        Command::LockForceRelease(_) | Command::ElectTransfer(_) | Command::SlotsDrain(_) => {
            return None;
        }
        Command::SlotsJoin(command) => (command.session_id, &command.request),
        Command::SlotsLeave(command) => (command.session_id, &command.request),
        Command::ElectCampaign(command) => (command.session_id, &command.request),
        Command::ElectProclaim(command) => (command.session_id, &command.request),
        Command::ElectResign(command) => (command.session_id, &command.request),
    };
    Some((session, request.as_ref()))
}

impl Rejection {
    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        let described = |kind, reason, text: &str| Described::new(kind, reason, text.to_owned());
        let not_holder = |text: &str| described(Kind::FailedPrecondition, "NOT_HOLDER", text);
        let exhausted = |reason, text: &str| described(Kind::ResourceExhausted, reason, text);
        match self {
            Self::Invalid(invalid) => invalid.describe(),
            Self::SessionEnded(end) => session_ended(*end),
            Self::Held => described(
                Kind::FailedPrecondition,
                "LOCK_HELD",
                "already held, or other requests are waiting",
            ),
            Self::WaitTimedOut => described(
                Kind::DeadlineExceeded,
                "WAIT_TIMED_OUT",
                "timed out waiting for the lock or election",
            ),
            Self::Cancelled => described(Kind::Cancelled, "CANCELLED", "the request was cancelled"),
            Self::PlaceLost(loss) => place_lost(loss),
            Self::AlreadyContending { token } => Described::new(
                Kind::AlreadyExists,
                "ALREADY_CONTENDING",
                format!("the same owner is already holding or waiting, with token {token}"),
            )
            .with("token", token),
            Self::NotHolder { forced: None } => not_holder("no grant with this token is held"),
            Self::NotHolder {
                forced: Some(record),
            } => not_holder(&format!(
                "the grant was released by force: {}",
                record.reason
            ))
            .with("forced", &record.reason),
            Self::NotHeld => described(Kind::NotFound, "NOT_HELD", "not currently held"),
            Self::TooManyRequests => exhausted(
                "TOO_MANY_REQUESTS",
                "the session has too many requests in flight",
            ),
            Self::TooManyHolds => exhausted(
                "TOO_MANY_ENTRIES",
                "too many reentrant acquires share the grant",
            ),
            Self::TooManyLocks => exhausted(
                "TOO_MANY_LOCKS",
                "the session holds or waits for too many locks and elections",
            ),
            Self::TooManyShared => exhausted(
                "TOO_MANY_WAITS",
                "the lock has too many shared holders and waiters",
            ),
            Self::TooManyCandidates => exhausted(
                "TOO_MANY_CANDIDATES",
                &format!(
                    "priorities, and transfers to a named candidate, allow at most {} candidates",
                    limits::RANKED_CANDIDATES_MAX
                ),
            ),
            Self::NoTransfer(obstacle) => obstacle.describe(),
            Self::InvalidJoin(invalid) => invalid.describe(),
            Self::OtherCount(count) => Described::new(
                Kind::InvalidArgument,
                "INVALID_COUNT",
                format!("the other members have {count} slots; stop them all to change the count"),
            )
            .with("count", count),
            Self::NotExclusive => {
                not_holder("the grant is shared, and the guard requires an exclusive one")
            }
        }
    }
}

fn place_lost(loss: &LossReason) -> Described {
    let (text, detail) = match loss {
        LossReason::Forced(reason) => (
            format!("the waiter was removed by force: {reason}"),
            Some(reason),
        ),
        LossReason::KeyDeleted | LossReason::SessionEnded(_) => (
            "the waiter was removed: its key was deleted".to_owned(),
            None,
        ),
    };
    let described = Described::new(Kind::Aborted, "PLACE_LOST", text);
    let described = described.with("loss", loss_name(loss));
    detail.into_iter().fold(described, |described, detail| {
        described.with("detail", detail)
    })
}

/// The name of a loss reason, as used in the client's session states.
fn loss_name(loss: &LossReason) -> &'static str {
    match loss {
        LossReason::SessionEnded(EndReason::Expired) => "session_expired",
        LossReason::SessionEnded(EndReason::Closed) => "session_closed",
        LossReason::SessionEnded(EndReason::Revoked) => "revoked",
        LossReason::SessionEnded(EndReason::Unknown) => "unknown",
        LossReason::Forced(_) => "forced",
        LossReason::KeyDeleted => "key_deleted",
    }
}
