//! Checks an election with priorities and transfers, at every revision of the log.
//!
//! Priorities, deadlines and choices come from the commands, not from what the servers store. A
//! *move* creates a waiter's key again, and so sends it to the back. A candidate without a request
//! ID is *pinned*, since it would not notice a move.

use std::{cmp::Reverse, collections::BTreeMap};

use conclave_core::limits::TRANSFER_WITHIN_MS_DEFAULT;

use super::{Verdict, broken, one_holder::OneHolder};

const TERMS: &str = "terms_grow";
pub(crate) const BEST: &str = "best_candidate";
const MOVES: &str = "moves";
pub(crate) const EARLY: &str = "forced_early";
const TIMERS: &str = "succession_timers";
const TOLD: &str = "succession_told";

/// What a revision did to the election, or to the slots. A session has one candidate or member.
#[derive(Debug, Default)]
pub(crate) struct Change {
    /// The campaign that created a key.
    pub(crate) campaign: Option<Campaign>,
    /// The last state of each key that was written, by slot and session; `None` if it was deleted.
    pub(crate) keys: BTreeMap<(u32, i64), Option<Key>>,
    /// The sessions that ended, withdrew or left.
    pub(crate) gone: Vec<i64>,
    /// The tokens that were resigned.
    pub(crate) resigned: Vec<u64>,
    /// The tokens that an operator force-released.
    pub(crate) forced: Vec<u64>,
    /// How long a native holder among those gets to stop.
    pub(crate) stopping_ms: u64,
    /// The sessions whose close in this entry shows that their former holders have stopped.
    pub(crate) closed: Vec<i64>,
    /// The successor's session, and the time that the leader gets.
    pub(crate) transfers: Vec<(i64, u64)>,
    /// The tokens of `step_down` events.
    pub(crate) asked: Vec<u64>,
    /// The waits that ended: the revision at which each began, and its token if it won.
    pub(crate) resolved: Vec<(u64, Option<u64>)>,
    /// The tokens of `slot_granted` events.
    pub(crate) granted: Vec<u64>,
    /// A session that joined the slots, with its count.
    pub(crate) joined: Option<(i64, u32)>,
    pub(crate) draining: Vec<i64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Key {
    pub(crate) token: u64,
    /// It is bound to no session.
    pub(crate) is_delay: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Campaign {
    pub(crate) has_request_id: bool,
    pub(crate) priority: u32,
    pub(crate) preempt_after_ms: Option<u64>,
    pub(crate) wait_ms: Option<u64>,
    pub(crate) ttl_ms: u64,
}

impl Change {
    /// Whether a command or the end of a session gave up this key.
    pub(super) fn frees(&self, session: i64, token: u64) -> bool {
        let tokens = [&self.resigned, &self.forced];
        self.gone.contains(&session) || tokens.iter().any(|it| it.contains(&token))
    }

    /// Whether it ends the wait for a holder that was forced out. The expiry of its session does not
    /// show that it has stopped.
    pub(super) fn ends_delay(&self, session: i64, token: u64) -> bool {
        self.frees(0, token) || self.closed.contains(&session)
    }

    /// Whether an operator forces out the native holder of this token, and its successor must wait.
    pub(super) fn waits_for(&self, token: u64) -> bool {
        self.stopping_ms != 0 && self.forced.contains(&token)
    }
}

#[derive(Debug)]
pub(crate) struct Contender {
    pub(crate) session: i64,
    pub(crate) token: u64,
    /// Its first token.
    began: u64,
    began_ms: u64,
    /// `None` for a plain key.
    campaign: Option<Campaign>,
    is_chosen: bool,
    is_asked: bool,
    deadline_ms: Option<u64>,
    /// The end of its lock-delay, once it has been forced out.
    delay_until_ms: Option<u64>,
}

impl Contender {
    fn is_pinned(&self) -> bool {
        !self.campaign.is_some_and(|it| it.has_request_id)
    }

    fn priority(&self) -> u32 {
        self.campaign.map_or(0, |it| it.priority)
    }

    /// The lower one leads first.
    fn rank(&self) -> ((bool, Reverse<u32>), u64) {
        ((!self.is_chosen, Reverse(self.priority())), self.began)
    }

    /// When one of its campaign's durations has passed.
    fn after(&self, ms: impl Fn(Campaign) -> Option<u64>) -> Option<u64> {
        Some(self.began_ms + ms(self.campaign?)?)
    }
}

/// How often each situation occurred.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) moves: u64,
    pub(crate) moves_behind_pinned: u64,
    pub(crate) preemptions: u64,
    pub(crate) forced_out: u64,
    pub(crate) delays_cut_short: u64,
    pub(crate) chosen_elected: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Succession {
    /// What the clients believe, in real time.
    pub(crate) leaders: OneHolder,
    pub(crate) coverage: Coverage,
    /// By token.
    queue: Vec<Contender>,
    /// The session of each term.
    terms: BTreeMap<u64, i64>,
    /// The waiter that could have preempted the leader at the end of the last entry.
    preempting: Option<(u64, u64)>,
}

impl Succession {
    /// The leader or its lock-delay, and the waiters.
    pub(crate) fn queue(&self) -> &[Contender] {
        &self.queue
    }

    /// Checks the changes of an entry with this log time.
    pub(crate) fn entry(&mut self, now_ms: u64, changes: &BTreeMap<u64, Change>) -> Verdict {
        // One command can end several sessions, and the waiters are sorted only after the last.
        let mut may_be_unsorted = false;
        for change in changes.values() {
            let first = self.queue.first().map(|it| (0, it.session));
            if !may_be_unsorted && first.is_some_and(|it| change.keys.contains_key(&it)) {
                self.check_order()?;
            }
            may_be_unsorted |= self.waiters().any(|it| change.gone.contains(&it.session));
            self.change(now_ms, change)?;
        }
        self.check_order()?;
        self.check_timers(now_ms)
    }

    /// A client learns that its campaign has won.
    pub(crate) fn responded(&self, session: i64, token: u64) -> Verdict {
        if self.terms.get(&token) == Some(&session) {
            Ok(())
        } else {
            broken(TOLD, format!("session {session:x} never led in {token}"))
        }
    }

    fn waiters(&self) -> impl DoubleEndedIterator<Item = &Contender> {
        self.queue.iter().skip(1)
    }

    fn change(&mut self, now_ms: u64, change: &Change) -> Verdict {
        change
            .forced
            .iter()
            .for_each(|token| self.leaders.forced(*token));
        let first = self.queue.first().map(|it| it.token);
        for (&(_, session), key) in &change.keys {
            self.written(now_ms, session, *key, change)?;
        }
        if self.queue.first().map(|it| it.token) != first {
            self.elected(change)?;
        }
        let has_ended = |it: &&Contender| change.resolved.iter().any(|end| end.0 == it.began);
        if let Some(waiter) = self.waiters().find(has_ended) {
            return broken(TOLD, format!("{waiter:?} waits, but got a response"));
        }
        for (successor, within_ms) in &change.transfers {
            self.transfer(*successor, now_ms + within_ms);
        }
        change
            .asked
            .iter()
            .try_for_each(|token| self.asked(now_ms, *token))
    }

    fn written(&mut self, now_ms: u64, session: i64, key: Option<Key>, change: &Change) -> Verdict {
        let at = self.queue.iter().position(|it| it.session == session);
        if let Some(at) = at {
            match key {
                Some(key) if key.token == self.queue[at].token => {
                    let is_forced_out = key.is_delay && self.queue[at].delay_until_ms.is_none();
                    return if is_forced_out {
                        self.forced_out(now_ms, at, change)
                    } else {
                        Ok(())
                    };
                }
                Some(key) if change.campaign.is_none() => return self.moved(at, key.token),
                _ => self.removed(now_ms, at, change)?,
            }
        }
        self.queue.extend(key.map(|key| Contender {
            session,
            token: key.token,
            began: key.token,
            began_ms: now_ms,
            campaign: change.campaign,
            is_chosen: false,
            is_asked: false,
            deadline_ms: None,
            delay_until_ms: None,
        }));
        Ok(())
    }

    /// A waiter yields only to a better one, and falls behind a pinned one only for a transfer.
    fn moved(&mut self, at: usize, token: u64) -> Verdict {
        let mut moved = self.queue.remove(at);
        let behind = &self.queue[at..];
        let passes_pinned = behind.iter().any(Contender::is_pinned);
        let mut movable = behind.iter().take_while(|it| !it.is_pinned());
        let yields = movable.any(|it| it.rank() < moved.rank() && (it.is_chosen || !passes_pinned));
        if at == 0 || moved.is_pinned() || !yields {
            return broken(MOVES, format!("{moved:?} was moved behind {behind:?}"));
        }
        self.coverage.moves += 1;
        self.coverage.moves_behind_pinned += u64::from(passes_pinned);
        moved.token = token;
        self.queue.push(moved);
        Ok(())
    }

    fn forced_out(&mut self, now_ms: u64, at: usize, change: &Change) -> Verdict {
        let leader = &mut self.queue[at];
        if leader.deadline_ms.is_none_or(|it| now_ms < it) && !change.waits_for(leader.token) {
            return broken(EARLY, format!("{leader:?} was forced out at {now_ms} ms"));
        }
        leader.delay_until_ms = leader.campaign.map(|it| now_ms + it.ttl_ms);
        self.coverage.forced_out += 1;
        Ok(())
    }

    fn removed(&mut self, now_ms: u64, at: usize, change: &Change) -> Verdict {
        let it = self.queue.remove(at);
        let is_freed = match it.delay_until_ms {
            Some(_) => change.ends_delay(it.session, it.token) || change.campaign.is_some(),
            None if change.waits_for(it.token) && !it.is_pinned() => false,
            None => change.frees(it.session, it.token),
        };
        let due_ms = match at {
            0 => it.delay_until_ms,
            _ => it.after(|it| it.wait_ms),
        };
        if !is_freed && due_ms.is_none_or(|due_ms| now_ms < due_ms) {
            return broken(EARLY, format!("{it:?} lost its key at {now_ms} ms"));
        }
        if at > 0 && it.campaign.is_some() && !change.resolved.contains(&(it.began, None)) {
            return broken(TOLD, format!("{it:?} lost its place without a response"));
        }
        self.coverage.delays_cut_short += u64::from(is_freed && it.delay_until_ms.is_some());
        Ok(())
    }

    fn elected(&mut self, change: &Change) -> Verdict {
        let Some(leader) = self.queue.first() else {
            return Ok(());
        };
        if let Some((last, _)) = self.terms.range(leader.token..).next() {
            return broken(TERMS, format!("{leader:?} leads after term {last}"));
        }
        let won = (leader.began, Some(leader.token));
        if leader.campaign.is_some() && !change.resolved.contains(&won) {
            return broken(TOLD, format!("{leader:?} leads without a response"));
        }
        self.terms.insert(leader.token, leader.session);
        self.coverage.chosen_elected += u64::from(leader.is_chosen);
        Ok(())
    }

    fn transfer(&mut self, successor: i64, deadline_ms: u64) {
        if let Some((leader, waiters)) = self.queue.split_first_mut() {
            if leader.session == successor {
                leader.is_chosen = !leader.is_pinned();
                return;
            }
            leader.deadline_ms = Some(deadline_ms.min(leader.deadline_ms.unwrap_or(u64::MAX)));
            for waiter in waiters.iter_mut().filter(|it| it.session == successor) {
                waiter.is_chosen = !waiter.is_pinned();
            }
        }
    }

    /// Without a transfer, the first waiter must have preempted the leader.
    fn asked(&mut self, now_ms: u64, token: u64) -> Verdict {
        let preempts = self.preemption_ms().is_some_and(|it| it <= now_ms);
        let leader = self.queue.first_mut().filter(|it| it.token == token);
        match leader {
            Some(leader) if !leader.is_pinned() && (preempts || leader.deadline_ms.is_some()) => {
                self.coverage.preemptions += u64::from(preempts);
                leader
                    .deadline_ms
                    .get_or_insert(now_ms + TRANSFER_WITHIN_MS_DEFAULT);
                leader.is_asked = true;
                Ok(())
            }
            _ => {
                let what = format!("{token} was asked to step down at {now_ms} ms");
                broken(EARLY, format!("{what}: {:?}", self.queue))
            }
        }
    }

    /// When the first waiter may start a transfer.
    fn preemption_ms(&self) -> Option<u64> {
        let [leader, next, ..] = &self.queue[..] else {
            return None;
        };
        let is_leaving = leader.deadline_ms.or(leader.delay_until_ms).is_some();
        let yields = !leader.is_pinned() && !leader.is_chosen && !is_leaving;
        next.after(|it| it.preempt_after_ms)
            .filter(|_| yields && leader.priority() < next.priority())
    }

    /// A chosen waiter is next, and those behind the last pinned one are in order.
    fn check_order(&self) -> Verdict {
        let has_priorities = self
            .queue
            .iter()
            .any(|it| it.priority() != 0 && it.delay_until_ms.is_none());
        let backwards = Vec::from_iter(self.waiters().rev().take_while(|it| !it.is_pinned()));
        let is_sorted = backwards.is_sorted_by(|later, earlier| {
            if has_priorities {
                earlier.rank() < later.rank()
            } else {
                earlier.rank().0 <= later.rank().0
            }
        });
        if is_sorted && !self.waiters().skip(1).any(|it| it.is_chosen) {
            Ok(())
        } else {
            broken(BEST, format!("the waiters are unsorted: {:?}", self.queue))
        }
    }

    /// Timers fire at the start of an entry, but a command can make a preemption overdue.
    fn check_timers(&mut self, now_ms: u64) -> Verdict {
        let is_past = |due_ms: Option<u64>| due_ms.is_some_and(|it| it < now_ms);
        let preempting = is_past(self.preemption_ms());
        let preempting = preempting.then(|| (self.queue[0].token, self.queue[1].token));
        let was_preempting = std::mem::replace(&mut self.preempting, preempting);
        let Some(leader) = self.queue.first() else {
            return Ok(());
        };
        if leader.is_asked != leader.deadline_ms.is_some() {
            return broken(TOLD, format!("{leader:?} was not asked to step down"));
        }
        let is_late = preempting.is_some() && preempting == was_preempting
            || is_past(leader.delay_until_ms.or(leader.deadline_ms))
            || self.waiters().any(|it| is_past(it.after(|it| it.wait_ms)));
        if is_late {
            broken(TIMERS, format!("overdue at {now_ms} ms: {:?}", self.queue))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests;
