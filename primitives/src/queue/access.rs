//! Permission checks for queues. Claiming a job modifies it and so requires write permission, which
//! also allows reading the claimed job.

use conclave_core::{
    apply_version::RELEASE_WITHOUT_PERMISSION_SINCE,
    auth::{Denied, Permit},
    ids::SessionId,
    keyspace::Record,
    machine::View,
};
use conclave_proto::internal::{
    JobClaim, NewJob, QueueCommand, job_state::State, queue_command::Command,
};

use super::{
    JobNumber, Queues, commands::reports::reported, index::waits::named, queries::Query, stored,
};
use crate::permissions::Kind;

impl Queues {
    pub(super) fn permits_command(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        command: &QueueCommand,
    ) -> Result<(), Denied> {
        let may_use = |queue: &str| Kind::Queue.write(permit, queue);
        match &command.command {
            Some(Command::Put(put)) => may_put(permit, &put.jobs),
            Some(Command::Take(take)) => {
                named(&take.queue, &take.more_queues).try_for_each(may_use)
            }
            Some(Command::ConfigureGroup(change)) => may_use(&change.queue),
            Some(Command::Configure(configure)) => may_use(&configure.queue),
            Some(Command::Redrive(redrive)) => may_use(&redrive.queue),
            Some(Command::Purge(purge)) => may_use(&purge.queue),
            Some(Command::Reschedule(jobs)) => self.may_use_jobs(permit, &jobs.numbers),
            Some(Command::Delete(jobs)) => self.may_use_jobs(permit, &jobs.numbers),
            Some(Command::Finish(finish)) => {
                may_put(permit, &finish.jobs)?;
                let session = SessionId(command.session_id);
                let is_held = |claim: &JobClaim| is_claimed_in(view, session, claim);
                let only_releases = || {
                    view.system.apply_version() >= RELEASE_WITHOUT_PERMISSION_SINCE
                        && finish.extensions.is_empty()
                        && !finish.snoozes.iter().any(|snooze| snooze.group)
                        && reported(finish).any(is_held)
                };
                // A claim that has just ended must not keep the session from ending the others.
                let mut others = reported(finish).filter(|it| !is_held(it) && is_live(view, it));
                let may_report = |claim: &JobClaim| self.may_use_jobs(permit, &[claim.number]);
                match reported(finish).try_for_each(may_report) {
                    Err(_) if only_releases() => others.try_for_each(may_report),
                    permitted => permitted,
                }
            }
            Some(Command::Schedule(schedule)) => {
                Kind::Schedule.write(permit, &schedule.name)?;
                let job = schedule.schedule.as_ref().and_then(|it| it.job.as_ref());
                job.map_or(Ok(()), |job| may_use(&job.queue))
            }
            Some(Command::Run(run)) => {
                Kind::Schedule.write(permit, &run.name)?;
                let schedule = view.records.get(&stored::schedule_key(&run.name));
                let job = schedule.and_then(|it| stored::schedule(it).job);
                job.map_or(Ok(()), |job| may_use(&job.queue))
            }
            // Members propose these on behalf of their clients.
            Some(Command::Dates(_) | Command::Gone(_) | Command::Park(_)) => permit.administer(),
            None => Ok(()),
        }
    }

    pub(super) fn permits_queue_query(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        query: &Query,
    ) -> Result<(), Denied> {
        match query {
            Query::Queue(name) => Kind::Queue.read(permit, name),
            Query::Jobs { queue, .. } => Kind::Queue.read(permit, queue),
            // Lists omit what the caller may not read.
            Query::Queues { .. } | Query::Schedules { .. } | Query::ClaimedBy { .. } => Ok(()),
            Query::Numbers(numbers) => numbers.iter().try_for_each(|number| {
                let kept = view.records.get(&stored::result_key(*number));
                let kept = kept.map(|record| stored::finished(record).queue);
                let queue = kept.as_deref().or_else(|| self.queue_of(*number));
                queue.map_or(Ok(()), |queue| see_jobs(permit, queue))
            }),
            Query::Schedule(name) => Kind::Schedule.read(permit, name),
            Query::ShortSchedules { .. } | Query::SchedulesAhead => permit.administer(),
        }
    }

    /// `None` if the record is neither a claim nor a wait for jobs.
    pub(super) fn permits_claim_or_wait(
        &self,
        permit: &Permit<'_>,
        record: &Record,
    ) -> Option<Result<(), Denied>> {
        if record.key.starts_with(stored::WAITS) {
            let wait = stored::wait(record);
            let mut queues = named(&wait.queue, &wait.more_queues);
            return Some(queues.try_for_each(|queue| Kind::Queue.write(permit, queue)));
        }
        if record.key.starts_with(stored::STOPPING) {
            return Some(Kind::Queue.write(permit, &stored::stopping(record).queue));
        }
        let is_claim = record.key.starts_with(stored::STATES);
        is_claim.then(|| self.may_use_jobs(permit, &[stored::number(&record.key)]))
    }

    fn may_use_jobs(&self, permit: &Permit<'_>, numbers: &[JobNumber]) -> Result<(), Denied> {
        let mut queues = numbers.iter().filter_map(|number| self.queue_of(*number));
        queues.try_for_each(|queue| Kind::Queue.write(permit, queue))
    }

    /// `None` for a deleted job.
    pub(crate) fn queue_of(&self, number: JobNumber) -> Option<&str> {
        self.0.find(number).map(|(queue, _)| queue)
    }
}

fn is_claimed_in(view: View<'_>, session: SessionId, claim: &JobClaim) -> bool {
    let state = view.records.get(&stored::state_key(claim.number));
    state.is_some_and(|state| state.lease == Some(session))
}

fn is_live(view: View<'_>, claim: &JobClaim) -> bool {
    let state = view.records.get(&stored::state_key(claim.number));
    let state = state.and_then(|state| stored::state(state).state);
    matches!(state, Some(State::Claimed(claimed)) if claimed.token == claim.token)
}

/// Checks that the caller may see a single job of this queue.
pub(super) fn see_jobs(permit: &Permit<'_>, queue: &str) -> Result<(), Denied> {
    let may_take = Kind::Queue.write(permit, queue);
    may_take.or_else(|_| Kind::Queue.read(permit, queue))
}

fn may_put(permit: &Permit<'_>, jobs: &[NewJob]) -> Result<(), Denied> {
    jobs.iter().try_for_each(|job| {
        Kind::Queue.write(permit, &job.queue)?;
        if !job.batch.is_empty() {
            Kind::Batch.write(permit, &job.batch)?;
        }
        let mut awaited = job.after.iter();
        awaited.try_for_each(|batch| Kind::Batch.read(permit, batch))
    })
}
