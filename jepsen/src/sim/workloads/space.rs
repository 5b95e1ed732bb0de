//! Clients that fill the quota or the disks, each in its own way, and one that must get locks anyway.
//!
//! When the faults stop, the fillers delete their data, and must then be served again. A cycle keeps
//! its jobs, and must drain whenever it has the space to itself.

mod probe;
mod style;

use std::mem;

use conclave_core::replica::AnswerBody;
use conclave_primitives::{
    coordinator,
    queue::{Reply as QueueReply, Taken},
};
use conclave_proto::internal::{
    DeleteRange, NoSpace, Put, QueueFinish, QueuePurge, QueuePut, command::Body,
    queue_command::Command,
};

pub(crate) use self::{probe::LockProbe, style::Style};
use super::{
    dispatch::{claim_of, take},
    flood::is_full,
    limited::{command, handle_response},
    pace::{Pace, Paced},
};
use crate::{
    checkers::isolation,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{Pending, has_no_space},
        tally::Operation,
    },
};

/// The largest request, on the scale of the disks.
const CALL_BYTES: usize = 12 << 10;
const BACKOFF_US: u64 = 200_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Put,
    Report,
    Other,
}

#[derive(Debug)]
pub(crate) struct Filler {
    pace: Pace<Call>,
    style: Style,
    is_active: bool,
    body_bytes: usize,
    claimed: Vec<Taken>,
    /// Whether the report on those jobs was rejected, so that it releases them.
    gives_up: bool,
    was_full: bool,
    turn: usize,
    /// Those in a row for which there is no excuse.
    rejections: u32,
}

impl Filler {
    pub(crate) fn new(actor: usize, style: Style, context: &mut SimContext) -> Self {
        let is_active = style == Style::Cycle || context.settings.is_crowded();
        Self {
            pace: if is_active {
                Pace::new(actor, context)
            } else {
                Pace::within(actor, 0, 0, context)
            },
            style,
            is_active,
            body_bytes: [200, 1_000, 6_000][context.rng.index(3)],
            claimed: Vec::new(),
            gives_up: false,
            was_full: false,
            turn: 0,
            rejections: 0,
        }
    }

    fn choose(&mut self, context: &mut SimContext) -> (CallBody, Call) {
        if mem::take(&mut self.gives_up) {
            let finish = QueueFinish {
                releases: self.claimed.iter().map(claim_of).collect(),
                ..QueueFinish::default()
            };
            return (command(Command::Finish(finish)), Call::Other);
        } else if !self.claimed.is_empty() {
            let finish = self.style.report(&self.claimed);
            return (command(Command::Finish(finish)), Call::Report);
        }
        self.turn += 1;
        let puts = match self.style {
            Style::Cycle => !self.was_full && context.faults_active(),
            _ if !context.faults_active() => return self.clean_up(context),
            Style::Keys | Style::Replacements => true,
            _ => context.rng.chance(600_000),
        };
        let count = 1 + context.rng.index(CALL_BYTES / (self.body_bytes + 200));
        let has_jobs = context.settings.space.is_some_and(|it| it.has_jobs);
        if puts && (has_jobs || self.style == Style::Keys) {
            return (self.put(count, context), Call::Put);
        }
        let take = take(&self.style.queue(self.turn), 0, count as u32);
        (command(Command::Take(take)), Call::Other)
    }

    fn put(&mut self, count: usize, context: &mut SimContext) -> CallBody {
        if self.style == Style::Keys {
            return CallBody::Command(Body::Put(Put {
                key: format!("space/{}", context.rng.below(2_000)).into(),
                value: vec![0; count * self.body_bytes].into(),
                ..Put::default()
            }));
        }
        let job = |_| self.style.job(self.body_bytes, &mut context.rng);
        let jobs = (0..count).map(job).collect();
        command(Command::Put(QueuePut { jobs }))
    }

    /// Frees this client's space in two calls, and then puts a little.
    fn clean_up(&mut self, context: &mut SimContext) -> (CallBody, Call) {
        self.body_bytes = 100;
        let body = match (self.turn % 3, self.style) {
            (2, _) => return (self.put(1, context), Call::Put),
            (0, Style::Keys) => CallBody::Command(Body::DeleteRange(DeleteRange {
                key: "space/".into(),
                end: "space0".into(),
                previous: false,
            })),
            (_, Style::Keys) => CallBody::Command(Body::NoSpace(NoSpace::default())),
            (stage, style) => command(Command::Purge(QueuePurge {
                queue: style.queue(stage),
                ..QueuePurge::default()
            })),
        };
        (body, Call::Other)
    }

    fn note_rejection(&mut self, call: Call, context: &mut SimContext) {
        context.did(Operation::SpaceShort);
        (self.was_full, self.gives_up) = (true, call == Call::Report);
        let is_excused = context.faults_active() && context.settings.is_crowded();
        self.rejections += u32::from(!is_excused);
        let verdict = isolation::rejected(&self.style.queue(0), self.rejections);
        context.checks.note(verdict);
    }
}

impl Paced for Filler {
    type Call = Call;

    fn pace(&mut self) -> &mut Pace<Call> {
        &mut self.pace
    }

    fn must_be_served(&self) -> bool {
        self.is_active
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let (body, call) = self.choose(context);
        // The model of keys does not know these.
        self.pace.call(body, CallInfo::Meddling, call, context);
    }

    fn ended(&mut self, call: Call, _: Pending, reply: Reply, context: &mut SimContext) {
        if is_full(&reply) || has_no_space(&reply) {
            self.note_rejection(call, context);
            handle_response(&mut self.pace, reply, BACKOFF_US, context);
            return;
        }
        self.claimed.clear();
        let idle_us = context.rng.below(40_000);
        match handle_response(&mut self.pace, reply, idle_us, context).map(|it| it.1) {
            Some(AnswerBody::Machine(Ok(coordinator::Reply::Queue(QueueReply::Taken(taken))))) => {
                self.claimed = taken;
            }
            Some(_) if call == Call::Other => {}
            Some(_) if (call, self.style) == (Call::Report, Style::Cycle) => {
                context.did(Operation::CycleMoved);
                self.rejections = 0;
            }
            _ => self.rejections = 0,
        }
    }
}
