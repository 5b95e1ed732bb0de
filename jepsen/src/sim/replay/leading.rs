//! Reports a replayed entry to the checkers of priorities, transfers and slots.

use std::collections::BTreeMap;

use conclave_core::{
    apply_version::STOPPING_HOLDERS_SINCE,
    ids::Revision,
    keyspace::Event,
    machine::Outcome,
    replica::{Answer, AnswerBody, SessionEventBody},
    session::EndReason,
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator,
    contention::{self, Reply},
    coordinator,
    name::session_of,
};
use conclave_proto::internal::{
    Command, ElectCampaign, PrimitiveCommand, command::Body, primitive_command::Contention,
};
use prost::Message as _;

use crate::{
    checkers::{
        Verdict,
        slots::Slots,
        succession::{Campaign, Change, Key, Succession},
    },
    sim::workloads::leading::{ELECTION, SLOTS, TTL_MS, index_of},
};

/// The changes of an entry, by revision.
#[derive(Debug, Default)]
struct Excerpt {
    /// Whether a successor waits for a holder that an operator forces out.
    waits_for_holders: bool,
    election: BTreeMap<Revision, Change>,
    slots: BTreeMap<Revision, Change>,
}

/// Checks an entry that took the state from revision `before` to its current one.
pub(super) fn check(
    (succession, slots): (&mut Succession, &mut Slots),
    state: &State<Coordinator>,
    before: Revision,
    commands: &[Command],
    applied: &Applied<Coordinator>,
) -> Verdict {
    let mut excerpt = Excerpt {
        waits_for_holders: state.system().apply_version() >= STOPPING_HOLDERS_SINCE,
        ..Excerpt::default()
    };
    let commands = commands.iter().filter(|command| command.origin.is_some());
    for (command, (_, outcome)) in commands.zip(&applied.outcomes) {
        excerpt.command(command, outcome);
    }
    for revision in before + 1..=state.keyspace().revision() {
        let events = state.keyspace().events_of(revision);
        events.for_each(|event| excerpt.key(revision, &event));
    }
    excerpt.reported(applied);
    // A duplicate of a command repeats its response, with the original revision.
    let now_ms = state.system().log_time();
    succession.entry(now_ms, &excerpt.election.split_off(&before))?;
    slots.entry(now_ms, &excerpt.slots.split_off(&before))
}

impl Excerpt {
    /// The change of the election or the slots, if this name or key belongs to one of them.
    fn at(&mut self, revision: Revision, name: impl AsRef<[u8]>) -> Option<&mut Change> {
        let changes = match name.as_ref() {
            name if name.starts_with(ELECTION.as_bytes()) => &mut self.election,
            name if name.starts_with(SLOTS.as_bytes()) => &mut self.slots,
            _ => return None,
        };
        Some(changes.entry(revision).or_default())
    }

    fn command(&mut self, command: &Command, outcome: &Outcome<Answer<Coordinator>>) -> Option<()> {
        let command = match (command.body.as_ref()?, outcome) {
            (Body::Machine(bytes), _) => PrimitiveCommand::decode(bytes.clone()).ok()?.contention?,
            (Body::DeleteRange(delete), Outcome::Done(response)) => {
                let change = self.at(response.revision, &delete.key)?;
                change.gone.extend(session_of(&delete.key).map(|it| it.0));
                return None;
            }
            _ => return None,
        };
        match (command, outcome) {
            (Contention::ElectCampaign(it), Outcome::Waiting(place)) => {
                self.at(place.revision, &it.name)?.campaign = Some(campaign(&it));
                None
            }
            (command, Outcome::Done(response)) => match &response.body {
                AnswerBody::Machine(Ok(coordinator::Reply::Contention(reply))) => {
                    self.succeeded(response.revision, command, reply)
                }
                _ => None,
            },
            _ => None,
        }
    }

    fn succeeded(&mut self, at: Revision, command: Contention, reply: &Reply) -> Option<()> {
        match (command, reply) {
            (Contention::ElectResign(it), _) => self.at(at, it.name)?.resigned.push(it.token),
            (Contention::LockCancel(it), _) => self.at(at, it.name)?.gone.push(it.session_id),
            (Contention::LockForceRelease(it), Reply::ForceReleased(holder)) => {
                let waits = self.waits_for_holders && !it.skip_delay;
                let change = self.at(at, it.name)?;
                change.forced.push(holder.token);
                change.stopping_ms = if waits { TTL_MS } else { 0 };
            }
            (Contention::ElectTransfer(it), Reply::Transferring(transfer)) => {
                let successor = session_of(&transfer.successor)?;
                self.at(at, it.name)?
                    .transfers
                    .push((successor.0, it.within_ms));
            }
            (Contention::SlotsJoin(it), _) => {
                self.at(at, it.name)?.joined = Some((it.session_id, it.count));
            }
            (Contention::SlotsLeave(it), _) => {
                if it.drain {
                    self.at(at, it.name)?.draining.push(it.session_id);
                } else {
                    self.at(at, it.name)?.gone.push(it.session_id);
                }
            }
            _ => {}
        }
        None
    }

    fn key(&mut self, revision: Revision, event: &Event) {
        if let Some(change) = self.at(revision, &event.key)
            && let Some(session) = session_of(&event.key)
        {
            let key = event.after.as_ref().map(|record| Key {
                token: record.create_revision,
                is_delay: record.lease.is_none(),
            });
            change.keys.insert((index_of(&event.key), session.0), key);
        }
    }

    /// The ends of waits, and the session events.
    fn reported(&mut self, applied: &Applied<Coordinator>) {
        for wait in &applied.resolved {
            let token = match &wait.result {
                Ok(coordinator::Reply::Contention(Reply::Granted { token, .. })) => Some(*token),
                _ => None,
            };
            if let Some(change) = self.at(wait.revision, &wait.place.key) {
                change.resolved.push((wait.place.revision, token));
            }
        }
        for event in &applied.events {
            match &event.body {
                SessionEventBody::SessionEnded(reason) => {
                    let confirms = self.waits_for_holders && *reason == EndReason::Closed;
                    for changes in [&mut self.election, &mut self.slots] {
                        for change in changes.values_mut().filter(|_| confirms) {
                            change.closed.push(event.session.0);
                        }
                        let change = changes.entry(event.revision).or_default();
                        change.gone.push(event.session.0);
                    }
                }
                SessionEventBody::Machine(coordinator::Event::Contention(notice)) => {
                    match (self.at(event.revision, notice.name()), notice) {
                        (Some(change), contention::Event::StepDown(it)) => {
                            change.asked.push(it.token)
                        }
                        (Some(change), contention::Event::SlotGranted(it)) => {
                            change.granted.push(it.token)
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
    }
}

fn campaign(command: &ElectCampaign) -> Campaign {
    Campaign {
        has_request_id: command.request.is_some(),
        priority: command.priority,
        preempt_after_ms: command.preempt_after_ms,
        wait_ms: command.wait_ms,
        ttl_ms: TTL_MS,
    }
}
