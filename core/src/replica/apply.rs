//! Advances the state, by committed entries or by a fetched checkpoint, and tells the parts.

use std::mem;

use conclave_proto::internal::{CheckpointManifest, Origin};

use super::{
    Fatal, Replica, recent_events::RecentEvents, recovery::delays_change_of_users,
    versions::log_switch,
};
use crate::{
    limits,
    log::LogEntry,
    machine::Machine,
    payloads::SealPolicy,
    state::{Applied, State},
};

impl<M: Machine> Replica<M> {
    /// Applies one iteration's worth of committed entries.
    pub(super) fn apply_committed(&mut self) -> Result<(), Fatal> {
        self.clients.forget_newly_queued();
        let (mut work, mut bytes) = (0, 0);
        while work < limits::CHANGES_PER_TURN_MAX
            && bytes < limits::APPLIED_BYTES_PER_TURN_MAX
            && let Some(entry) = self.next_to_apply()
            && !self
                .leader()
                .is_some_and(|mut it| it.delays_slow_entry(entry.index))
            && !delays_change_of_users(&self.base, &mut self.saving, &entry)
        {
            work += self.apply(&entry)?;
            bytes += entry.data.len() + limits::ENTRY_OVERHEAD_BYTES;
        }
        Ok(())
    }

    pub(super) fn next_to_apply(&self) -> Option<LogEntry> {
        if self.saving.awaits_commit() || self.payloads.awaits_packs() {
            return None;
        }
        self.base
            .consensus
            .entry_to_apply(self.base.state.applied() + 1)
    }

    /// Applies an entry. Returns its cost; see [`Applied::work`].
    fn apply(&mut self, entry: &LogEntry) -> Result<usize, Fatal> {
        let base = &mut self.base;
        #[cfg(feature = "plants")]
        crate::plant::note_node_term(base.consensus.term());
        let (node, boot) = (base.config.node.0, base.config.boot);
        let is_own = |origin: &Origin| origin.node == node && origin.boot == boot;
        let wall_ms = base.state.system().date_ms();
        let version = base.apply_version();
        let Applied {
            outcomes,
            resolved,
            events,
            lives,
            work,
        } = base
            .state
            .apply(entry.index, entry.term, &entry.data, is_own)?;
        self.payloads.take_new(base)?;
        for event in base.state.take_audited() {
            let leading = self.leading.current().map(|it| it.term());
            if !event.is_for_leader || leading == Some(entry.term) {
                base.audit.log(&event, base.now.boot_us);
            }
        }
        let notices = &mut base.output.notices;
        self.watchers.advance(base.state.keyspace(), notices);
        self.watchers.enforce(base.state.system().auth(), notices);
        self.gossip.digests.note_own(base)?;
        self.follow_time(entry, wall_ms);
        let base = &mut self.base;
        let leads = self.leading.current().is_some();
        log_switch(base, version, self.recovery.is_replaying());
        self.recovery.check_replay(base);
        if self
            .clients
            .settle(base, entry.term, outcomes, resolved, leads)
        {
            base.consensus.send_commit_to_all(entry.index);
        }
        base.recent_events.note(&events, base.now);
        base.output.events.extend(events);
        self.if_leading(|leader| leader.track_sessions(entry.term, &lives));
        Ok(work)
    }

    /// Continues from the time of an applied entry, unless this leader stamped it. The cluster's
    /// wall-clock time was `wall_ms` before.
    fn follow_time(&mut self, entry: &LogEntry, wall_ms: u64) {
        if entry.data.is_empty() {
            return;
        }
        let base = &mut self.base;
        let system = base.state.system();
        let leading = self.leading.current().map(|it| it.term());
        if leading.is_none() {
            base.clock.follow(system.log_time());
        }
        let may_be_old = !self.recovery.has_caught_up() && leading != Some(entry.term);
        if self.recovery.is_replaying() || may_be_old {
            base.wall_clock.resume(system.date_ms(), base.now);
        } else if leading != Some(entry.term) || system.date_ms() < wall_ms {
            // If the wall clock went back, an operator reset it.
            base.wall_clock.follow(system.date_ms(), base.now);
        }
    }

    /// Gives up the state if the fetched checkpoint with this manifest would replace it. The driver
    /// frees the returned state, loads the checkpoint, and reports it as
    /// [`Input::Fetched`](super::Input::Fetched). Meanwhile this member votes and stores entries,
    /// but serves nothing. If `None` is returned, the checkpoint is not worth loading.
    ///
    /// Call this between iterations, while no batch is unsaved.
    pub fn discard_state(&mut self, manifest: &CheckpointManifest) -> Option<State<M>> {
        let base = &mut self.base;
        let at = (manifest.applied, manifest.term);
        if !self
            .recovery
            .needs(base, &self.saving, manifest.cluster_id, at)
        {
            return None;
        }
        // If loading fails, another checkpoint is needed, whatever the log receives.
        self.recovery.want_checkpoint(base, manifest.applied);
        base.consensus.restart(None);
        self.leading
            .follow_role(base, &mut self.clients, &mut self.reads);
        self.clients.set_waiters_aside(base);
        base.is_loading = true;
        let placeholder = base.state.placeholder();
        Some(mem::replace(&mut base.state, placeholder))
    }

    /// Continues from the state of a fetched checkpoint, if that is still needed.
    pub(super) fn install(&mut self, state: State<M>) {
        let base = &mut self.base;
        let at = (state.applied(), state.term());
        if !self.recovery.needs(base, &self.saving, state.cluster(), at) {
            return;
        }
        let holds = base.consensus.holds(at);
        tracing::info!(index = at.0, keeps_log = holds, "installing a checkpoint");
        base.consensus.restart(Some(at));
        base.consensus.learn(state.system().roster());
        if !holds {
            self.saving.restart_log(at);
        }
        self.clients.set_waiters_aside(base);
        let version = base.apply_version();
        base.recent_events = RecentEvents::new(state.system().log_time(), base.now);
        (base.state, base.is_loading) = (state, false);
        log_switch(base, version, self.recovery.is_replaying());
        self.recovery.installed(base);
        self.watchers.install(base.state.keyspace());
        let notices = &mut base.output.notices;
        self.watchers.enforce(base.state.system().auth(), notices);
        self.hash_requests.restart();
        self.payloads
            .cut(base, self.recovery.is_behind(base), SealPolicy::All);
        base.clock.follow(base.state.system().log_time());
        // Only resume from the checkpoint's wall-clock time, since the checkpoint may be old.
        base.wall_clock
            .resume(base.state.system().date_ms(), base.now);
        self.clients.resume(base);
        base.output.installed = Some(at.0);
    }
}
