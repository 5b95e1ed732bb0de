//! A cluster member as a deterministic step function: [`Replica`].
//!
//! Each iteration of the event loop has two halves. [`Replica::begin`] passes inputs to consensus,
//! and returns the messages that need no sync and the batch to persist. [`Replica::finish`], called
//! once that write is done or in progress, applies committed entries and returns the responses.
//! There is no clock, I/O or randomness here, so [`crate::node`] and the simulator run the same
//! code.
//!
//! Request handling:
//! - The leader puts a command into an entry, immediately or soon after (see `leader/batching.rs`); a
//!   follower forwards it, once. The receiving node responds when it applies the entry, or with
//!   [`Failure::NotLeader`] when it applies a later leader's entry first. If neither happens in
//!   time, it responds with [`Failure::OutcomeUnknown`].
//! - A read waits until a quorum has confirmed the leader in a round that began after the read
//!   arrived, and until this node has applied everything committed at that time.
//! - A renewal does the same, always on the leader, and never enters the log.
//!
//! The server never retries a command: only the client knows that two requests are the same.
//!
//! This file has the order of an iteration. The fields of [`Replica`] are its parts, each of which
//! owns its state in its own module. A part gets what else it needs as arguments, above
//! all `base`, and never the replica itself. Only these files see all parts:
//! - `inputs`: passing each input to its part; `apply`: applying entries and installing checkpoints;
//! - `driver`, `status`: what the driver asks and reports between iterations.
//!
//! The others have no state of their own, or belong to a part:
//! - `api`: inputs and outputs; `requests`: what the parts pass to each other;
//! - `versions`: which commands all members know; `splitting`: dividing commands into entries;
//! - `outbox`, `audit`: messages to peers and the log of administrative calls, in `base`;
//! - `divergence`: comparing the members' states, in `gossip`.

mod api;
mod apply;
mod arrivals;
mod audit;
mod base;
mod clients;
mod divergence;
mod driver;
mod gossip;
mod handover;
mod hashing;
mod inputs;
mod leader;
mod outbox;
mod payloads;
mod queries;
mod reads;
mod recent_events;
mod recovery;
mod requests;
mod saving;
mod space;
mod splitting;
mod status;
mod versions;

use std::{mem, sync::Arc};

pub use self::{
    api::{Begun, Config, Failure, Finished, Input},
    leader::Retention,
    recovery::Fetch,
    status::Status,
};
use self::{
    arrivals::Arrivals,
    base::Base,
    clients::Clients,
    gossip::Gossip,
    handover::Handover,
    hashing::HashRequests,
    leader::{Leader, Leadership, Leading},
    payloads::Payloads,
    queries::Queries,
    reads::Reads,
    recovery::{Recovery, Replay},
    saving::Saving,
};
pub use crate::state::query::Query;
use crate::{
    allowance::Allowance,
    consensus::{Consensus, ConsensusConfig},
    log::{Evicted, Recovered},
    machine::Machine,
    planted,
    state::State,
    watch::Hub,
};
pub use crate::{
    answer::{Answer, AnswerBody, Fatal, SessionEvent, SessionEventBody},
    clock::Now,
    consensus::{LogRead, Role},
};

/// A cluster member. See the module docs.
#[derive(Debug)]
pub struct Replica<M: Machine> {
    base: Base<M>,
    ticks: Ticks,
    /// Whether this member may serve yet.
    recovery: Recovery,
    /// This iteration's requests for the leader.
    arrivals: Arrivals,
    /// This node's requests that await the leader, an entry or the end of a wait.
    clients: Clients,
    leading: Leading,
    /// Requests that await a confirmation of the leader.
    reads: Reads<M>,
    /// Reads that this node can serve.
    queries: Queries<M>,
    hash_requests: HashRequests,
    watchers: Hub,
    /// Batches that are not yet durable.
    saving: Saving,
    payloads: Payloads,
    handover: Handover,
    gossip: Gossip,
}

#[derive(Debug)]
struct Ticks {
    next_us: u64,
    /// Whether this iteration has ticked. Request deadlines are checked once per tick.
    has_ticked: bool,
}

impl<M: Machine> Replica<M> {
    /// Creates a replica from a state (empty, or from [`restore`](crate::checkpoint::restore)) and
    /// a log that continues it. Without a state, the member only votes and stores the log until it
    /// has fetched one from the leader.
    ///
    /// The entries of `recovered` follow the `evicted` ones. Only a cache of the log is in memory,
    /// so the driver must serve [`Replica::take_log_reads`].
    pub fn new(
        config: Config,
        allowance: Allowance,
        evicted: Evicted,
        recovered: Recovered,
        state: Option<State<M>>,
        now: Now,
    ) -> Self {
        let Recovered {
            identity,
            hard_state,
            membership,
            first: _,
            last_included,
            entries,
        } = recovered;
        #[cfg(feature = "plants")]
        let entries = crate::plant::forget_a_lock(entries);
        let replay = Replay::new(hard_state.commit, &entries);
        let consensus_config = ConsensusConfig {
            node: config.node,
            membership: Arc::clone(&config.roster),
            boot: config.boot,
            seed: config.seed,
            heartbeats_per_election: config.heartbeats_per_election(),
            applied: state.as_ref().map(|state| (state.applied(), state.term())),
            last_included,
            allowance,
        };
        let mut consensus = Consensus::new(consensus_config, hard_state, evicted, entries);
        let saving = Saving::new(consensus.last_index(), hard_state.commit, membership);
        let state = state.unwrap_or_else(|| State::new(identity.cluster));
        consensus.learn(state.system().roster());
        let base = Base::new(config, identity.incarnation, consensus, state, now);
        let revision = base.state.keyspace().revision();
        let mut replica = Self {
            ticks: Ticks {
                next_us: now.boot_us,
                has_ticked: false,
            },
            recovery: Recovery::new(&base, saving.membership(), replay),
            arrivals: Arrivals::default(),
            clients: Clients::default(),
            leading: Leading::default(),
            reads: Reads::default(),
            queries: Queries::default(),
            hash_requests: HashRequests::default(),
            watchers: Hub::new(revision, base.config.watch_queue_bytes),
            saving,
            payloads: Payloads::default(),
            handover: Handover::new(base.config.heartbeat_ms),
            gossip: Gossip::default(),
            base,
        };
        replica.update_status();
        replica
    }

    /// The first half of an iteration: processes inputs.
    pub fn begin(
        &mut self,
        now: Now,
        inputs: impl IntoIterator<Item = Input<M>>,
    ) -> Result<Begun, Fatal> {
        self.base.now = now;
        let has_stalled = self.base.clock.advance(now);
        if has_stalled && !planted!(ClockOverStall) {
            self.if_leading(|leader| leader.hold_expiry());
        }
        for input in inputs {
            self.take(input)?;
        }
        self.tick();
        self.base.consensus.continue_failover(now.boot_us);
        self.follow_role();
        self.dispatch();
        self.if_leading(|leader| leader.send_awaited_commits());
        self.if_leading(|leader| leader.broadcast_commit());
        self.base.consensus.expedite_if_late(now.boot_us);
        self.recovery.continue_catch_up(&self.base, &mut self.reads);
        self.reads.request_confirmation(&mut self.base);
        self.saving.plan_commit_save(&self.base);
        let batch = self.saving.take_ready(&mut self.base, &mut self.reads);
        let messages = self.base.outbox.take();
        Ok(Begun { messages, batch })
    }

    /// The second half: applies entries and responds. [`Replica::saved`] may be called in between.
    pub fn finish(&mut self) -> Result<Finished<M>, Fatal> {
        self.if_leading(|leader| leader.send_awaited_commits());
        let batch = self.saving.take_ready(&mut self.base, &mut self.reads);
        assert!(batch.is_none(), "only new input produces a batch to save");
        self.base.consensus.expedite_if_late(self.base.now.boot_us);
        self.apply_committed()?;
        let is_behind = self.is_behind();
        self.payloads.cut_if_due(&self.base, is_behind);
        self.payloads.report_if_due(&mut self.base, is_behind);
        self.base.consensus.evict(self.saving.durable());
        self.follow_role();
        self.if_leading(|leader| leader.schedule_commit_broadcast());
        self.clients.follow_leader(&mut self.base);
        // Reads that were accepted before the state was discarded wait for the new one.
        if self.has_state() {
            self.serve();
        }
        self.clients.respond_to_ended_renewals(&mut self.base);
        if mem::take(&mut self.ticks.has_ticked) {
            self.fail_timed_out();
        }
        self.gossip.digests.broadcast(&mut self.base);
        self.recovery.plan_fetch(&mut self.base, &mut self.payloads);
        self.base.output.messages = self.base.outbox.take();
        self.update_status();
        Ok(mem::take(&mut self.base.output))
    }

    /// Does the periodic work, at most once per iteration, so that a stalled node reads messages
    /// before campaigning.
    fn tick(&mut self) {
        let now_us = self.base.now.boot_us;
        let base = &mut self.base;
        if now_us < self.ticks.next_us {
            return;
        }
        self.ticks = Ticks {
            next_us: now_us + base.tick_us(),
            has_ticked: true,
        };
        self.gossip
            .follow_membership(base, &self.recovery, &mut self.saving);
        if !self.recovery.is_admitted() {
            return self.recovery.seek_admission(base, &mut self.saving);
        }
        base.consensus.tick();
        self.if_leading(|leader| leader.promote_staging());
        let base = &mut self.base;
        let leadership = self.leading.current();
        self.gossip.broadcast_min_matched(base);
        if let Some(leadership) = leadership {
            leadership.poll_clocks(base);
        }
        self.payloads.review_reports(base);
        let is_behind = self.recovery.is_behind(base);
        self.handover
            .tick(base, leadership, &self.payloads, is_behind);
        if let Some(leadership) = leadership {
            self.recovery.yield_while_replaying(base, leadership);
        }
    }

    /// Proposes this iteration's requests, or forwards them to the leader.
    fn dispatch(&mut self) {
        let mut arrived = self.arrivals.take();
        let is_restoring = self.base.state.system().is_restoring;
        match self.leader() {
            Some(mut leader) if !is_restoring => return leader.lead(arrived),
            // Forwarded commands get no rejection, since this leader could still accept a duplicate.
            Some(mut leader) => leader.finish_restore(),
            None => self
                .leading
                .reject_forwarded(&mut self.base, mem::take(&mut arrived.forwarded)),
        }
        // A member that is stalled or behind would miss the outcome. A renewal needs no applying here.
        if self.is_stalled() {
            arrived
                .commands
                .drain(..)
                .for_each(|(number, _)| self.base.redirect(number));
        }
        let is_usable = |leader: &_| *leader != self.base.config.node && !self.is_behind();
        let leader = self.base.consensus.leader().filter(is_usable);
        self.clients.forward(&mut self.base, leader, arrived);
    }

    /// Serves from the applied state: watchers, confirmed requests, reads and hashes.
    fn serve(&mut self) {
        let notices = &mut self.base.output.notices;
        self.watchers.catch_up(self.base.state.keyspace(), notices);
        self.take_confirmed();
        self.if_leading(|leader| leader.issue_timestamps());
        self.queries.serve(&mut self.base);
        self.hash_requests.serve(&mut self.base);
        self.base.state.drop_views();
    }

    /// When the next iteration is due if nothing arrives, in CLOCK_BOOTTIME microseconds.
    pub fn next_turn_us(&self) -> u64 {
        let base = &self.base;
        let leadership = self.leading.current();
        let is_delayed = leadership.is_some_and(Leadership::is_delaying_entry);
        let has_reads = self.watchers.has_work()
            || self.queries.has_readable()
            || !self.hash_requests.is_empty();
        if (!is_delayed && self.next_to_apply().is_some())
            || (has_reads && self.has_state())
            || self.arrivals.has_commands()
            || base.consensus.has_ready()
            || self.reads.is_round_due(base)
        {
            return base.now.boot_us;
        }
        let due_us = [
            leadership.and_then(|it| it.next_due_us(base)),
            base.consensus.next_due_us(),
            self.saving.commit_due_us(base),
        ];
        due_us
            .into_iter()
            .flatten()
            .fold(self.ticks.next_us, u64::min)
    }

    fn is_behind(&self) -> bool {
        self.recovery.is_behind(&self.base)
    }

    fn follow_role(&mut self) {
        self.leading
            .follow_role(&mut self.base, &mut self.clients, &mut self.reads);
    }

    fn leader(&mut self) -> Option<Leader<'_, M>> {
        self.leading.leader(
            &mut self.base,
            &mut self.clients,
            &mut self.reads,
            &self.payloads,
            &mut self.handover.priorities,
        )
    }

    fn if_leading(&mut self, duty: impl FnOnce(&mut Leader<'_, M>)) {
        if let Some(mut leader) = self.leader() {
            duty(&mut leader);
        }
    }
}
