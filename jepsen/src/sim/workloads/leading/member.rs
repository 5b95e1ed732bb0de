//! A member of slots. It polls its session's grants, as a client does whenever it reconnects, and
//! resigns when it is asked to. It drains and leaves, and during faults crashes and resigns unasked.
//! Its value is empty, so it is never penalized, and all shares must be even.

use std::collections::BTreeMap;

use conclave_client::requests::Requests;
use conclave_core::{
    ids::SessionId,
    replica::{AnswerBody, Query},
};
use conclave_primitives::{
    contention::{self, Detailed, Details, Rejection},
    coordinator,
};
use conclave_proto::internal::{ElectResign, SlotsJoin, SlotsLeave, primitive_command::Contention};

use super::{End, SLOTS, TRUSTED_US, TTL_MS, call, crashes, end_of, index_of, renew};
use crate::sim::{
    context::{CallBody, CallInfo, Reply, SimContext},
    link::Pending,
    tally::Operation,
    workloads::{
        client::internal,
        pace::{Pace, Paced},
    },
};

#[derive(Debug)]
pub(crate) struct Member {
    pace: Pace<()>,
    /// A new one for each membership, so that a late call cannot affect the next.
    session: i64,
    trusted_until_us: u64,
    /// The slots that it works on, by token.
    slots: BTreeMap<u64, u32>,
    newest_token: u64,
    /// The slots whose work has stopped, with their tokens.
    to_resign: Vec<(u64, u32)>,
    is_draining: bool,
    step: Step,
}

#[derive(Clone, Debug)]
enum Step {
    Open,
    Join(SlotsJoin),
    Renew,
    Poll,
    Resign,
    /// With whether it only drains.
    Leave(bool),
}

impl Member {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: 0,
            trusted_until_us: 0,
            slots: BTreeMap::new(),
            newest_token: 0,
            to_resign: Vec::new(),
            is_draining: false,
            step: Step::Open,
        }
    }

    fn join(&self, count: u32, requests: u64) -> Step {
        let mut requests = Requests::attached(1, requests);
        let request = requests.begin();
        Step::Join(SlotsJoin {
            name: SLOTS.to_owned(),
            session_id: self.session,
            request: Some(internal(requests.number(request))),
            count,

            ..SlotsJoin::default()
        })
    }

    /// Stops the work of all slots.
    fn stop(&mut self, next: Step, context: &mut SimContext) -> Step {
        context.checks.slots.holders.gone(self.pace.link.actor);
        self.slots.clear();
        self.to_resign.clear();
        self.is_draining = false;
        next
    }

    fn polled(&mut self, details: Details, context: &mut SimContext) {
        let contention::QueryResult::Grants { mut grants, .. } = details.result else {
            unreachable!("it asked for grants");
        };
        grants.sort_by_key(|it| it.grant.token);
        let (actor, now_us) = (self.pace.link.actor, context.now_us);
        for grant in grants.iter().map(|it| &it.grant) {
            if grant.token > self.newest_token && now_us < self.trusted_until_us {
                let (index, token) = (index_of(grant.lock.as_bytes()), grant.token);
                let (holders, slot) = (&mut context.checks.slots.holders, index as usize);
                let verdict = holders.believes(now_us, slot, actor, token, self.trusted_until_us);
                context.checks.note(verdict);
                context.did(Operation::SlotGranted);
                self.newest_token = token;
                self.slots.insert(token, index);
            }
        }
        self.slots.retain(|token, index| {
            let is_asked = details.step_downs.iter().any(|it| it.token == *token);
            let is_lost = grants.iter().all(|it| it.grant.token != *token);
            let fails = context.faults_active() && context.rng.chance(2_000);
            let stops = is_lost || fails || is_asked && context.rng.chance(500_000);
            if stops {
                let holders = &mut context.checks.slots.holders;
                holders.gives_up(*index as usize, *token);
                self.to_resign.push((*token, *index));
            }
            !stops
        });
    }

    fn after_poll(&mut self, context: &mut SimContext) -> Step {
        let may_leave = context.rng.chance(20_000);
        if !self.to_resign.is_empty() {
            Step::Resign
        } else if may_leave && context.rng.chance(600_000) {
            Step::Leave(true)
        } else if may_leave || self.is_draining && self.slots.is_empty() {
            self.stop(Step::Leave(false), context)
        } else {
            let idle_us = context.rng.below(300_000);
            self.pace.idle(idle_us, context);
            Step::Renew
        }
    }

    fn answered(&mut self, end: End, sent_us: u64, context: &mut SimContext) -> Step {
        let (actor, until_us) = (self.pace.link.actor, sent_us + TRUSTED_US);
        match (end, self.step.clone()) {
            (End::Opened(session), _) => {
                (self.session, self.trusted_until_us) = (session, until_us);
                self.join(context.rng.between(1, 14) as u32, 0)
            }
            (End::Rejected(Rejection::OtherCount(count)), Step::Join(join)) => {
                context.did(Operation::SlotCountRejected);
                self.join(count, join.request.map_or(0, |it| it.number))
            }
            (End::Succeeded(_), Step::Join(_)) => Step::Renew,
            (End::Succeeded(_), Step::Leave(true)) => {
                context.did(Operation::SlotsDrained);
                self.is_draining = true;
                Step::Renew
            }
            (End::Succeeded(_) | End::Rejected(Rejection::NotHolder { .. }), Step::Resign) => {
                self.to_resign.pop();
                self.to_resign.last().map_or(Step::Renew, |_| Step::Resign)
            }
            (End::Other(response), _) => match response.body {
                AnswerBody::Renewed { .. } => {
                    self.trusted_until_us = until_us;
                    context.checks.slots.holders.renewed(actor, until_us);
                    Step::Poll
                }
                AnswerBody::Query(coordinator::QueryResult::Detailed(details)) => {
                    self.polled(*details, context);
                    self.after_poll(context)
                }
                _ => self.stop(Step::Open, context),
            },
            _ => {
                let idle_us = context.rng.below(2_000_000);
                self.pace.idle(idle_us, context);
                self.stop(Step::Open, context)
            }
        }
    }
}

impl Paced for Member {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        if crashes(context) {
            self.step = self.stop(Step::Open, context);
        }
        let (session_id, session) = (self.session, SessionId(self.session));
        let command = match self.step.clone() {
            Step::Open => return self.pace.open_session(TTL_MS, (), context),
            Step::Renew => return renew(&mut self.pace, session_id, context),
            Step::Poll => {
                let grants = Detailed(contention::Query::GrantsOf(session));
                let body = CallBody::Read(Query::Machine(coordinator::Query::Detailed(grants)));
                return call(&mut self.pace, body, CallInfo::Other, context);
            }
            Step::Join(join) => Contention::SlotsJoin(join),
            Step::Resign => {
                let (token, index) = *self.to_resign.last().expect("a slot has stopped");
                Contention::ElectResign(ElectResign {
                    name: format!("{SLOTS}/{index}"),
                    session_id,
                    token,
                    ..ElectResign::default()
                })
            }
            Step::Leave(drain) => Contention::SlotsLeave(SlotsLeave {
                name: SLOTS.to_owned(),
                session_id,
                drain,
                ..SlotsLeave::default()
            }),
        };
        let body = coordinator::command(command);
        if context.faults_active() && context.rng.chance(50_000) {
            self.pace
                .link
                .send_copy(body.clone(), CallInfo::Other, context);
        }
        let body = CallBody::CommandOf(session, body);
        call(&mut self.pace, body, CallInfo::Other, context);
    }

    fn ended(&mut self, (): (), pending: Pending, reply: Reply, context: &mut SimContext) {
        if let Some(end) = end_of(&mut self.pace, reply, context) {
            self.step = self.answered(end, pending.sent_us, context);
        }
    }
}
