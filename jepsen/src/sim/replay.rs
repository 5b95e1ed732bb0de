//! Replays the committed log into a separate state, and reports each command's effect to the key
//! and lease models. An entry is replayed as soon as the first node has applied it.
//!
//! Locks, elections and native sessions also write keys and consume revisions. The models do not
//! execute those writes. They are distinguished by prefix, since plain keys are all under
//! [`PLAIN`].

mod claims;
mod crashes;
mod dependencies;
mod fleet;
mod groups;
mod guards;
mod leading;
mod queues;
mod safe_points;
mod sharing;
mod space;
mod status;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use conclave_core::{
    apply_version::APPLY_VERSION_SERVED_MIN,
    ids::{Index, Revision, SessionId},
    keyspace::{Event, Keyspace},
    limits,
    log::{EntryKind, LogEntry},
    machine::{Machine as _, Outcome},
    payloads::Live,
    replica::{Answer, AnswerBody},
    roster::Roster,
    state::{Applied, State},
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{
    Command, Entry, ExpireSessions, GrantLease, NoSpace, PrimitiveCommand, command::Body,
    primitive_command::Other,
};
use prost::Message as _;

use super::{node::CLUSTER, users};
use crate::checkers::{
    STAYS_UP, Verdict,
    alarms::Alarms,
    barriers::Barriers,
    broken,
    early_expiry::Moment,
    equal_state::same,
    guarded::Contender,
    job_status,
    leases::{self, Leases, NAME as LEASES},
    majority::Majority,
    payloads::Payloads,
    permissions::Permissions,
    safe_points::SafePoint,
    serializable::{Origin, Serializable},
    shared_locks::SharedLocks,
    slots::Slots,
    succession::Succession,
};

/// The prefixes of plain keys.
pub(crate) const PLAIN: [&[u8]; 2] = [b"kv/", b"register/"];

/// The models, and the current time.
#[derive(Debug)]
pub(crate) struct Histories<'a> {
    pub(crate) keys: &'a mut Serializable,
    pub(crate) leases: &'a mut Leases,
    pub(crate) sharing: &'a mut SharedLocks,
    pub(crate) barriers: &'a mut Barriers,
    pub(crate) succession: &'a mut Succession,
    pub(crate) slots: &'a mut Slots,
    pub(crate) at: Moment,
    pub(crate) led: &'a leases::Led,
}

#[derive(Debug)]
pub(crate) struct Replay {
    state: State<Coordinator>,
    /// Entries in each node's log that no node has applied, durable or not.
    logs: BTreeMap<usize, BTreeMap<Index, LogEntry>>,
    pub(crate) majority: Majority,
    pub(crate) permissions: Permissions,
    pub(crate) justified: Alarms,
    pub(crate) payloads: Payloads,
    queues: queues::Queues,
    claims: claims::Claims,
    crashes: crashes::Crashes,
    dependencies: dependencies::Dependencies,
    fleet: fleet::Fleet,
    status: status::Status,
    pub(crate) safe_point: SafePoint,
    /// The last entry after which the no-space alarm was due, or 0.
    pub(crate) last_shortage: Index,
    log_time: u64,
    /// When each session was opened, in log time.
    opened_at: BTreeMap<SessionId, u64>,
    /// Members that raised the no-space alarm.
    alarms: Vec<u64>,
    /// How many leases with keys have expired.
    leases_expired: u64,
    /// From this revision on, checkpoints preserve the order of writes.
    ordered_from: Option<Revision>,
    /// The committed entries, if they are recorded.
    pub(crate) recorded: Option<Vec<LogEntry>>,
}

impl Default for Replay {
    fn default() -> Self {
        Self {
            state: State::new(CLUSTER),
            logs: BTreeMap::new(),
            majority: Majority::default(),
            permissions: Permissions::default(),
            justified: Alarms::default(),
            payloads: Payloads::default(),
            queues: queues::Queues::default(),
            claims: claims::Claims::default(),
            crashes: crashes::Crashes::default(),
            dependencies: dependencies::Dependencies::default(),
            fleet: fleet::Fleet::default(),
            status: status::Status::default(),
            safe_point: SafePoint::default(),
            last_shortage: 0,
            log_time: 0,
            opened_at: BTreeMap::new(),
            alarms: Vec::new(),
            leases_expired: 0,
            ordered_from: None,
            recorded: None,
        }
    }
}

impl Replay {
    /// A node starts with this log.
    pub(crate) fn starts(&mut self, node: usize, entries: &[LogEntry]) {
        self.logs.remove(&node);
        self.logs(node, entries);
    }

    /// A node appends entries to its log, replacing its entries from the same index on.
    pub(crate) fn logs(&mut self, node: usize, entries: &[LogEntry]) {
        let log = self.logs.entry(node).or_default();
        if let Some(first) = entries.first() {
            log.split_off(&first.index);
        }
        let applied = self.state.applied();
        let new = entries.iter().filter(|entry| entry.index > applied);
        log.extend(new.map(|entry| (entry.index, entry.clone())));
    }

    /// Checks that the events of a restored checkpoint are in write order.
    pub(crate) fn restored(&self, node: usize, restored: &Keyspace) -> Verdict {
        let Some(ordered_from) = self.ordered_from else {
            return Ok(());
        };
        let expected = self.state.keyspace();
        let complete_from = expected.complete_from().max(restored.complete_from());
        let newest = expected.revision().min(restored.revision());
        for revision in ordered_from.max(complete_from + 1)..=newest {
            let keys = |keyspace: &Keyspace| -> Vec<Bytes> {
                keyspace
                    .events_of(revision)
                    .map(|event| event.key)
                    .collect()
            };
            same(
                &format!("the events of revision {revision} at node {node}"),
                &keys(restored),
                &keys(expected),
            )?;
        }
        Ok(())
    }

    /// The last entry that any node has applied.
    pub(crate) fn last_applied(&self) -> Index {
        self.state.applied()
    }

    /// The payloads that are live after that entry.
    pub(crate) fn live_payloads(&self) -> Live {
        self.state.payloads()
    }

    pub(crate) fn membership(&self) -> &Arc<Roster> {
        self.state.system().roster()
    }

    /// The current keys of an exclusive lock.
    pub(crate) fn contenders(&self, lock: &str) -> Vec<Contender> {
        guards::contenders(self.state.keyspace(), lock, None)
    }

    pub(crate) fn is_upgraded(&self) -> bool {
        self.state.system().apply_version() > APPLY_VERSION_SERVED_MIN
    }

    pub(crate) fn status_coverage(&self) -> job_status::Coverage {
        self.status.checker.coverage
    }

    pub(crate) fn leases_expired(&self) -> u64 {
        self.leases_expired
    }

    /// A node has applied its log up to an index.
    pub(crate) fn applied(
        &mut self,
        node: usize,
        upto: Index,
        histories: &mut Histories<'_>,
        mut digest: impl FnMut(Index, u64) -> Verdict,
    ) -> Verdict {
        if upto <= self.state.applied() {
            return Ok(());
        }
        while self.state.applied() < upto {
            let index = self.state.applied() + 1;
            let log = self.logs.get_mut(&node);
            let Some(entry) = log.and_then(|log| log.remove(&index)) else {
                let what = format!("node {node} applied entry {index}, which it never logged");
                return broken(STAYS_UP, what);
            };
            self.majority.applied((index, entry.term))?;
            self.apply(&entry, histories)?;
            if entry.kind == EntryKind::Membership {
                self.majority.uses(self.state.system().roster())?;
            }
            digest(index, self.state.digest())?;
            if let Some(recorded) = &mut self.recorded {
                recorded.push(entry);
            }
        }
        for log in self.logs.values_mut() {
            while log
                .first_key_value()
                .is_some_and(|(index, _)| *index <= upto)
            {
                log.pop_first();
            }
        }
        Ok(())
    }

    fn apply(&mut self, entry: &LogEntry, histories: &mut Histories<'_>) -> Verdict {
        let data = &entry.data;
        let before = self.state.keyspace().revision();
        let projected = self.projected_bytes();
        let applied = self.state.apply(entry.index, entry.term, data, |_| false);
        let applied = match applied {
            Ok(applied) => applied,
            Err(fatal) => return broken(STAYS_UP, format!("cannot apply entry: {fatal}")),
        };
        self.payloads.created(self.state.take_payloads());
        if self.ordered_from.is_none() && self.state.system().apply_version() >= 2 {
            self.ordered_from = Some(self.state.keyspace().revision() + 1);
        }
        let decoded = Entry::decode(data.clone()).unwrap_or_default();
        let stamp = decoded.stamp.unwrap_or_default();
        self.log_time = self.log_time.max(stamp.log_time_ms);
        let checkers = (&mut *histories.sharing, &mut *histories.barriers);
        sharing::check(checkers, &self.state, before, &decoded.commands, &applied)?;
        // A new leader's empty entry fires no timers.
        if !data.is_empty() {
            let checkers = (&mut *histories.succession, &mut *histories.slots);
            leading::check(checkers, &self.state, before, &decoded.commands, &applied)?;
            self.check_primitives(&decoded, &applied)?;
            let bytes = self.projected_bytes();
            self.status.check(&self.state, &decoded, &applied, bytes)?;
        }
        let projected = [projected, self.projected_bytes()];
        space::check_keys(&decoded, projected)?;
        // With more changes, timers have fired too.
        if self.state.keyspace().revision() == before + 1 {
            groups::check_claims(&decoded, &applied, projected)?;
        }
        let may_stop_keys = space::may_stop_keys(&decoded, projected);
        let mut outcomes = applied.outcomes.into_iter();
        for command in decoded.commands {
            let outcome = command.origin.and_then(|_| outcomes.next());
            let response = match outcome {
                Some((_, Outcome::Done(response))) => Some(response),
                _ => None,
            };
            let is_stopped =
                matches!(&response, Some(it) if matches!(it.body, AnswerBody::NoSpace));
            histories.keys.model.is_out_of_space |= is_stopped && may_stop_keys;
            self.command(entry.term, command, response, histories)?;
            histories.keys.model.is_out_of_space = !self.alarms.is_empty();
        }
        let is_raised = self.state.system().is_out_of_space();
        if self
            .justified
            .applied(entry.term, self.state.bytes(), is_raised)
        {
            self.last_shortage = entry.index;
        }
        let newest = self.state.keyspace().revision();
        self.others(newest, histories);
        if histories.keys.model.revision() == newest {
            Ok(())
        } else {
            broken(
                LEASES,
                format!(
                    "keys changed that no command wrote: {:?}",
                    self.events_of(histories.keys.model.revision() + 1)
                ),
            )
        }
    }

    fn projected_bytes(&self) -> u64 {
        let uncounted = self.state.machine().footprint().uncounted_bytes;
        self.state.bytes() - self.state.keyspace().history_bytes() + uncounted
    }

    fn check_primitives(&mut self, entry: &Entry, applied: &Applied<Coordinator>) -> Verdict {
        let commands = entry
            .commands
            .iter()
            .filter(|command| command.origin.is_some());
        for (command, (_, outcome)) in commands.zip(&applied.outcomes) {
            let guard = match &command.body {
                Some(Body::GuardedWrite(write)) => write.guard.clone(),
                Some(Body::Machine(bytes)) => {
                    let whole = PrimitiveCommand::decode(bytes.clone()).expect("it was applied");
                    if let Some(Other::Queue(command)) = &whole.other {
                        self.queues.command(command, outcome);
                        self.claims.command(command, outcome);
                        self.crashes.command(command, outcome);
                        self.dependencies.command(command, outcome);
                    }
                    if let Some(command) = &whole.contention {
                        self.fleet.command(command);
                    }
                    if let (Some(Other::SafePoint(command)), Outcome::Done(response)) =
                        (&whole.other, outcome)
                    {
                        safe_points::check(
                            &mut self.safe_point,
                            &self.state,
                            command,
                            &response.body,
                        )?;
                    }
                    whole.guard
                }
                _ => None,
            };
            if let (Some(guard), Outcome::Done(response)) = (guard, outcome) {
                guards::check(self.state.keyspace(), &guard, response)?;
            }
        }
        self.fleet.check(&self.state, applied)?;
        self.crashes.check(&self.state, applied)?;
        self.claims.check(&self.state, applied)?;
        let quota_bytes = entry.stamp.map_or(0, |stamp| stamp.quota_bytes);
        let has_space = quota_bytes >= limits::QUOTA_BYTES_DEFAULT;
        self.dependencies.check(&self.state, applied, has_space)?;
        self.queues.check(&self.state, applied, has_space)
    }

    fn command(
        &mut self,
        term: u64,
        command: Command,
        response: Option<Answer<Coordinator>>,
        histories: &mut Histories<'_>,
    ) -> Verdict {
        let Some(body) = command.body else {
            return Ok(());
        };
        let origin = command
            .origin
            .map(|origin| (origin.node, origin.boot, origin.number));
        match &body {
            // The key of a lock.
            Body::DeleteRange(delete) if !is_plain(&delete.key) => Ok(()),
            Body::Put(put) if !is_plain(&put.key) => Ok(()),
            Body::Txn(_) | Body::Put(_) | Body::DeleteRange(_) | Body::Compact(_) => {
                if let Some(response) = &response {
                    self.others(response.revision, histories);
                }
                let model = &histories.keys.model;
                let revision =
                    response.map_or_else(|| model.revision(), |response| response.revision);
                histories
                    .keys
                    .committed(origin, &body, revision, |revision| self.events_of(revision))
            }
            Body::NoSpace(alarm) => {
                self.alarm(alarm);
                if alarm.raised {
                    self.justified.raised(term)
                } else {
                    Ok(())
                }
            }
            Body::ChangeAuth(change) => {
                if let Some(AnswerBody::AuthChanged(Ok(_))) = response.map(|it| it.body) {
                    let follow = |rules: &mut _| users::follow(rules, change);
                    self.permissions.changed(self.state.applied(), follow);
                }
                Ok(())
            }
            Body::OpenSession(_) => {
                if let Some(AnswerBody::SessionOpened { session, .. }) = response.map(|a| a.body)
                    && !histories.keys.model.is_alive(session)
                {
                    self.opened_at.insert(session, self.log_time);
                    histories.keys.model.opened(session);
                }
                Ok(())
            }
            Body::GrantLease(grant) => {
                let body = response.map(|response| response.body);
                self.granted(origin, grant, body, histories)
            }
            Body::CloseSession(close) => match response.map(|response| response.body) {
                Some(AnswerBody::Done) => self.ended(SessionId(close.session_id), None, histories),
                _ => Ok(()),
            },
            Body::RevokeLease(revoke) => self.ended(SessionId(revoke.session_id), None, histories),
            Body::ExpireSessions(expire) if expire.term == term => self.expire(expire, histories),
            _ => Ok(()),
        }
    }

    fn alarm(&mut self, alarm: &NoSpace) {
        if alarm.raised {
            self.alarms.push(alarm.member);
        } else {
            self.alarms
                .retain(|member| alarm.member != 0 && *member != alarm.member);
        }
    }

    fn expire(&mut self, expire: &ExpireSessions, histories: &mut Histories<'_>) -> Verdict {
        for (id, opened_at) in expire.session_ids.iter().zip(&expire.opened_at_ms) {
            let id = SessionId(*id);
            if self.opened_at.get(&id) == Some(opened_at) {
                self.ended(id, Some(histories.led), histories)?;
            }
        }
        Ok(())
    }

    /// A grant creates a lease, unless its ID exists or there is no space.
    fn granted(
        &mut self,
        origin: Option<Origin>,
        grant: &GrantLease,
        body: Option<AnswerBody<Coordinator>>,
        histories: &mut Histories<'_>,
    ) -> Verdict {
        let model = &mut histories.keys.model;
        let chosen = SessionId(grant.session_id);
        let ttl_ms = grant
            .ttl_ms
            .clamp(limits::LEASE_TTL_MS_MIN, limits::LEASE_TTL_MS_MAX);
        let session = match body {
            Some(AnswerBody::SessionOpened {
                session,
                ttl_ms: given,
            }) if given == ttl_ms && !model.is_out_of_space => session,
            Some(AnswerBody::NoSpace) if model.is_out_of_space => return Ok(()),
            Some(AnswerBody::SessionExists) if model.is_alive(chosen) => return Ok(()),
            body => return broken(LEASES, format!("{grant:?} returned {body:?}")),
        };
        model.opened(session);
        self.opened_at.insert(session, self.log_time);
        histories
            .leases
            .opened(origin, (chosen.0, session.0), ttl_ms, histories.at)
    }

    /// Ends a session, with all its keys in one revision. `led` is `Some` if it expired.
    fn ended(
        &mut self,
        session: SessionId,
        led: Option<&leases::Led>,
        histories: &mut Histories<'_>,
    ) -> Verdict {
        if self.opened_at.remove(&session).is_none() {
            return Ok(());
        }
        histories.leases.ended(session.0, histories.at, led)?;
        if !histories.keys.model.keys_of(session).is_empty() {
            self.others(self.state.keyspace().revision(), histories);
        }
        if histories.keys.model.ended(session) {
            self.leases_expired += u64::from(led.is_some());
            let events = self.events_of(histories.keys.model.revision());
            histories.keys.same_events(LEASES, events)?;
        }
        Ok(())
    }

    /// Copies other clients' revisions into the model, up to `upto`.
    fn others(&self, upto: Revision, histories: &mut Histories<'_>) {
        while histories.keys.model.revision() < upto {
            let events = self.events_of(histories.keys.model.revision() + 1);
            if events.iter().any(|event| is_plain(&event.key)) {
                break;
            }
            histories.keys.model.others(events);
        }
    }

    fn events_of(&self, revision: Revision) -> Vec<Event> {
        self.state.keyspace().events_of(revision).collect()
    }
}

fn is_plain(key: &[u8]) -> bool {
    PLAIN.iter().any(|prefix| key.starts_with(prefix))
}
