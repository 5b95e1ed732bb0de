//! Tests shared locks, semaphores and sets against a naive model, together with everything else
//! that can share their queues or touch their keys.

mod checks;
mod model;

use bytes::Bytes;
use conclave_core::{
    apply_version::APPLY_VERSION_LATEST,
    ids::SessionId,
    limits::REQUEST_NUMBER_MAX,
    machine::{Outcome, WaiterId},
    replica::{AnswerBody, SessionEventBody},
    session::EndReason,
    state::Applied,
};
use conclave_primitives::{
    Coordinator,
    contention::{Command, Event, LossReason, Mode, Rejection, Reply},
    coordinator::command,
};
use conclave_proto::internal::{
    AttachSession, CloseSession, DeleteRange, ElectCampaign, Guard, GuardedWrite, LockAcquire,
    LockAcquireSet, LockCancel, LockDowngrade, LockForceRelease, LockRelease, LockSpec, Operation,
    Put, Request, Txn, WithdrawRequest, command::Body, guarded_write::Write, operation,
};
use proptest::{prelude::*, sample::Index};

use self::model::{Accepted, Companion, Effect, Model, NOT_HOLDER, Response, Value, Who};
use crate::harness::{Driver, lock_event, lock_result};

const LOCKS: [&str; 3] = ["a", "a/b", "c"];
const SESSIONS: usize = 4;
const REASON: &str = "stuck";

/// A lock, a session and an owner.
type Slot = (usize, usize, &'static str);

#[derive(Clone, Copy, Debug)]
struct Terms {
    wait_ms: Option<u64>,
    delay_ms: u64,
    is_reentrant: bool,
}

#[derive(Clone, Debug)]
enum Action {
    /// One mode per lock, counting on from the slot's.
    Acquire(Slot, Vec<Mode>, Terms),
    /// Acquires an existing key again, in its mode.
    Reenter(Index),
    AcquirePlain(Slot),
    Campaign(Slot, Option<u64>),
    /// A request on an existing key, or on a key of its set that may be gone.
    On(Index, Option<Index>, Verb),
    Withdraw(Index),
    /// Keeps the waits whose bit is set.
    Attach(usize, u64),
    End(usize, EndReason),
    Txn(Vec<Edit>),
    Pass(u64),
}

#[derive(Clone, Copy, Debug)]
enum Verb {
    /// Undoes this acquire, or the newest.
    Release(Option<Index>),
    Cancel(Index),
    Downgrade,
    Force {
        has_token: bool,
        skip_delay: bool,
    },
    Guard {
        allow_shared: bool,
    },
}

#[derive(Clone, Debug)]
enum Edit {
    Delete(Index),
    /// Writes an existing key, or the slot's. The lease is the session that many after the key's
    /// own. The value is a copy of a key's, or plain.
    Put(Option<Index>, Slot, Option<usize>, Option<Index>),
}

struct Session {
    id: SessionId,
    secret: Bytes,
    attachment: u64,
}

struct World {
    driver: Driver,
    model: Model,
    /// The model before the current command.
    before: Model,
    sessions: Vec<Session>,
    ended: Vec<(SessionId, EndReason)>,
    /// The last request ID, of any session.
    number: u64,
    waits: Vec<(SessionId, u64, WaiterId)>,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            driver: Driver::at_version(APPLY_VERSION_LATEST),
            model: Model::default(),
            before: Model::default(),
            sessions: Vec::new(),
            ended: Vec::new(),
            number: 0,
            waits: Vec::new(),
        };
        world.sessions = (0..SESSIONS).map(|_| world.open()).collect();
        world
    }

    fn open(&mut self) -> Session {
        self.number += 1;
        let secret = Bytes::from(u128::from(self.number).to_be_bytes().to_vec());
        Session {
            id: self.driver.open("s", secret.clone()).unwrap(),
            secret,
            attachment: 1,
        }
    }

    fn who(&self, (lock, session, owner): Slot) -> Who {
        Who {
            lock: LOCKS[lock % LOCKS.len()],
            session: self.sessions[session].id,
            owner,
        }
    }

    fn end_of(&self, session: SessionId) -> Option<EndReason> {
        let ended = self.ended.iter().find(|(id, _)| *id == session);
        ended.map(|(_, reason)| *reason)
    }

    fn request(&self, session: SessionId, number: u64) -> Option<Request> {
        let live = self.sessions.iter().find(|it| it.id == session);
        Some(Request {
            number,
            attachment: live.map_or(0, |it| it.attachment),
            ..Request::default()
        })
    }

    /// What a server assigns to a request without an ID.
    fn tag(&self) -> u64 {
        REQUEST_NUMBER_MAX + self.number
    }

    fn deadline(&self, wait_ms: Option<u64>) -> Option<u64> {
        wait_ms.map(|ms| self.model.now + ms + 1)
    }

    fn step(&mut self, action: &Action) {
        self.number += 1;
        self.model.revision = self.driver.state.keyspace().revision() + 1;
        self.before = self.model.clone();
        match *action {
            Action::Acquire((lock, session, owner), ref modes, terms) => {
                let locks = (lock..).map(|lock| self.who((lock, session, owner)));
                let locks: Vec<_> = locks.zip(modes.iter().copied()).collect();
                self.acquire(&locks, terms);
            }
            Action::Reenter(key) => self.reenter(key),
            Action::AcquirePlain(slot) => self.acquire_plain(self.who(slot)),
            Action::Campaign(slot, wait_ms) => self.campaign(self.who(slot), wait_ms),
            Action::On(key, member, verb) => self.on(key, member, verb),
            Action::Withdraw(wait) => self.withdraw(wait),
            Action::Attach(slot, kept) => self.attach(slot, kept),
            Action::End(slot, reason) => self.end(slot, reason),
            Action::Txn(ref edits) => self.txn(edits),
            Action::Pass(ms) => self.pass(ms),
        }
        // A copied value can have a deadline in the past.
        if self.model.due().is_some() {
            self.pass(0);
        }
        checks::all(&self.driver.state, &self.model);
    }

    fn acquire(&mut self, locks: &[(Who, Mode)], mut terms: Terms) {
        // A shared try does not count on the waiters that its own former key lets in.
        let is_awaited = |who| self.model.get(who).is_some_and(|it| it.is_awaited());
        let has_waiters = |who: &Who| {
            let mut keys = self.model.keys.iter().filter(|it| it.who.lock == who.lock);
            keys.any(|it| it.who != *who && !self.model.holds(it))
        };
        if locks
            .iter()
            .any(|(who, mode)| mode.is_shared() && is_awaited(*who) && has_waiters(who))
        {
            terms.wait_ms = terms.wait_ms.filter(|ms| *ms != 0);
        }
        let Who { session, owner, .. } = locks[0].0;
        let (number, tag) = match self.number % 5 {
            0 => (0, self.tag()),
            _ => (self.number, 0),
        };
        let hold = number + tag;
        let value = Value {
            holds: vec![hold],
            is_reentrant: terms.is_reentrant && locks.len() == 1,
            delay_ms: terms.delay_ms,
            wait_until: self.deadline(terms.wait_ms),
            delay_until: None,
        };
        let keys = Vec::from_iter(locks.iter().map(|(who, _)| *who));
        let expected = self.model.asking(&keys, value.is_reentrant, |it| {
            it.acquire(locks, &value, terms.wait_ms == Some(0))
        });
        let set = LockAcquireSet {
            locks: locks.iter().map(spec).collect(),
            session_id: session.0,
            owner: owner.to_owned(),
            request: self.request(session, number),
            tag,
            wait_ms: terms.wait_ms,
            delay_ms: terms.delay_ms,
            reentrant: value.is_reentrant,
            party: String::new(),
        };
        // Both commands must treat a single exclusive lock alike.
        let acquire = match locks {
            [(who, Mode::Exclusive)] if self.number.is_multiple_of(2) => {
                Command::LockAcquire(LockAcquire {
                    request: set.request,
                    tag,
                    wait_ms: set.wait_ms,
                    delay_ms: set.delay_ms,
                    reentrant: set.reentrant,
                    ..single(*who)
                })
            }
            _ => Command::LockAcquireSet(set),
        };
        self.contend(session, number, acquire, expected);
    }

    fn reenter(&mut self, key: Index) {
        let key = pick(&self.model.keys, key);
        let terms = Terms {
            wait_ms: None,
            delay_ms: 0,
            is_reentrant: true,
        };
        if let Some(key) = key.filter(|key| self.end_of(key.who.session).is_none()) {
            self.acquire(&[(key.who, key.mode)], terms);
        }
    }

    fn acquire_plain(&mut self, who: Who) {
        let companion = Companion {
            request: self.tag(),
            is_candidate: false,
            wait_until: None,
        };
        let expected = self
            .model
            .asking(&[who], false, |it| it.acquire_plain(who, companion));
        let acquire = LockAcquire {
            plain: true,
            tag: self.tag(),
            ..single(who)
        };
        self.contend(who.session, 0, Command::LockAcquire(acquire), expected);
    }

    fn campaign(&mut self, who: Who, wait_ms: Option<u64>) {
        let companion = Companion {
            request: self.number,
            is_candidate: true,
            wait_until: self.deadline(wait_ms),
        };
        let expected = self.model.asking(&[who], false, |it| {
            it.campaign(who, companion, wait_ms == Some(0))
        });
        let campaign = ElectCampaign {
            name: who.lock.to_owned(),
            session_id: who.session.0,
            owner: who.owner.to_owned(),
            request: self.request(who.session, self.number),
            wait_ms,
            ..ElectCampaign::default()
        };
        self.contend(
            who.session,
            self.number,
            Command::ElectCampaign(campaign),
            expected,
        );
    }

    fn contend(&mut self, session: SessionId, number: u64, request: Command, expected: Response) {
        if let (Ok(Accepted::Waits(place)), 1..) = (&expected, number) {
            self.waits.push((session, number, place.clone()));
        }
        self.run(command(request), &expected, None);
    }

    fn on(&mut self, key: Index, member: Option<Index>, verb: Verb) {
        let Some(key) = pick(&self.model.keys, key) else {
            return;
        };
        let who = member.and_then(|it| pick(&key.set, it)).unwrap_or(key.who);
        let holds = key.value.as_ref().map(|it| it.holds.clone());
        let holds = holds.unwrap_or_else(|| key.requests());
        let (name, owner) = (who.lock.to_owned(), who.owner.to_owned());
        let (session_id, token) = (who.session.0, key.token);
        let request = self.request(who.session, 0);
        let (request, expected) = match verb {
            Verb::Release(hold) => {
                let hold = hold.and_then(|it| pick(&holds, it)).unwrap_or(0);
                let release = LockRelease {
                    name,
                    session_id,
                    owner,
                    token,
                    hold,
                    request,
                };
                (
                    Command::LockRelease(release),
                    self.model.release(who, token, hold),
                )
            }
            Verb::Cancel(hold) => {
                let hold = pick(&holds, hold).unwrap_or(self.number);
                let cancel = LockCancel {
                    name,
                    session_id,
                    owner,
                    hold,
                    request,
                };
                let expected = match self.end_of(who.session) {
                    Some(reason) if (1..=REQUEST_NUMBER_MAX).contains(&hold) => {
                        Err(Rejection::SessionEnded(reason))
                    }
                    _ => self.model.cancel(who, hold),
                };
                (Command::LockCancel(cancel), expected)
            }
            Verb::Downgrade => {
                let downgrade = LockDowngrade {
                    name,
                    session_id,
                    owner,
                    token,
                    request,
                };
                (
                    Command::LockDowngrade(downgrade),
                    self.model.downgrade(who, token),
                )
            }
            Verb::Force {
                has_token,
                skip_delay,
            } => {
                return self.force(who.lock, token * u64::from(has_token), skip_delay);
            }
            Verb::Guard { allow_shared } => return self.guard(who.lock, token, allow_shared),
        };
        self.run(command(request), &expected, None);
    }

    fn force(&mut self, lock: &str, token: u64, skip_delay: bool) {
        let expected = self.model.force(lock, token, skip_delay);
        let force = Command::LockForceRelease(LockForceRelease {
            name: lock.to_owned(),
            reason: REASON.to_owned(),
            token,
            skip_delay,
        });
        let loss = LossReason::Forced(REASON.to_owned());
        self.run(command(force), &expected, Some(loss));
    }

    fn guard(&mut self, lock: &str, token: u64, allow_shared: bool) {
        let expected = match self.model.held_as(lock, token) {
            None => Err(NOT_HOLDER),
            Some(mode) if mode.is_shared() && !allow_shared => Err(Rejection::NotExclusive),
            Some(_) => Ok(Accepted::Done),
        };
        let name = lock.to_owned();
        let write = GuardedWrite {
            guard: Some(Guard {
                name,
                token,
                allow_shared,
            }),
            write: Some(Write::Txn(Txn::default())),
        };
        self.run(Body::GuardedWrite(write), &expected, None);
    }

    fn withdraw(&mut self, wait: Index) {
        let Some((session, number, place)) = pick(&self.waits, wait) else {
            return;
        };
        let key = self.before.keys.iter().find(|key| key.place() == place);
        self.model.remove(key.unwrap());
        let withdraw = WithdrawRequest {
            session_id: session.0,
            request: self.request(session, number),
        };
        self.run(Body::WithdrawRequest(withdraw), &Ok(Accepted::Done), None);
    }

    fn attach(&mut self, slot: usize, kept: u64) {
        let numbers = 1..self.number;
        let wanted: Vec<u64> = numbers.filter(|it| kept >> (it % 64) & 1 == 1).collect();
        let session = &mut self.sessions[slot];
        self.model.attach(session.id, &wanted);
        let attach = AttachSession {
            session_id: session.id.0,
            secret: session.secret.clone(),
            replaces: session.attachment,
            nonce: self.number,
            wanted,
        };
        session.attachment += 1;
        self.run(Body::AttachSession(attach), &Ok(Accepted::Done), None);
    }

    fn end(&mut self, slot: usize, reason: EndReason) {
        let Session { id, attachment, .. } = self.sessions[slot];
        let mut effects = Vec::new();
        if reason == EndReason::Closed {
            self.model.confirm_stops(id);
            effects = self.model.settle(&self.before, &Rejection::Cancelled, None);
            self.before = self.model.clone();
        }
        self.model.end(id, reason);
        self.ended.push((id, reason));
        self.waits.retain(|(session, ..)| *session != id);
        let step = match reason {
            EndReason::Expired => self.driver.expire(id),
            _ => self.driver.run(Body::CloseSession(CloseSession {
                session_id: id.0,
                attachment,
            })),
        };
        assert_eq!(response(step.outcome.map(|it| it.body)), Ok(Accepted::Done));
        let (why, loss) = (
            Rejection::SessionEnded(reason),
            LossReason::SessionEnded(reason),
        );
        effects.extend(self.model.settle(&self.before, &why, Some(&loss)));
        self.compare_effects(step.applied, effects);
        self.sessions[slot] = self.open();
    }

    fn txn(&mut self, edits: &[Edit]) {
        let (mut txn, mut written) = (Txn::default(), Vec::new());
        for edit in edits {
            let existing = |key| pick(&self.before.keys, key).map(|key| key.who);
            let who = match *edit {
                Edit::Delete(key) => existing(key),
                Edit::Put(key, slot, ..) => key.and_then(existing).or_else(|| Some(self.who(slot))),
            };
            // A transaction may write a key only once.
            if let Some(who) = who.filter(|who| !written.contains(who)) {
                written.push(who);
                let operation = Some(self.edit(who, edit));
                txn.success.push(Operation { operation });
            }
        }
        let loss = Some(LossReason::KeyDeleted);
        self.run(Body::Txn(txn), &Ok(Accepted::Done), loss);
    }

    fn edit(&mut self, who: Who, edit: &Edit) -> operation::Operation {
        let key = who.key();
        let Edit::Put(_, _, lease, source) = *edit else {
            self.model.delete(who);
            return operation::Operation::DeleteRange(DeleteRange {
                key,
                ..DeleteRange::default()
            });
        };
        let own = self.sessions.iter().position(|it| it.id == who.session);
        let lease = lease.map(|it| self.sessions[(own.unwrap_or(0) + it) % SESSIONS].id);
        // The model does not cover a key that has both a companion and a native value.
        let has_companion = self
            .before
            .get(who)
            .is_some_and(|it| it.companion.is_some());
        let source = source.filter(|_| !has_companion);
        let source = source.and_then(|it| pick(&self.before.keys, it));
        let stored = |key: &model::Key| self.driver.state.keyspace().get(&key.who.key());
        let value = source.as_ref().and_then(stored).map(|it| it.value.clone());
        self.model.put(who, lease, source.and_then(|it| it.value));
        operation::Operation::Put(Put {
            key,
            value: value.unwrap_or_default(),
            lease: lease.map_or(0, |it| it.0),
            ..Put::default()
        })
    }

    fn pass(&mut self, ms: u64) {
        self.model.now += ms;
        let mut expected = Vec::new();
        while let Some(key) = self.model.due() {
            let before = self.model.clone();
            self.model.delete(key.who);
            expected.extend(self.model.settle(&before, &Rejection::WaitTimedOut, None));
        }
        let applied = self.driver.pass(ms);
        self.compare_effects(applied, expected);
    }

    /// `loss` is why the command removes contenders; `None` if their clients gave up.
    fn run(&mut self, body: Body, expected: &Response, loss: Option<LossReason>) {
        let step = self.driver.run(body);
        assert_eq!(&response(step.outcome.map(|it| it.body)), expected);
        let wait_ended = match loss.clone() {
            None => Rejection::Cancelled,
            Some(loss) => Rejection::PlaceLost(loss),
        };
        let effects = self.model.settle(&self.before, &wait_ended, loss.as_ref());
        self.compare_effects(step.applied, effects);
    }

    fn compare_effects(&mut self, applied: Applied<Coordinator>, mut expected: Vec<Effect>) {
        let mut effects = Vec::new();
        for it in applied.resolved {
            self.waits.retain(|(.., place)| *place != it.place);
            effects.push(Effect::Resolved(it.place, lock_result(it.result)));
        }
        for it in applied.events {
            if let SessionEventBody::Machine(event) = it.body {
                let Event::GrantLost { grant, reason } = lock_event(event) else {
                    panic!("no grant was lost")
                };
                effects.push(Effect::Lost(it.session, grant.token, reason));
            }
        }
        for list in [&mut effects, &mut expected] {
            list.sort_by_cached_key(|effect| format!("{effect:?}"));
        }
        assert_eq!(effects, expected);
    }
}

fn pick<T: Clone>(from: &[T], index: Index) -> Option<T> {
    (!from.is_empty()).then(|| index.get(from).clone())
}

fn single(who: Who) -> LockAcquire {
    LockAcquire {
        name: who.lock.to_owned(),
        session_id: who.session.0,
        owner: who.owner.to_owned(),
        ..LockAcquire::default()
    }
}

fn spec((who, mode): &(Who, Mode)) -> LockSpec {
    LockSpec {
        name: who.lock.to_owned(),
        shared: mode.is_shared(),
        permits: mode.permits(),
        limit: match mode {
            Mode::Semaphore { limit, .. } => *limit,
            Mode::Exclusive | Mode::Shared => 0,
        },
    }
}

fn response(outcome: Outcome<AnswerBody<Coordinator>>) -> Response {
    match outcome {
        Outcome::Waiting(place) => Ok(Accepted::Waits(place)),
        Outcome::Done(AnswerBody::Machine(result)) => match lock_result(result) {
            Ok(Reply::ForceReleased(it)) => Ok(Accepted::Forced(it.key, it.token)),
            Ok(Reply::Stopped(_)) => Ok(Accepted::Reply(Reply::Stopped(NOT_HOLDER.into()))),
            Err(Rejection::NotHolder { .. }) => Err(NOT_HOLDER),
            other => other.map(Accepted::Reply),
        },
        Outcome::Done(
            AnswerBody::Done | AnswerBody::Txn(Ok(_)) | AnswerBody::SessionAttached { .. },
        ) => Ok(Accepted::Done),
        Outcome::Done(other) => panic!("unexpected response: {other:?}"),
    }
}

fn slot() -> impl Strategy<Value = Slot> {
    let owner = prop_oneof![4 => Just(""), 1 => Just("o")];
    (0..LOCKS.len(), 0..SESSIONS, owner)
}

fn index() -> impl Strategy<Value = Index> {
    any::<Index>()
}

fn verb() -> impl Strategy<Value = Verb> {
    prop_oneof![
        4 => prop::option::of(index()).prop_map(Verb::Release),
        2 => index().prop_map(Verb::Cancel),
        2 => Just(Verb::Downgrade),
        2 => (prop::bool::weighted(0.8), prop::bool::weighted(0.3))
            .prop_map(|(has_token, skip_delay)| Verb::Force { has_token, skip_delay }),
        1 => any::<bool>().prop_map(|allow_shared| Verb::Guard { allow_shared }),
    ]
}

fn action() -> impl Strategy<Value = Action> {
    let semaphore = |(permits, more)| Mode::Semaphore {
        permits,
        limit: permits + more,
    };
    let mode = || {
        let semaphore = (1..3u32, 0..3u32).prop_map(semaphore);
        prop_oneof![Just(Mode::Exclusive), Just(Mode::Shared), semaphore]
    };
    let modes = prop_oneof![
        prop::collection::vec(mode(), 1),
        prop::collection::vec(mode(), 1..=3)
    ];
    let wait_ms =
        || prop_oneof![3 => Just(None), 1 => Just(Some(0)), 2 => (1..20u64).prop_map(Some)];
    let terms = (wait_ms(), prop_oneof![Just(0), 1..20u64], any::<bool>()).prop_map(
        |(wait_ms, delay_ms, is_reentrant)| Terms {
            wait_ms,
            delay_ms,
            is_reentrant,
        },
    );
    let maybe = || prop::option::of(index());
    let lease = prop_oneof![2 => Just(Some(0)), 1 => Just(Some(1)), 1 => Just(None)];
    let edit = prop_oneof![
        index().prop_map(Edit::Delete),
        (maybe(), slot(), lease, maybe())
            .prop_map(|(key, slot, lease, source)| Edit::Put(key, slot, lease, source)),
    ];
    let reason = prop_oneof![Just(EndReason::Closed), Just(EndReason::Expired)];
    prop_oneof![
        20 => (slot(), modes, terms)
            .prop_map(|(slot, modes, terms)| Action::Acquire(slot, modes, terms)),
        3 => index().prop_map(Action::Reenter),
        1 => slot().prop_map(Action::AcquirePlain),
        1 => (slot(), wait_ms()).prop_map(|(slot, wait_ms)| Action::Campaign(slot, wait_ms)),
        18 => (index(), maybe(), verb())
            .prop_map(|(key, member, verb)| Action::On(key, member, verb)),
        1 => index().prop_map(Action::Withdraw),
        1 => (0..SESSIONS, any::<u64>()).prop_map(|(slot, kept)| Action::Attach(slot, kept)),
        2 => (0..SESSIONS, reason).prop_map(|(slot, reason)| Action::End(slot, reason)),
        4 => prop::collection::vec(edit, 1..4).prop_map(Action::Txn),
        4 => (0..12u64).prop_map(Action::Pass),
        1 => (0..12u64).prop_map(|ms| Action::Pass(model::STOPPING_MS - ms)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn the_holders_are_the_longest_prefix_of_each_queue_that_fits(
        actions in prop::collection::vec(action(), 1..100),
    ) {
        let mut world = World::new();
        for action in &actions {
            world.step(action);
        }
    }
}
