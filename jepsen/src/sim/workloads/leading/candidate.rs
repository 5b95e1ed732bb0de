//! A candidate that campaigns, leads for a while, resigns, and campaigns again.
//!
//! It trusts its leadership for most of a TTL after each proclamation. So it never overlaps with
//! its successor, even if it is forced out without noticing.

use conclave_client::requests::Requests;
use conclave_core::{ids::SessionId, limits, replica::SessionEventBody};
use conclave_primitives::{
    contention::{Event, Rejection, Reply as LockReply},
    coordinator,
};
use conclave_proto::internal::{
    ElectCampaign, ElectProclaim, ElectResign, LockCancel, primitive_command::Contention,
};

use super::{ELECTION, End, TRUSTED_US, TTL_MS, call, crashes, end_of, value_of};
use crate::sim::{
    context::{CallBody, CallInfo, Reply, SimContext},
    link::Pending,
    tally::Operation,
    workloads::{
        client::internal,
        pace::{Pace, Paced},
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It has priorities, and resigns when it is asked to.
    Current,
    /// A released client: it has no priorities, and ignores `step_down`.
    Released,
    /// It uses etcd's election service, with one session per term, since late calls have no ID.
    Service,
}

#[derive(Debug)]
pub(crate) struct Candidate {
    pace: Pace<()>,
    kind: Kind,
    session: i64,
    requests: Requests,
    /// The ID of the last campaign.
    request: u64,
    step: Step,
    /// When it stops waiting or leading.
    until_us: u64,
    /// The newest token that was asked to step down, which can precede the campaign's response.
    asked: u64,
}

#[derive(Clone, Debug)]
enum Step {
    Open,
    Idle,
    Campaign(ElectCampaign),
    Cancel,
    /// With the token, and whether a proclamation has confirmed it.
    Lead(u64, bool),
    Resign(u64),
}

impl Candidate {
    pub(crate) fn new(actor: usize, kind: Kind, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            kind,
            session: 0,
            requests: Requests::default(),
            request: 0,
            step: Step::Open,
            until_us: 0,
            asked: 0,
        }
    }

    fn draw_campaign(&mut self, context: &mut SimContext) -> ElectCampaign {
        let rng = &mut context.rng;
        let mut campaign = ElectCampaign {
            name: ELECTION.to_owned(),
            session_id: self.session,
            value: value_of(self.session),
            wait_ms: rng.chance(200_000).then(|| rng.below(2_000)),
            ..ElectCampaign::default()
        };
        if self.kind == Kind::Service {
            campaign.plain = true;
            campaign.wait_ms = None;
            campaign.tag = self.pace.fresh_value() | (limits::REQUEST_NUMBER_MAX + 1);
            return campaign;
        }
        if self.kind == Kind::Current {
            campaign.priority = rng.below(4) as u32;
            let preempts = campaign.priority != 0 && rng.chance(700_000);
            campaign.preempt_after_ms = preempts.then(|| rng.below(200));
        }
        self.requests.end(self.request);
        self.request = self.requests.begin();
        campaign.request = Some(internal(self.requests.number(self.request)));
        campaign
    }

    fn enter(&mut self, step: Step, context: &mut SimContext) {
        let leaders = &mut context.checks.succession.leaders;
        leaders.gone(self.pace.link.actor);
        self.step = match step {
            Step::Idle | Step::Cancel if self.kind == Kind::Service => Step::Open,
            step => step,
        };
    }

    /// Takes the steps that need no response.
    fn advance(&mut self, context: &mut SimContext) {
        let is_over = context.now_us >= self.until_us;
        let next = match self.step {
            _ if crashes(context) => Step::Open,
            Step::Idle => self.campaign(context),
            Step::Campaign(_) if is_over => Step::Cancel,
            Step::Lead(token, _) if is_over || self.asked == token => Step::Resign(token),
            _ => return,
        };
        self.enter(next, context);
    }

    fn campaign(&mut self, context: &mut SimContext) -> Step {
        self.until_us = context.now_us + context.rng.between(500_000, 6_000_000);
        Step::Campaign(self.draw_campaign(context))
    }

    fn command(&self) -> Option<Contention> {
        let (name, session_id) = (ELECTION.to_owned(), self.session);
        Some(match self.step.clone() {
            Step::Open | Step::Idle => return None,
            Step::Campaign(campaign) => Contention::ElectCampaign(campaign),
            Step::Cancel => Contention::LockCancel(LockCancel {
                name,
                session_id,
                hold: self.request,
                ..LockCancel::default()
            }),
            Step::Lead(token, _) => Contention::ElectProclaim(ElectProclaim {
                name,
                session_id,
                token,
                value: value_of(session_id),
                ..ElectProclaim::default()
            }),
            Step::Resign(token) => Contention::ElectResign(ElectResign {
                name,
                session_id,
                token,
                ..ElectResign::default()
            }),
        })
    }

    fn elected(&mut self, token: u64, context: &mut SimContext) -> Step {
        let verdict = context.checks.succession.responded(self.session, token);
        context.checks.note(verdict);
        context.did(Operation::Elected);
        self.until_us = context.now_us + context.rng.skewed(300_000);
        Step::Lead(token, false)
    }

    fn confirmed(&mut self, token: u64, is_again: bool, sent_us: u64, context: &mut SimContext) {
        let (actor, until_us) = (self.pace.link.actor, sent_us + TRUSTED_US);
        let leaders = &mut context.checks.succession.leaders;
        if is_again {
            return leaders.renewed(actor, until_us);
        }
        let verdict = leaders.believes(context.now_us, 0, actor, token, until_us);
        context.checks.note(verdict);
        self.step = Step::Lead(token, true);
    }
}

impl Paced for Candidate {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        self.advance(context);
        let Some(command) = self.command() else {
            return self.pace.open_session(TTL_MS, (), context);
        };
        let (link, body) = (&mut self.pace.link, coordinator::command(command));
        context.attach(self.session, link.actor, link.node);
        if context.faults_active() && context.rng.chance(50_000) {
            link.send_copy(body.clone(), CallInfo::Other, context);
        }
        let body = CallBody::CommandOf(SessionId(self.session), body);
        call(&mut self.pace, body, CallInfo::Other, context);
    }

    fn handle_event(&mut self, event: &SessionEventBody<coordinator::Event>) {
        if let SessionEventBody::Machine(coordinator::Event::Contention(Event::StepDown(it))) =
            event
            && self.kind == Kind::Current
        {
            self.asked = self.asked.max(it.token);
        }
    }

    fn ended(&mut self, (): (), pending: Pending, reply: Reply, context: &mut SimContext) {
        let Some(end) = end_of(&mut self.pace, reply, context) else {
            return;
        };
        let next = match (end, &self.step) {
            (End::Opened(session), _) => {
                (self.session, self.requests) = (session, Requests::default());
                self.campaign(context)
            }
            (End::Succeeded(LockReply::Granted { token, .. }), _) => self.elected(token, context),
            (End::Succeeded(_), &Step::Lead(token, is_again)) => {
                return self.confirmed(token, is_again, pending.sent_us, context);
            }
            // At the quota, it cannot proclaim, but it still leads.
            (End::Unavailable, Step::Lead(..)) => return,
            // An earlier attempt may yet be applied.
            (End::Unavailable, Step::Campaign(_)) => Step::Cancel,
            // Its resignation or next campaign ends the lock-delay; without either, that runs out.
            (End::Rejected(Rejection::NotHolder { .. }), &Step::Lead(token, _)) => {
                [Step::Resign(token), Step::Idle, Step::Open][context.rng.index(3)].clone()
            }
            (End::Rejected(Rejection::SessionEnded(_)) | End::Unavailable, _) => Step::Open,
            _ => Step::Idle,
        };
        self.enter(next, context);
    }
}
