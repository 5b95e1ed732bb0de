//! Times renewals while one member's disk is sick, and large writes while all disks are uneven.

use std::collections::BTreeMap;

use conclave_core::{
    ids::{Attachment, SessionId, Term},
    replica::AnswerBody,
};
use conclave_proto::internal::{OpenSession, command};

use super::saturation::put;
use crate::{
    checkers::sick_disks,
    sim::{
        alarm::{Alarm, Owner},
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Link,
        sickness::ALL_UNEVEN_US,
    },
};

const EVERY_US: u64 = 100_000;
const TTL_MS: u64 = 5_000;
const WRITERS: usize = 48;
const WRITE_BYTES: usize = 16 << 10;
/// The members need a second to measure their disks, and the window a dozen round trips to grow.
const ADAPTS_WITHIN_US: u64 = 4_500_000;

#[derive(Debug)]
pub(crate) struct DiskProbe {
    link: Link,
    alarm: Alarm,
    /// The session, and when it was last renewed.
    session: Option<(SessionId, u64)>,
    /// The start of each write that is open.
    writes: BTreeMap<u64, u64>,
    /// The term in which the writes began. A new leader's window starts small again.
    term: Option<Term>,
}

impl DiskProbe {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        let mut alarm = Alarm::new(Owner::Actor(actor));
        alarm.set(EVERY_US, context);
        Self {
            link: Link::new(actor, context),
            alarm,
            session: None,
            writes: BTreeMap::new(),
            term: None,
        }
    }

    pub(crate) fn wake(&mut self, context: &mut SimContext) {
        if !self.alarm.fires(context) || context.now_us >= context.settings.heal_us {
            return;
        }
        self.alarm.set(context.now_us + EVERY_US, context);
        self.renew(context);
        self.write(context);
    }

    /// Through any member, since the sick one may not respond.
    fn renew(&mut self, context: &mut SimContext) {
        self.link.node = context.any_server();
        let Some((session, renewed_us)) = self.session else {
            let open = command::Body::OpenSession(OpenSession {
                ttl_ms: TTL_MS,
                ..OpenSession::default()
            });
            let first_sent = context.moment();
            self.link.send(
                CallBody::Command(open),
                CallInfo::Open { first_sent },
                context,
            );
            return;
        };
        let verdict = sick_disks::not_renewed_for(context.now_us - renewed_us);
        context.checks.note(verdict);
        let about = CallInfo::Renew { session: session.0 };
        self.link.send(
            CallBody::Renew(Attachment::present(session)),
            about,
            context,
        );
    }

    /// Keeps all writers busy while the disks are uneven.
    fn write(&mut self, context: &mut SimContext) {
        if !context.settings.all_uneven || !ALL_UNEVEN_US.contains(&context.now_us) {
            return;
        }
        let is_same_term = *self.term.get_or_insert(context.term) == context.term;
        if let Some(&sent_us) = self.writes.values().next().filter(|_| is_same_term) {
            let since_us = sent_us.max(ALL_UNEVEN_US.start + ADAPTS_WITHIN_US);
            let verdict = sick_disks::write_took(context.now_us.saturating_sub(since_us));
            context.checks.note(verdict);
        }
        self.link.node = context.leader.node;
        while self.writes.len() < WRITERS {
            let id = self
                .link
                .send(put("bulk", WRITE_BYTES), CallInfo::Other, context);
            self.writes.insert(id, context.now_us);
        }
    }

    pub(crate) fn handle_reply(&mut self, id: u64, reply: &Reply, context: &SimContext) {
        self.writes.remove(&id);
        let Reply::Answer(response) = reply else {
            return;
        };
        match (&response.body, &mut self.session) {
            (AnswerBody::SessionOpened { session, .. }, None) => {
                self.session = Some((*session, context.now_us));
            }
            (AnswerBody::Renewed { .. }, Some((_, renewed_us))) => *renewed_us = context.now_us,
            _ => {}
        }
    }
}
