//! Clients that take locks in all modes and in sets, etcd clients that contend for the same locks,
//! and the parties of barriers.

use std::time::Duration;

use conclave_client::{
    Compare, Error, Get, KeyRange, Lease, LockGuard, LockRequest, LockSpec, Put, Session, SortBy,
    Txn, Watch,
};
use tokio::time::{sleep, timeout};

use super::{Call, Caller, LOCK_US};
use crate::real::{
    generations::{PARTIES, Party},
    history::Completion,
    holders::{Hold, Mode},
};

const LOCKS: [&str; 3] = ["shared-a", "shared-b", "shared-c"];

const SHARED: &str = "acquire-shared";
const SEMAPHORE: &str = "acquire-permits";
const EXCLUSIVE: &str = "acquire-exclusive";
const SET: &str = "acquire-set";
const DOWNGRADE: &str = "downgrade";
const ETCD: &str = "acquire-etcd";
const BARRIER: &str = "barrier";

/// The operations that must succeed at least once in a run.
pub(crate) const REQUIRED: [&str; 7] =
    [SHARED, SEMAPHORE, EXCLUSIVE, SET, DOWNGRADE, ETCD, BARRIER];

/// The locks of one request.
type Locks = Vec<(&'static str, Mode)>;

impl Caller {
    /// Acquires, holds and releases one or more locks. Returns whether the client was served.
    pub(super) async fn share_locks(&mut self) -> bool {
        let Some(session) = self.session().await else {
            return false;
        };
        let locks = self.choose_locks();
        let operation = match locks[..] {
            [(_, Mode::Shared)] => SHARED,
            [(_, Mode::Semaphore { .. })] => SEMAPHORE,
            [(_, Mode::Exclusive)] => EXCLUSIVE,
            _ => SET,
        };
        let value = |token: &str| format!("[[{}] {token}]", described(&locks));
        let call = self.call(operation, &value("nil"));
        let request = request(&session, &locks);
        let time_limit = self.time_limit();
        let result = match self.rng.below(100) {
            0..15 => Some(request.try_now().await),
            15..60 => Some(request.wait(time_limit).await),
            _ => timeout(time_limit, request).await.ok(),
        };
        match result {
            Some(Ok(guard)) => {
                let value = value(&guard.token().to_string());
                let when = self.returned(call, Completion::Ok, "ok", &value);
                self.hold_all(&locks, &guard, when).await;
                self.release_all(guard).await
            }
            other => {
                self.gave_up(call, other.and_then(Result::err), &value("nil"));
                false
            }
        }
    }

    fn choose_locks(&mut self) -> Locks {
        let (first, step) = (self.rng.index(LOCKS.len()), 1 + self.rng.index(2));
        let count = [1, 1, 1, 1, 2, 3][self.rng.index(6)];
        let names = (0..count).map(|nth| LOCKS[(first + nth * step) % LOCKS.len()]);
        names.map(|name| (name, self.choose_mode())).collect()
    }

    fn choose_mode(&mut self) -> Mode {
        match self.rng.below(100) {
            0..20 => Mode::Exclusive,
            20..45 => Mode::Shared,
            _ => Mode::Semaphore {
                permits: [1, 1, 2][self.rng.index(3)],
                limit: [2, 3][self.rng.index(2)],
            },
        }
    }

    /// A timeout that is sometimes short enough to race with the response.
    fn time_limit(&mut self) -> Duration {
        let most_ms = if self.rng.chance(100_000) { 50 } else { 3_000 };
        Duration::from_millis(self.rng.between(1, most_ms))
    }

    /// Simulates work under a lock.
    async fn pause(&mut self) {
        let long = self.rng.chance(5_000);
        let pause_us = self.rng.below(if long { 1_500_000 } else { 20_000 });
        sleep(Duration::from_micros(pause_us)).await;
    }

    /// Records a call that failed, or that was dropped.
    fn gave_up(&mut self, call: Call, error: Option<Error>, value: &str) {
        match error {
            Some(error) => self.failed(call, &error, value),
            None => self.returned(call, Completion::Info, "withdrawn", value),
        };
    }

    /// Extends a hold to now, unless the grant has no time left.
    fn confirm(&self, hold: &mut Hold, remaining: impl Fn() -> Duration) {
        let now_us = self.world.history.now_us();
        if !remaining().is_zero() {
            hold.until_us = now_us;
        }
    }

    async fn hold_all(&mut self, locks: &Locks, guard: &LockGuard, when: (u64, u64)) {
        let (first, mode) = locks[0];
        let mut hold = begun(mode, guard.token(), when, when.1);
        self.pause().await;
        self.confirm(&mut hold, || guard.remaining());
        if mode == Mode::Exclusive && self.rng.chance(500_000) {
            hold.downgraded_us = Some(self.downgrade(guard).await);
            self.pause().await;
        }
        if self.rng.chance(200_000) {
            let (name, _) = locks[self.rng.index(locks.len())];
            let is_denied = matches!(self.client.check(name, hold.token).await, Ok(false));
            if is_denied && !guard.remaining().is_zero() {
                self.world.denied(hold.token, "its check failed");
            }
        }
        self.confirm(&mut hold, || guard.remaining());
        self.world.held(first, hold);
        // A downgrade affects only the first lock.
        hold.downgraded_us = None;
        for &(name, mode) in &locks[1..] {
            self.world.held(name, Hold { mode, ..hold });
        }
    }

    /// Returns when the downgrade began.
    async fn downgrade(&mut self, guard: &LockGuard) -> u64 {
        let value = format!("[\"{}\" {}]", guard.name(), guard.token());
        let call = self.call(DOWNGRADE, &value);
        let result = guard.downgrade().await;
        self.finished(call, result, (guard.session(), guard.token()), &value);
        call.called_us
    }

    async fn release_all(&mut self, guard: LockGuard) -> bool {
        if self.rng.chance(50_000) {
            // Dropping the guard releases the locks in the background.
            return true;
        }
        let (session, token) = (guard.session().clone(), guard.token());
        let value = format!("[\"{}\" {token}]", guard.name());
        let call = self.call("release", &value);
        let result = guard.release().await;
        self.finished(call, result, (&session, token), &value)
    }

    /// Records a holder's call, which must not be rejected while its session is alive.
    fn finished(
        &mut self,
        call: Call,
        result: Result<(), Error>,
        (session, token): (&Session, u64),
        value: &str,
    ) -> bool {
        let Err(error) = result else {
            self.returned(call, Completion::Ok, "ok", value);
            return true;
        };
        self.failed(call, &error, value);
        if matches!(error, Error::NotHolder { .. }) && !session.remaining().is_zero() {
            let how = format!("its {} was rejected", call.operation);
            self.world.denied(token, &how);
        }
        false
    }

    /// Holds a lock as etcd's libraries do. Returns whether the client was served.
    pub(super) async fn lock_as_etcd(&mut self) -> bool {
        // A new lease each time, whose end removes the key after any failure.
        let Ok(lease) = self.client.lease(Duration::from_secs(3)).await else {
            return false;
        };
        let name = LOCKS[self.rng.index(LOCKS.len())];
        let value = format!("[\"{name}\" nil]");
        let call = self.call(ETCD, &value);
        let time_limit = self.time_limit();
        let (token, queued_us) = match timeout(time_limit, self.acquire_as_etcd(name, &lease)).await
        {
            Ok(Ok(granted)) => granted,
            other => {
                self.gave_up(call, other.ok().and_then(Result::err), &value);
                return false;
            }
        };
        let when = self.returned(call, Completion::Ok, "ok", &format!("[\"{name}\" {token}]"));
        let mut hold = begun(Mode::Exclusive, token, when, queued_us);
        self.pause().await;
        self.confirm(&mut hold, || lease.remaining());
        self.world.held(name, hold);
        self.client.kv().delete(key_of(name, &lease)).await.is_ok()
    }

    /// Joins the queue and waits to be its oldest key. Returns the token, and when it was queued.
    pub(super) async fn acquire_as_etcd(
        &self,
        name: &str,
        lease: &Lease,
    ) -> Result<(u64, u64), Error> {
        let (kv, key) = (self.client.kv(), key_of(name, lease));
        let absent = Compare::create_revision(&key).equals(0);
        let put = Put::new(key, "").lease(lease.id());
        let created = kv.txn(Txn::when([absent]).then([put])).await?.revision;
        let queued_us = self.world.history.now_us();
        let queue = KeyRange::prefix(format!("{name}/"));
        loop {
            let ahead = Get::new(queue.clone()).create_revisions(0, created);
            let found = kv.get(ahead.descending(SortBy::CreateRevision)).await?;
            match &found.kvs[..] {
                [own] if own.create_revision == created => {
                    return Ok((created.cast_unsigned(), queued_us));
                }
                [own, previous, ..] if own.create_revision == created => {
                    let deletion = Watch::new(&previous.key).no_puts();
                    let deletion = deletion.from_revision(found.revision + 1);
                    self.client.watch(deletion).await?.next().await?;
                }
                _ => return Err(Error::LeaseNotFound),
            }
        }
    }

    /// Waits at a barrier. Returns whether it opened.
    pub(super) async fn meet(&mut self) -> bool {
        let Some(session) = self.session().await else {
            return false;
        };
        // A new name keeps old waits with unknown outcomes from explaining missing parties.
        let name = format!("barrier/{}", self.world.history.now_us() / LOCK_US);
        let barrier = session.barrier(&name, PARTIES);
        self.pause().await;
        let value = format!("[\"{name}\" nil]");
        let call = self.call(BARRIER, &value);
        let time_limit = self.time_limit();
        let result = if self.rng.chance(900_000) {
            Some(barrier.wait_for(time_limit).await)
        } else {
            timeout(time_limit, barrier.wait()).await.ok()
        };
        let Some(Ok(opened)) = result else {
            let error = result.and_then(Result::err);
            if !matches!(error, Some(Error::WaitTimedOut)) {
                self.world.may_have_arrived(&name, call.called_us);
            }
            self.gave_up(call, error, &value);
            return false;
        };
        let value = format!("[\"{name}\" {} {}]", opened.generation, opened.index);
        let (called_us, returned_us) = self.returned(call, Completion::Ok, "ok", &value);
        let party = Party {
            generation: opened.generation,
            index: opened.index,
            called_us,
            returned_us,
        };
        self.world.passed(&name, party);
        true
    }
}

/// A hold that is not yet confirmed.
fn begun(mode: Mode, token: u64, (called_us, since_us): (u64, u64), queued_us: u64) -> Hold {
    Hold {
        mode,
        token,
        called_us,
        queued_us,
        since_us,
        downgraded_us: None,
        until_us: since_us,
    }
}

fn request(session: &Session, locks: &Locks) -> LockRequest {
    let first = match locks[0] {
        (name, Mode::Exclusive) => session.lock(name),
        (name, Mode::Shared) => session.lock(name).shared(),
        (name, Mode::Semaphore { permits, limit }) => {
            session.lock(name).limit(limit).permits(permits)
        }
    };
    let others = locks[1..].iter().map(|&(name, mode)| match mode {
        Mode::Exclusive => LockSpec::exclusive(name),
        Mode::Shared => LockSpec::shared(name),
        Mode::Semaphore { permits, limit } => LockSpec::semaphore(name, permits, limit),
    });
    others.fold(first, LockRequest::with)
}

fn described(locks: &Locks) -> String {
    let each = locks.iter().map(|(name, mode)| match mode {
        Mode::Exclusive => format!("[\"{name}\" :exclusive]"),
        Mode::Shared => format!("[\"{name}\" :shared]"),
        Mode::Semaphore { permits, limit } => format!("[\"{name}\" {permits} {limit}]"),
    });
    Vec::from_iter(each).join(" ")
}

pub(super) fn key_of(name: &str, lease: &Lease) -> String {
    format!("{name}/{:x}", lease.id())
}
