//! Tests the mutex against a naive model: a list of contenders that is scanned for every query. The
//! expected effects of a command come from comparing the model before and after it.
//!
//! Each step also checks the mutex's guarantees: the first contender has been notified, and a
//! lock's grants increase. The harness checks that the index can be rebuilt from the keys.

use std::collections::{BTreeMap, BTreeSet};

use crate::harness::{self, Driver, Step, lock_event, lock_result};
use bytes::Bytes;
use conclave_core::{
    ids::{Revision, SessionId},
    limits,
    machine::{Outcome, WaiterId},
    replica::{AnswerBody, SessionEventBody},
    requests::NotRun,
    session::EndReason,
    state::Applied,
    system::ForcedRelease,
};
use conclave_primitives::{
    Coordinator,
    contention::{
        Contender, Event, Held, LockInfo, LossReason, Query, QueryResult as Found, Rejection,
        Reply, Waiting,
    },
    coordinator::command,
    name::lock_of,
};
use conclave_proto::internal::{
    AttachSession, CloseSession, DeleteRange, LockAcquire, LockCancel, LockContender,
    LockForceRelease, LockRelease, Operation, Put, Request, Txn, command::Body,
    operation::Operation as Kind, primitive_command::Contention as Command,
};
use proptest::prelude::*;
use prost::Message as _;

const SESSIONS: usize = 4;
const LOCKS: [&str; 3] = ["a", "a/b", "c"];
/// Each owner as written in a request and as encoded in a key.
const OWNERS: [(&str, &str); 2] = [("", ""), ("o/1", ":o%2F1")];
/// Contender keys without a session ID, and keys that belong to no lock.
const OTHER_KEYS: [&str; 4] = ["a/etcd", "a/b/x", "c/", "plain"];
/// Marks the values of native contenders.
const MARK: u32 = 0xC09C_1A7E;
const REASON: &str = "because";

/// A contender, as indexes of its session, lock and owner.
#[derive(Clone, Copy, Debug)]
struct ContenderIndex {
    session: usize,
    lock: usize,
    owner: usize,
}

#[derive(Clone, Debug)]
enum Action {
    Acquire {
        who: ContenderIndex,
        number: RequestSpec,
        how: AcquireOptions,
    },
    /// Uses the contender's token plus `off`, and the newest hold or the one `back` before it.
    Release {
        who: ContenderIndex,
        number: RequestSpec,
        off: u64,
        back: Option<u64>,
    },
    /// Cancels the request ID `back` before the newest, which may never have been used.
    Cancel {
        who: ContenderIndex,
        back: u64,
    },
    /// Keeps only the waiting request whose ID is `back` before the newest.
    Attach {
        session: usize,
        back: u64,
    },
    Force {
        lock: usize,
        off: Option<u64>,
        skip_delay: bool,
    },
    Txn(Vec<(Key, Option<Write>)>),
    End {
        session: usize,
        reason: EndReason,
    },
    Pass {
        ms: u64,
    },
}

/// How to build a request's ID, which makes the request safe to retry.
#[derive(Clone, Copy, Debug)]
struct RequestSpec {
    which: IdChoice,
    /// How far the acknowledged ID lags behind the newest. `None` acknowledges nothing.
    lag: Option<u64>,
    /// Whether the request before the acknowledged one is unfinished.
    leaves_one: bool,
    /// Whether the request comes from the previous attachment.
    is_old: bool,
}

#[derive(Clone, Copy, Debug)]
enum IdChoice {
    None,
    Fresh,
    /// Reuses the ID this far before the newest.
    Again(u64),
}

/// The deduplication state of a request.
#[derive(Clone, Debug, PartialEq)]
enum Slot {
    Waiting(WaiterId),
    Answered(Result<Reply, Rejection>),
    Over,
}

/// The outcome of a request.
#[derive(Debug, PartialEq)]
enum RequestOutcome {
    Waiting(WaiterId),
    Answered(Result<Reply, Rejection>),
    NotRun(NotRun),
}

#[derive(Clone, Copy, Debug)]
struct AcquireOptions {
    wait_ms: Option<u64>,
    delay_ms: u64,
    reentrant: bool,
}

#[derive(Clone, Debug)]
enum Key {
    Native(ContenderIndex),
    Other(usize),
}

/// A put in a transaction. The value may imitate a native contender.
#[derive(Clone, Debug)]
struct Write {
    value: Option<LockContender>,
    session: Option<usize>,
}

/// A contender, or the lock delay left by a lost holder.
#[derive(Clone, Debug, PartialEq)]
struct Waiter {
    lock: String,
    key: String,
    owner: &'static str,
    session: Option<SessionId>,
    token: Revision,
    /// The request IDs in a native value, or a single 0.
    requests: Vec<u64>,
    is_native: bool,
    wait_until: u64,
    delay_ms: u64,
    reentrant: bool,
    /// Nonzero if this is a lock delay, not a contender.
    delay_until: u64,
    /// The session that left the lock delay.
    lost: Option<SessionId>,
}

#[derive(Clone, Default)]
struct Model {
    now: u64,
    revision: Revision,
    sessions: Vec<SessionId>,
    places: Vec<Waiter>,
    /// Keys that belong to no lock.
    others: BTreeMap<String, Option<SessionId>>,
    slots: BTreeMap<(SessionId, u64), Slot>,
    /// Each session's newest request ID and attachment.
    used: BTreeMap<SessionId, (u64, u64)>,
    forced: BTreeMap<Revision, ForcedRelease>,
}

/// The resolved waits and session events of a command.
type Effects = (
    Vec<(WaiterId, Result<Reply, Rejection>)>,
    Vec<(SessionId, Event)>,
);

impl Waiter {
    fn at(&self) -> WaiterId {
        WaiterId {
            revision: self.token,
            key: self.key.clone().into(),
        }
    }

    fn is_delay(&self) -> bool {
        self.delay_until != 0
    }

    /// Whether this is a lock delay or names its session, rather than just a key with a `/`.
    fn is_of_name(&self) -> bool {
        let bears = |session: SessionId| {
            let id = self
                .key
                .strip_prefix(&format!("{}/{:x}", self.lock, session.0));
            id.is_some_and(|owner| owner.is_empty() || owner.starts_with(':'))
        };
        self.is_delay() || self.session.is_some_and(bears)
    }

    fn end(&self) -> u64 {
        self.wait_until.max(self.delay_until)
    }

    /// Turns a native contender into a lock delay.
    fn lose(&mut self, now: u64) {
        self.lost = self.session.take();
        self.delay_until = now + self.delay_ms + 1;
        self.wait_until = 0;
        self.is_native = false;
    }
}

impl Model {
    fn queue(&self, lock: &str) -> Vec<&Waiter> {
        let mut queue: Vec<_> = self
            .places
            .iter()
            .filter(|place| place.lock == lock)
            .collect();
        queue.sort_by_key(|place| (place.token, &place.key));
        queue
    }

    fn first(&self, lock: &str) -> Option<&Waiter> {
        self.queue(lock).first().copied()
    }

    fn holder(&self, lock: &str) -> Option<&Waiter> {
        self.first(lock).filter(|first| !first.is_delay())
    }

    fn holds(&self, place: &Waiter) -> bool {
        self.holder(&place.lock) == Some(place)
    }

    fn find(&self, key: &str) -> Option<&Waiter> {
        self.places.iter().find(|place| place.key == key)
    }

    fn key(&self, who: ContenderIndex) -> String {
        format!(
            "{}/{:x}{}",
            LOCKS[who.lock], self.sessions[who.session].0, OWNERS[who.owner].1
        )
    }

    fn place(&self, who: ContenderIndex, value: &LockContender) -> Waiter {
        Waiter {
            lock: LOCKS[who.lock].to_owned(),
            key: self.key(who),
            owner: OWNERS[who.owner].0,
            session: Some(self.sessions[who.session]),
            token: self.revision + 1,
            requests: [&[value.request][..], &value.inner].concat(),
            // An empty value has no mark.
            is_native: value.mark == MARK,
            wait_until: value.wait_until_ms,
            delay_ms: value.delay_ms,
            reentrant: value.reentrant,
            delay_until: 0,
            lost: None,
        }
    }

    /// Deletes a key in a new revision, as a mutex command does.
    fn remove(&mut self, key: &str) -> Waiter {
        let at = self
            .places
            .iter()
            .position(|place| place.key == key)
            .expect("it is there");
        let place = self.places.remove(at);
        self.revision += 1;
        place
    }

    fn request(&mut self, who: ContenderIndex, number: RequestSpec) -> Request {
        let (newest, attachment) = self
            .used
            .entry(self.sessions[who.session])
            .or_insert((0, 1));
        let acknowledged = number.lag.map_or(0, |lag| newest.saturating_sub(lag));
        let before = acknowledged.saturating_sub(1);
        let request = match number.which {
            IdChoice::None => 0,
            IdChoice::Again(back) => newest.saturating_sub(back),
            IdChoice::Fresh => {
                *newest += 1;
                *newest
            }
        };
        Request {
            attachment: *attachment - u64::from(number.is_old),
            number: request,
            acknowledged,
            unfinished: [before; 1][..usize::from(number.leaves_one)].to_vec(),
        }
    }

    /// Deduplicates a request. Returns its outcome if it must not run.
    fn admit(&mut self, id: SessionId, request: &Request) -> Option<RequestOutcome> {
        if request.attachment.max(1) < self.used[&id].1 {
            return Some(RequestOutcome::NotRun(NotRun::Superseded));
        }
        for number in 1..=request.acknowledged {
            let waits = matches!(self.slots.get(&(id, number)), Some(Slot::Waiting(_)));
            if !waits && !request.unfinished.contains(&number) {
                self.slots.insert((id, number), Slot::Over);
            }
        }
        Some(match self.slots.get(&(id, request.number))? {
            Slot::Waiting(at) => RequestOutcome::Waiting(at.clone()),
            Slot::Answered(result) => RequestOutcome::Answered(result.clone()),
            Slot::Over => RequestOutcome::NotRun(NotRun::Over),
        })
    }

    /// Runs a request at most once.
    fn once(
        &mut self,
        who: ContenderIndex,
        request: &Request,
        run: impl FnOnce(&mut Self) -> RequestOutcome,
    ) -> RequestOutcome {
        let id = self.sessions[who.session];
        if let Some(known) = self.admit(id, request) {
            return known;
        }
        let outcome_of = run(self);
        let slot = match &outcome_of {
            RequestOutcome::Waiting(at) => Slot::Waiting(at.clone()),
            RequestOutcome::Answered(result) => Slot::Answered(result.clone()),
            RequestOutcome::NotRun(_) => return outcome_of,
        };
        if request.number != 0 {
            self.slots.insert((id, request.number), slot);
        }
        outcome_of
    }

    /// Stores the responses of waits that have ended.
    fn resolve(&mut self, resolved: &[(WaiterId, Result<Reply, Rejection>)]) {
        for (at, result) in resolved {
            for slot in self.slots.values_mut() {
                if *slot == Slot::Waiting(at.clone()) {
                    *slot = Slot::Answered(result.clone());
                }
            }
        }
    }

    fn attach(&mut self, id: SessionId, wanted: u64) {
        let waits = |place: &Waiter| {
            place.session == Some(id) && place.requests[0] != wanted && !self.holds(place)
        };
        let places = self.places.iter().filter(|place| place.is_native);
        let unwanted = places
            .filter(|place| waits(place))
            .map(|place| place.key.clone());
        let unwanted: Vec<String> = unwanted.collect();
        self.revision += u64::from(!unwanted.is_empty());
        self.places.retain(|place| !unwanted.contains(&place.key));
        self.used.entry(id).or_insert((0, 1)).1 += 1;
    }

    /// Undoes one of the acquires that share a key.
    fn leave(&mut self, key: &str, entry: u64) {
        let place = self.places.iter_mut().find(|place| place.key == key);
        let place = place.expect("it is there");
        if place.requests.len() == 1 {
            self.remove(key);
            return;
        }
        let at = match entry {
            0 => Some(place.requests.len() - 1),
            _ => place.requests.iter().position(|request| *request == entry),
        };
        place.requests.remove(at.expect("it shares the place"));
        self.revision += 1;
    }

    fn acquire(
        &mut self,
        who: ContenderIndex,
        request: u64,
        how: AcquireOptions,
    ) -> RequestOutcome {
        let key = self.key(who);
        if let Some(place) = self.find(&key).cloned() {
            let token = place.token;
            let is_shared = self.holds(&place) && place.reentrant && how.reentrant;
            if request == 0 || !is_shared || place.requests.contains(&request) {
                return RequestOutcome::Answered(Err(Rejection::AlreadyContending { token }));
            }
            let places = self.places.iter_mut();
            let requests = places.filter(|place| place.key == key);
            requests.for_each(|place| place.requests.push(request));
            self.revision += 1;
            return RequestOutcome::Answered(Ok(granted(&place)));
        }
        if how.wait_ms == Some(0) && self.first(LOCKS[who.lock]).is_some() {
            return RequestOutcome::Answered(Err(Rejection::Held));
        }
        let value = LockContender {
            request,
            wait_until_ms: how.wait_ms.map_or(0, |ms| self.now + ms + 1),
            asked_ms: self.now,
            delay_ms: how.delay_ms,
            reentrant: how.reentrant,
            mark: MARK,
            ..LockContender::default()
        };
        let place = self.place(who, &value);
        let at = place.at();
        self.places.push(place);
        self.revision += 1;
        RequestOutcome::Waiting(at)
    }

    fn release(
        &mut self,
        who: ContenderIndex,
        token: Revision,
        entry: u64,
    ) -> Result<Reply, Rejection> {
        let key = self.key(who);
        let lock = LOCKS[who.lock];
        let is_meant = |place: &Waiter| {
            let has_entry = match entry {
                0 => !(place.is_delay() && place.reentrant),
                entry => place.requests.contains(&entry),
            };
            place.key == key && place.token == token && has_entry
        };
        if !self.first(lock).is_some_and(is_meant) {
            return Err(self.not_holder(lock, token));
        }
        self.leave(&key, entry);
        Ok(Reply::Released)
    }

    fn not_holder(&self, lock: &str, token: Revision) -> Rejection {
        let forced = self
            .forced
            .get(&token)
            .filter(|forced| forced.lock == lock)
            .cloned();
        Rejection::NotHolder { forced }
    }

    fn cancel(&mut self, who: ContenderIndex, request: u64) {
        let id = self.sessions[who.session];
        let key = self.key(who);
        let is_known =
            |place: &Waiter| place.session == Some(id) && place.requests.contains(&request);
        if self.find(&key).is_some_and(is_known) {
            self.leave(&key, request);
        } else {
            let cancelled = Slot::Answered(Err(Rejection::Cancelled));
            self.slots.entry((id, request)).or_insert(cancelled);
        }
    }

    /// Force-releases a lock. Returns the evicted holder instead of the reply.
    fn force(
        &mut self,
        lock: &str,
        token: Revision,
        skip_delay: bool,
    ) -> Result<Waiter, Rejection> {
        let found = self
            .first(lock)
            .filter(|first| skip_delay || !first.is_delay());
        let holder = found.ok_or(Rejection::NotHeld)?.clone();
        if token != 0 && token != holder.token {
            return Err(self.not_holder(lock, token));
        }
        if !holder.is_of_name() {
            return Err(Rejection::NotHeld);
        }
        if skip_delay || holder.delay_ms == 0 {
            self.remove(&holder.key);
        } else {
            let now = self.now;
            let places = self.places.iter_mut();
            let left = places.filter(|place| place.key == holder.key);
            left.for_each(|place| place.lose(now));
            self.revision += 1;
        }
        if let Some(session) = holder.session.or(holder.lost) {
            let record = ForcedRelease {
                session,
                token: holder.token,
                lock: holder.lock.clone(),
                owner: holder.owner.to_owned(),
                reason: REASON.to_owned(),
            };
            self.forced.insert(holder.token, record);
        }
        Ok(holder)
    }

    fn put(&mut self, key: &Key, write: &Write) {
        let session = write.session.map(|session| self.sessions[session]);
        let mut place = match key {
            Key::Native(who) => {
                let native = write
                    .value
                    .as_ref()
                    .filter(|value| value.mark == MARK)
                    .filter(|_| session == Some(self.sessions[who.session]));
                self.place(*who, &native.cloned().unwrap_or_default())
            }
            Key::Other(other) => {
                let key = OTHER_KEYS[*other].to_owned();
                let lock = match key.rsplit_once('/') {
                    Some((lock, _)) if LOCKS.contains(&lock) => lock.to_owned(),
                    _ => {
                        self.others.insert(key, session);
                        return;
                    }
                };
                let token = self.revision + 1;
                Waiter {
                    lock,
                    key,
                    owner: "",
                    session,
                    token,
                    requests: vec![0],
                    is_native: false,
                    wait_until: 0,
                    delay_ms: 0,
                    reentrant: false,
                    delay_until: 0,
                    lost: None,
                }
            }
        };
        place.session = session;
        let value = write.value.as_ref().filter(|value| value.mark == MARK);
        let value = value.filter(|_| session.is_none());
        if let Some(value) = value.filter(|value| value.delay_until_ms != 0) {
            place.delay_until = value.delay_until_ms;
            place.requests = [&[value.request][..], &value.inner].concat();
            place.reentrant = value.reentrant;
            if let Key::Native(who) = key {
                place.lost = Some(self.sessions[who.session]);
            }
        }
        match self.places.iter_mut().find(|there| there.key == place.key) {
            Some(there) => {
                // A contender that overwrites a lock delay gets a new token.
                let token = if there.is_delay() && !place.is_delay() {
                    place.token
                } else {
                    there.token
                };
                *there = Waiter { token, ..place }
            }
            None => self.places.push(place),
        }
    }

    fn txn(&mut self, writes: &[(Key, Option<Write>)]) {
        let mut changed = false;
        for (key, write) in writes {
            if let Some(write) = write {
                self.put(key, write);
                changed = true;
                continue;
            }
            let name = self.name_of(key);
            let before = self.places.len();
            self.places.retain(|place| place.key != name);
            changed |= self.places.len() < before || self.others.remove(&name).is_some();
        }
        self.revision += u64::from(changed);
    }

    fn name_of(&self, key: &Key) -> String {
        match key {
            Key::Native(who) => self.key(*who),
            Key::Other(other) => OTHER_KEYS[*other].to_owned(),
        }
    }

    fn end(&mut self, id: SessionId, reason: EndReason) {
        let stays = |place: &&Waiter| {
            reason == EndReason::Expired
                && place.session == Some(id)
                && place.delay_ms != 0
                && self.holds(place)
        };
        let stay: Vec<Waiter> = self.places.iter().filter(stays).cloned().collect();
        let before = self.places.len() + self.others.len();
        self.places.retain(|place| place.session != Some(id));
        self.others.retain(|_, session| *session != Some(id));
        self.revision += u64::from(self.places.len() + self.others.len() < before);
        for mut place in stay {
            place.lose(self.now);
            self.places.push(place);
        }
    }

    fn fire(&mut self) {
        let is_due = |model: &Self, place: &Waiter| {
            !model.holds(place) && place.end() != 0 && place.end() <= model.now
        };
        loop {
            let due = self.places.iter().filter(|place| is_due(self, place));
            let first = due.min_by_key(|p| (p.end(), p.lock.clone(), p.token, p.key.clone()));
            let Some(key) = first.map(|place| place.key.clone()) else {
                return;
            };
            self.remove(&key);
        }
    }

    /// Derives the effects of a change by comparing with the previous model.
    fn since(&self, before: &Self, rejection: &Rejection, loss: Option<&LossReason>) -> Effects {
        let (mut resolved, mut events) = (Vec::new(), Vec::new());
        let is =
            |place: &Waiter, other: &Waiter| (&place.key, place.token) == (&other.key, other.token);
        let contends = |place: &&Waiter| !place.is_delay();
        for gone in before.places.iter().filter(contends) {
            let mut left = self.places.iter().filter(contends);
            if left.any(|place| is(place, gone)) {
                continue;
            }
            if !before.holds(gone) {
                resolved.push((gone.at(), Err(rejection.clone())));
            } else if let (Some(session), Some(reason)) = (gone.session, loss) {
                let grant = conclave_primitives::contention::Grant {
                    lock: gone.lock.clone(),
                    owner: gone.owner.to_owned(),
                    key: gone.key.clone().into(),
                    token: gone.token,
                    is_candidate: false,
                    other_locks: Vec::new(),
                    is_shared: false,
                };
                events.push((
                    session,
                    Event::GrantLost {
                        grant,
                        reason: reason.clone(),
                    },
                ));
            }
        }
        for holder in self.places.iter().filter(|place| self.holds(place)) {
            if !before
                .holder(&holder.lock)
                .is_some_and(|old| is(old, holder))
            {
                resolved.push((holder.at(), Ok(granted(holder))));
            }
        }
        (resolved, events)
    }
}

fn granted(place: &Waiter) -> Reply {
    Reply::Granted {
        key: place.key.clone().into(),
        token: place.token,
    }
}

struct World {
    driver: Driver,
    model: Model,
    secrets: BTreeMap<SessionId, Bytes>,
    /// The newest reported grant of each lock.
    reported: BTreeMap<Bytes, (Revision, Bytes)>,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            driver: Driver::new(),
            model: Model {
                revision: 1,
                ..Model::default()
            },
            secrets: BTreeMap::new(),
            reported: BTreeMap::new(),
        };
        for _ in 0..SESSIONS {
            let id = world.open();
            world.model.sessions.push(id);
        }
        world
    }

    fn step(&mut self, action: &Action) {
        if let Action::Pass { ms } = action {
            self.model.now += ms;
        }
        let before = self.model.clone();
        self.model.fire();
        let mut expected = self.model.since(&before, &Rejection::WaitTimedOut, None);
        self.model.resolve(&expected.0);
        let before = self.model.clone();
        let (rejection, loss, applied) = self.act(action);
        let (resolved, events) = self.model.since(&before, &rejection, loss.as_ref());
        self.model.resolve(&resolved);
        expected.0.extend(resolved);
        expected.1.extend(events);
        self.check_grants_increase(&applied);
        assert_same(seen(applied), expected);
        assert_eq!(self.driver.state.keyspace().revision(), self.model.revision);
        self.check_queries();
        if let Action::End { session, .. } = action {
            self.model.sessions[*session] = self.open();
        }
    }

    /// Runs an action on both. Returns the reasons for waiters and holders whose keys it deleted.
    fn act(&mut self, action: &Action) -> (Rejection, Option<LossReason>, Applied<Coordinator>) {
        let deleted = (
            Rejection::PlaceLost(LossReason::KeyDeleted),
            Some(LossReason::KeyDeleted),
        );
        let ((rejection, loss), applied) = match action.clone() {
            Action::Acquire { who, number, how } => (deleted, self.acquire(who, number, how)),
            Action::Release {
                who,
                number,
                off,
                back,
            } => (
                (Rejection::Held, None),
                self.release(who, number, off, back),
            ),
            Action::Cancel { who, back } => {
                let entry = self.newest(who.session).saturating_sub(back).max(1);
                self.model.cancel(who, entry);
                ((Rejection::Cancelled, None), self.cancel(who, entry))
            }
            Action::Attach { session, back } => {
                let wanted = self.newest(session).saturating_sub(back);
                let applied = self.attach(session, wanted);
                ((Rejection::Cancelled, None), applied)
            }
            Action::Force {
                lock,
                off,
                skip_delay,
            } => {
                let why = (Rejection::Held, Some(LossReason::Forced(REASON.to_owned())));
                (why, self.force(LOCKS[lock], off, skip_delay))
            }
            Action::Txn(writes) => {
                let applied = self.txn(&writes);
                self.model.txn(&writes);
                (deleted, applied)
            }
            Action::End { session, reason } => {
                let id = self.model.sessions[session];
                self.model.end(id, reason);
                let step = match reason {
                    EndReason::Closed => self.driver.run(Body::CloseSession(CloseSession {
                        session_id: id.0,
                        attachment: u64::MAX,
                    })),
                    _ => self.driver.expire(id),
                };
                let why = (
                    Rejection::SessionEnded(reason),
                    Some(LossReason::SessionEnded(reason)),
                );
                (why, step.applied)
            }
            Action::Pass { ms } => (deleted, self.driver.pass(ms)),
        };
        (rejection, loss, applied)
    }

    /// Opens a session with a unique secret.
    fn open(&mut self) -> SessionId {
        let mut secret = vec![0; limits::SECRET_BYTES];
        secret[..8].copy_from_slice(&self.driver.state.applied().to_le_bytes());
        let secret = Bytes::from(secret);
        let opened = self.driver.open("", secret.clone());
        let session = opened.expect("its secret is new");
        self.secrets.insert(session, secret);
        session
    }

    fn newest(&self, session: usize) -> u64 {
        let used = self.model.used.get(&self.model.sessions[session]);
        used.map_or(0, |(newest, _)| *newest)
    }

    fn acquire(
        &mut self,
        who: ContenderIndex,
        number: RequestSpec,
        how: AcquireOptions,
    ) -> Applied<Coordinator> {
        let request = self.model.request(who, number);
        let (name, session_id, owner) = self.names(who);
        let step = self.driver.run(command(Command::LockAcquire(LockAcquire {
            name,
            session_id,
            owner,
            request: Some(request.clone()),
            wait_ms: how.wait_ms,
            delay_ms: how.delay_ms,
            reentrant: how.reentrant,
            ..LockAcquire::default()
        })));
        let acquire = |model: &mut Model| model.acquire(who, request.number, how);
        assert_eq!(outcome_of(&step), self.model.once(who, &request, acquire));
        step.applied
    }

    fn release(
        &mut self,
        who: ContenderIndex,
        number: RequestSpec,
        off: u64,
        back: Option<u64>,
    ) -> Applied<Coordinator> {
        let token = self.token_of(who) + off;
        let place = self.model.find(&self.model.key(who));
        let entries = place.map_or(&[][..], |place| &place.requests);
        let entry = back.map_or(0, |back| {
            entries.iter().rev().nth(back as usize).map_or(1, |e| *e)
        });
        let request = self.model.request(who, number);
        let (name, session_id, owner) = self.names(who);
        let release = LockRelease {
            name,
            session_id,
            owner,
            token,
            hold: entry,
            request: Some(request.clone()),
        };
        let step = self.driver.run(command(Command::LockRelease(release)));
        let release =
            |model: &mut Model| RequestOutcome::Answered(model.release(who, token, entry));
        assert_eq!(outcome_of(&step), self.model.once(who, &request, release));
        step.applied
    }

    fn attach(&mut self, session: usize, wanted: u64) -> Applied<Coordinator> {
        let id = self.model.sessions[session];
        let replaces = self
            .model
            .used
            .get(&id)
            .map_or(1, |(_, attachment)| *attachment);
        self.model.attach(id, wanted);
        let step = self.driver.run(Body::AttachSession(AttachSession {
            session_id: id.0,
            secret: self.secrets[&id].clone(),
            replaces,
            nonce: 1,
            wanted: vec![wanted],
        }));
        let Outcome::Done(response) = step.outcome else {
            panic!("it waits");
        };
        assert!(
            matches!(response.body, AnswerBody::SessionAttached { attachment, .. }
                if attachment == replaces + 1)
        );
        step.applied
    }

    fn cancel(&mut self, who: ContenderIndex, entry: u64) -> Applied<Coordinator> {
        let (name, session_id, owner) = self.names(who);
        let cancel = LockCancel {
            name,
            session_id,
            owner,
            hold: entry,
            request: None,
        };
        let step = self.driver.run(command(Command::LockCancel(cancel)));
        assert_eq!(result_of(&step), Ok(Reply::Cancelled));
        step.applied
    }

    fn force(&mut self, lock: &str, off: Option<u64>, skip_delay: bool) -> Applied<Coordinator> {
        let holder = self.model.first(lock).map_or(1, |place| place.token);
        let token = off.map_or(0, |off| holder + off);
        let (name, reason) = (lock.to_owned(), REASON.to_owned());
        let force = LockForceRelease {
            name,
            reason,
            token,
            skip_delay,
        };
        let step = self.driver.run(command(Command::LockForceRelease(force)));
        match (result_of(&step), self.model.force(lock, token, skip_delay)) {
            (Ok(Reply::ForceReleased(released)), Ok(place)) => {
                self.assert_contender(&released, &place, 0)
            }
            (Err(rejection), Err(expected)) => assert_eq!(rejection, expected),
            (result, expected) => panic!("{result:?} instead of {expected:?}"),
        }
        step.applied
    }

    fn txn(&mut self, writes: &[(Key, Option<Write>)]) -> Applied<Coordinator> {
        let operation = |(key, write): &(Key, Option<Write>)| {
            let key = Bytes::from(self.model.name_of(key));
            let operation = match write {
                Some(write) => Kind::Put(Put {
                    key,
                    value: write
                        .value
                        .clone()
                        .map_or(Bytes::from_static(b"hi"), encoded),
                    lease: write
                        .session
                        .map_or(0, |session| self.model.sessions[session].0),
                    ..Put::default()
                }),
                None => Kind::DeleteRange(DeleteRange {
                    key,
                    end: Bytes::new(),
                    previous: false,
                }),
            };
            Operation {
                operation: Some(operation),
            }
        };
        let success = writes.iter().map(operation).collect();
        let step = self.driver.run(Body::Txn(Txn {
            success,
            ..Txn::default()
        }));
        assert!(matches!(&step.outcome, Outcome::Done(response)
            if matches!(&response.body, AnswerBody::Txn(Ok(_)))));
        step.applied
    }

    fn names(&self, who: ContenderIndex) -> (String, i64, String) {
        let session = self.model.sessions[who.session].0;
        (
            LOCKS[who.lock].to_owned(),
            session,
            OWNERS[who.owner].0.to_owned(),
        )
    }

    fn token_of(&self, who: ContenderIndex) -> Revision {
        self.model
            .find(&self.model.key(who))
            .map_or(1, |place| place.token)
    }

    /// Checks that a lock's grants increase: by token, then by key within one transaction.
    fn check_grants_increase(&mut self, applied: &Applied<Coordinator>) {
        for resolved in &applied.resolved {
            if let Ok(Reply::Granted { key, token }) = &lock_result(resolved.result.clone()) {
                let lock = lock_of(key).expect("only contenders are granted anything");
                let grant = (*token, key.clone());
                let before = self.reported.insert(lock, grant.clone());
                assert!(
                    before.is_none_or(|before| before < grant),
                    "{grant:?} is not newer"
                );
            }
        }
    }

    fn check_queries(&self) {
        let mut all = Vec::new();
        for lock in LOCKS {
            let queue = self.model.queue(lock);
            let (locks, more) = self.locks(Some(lock), "", 0);
            assert!(!more && locks.len() == usize::from(!queue.is_empty()));
            let Some(info) = locks.first() else { continue };
            let shown: Vec<&Contender> = [&info.holder].into_iter().chain(&info.waiters).collect();
            assert_eq!(shown.len(), queue.len());
            for (at, (contender, place)) in shown.into_iter().zip(&queue).enumerate() {
                self.assert_contender(contender, place, at);
            }
            // No wake-up is lost: the first contender has been notified.
            let first = (info.holder.token, info.holder.key.clone());
            let is_held = !queue[0].is_delay();
            assert!(!is_held || self.reported[lock.as_bytes()] == first);
            assert_eq!(self.ask_check(lock, first.0), is_held);
            assert!(!self.ask_check(lock, first.0 + 1));
            if queue.iter().any(|place| place.is_of_name()) {
                all.extend(locks);
            }
        }
        let (first, more) = self.locks(None, "", 2);
        let after = first.last().map_or("", |lock| &lock.name);
        let (rest, end) = self.locks(None, after, 2);
        assert_eq!((more, end), (all.len() > 2, false));
        let paged: Vec<_> = if more { [first, rest].concat() } else { first };
        assert_eq!(paged, all);
        for session in &self.model.sessions {
            self.check_grants(*session);
        }
    }

    fn locks(&self, name: Option<&str>, after: &str, limit: usize) -> (Vec<LockInfo>, bool) {
        let (name, after) = (name.map(str::to_owned), after.to_owned());
        match self.ask(Query::Locks { name, after, limit }) {
            Found::Locks { locks, next, .. } => (locks, next.is_some()),
            other => panic!("{other:?}"),
        }
    }

    fn ask_check(&self, lock: &str, token: Revision) -> bool {
        self.ask(Query::Check {
            name: lock.to_owned(),
            token,
        }) == Found::Checked(true)
    }

    fn check_grants(&self, session: SessionId) {
        let Found::Grants {
            grants,
            waiting,
            forced,
        } = self.ask(Query::GrantsOf(session))
        else {
            panic!("not the answer to this question");
        };
        let of_session = |place: &&Waiter| place.session == Some(session);
        let held = self
            .model
            .places
            .iter()
            .filter(of_session)
            .filter(|p| self.model.holds(p));
        let held: BTreeSet<_> = held
            .map(|p| {
                let entries = if p.is_native {
                    p.requests.clone()
                } else {
                    vec![0]
                };
                (Bytes::from(p.key.clone()), p.token, entries)
            })
            .collect();
        assert!(
            grants
                .into_iter()
                .map(
                    |Held {
                         grant,
                         holds: entries,
                     }| (grant.key, grant.token, entries)
                )
                .eq(held)
        );
        let waits = self.model.places.iter().filter(of_session);
        let waits = waits.filter(|place| !self.model.holds(place));
        let request = |place: &Waiter| {
            if place.is_native {
                place.requests[0]
            } else {
                0
            }
        };
        let waits: BTreeSet<_> = waits
            .map(|p| (Bytes::from(p.key.clone()), p.token, request(p)))
            .collect();
        assert!(
            waiting
                .into_iter()
                .map(|Waiting { contends, request }| (contends.key, contends.token, request))
                .eq(waits)
        );
        let expected = self
            .model
            .forced
            .values()
            .filter(|forced| forced.session == session);
        assert!(forced.iter().eq(expected));
    }

    fn assert_contender(&self, contender: &Contender, place: &Waiter, at: usize) {
        let left = place.delay_until.saturating_sub(self.model.now);
        assert_eq!(contender.key, place.key);
        assert_eq!(
            (contender.token, contender.session, &contender.owner[..]),
            (place.token, place.session.or(place.lost), place.owner),
        );
        assert_eq!(
            (contender.place, contender.delay_left_ms, contender.holds),
            (at, place.is_delay().then_some(left), place.requests.len()),
        );
    }

    fn ask(&self, query: Query) -> Found {
        harness::ask(&self.driver.state, query)
    }
}

fn outcome_of(step: &Step) -> RequestOutcome {
    match &step.outcome {
        Outcome::Waiting(at) => RequestOutcome::Waiting(at.clone()),
        Outcome::Done(response) => match &response.body {
            AnswerBody::NotRun(why) => RequestOutcome::NotRun(*why),
            _ => RequestOutcome::Answered(result_of(step)),
        },
    }
}

fn result_of(step: &Step) -> Result<Reply, Rejection> {
    match &step.outcome {
        Outcome::Done(response) => match &response.body {
            AnswerBody::Machine(result) => lock_result(result.clone()),
            other => panic!("the machine answered {other:?}"),
        },
        Outcome::Waiting(place) => panic!("waits at {place:?}"),
    }
}

fn seen(applied: Applied<Coordinator>) -> Effects {
    let resolved = applied
        .resolved
        .into_iter()
        .map(|wait| (wait.place, lock_result(wait.result)))
        .collect();
    let events = applied
        .events
        .into_iter()
        .filter_map(|event| match event.body {
            SessionEventBody::Machine(body) => Some((event.session, lock_event(body))),
            SessionEventBody::SessionEnded(_) | SessionEventBody::SessionAttached { .. } => None,
        });
    (resolved, events.collect())
}

/// Ignores the order of a command's effects, which the model does not define.
fn assert_same((resolved, events): Effects, (mut resolved_expected, mut events_expected): Effects) {
    let (mut resolved, mut events) = (resolved, events);
    for list in [&mut resolved, &mut resolved_expected] {
        list.sort_by_key(|resolved| format!("{resolved:?}"));
    }
    for list in [&mut events, &mut events_expected] {
        list.sort_by_key(|event| format!("{event:?}"));
    }
    assert_eq!((resolved, events), (resolved_expected, events_expected));
}

fn encoded(value: LockContender) -> Bytes {
    value.encode_to_vec().into()
}

fn who() -> impl Strategy<Value = ContenderIndex> {
    (0..SESSIONS, 0..LOCKS.len(), 0..OWNERS.len()).prop_map(|(session, lock, owner)| {
        ContenderIndex {
            session,
            lock,
            owner,
        }
    })
}

/// The writes of one transaction, each to a different key.
fn writes() -> impl Strategy<Value = Vec<(Key, Option<Write>)>> {
    let key = prop_oneof![
        2 => who().prop_map(Key::Native),
        1 => (0..OTHER_KEYS.len()).prop_map(Key::Other),
    ];
    let delay_until_ms = prop_oneof![Just(0u64), 1u64..60];
    let mark = prop_oneof![3 => Just(MARK), 1 => Just(0)];
    let value = (0u64..4, 0u64..60, delay_until_ms, mark).prop_map(
        |(request, wait_until_ms, delay_until_ms, mark)| LockContender {
            mark,
            request,
            wait_until_ms,
            delay_until_ms,
            delay_ms: wait_until_ms / 2,
            reentrant: wait_until_ms % 2 == 0,
            ..LockContender::default()
        },
    );
    let write = (prop::option::of(value), prop::option::of(0..SESSIONS))
        .prop_map(|(value, session)| Write { value, session });
    prop::collection::vec((key, prop::option::of(write)), 1..5).prop_map(|mut writes| {
        let mut keys = BTreeSet::new();
        writes.retain(|(key, _)| keys.insert(format!("{key:?}")));
        writes
    })
}

fn action() -> impl Strategy<Value = Action> {
    let wait_ms = prop_oneof![Just(None), Just(Some(0)), (1u64..30).prop_map(Some)];
    let delay_ms = prop_oneof![Just(0u64), 1u64..30];
    let how = (wait_ms, delay_ms, any::<bool>()).prop_map(|(wait_ms, delay_ms, reentrant)| {
        AcquireOptions {
            wait_ms,
            delay_ms,
            reentrant,
        }
    });
    let which = || {
        prop_oneof![
            1 => Just(IdChoice::None),
            4 => Just(IdChoice::Fresh),
            1 => (0u64..4).prop_map(IdChoice::Again),
        ]
    };
    let lag = || prop_oneof![2 => Just(None), 1 => (0u64..5).prop_map(Some)];
    let number = || {
        (which(), lag(), any::<bool>(), prop::bool::weighted(0.05)).prop_map(
            |(which, lag, leaves_one, is_old)| RequestSpec {
                which,
                lag,
                leaves_one,
                is_old,
            },
        )
    };
    let off = || prop_oneof![4 => Just(0u64), 1 => 1u64..3];
    let reason = prop_oneof![Just(EndReason::Closed), Just(EndReason::Expired)];
    prop_oneof![
        8 => (who(), number(), how)
            .prop_map(|(who, number, how)| Action::Acquire { who, number, how }),
        6 => (who(), number(), off(), prop::option::of(0u64..3))
            .prop_map(|(who, number, off, back)| Action::Release { who, number, off, back }),
        2 => (who(), 0u64..5).prop_map(|(who, back)| Action::Cancel { who, back }),
        1 => (0..SESSIONS, 0u64..4)
            .prop_map(|(session, back)| Action::Attach { session, back }),
        1 => (0..LOCKS.len(), prop::option::of(off()), any::<bool>())
            .prop_map(|(lock, off, skip_delay)| Action::Force { lock, off, skip_delay }),
        2 => writes().prop_map(Action::Txn),
        1 => (0..SESSIONS, reason).prop_map(|(session, reason)| Action::End { session, reason }),
        3 => (0u64..15).prop_map(|ms| Action::Pass { ms }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn lock_commands_match_a_model_with_a_list_of_contenders(
        actions in prop::collection::vec(action(), 1..80),
    ) {
        let mut world = World::new();
        for action in &actions {
            world.step(action);
        }
    }
}
