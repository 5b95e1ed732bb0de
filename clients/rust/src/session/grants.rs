//! A session's grants (locks and leaderships): which are held, and why others were lost. Responses
//! and events arrive on different streams, so the loss of a grant can arrive before the response
//! that grants it. After the event stream reconnects, and in renewals that follow an event, the
//! server lists the grants the session still holds; a missing one was lost in the meantime. Lists
//! and events arrive in any order. A request to step down can arrive early too. A slot has no
//! response at all: an event or a list grants it.

use std::collections::{BTreeMap, BTreeSet};

use conclave_proto::v1::Grant;
use tokio::sync::{mpsc, watch};

use crate::session_state::{LossReason, Micros};

/// The deadline of a request to step down that has none.
pub(crate) const NO_DEADLINE: Micros = Micros::MAX;

/// The grants of one session, by token.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    held: BTreeMap<u64, Held>,
    /// Losses that arrived before the corresponding grant responses.
    early: BTreeMap<u64, LossReason>,
    /// The same for requests to step down, with their deadlines.
    early_step_downs: BTreeMap<u64, Micros>,
    attached: Attached,
    /// The revision of the newest event or list.
    revision: u64,
    member: Option<Member>,
}

/// The member of slots that uses this session.
#[derive(Debug)]
struct Member {
    owner: String,
    highest_token: u64,
    slots: mpsc::UnboundedSender<Grant>,
}

#[derive(Debug)]
struct Held {
    /// The grant was made at or before this revision. The token shows only when the request was
    /// queued, not when it was granted.
    revision: u64,
    loss: Option<LossReason>,
    /// The number of guards that share the grant.
    guards: usize,
    /// For a leader: the deadline, once it is asked to step down. Each has its own channel, or a
    /// request for one slot would wake the tasks of all others.
    step_down: Option<watch::Sender<Option<Micros>>>,
}

/// The grants that the cluster listed, and the revision of that list.
#[derive(Debug, Default)]
struct Attached {
    revision: u64,
    tokens: BTreeSet<u64>,
}

impl Grants {
    /// Adds a grant from a response at this revision. It may already be lost.
    pub(crate) fn granted(&mut self, token: u64, revision: u64) {
        let early = self.early.remove(&token);
        let is_missing = self.attached.lacks(token, revision);
        let loss = early.or_else(|| is_missing.then_some(LossReason::KeyDeleted));
        if let Some(held) = self.held.get_mut(&token) {
            held.guards += 1;
            return;
        }
        let held = Held {
            revision,
            loss,
            guards: 1,
            step_down: None,
        };
        self.held.insert(token, held);
        if let Some(deadline) = self.early_step_downs.remove(&token) {
            self.step_down(token, deadline);
        }
    }

    /// Returns the slots that are granted to this owner from now on.
    pub(crate) fn slots_of(&mut self, owner: String) -> mpsc::UnboundedReceiver<Grant> {
        let (slots, receiver) = mpsc::unbounded_channel();
        self.member = Some(Member {
            owner,
            highest_token: 0,
            slots,
        });
        receiver
    }

    /// Notes the revision of an event, which outdates earlier lists.
    pub(crate) fn note_event(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
    }

    /// Adds a grant that was held at this revision, if it is a new slot of the member. Grants must
    /// be offered in the order of their tokens.
    pub(crate) fn offer_slot(&mut self, grant: Grant, revision: u64) {
        let token = grant.token;
        if let Some(member) = &mut self.member
            && !self.attached.lacks(token, revision)
            && member.owner == grant.owner
            && member.highest_token < token
            && member.slots.send(grant).is_ok()
        {
            member.highest_token = token;
            self.granted(token, revision);
        }
    }

    /// Records a request to step down. The earliest deadline wins.
    pub(crate) fn step_down(&mut self, token: u64, deadline: Micros) {
        match self.held.get_mut(&token) {
            Some(held) => held.ask_to_step_down(deadline),
            None => {
                let early = self.early_step_downs.entry(token).or_insert(deadline);
                *early = deadline.min(*early);
            }
        }
    }

    /// Asks all leaders to step down, without a deadline.
    pub(crate) fn step_down_all(&mut self) {
        for held in self.held.values_mut() {
            held.ask_to_step_down(NO_DEADLINE);
        }
    }

    /// Follows the requests to step down from a held grant.
    pub(crate) fn step_downs_of(&mut self, token: u64) -> watch::Receiver<Option<Micros>> {
        let held = self.held.get_mut(&token).expect("its guard exists");
        held.step_down.get_or_insert_default().subscribe()
    }

    /// Releases one guard. After the last one, the end of the grant is not a loss.
    pub(crate) fn released(&mut self, token: u64) {
        if let Some(held) = self.held.get_mut(&token) {
            held.guards -= 1;
            if held.guards == 0 {
                self.held.remove(&token);
            }
        }
    }

    /// Records the loss of a grant. The first reason wins.
    pub(crate) fn lost(&mut self, token: u64, reason: LossReason) {
        match self.held.get_mut(&token) {
            Some(held) => {
                held.loss.get_or_insert(reason);
            }
            None => {
                self.early.entry(token).or_insert(reason);
            }
        }
    }

    /// Whether a list at this revision is older than a list or event that was already handled.
    pub(crate) fn is_outdated(&self, revision: u64) -> bool {
        revision < self.revision
    }

    /// Reconciles the held grants with the cluster's list at `revision`, which is not outdated.
    pub(crate) fn attached(&mut self, revision: u64, tokens: BTreeSet<u64>) {
        self.revision = revision;
        self.attached = Attached { revision, tokens };
        for (token, held) in &mut self.held {
            if self.attached.lacks(*token, held.revision) {
                held.loss.get_or_insert(LossReason::KeyDeleted);
            }
        }
    }

    /// Forgets early events: with no request in flight, no response for them can follow.
    pub(crate) fn no_response_outstanding(&mut self) {
        self.early.clear();
        self.early_step_downs.clear();
    }

    pub(crate) fn loss(&self, token: u64) -> Option<&LossReason> {
        self.held.get(&token)?.loss.as_ref()
    }
}

impl Held {
    fn ask_to_step_down(&mut self, deadline: Micros) {
        let asked = self.step_down.get_or_insert_default();
        asked.send_modify(|it| *it = Some(deadline.min(it.unwrap_or(NO_DEADLINE))));
    }
}

impl Attached {
    /// Whether the list should contain this grant, made at `revision` or earlier, but does not.
    fn lacks(&self, token: u64, revision: u64) -> bool {
        revision <= self.revision && !self.tokens.contains(&token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forced() -> LossReason {
        LossReason::Forced {
            reason: "maintenance".to_owned(),
        }
    }

    #[test]
    fn a_lock_loss_that_arrives_before_its_grant_is_remembered() {
        let mut grants = Grants::default();
        grants.lost(5, forced());
        grants.granted(5, 5);
        assert_eq!(grants.loss(5), Some(&forced()));
        grants.lost(6, forced());
        grants.no_response_outstanding();
        grants.granted(6, 6);
        assert_eq!(grants.loss(6), None);
    }

    #[test]
    fn locks_missing_from_a_server_list_are_lost_unless_they_are_newer() {
        let mut grants = Grants::default();
        for token in [5, 6, 9] {
            grants.granted(token, token);
        }
        grants.attached(7, BTreeSet::from([6]));
        assert_eq!(grants.loss(5), Some(&LossReason::KeyDeleted));
        assert_eq!((grants.loss(6), grants.loss(9)), (None, None));
        grants.granted(4, 4);
        assert_eq!(
            grants.loss(4),
            Some(&LossReason::KeyDeleted),
            "its answer came late"
        );
    }

    #[test]
    fn a_list_is_outdated_by_a_later_list_or_event() {
        let mut grants = Grants::default();
        grants.attached(7, BTreeSet::new());
        grants.note_event(5);
        assert!(grants.is_outdated(6) && !grants.is_outdated(7));
        grants.note_event(8);
        assert!(grants.is_outdated(7));
    }

    #[test]
    fn a_late_event_does_not_grant_a_slot_that_a_later_list_lacks() {
        let mut grants = Grants::default();
        let mut slots = grants.slots_of(String::new());
        grants.attached(7, BTreeSet::new());
        for token in [6, 7, 8] {
            let grant = Grant {
                token,
                ..Grant::default()
            };
            grants.offer_slot(grant, token);
        }
        assert_eq!(slots.try_recv().unwrap().token, 8);
    }

    #[test]
    fn a_waiter_that_got_the_lock_after_the_list_was_made_does_not_lose_it() {
        let mut grants = Grants::default();
        grants.attached(7, BTreeSet::new());
        grants.granted(3, 8);
        assert_eq!(grants.loss(3), None);
    }

    #[test]
    fn a_reentrant_lock_is_watched_until_its_last_guard_is_released() {
        let mut grants = Grants::default();
        grants.granted(5, 5);
        grants.granted(5, 6);
        grants.released(5);
        grants.lost(5, forced());
        assert_eq!(grants.loss(5), Some(&forced()));
        grants.released(5);
        assert_eq!(grants.loss(5), None);
    }

    #[test]
    fn a_request_to_step_down_may_precede_its_grant_and_keeps_the_earliest_deadline() {
        let mut grants = Grants::default();
        grants.step_down(5, 900);
        grants.granted(5, 5);
        let asked = grants.step_downs_of(5);
        assert_eq!(*asked.borrow(), Some(900));
        grants.step_down(5, 300);
        grants.step_down_all();
        assert_eq!(*asked.borrow(), Some(300));
    }

    #[test]
    fn a_slot_is_new_only_if_it_is_the_members_and_has_the_highest_token() {
        let mut grants = Grants::default();
        let mut slots = grants.slots_of("me".to_owned());
        for (owner, token) in [("me", 4), ("other", 9), ("me", 4), ("me", 3), ("me", 6)] {
            let grant = Grant {
                owner: owner.to_owned(),
                token,
                ..Grant::default()
            };
            grants.offer_slot(grant, 10);
        }
        let tokens = std::iter::from_fn(|| slots.try_recv().ok()).map(|grant| grant.token);
        assert_eq!(Vec::from_iter(tokens), [4, 6]);
    }

    #[test]
    fn a_released_lock_is_not_reported_as_lost() {
        let mut grants = Grants::default();
        grants.granted(5, 5);
        grants.released(5);
        grants.attached(9, BTreeSet::new());
        assert_eq!(grants.loss(5), None);
    }
}
