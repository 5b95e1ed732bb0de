//! An instance that serves slots or campaigns, and whose event stream drops everything. It reads
//! its grants only if a renewal has news, as the serving member does for a real client.

use std::collections::BTreeMap;

use conclave_core::{
    ids::SessionId,
    replica::{Answer, AnswerBody, Query},
};
use conclave_primitives::{
    Coordinator,
    contention::{self, Detailed, Details},
    coordinator,
};
use conclave_proto::internal::{
    CloseSession, ElectCampaign, ElectResign, Request, SlotsJoin, command::Body,
    primitive_command::Contention,
};

use super::{
    End, call, end_of,
    mover::{CALM_US, COUNT, ELECTION, REDEPLOY_US, SLOTS},
    renew,
};
use crate::{
    checkers::owners::{TTL_MS, Trust},
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        tally::{Fault, Operation},
        workloads::{
            crashes::is_fleet_killed,
            pace::{Pace, Paced},
        },
    },
};

/// The slots and the election of the workload `penalties`.
pub(crate) const FLEET_SLOTS: &str = "pods";
pub(crate) const FLEET_ELECTION: &str = "primary";
const FLEET_COUNT: u32 = 17;
/// A database that most pods share fails at this interval, for the second time span.
const SHARED_FAILURE_US: (u64, u64) = (13_000_000, 700_000);

const TRUSTED_US: u64 = TTL_MS * 850;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Backup,
    /// It has a priority, and is sick.
    Preferred,
    Host,
    SickHost,
    /// These three belong to a fleet that is killed as a whole now and then.
    Pod,
    SickPod,
    /// It has a priority.
    Site,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Healthy,
    CrashesAtAGrant,
    CrashesAtOnce,
    FailsEachSlot,
}

#[derive(Debug)]
pub(crate) struct Instance {
    pace: Pace<()>,
    role: Role,
    health: Health,
    process: Process,
}

/// What a crash loses.
#[derive(Debug, Default)]
struct Process {
    session: i64,
    started_us: u64,
    trusted_until_us: u64,
    /// The IDs of the last join or campaign that was sent, and of the last known to be applied.
    sent: u64,
    applied: u64,
    /// The elections, by token.
    grants: BTreeMap<u64, String>,
    to_resign: Vec<(u64, String)>,
    step: Step,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Open,
    Enter,
    Renew,
    /// For the renewal that was sent at this time.
    Read(u64),
    Resign,
    Close,
}

impl Instance {
    pub(crate) fn new(actor: usize, role: Role, context: &mut SimContext) -> Self {
        let sick = [
            Health::CrashesAtAGrant,
            Health::CrashesAtOnce,
            Health::FailsEachSlot,
        ];
        Self {
            pace: Pace::new(actor, context),
            role,
            health: match role {
                Role::Backup | Role::Host | Role::Pod | Role::Site => Health::Healthy,
                Role::Preferred => sick[context.rng.index(2)],
                Role::SickHost | Role::SickPod => sick[context.rng.index(3)],
            },
            process: Process::default(),
        }
    }

    fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Backup | Role::Preferred | Role::Site)
    }

    fn is_of_fleet(&self) -> bool {
        matches!(self.role, Role::Pod | Role::SickPod | Role::Site)
    }

    /// Whether the work of its slots fails now.
    fn fails(&self, now_us: u64) -> bool {
        let (every_us, lasts_us) = SHARED_FAILURE_US;
        let is_spared = (now_us / every_us + self.pace.link.actor as u64).is_multiple_of(4);
        self.health == Health::FailsEachSlot
            || self.role == Role::Pod && now_us % every_us < lasts_us && !is_spared
    }

    fn enter(&mut self) -> Contention {
        self.process.sent = self.process.applied + 1;
        let request = Some(Request {
            number: self.process.sent,
            acknowledged: self.process.applied,
            ..Request::default()
        });
        let (session_id, value) = (
            self.process.session,
            format!("host-{}", self.pace.link.actor).into(),
        );
        let (election, slots, count) = if self.is_of_fleet() {
            (FLEET_ELECTION, FLEET_SLOTS, FLEET_COUNT)
        } else {
            (ELECTION, SLOTS, COUNT)
        };
        if self.is_candidate() {
            Contention::ElectCampaign(ElectCampaign {
                name: election.to_owned(),
                session_id,
                request,
                value,
                priority: (self.role != Role::Backup).into(),
                preempt_after_ms: Some(200),
                ..ElectCampaign::default()
            })
        } else {
            Contention::SlotsJoin(SlotsJoin {
                name: slots.to_owned(),
                session_id,
                request,
                value,
                count,
                ..SlotsJoin::default()
            })
        }
    }

    fn renewed(
        &mut self,
        response: &Answer<Coordinator>,
        sent_us: u64,
        context: &mut SimContext,
    ) -> Step {
        // A waiter reads in place of the response to its campaign.
        let is_waiter = self.is_candidate() && self.process.grants.is_empty();
        let must_resign = self.fails(context.now_us) && !self.process.grants.is_empty();
        let has_news = matches!(response.body, AnswerBody::Renewed { has_news: true, .. });
        if has_news || is_waiter || must_resign {
            return Step::Read(sent_us);
        }
        context.did(Operation::RenewedWithoutNews);
        self.count_renewal(sent_us, context)
    }

    fn read(&mut self, details: Details, sent_us: u64, context: &mut SimContext) -> Step {
        let contention::QueryResult::Grants {
            grants, waiting, ..
        } = details.result
        else {
            unreachable!("it asked for grants");
        };
        let is_absent = self.is_candidate() && grants.is_empty() && waiting.is_empty();
        let (fails, process) = (self.fails(context.now_us), &mut self.process);
        if !is_absent {
            process.applied = process.sent;
        }
        let mut held =
            BTreeMap::from_iter(grants.into_iter().map(|it| (it.grant.token, it.grant.lock)));
        for lost in process
            .grants
            .extract_if(.., |token, _| !held.contains_key(token))
        {
            context.did(Operation::LossHeardOnRenewal);
            // Otherwise the lock-delay runs out.
            process
                .to_resign
                .extend(context.rng.chance(500_000).then_some(lost));
        }
        process.to_resign.extend(held.extract_if(.., |token, _| {
            fails || details.step_downs.iter().any(|it| it.token == *token)
        }));
        process.grants = held;
        match self.count_renewal(sent_us, context) {
            Step::Renew if is_absent => Step::Enter,
            next => next,
        }
    }

    fn count_renewal(&mut self, sent_us: u64, context: &mut SimContext) -> Step {
        let is_killed =
            self.is_of_fleet() && is_fleet_killed(self.process.started_us..context.now_us);
        let (process, heal_us) = (&mut self.process, context.settings.heal_us);
        process.trusted_until_us = sent_us + TRUSTED_US;
        let trust = Trust {
            grants: process.grants.clone(),
            until_us: process.trusted_until_us,
            is_healthy: self.health == Health::Healthy,
        };
        let owners = &mut context.checks.owners;
        let verdict = owners.trusts(
            self.pace.link.actor,
            trust,
            context.now_us,
            heal_us + CALM_US,
        );
        context.checks.note(verdict);
        let idle_us = context.rng.below(TTL_MS * 250);
        self.pace.idle(idle_us, context);
        let crashes = is_killed
            || self.health == Health::CrashesAtOnce
            || self.health == Health::CrashesAtAGrant && !process.grants.is_empty();
        let is_redeployed = (process.started_us..context.now_us).contains(&(heal_us + REDEPLOY_US));
        if crashes {
            context.tally.fault(Fault::ClientDeath);
            Step::Open
        } else if is_redeployed && self.health == Health::Healthy {
            Step::Close
        } else {
            process.resign_or_renew()
        }
    }

    fn answered(&mut self, end: End, sent_us: u64, context: &mut SimContext) -> Step {
        match (end, self.process.step) {
            (End::Opened(session), _) => {
                self.process = Process {
                    session,
                    started_us: sent_us,
                    trusted_until_us: sent_us + TRUSTED_US,
                    ..Process::default()
                };
                Step::Enter
            }
            _ if context.now_us >= self.process.trusted_until_us => Step::Open,
            (End::Succeeded(_), Step::Enter) => {
                self.process.applied = self.process.sent;
                Step::Renew
            }
            (_, Step::Resign) => {
                self.process.to_resign.pop();
                self.process.resign_or_renew()
            }
            (End::Other(response), Step::Renew) => self.renewed(&response, sent_us, context),
            (End::Other(response), Step::Read(sent_us)) => match response.body {
                AnswerBody::Query(coordinator::QueryResult::Detailed(it)) => {
                    self.read(*it, sent_us, context)
                }
                _ => Step::Open,
            },
            _ => Step::Open,
        }
    }
}

impl Process {
    fn resign_or_renew(&self) -> Step {
        self.to_resign.last().map_or(Step::Renew, |_| Step::Resign)
    }
}

impl Paced for Instance {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let session_id = self.process.session;
        let command = |it: Contention| CallBody::Command(coordinator::command(it));
        let body = match self.process.step {
            Step::Open => return self.pace.open_session(TTL_MS, (), context),
            Step::Renew => return renew(&mut self.pace, session_id, context),
            Step::Enter => command(self.enter()),
            Step::Read(_) => {
                let grants = Detailed(contention::Query::GrantsOf(SessionId(session_id)));
                CallBody::Read(Query::Machine(coordinator::Query::Detailed(grants)))
            }
            Step::Resign => {
                let (token, name) = self
                    .process
                    .to_resign
                    .last()
                    .expect("work has stopped")
                    .clone();
                command(Contention::ElectResign(ElectResign {
                    name,
                    session_id,
                    token,
                    ..ElectResign::default()
                }))
            }
            Step::Close => CallBody::Command(Body::CloseSession(CloseSession {
                session_id,
                attachment: 0,
            })),
        };
        call(&mut self.pace, body, CallInfo::Other, context);
    }

    fn ended(&mut self, (): (), pending: Pending, reply: Reply, context: &mut SimContext) {
        self.process.step = match (end_of(&mut self.pace, reply, context), self.process.step) {
            (Some(end), _) => self.answered(end, pending.sent_us, context),
            (None, Step::Enter) if self.is_candidate() => Step::Renew,
            (None, Step::Read(_)) => Step::Renew,
            (None, step) => step,
        };
        if matches!(self.process.step, Step::Open | Step::Close) {
            context.checks.owners.gone(self.pace.link.actor);
        }
    }
}
