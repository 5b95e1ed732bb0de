//! The member's budget for bytes in flight between its clients and the node.
//!
//! Each [`Kind`] of use has a floor that the others cannot take, and all share the rest. Waiters
//! of one kind are served in order. `stall` takes the budget back from clients that do not read.
//! The node accounts for the share of watch events itself; see [`Budget::watch_bytes`].
//! `waiting` is a separate limit, on the number of blocked calls.

pub(crate) mod stall;
pub(crate) mod waiting;

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use conclave_core::replica::Failure;
use tokio::sync::oneshot;

use self::stall::Readers;

/// Messages up to this size, one HTTP/2 frame, bypass the budget, so that locks and renewals work
/// when it is used up. They are part of the cost of an open call, which a larger size would raise.
pub(crate) const SMALL_BYTES: usize = 16 << 10;
/// Waiters of one kind. Further ones are rejected. High, since a client such as Kubernetes lists
/// everything at once after a restart, and a waiter holds none of the budget.
const WAITING_MAX: usize = 65_536;
/// Watch events get 1/n of the budget. A small share suffices, since events that do not fit are
/// read from the history later.
const WATCH_DIVISOR: usize = 8;
/// The floor of each kind is 1/n of the rest: enough that no kind starves, while most of the budget
/// stays shared.
const FLOOR_DIVISOR: usize = 16;
/// How long the budget counts as contended after it rejected a request body. Such a request does
/// not wait, so this must span a few of the periodic checks for stalled clients.
const CONTENDED_FOR: Duration = Duration::from_secs(2);

/// What a reservation is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A request body.
    Request,
    /// The response to a read.
    Read,
    /// The response to a command, or a message of a stream.
    Result,
    /// Job bodies that were read from disk for a response.
    Bodies,
    /// Any response that exceeds a floor. It waits apart, so that it delays no smaller one.
    Large,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] = [
        Self::Request,
        Self::Read,
        Self::Result,
        Self::Bodies,
        Self::Large,
    ];

    /// The label in the metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Read => "read",
            Self::Result => "result",
            Self::Bodies => "bodies",
            Self::Large => "large",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Budget {
    bytes: usize,
    floor: usize,
    common: usize,
    ledger: Mutex<Ledger>,
    pub(crate) readers: Readers,
}

#[derive(Debug, Default)]
struct Ledger {
    used: [usize; Kind::ALL.len()],
    /// The part of `used` that is due to [`Reservation::try_grow`].
    optional: [usize; Kind::ALL.len()],
    waiting: [VecDeque<Waiter>; Kind::ALL.len()],
    /// When a request body was last rejected.
    rejected_at: Option<Instant>,
    rejections: u64,
}

#[derive(Debug)]
struct Waiter {
    bytes: usize,
    grant: oneshot::Sender<Reservation>,
}

/// The state of the budget, for the metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Report {
    pub(crate) bytes: usize,
    /// By [`Kind`].
    pub(crate) used: [usize; Kind::ALL.len()],
    /// By [`Kind`].
    pub(crate) waiting: [usize; Kind::ALL.len()],
    pub(crate) rejections: u64,
    pub(crate) evictions: u64,
}

impl Budget {
    pub(crate) fn new(bytes: u64) -> Arc<Self> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let rest = bytes - bytes / WATCH_DIVISOR;
        let floor = rest / FLOOR_DIVISOR;
        Arc::new(Self {
            bytes,
            floor,
            common: rest - Kind::ALL.len() * floor,
            ledger: Mutex::default(),
            readers: Readers::default(),
        })
    }

    /// The share of the events that watch streams have not sent yet.
    pub(crate) fn watch_bytes(&self) -> u64 {
        (self.bytes / WATCH_DIVISOR) as u64
    }

    /// The most that one kind can use. A larger response counts as this much, and so is alone.
    pub(crate) fn reservation_bytes_max(&self) -> usize {
        self.floor + self.common
    }

    /// Waits for room. The caller must hold no reservation for a response, or two could deadlock.
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        kind: Kind,
        bytes: usize,
    ) -> Result<Reservation, Failure> {
        let (kind, bytes) = self.classify(kind, bytes);
        let granted = {
            let mut ledger = self.ledger();
            if self.is_next(&ledger, kind, bytes) {
                return Ok(self.charge(&mut ledger, kind, bytes));
            }
            if ledger.waiting[kind as usize].len() >= WAITING_MAX {
                ledger.rejections += 1;
                return Err(Failure::Overloaded);
            }
            let (grant, granted) = oneshot::channel();
            ledger.waiting[kind as usize].push_back(Waiter { bytes, grant });
            granted
        };
        granted.await.map_err(|_| Failure::ShuttingDown)
    }

    /// Waits while the results of earlier commands do. A result cannot be dropped and produced
    /// again, so a command that may have a large one calls this first.
    pub(crate) async fn admit_command(self: &Arc<Self>) -> Result<(), Failure> {
        self.reserve(Kind::Result, 0).await.map(drop)
    }

    /// Reserves without waiting. A request without room counts as rejected. A response above the
    /// floor never gets room this way, since it can do with less.
    pub(crate) fn try_reserve(self: &Arc<Self>, kind: Kind, bytes: usize) -> Option<Reservation> {
        let (kind, bytes) = self.classify(kind, bytes);
        let mut ledger = self.ledger();
        if kind != Kind::Large && self.is_next(&ledger, kind, bytes) {
            return Some(self.charge(&mut ledger, kind, bytes));
        }
        if kind == Kind::Request {
            ledger.rejected_at = Some(Instant::now());
            ledger.rejections += 1;
        }
        None
    }

    /// Reserves even without room, for what must neither wait nor fail.
    pub(crate) fn force(self: &Arc<Self>, kind: Kind, bytes: usize) -> Reservation {
        let (kind, bytes) = self.classify(kind, bytes);
        self.charge(&mut self.ledger(), kind, bytes)
    }

    /// Whether somebody lacks room.
    pub(crate) fn is_contended(&self) -> bool {
        let ledger = self.ledger();
        ledger.waiting.iter().any(|queue| !queue.is_empty())
            || self.common_used(ledger.used) > self.common
            || ledger
                .rejected_at
                .is_some_and(|at| at.elapsed() < CONTENDED_FOR)
    }

    /// Forgets cancelled waiters, which may hold up smaller ones.
    pub(crate) fn prune(self: &Arc<Self>) {
        let mut ledger = self.ledger();
        for queue in &mut ledger.waiting {
            queue.retain(|waiter| !waiter.grant.is_closed());
        }
        self.grant(ledger);
    }

    pub(crate) fn report(&self) -> Report {
        let ledger = self.ledger();
        Report {
            bytes: self.bytes,
            used: ledger.used,
            waiting: ledger.waiting.each_ref().map(VecDeque::len),
            rejections: ledger.rejections,
            evictions: self.readers.evictions(),
        }
    }

    fn classify(&self, kind: Kind, bytes: usize) -> (Kind, usize) {
        match kind {
            Kind::Read | Kind::Result if bytes > self.floor => self.classify(Kind::Large, bytes),
            kind => (kind, bytes.min(self.reservation_bytes_max())),
        }
    }

    fn is_next(&self, ledger: &Ledger, kind: Kind, bytes: usize) -> bool {
        ledger.waiting[kind as usize].is_empty() && self.fits(ledger, kind, bytes)
    }

    fn fits(&self, ledger: &Ledger, kind: Kind, bytes: usize) -> bool {
        let mut used = ledger.used;
        used[kind as usize] += bytes;
        if kind == Kind::Large && ledger.used[Kind::Large as usize] == 0 {
            // The only large reservation does not count the requests, which may belong to calls that
            // wait behind this one.
            used[Kind::Request as usize] = 0;
        }
        // A steady flow of small reservations would never leave room for a large one.
        let large = Kind::Large as usize;
        let must_yield = used[large] == 0 && !ledger.waiting[large].is_empty();
        // A slow reader that took spare room must not take the floor from the others.
        let needed = used[kind as usize] - ledger.optional[kind as usize];
        needed <= self.floor || (self.common_used(used) <= self.common && !must_yield)
    }

    fn common_used(&self, used: [usize; Kind::ALL.len()]) -> usize {
        used.iter().map(|it| it.saturating_sub(self.floor)).sum()
    }

    fn charge(self: &Arc<Self>, ledger: &mut Ledger, kind: Kind, bytes: usize) -> Reservation {
        ledger.used[kind as usize] += bytes;
        Reservation {
            budget: Arc::clone(self),
            kind,
            bytes,
            optional: 0,
        }
    }

    /// Serves the waiters that fit.
    fn grant(self: &Arc<Self>, mut ledger: MutexGuard<'_, Ledger>) {
        let mut granted = Vec::new();
        for kind in Kind::ALL.into_iter().rev() {
            while let Some(Waiter { bytes, grant }) = ledger.waiting[kind as usize].pop_front() {
                if grant.is_closed() {
                    continue;
                }
                if !self.fits(&ledger, kind, bytes) {
                    ledger.waiting[kind as usize].push_front(Waiter { bytes, grant });
                    break;
                }
                granted.push((grant, self.charge(&mut ledger, kind, bytes)));
            }
        }
        // A waiter that has just left drops its reservation, which takes the lock.
        drop(ledger);
        for (grant, reservation) in granted {
            grant.send(reservation).ok();
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        // Ignore poisoning: nothing panics in the middle of an update.
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A part of the budget, returned on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    kind: Kind,
    bytes: usize,
    /// The part of `bytes` that is due to [`Reservation::try_grow`].
    optional: usize,
}

impl Reservation {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Replaces an estimate with the actual size, even without room.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let bytes = bytes.min(self.budget.reservation_bytes_max());
        if bytes == self.bytes {
            return;
        }
        let mut ledger = self.budget.ledger();
        ledger.used[self.kind as usize] -= self.bytes;
        ledger.used[self.kind as usize] += bytes;
        ledger.optional[self.kind as usize] -= self.optional.saturating_sub(bytes);
        (self.bytes, self.optional) = (bytes, self.optional.min(bytes));
        self.budget.grant(ledger);
    }

    /// Grows for something optional: only while half of the common part stays free.
    pub(crate) fn try_grow(&mut self, bytes: usize) -> bool {
        let mut ledger = self.budget.ledger();
        let is_spare = self.budget.common_used(ledger.used) + bytes <= self.budget.common / 2
            && ledger.waiting.iter().all(VecDeque::is_empty);
        if is_spare {
            ledger.used[self.kind as usize] += bytes;
            ledger.optional[self.kind as usize] += bytes;
            self.bytes += bytes;
            self.optional += bytes;
        }
        is_spare
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    /// Has floors of 70, and 770 in common.
    fn budget() -> Arc<Budget> {
        Budget::new(1_280)
    }

    #[test]
    fn each_kind_keeps_its_floor() {
        let budget = budget();
        let all = budget.force(Kind::Read, usize::MAX);
        assert_eq!((all.kind, all.bytes), (Kind::Large, 840));
        let floors = [Kind::Request, Kind::Read, Kind::Result];
        let held = floors.map(|kind| budget.try_reserve(kind, 70).unwrap());
        assert!(!budget.is_contended());
        assert!(floors.iter().all(|it| budget.try_reserve(*it, 1).is_none()));
        assert!(budget.is_contended());
        assert_eq!(budget.report().rejections, 1);
        drop((all, held));
        assert_eq!(budget.report().used, [0; 5]);
    }

    #[test]
    fn waiters_are_served_in_order_and_may_leave() {
        let budget = budget();
        let mut held = budget.force(Kind::Large, 730);
        let mut first = Box::pin(budget.reserve(Kind::Large, 500));
        let mut second = pin!(budget.reserve(Kind::Large, 100));
        let mut third = pin!(budget.reserve(Kind::Large, 300));
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        assert!((&mut third).now_or_never().is_none());
        drop(first);
        budget.prune();
        let _second = second.now_or_never().unwrap().unwrap();
        assert!((&mut third).now_or_never().is_none());
        held.resize(430);
        assert!(third.now_or_never().is_some());
    }

    #[test]
    fn small_reservations_do_not_starve_a_large_one() {
        let budget = budget();
        let _upload = budget.force(Kind::Request, 200);
        let reads = [70, 70].map(|bytes| budget.force(Kind::Read, bytes));
        let mut large = pin!(budget.reserve(Kind::Read, 830));
        assert!((&mut large).now_or_never().is_none());
        assert!(budget.try_reserve(Kind::Request, 200).is_none());
        drop(reads);
        assert!(large.now_or_never().is_some());
    }

    #[test]
    fn a_slow_reader_and_a_large_waiter_leave_the_floor_to_other_reads() {
        let budget = budget();
        let mut slow = budget.try_reserve(Kind::Read, 30).unwrap();
        assert!(slow.try_grow(370));
        let mut large = pin!(budget.reserve(Kind::Read, 830));
        assert!((&mut large).now_or_never().is_none());
        assert!(budget.try_reserve(Kind::Read, 40).is_some());
        drop(slow);
        assert!(large.now_or_never().is_some());
        assert_eq!(budget.ledger().optional, [0; 5]);
    }

    #[test]
    fn optional_growth_leaves_room_for_others() {
        let budget = budget();
        let mut read = budget.try_reserve(Kind::Read, 70).unwrap();
        assert!(read.try_grow(385));
        assert!(!read.try_grow(1));
        assert!(budget.try_reserve(Kind::Request, 455).is_some());
    }
}
