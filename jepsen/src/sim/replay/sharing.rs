//! Reports a replayed entry to the checkers of shared locks and barriers.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    apply_version::STOPPING_HOLDERS_SINCE,
    ids::{Revision, SessionId},
    keyspace::Event,
    machine::Outcome,
    replica::{Answer, AnswerBody, SessionEventBody},
    session::EndReason,
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator,
    contention::{Event as LockEvent, Rejection, Reply},
    coordinator,
    name::session_of,
};
use conclave_proto::internal::{
    Command, LockSpec, PrimitiveCommand, Request,
    command::Body,
    primitive_command::{Contention, Other},
};
use prost::Message as _;

use crate::{
    checkers::{
        Verdict,
        barriers::{Barriers, Party},
        shared_locks::{Acquire, Cause, Fact, Mode, SharedLocks},
    },
    sim::workloads::{
        barrier::end_of,
        sets::{TTL_MS, lock_of},
    },
};

/// The parts of an entry that concern these checkers.
#[derive(Debug, Default)]
struct Excerpt {
    now_ms: u64,
    /// How long a holder that is forced out gets to stop.
    stopping_ms: u64,
    causes: Vec<Cause>,
    /// Facts from commands. A duplicate of a command repeats them, with the original revision.
    facts: Vec<(Revision, Fact)>,
    arrivals: BTreeMap<Revision, Party>,
    withdrawn: Vec<(i64, u64)>,
    ended: Vec<i64>,
}

/// Checks an entry that took the state from revision `before` to its current one.
pub(super) fn check(
    (sharing, barriers): (&mut SharedLocks, &mut Barriers),
    state: &State<Coordinator>,
    before: Revision,
    commands: &[Command],
    applied: &Applied<Coordinator>,
) -> Verdict {
    let mut excerpt = Excerpt::new(state, commands, applied);
    sharing.begin_entry(excerpt.now_ms, std::mem::take(&mut excerpt.causes));
    for revision in before..=state.keyspace().revision() {
        let mut facts = Vec::new();
        let own = excerpt.facts.iter().filter(|(at, _)| *at == revision);
        let own = own.map(|(_, fact)| fact.clone());
        let (requested, decided): (Vec<_>, _) =
            own.partition(|it| matches!(it, Fact::Requested(_)));
        if revision > before {
            facts.extend(requested);
            facts.extend(state.keyspace().events_of(revision).flat_map(key_facts));
            facts.extend(reported(applied, revision));
            excerpt.check_barriers(barriers, applied, revision)?;
        }
        facts.extend(decided);
        if !facts.is_empty() {
            sharing.revision(revision, facts)?;
        }
    }
    sharing.end_entry()?;
    barriers.end_entry(excerpt.now_ms, |id| excerpt.is_cancelled(id))
}

impl Excerpt {
    fn new(
        state: &State<Coordinator>,
        commands: &[Command],
        applied: &Applied<Coordinator>,
    ) -> Self {
        let waits_for_holders = state.system().apply_version() >= STOPPING_HOLDERS_SINCE;
        let mut excerpt = Self {
            now_ms: state.system().log_time(),
            stopping_ms: if waits_for_holders { TTL_MS } else { 0 },
            ..Self::default()
        };
        let commands = commands.iter().filter(|command| command.origin.is_some());
        for (command, (_, outcome)) in commands.zip(&applied.outcomes) {
            if let Some(body) = &command.body {
                excerpt.command(body, outcome);
            }
        }
        for event in &applied.events {
            let SessionId(id) = event.session;
            if let SessionEventBody::SessionEnded(reason) = event.body {
                excerpt.ended.push(id);
                excerpt.causes.push(match reason {
                    EndReason::Expired => Cause::SessionExpired(id),
                    EndReason::Revoked => Cause::SessionRevoked(id),
                    EndReason::Closed | EndReason::Unknown => Cause::SessionClosed(id),
                });
            }
        }
        excerpt
    }

    fn command(&mut self, body: &Body, outcome: &Outcome<Answer<Coordinator>>) {
        match (body, outcome) {
            (Body::Machine(bytes), _) => {
                let command = PrimitiveCommand::decode(bytes.clone()).expect("it was applied");
                match (command.contention, command.other, outcome) {
                    (Some(command), ..) => self.lock_command(command, outcome),
                    (_, Some(Other::Barrier(wait)), Outcome::Waiting(place)) => {
                        let party = Party {
                            id: id(wait.session_id, wait.request.as_ref()),
                            barrier: wait.name,
                            parties: wait.parties,
                            until_ms: wait.wait_ms.map(|ms| self.now_ms + ms),
                        };
                        self.arrivals.insert(place.revision, party);
                    }
                    _ => {}
                }
            }
            (Body::Put(put), _) => self.written(&put.key),
            (Body::DeleteRange(delete), _) => self.written(&delete.key),
            (Body::WithdrawRequest(it), Outcome::Done(response))
                if matches!(response.body, AnswerBody::Done) =>
            {
                self.withdrawn.push(id(it.session_id, it.request.as_ref()));
            }
            _ => {}
        }
    }

    fn written(&mut self, prefix: &Bytes) {
        if lock_of(prefix).is_some() {
            self.causes.push(Cause::Written(prefix.clone()));
        }
    }

    fn lock_command(&mut self, command: Contention, outcome: &Outcome<Answer<Coordinator>>) {
        let (revision, result) = match outcome {
            Outcome::Waiting(place) => {
                self.causes
                    .extend(session_of(&place.key).map(|it| Cause::Asked(it.0)));
                let requested = acquire_of(&command).map(Fact::Requested);
                return self.facts.extend(requested.map(|it| (place.revision, it)));
            }
            Outcome::Done(Answer {
                revision,
                body: AnswerBody::Machine(result),
                ..
            }) => (*revision, result),
            Outcome::Done(_) => return,
        };
        let reply = match result {
            Ok(coordinator::Reply::Contention(reply)) => reply,
            Err(coordinator::Rejection::Contention(Rejection::Held)) => {
                let busy = acquire_of(&command).map(|it| Fact::Busy(it.locks));
                return self.facts.extend(busy.map(|it| (revision, it)));
            }
            _ => return,
        };
        match (command, reply) {
            (Contention::LockRelease(it), _) => self.causes.push(Cause::Released(it.token)),
            (Contention::LockCancel(it), _) => {
                self.causes.push(Cause::Cancelled((it.session_id, it.hold)));
            }
            (Contention::LockDowngrade(it), _) => {
                let fact = |lock| (revision, Fact::Downgraded((lock, it.token)));
                self.facts.extend(lock_of(it.name.as_bytes()).map(fact));
            }
            (Contention::LockForceRelease(it), Reply::ForceReleased(released)) => {
                let cause = |lock| Cause::Forced {
                    place: (lock, released.token),
                    skips_delay: it.skip_delay,
                    stopping_ms: self.stopping_ms,
                };
                self.causes.extend(lock_of(it.name.as_bytes()).map(cause));
            }
            _ => {}
        }
    }

    fn is_cancelled(&self, id: (i64, u64)) -> bool {
        self.withdrawn.contains(&id) || self.ended.contains(&id.0)
    }

    fn check_barriers(
        &self,
        barriers: &mut Barriers,
        applied: &Applied<Coordinator>,
        revision: Revision,
    ) -> Verdict {
        if let Some(party) = self.arrivals.get(&revision) {
            barriers.arrived(revision, party.clone())?;
        }
        for wait in applied.resolved.iter().filter(|it| it.revision == revision) {
            if let Some(end) = end_of(wait.result.as_ref()) {
                let arrival = wait.place.revision;
                barriers.ended(self.now_ms, arrival, end, |id| self.is_cancelled(id))?;
            }
        }
        Ok(())
    }
}

fn id(session: i64, request: Option<&Request>) -> (i64, u64) {
    (session, request.map_or(0, |request| request.number))
}

/// The request of a native acquire, if it is for the locks of this workload.
fn acquire_of(command: &Contention) -> Option<Acquire> {
    match command {
        Contention::LockAcquire(it) if !it.plain => Some(Acquire {
            id: Some(id(it.session_id, it.request.as_ref())),
            locks: [(lock_of(it.name.as_bytes())?, Mode::Exclusive)].into(),
            wait_ms: it.wait_ms,
            delay_ms: it.delay_ms,
        }),
        Contention::LockAcquireSet(it) => Some(Acquire {
            id: Some(id(it.session_id, it.request.as_ref())),
            locks: it.locks.iter().map(member).collect::<Option<_>>()?,
            wait_ms: it.wait_ms,
            delay_ms: it.delay_ms,
        }),
        _ => None,
    }
}

fn member(spec: &LockSpec) -> Option<(usize, Mode)> {
    let mode = match (spec.shared, spec.permits, spec.limit) {
        (false, ..) => Mode::Exclusive,
        (true, _, 0) => Mode::READER,
        (true, permits, limit) => Mode::Shared { permits, limit },
    };
    Some((lock_of(spec.name.as_bytes())?, mode))
}

/// An overwritten key that is queued again counts as deleted and created.
fn key_facts(event: Event) -> impl Iterator<Item = Fact> {
    let facts = lock_of(&event.key).map(|lock| {
        let token = event.after.as_ref().map(|it| it.create_revision);
        let gone = event.before.filter(|it| Some(it.create_revision) != token);
        let deleted = gone.map(|it| Fact::Deleted((lock, it.create_revision)));
        let put = event.after.map(|it| {
            let session = it.lease.map(|lease| lease.0);
            Fact::Put((lock, it.create_revision), it.key, session)
        });
        deleted.into_iter().chain(put)
    });
    facts.into_iter().flatten()
}

/// The ends of waits and the loss events at a revision.
fn reported(applied: &Applied<Coordinator>, revision: Revision) -> impl Iterator<Item = Fact> {
    let waits = applied.resolved.iter();
    let waits = waits.filter(move |it| it.revision == revision && lock_of(&it.place.key).is_some());
    let waits = waits.map(|wait| match wait.result {
        Ok(_) => Fact::Granted(wait.place.revision),
        Err(_) => Fact::Failed(wait.place.revision),
    });
    let events = applied.events.iter();
    let events = events.filter(move |event| event.revision == revision);
    waits.chain(events.filter_map(|event| match &event.body {
        SessionEventBody::Machine(coordinator::Event::Contention(LockEvent::GrantLost {
            grant,
            ..
        })) => lock_of(&grant.key).map(|_| Fact::Failed(grant.token)),
        _ => None,
    }))
}
