//! Saturates the leader's links with large jobs once the cluster has recovered, and times other calls.
//!
//! The links are fast at first, so that the window grows. When they become slow, reads must pass the
//! backlog at once. Commands must do so after the window has adapted.

use std::collections::BTreeMap;

use conclave_core::replica::Query;
use conclave_proto::internal::{NewJob, QueuePut, command, queue_command::Command};

use crate::{
    checkers::isolation,
    sim::{
        alarm::{Alarm, Owner},
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Link,
        tally::Fault,
        workloads::limited,
    },
};

/// The time that this needs between the recovery and the drain phase.
pub(crate) const LASTS_US: u64 = 6_000_000;
const FAST_BYTES_PER_SECOND: u64 = 250_000_000;
const SLOW_BYTES_PER_SECOND: u64 = 2_500_000;
const PRODUCERS: usize = 32;
const JOB_BYTES: usize = 32 << 10;
/// Enough for the window to hold a job of each producer.
const JOBS_WHILE_FAST: u64 = 160;
const ADAPTS_WITHIN_US: u64 = 2_500_000;
const SLOW_FOR_US: u64 = 4_000_000;
const PROBE_EVERY_US: u64 = 100_000;

#[derive(Debug)]
pub(crate) struct Saturation {
    link: Link,
    alarm: Alarm,
    phase: Phase,
    /// The kind and start of each timed call that is open.
    probes: BTreeMap<u64, (&'static str, u64)>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Before,
    Fast { jobs: u64 },
    Slow { since_us: u64, term: u64 },
    After,
}

impl Saturation {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        let mut alarm = Alarm::new(Owner::Actor(actor));
        alarm.set(context.settings.drain_us - LASTS_US, context);
        Self {
            link: Link::new(actor, context),
            alarm,
            phase: Phase::Before,
            probes: BTreeMap::new(),
        }
    }

    pub(crate) fn wake(&mut self, context: &mut SimContext) {
        if !self.alarm.fires(context) {
            return;
        }
        match self.phase {
            Phase::Before => {
                self.phase = Phase::Fast { jobs: 0 };
                self.link.node = context.leader.node;
                context.uplinks.bytes_per_second = Some(FAST_BYTES_PER_SECOND);
                (0..PRODUCERS).for_each(|_| self.produce(context));
            }
            Phase::Slow { since_us, term } if context.now_us >= since_us + SLOW_FOR_US => {
                self.phase = Phase::After;
                context.uplinks.bytes_per_second = Some(FAST_BYTES_PER_SECOND);
                context.checks.note(isolation::terms(term, context.term));
            }
            Phase::Slow { since_us, .. } => self.probe(context.now_us - since_us, context),
            Phase::Fast { .. } | Phase::After => {}
        }
    }

    pub(crate) fn handle_reply(&mut self, id: u64, reply: &Reply, context: &mut SimContext) {
        // A command that the state rejects has still crossed the links.
        if !matches!(reply, Reply::Answer(_)) {
            return context
                .checks
                .note(isolation::failed(&format!("{reply:?}")));
        }
        if let Some((call, sent_us)) = self.probes.remove(&id) {
            return context
                .checks
                .note(isolation::took(call, context.now_us - sent_us));
        }
        match &mut self.phase {
            Phase::Fast {
                jobs: JOBS_WHILE_FAST,
            } => {
                let (since_us, term) = (context.now_us, context.term);
                self.phase = Phase::Slow { since_us, term };
                context.uplinks.bytes_per_second = Some(SLOW_BYTES_PER_SECOND);
                context.tally.fault(Fault::SaturatedLinks);
                self.alarm.set(since_us, context);
            }
            Phase::Fast { jobs } => *jobs += 1,
            Phase::Slow { .. } => {}
            Phase::Before | Phase::After => return,
        }
        self.produce(context);
    }

    fn produce(&mut self, context: &mut SimContext) {
        self.link
            .send(put("bulk", JOB_BYTES), CallInfo::Other, context);
    }

    fn probe(&mut self, slow_for_us: u64, context: &mut SimContext) {
        if let Some((call, sent_us)) = self.probes.values().next() {
            context
                .checks
                .note(isolation::took(call, context.now_us - sent_us));
        }
        let mut calls = vec![("a read", CallBody::Read(Query::Barrier))];
        if slow_for_us >= ADAPTS_WITHIN_US {
            // No session has this ID, so it only passes through the log.
            let small = command::Body::AttachSession(Default::default());
            calls.push(("a small command", CallBody::Command(small)));
            calls.push(("a put to another queue", put("beside-bulk", 10)));
        }
        for (call, body) in calls {
            let id = self.link.send(body, CallInfo::Other, context);
            self.probes.insert(id, (call, context.now_us));
        }
        self.alarm.set(context.now_us + PROBE_EVERY_US, context);
    }
}

/// A put with a fixed key, so that the queue keeps at most one job.
pub(super) fn put(queue: &str, bytes: usize) -> CallBody {
    let job = NewJob {
        queue: queue.to_owned(),
        key: "only".to_owned(),
        body: vec![0; bytes].into(),
        ..NewJob::default()
    };
    limited::command(Command::Put(QueuePut { jobs: vec![job] }))
}
