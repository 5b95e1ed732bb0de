//! Decides who leads an election next: the order of waiters, preemption, and transfer deadlines.
//!
//! Users want a candidate with a higher priority to lead next. But etcd clients and observers work
//! out the leader for themselves, as the key with the lowest create revision, and the revision that
//! deletes one leader's key elects the next. The server has no moment in which to pick a winner, so
//! it keeps the waiters sorted in advance.
//!
//! The only way to reorder keys is a *move*, which deletes a waiter's keys and creates them again,
//! at the back. The waiters at the start of the desired order stay for as long as their revisions
//! ascend, and all others move in the desired order. Here B and C have priority 1, and D has 5:
//!
//! ```text
//! revision   leader   waiters (with their create revisions)
//!    13      A:10     B:11  C:12  D:13     D campaigns
//!    14      A:10     C:12  D:13  B:14     B moves
//!    15      A:10     D:13  B:14  C:15     C moves
//! ```
//!
//! Each move takes its own revision, which keeps terms unique. One campaign can move every other
//! waiter, so an election with priorities is limited to 256 candidates.
//!
//! An etcd client remembers its create revision, and believes that it leads once all older keys are
//! gone. If B were one, its move would let both B and D lead after A. So a contender that is not
//! [certainly a native candidate](is_movable) is *pinned*: it never moves, and nobody overtakes it.
//!
//! **Rules.**
//! - A waiter that a transfer has chosen ranks first. Then the higher priority does, and then the
//!   earlier campaign. A [penalized](super::penalty) waiter has no priority.
//! - Sorting leaves the waiters in front of a pinned one alone, since a move would put them behind
//!   it.
//! - The first waiter starts a transfer if it has waited for its `preempt_after_ms`, and has a
//!   higher priority than a movable leader that no transfer chose.
//! - A leader that has not resigned at a transfer's deadline is forced out, with a lock-delay.
//!
//! **Invariants.** Between commands, a chosen waiter is first, and the waiters behind the last
//! pinned one are sorted if any candidate has a priority.
//!
//! See `docs/internals/decisions/succession.md`.

use std::cmp::Reverse;

use bytes::Bytes;
use conclave_core::{
    apply_version::FULL_LEADER_DELAY_SINCE,
    ids::{LogTime, Revision, SessionId},
    limits,
    machine::Context,
    planted,
    system::ForcedRelease,
};
use conclave_proto::internal::{Campaign, instance::Failure};

use super::{
    Contenders, Note,
    contenders::candidates::{Counts, is_movable, wait_of},
    instances::is_penalized,
    penalty::drop_slot,
    rules::{live, put_companion, remove_key},
    ticket::Ticket,
    timer_queue::TimerQueue,
    value,
};
use crate::name::{campaign_key, owner_of};

/// A request that a leader resign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepDown {
    /// The election.
    pub name: String,
    /// The leader's term.
    pub token: Revision,
    /// The time left until it is forced out; `None` for a slot that no transfer moves.
    pub within_ms: Option<u64>,
}

impl StepDown {
    /// The request to this candidate, if there is one.
    pub(super) fn of(ticket: &Ticket, campaign: &Campaign, now: LogTime) -> Option<Self> {
        // The deadline is one millisecond late; see `value::end_of`.
        let left = campaign.force_out_ms.saturating_sub(now + 1);
        campaign.step_down_ms.map(|_| Self {
            name: ticket.lock_name(),
            token: ticket.waiter.revision,
            within_ms: (campaign.force_out_ms != 0).then_some(left),
        })
    }
}

/// The reason that a leader learns if it is forced out.
pub(super) const DEADLINE_PASSED: &str = "the deadline of a transfer has passed";

pub(super) type Steps = TimerQueue<Step>;

#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    /// Send this waiter to the back.
    Move(Ticket),
    /// Start a transfer from this leader.
    Preempt(Ticket),
    ForceOut(Ticket),
    /// Delete the key of this leader, which has resigned. Only in apply version 8.
    Remove(Ticket),
}

impl Contenders {
    /// Determines the next step of an election whose queue has changed.
    #[inline]
    pub(super) fn plan_succession(&mut self, name: &Bytes) {
        if self.candidates.has_ranked() || !self.steps.is_empty() {
            self.plan_step(name);
        }
    }

    fn plan_step(&mut self, name: &Bytes) {
        let counts = self.candidates.counts(name).filter(|it| it.ranked != 0);
        let next = counts.and_then(|counts| match self.next_move(name, counts) {
            Some(waiter) => Some((0, Step::Move(waiter.clone()))),
            None => self.next_timer(name),
        });
        self.steps.set(name, next);
    }

    /// The campaign of a contender that is not pinned.
    pub(super) fn movable(&self, ticket: &Ticket) -> Option<&Campaign> {
        self.candidates.get(ticket).filter(|it| is_movable(it))
    }

    /// The priority with which a candidate waits.
    fn priority(&self, name: &[u8], campaign: &Campaign) -> u32 {
        if is_penalized(self.instances.of(name), campaign.instance) {
            planted!(KeepPriorityOnTheBench, campaign.priority, 0)
        } else {
            campaign.priority
        }
    }

    fn next_move(&self, name: &Bytes, counts: Counts) -> Option<&Ticket> {
        // An election this large has no priorities, and transfers only to its first waiter.
        if counts.movable > limits::RANKED_CANDIDATES_MAX {
            return None;
        }
        let movable = |ticket| Some((ticket, self.movable(ticket)?));
        let mut front = self.queue(name).skip(1).map_while(movable);
        // A corrupt snapshot can have two chosen waiters, which must not displace each other for ever.
        if let Some((first, _)) = front.next().filter(|(_, campaign)| !campaign.chosen)
            && front.any(|(_, campaign)| campaign.chosen)
        {
            return Some(first);
        }
        let backwards = self.waiters_backwards(name);
        let mut tail: Vec<_> = planted!(
            OvertakeAnEtcdCandidate,
            backwards.filter_map(movable).collect(),
            backwards.map_while(movable).collect()
        );
        tail.sort_by_cached_key(|(ticket, campaign)| {
            let priority = planted!(IgnorePriorities, 0, self.priority(name, campaign));
            let began = wait_of((*ticket).clone(), campaign);
            (!campaign.chosen, Reverse(priority), began)
        });
        // `tail` is in the desired order. Find the first waiter whose ticket is older than that of
        // its predecessor. It moves now, and the waiters after it follow in later steps.
        let misplaced = tail.windows(2).find(|pair| pair[1].0 < pair[0].0)?;
        Some(misplaced[1].0)
    }

    fn next_timer(&self, name: &Bytes) -> Option<(LogTime, Step)> {
        let leader = self.front(name)?;
        let leading = self.candidates.get(leader)?;
        if leading.resigned {
            return Some((0, Step::Remove(leader.clone())));
        }
        if let Some(asked_ms) = leading.step_down_ms {
            let due = planted!(ForceOutEarly, asked_ms + 1, leading.force_out_ms);
            return (leading.force_out_ms != 0).then(|| (due, Step::ForceOut(leader.clone())));
        }
        let next = self.candidates.get(self.queue(name).nth(1)?)?;
        let due = value::end_of(next.asked_ms, next.preempt_after_ms?);
        let yields =
            is_movable(leading) && !leading.chosen && leading.priority < self.priority(name, next);
        yields.then(|| (due, Step::Preempt(leader.clone())))
    }
}

pub(super) fn fire(contenders: &Contenders, context: &mut Context<'_>, step: &Step) -> Note {
    match step {
        Step::Move(waiter) => move_back(contenders, context, waiter),
        Step::Preempt(leader) => {
            let deadline = value::end_of(context.now(), limits::TRANSFER_WITHIN_MS_DEFAULT);
            ask_to_step_down(contenders, context, leader, deadline);
        }
        Step::ForceOut(leader) => {
            force_out(contenders, context, leader);
            return Note::Forced(DEADLINE_PASSED.to_owned());
        }
        Step::Remove(leader) => {
            remove_key(contenders, context, &leader.waiter.key);
            return Note::Released;
        }
    }
    Note::Kept
}

fn move_back(contenders: &Contenders, context: &mut Context<'_>, waiter: &Ticket) {
    let record = live(context.view().keyspace.get(&waiter.waiter.key));
    remove_key(contenders, context, &record.key);
    context
        .overlay
        .put_slices(&record.key, &record.value, record.lease);
    amend(contenders, context, waiter, |campaign| {
        campaign.original_revision = wait_of(waiter.clone(), campaign).revision;
    });
}

/// Asks a leader to resign before this deadline; 0 means none.
pub(super) fn ask_to_step_down(
    contenders: &Contenders,
    context: &mut Context<'_>,
    leader: &Ticket,
    deadline: LogTime,
) {
    let now = context.now();
    amend(contenders, context, leader, |campaign| {
        (campaign.step_down_ms, campaign.force_out_ms) = (Some(now), deadline);
    });
}

/// Rewrites the companion key of an indexed candidate.
pub(super) fn amend(
    contenders: &Contenders,
    context: &mut Context<'_>,
    candidate: &Ticket,
    change: impl FnOnce(&mut Campaign),
) {
    let key = &candidate.waiter.key;
    let mut campaign = *contenders.candidates.get(candidate).expect("a candidate");
    change(&mut campaign);
    let lease = live(context.view().keyspace.get(key)).lease;
    put_companion(context, campaign_key(key), &campaign, lease);
}

/// Removes a leader that has missed its deadline. It may still be stopping its work, so its key
/// stays as a lock-delay of one TTL.
fn force_out(contenders: &Contenders, context: &mut Context<'_>, leader: &Ticket) {
    let key = &leader.waiter.key;
    let record = live(context.view().keyspace.get(key));
    drop_slot(contenders, context, record, Failure::LostSlot);
    let session = record.lease.unwrap_or(SessionId::NONE);
    let ttl_ms = context.session(session).map_or(0, |it| it.ttl_ms);
    context.record_forced_release(ForcedRelease {
        session,
        token: leader.waiter.revision,
        lock: leader.lock_name(),
        owner: owner_of(key),
        reason: DEADLINE_PASSED.to_owned(),
    });
    let delay_ms = match context.view().system.apply_version() {
        FULL_LEADER_DELAY_SINCE.. => planted!(ShortenALeadersDelay, ttl_ms / 16, ttl_ms),
        _ => ttl_ms.min(limits::LOCK_DELAY_MS_MAX),
    };
    let delay = value::leader_delay(context.now(), delay_ms);
    // The companion key goes first. Otherwise, if its wait deadline equalled the end of the delay,
    // the index would remove the delay's timer together with that deadline.
    context.overlay.delete(&campaign_key(key));
    context.overlay.put_message(key, &delay, None);
}
