//! One iteration of a node's event loop: its two halves, the log sync between or concurrent with
//! them, and its outputs.

use std::mem;

use conclave_core::{
    ids::NodeId,
    limits,
    log::Batch,
    replica::{Answer, Failure, Finished, Input, Role, SessionEventBody},
    roster::Roster,
    session::EndReason,
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::PeerMessage;

use super::{Caller, Node, Running, Sync, id, index};
use crate::{
    checkers::leases::Leader,
    sim::{
        context::{CallInfo, Event, Reply, SimContext},
        faults,
        sickness::Files,
        tally::{Fault, Operation},
    },
};

/// How often the index is rebuilt and compared, per million iterations that apply entries.
const REBUILDS: u64 = 200;
/// The probability that a sync blocks the event loop, per million.
const BLOCKS: u64 = 500_000;
/// The probability that a node crashes right after it has applied a change of users, per million.
const CRASHES_WITH_NEW_USERS: u64 = 50_000;
/// The backoff before a server retries a withdrawal.
const WITHDRAW_PAUSE_US: u64 = 500_000;

impl Node {
    /// Runs the first half of an iteration, if one is due. The second half follows immediately, or
    /// after a blocking sync.
    pub(crate) fn iterate(&mut self, context: &mut SimContext) {
        if !self.alarm.fires(context) {
            return;
        }
        let now = self.clocks(context);
        let Some(running) = &mut self.running else {
            return;
        };
        let is_held_up = |sync: Sync| {
            sync.blocks || context.now_us - sync.since_us > limits::TURNS_DURING_SAVE_US
        };
        if self.paused || running.sync.is_some_and(is_held_up) {
            return;
        }
        let inputs = running.take_inbox();
        let mut taken = inputs.iter();
        if taken.any(|input| matches!(input, Input::Fetched(_))) {
            if !running.is_at_rest() {
                // An install may reset the log, so all earlier batches must be saved first.
                running.inbox = inputs;
                return self.write(true, context);
            }
            if mem::take(&mut running.has_received) {
                running.schedule.received();
            }
        }
        context.stall_free[self.index].begin_iteration(context.now_us);
        let is_idle = inputs.is_empty();
        let begun = match running.replica.begin(now, inputs) {
            Ok(begun) => begun,
            Err(fatal) => return context.checks.node_failed(self.index, &fatal),
        };
        send(
            self.index,
            running.replica.roster(),
            begun.messages,
            context,
        );
        let begins_anew = begun.batch.as_ref().is_some_and(Batch::begins_anew);
        if let Some(batch) = begun.batch {
            context
                .checks
                .logs(self.index, running.replica.status().roster.version, &batch);
            running.unsaved.push(batch);
        }
        if running.sync.is_none() {
            if running.save_by_us().is_some_and(|due| due <= now.boot_us) {
                let blocks = begins_anew || context.rng.chance(BLOCKS);
                self.write(blocks, context);
                if blocks {
                    return;
                }
            } else if is_idle
                && running.unsaved.is_empty()
                && running.log.wants_mark()
                && let Err(error) = running.log.mark()
            {
                return self.disk_failed(&error, context);
            }
        }
        self.finish(context);
    }

    /// Writes the pending batches to the log, and starts a sync.
    fn write(&mut self, blocks: bool, context: &mut SimContext) {
        let Some(running) = &mut self.running else {
            return;
        };
        let before = running.log.written_bytes();
        for batch in mem::take(&mut running.unsaved) {
            running.handed += 1;
            if let Err(error) = running.log.append(&batch) {
                return self.disk_failed(&error, context);
            }
        }
        running.sync_bytes = running.log.written_bytes() - before;
        running.sync = Some(Sync {
            since_us: context.now_us,
            blocks,
            is_unnoticed: false,
        });
        let takes = (10 + context.rng.skewed(context.settings.sync_us)) * self.slowness;
        let takes = takes + self.health.delay_us(Files::Log, context);
        let at_us = context.now_us + takes + self.slow_disk.sync(context.now_us);
        let (node, boot) = (self.index, self.boot);
        context.schedule(at_us, Event::Synced { node, boot });
    }

    /// Completes a sync.
    pub(crate) fn synced(&mut self, boot: u64, context: &mut SimContext) {
        let paused = self.paused;
        let running = self.running.as_mut().filter(|_| boot == self.boot);
        let Some((running, sync)) = running.and_then(|running| {
            let sync = running.sync?;
            Some((running, sync))
        }) else {
            return;
        };
        if paused {
            running.sync = Some(Sync {
                is_unnoticed: true,
                ..sync
            });
            return;
        }
        if self.fails_next_sync {
            self.disk.fail_syncs(1);
        }
        if let Err(error) = running.log.sync() {
            return self.disk_failed(&error, context);
        }
        running.sync = None;
        running.replica.saved(running.handed);
        running
            .replica
            .save_took(context.now_us - sync.since_us, running.sync_bytes);
        if sync.blocks {
            self.finish(context);
        } else {
            self.compact_log(context);
            self.start_log_reads(context);
            self.alarm.set(context.now_us, context);
        }
    }

    /// Runs the second half of an iteration.
    fn finish(&mut self, context: &mut SimContext) {
        let index = self.index;
        let Some(running) = &mut self.running else {
            return;
        };
        let status = running.replica.status();
        let served_users = (!status.is_behind).then(|| status.auth.revision());
        let finished = match running.replica.finish() {
            Ok(finished) => finished,
            Err(fatal) => return context.checks.node_failed(index, &fatal),
        };
        self.had_slow_disk |= running.replica.is_disk_slow();
        let is_yielding = running.replica.is_yielding();
        if !mem::replace(&mut running.was_yielding, is_yielding) && is_yielding {
            context.did(Operation::YieldedToPriority);
        }
        let status = running.replica.status();
        context.checks.uses(&status.roster);
        if let Some(why) = status.dropped_message {
            context.checks.malformed(index, why);
        }
        if status.role == Role::Leader {
            context.led_us[index] = Some(context.now_us);
            if status.term > context.term {
                context.term = status.term;
                context.leader = Leader {
                    node: index,
                    since_us: context.now_us,
                };
            }
        }
        let (fetch, installed) = (finished.fetch, finished.installed);
        running.deliver(index, finished, context);
        let status = running.replica.status();
        context.checks.has_status(index, status);
        let has_new_users = served_users.is_some_and(|before| before != status.auth.revision());
        if has_new_users && context.faults_active() && context.rng.chance(CRASHES_WITH_NEW_USERS) {
            context.tally.fault(Fault::CrashWithNewUsers);
            faults::isolate(index, context);
            return self.crash_for_a_while(context);
        }
        if let Some(at) = installed {
            self.installed(at, context);
        }
        if let Some(fetch) = fetch {
            self.fetch(fetch, context);
        }
        self.release_window(context);
        self.keep_checkpoints(context);
        self.drive_packs(context);
        self.start_log_reads(context);
        let Some(running) = &mut self.running else {
            return;
        };
        let save_us = running.save_by_us().unwrap_or(u64::MAX);
        let next_us = running.replica.next_turn_us().min(save_us);
        let next_us = self.clock.true_at(next_us);
        let next_us = if running.inbox.iter().any(|input| running.can_take(input)) {
            context.now_us
        } else {
            next_us
        };
        self.alarm.set(next_us.max(context.now_us + 1), context);
    }
}

impl Running {
    /// Whether the event loop can take this input now. A fetched checkpoint waits for the sync.
    fn can_take(&self, input: &Input<Coordinator>) -> bool {
        self.sync.is_none() || !matches!(input, Input::Fetched(_))
    }

    /// Takes the inputs for this iteration.
    fn take_inbox(&mut self) -> Vec<Input<Coordinator>> {
        let arrived = mem::take(&mut self.inbox);
        let (now, later) = arrived.into_iter().partition(|input| self.can_take(input));
        self.inbox = later;
        now
    }

    /// The deadline for writing pending batches; `None` if there are none, or during a sync.
    fn save_by_us(&self) -> Option<u64> {
        let can_save = self.sync.is_none() && !self.unsaved.is_empty();
        can_save.then(|| self.replica.save_by_us()).flatten()
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.sync.is_none() && self.unsaved.is_empty()
    }

    /// Withdraws an etcd lock call that failed but may have been applied. Retries until the
    /// withdrawal gets a response.
    fn withdraw(
        &self,
        node: usize,
        about: CallInfo,
        failure: Option<Failure>,
        context: &mut SimContext,
    ) {
        let (plain, later_us) = match (about, failure) {
            (CallInfo::PlainLock(plain), Some(failure)) if failure.may_have_applied() => (plain, 0),
            (CallInfo::Withdrawal(plain), Some(_)) => (plain, WITHDRAW_PAUSE_US),
            (CallInfo::Withdrawal(_), None) => return context.did(Operation::PlainWithdrawn),
            _ => return,
        };
        let process = self.process;
        let event = Event::Withdraw {
            node,
            process,
            plain,
        };
        context.schedule(context.now_us + later_us, event);
    }

    fn check_result(
        &self,
        node: usize,
        number: u64,
        caller: &Caller,
        result: &Result<Answer<Coordinator>, Failure>,
        context: &mut SimContext,
    ) {
        if caller.is_command {
            let origin = (id(node).0, self.process, number);
            context.checks.command_responded(origin, result);
        }
        let within = caller.oldest..=self.replica.status().applied;
        context.checks.decided(caller.about, within, result);
    }

    /// The checkers get events before responses: they must learn of a forced release before they
    /// see the next grant.
    fn deliver(&mut self, node: usize, finished: Finished<Coordinator>, context: &mut SimContext) {
        send(node, self.replica.roster(), finished.messages, context);
        // A discarded state has applied nothing.
        let applied = self.replica.state().applied().max(self.applied);
        if applied != self.applied {
            self.committed(node, applied, context);
        }
        self.notify(node, finished.notices, context);
        if !finished.events.is_empty() {
            let at = context.moment();
            let led = context.led_us;
            let led_since = |since| led.map(|led| led.is_some_and(|at: u64| at >= since));
            for event in &finished.events {
                context.checks.published(event, at, led_since);
            }
        }
        for (number, result) in finished.answers {
            let Some(caller) = self.callers.remove(&number) else {
                context
                    .checks
                    .node_failed(node, &format_args!("call {number} got two responses"));
                continue;
            };
            context.checks.dropped(node, number, caller.about);
            self.check_result(node, number, &caller, &result, context);
            let failure = result.as_ref().err().copied();
            if failure == Some(Failure::OutcomeUnknown) {
                self.window
                    .timed_out(number, self.replica.request_deadline_us());
            }
            self.withdraw(node, caller.about, failure, context);
            let reply = match result {
                Ok(mut response) => {
                    self.lease_responded(node, number, &caller, &response.body, context);
                    self.check_cause((caller.actor, caller.id), &response.body, context);
                    let (now_us, state) = (context.now_us, self.replica.state());
                    let (about, checks) = (caller.about, &mut context.checks);
                    if checks.responded(about, caller.sent, &response, now_us, state) {
                        context.did(Operation::RespondedAgain);
                    }
                    self.load_bodies(node, &mut response.body, context);
                    Reply::Answer(Box::new(response))
                }
                Err(failure) => Reply::Failure(failure),
            };
            context.trace(format_args!(
                "node {node} responds to {}.{}: {reply:?}",
                caller.actor, caller.id
            ));
            context.send_reply(node, caller.actor, caller.id, reply);
        }
        for event in finished.events {
            if matches!(
                event.body,
                SessionEventBody::SessionEnded(EndReason::Expired)
            ) && self.replica.status().role == Role::Leader
            {
                context.did(Operation::SessionExpired);
            }
            context.publish(node, event.session.0, event.body);
        }
        if applied != self.applied {
            self.applied = applied;
            context
                .checks
                .applied(node, context.settings.locks, &self.replica);
            if context.rng.chance(REBUILDS) {
                context.checks.rebuilt(&self.replica);
                context.did(Operation::IndexRebuilt);
            }
        }
    }
}

/// Sends peer messages. A member cannot reach one that it has never heard of.
fn send(
    from: usize,
    membership: &Roster,
    messages: Vec<(NodeId, PeerMessage)>,
    context: &mut SimContext,
) {
    for (to, message) in messages {
        if membership.seats.contains_key(&to) || membership.removed.contains(&to) {
            context.send_peer(from, index(to), message);
        }
    }
}
