//! The commands with which operators reschedule, redrive, cancel and purge jobs.

use conclave_core::{
    apply_version::{ORDERED_DELETES_SINCE, SHARED_SPACE_SINCE},
    ids::LogTime,
    limits, planted,
};
use conclave_proto::internal::{
    FinishedJob, JobState, QueueDelete, QueuePurge, QueueRedrive, QueueReschedule, job_state::State,
};

use super::{
    Commands, after,
    batches::Exit,
    or,
    replace::{restarted, unattempted},
};
use crate::{
    name::validate_name,
    queue::{
        Rejection, Reply,
        index::{JobNumber, jobs_of_queue::QueueIndex},
        space::Growth,
        status::{Stage, Status},
        stored, summary, suspects,
    },
};

/// The order in which a step visits a queue's jobs.
#[derive(Clone, Copy)]
enum Order {
    OldestFirst,
    NewestFirst,
}

impl Commands<'_, '_> {
    /// Returns the rescheduled jobs. A dead job stays dead if another job has taken its key.
    pub(in crate::queue) fn reschedule(&mut self, reschedule: QueueReschedule) -> Vec<JobNumber> {
        let QueueReschedule {
            numbers,
            delay_ms,
            due_ms,
            claimed,
            dead_only,
            clear_progress,
        } = reschedule;
        let dead_only = dead_only && self.has_version(ORDERED_DELETES_SINCE);
        let is_meant = |status: Status| {
            if dead_only {
                status.is_dead()
            } else {
                claimed || !status.is_claimed()
            }
        };
        let mut rescheduled = distinct(numbers);
        let mut growth = Growth::default();
        rescheduled.retain(|number| {
            let found = self.index.find(*number);
            let may = found.is_some_and(|(_, status)| is_meant(status));
            may && self.requeue(*number, delay_ms, due_ms, &mut growth)
        });
        if clear_progress {
            rescheduled.iter().for_each(|it| self.clear_progress(*it));
        }
        self.record_jobs("rescheduled", &rescheduled);
        rescheduled
    }

    /// Requeues a job, resetting its attempts if it was dead. Returns whether it succeeded.
    fn requeue(
        &mut self,
        number: JobNumber,
        delay_ms: u64,
        due_ms: u64,
        growth: &mut Growth,
    ) -> bool {
        let Some((queue, status)) = self.index.find(number) else {
            return false;
        };
        let before = match status {
            Status::Done(_) => return false,
            Status::Dead(_) => {
                let key = self.index.key_of(number);
                if self
                    .with_key(queue, key, growth)
                    .is_some_and(|it| it != number)
                {
                    return false;
                }
                let key = (queue.to_owned(), key.to_owned());
                growth.keys.insert(key, number);
                unattempted(self.state(number))
            }
            _ => restarted(self.state(number)),
        };
        let state = JobState {
            state: Some(match (due_ms, delay_ms) {
                (0, 0) => State::WaitsUntilMs(0),
                (0, delay_ms) => State::WaitsUntilMs(after(self.context.now(), delay_ms)),
                (due_ms, _) => State::DueMs(due_ms),
            }),
            expires_ms: or(self.expires(queue, delay_ms, due_ms), LogTime::MAX),
            suspect_until_ms: 0,
            losses: suspects::cleared(before.losses),
            ..before
        };
        if self.has_version(SHARED_SPACE_SINCE) {
            // Allowed above the quota, since the job has reserved the space for its state.
            self.context.gives_back();
        }
        self.keep_place(number);
        self.write(number, &state, None);
        true
    }

    /// Requeues some dead jobs of a queue, in one bounded step.
    pub(in crate::queue) fn redrive(&mut self, redrive: &QueueRedrive) -> Result<Reply, Rejection> {
        if redrive.up_to == 0 {
            self.record_redrive(&redrive.queue);
        }
        let mut growth = Growth::default();
        let dead_only = true;
        self.step(
            &redrive.queue,
            redrive.after,
            redrive.up_to,
            dead_only,
            Order::OldestFirst,
            |this, number| this.requeue(number, 0, 0, &mut growth),
        )
    }

    /// Returns the deleted jobs.
    pub(in crate::queue) fn delete(&mut self, delete: QueueDelete) -> Vec<JobNumber> {
        let mut deleted = distinct(delete.numbers);
        if self.has_version(ORDERED_DELETES_SINCE) {
            let is_meant = |status: Status| match status {
                _ if delete.dead_only => status.is_dead(),
                // It is too late to cancel a job that is done, and its key must keep it from being
                // enqueued again.
                Status::Done(_) => !delete.claimed,
                _ => true,
            };
            let status = |number| self.index.find(number).map(|(_, status)| status);
            deleted.retain(|number| status(*number).is_some_and(is_meant));
        }
        if delete.found_at != 0 {
            let job = |number| self.context.records.get(&stored::job_key(number));
            deleted.retain(|it| job(*it).is_some_and(|it| it.mod_revision <= delete.found_at));
        }
        deleted.retain(|number| self.cancel(*number, delete.claimed, true));
        self.record_jobs("cancelled", &deleted);
        deleted
    }

    /// Deletes a job for an operator, a claimed one only if `claimed`. Returns whether it did.
    fn cancel(&mut self, number: JobNumber, claimed: bool, may_keep: bool) -> bool {
        let found = self.index.find(number);
        let Some((_, status)) = found.filter(|(_, status)| claimed || !status.is_claimed()) else {
            return false;
        };
        if status.is_claimed() && planted!(LetACancelledJobRun) {
            return true;
        }
        if status.is_live()
            && let Some((queue, mut job)) = self.effective_job(number)
        {
            if !job.schedule.is_empty() {
                self.record_cancelled_run(number, &job);
            }
            if !may_keep {
                job.result_kept_ms = 0;
            }
            // Retain a claimed job for a while, or its worker could not tell the cancellation from an
            // ack.
            if status.is_claimed() && self.has_policies() {
                if job.result_kept_ms == 0 {
                    job = summary::anonymous(job);
                }
                job.result_kept_ms = job.result_kept_ms.max(limits::CANCELLED_CLAIM_KEPT_MS);
            }
            self.totals.of(&queue).cancelled += 1;
            let end = FinishedJob {
                cancelled: true,
                ..FinishedJob::default()
            };
            self.keep_finished(number, &job, end);
        }
        let exit = if status.is_dead() && !self.lacked_inputs(number) {
            Exit::Skipped
        } else {
            Exit::Cancelled
        };
        self.leave_batch(number, exit);
        self.keep_place(number);
        // Allowed above the quota, since a cancellation writes less than it deletes.
        self.context.gives_back();
        self.delete_one(number, &mut Growth::default());
        true
    }

    /// Deletes some unclaimed jobs of a queue, in one bounded step. `with_settings` also deletes
    /// claimed jobs and, after the last step, the queue itself.
    pub(in crate::queue) fn purge(&mut self, purge: &QueuePurge) -> Result<Reply, Rejection> {
        if purge.up_to == 0 {
            self.record_purge(purge);
        }
        let (after, up_to) = (purge.after, or(purge.up_to, self.newest()));
        let up_to = planted!(PurgeNewerJobs, self.newest(), up_to);
        // Purged jobs are not retained unless they are claimed, since so many would evict the results
        // of other queues.
        let cancel = |this: &mut Self, number| this.cancel(number, purge.with_settings, false);
        let first = self.purged_first(purge, after, up_to);
        let changed = first.iter().filter(|it| cancel(self, **it)).count();
        if changed > 0 {
            return Ok(Reply::Stepped {
                changed,
                after,
                up_to,
            });
        }
        let has_blockers = |index: &QueueIndex| {
            if self.has_version(ORDERED_DELETES_SINCE) {
                index.has_groups() && !planted!(DeleteTheBlockerFirst)
            } else {
                index.has_halted_groups()
            }
        };
        let order = if self.index.queue(&purge.queue).is_some_and(has_blockers) {
            Order::NewestFirst
        } else {
            Order::OldestFirst
        };
        let reply = self.step(&purge.queue, after, up_to, purge.dead_only, order, cancel)?;
        match reply {
            Reply::Stepped {
                changed,
                after,
                up_to,
            } if after == up_to && purge.with_settings && !self.delete_queue(&purge.queue) => {
                // Clients stop once the two numbers are equal, so repeat the last one.
                let up_to = up_to.max(1);
                Ok(Reply::Stepped {
                    changed,
                    after: up_to - 1,
                    up_to,
                })
            }
            reply => Ok(reply),
        }
    }

    /// Deletes what is left of a queue after its jobs, and returns whether one step has sufficed. The
    /// records of its groups have stayed until now, so that no job of a paused group could start.
    fn delete_queue(&mut self, queue: &str) -> bool {
        if !self.delete_group_records(queue, self.step_max()) {
            return false;
        }
        self.context.records.delete(&stored::queue_key(queue));
        self.reset_rate(queue);
        self.totals = Default::default();
        self.context.records.delete(&stored::totals_key(queue));
        true
    }

    /// One step's worth of the jobs that must be [deleted before](crate::queue::queries::deletion)
    /// the jobs that hold them back: held jobs, and then all unclaimed ones if claimed ones are
    /// purged too.
    fn purged_first(
        &self,
        purge: &QueuePurge,
        after: JobNumber,
        up_to: JobNumber,
    ) -> Vec<JobNumber> {
        let Some(index) = self.index.queue(&purge.queue).filter(|_| !purge.dead_only) else {
            return Vec::new();
        };
        let held = Vec::from_iter(index.held_between(after, up_to).take(self.step_max()));
        let ends_claims = purge.with_settings && (1..index.len()).contains(&index.counts().claimed);
        if !(held.is_empty() && ends_claims && self.has_version(ORDERED_DELETES_SINCE)) {
            return held;
        }
        let is_unclaimed = |number: &JobNumber| {
            let found = self.index.find(*number);
            found.is_some_and(|(_, status)| !status.is_claimed())
        };
        let newest_first = index.jobs_between(after, up_to, None).rev();
        Vec::from_iter(newest_first.filter(is_unclaimed).take(self.step_max()))
    }

    /// How many jobs one step changes. Leaves time for the other commands of this entry.
    fn step_max(&self) -> usize {
        if self.context.is_busy() {
            1
        } else {
            limits::JOBS_PURGED_MAX
        }
    }

    /// Calls `change` on some of a queue's jobs with numbers in `(after, up_to]`, and returns the
    /// remaining range. An `up_to` of 0 means the newest job across all queues.
    fn step(
        &mut self,
        queue: &str,
        after: JobNumber,
        up_to: JobNumber,
        dead_only: bool,
        order: Order,
        mut change: impl FnMut(&mut Self, JobNumber) -> bool,
    ) -> Result<Reply, Rejection> {
        validate_name(queue).map_err(Rejection::Invalid)?;
        let up_to = or(up_to, self.newest());
        let stage = dead_only.then_some(Stage::Dead);
        let index = self.index.queue(queue).into_iter();
        let mut jobs = index.flat_map(|index| index.jobs_between(after, up_to, stage));
        let mut changed = 0;
        let mut after = after;
        let mut up_to = up_to;
        for _ in 0..self.step_max() {
            let number = match order {
                Order::NewestFirst => jobs.next_back().inspect(|number| up_to = number - 1),
                Order::OldestFirst => jobs.next().inspect(|number| after = *number),
            };
            let Some(number) = number else { break };
            changed += usize::from(change(self, number));
        }
        if jobs.next().is_none() {
            after = up_to;
        }
        Ok(Reply::Stepped {
            changed,
            after,
            up_to,
        })
    }
}

fn distinct(mut numbers: Vec<JobNumber>) -> Vec<JobNumber> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}
