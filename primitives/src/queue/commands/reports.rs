//! The command with which workers report on claimed jobs.

use std::{collections::BTreeSet, mem};

use bytes::Bytes;
use conclave_core::{apply_version::JOB_STATUS_SINCE, flow::Flow, ids::SessionId, limits, planted};
use conclave_proto::internal::{
    FinishedJob, Job, JobClaim, JobExtension, JobNack, JobResult, JobSnooze, JobState, QueueFinish,
    job_state::State,
};

use super::{
    Commands, after, batches::Exit, progress::Unsaved, replace::restarted, stored_date_ms,
};
use crate::queue::{
    Rejection, Reply,
    index::JobNumber,
    space::{Gain, Growth},
    stored, suspects,
};

/// `Err` if the claim is stale.
type Reported = Result<(), JobClaim>;

impl Commands<'_, '_> {
    /// Saves progress, and then applies the rest of a report, which that never makes fail.
    pub(in crate::queue) fn finish(
        &mut self,
        session: SessionId,
        mut finish: QueueFinish,
    ) -> Result<Reply, Rejection> {
        if finish.progress.is_empty() {
            return self.apply_reports(session, finish);
        }
        let Unsaved { stale, dropped } = self.save_progress(mem::take(&mut finish.progress));
        let mut reply = self.apply_reports(session, finish)?;
        if let Reply::Finished(claims) = &mut reply {
            let listed = BTreeSet::from_iter(claims.iter().map(|it| (it.number, it.token)));
            let is_new = |it: &JobClaim| !listed.contains(&(it.number, it.token));
            claims.extend(stale.into_iter().filter(is_new).chain(dropped));
        }
        Ok(reply)
    }

    /// Ends and extends claims, and enqueues new jobs. If there are new jobs and any claim is
    /// stale, nothing is applied.
    fn apply_reports(
        &mut self,
        session: SessionId,
        finish: QueueFinish,
    ) -> Result<Reply, Rejection> {
        let QueueFinish {
            acks,
            nacks,
            extensions,
            jobs,
            releases,
            results,
            snoozes,
            progress: _,
        } = finish;
        let acks = acks.into_iter().map(|claim| JobResult {
            claim: Some(claim),
            ..JobResult::default()
        });
        let releases = releases.into_iter().map(|claim| JobSnooze {
            claim: Some(claim),
            ..JobSnooze::default()
        });
        let mut stale = Vec::new();
        let mut growth = Growth::default();
        let mut followed = Vec::new();
        for ack in acks.chain(results) {
            followed.extend(ack.claim.filter(|_| !jobs.is_empty()).map(|it| it.number));
            stale.extend(self.ack(ack, &mut growth).err());
        }
        stale.extend(
            nacks
                .iter()
                .filter_map(|it| self.nack(it, &mut growth).err()),
        );
        self.confirm_stops(session, &stale);
        stale.extend(
            extensions
                .into_iter()
                .filter_map(|it| self.extend(it).err()),
        );
        let before = stale.len();
        stale.extend(
            releases
                .chain(snoozes)
                .filter_map(|it| self.give_back(it, &mut growth).err()),
        );
        self.confirm_stops(session, &stale[before..]);
        if !stale.is_empty() && planted!(PutTheNextJobAnyway) {
            self.put_all(jobs, &mut growth)?;
            return Ok(Reply::Finished(stale));
        }
        let reply = if jobs.is_empty() {
            Reply::Finished(stale)
        } else if stale.is_empty() {
            Reply::Numbers(self.put_after(&followed, jobs, &mut growth)?)
        } else {
            return Err(Rejection::StaleClaims(stale));
        };
        if growth.adds_nothing() {
            self.context.gives_back();
        }
        Ok(reply)
    }

    /// Deletes a completed job. If its key must be retained, drops only the body and headers.
    fn ack(&mut self, ack: JobResult, growth: &mut Growth) -> Reported {
        let (number, state, session) = self.claimed(ack.claim)?;
        let Some(entry) = self.index.entry(number) else {
            return Ok(());
        };
        if state.failures != 0 || state.deaths != 0 || entry.is_scheduled {
            self.record_done(number, &state, session);
        }
        if state.restart.is_some() {
            self.write(number, &restarted(state), None);
            return Ok(());
        }
        self.leave_batch(number, Exit::Done);
        self.totals.of(&&*entry.queue).done += 1;
        // Most jobs leave nothing behind, and need not be decoded again.
        let policy = self.index.policy(&entry.queue);
        let may_be_retained = entry.has_key_or_result || policy.result_kept_ms() != 0;
        if may_be_retained && self.retain(number, state, ack) {
            self.leave_group(entry);
            let payload = -i64::from(entry.payload_bytes);
            if payload != 0 {
                growth.add(
                    &entry.queue,
                    Gain {
                        payload,
                        ..Gain::default()
                    },
                );
            }
        } else {
            self.delete_one(number, growth);
        }
        Ok(())
    }

    /// Keeps a completed job's result and key, as far as it asks for that. Returns whether its
    /// record must stay for the key.
    fn retain(&mut self, number: JobNumber, state: JobState, ack: JobResult) -> bool {
        let Some((_, job)) = self.effective_job(number) else {
            return false;
        };
        let end = FinishedJob {
            result: ack.result,
            result_dropped: ack.dropped,
            ..FinishedJob::default()
        };
        self.keep_finished(number, &job, end);
        if job.key.is_empty() || job.key_kept_ms == 0 {
            return false;
        }
        let kept_ms = planted!(FreeAKeyEarly, job.key_kept_ms / 2, job.key_kept_ms);
        let state = JobState {
            state: Some(State::DoneUntilMs(after(self.context.now(), kept_ms))),
            error: String::new(),
            group_turn: None,
            suspect_until_ms: 0,
            losses: None,
            finished_ms: stored_date_ms(self.context.view().system),
            ..state
        };
        let rest = Job {
            body: Bytes::new(),
            headers: Vec::new(),
            payload: None,
            body_start: Bytes::new(),
            ..job
        };
        self.context
            .records
            .put_message(&stored::job_key(number), &rest, None);
        self.clear_progress(number);
        self.write(number, &state, None);
        true
    }

    fn nack(&mut self, nack: &JobNack, growth: &mut Growth) -> Reported {
        let (number, state, _) = self.claimed(nack.claim)?;
        let error = self.fitting_error(number, &state.error, &nack.error, growth);
        let state = if nack.dead {
            self.retries(number).failed_permanently(state, &error)
        } else {
            self.retries(number).failed(state, &error, nack.delay_ms)
        };
        self.write(number, &state, None);
        Ok(())
    }

    fn extend(&mut self, extension: JobExtension) -> Reported {
        let (number, mut state, session) = self.claimed(extension.claim)?;
        if let Some(State::Claimed(claimed)) = &mut state.state
            && !planted!(IgnoreAnExtension)
        {
            claimed.until_ms = after(self.context.now(), extension.timeout_ms);
            if planted!(ExtendTheAttempt) {
                claimed.deadline_ms = 0;
            }
        }
        self.write(number, &state, session);
        Ok(())
    }

    /// Releases a job, or snoozes it. Only a delay shows that it has run, so a snooze of 0 is not
    /// counted.
    fn give_back(&mut self, snooze: JobSnooze, growth: &mut Growth) -> Reported {
        let (number, mut state, _) = self.claimed(snooze.claim)?;
        let snooze_ms = snooze_ms(snooze.delay_ms, snooze.group);
        let counts = (snooze_ms != 0 || planted!(CountASnoozeOfZero)) && !snooze.is_undelivered;
        if counts
            && self.has_version(JOB_STATUS_SINCE)
            && let Some((queue, _)) = self.index.find(number)
        {
            state.snoozes = state.snoozes.saturating_add(1);
            self.totals.of(&queue).snoozed += 1;
        }
        let mut delay_ms = planted!(WakeASnoozedJob, 0, snooze_ms);
        if snooze.group
            && !planted!(SnoozeOnlyTheJob)
            && let Some(job) = self.index.entry(number)
            && self.pause_for_snooze(job, snooze_ms, growth)
        {
            // The job is not delayed, so that a resume lets it run at once.
            delay_ms = 0;
            // If it kept its place, a job that always snoozes would stop an unordered group.
            if job.is_unordered() {
                state.turn = self.back_of_queue();
            }
        }
        let (suspect_until_ms, losses) = match snooze_ms {
            0 => (state.suspect_until_ms, state.losses),
            _ => (0, suspects::cleared(state.losses)),
        };
        let state = JobState {
            attempts: state.attempts.saturating_sub(1),
            state: Some(State::WaitsUntilMs(self.after_or_zero(delay_ms))),
            suspect_until_ms,
            losses,
            ..state
        };
        let mut state = restarted(state);
        if state.losses.is_some() {
            self.retries(number).isolate_last_attempt(&mut state);
        }
        self.write(number, &state, None);
        Ok(())
    }

    /// The job's state and the claim's session, if the claim is still valid.
    pub(in crate::queue) fn claimed(
        &self,
        claim: Option<JobClaim>,
    ) -> Result<(JobNumber, JobState, Option<SessionId>), JobClaim> {
        let claim @ JobClaim { number, token, .. } = claim.unwrap_or_default();
        let record = self.context.records.get(&stored::state_key(number));
        let record = record.ok_or(claim)?;
        let state = stored::state(record);
        match &state.state {
            Some(State::Claimed(claimed)) if claimed.token == token => {
                Ok((number, state, record.lease))
            }
            Some(State::Claimed(_)) if planted!(AcceptAStaleClaim) => {
                Ok((number, state, record.lease))
            }
            _ => Err(claim),
        }
    }
}

/// The duration of a snooze with this delay. That of a group is kept within a safe range.
pub fn snooze_ms(delay_ms: u64, is_of_group: bool) -> u64 {
    if is_of_group {
        delay_ms.clamp(limits::GROUP_SNOOZE_MS_MIN, limits::GROUP_SNOOZE_MS_MAX)
    } else {
        delay_ms
    }
}

/// The flow of a report with results, error texts, progress or jobs. It is not that of a queue, so that
/// workers do not wait behind producers.
pub(in crate::queue) fn flow(finish: &QueueFinish) -> Option<Flow> {
    let has_data = !finish.jobs.is_empty()
        || !finish.progress.is_empty()
        || finish.results.iter().any(|it| !it.result.is_empty())
        || finish.nacks.iter().any(|it| !it.error.is_empty());
    has_data.then(|| match (reported(finish).next(), finish.jobs.first()) {
        (None, Some(job)) => Flow::queue(&job.queue),
        (claim, _) => Flow::OnJob(claim.map_or(0, |claim| claim.number)),
    })
}

/// Every claim that a command reports on.
pub(in crate::queue) fn reported(finish: &QueueFinish) -> impl Iterator<Item = &JobClaim> {
    let nacks = finish.nacks.iter().map(|it| &it.claim);
    let extensions = finish.extensions.iter().map(|it| &it.claim);
    let results = finish.results.iter().map(|it| &it.claim);
    let snoozes = finish.snoozes.iter().map(|it| &it.claim);
    let others = nacks.chain(extensions).chain(results).chain(snoozes);
    let progress = finish.progress.iter().flat_map(|it| &it.claim);
    let ends = others.flatten().chain(&finish.acks).chain(&finish.releases);
    ends.chain(progress)
}
