//! What the clients were told, and whether one cluster could have told them that.
//!
//! Two clusters need not look different: a clone has its original's IDs. But if a client of
//! 10.0.0.1 holds the lock from 2.0 s to 2.3 s, and one of 10.0.0.2 from 2.1 s, there were two. And
//! the writes of one of them are missing once the operator has kept only the other.
//!
//! So no two holds may overlap, and every server must show every acknowledged write. Where the
//! guarantees make an exception, the operator names the server and the time that it applies to.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use crate::checkers::{Verdict, broken};

/// A period on the harness's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) from: Instant,
    pub(super) until: Instant,
}

#[derive(Debug)]
struct Write {
    server: Ipv4Addr,
    key: String,
    /// From the request to the response.
    call: Span,
}

#[derive(Debug)]
struct Hold {
    server: Ipv4Addr,
    asked_at: Instant,
    /// When the client was entitled to the lock.
    held: Span,
}

/// The records of one episode.
#[derive(Debug, Default)]
pub(super) struct Records(Mutex<Lists>);

#[derive(Debug, Default)]
struct Lists {
    keys: u64,
    writes: Vec<Write>,
    holds: Vec<Hold>,
    exceptions: Vec<(Ipv4Addr, Span)>,
}

impl Records {
    pub(super) fn new_key(&self) -> String {
        let mut lists = self.lists();
        lists.keys += 1;
        format!("k{}", lists.keys)
    }

    pub(super) fn wrote(&self, server: Ipv4Addr, key: String, call: Span) {
        self.lists().writes.push(Write { server, key, call });
    }

    pub(super) fn held(&self, server: Ipv4Addr, asked_at: Instant, held: Span) {
        // The session may have expired before the grant arrived.
        if held.from < held.until {
            self.lists().holds.push(Hold {
                server,
                asked_at,
                held,
            });
        }
    }

    /// Makes the checks ignore the operations of a server that overlap the time from `from` to now.
    pub(super) fn excuse(&self, server: Ipv4Addr, from: Instant) {
        let until = Instant::now();
        self.lists().exceptions.push((server, Span { from, until }));
    }

    /// The servers that have acknowledged a write that was sent after `since`.
    pub(super) fn writers_since(&self, since: Instant) -> BTreeSet<Ipv4Addr> {
        let lists = self.lists();
        let writes = lists.writes.iter().filter(|it| it.call.from > since);
        writes.map(|it| it.server).collect()
    }

    /// The numbers of grants and of acknowledged writes.
    pub(super) fn counts(&self) -> (usize, usize) {
        let lists = self.lists();
        (lists.holds.len(), lists.writes.len())
    }

    /// Checks that the lock never had two holders.
    pub(super) fn one_holder(&self) -> Verdict {
        let lists = self.lists();
        let counts = |it: &&Hold| !lists.is_excused(it.server, it.asked_at, it.held.until);
        let mut holds = Vec::from_iter(lists.holds.iter().filter(counts));
        holds.sort_by_key(|it| it.held.from);
        // If any two overlap, so do two neighbours.
        let overlap = |pair: &&[&Hold]| pair[1].held.from < pair[0].held.until;
        holds.windows(2).find(overlap).map_or(Ok(()), |pair| {
            let (first, second) = (pair[0].server, pair[1].server);
            let what = format!("clients of {first} and {second} held the lock at once");
            broken("one_holder", what)
        })
    }

    /// Checks the keys that a server has returned to a read that was sent at `read_at`.
    pub(super) fn none_lost(
        &self,
        name: &str,
        keys: &BTreeSet<String>,
        read_at: Instant,
    ) -> Verdict {
        let lists = self.lists();
        let is_due = |it: &&Write| {
            it.call.until < read_at && !lists.is_excused(it.server, it.call.from, it.call.until)
        };
        let due = lists.writes.iter().filter(is_due);
        let lost = Vec::from_iter(due.filter(|it| !keys.contains(&it.key)));
        lost.first().map_or(Ok(()), |Write { server, key, .. }| {
            let count = lost.len();
            let what = format!("{name} lacks {count} writes, first {key} through {server}");
            broken("no_lost_write", what)
        })
    }

    fn lists(&self) -> MutexGuard<'_, Lists> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lists {
    fn is_excused(&self, server: Ipv4Addr, from: Instant, until: Instant) -> bool {
        let mut exceptions = self.exceptions.iter();
        exceptions.any(|(it, span)| *it == server && span.from <= until && from <= span.until)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const A: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const B: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    /// Makes spans from seconds after now.
    fn clock() -> impl Fn(u64, u64) -> Span {
        let now = Instant::now();
        move |from, until| Span {
            from: now + Duration::from_secs(from),
            until: now + Duration::from_secs(until),
        }
    }

    #[test]
    fn two_holders_are_rejected_unless_one_is_excused() {
        let (records, span) = (Records::default(), clock());
        let hold = |server, held: Span| records.held(server, held.from, held);
        hold(A, span(1, 2));
        hold(B, span(2, 5));
        assert_eq!(records.one_holder(), Ok(()));
        hold(A, span(3, 4));
        records.lists().exceptions.push((A, span(0, 2)));
        assert!(records.one_holder().is_err());
        records.lists().exceptions.push((A, span(3, 3)));
        assert_eq!(records.one_holder(), Ok(()));
    }

    #[test]
    fn a_read_must_show_the_writes_before_it_unless_they_are_excused() {
        let (records, span) = (Records::default(), clock());
        records.wrote(A, "k".to_owned(), span(1, 3));
        let read_at = |second| records.none_lost("a", &BTreeSet::new(), span(second, 9).from);
        assert_eq!(read_at(2), Ok(()));
        records.lists().exceptions.push((B, span(0, 9)));
        assert!(read_at(4).is_err());
        records.lists().exceptions.push((A, span(0, 2)));
        assert_eq!(read_at(4), Ok(()));
    }
}
