//! Checks random histories of one election against its rules, without sorting any keys.

use conclave_core::{
    ids::{LogTime, SessionId},
    limits,
    machine::{Outcome, WaiterId},
    state::Applied,
};
use conclave_primitives::{
    Coordinator,
    contention::{Command, Event, LossReason, Reply},
};
use conclave_proto::internal::{ElectCampaign, WithdrawRequest, command::Body};
use proptest::{collection::vec, option, prelude::*};

use super::{NAME, TTL_MS, campaign, key, request};
use crate::harness::{Driver, leading::notices, lock_result};

#[derive(Clone, Debug)]
enum Action {
    Campaign {
        priority: u32,
        preempt_after_ms: Option<u64>,
        wait_ms: Option<u64>,
    },
    /// Through etcd's election service, or by writing the key.
    EtcdCampaign {
        is_service: bool,
    },
    Expire(usize),
    Withdraw(usize),
    Resign,
    Transfer {
        to: Option<usize>,
        within_ms: u64,
    },
    Pass(u64),
}

fn action() -> impl Strategy<Value = Action> {
    let ms = || prop_oneof![Just(1), Just(5_000), Just(TTL_MS), Just(31_000)];
    let campaign = (0..3_u32, option::of(ms()), option::weighted(0.2, ms()));
    prop_oneof![
        8 => campaign.prop_map(|(priority, preempt_after_ms, wait_ms)| Action::Campaign {
            priority,
            preempt_after_ms,
            wait_ms,
        }),
        1 => any::<bool>().prop_map(|is_service| Action::EtcdCampaign { is_service }),
        2 => (0..8_usize).prop_map(Action::Expire),
        1 => (0..8_usize).prop_map(Action::Withdraw),
        3 => Just(Action::Resign),
        3 => (option::of(0..8_usize), ms()).prop_map(|(to, within_ms)| Action::Transfer { to, within_ms }),
        5 => ms().prop_map(Action::Pass),
    ]
}

#[derive(Clone, Debug, Default)]
struct Candidate {
    session: i64,
    is_native: bool,
    priority: u32,
    preempts_at: Option<LogTime>,
    times_out_at: Option<LogTime>,
    wait: Option<WaiterId>,
    is_chosen: bool,
    /// A transfer has sent it behind an etcd candidate, and perhaps behind later arrivals.
    was_passed: bool,
}

impl Candidate {
    fn id(&self) -> SessionId {
        SessionId(self.session)
    }

    fn value(&self) -> String {
        self.session.to_string()
    }
}

#[derive(Debug)]
struct Term {
    leader: Candidate,
    token: u64,
    deadline: Option<LogTime>,
    /// When the lock-delay ends, once the leader has been forced out.
    delayed_until: Option<LogTime>,
}

struct Model {
    driver: Driver,
    term: Option<Term>,
    highest_token: u64,
    /// In the order of their arrival.
    waiters: Vec<Candidate>,
}

impl Model {
    fn act(&mut self, action: &Action) {
        let before = self.driver.order();
        let applied = match *action {
            Action::Campaign {
                priority,
                preempt_after_ms,
                wait_ms,
            } => self.campaign(priority, preempt_after_ms, wait_ms),
            Action::EtcdCampaign { is_service } => self.etcd_campaign(is_service),
            Action::Expire(at) => self.expire(at),
            Action::Withdraw(at) => self.withdraw(at),
            Action::Resign => match self.term.take_if(|it| it.leader.is_native) {
                Some(term) => {
                    self.driver
                        .resign(NAME, term.leader.id(), term.token)
                        .applied
                }
                None => return,
            },
            Action::Transfer { to, within_ms } => self.transfer(to, within_ms),
            Action::Pass(ms) => return self.pass(ms),
        };
        self.check(&before, &applied);
        // A preemption may be overdue.
        self.pass(0);
    }

    /// Stops at each due time, so that the order of events is known.
    fn pass(&mut self, ms: u64) {
        let end = self.driver.now + ms;
        loop {
            let due = self.driver.state.next_due().filter(|due| *due <= end);
            let before = self.driver.order();
            let step = due.unwrap_or(end).saturating_sub(self.driver.now);
            let applied = self.driver.pass(step);
            self.check(&before, &applied);
            if due.is_none() {
                return self.check_nothing_is_overdue();
            }
        }
    }

    fn campaign(
        &mut self,
        priority: u32,
        preempt_after_ms: Option<u64>,
        wait_ms: Option<u64>,
    ) -> Applied<Coordinator> {
        // Distinct times keep timers apart.
        self.pass(7);
        let (session, now) = (self.driver.session(), self.driver.now);
        let step = self.driver.contend(Command::ElectCampaign(ElectCampaign {
            preempt_after_ms,
            wait_ms: wait_ms.map(|ms| ms + 2),
            ..campaign(session, &session.0.to_string(), priority)
        }));
        let Outcome::Waiting(wait) = step.outcome else {
            panic!("the campaign was rejected");
        };
        self.waiters.push(Candidate {
            session: session.0,
            is_native: true,
            priority,
            preempts_at: preempt_after_ms.map(|ms| now + ms + 1),
            times_out_at: wait_ms.map(|ms| now + ms + 3),
            wait: Some(wait),
            ..Candidate::default()
        });
        step.applied
    }

    fn etcd_campaign(&mut self, is_service: bool) -> Applied<Coordinator> {
        let session = self.driver.session();
        let value = session.0.to_string();
        let step = if is_service {
            self.driver.contend(Command::ElectCampaign(ElectCampaign {
                request: None,
                tag: u64::MAX,
                plain: true,
                ..campaign(session, &value, 0)
            }))
        } else {
            self.driver.put_candidate(session, &value)
        };
        let record = self.driver.state.keyspace().get(&key(session));
        self.waiters.push(Candidate {
            session: session.0,
            wait: record.map(WaiterId::of),
            ..Candidate::default()
        });
        step.applied
    }

    fn expire(&mut self, at: usize) -> Applied<Coordinator> {
        let session = match self.waiters.get(at) {
            Some(waiter) => waiter.id(),
            None => match self.term.take_if(|it| it.delayed_until.is_none()) {
                Some(term) => term.leader.id(),
                None => self.driver.session(),
            },
        };
        let applied = self.driver.expire(session).applied;
        self.remove_waiter(session, &applied, "SESSION_EXPIRED");
        applied
    }

    fn withdraw(&mut self, at: usize) -> Applied<Coordinator> {
        let waiter = self.waiters.get(at).filter(|it| it.is_native);
        let session = waiter.map_or(SessionId(1), Candidate::id);
        let step = self.driver.run(Body::WithdrawRequest(WithdrawRequest {
            session_id: session.0,
            request: Some(request(1)),
        }));
        self.remove_waiter(session, &step.applied, "CANCELLED");
        step.applied
    }

    fn remove_waiter(&mut self, session: SessionId, applied: &Applied<Coordinator>, reason: &str) {
        for waiter in self.waiters.extract_if(.., |it| it.id() == session) {
            let mut ended = applied.resolved.iter();
            let ended = ended.find(|it| Some(&it.place) == waiter.wait.as_ref());
            let why = ended.unwrap().result.as_ref().unwrap_err();
            assert_eq!(why.describe().reason, reason);
        }
    }

    fn transfer(&mut self, to: Option<usize>, within_ms: u64) -> Applied<Coordinator> {
        let order = self.driver.order();
        let to = to.and_then(|at| self.waiters.get(at)).map(Candidate::value);
        let step = self.driver.transfer(0, to.as_deref(), within_ms);
        let successor = to.or_else(|| order.get(1).cloned());
        let place = order.iter().position(|it| Some(it) == successor.as_ref());
        let involved = Vec::from_iter(&order[place.map_or(0..0, |at| 1..at + 1)]);
        let is_involved = |it: &&mut Candidate| involved.contains(&&it.value());
        let mut involved = Vec::from_iter(self.waiters.iter_mut().filter(is_involved));
        let term = self.term.as_mut();
        let term = term.filter(|it| it.leader.is_native && it.delayed_until.is_none());
        let can_move = involved.iter().all(|it| it.is_native && !it.is_chosen);
        let is_possible = term.is_some() && (involved.len() == 1 || place.is_some() && can_move);
        assert_eq!(
            step.response().is_ok(),
            is_possible,
            "{:?}",
            step.response()
        );
        if let Some(term) = term.filter(|_| is_possible) {
            let deadline = self.driver.now + within_ms + 1;
            let is_news = term.deadline.is_none_or(|it| deadline < it);
            assert_eq!(notices(&step.applied).len(), usize::from(is_news));
            term.deadline = Some(term.deadline.map_or(deadline, |it| it.min(deadline)));
            let has_etcd = order.len() > involved.len() + 1;
            for waiter in &mut involved {
                waiter.is_chosen = waiter.is_native && Some(waiter.value()) == successor;
                waiter.was_passed |= has_etcd && !waiter.is_chosen;
            }
        }
        step.applied
    }

    fn check(&mut self, before: &[String], applied: &Applied<Coordinator>) {
        let now = self.driver.now;
        let late = self
            .waiters
            .iter()
            .filter(|it| it.times_out_at == Some(now));
        for waiter in Vec::from_iter(late.cloned()) {
            // Its election may have been due at the same time.
            if self
                .driver
                .leader(NAME)
                .is_none_or(|it| it.session != Some(waiter.id()))
            {
                self.remove_waiter(waiter.id(), applied, "WAIT_TIMED_OUT");
            }
        }
        self.term.take_if(|it| it.delayed_until == Some(now));
        if self.term.is_none() && !self.waiters.is_empty() {
            self.check_winner(applied);
        }
        for (session, notice) in notices(applied) {
            self.check_notice(session, &notice);
        }
        let leads = self.term.as_ref().filter(|it| it.delayed_until.is_none());
        let leader = self.driver.leader(NAME).map(|it| (it.session, it.term));
        assert_eq!(leader, leads.map(|it| (Some(it.leader.id()), it.token)));
        self.check_waiters(before, applied);
    }

    fn check_winner(&mut self, applied: &Applied<Coordinator>) {
        let leader = self.driver.leader(NAME).expect("a waiter leads");
        let at = self
            .waiters
            .iter()
            .position(|it| Some(it.id()) == leader.session);
        let (at, is_all_native) = (at.unwrap(), self.waiters.iter().all(|it| it.is_native));
        let winner = self.waiters.remove(at);
        for (other, waiter) in self.waiters.iter().enumerate() {
            let is_earlier = other < at;
            let is_better = waiter.priority > winner.priority
                || waiter.priority == winner.priority && is_earlier && !waiter.was_passed;
            assert!(!waiter.is_chosen, "the chosen waiter lost");
            assert!(
                winner.is_chosen || !is_all_native || !is_better,
                "{waiter:?} lost"
            );
            assert!(waiter.is_native || !is_earlier, "{waiter:?} was overtaken");
        }
        assert!(leader.term > self.highest_token, "terms grow");
        self.highest_token = leader.term;
        let mut ended = applied.resolved.iter();
        let ended = ended.find(|it| Some(&it.place) == winner.wait.as_ref());
        let (key, token) = (leader.key, leader.term);
        let granted = lock_result(ended.expect("its wait ends").result.clone());
        assert_eq!(granted, Ok(Reply::Granted { key, token }));
        self.term = Some(Term {
            leader: winner,
            token,
            deadline: None,
            delayed_until: None,
        });
    }

    fn check_notice(&mut self, session: SessionId, notice: &Event) {
        let (now, preempts_at) = (self.driver.now, self.preempts_at());
        match notice {
            Event::StepDown(request) => {
                let term = self.term.as_mut().unwrap();
                assert_eq!((session, request.token), (term.leader.id(), term.token));
                if term.deadline.is_none() {
                    assert!(preempts_at.is_some_and(|it| it <= now), "preempted early");
                    term.deadline = Some(now + limits::TRANSFER_WITHIN_MS_DEFAULT + 1);
                }
                assert_eq!(request.within_ms.map(|ms| now + ms + 1), term.deadline);
            }
            Event::GrantLost {
                reason: LossReason::Forced(_),
                ..
            } => {
                let term = self.term.as_mut().unwrap();
                assert_eq!(
                    term.deadline.take(),
                    Some(now),
                    "forced out at the deadline"
                );
                term.delayed_until = Some(now + TTL_MS + 1);
            }
            _ => {}
        }
    }

    /// Checks that no wait has ended unnoticed, and that nobody has overtaken an etcd candidate.
    fn check_waiters(&self, before: &[String], applied: &Applied<Coordinator>) {
        let order = self.driver.order();
        assert_eq!(
            order.len(),
            self.waiters.len() + usize::from(self.term.is_some())
        );
        for waiter in &self.waiters {
            let wait = waiter.wait.as_ref().unwrap();
            assert!(applied.resolved.iter().all(|it| it.place != *wait));
            let record = self.driver.state.keyspace().get(&wait.key).unwrap();
            let place = |order: &[String]| order.iter().position(|it| *it == waiter.value());
            if let Some(was) = place(before).filter(|_| !waiter.is_native) {
                assert_eq!(record.create_revision, wait.revision);
                let mut ahead = order[..place(&order).unwrap()].iter();
                assert!(ahead.all(|it| it == "-" || before[..was].contains(it)));
            }
        }
    }

    fn preempts_at(&self) -> Option<LogTime> {
        let term = self.term.as_ref()?;
        let first = self.driver.order().into_iter().nth(1)?;
        let next = self.waiters.iter().find(|it| it.value() == first)?;
        let yields = term.leader.is_native && !term.leader.is_chosen;
        let is_steady = term.deadline.is_none() && term.delayed_until.is_none();
        next.preempts_at
            .filter(|_| yields && is_steady && next.priority > term.leader.priority)
    }

    fn check_nothing_is_overdue(&self) {
        let term = self.term.iter();
        let of_term = term.flat_map(|it| [it.deadline, it.delayed_until, self.preempts_at()]);
        let all = of_term.chain(self.waiters.iter().map(|it| it.times_out_at));
        assert!(all.flatten().all(|due| due > self.driver.now));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn an_election_follows_its_rules(actions in vec(action(), 1..50)) {
        let mut model = Model {
            driver: Driver::at_version(7),
            term: None,
            highest_token: 0,
            waiters: Vec::new(),
        };
        for action in &actions {
            model.act(action);
        }
    }
}
