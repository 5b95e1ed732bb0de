//! Clients with one call at a time and rests between them.

use super::{
    alarm::{Alarm, Owner},
    context::{About, CallBody, Reply, SimContext},
    link::{Link, Pending},
    tally::Operation,
};

/// What such a client calls, and how it handles replies.
pub(crate) trait Paced {
    /// What it knows of the call that is under way.
    type Call;

    fn pace(&mut self) -> &mut Pace<Self::Call>;

    /// Whether it goes on calling once faults have stopped.
    fn must_be_served(&self) -> bool {
        true
    }

    /// Begins a call.
    fn begin(&mut self, context: &mut SimContext);

    /// A call has ended. If the client gave it up, the reply is [`Reply::Broken`].
    fn ended(&mut self, call: Self::Call, pending: Pending, reply: Reply, context: &mut SimContext);

    /// Called for each alarm event, also for one that is no longer wanted.
    fn wake(&mut self, context: &mut SimContext) {
        match self.pace().due(context) {
            Some(Due::GiveUp(call, pending)) => self.ended(call, pending, Reply::Broken, context),
            Some(Due::Begin) => self.begin(context),
            None => {}
        }
    }

    /// Something arrives from a server.
    fn hear(&mut self, id: u64, reply: Reply, context: &mut SimContext) {
        let in_flight = &mut self.pace().in_flight;
        if let Some((call, pending)) = in_flight.take_if(|(_, pending)| pending.id == id) {
            self.ended(call, pending, reply, context);
        }
    }
}

/// When such a client calls, and whom.
#[derive(Debug)]
pub(crate) struct Pace<C> {
    pub(crate) link: Link,
    alarm: Alarm,
    in_flight: Option<(C, Pending)>,
    /// When it begins the next call.
    next_us: u64,
    /// From when on it begins nothing new.
    until_us: u64,
    /// Values made so far.
    values: u64,
}

/// What is due.
enum Due<C> {
    /// Give up the call in flight.
    GiveUp(C, Pending),
    /// Begin the next call.
    Begin,
}

impl<C> Pace<C> {
    /// A client that begins soon, and begins nothing new once clients drain.
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        let begin_us = context.rng.below(500_000);
        Self::within(actor, begin_us, context.settings.drain_us, context)
    }

    /// A client that begins at `next_us`, and begins nothing new from `until_us` on.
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
        if !self.alarm.rings(context) {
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

    /// Sometimes switches to another server without a reason.
    pub(crate) fn wander(&mut self, context: &mut SimContext) {
        if context.rng.chance(50_000) {
            self.link.move_on(None, context);
        }
    }

    /// A value that no client has used before.
    pub(crate) fn fresh_value(&mut self) -> u64 {
        self.values += 1;
        (self.link.actor as u64 + 1) << 32 | self.values
    }

    /// Sends a call, which must be served in time.
    pub(crate) fn call(&mut self, body: CallBody, about: About, call: C, context: &mut SimContext) {
        let patience_us = context.rng.between(200_000, 1_500_000);
        self.call_for(patience_us, body, about, call, context);
    }

    /// The same, with the time for which the client waits.
    pub(crate) fn call_for(
        &mut self,
        patience_us: u64,
        body: CallBody,
        about: About,
        call: C,
        context: &mut SimContext,
    ) {
        self.link.begins(context);
        let pending = self.link.call(body, about, patience_us, context);
        self.in_flight = Some((call, pending));
        self.rearm(context);
    }

    /// Its call was not served. It tries another server.
    pub(crate) fn not_served(&mut self, hint: Option<usize>, context: &mut SimContext) {
        self.link.gone(context);
        self.link.move_on(hint, context);
    }

    /// The same for a call that may have been applied, with a rest.
    pub(crate) fn failed(&mut self, hint: Option<usize>, context: &mut SimContext) {
        context.did(Operation::Unknown);
        self.not_served(hint, context);
        let rest_us = context.rng.between(10_000, 100_000);
        self.rest(rest_us, context);
    }

    /// Begins the next call after a rest.
    pub(crate) fn rest(&mut self, rest_us: u64, context: &mut SimContext) {
        self.next_us = context.now_us + rest_us;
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
}
