//! A naive model of locks: a list of keys, from which the holders are computed on every use.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{ids::SessionId, machine::WaiterId, session::EndReason};
use conclave_primitives::{
    Invalid,
    contention::{LossReason, Mode, Rejection, Reply, Standing},
    name::contender_key,
};

pub(super) const NOT_HOLDER: Rejection = Rejection::NotHolder { forced: None };

/// The TTL of the sessions, and so how long a holder that is forced out gets to stop.
pub(super) const STOPPING_MS: u64 = 10_000;

/// The parts of a contender's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Who {
    pub(super) lock: &'static str,
    pub(super) session: SessionId,
    pub(super) owner: &'static str,
}

#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) who: Who,
    pub(super) token: u64,
    pub(super) lease: Option<SessionId>,
    pub(super) mode: Mode,
    /// The requested keys of its set, if it is shared or one of several; otherwise empty.
    pub(super) set: Vec<Who>,
    /// `None` for any value that no native lock wrote.
    pub(super) value: Option<Value>,
    pub(super) companion: Option<Companion>,
    /// An etcd call has found it with a native value.
    pub(super) is_joined: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Value {
    pub(super) holds: Vec<u64>,
    pub(super) is_reentrant: bool,
    pub(super) delay_ms: u64,
    pub(super) wait_until: Option<u64>,
    pub(super) delay_until: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Companion {
    pub(super) request: u64,
    pub(super) is_candidate: bool,
    pub(super) wait_until: Option<u64>,
}

/// A response other than a rejection.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Accepted {
    Waits(WaiterId),
    Forced(Bytes, u64),
    Reply(Reply),
    /// Any response of core.
    Done,
}

pub(super) type Response = Result<Accepted, Rejection>;

#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Resolved(WaiterId, Result<Reply, Rejection>),
    Lost(SessionId, u64, LossReason),
}

#[derive(Clone, Default)]
pub(super) struct Model {
    /// Sorted by token and key.
    pub(super) keys: Vec<Key>,
    pub(super) now: u64,
    /// The revision of the next write.
    pub(super) revision: u64,
    /// The key that was last forced out under each token.
    forced: BTreeMap<u64, Who>,
}

impl Who {
    pub(super) fn key(self) -> Bytes {
        contender_key(self.lock, self.session, self.owner).unwrap()
    }
}

impl Key {
    pub(super) fn place(&self) -> WaiterId {
        let (revision, key) = (self.token, self.who.key());
        WaiterId { revision, key }
    }

    pub(super) fn is_own(&self) -> bool {
        self.lease == Some(self.who.session)
    }

    pub(super) fn native(&self) -> Option<&Value> {
        self.value.as_ref().filter(|_| self.is_own())
    }

    pub(super) fn delay(&self) -> Option<&Value> {
        let is_delay = |it: &&Value| self.lease.is_none() && it.delay_until.is_some();
        self.value.as_ref().filter(is_delay)
    }

    /// Whether it only waits for a holder that was forced out.
    pub(super) fn is_awaited(&self) -> bool {
        self.delay().is_some_and(|it| it.delay_ms == 0)
    }

    /// Whether it stands for its request in responses.
    pub(super) fn is_first(&self) -> bool {
        self.set.first().is_none_or(|first| *first == self.who)
    }

    pub(super) fn requests(&self) -> Vec<u64> {
        let native = || self.native().map(|value| value.holds.clone());
        let companion = self.companion.map(|it| vec![it.request]);
        companion.or_else(native).unwrap_or_default()
    }

    fn is(&self, other: &Key) -> bool {
        (self.who, self.token) == (other.who, other.token)
    }

    /// Whether both belong to one request.
    fn is_with(&self, other: &Key) -> bool {
        self.is(other) || (self.token == other.token && self.set.contains(&other.who))
    }

    pub(super) fn is_same_party(&self, other: &Key) -> bool {
        let party = |key: &Key| key.is_own().then_some((key.who.session, key.who.owner));
        self.is(other) || (self.is_own() && party(self) == party(other))
    }

    fn granted(&self) -> Reply {
        let (key, token) = (self.who.key(), self.token);
        Reply::Granted { key, token }
    }

    fn already_contends(&self) -> Response {
        Err(Rejection::AlreadyContending { token: self.token })
    }
}

impl Model {
    pub(super) fn get(&self, who: Who) -> Option<Key> {
        self.keys.iter().find(|key| key.who == who).cloned()
    }

    pub(super) fn queue(&self, lock: &str) -> impl Iterator<Item = &Key> {
        self.keys.iter().filter(move |key| key.who.lock == lock)
    }

    /// Whether the queue fits up to and including this key.
    pub(super) fn is_admitted(&self, key: &Key) -> bool {
        let ahead = self.queue(key.who.lock).take_while(|it| !it.is(key));
        let modes: Vec<Mode> = ahead.chain([key]).map(|it| it.mode).collect();
        let permits = |count| modes[..count].iter().map(|it| it.permits()).sum::<u32>();
        (0..modes.len()).all(|at| match modes[at] {
            Mode::Exclusive => modes.len() == 1,
            Mode::Shared => true,
            Mode::Semaphore { limit, .. } => permits(at + 1) <= limit,
        })
    }

    pub(super) fn standing(&self, key: &Key) -> Standing {
        let members = || self.keys.iter().filter(|it| it.is_with(key));
        let is_admitted = members().all(|it| self.is_admitted(it));
        match (self.is_whole(key), is_admitted) {
            (true, true) => Standing::Holds,
            (false, true) => Standing::Lost,
            (_, false) => Standing::Waits,
        }
    }

    /// Whether all keys of this key's request still contend.
    fn is_whole(&self, key: &Key) -> bool {
        let contends = |it: &&Key| it.is_with(key) && it.delay().is_none();
        self.keys.iter().filter(contends).count() == key.set.len().max(1)
    }

    pub(super) fn holds(&self, key: &Key) -> bool {
        self.standing(key) == Standing::Holds
    }

    pub(super) fn held_as(&self, lock: &str, token: u64) -> Option<Mode> {
        let holder = |key: &&Key| key.token == token && self.holds(key);
        self.queue(lock).find(holder).map(|key| key.mode)
    }

    /// Derives the effects of a command by comparing the keys before and after it.
    pub(super) fn settle(
        &mut self,
        before: &Model,
        wait_ended: &Rejection,
        loss: Option<&LossReason>,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        let requests = before.keys.iter().filter(|key| key.is_first());
        for key in requests.filter(|key| before.is_whole(key)) {
            if self.is_whole(key) {
                continue;
            }
            if !before.holds(key) {
                effects.push(Effect::Resolved(key.place(), Err(wait_ended.clone())));
                self.keys.retain(|it| it.set.is_empty() || !it.is_with(key));
            } else if let Some((session, loss)) = key.lease.zip(loss) {
                effects.push(Effect::Lost(session, key.token, loss.clone()));
            }
        }
        for key in self.keys.iter().filter(|key| key.is_first()) {
            let held = before.keys.iter().any(|it| it.is(key) && before.holds(it));
            if self.holds(key) && !held {
                effects.push(Effect::Resolved(key.place(), Ok(key.granted())));
            }
        }
        effects
    }

    /// The key whose wait or lock-delay ends first, if that is due.
    pub(super) fn due(&self) -> Option<Key> {
        let end = |key: &Key| match (key.delay(), key.companion) {
            (Some(delay), _) => delay.delay_until,
            _ if self.holds(key) || !self.is_whole(key) => None,
            (None, Some(companion)) => companion.wait_until,
            (None, None) => key.native()?.wait_until,
        };
        let timers = self.keys.iter().filter_map(|key| Some((end(key)?, key)));
        let first = timers.min_by_key(|(end, key)| (*end, key.who.lock))?;
        (first.0 <= self.now).then(|| first.1.clone())
    }

    fn change(&mut self, key: &Key) -> &mut Key {
        self.keys.iter_mut().find(|it| it.is(key)).unwrap()
    }

    pub(super) fn delete(&mut self, who: Who) {
        self.keys.retain(|key| key.who != who);
    }

    /// Deletes all keys of this key's request.
    pub(super) fn remove(&mut self, key: &Key) {
        self.keys.retain(|it| !it.is_with(key));
    }

    fn create(&mut self, who: Who, lease: Option<SessionId>, value: Option<Value>) -> Key {
        let key = Key {
            who,
            token: self.revision,
            lease,
            mode: Mode::Exclusive,
            set: Vec::new(),
            value,
            companion: None,
            is_joined: false,
        };
        self.keys.push(key.clone());
        self.keys.sort_by_cached_key(Key::place);
        key
    }

    /// Runs a request for these keys, which shows that their former holders have stopped.
    pub(super) fn asking(
        &mut self,
        keys: &[Who],
        is_reentrant: bool,
        request: impl FnOnce(&mut Self) -> Response,
    ) -> Response {
        let before = self.clone();
        let is_nested = |key: &Key| is_reentrant && key.delay().is_some_and(|it| it.is_reentrant);
        self.keys
            .retain(|it| !it.is_awaited() || !keys.contains(&it.who) || is_nested(it));
        request(self).inspect_err(|_| *self = before)
    }

    /// What precedes the close of a session.
    pub(super) fn confirm_stops(&mut self, session: SessionId) {
        let forced = Vec::from_iter(self.forced.values().filter(|it| it.session == session));
        self.keys
            .retain(|it| !(it.is_awaited() && forced.contains(&&it.who)));
    }

    pub(super) fn acquire(
        &mut self,
        locks: &[(Who, Mode)],
        value: &Value,
        is_try: bool,
    ) -> Response {
        let mut existing = locks.iter();
        if let Some((key, mode)) = existing.find_map(|it| Some((self.get(it.0)?, it.1))) {
            return self.reenter(&key, mode, value);
        }
        let (first, mode) = locks[0];
        let is_set = locks.len() > 1 || mode.is_shared();
        let set: Vec<Who> = locks.iter().filter(|_| is_set).map(|it| it.0).collect();
        for (who, mode) in locks {
            let wait_until = value.wait_until.filter(|_| *who == first);
            let value = Value {
                wait_until,
                ..value.clone()
            };
            let key = self.create(*who, Some(who.session), Some(value));
            let key = self.change(&key);
            (key.mode, key.set) = (*mode, set.clone());
        }
        self.queued(first, is_try)
    }

    fn queued(&mut self, who: Who, is_try: bool) -> Response {
        let key = self.get(who).unwrap();
        if is_try && !self.holds(&key) {
            self.remove(&key);
            return Err(Rejection::Held);
        }
        Ok(Accepted::Waits(key.place()))
    }

    fn reenter(&mut self, key: &Key, mode: Mode, value: &Value) -> Response {
        if self.holds(key) && key.mode.is_shared() && !mode.is_shared() {
            return Err(Invalid::Upgrade.into());
        }
        let is_reentrant = value.is_reentrant && key.native().is_some_and(|it| it.is_reentrant);
        if !(is_reentrant && self.holds(key) && key.mode == mode) {
            return key.already_contends();
        }
        let held = self.change(key).value.as_mut().unwrap();
        held.holds.extend(&value.holds);
        Ok(Accepted::Reply(key.granted()))
    }

    pub(super) fn campaign(&mut self, who: Who, companion: Companion, is_try: bool) -> Response {
        if let Some(key) = self.get(who) {
            return key.already_contends();
        }
        let key = self.create(who, Some(who.session), None);
        self.change(&key).companion = Some(companion);
        self.queued(who, is_try)
    }

    /// Acquires as etcd's lock service does.
    pub(super) fn acquire_plain(&mut self, who: Who, companion: Companion) -> Response {
        let key = match self.get(who) {
            Some(key)
                if key.delay().is_some()
                    || !key.set.is_empty()
                    || key.companion.is_some_and(|it| it.is_candidate) =>
            {
                return key.already_contends();
            }
            Some(key) if self.holds(&key) => {
                // No earlier call can be withdrawn any more.
                if let Some(companion) = &mut self.change(&key).companion {
                    companion.request = 0;
                }
                self.change(&key).is_joined |= key.native().is_some();
                return Ok(Accepted::Reply(key.granted()));
            }
            Some(key) => key,
            None => self.create(who, Some(who.session), None),
        };
        if !self.holds(&key) && key.native().is_none() {
            let key = self.change(&key);
            (key.companion, key.is_joined) = (Some(companion), false);
        }
        self.change(&key).is_joined |= key.native().is_some();
        Ok(Accepted::Waits(key.place()))
    }

    /// `hold` is the acquire to undo; 0 means the newest.
    pub(super) fn release(&mut self, who: Who, token: u64, hold: u64) -> Response {
        if let Some(key) = self.member(who, |key| key.token == token)
            && self.standing(&key) == Standing::Lost
        {
            self.remove(&key);
            return Ok(Accepted::Reply(Reply::ReleasedAfterLoss));
        }
        let is_undone = |key: &Key| match key.delay() {
            Some(delay) if hold == 0 => {
                !delay.is_reentrant || key.is_awaited() && delay.holds.len() == 1
            }
            Some(delay) => delay.holds.contains(&hold),
            None => hold == 0 || key.requests().contains(&hold),
        };
        let key = self.get(who).filter(|key| key.token == token);
        let key = key.filter(|key| self.standing(key) != Standing::Waits && is_undone(key));
        let key = key.ok_or(NOT_HOLDER)?;
        self.leave(&key, hold);
        Ok(Accepted::Reply(if key.is_awaited() {
            Reply::Stopped(NOT_HOLDER.into())
        } else {
            Reply::Released
        }))
    }

    /// A remaining key of a request for several locks, one of which `who` is or was.
    fn member(&self, who: Who, is_wanted: impl Fn(&Key) -> bool) -> Option<Key> {
        let is_member = |key: &&Key| key.set.len() > 1 && key.set.contains(&who) && is_wanted(key);
        self.keys.iter().find(is_member).cloned()
    }

    fn leave(&mut self, key: &Key, hold: u64) {
        match key.native().or_else(|| key.delay()).map(|it| &it.holds[..]) {
            Some([_, .., newest]) => {
                let undone = if hold == 0 { *newest } else { hold };
                let value = self.change(key).value.as_mut().unwrap();
                value.holds.retain(|it| *it != undone);
            }
            _ => self.remove(key),
        }
    }

    pub(super) fn cancel(&mut self, who: Who, hold: u64) -> Response {
        let is_asked = |key: &Key| key.value.as_ref().is_some_and(|it| it.holds == [hold]);
        if let Some(key) = self.member(who, is_asked) {
            self.remove(&key);
        } else if let Some(key) = self
            .get(who)
            .filter(|key| hold != 0 && key.requests().contains(&hold))
        {
            self.leave(&key, hold);
        }
        Ok(Accepted::Reply(Reply::Cancelled))
    }

    pub(super) fn downgrade(&mut self, who: Who, token: u64) -> Response {
        let key = self
            .get(who)
            .filter(|it| it.token == token && self.holds(it));
        let key = key.ok_or(NOT_HOLDER)?;
        if !key.mode.is_shared() {
            let has_the_record = |it: &Key| it.token == token && !it.set.is_empty();
            let is_taken = key.set.is_empty() && self.keys.iter().any(has_the_record);
            if is_taken || key.is_joined || key.native().is_none_or(|it| it.holds.len() > 1) {
                return Err(Invalid::Downgrade.into());
            }
            let key = self.change(&key);
            key.mode = Mode::Shared;
            if key.set.is_empty() {
                key.set.push(who);
            }
        }
        Ok(Accepted::Reply(Reply::Downgraded))
    }

    pub(super) fn force(&mut self, lock: &str, token: u64, skip_delay: bool) -> Response {
        let counts = |key: &&Key| self.is_admitted(key) && (skip_delay || key.delay().is_none());
        let admitted: Vec<Key> = self.queue(lock).filter(counts).cloned().collect();
        let key = match (&admitted[..], token) {
            ([], _) => return Err(Rejection::NotHeld),
            ([only], 0) => only,
            (_, 0) => return Err(Invalid::TokenNeeded.into()),
            (all, _) => all.iter().find(|it| it.token == token).ok_or(NOT_HOLDER)?,
        };
        if !key.is_own() && key.delay().is_none() {
            return Err(Rejection::NotHeld);
        }
        let was_granted = self.standing(key) != Standing::Waits;
        if was_granted {
            self.forced.insert(key.token, key.who);
        }
        self.lose(key, !skip_delay && was_granted, STOPPING_MS);
        Ok(Accepted::Forced(key.who.key(), key.token))
    }

    /// Deletes a key, or leaves its lock-delay.
    fn lose(&mut self, key: &Key, may_delay: bool, stopping_ms: u64) {
        let of_leader = key.companion.filter(|it| it.is_candidate).map(|_| Value {
            holds: vec![0],
            is_reentrant: false,
            delay_ms: 0,
            wait_until: None,
            delay_until: None,
        });
        let value = key.native().cloned().or(of_leader);
        let Some(value) = value.filter(|it| may_delay && it.delay_ms + stopping_ms != 0) else {
            return self.delete(key.who);
        };
        let value = Value {
            wait_until: None,
            delay_until: Some(self.now + value.delay_ms.max(stopping_ms) + 1),
            ..value
        };
        let key = self.change(key);
        key.companion = None;
        (key.lease, key.value, key.is_joined) = (None, Some(value), false);
    }

    pub(super) fn end(&mut self, session: SessionId, reason: EndReason) {
        let before = self.clone();
        for key in before.keys.iter().filter(|it| it.lease == Some(session)) {
            let was_granted = before.standing(key) != Standing::Waits;
            self.lose(key, was_granted && reason != EndReason::Closed, 0);
        }
    }

    pub(super) fn attach(&mut self, session: SessionId, wanted: &[u64]) {
        let before = self.clone();
        for key in before.keys.iter().filter(|it| it.lease == Some(session)) {
            let is_unwanted = key
                .requests()
                .first()
                .is_some_and(|it| !wanted.contains(it));
            match before.standing(key) {
                Standing::Waits if is_unwanted => self.remove(key),
                Standing::Lost => self.delete(key.who),
                _ => {}
            }
        }
    }

    pub(super) fn put(&mut self, who: Who, lease: Option<SessionId>, value: Option<Value>) {
        if let Some(old) = self.get(who) {
            let key = self.change(&old);
            key.companion.take_if(|_| lease != old.lease);
            key.is_joined &= lease == old.lease;
            (key.lease, key.value) = (lease, value.clone());
            if old.set.is_empty() && (old.delay().is_none() || key.delay().is_some()) {
                return;
            }
            self.delete(who);
        }
        self.create(who, lease, value);
    }

    /// What remains if every party that has all its locks releases them, until none can.
    pub(super) fn stuck(&self) -> Model {
        let mut rest = self.clone();
        loop {
            let can_finish = |key: &&Key| {
                let mut of_party = rest.keys.iter().filter(|it| it.is_same_party(key));
                of_party.all(|it| rest.is_admitted(it))
            };
            let Some(key) = rest.keys.iter().find(can_finish).cloned() else {
                return rest;
            };
            rest.keys.retain(|it| !it.is_same_party(&key));
        }
    }
}
