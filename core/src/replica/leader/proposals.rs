//! Stamps and proposes entries: those with clients' commands, and those that the leader initiates.

use std::collections::BTreeSet;

use conclave_proto::internal::{
    Command, Entry, FinishRestore, RaiseApplyVersion, Stamp, command::Body,
};
use prost::Message as _;

use super::{Leader, Leadership, TIMER_RETRY_US, wall_clock::wall_ms};
use crate::{
    apply_version::{QUOTA_IN_ENTRIES_SINCE, WALL_CLOCK_SINCE},
    ids::{Index, NodeId, SessionId},
    keyspace::reach,
    limits,
    log::EntryKind,
    machine::Machine,
    replica::{
        Failure, Role,
        base::{Base, own},
        space,
        splitting::split_commands,
        versions::next_version,
    },
    space::Mark,
    state::State,
};

/// State machine commands up to this size are assumed to change few keys, unless
/// `Machine::may_reach_far` says otherwise. That spares the leader decoding most commands.
const SHORT_BYTES: usize = 1 << 10;

impl Leadership {
    /// When the next timer is due, by CLOCK_BOOTTIME, unless an entry for timers is under way.
    pub(super) fn next_timer_us<M: Machine>(&self, base: &Base<M>) -> Option<u64> {
        let by_log_time = base.state.next_due().map(|due_ms| {
            let due_us = due_ms.saturating_mul(1_000);
            due_us.saturating_sub(base.clock.micros())
        });
        let by_wall_clock = base.state.next_date().map(|due_ms| {
            let wait_ms = due_ms.saturating_sub(base.wall_clock.newest_ms());
            wait_ms.saturating_mul(1_000)
        });
        let wait_us = by_log_time.into_iter().chain(by_wall_clock).min()?;
        let due_us = base.now.boot_us.saturating_add(wait_us.max(TIMER_RETRY_US));
        (self.timers_entry <= base.state.applied()).then_some(due_us)
    }
}

impl<M: Machine> Leader<'_, M> {
    /// Proposes clients' commands, in as few entries as their reach allows.
    pub(super) fn propose_in_entries(&mut self, commands: Vec<Command>) {
        for (commands, keys) in split_commands(commands, |it| reach_of(&self.base.state, it)) {
            if self.propose(commands) && keys > limits::ENTRY_KEYS_MAX {
                self.mark_slow_entry();
            }
        }
    }

    /// Proposes one entry and returns whether that was possible. If not, rejects its commands.
    pub(super) fn propose(&mut self, commands: Vec<Command>) -> bool {
        self.propose_as(EntryKind::Normal, commands)
    }

    pub(super) fn propose_as(&mut self, kind: EntryKind, commands: Vec<Command>) -> bool {
        if !self.own.is_current(self.base) {
            self.reject(commands);
            return false;
        }
        let stamp = Some(self.stamp());
        let entry = Entry { stamp, commands };
        let consensus = &mut self.base.consensus;
        let is_taken = match kind {
            EntryKind::Normal => consensus.propose(entry.encode_to_vec()),
            EntryKind::Membership => consensus.propose_membership(entry.encode_to_vec()),
        };
        if !is_taken {
            self.reject(entry.commands);
            return false;
        }
        let index = consensus.last_index();
        let committed = consensus.committed();
        self.own
            .batching
            .proposed(index, entry.commands.len(), committed);
        let origins = entry.commands.into_iter().filter_map(|it| it.origin);
        let mut askers: BTreeSet<_> = origins.map(|origin| NodeId(origin.node)).collect();
        askers.remove(&self.base.config.node);
        self.own.commits.note_awaited(index, askers);
        true
    }

    /// The time and this leader's limits. The fields determine the rules by which the entry is
    /// applied, so each stays empty until its apply version is in force. That matters for the entries
    /// that finish the restore of an old snapshot, and that raise an old version.
    fn stamp(&mut self) -> Stamp {
        self.base.clock.raise(self.base.state.system().log_time());
        let agreed_date_ms = wall_ms(self.base);
        let base = &*self.base;
        let version = base.apply_version();
        let quota_bytes = base.config.quota_bytes;
        let since = |first: u32, value: u64| if version >= first { value } else { 0 };
        let (ceiling_bytes, queue_disk, marks) = space::stamp(base, self.payloads);
        Stamp {
            log_time_ms: base.clock.log_time(),
            date_ms: match agreed_date_ms {
                0 => base.now.date_ms,
                _ => 0,
            },
            lacks_room: version >= WALL_CLOCK_SINCE
                && base.state.records().bytes() > quota_bytes / 2,
            agreed_date_ms,
            quota_bytes: since(QUOTA_IN_ENTRIES_SINCE, quota_bytes),
            ceiling_bytes,
            queue_disk,
            marks,
        }
    }

    /// Rejects commands that were accepted but will not be proposed.
    pub(super) fn reject(&mut self, commands: Vec<Command>) {
        let consensus = &self.base.consensus;
        let is_over = consensus.role() != Role::Leader || consensus.is_handing_over();
        let failure = if is_over || !self.may_propose() {
            Failure::NotLeader { leader: None }
        } else {
            Failure::Overloaded
        };
        self.clients.reject(self.base, commands, failure);
    }

    /// Proposes a leader-initiated entry once the previous one of its kind is applied. Returns
    /// whether it did.
    pub(super) fn propose_once(
        &mut self,
        commands: Vec<Command>,
        latest: fn(&mut Leadership) -> &mut Index,
    ) -> bool {
        if *latest(self.own) > self.base.state.applied() || !self.propose(commands) {
            return false;
        }
        *latest(self.own) = self.base.consensus.last_index();
        true
    }

    /// Proposes an empty entry when timers are due or compacted versions remain; applying it does
    /// the work. While a timer runs, also persists the log time periodically, since a restart
    /// continues from the last entry's. So it does while a log may shrink with another checkpoint, which
    /// needs a new entry although clients' writes are rejected.
    pub(super) fn propose_due_timers(&mut self) {
        let state = &self.base.state;
        let now = self.base.clock.log_time();
        let saved_by = state.system().log_time() + limits::LOG_TIME_SAVED_EVERY_MS;
        let is_due = state.next_due().is_some_and(|due| due.min(saved_by) <= now)
            || saved_by <= now && self.awaits_shorter_logs();
        let timer_ms = state.next_date();
        if is_due || timer_ms.is_some_and(|due| due <= wall_ms(self.base)) {
            self.propose_once(Vec::new(), |it| &mut it.timers_entry);
        }
    }

    fn awaits_shorter_logs(&self) -> bool {
        let rates = self.payloads.rates();
        let need = self.base.state.need();
        let has_room = |mark| self.payloads.disks().headroom(mark, need).checkpoints >= 0;
        rates.jobs.is_exhausted && has_room(Mark::Ceiling)
            || rates.others.is_exhausted && has_room(Mark::Keys)
    }

    /// Raises an apply version that is not served. A member that holds the upgrade can have joined a
    /// cluster at such a version, and leaves the lead to those that serve it. It does not resign at
    /// once, since two such members would then do nothing but elect each other.
    pub(super) fn raise_or_resign(&mut self) {
        if !self.base.holds_old_version() {
            return self.raise_apply_version();
        }
        let is_due = self.base.now.boot_us >= self.own.since_us + self.base.election_us();
        if is_due && self.own.is_current(self.base) && !self.base.consensus.is_handing_over() {
            tracing::warn!(
                "resigning, since this member holds the upgrade, and cannot serve the apply version in force"
            );
            self.priorities.resign(self.base, Some(self.own));
        }
    }

    /// Proposes raising the apply version, if possible and not already proposed.
    pub(super) fn raise_apply_version(&mut self) {
        if let Some(version) = next_version(self.base, self.base.roster()) {
            let raise = own(Body::RaiseApplyVersion(RaiseApplyVersion { version }));
            self.propose_once(vec![raise], |it| &mut it.version_entry);
        }
    }

    /// Proposes the entry after which a restored cluster serves, once this leader knows a majority
    /// of the clocks. See `state/restored.rs` for its effects.
    pub(crate) fn finish_restore(&mut self) {
        let voters = self.base.roster().voters().count();
        if self.base.wall_clock.has_majority(self.base.now, voters) {
            let login_key = self.base.config.login_key.clone();
            let finish = own(Body::FinishRestore(FinishRestore { login_key }));
            self.propose_once(vec![finish], |it| &mut it.restore_entry);
        }
    }
}

/// An estimate of the keys that a command scans or changes.
fn reach_of<M: Machine>(state: &State<M>, command: &Command) -> usize {
    let session = match &command.body {
        Some(Body::CloseSession(close)) => close.session_id,
        Some(Body::RevokeLease(revoke)) => revoke.session_id,
        Some(Body::AttachSession(attach)) => attach.session_id,
        Some(Body::Machine(bytes)) if bytes.len() > SHORT_BYTES || M::may_reach_far(bytes) => {
            return M::decode(bytes.clone()).map_or(0, |command| M::reach(&command));
        }
        Some(body) => return reach::of_command(state.keyspace(), body),
        None => return 0,
    };
    state.work_of_ending(SessionId(session))
}
