//! Drives clients that make one call at a time and idle between calls.

use conclave_core::replica::SessionEventBody;
use conclave_primitives::coordinator::Event;
use conclave_proto::internal::{OpenSession, command};

use crate::sim::{
    alarm::{Alarm, Owner},
    context::{CallBody, CallInfo, Reply, SimContext},
    link::{Link, Pending, has_no_space},
    tally::Operation,
};

/// The workload-specific behaviour of such a client.
pub(crate) trait Paced {
    /// The client's state for the call in flight.
    type Call;

    fn pace(&mut self) -> &mut Pace<Self::Call>;

    /// Whether the client keeps calling after faults have stopped.
    fn must_be_served(&self) -> bool {
        true
    }

    /// Starts a call.
    fn begin(&mut self, context: &mut SimContext);

    /// Handles the result of a call. After a timeout, the reply is [`Reply::Broken`].
    fn ended(&mut self, call: Self::Call, pending: Pending, reply: Reply, context: &mut SimContext);

    /// Handles an event of a session that the client has attached to.
    fn handle_event(&mut self, _event: &SessionEventBody<Event>) {}

    /// Called for each alarm event, including obsolete ones.
    fn wake(&mut self, context: &mut SimContext) {
        match self.pace().due(context) {
            Some(Due::GiveUp(call, pending)) => self.ended(call, pending, Reply::Broken, context),
            Some(Due::Begin) => self.begin(context),
            None => {}
        }
    }

    /// Handles a reply from a server.
    fn handle_reply(&mut self, id: u64, reply: Reply, context: &mut SimContext) {
        if let Reply::Event { body, .. } = &reply {
            return self.handle_event(body);
        }
        let in_flight = &mut self.pace().in_flight;
        if let Some((call, pending)) = in_flight.take_if(|(_, pending)| pending.id == id) {
            // Locks can keep a small quota used up for good. The replay checks rejections of keys.
            if has_no_space(&reply) && context.settings.has_small_quota() {
                self.pace().link.served(context);
            }
            self.ended(call, pending, reply, context);
        }
    }
}

/// The timing and server selection of such a client.
#[derive(Debug)]
pub(crate) struct Pace<C> {
    pub(crate) link: Link,
    alarm: Alarm,
    in_flight: Option<(C, Pending)>,
    /// When the next call starts.
    next_us: u64,
    /// No new calls start from this time on.
    until_us: u64,
    /// The number of values generated so far.
    values: u64,
}

enum Due<C> {
    /// The call in flight timed out.
    GiveUp(C, Pending),
    /// The next call is due.
    Begin,
}

impl<C> Pace<C> {
    /// A client that starts soon, and stops at the drain phase.
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        let begin_us = context.rng.below(500_000);
        Self::within(actor, begin_us, context.settings.drain_us, context)
    }

    /// A client that starts at `next_us`, and makes no new calls from `until_us` on.
    pub(crate) fn within(
        actor: usize,
        next_us: u64,
        until_us: u64,
        context: &mut SimContext,
    ) -> Self {
        let mut pace = Self {
            link: Link::new(actor, context),
            alarm: Alarm::new(Owner::Actor(actor)),
            in_flight: None,
            next_us,
            until_us,
            values: 0,
        };
        pace.rearm(context);
        pace
    }

    fn due(&mut self, context: &mut SimContext) -> Option<Due<C>> {
        if !self.alarm.fires(context) {
            return None;
        }
        let is_late = |(_, pending): &mut (C, Pending)| pending.until_us <= context.now_us;
        if let Some((call, pending)) = self.in_flight.take_if(is_late) {
            self.link.abandon(pending, context);
            return Some(Due::GiveUp(call, pending));
        }
        let may_begin = self.next_us <= context.now_us && context.now_us < self.until_us;
        if self.in_flight.is_none() && may_begin {
            return Some(Due::Begin);
        }
        self.rearm(context);
        None
    }

    /// Occasionally switches to another server at random.
    pub(crate) fn maybe_switch_server(&mut self, context: &mut SimContext) {
        if context.rng.chance(50_000) {
            self.link.switch_server(None, context);
        }
    }

    /// A value that no client has used before.
    pub(crate) fn fresh_value(&mut self) -> u64 {
        self.values += 1;
        (self.link.actor as u64 + 1) << 32 | self.values
    }

    /// Sends a call with a random timeout. The liveness checker tracks it.
    pub(crate) fn call(
        &mut self,
        body: CallBody,
        about: CallInfo,
        call: C,
        context: &mut SimContext,
    ) {
        let timeout_us = context.rng.between(200_000, 1_500_000);
        self.call_for(timeout_us, body, about, call, context);
    }

    /// Like `call`, with an explicit timeout.
    pub(crate) fn call_for(
        &mut self,
        timeout_us: u64,
        body: CallBody,
        about: CallInfo,
        call: C,
        context: &mut SimContext,
    ) {
        self.link.begins(context);
        let pending = self.link.call(body, about, timeout_us, context);
        self.in_flight = Some((call, pending));
        self.rearm(context);
    }

    /// Switches to another server after a call was not served.
    pub(crate) fn not_served(&mut self, hint: Option<usize>, context: &mut SimContext) {
        self.link.gone(context);
        self.link.switch_server(hint, context);
    }

    /// Like `not_served`, with a backoff, for a call that may have been applied.
    pub(crate) fn failed(&mut self, hint: Option<usize>, context: &mut SimContext) {
        context.did(Operation::Unknown);
        self.not_served(hint, context);
        let idle_us = context.rng.between(10_000, 100_000);
        self.idle(idle_us, context);
    }

    /// Schedules the next call after `idle_us`.
    pub(crate) fn idle(&mut self, idle_us: u64, context: &mut SimContext) {
        self.next_us = context.now_us + idle_us;
        self.rearm(context);
    }

    fn rearm(&mut self, context: &mut SimContext) {
        let at_us = match &self.in_flight {
            Some((_, pending)) => pending.until_us,
            None if context.now_us >= self.until_us => return,
            None => self.next_us,
        };
        self.alarm.set(at_us, context);
    }

    /// Starts a call that opens a session.
    pub(crate) fn open_session(&mut self, ttl_ms: u64, call: C, context: &mut SimContext) {
        let open = OpenSession {
            ttl_ms,
            ..OpenSession::default()
        };
        let about = CallInfo::Open {
            first_sent: context.moment(),
        };
        let body = CallBody::Command(command::Body::OpenSession(open));
        self.call(body, about, call, context);
    }
}
