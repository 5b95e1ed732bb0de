//! Lists of locks and their contenders.

use bytes::Bytes;
use conclave_core::{
    ids::{Revision, SessionId},
    limits,
    machine::View,
    page::Page,
};

use super::{
    QueryResult,
    contenders::{Contenders, is_lock_key},
    mode::Mode,
    mutex::AT_LEAST,
    rules::{companion_of, is_candidate, live},
    sets::Standing,
    ticket::Ticket,
    value,
};
use crate::{name::owner_of, permissions::read_keys};

/// A lock with its contenders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    /// The lock's name.
    pub name: String,
    /// The first holder, or the former holder during a lock-delay.
    pub holder: Contender,
    /// The others that share the lock, in order. They are limited together with `waiters`.
    pub other_holders: Vec<Contender>,
    /// The total number of other holders.
    pub other_holders_total: usize,
    /// The waiters, in order. A response lists at most `limits::LIST_WAITERS_MAX` across all locks.
    pub waiters: Vec<Contender>,
    /// The total number of waiters. Beyond those listed, a response counts at most
    /// `limits::LIST_COUNTED_MAX` across all locks.
    pub waiters_total: usize,
}

/// A listed contender: a holder, leader or waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    /// The contender's key.
    pub key: Bytes,
    /// The session that the key is bound to, if any. For a lock-delay, the former holder's.
    pub session: Option<SessionId>,
    /// The display name of that session, while it is alive.
    pub session_name: String,
    /// The owner inside the session.
    pub owner: String,
    /// The token it has or will have.
    pub token: Revision,
    /// For a holder, the time since its grant; otherwise since its request. 0 if not known.
    pub since_ms: u64,
    /// 0 for a holder, and 1 for the first waiter.
    pub place: usize,
    /// The remaining lock-delay of a former holder. `None` for a real contender.
    pub delay_left_ms: Option<u64>,
    /// How many acquires share its position or grant.
    pub holds: usize,
    /// Whether it is a native candidate.
    pub is_candidate: bool,
    /// How it holds or wants the lock.
    pub mode: Mode,
    /// Whether it holds the lock. At place 0, it blocks others even if it does not.
    pub standing: Standing,
}

/// How many more contenders one response may list and count.
pub(crate) struct ListBudget {
    shown: usize,
    counted: usize,
}

impl ListBudget {
    pub(crate) fn new() -> Self {
        Self {
            shown: limits::LIST_WAITERS_MAX,
            counted: limits::LIST_COUNTED_MAX,
        }
    }

    /// The longest queue whose length [`Self::list`] would return in full.
    fn len_max(&self) -> usize {
        self.shown + self.counted
    }

    /// Lists a queue of this length and returns the length, both capped by the remaining budget.
    pub(crate) fn list<'a>(
        &mut self,
        contenders: &Contenders,
        view: View<'_>,
        queue: impl Iterator<Item = (usize, &'a Ticket)>,
        len: usize,
    ) -> (Vec<Contender>, usize) {
        let shown = queue.take(self.shown);
        let shown: Vec<Contender> = shown
            .map(|(place, ticket)| listed(contenders, view, ticket, place))
            .collect();
        self.shown -= shown.len();
        let others = len.saturating_sub(shown.len()).min(self.counted);
        self.counted -= others;
        let total = shown.len() + others;
        (shown, total)
    }
}

/// How far into a queue to look for an ordinary key. Each failed acquire pays for that search, and
/// a key that is further back moves up as the contenders before it leave.
const SEARCHED_MAX: usize = 64;

impl Contenders {
    /// An ordinary key near the front of a lock's queue. Nobody behind it gets the lock.
    pub(crate) fn blocking_key(&self, view: View<'_>, lock: &Bytes) -> Option<Bytes> {
        let mut keys = self.queue(lock).take(SEARCHED_MAX).map(|it| &it.waiter.key);
        keys.find(|key| !is_lock_key(live(view.keyspace.get(key))))
            .cloned()
    }

    /// The lock-delay of a lock's minimum hold. Only the holder can be before it.
    pub(super) fn minimum_hold(&self, lock: &Bytes) -> Option<&Ticket> {
        let mut front = self.queue(lock).take(2);
        front.find(|it| it.waiter.key.ends_with(AT_LEAST) && self.is_delay(it))
    }
}

/// Describes a queued contender.
pub(crate) fn listed(
    contenders: &Contenders,
    view: View<'_>,
    ticket: &Ticket,
    place: usize,
) -> Contender {
    let keyspace = view.keyspace;
    let now = view.now;
    let record = live(keyspace.get(&ticket.waiter.key));
    let session = record.lease.and_then(|id| view.sessions.get(id));
    let delay = value::delay(record);
    let delay_left_ms = delay
        .as_ref()
        .map(|delay| delay.delay_until_ms.saturating_sub(now));
    let companion = companion_of(contenders, keyspace, &record.key);
    let is_candidate = is_candidate(keyspace, &record.key);
    let value = value::native_or_lost(record);
    let asked = value.as_ref().map(|value| value.asked_ms);
    let asked = companion.map(|campaign| campaign.asked_ms).or(asked);
    let standing = contenders.standing(ticket);
    let granted = view.system.history().held_since_ms(record.create_revision);
    let since_ms = match granted.filter(|_| standing == Standing::Holds) {
        Some(granted) => view.date_ms().saturating_sub(granted),
        None => asked.map_or(0, |asked| now.saturating_sub(asked)),
    };
    Contender {
        key: record.key.clone(),
        session: value::session_of(record),
        session_name: session.map(|it| it.name.clone()).unwrap_or_default(),
        owner: owner_of(&record.key),
        token: record.create_revision,
        since_ms,
        place,
        delay_left_ms,
        holds: value.map_or(1, |value| value::acquire_ids(&value).count()),
        is_candidate,
        mode: contenders.mode(ticket),
        standing,
    }
}

/// Returns the named lock, or a page of locks sorted by name, without owned slots.
pub(crate) fn locks(
    contenders: &Contenders,
    view: View<'_>,
    name: Option<String>,
    after: String,
    limit: usize,
) -> QueryResult {
    let mut room = ListBudget::new();
    let info = |first| lock_info(contenders, view, first, &mut room);
    if let Some(name) = name {
        let first = contenders.first(&Bytes::from(name));
        let locks = first.map(info).into_iter().collect();
        return QueryResult::Locks {
            locks,
            next: None,
            skipped: 0,
        };
    }
    let limit = match limit {
        0 => limits::LIST_LOCKS_MAX,
        limit => limit.min(limits::LIST_LOCKS_MAX),
    };
    let page = Page::read(contenders.firsts_after(after.into()), limit, |first| {
        !contenders.is_owned_slot(first) && read_keys(&view.reader, &first.lock_name()).is_ok()
    });
    QueryResult::Locks {
        locks: page.shown.into_iter().map(info).collect(),
        next: page.next.map(Ticket::lock_name),
        skipped: page.skipped,
    }
}

fn lock_info(
    contenders: &Contenders,
    view: View<'_>,
    first: &Ticket,
    room: &mut ListBudget,
) -> LockInfo {
    let lock = first.lock();
    let others = || contenders.admitted(&lock).skip(1).map(|ticket| (0, ticket));
    // Count only as many holders as can be listed. If there are more, no budget is left for the waiters
    // anyway.
    let sharing = others().take(room.len_max()).count();
    let (other_holders, other_holders_total) = room.list(contenders, view, others(), sharing);
    let minimum_hold = contenders.minimum_hold(&lock);
    let queue = (1..).zip(
        contenders
            .waiters(&lock)
            .filter(|it| Some(*it) != minimum_hold),
    );
    let hidden = minimum_hold.is_some_and(|it| !contenders.is_admitted(it));
    let waiting = contenders.queue_len(&lock) - 1 - sharing - usize::from(hidden);
    let (waiters, waiters_total) = room.list(contenders, view, queue, waiting);
    LockInfo {
        name: first.lock_name(),
        holder: listed(contenders, view, first, 0),
        other_holders,
        other_holders_total,
        waiters_total,
        waiters,
    }
}
