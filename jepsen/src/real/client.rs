//! The client workload. Each client is a task with its own connections and session, and runs one
//! operation at a time until the run ends.

pub(super) mod leading;
pub(super) mod sharing;

use std::{sync::Arc, time::Duration};

use conclave_client::{Client, Error, LockGuard, Session, SessionOptions};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    history::Completion,
    world::{Belief, World},
};
use crate::rng::Rng;

/// How long a lock is used before another replaces it. This limits the number of operations with an
/// unknown outcome per lock.
const LOCK_US: u64 = 20_000_000;
/// How often a visitor lists sessions, at most.
const LISTS: u64 = 3;
/// The number of clients for shared locks, barriers and the election, which come after the others.
pub(crate) const EXTRA: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Acquires locks and writes to the protected store.
    Worker,
    /// Opens, lists and closes sessions.
    Visitor,
    /// Lists locks.
    Reader,
    /// Requests timestamps.
    Timekeeper,
    /// Acquires locks in all modes, and sets of them.
    Sharer,
    /// Contends with the sharers through the etcd API.
    Etcd,
    /// Waits at barriers.
    Party,
    /// Campaigns with priorities.
    Candidate,
    /// Contends with those through the etcd API.
    EtcdCandidate,
    /// Lists the candidates, and transfers the leadership.
    Dispatcher,
}

#[derive(Debug)]
pub(crate) struct Caller {
    world: Arc<World>,
    index: usize,
    /// The total number of clients.
    count: usize,
    /// The process number in the history, which changes after each unknown outcome.
    process: u64,
    rng: Rng,
    client: Client,
    session: Option<Session>,
    /// Elements written so far.
    elements: u64,
}

/// An operation in progress.
#[derive(Clone, Copy, Debug)]
struct Call {
    operation: &'static str,
    called_us: u64,
}

/// A lock that is used for one epoch.
#[derive(Clone, Debug)]
struct Lock {
    key: u64,
    name: String,
}

impl Caller {
    pub(crate) fn new(
        world: &Arc<World>,
        index: usize,
        count: usize,
        rng: Rng,
    ) -> Result<Self, Error> {
        Ok(Self {
            world: Arc::clone(world),
            index,
            count,
            process: index as u64,
            rng,
            client: world.endpoints.client()?,
            session: None,
            elements: 0,
        })
    }

    /// Runs operations until the run ends, then closes the session.
    pub(crate) async fn work(mut self) {
        let role = match (self.index.checked_sub(self.count - EXTRA), self.index % 8) {
            (Some(0..4), _) => Role::Party,
            (Some(4..6), _) => Role::Etcd,
            (Some(6..14), _) => Role::Sharer,
            (Some(14), _) => Role::Dispatcher,
            (Some(15), _) => Role::EtcdCandidate,
            (Some(_), _) => Role::Candidate,
            (None, 0) => Role::Visitor,
            (None, 1) => Role::Reader,
            (None, 2) => Role::Timekeeper,
            (None, _) => Role::Worker,
        };
        while !self.world.is_stopping() {
            self.world.begins(self.index);
            let is_done = match role {
                Role::Worker => self.take_lock().await,
                Role::Visitor => self.visit().await,
                Role::Reader => self.read().await,
                Role::Timekeeper => self.take_timestamps().await,
                Role::Sharer => self.share_locks().await,
                Role::Etcd => self.lock_as_etcd().await,
                Role::Party => self.meet().await,
                Role::Candidate => self.campaign().await,
                Role::EtcdCandidate => self.campaign_as_etcd().await,
                Role::Dispatcher => self.dispatch().await,
            };
            self.world.ends(self.index, is_done);
            sleep(Duration::from_micros(self.rng.skewed(10_000))).await;
        }
        if let Some(session) = self.session.take() {
            // If no server responds, the session expires.
            session.close().await.ok();
        }
    }

    fn call(&self, operation: &'static str, value: &str) -> Call {
        let called_us = self.world.history.invoke(self.process, operation, value);
        Call {
            operation,
            called_us,
        }
    }

    /// Records the end of a call, and returns its times.
    fn returned(
        &mut self,
        call: Call,
        ending: Completion,
        how: &'static str,
        value: &str,
    ) -> (u64, u64) {
        let now_us = self.world.history.now_us();
        let Call {
            operation,
            called_us,
        } = call;
        self.world
            .history
            .complete(self.process, ending, operation, value, now_us);
        self.world.completed(operation, how, ending);
        if ending == Completion::Info {
            self.process += self.count as u64;
        }
        (called_us, now_us)
    }

    /// Returns the current session, or opens a new one.
    async fn session(&mut self) -> Option<Session> {
        let alive = self
            .session
            .take()
            .filter(|session| !session.remaining().is_zero());
        if alive.is_none() {
            self.session = self.open().await.map(|(session, _)| session);
        } else {
            self.session = alive;
        }
        self.session.clone()
    }

    async fn open(&mut self) -> Option<(Session, (u64, u64))> {
        if self.rng.chance(300_000) {
            // Use new connections, as a new process would.
            self.client = self.world.endpoints.client().ok()?;
        }
        let ttl = Duration::from_millis(self.rng.between(1_000, 4_000));
        let options = SessionOptions {
            ttl,
            name: format!("client {}", self.index),
            ..SessionOptions::default()
        };
        let call = self.call("open", "nil");
        match self.client.session(options).await {
            Ok(session) => {
                let value = format!("\"{:x}\"", session.id());
                let when = self.returned(call, Completion::Ok, "ok", &value);
                Some((session, when))
            }
            Err(error) => {
                self.failed(call, &error, "nil");
                None
            }
        }
    }

    fn failed(&mut self, call: Call, error: &Error, value: &str) -> (u64, u64) {
        let (ending, how) = match error {
            Error::LockHeld => (Completion::Fail, "held"),
            Error::WaitTimedOut => (Completion::Fail, "timed-out"),
            Error::SessionLost(_) => (Completion::Info, "session-lost"),
            Error::OutcomeUnknown { .. } => (Completion::Info, "unknown"),
            Error::PlaceLost { .. } | Error::NotHolder { .. } => (Completion::Info, "lost"),
            _ => (Completion::Fail, "failed"),
        };
        self.returned(call, ending, how, value)
    }

    fn lock(&mut self) -> Lock {
        let epoch = self.world.history.now_us() / LOCK_US;
        let index = self.rng.below(self.world.locks);
        Lock {
            key: epoch * self.world.locks + index,
            name: lock_name(epoch, index),
        }
    }

    /// Acquires, uses and releases one lock. Returns whether the client was served.
    async fn take_lock(&mut self) -> bool {
        let Some(session) = self.session().await else {
            return false;
        };
        let lock = self.lock();
        let call = self.call("acquire", &format!("[\"{}\" nil]", lock.name));
        let request = session.lock(&lock.name);
        let time_limit = Duration::from_millis(self.rng.between(50, 3_000));
        let result = match self.rng.below(100) {
            0..20 => Some(request.try_now().await),
            20..60 => Some(request.wait(time_limit).await),
            _ => timeout(time_limit, request).await.ok(),
        };
        let value = format!("[\"{}\" nil]", lock.name);
        match result {
            Some(Ok(guard)) => {
                let value = format!("[\"{}\" {}]", lock.name, guard.token());
                let when = self.returned(call, Completion::Ok, "granted", &value);
                self.world
                    .granted(lock.key, session.id(), guard.token(), when);
                self.hold(&lock, guard, when.1).await
            }
            Some(Err(error)) => {
                self.world
                    .not_granted(lock.key, session.id(), call.called_us);
                self.failed(call, &error, &value);
                // Only this error proves that a server is alive: a wait also times out without one.
                matches!(error, Error::LockHeld)
            }
            None => {
                self.world
                    .not_granted(lock.key, session.id(), call.called_us);
                self.returned(call, Completion::Info, "withdrawn", &value);
                false
            }
        }
    }

    /// Uses a lock and releases it. Returns whether that succeeded.
    async fn hold(&mut self, lock: &Lock, guard: LockGuard, since_us: u64) -> bool {
        if guard.remaining().is_zero() {
            // The grant came too late to be trusted.
            self.world.abandoned(lock.key, guard.token(), since_us);
            return false;
        }
        let mut belief = Belief {
            lock: lock.key,
            client: self.index,
            token: guard.token(),
            since_us,
            until_us: since_us,
        };
        for _ in 0..self.rng.between(1, 3) {
            self.write(lock, &guard).await;
            self.believe(&mut belief, &guard);
        }
        if self.rng.chance(300_000) {
            self.check(lock, &guard, belief.until_us).await;
            self.believe(&mut belief, &guard);
        }
        self.world.believed(belief);
        match self.rng.below(100) {
            // Drop the guard, which releases the lock in the background.
            0..5 => {
                self.world
                    .abandoned(lock.key, guard.token(), belief.until_us);
                true
            }
            // Close the session instead.
            5..10 => {
                self.world
                    .abandoned(lock.key, guard.token(), belief.until_us);
                match self.session.take() {
                    Some(session) => session.close().await.is_ok(),
                    None => true,
                }
            }
            _ => self.release(lock, guard, belief.until_us).await,
        }
    }

    /// Extends the interval in which the lock is known to be held.
    fn believe(&self, belief: &mut Belief, guard: &LockGuard) {
        let now_us = self.world.history.now_us();
        if !guard.remaining().is_zero() {
            belief.until_us = now_us;
        }
    }

    /// Does a read-modify-write on the protected store.
    async fn write(&mut self, lock: &Lock, guard: &LockGuard) {
        self.elements += 1;
        let element = (self.index as u64) << 32 | self.elements;
        let value = format!("[\"{}\" {} {element}]", lock.name, guard.token());
        let call = self.call("add", &value);
        let token = guard.token();
        let length = self.world.length(lock.key, token, self.index);
        let long = self.rng.chance(10_000);
        let pause_us = self.rng.below(if long { 1_500_000 } else { 8_000 });
        sleep(Duration::from_micros(pause_us)).await;
        let put = length.and_then(|length| {
            let what = (length, element);
            self.world.put(lock.key, token, self.index, what)
        });
        if put.is_ok() {
            self.returned(call, Completion::Ok, "ok", &value);
        } else {
            let trusts = !guard.remaining().is_zero();
            self.world.rejected(lock.key, token, trusts);
            self.returned(call, Completion::Fail, "fenced", &value);
        }
    }

    async fn check(&mut self, lock: &Lock, guard: &LockGuard, trusted_us: u64) {
        let token = guard.token();
        let call = self.call("check", &format!("[\"{}\" {token} nil]", lock.name));
        match self.client.check(&lock.name, token).await {
            Ok(holds) => {
                let value = format!("[\"{}\" {token} {holds}]", lock.name);
                let when = self.returned(call, Completion::Ok, "ok", &value);
                if holds {
                    self.world.holds(lock.key, token, when);
                } else if !guard.remaining().is_zero() {
                    let how = format!("its check failed (trusted at {trusted_us} us)");
                    self.world.denied(token, &how);
                }
            }
            Err(error) => {
                self.failed(call, &error, "nil");
            }
        }
    }

    async fn release(&mut self, lock: &Lock, guard: LockGuard, trusted_us: u64) -> bool {
        let token = guard.token();
        let session = guard.session().clone();
        let value = format!("[\"{}\" {token}]", lock.name);
        let call = self.call("release", &value);
        match guard.release().await {
            Ok(()) => {
                let when = self.returned(call, Completion::Ok, "ok", &value);
                self.world.released(lock.key, token, when);
                true
            }
            Err(error) => {
                self.world.abandoned(lock.key, token, trusted_us);
                self.failed(call, &error, &value);
                let is_denied = matches!(error, Error::NotHolder { .. });
                if is_denied && !session.remaining().is_zero() {
                    self.world.denied(token, "its release was rejected");
                }
                false
            }
        }
    }

    /// Opens a session, looks for it in lists, and closes it.
    async fn visit(&mut self) -> bool {
        let Some((session, opened)) = self.open().await else {
            return false;
        };
        let id = session.id();
        self.world.opened(id, opened);
        let mut trusted_us = opened.0;
        for _ in 0..self.rng.between(1, LISTS) {
            self.look_for(id).await;
            let now_us = self.world.history.now_us();
            if !session.remaining().is_zero() {
                trusted_us = now_us;
            }
        }
        let value = format!("\"{id:x}\"");
        let call = self.call("close", &value);
        let was_alive = !session.remaining().is_zero();
        let is_closed = match session.close().await {
            Ok(()) if was_alive => {
                let when = self.returned(call, Completion::Ok, "ok", &value);
                self.world.closed(id, when);
                true
            }
            Ok(()) => {
                self.returned(call, Completion::Info, "session-lost", &value);
                self.world.left(id, trusted_us);
                false
            }
            Err(error) => {
                self.failed(call, &error, &value);
                self.world.left(id, trusted_us);
                false
            }
        };
        self.look_for(id).await;
        is_closed
    }

    async fn look_for(&mut self, id: i64) {
        let call = self.call("sessions", &format!("[\"{id:x}\" nil]"));
        match self.client.sessions().await {
            Ok(sessions) => {
                let is_there = sessions.iter().any(|session| session.session_id == id);
                let value = format!("[\"{id:x}\" {is_there}]");
                let when = self.returned(call, Completion::Ok, "ok", &value);
                self.world.saw(id, is_there, when);
            }
            Err(error) => {
                self.failed(call, &error, "nil");
            }
        }
    }

    /// Reads the holder of one lock, or of all.
    async fn read(&mut self) -> bool {
        let one = self.lock();
        let epoch = one.key / self.world.locks;
        if self.rng.chance(500_000) {
            let call = self.call("holder", &format!("[\"{}\" nil]", one.name));
            let result = self.client.lock_info(&one.name).await;
            let result = result.map(|lock| lock.into_iter().collect());
            return self.saw_locks(call, result, vec![one]);
        }
        let call = self.call("holders", "nil");
        let result = self.client.locks().await;
        let locks = (0..self.world.locks).map(|index| Lock {
            key: epoch * self.world.locks + index,
            name: lock_name(epoch, index),
        });
        self.saw_locks(call, result, locks.collect())
    }

    /// Requests a batch of timestamps in one call, or single ones in concurrent calls.
    async fn take_timestamps(&mut self) -> bool {
        let known = self.world.highest_timestamp();
        if self.rng.chance(500_000) {
            let count = u32::try_from(self.rng.skewed(20_000)).expect("fits in u32");
            let got = self.client.timestamps(count.max(1)).await;
            return got.map(|got| self.world.got_timestamps(known, got)).is_ok();
        }
        let mut tasks = JoinSet::new();
        for _ in 0..self.rng.between(1, 64) {
            let client = self.client.clone();
            tasks.spawn(async move { client.timestamp().await });
        }
        let mut is_served = true;
        while let Some(Ok(got)) = tasks.join_next().await {
            match got {
                Ok(one) => self.world.got_timestamps(known, one..one + 1),
                Err(_) => is_served = false,
            }
        }
        is_served
    }

    fn saw_locks(
        &mut self,
        call: Call,
        result: Result<Vec<conclave_client::LockInfo>, Error>,
        locks: Vec<Lock>,
    ) -> bool {
        let found = match result {
            Ok(found) => found,
            Err(error) => {
                self.failed(call, &error, "nil");
                return false;
            }
        };
        let holders: Vec<Option<(u64, i64)>> = locks
            .iter()
            .map(|lock| {
                let info = found.iter().find(|info| info.name == lock.name)?;
                let holder = info.holder.as_ref()?;
                Some((holder.token, holder.session_id))
            })
            .collect();
        let pairs: Vec<String> = locks
            .iter()
            .zip(&holders)
            .map(|(lock, holder)| match holder {
                Some((token, _)) => format!("[\"{}\" {token}]", lock.name),
                None => format!("[\"{}\" nil]", lock.name),
            })
            .collect();
        let value = format!("[{}]", pairs.join(" "));
        let when = self.returned(call, Completion::Ok, "ok", &value);
        for (lock, holder) in locks.iter().zip(holders) {
            self.world.listed(lock.key, holder, when);
        }
        true
    }
}

fn lock_name(epoch: u64, index: u64) -> String {
    format!("lock/{index}/{epoch}")
}
