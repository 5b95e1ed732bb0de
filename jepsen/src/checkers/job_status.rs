//! A job's progress, its snoozes and its wait after a timeout are what the committed log implies.
//!
//! A worker's claim times out, a second worker saves `70`, and then the first worker's `40` arrives.
//! A third attempt must resume at 70. So this checker keeps a model of one queue, which decides for
//! itself which claims are valid, and compares the responses and the queue with that.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, broken, jobs::Claim};

/// A job's progress is the last value that a valid claim on its current body has set, apart from
/// dropped and cleared ones. Progress never makes a report fail.
const PROGRESS: &str = "job_progress";
/// Each accepted snooze with a delay is counted once, on its job and in the totals.
const SNOOZES: &str = "job_snoozes";
/// After a timeout, a job waits for one to two times its backoff, but no longer than the maximum.
const WAITS: &str = "timeout_waits";

/// The queue's settings. It has no jitter, and so many attempts that only a report makes a job dead.
pub(crate) const ATTEMPT_TIMEOUT_MS: u64 = 700;
/// With these, the first wait can double, the second can reach the maximum, and the third does.
pub(crate) const BACKOFF_MS: u64 = 100;
pub(crate) const BACKOFF_MS_MAX: u64 = 300;

/// What a command or the end of a session did to the queue.
#[derive(Clone, Debug)]
pub(crate) enum Fact {
    /// A new job, or a replacement if that number exists.
    Put(u64),
    Claimed {
        claim: Claim,
        session: i64,
        attempt: u32,
        shown: Shown,
    },
    Reported(Report),
    Rescheduled {
        number: u64,
        clears_progress: bool,
    },
    /// All dead jobs.
    Redriven,
    Cancelled(u64),
    SessionEnded(i64),
}

/// A worker's report that was not a repetition, with its response.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) progress: Vec<(Claim, String)>,
    pub(crate) end: Option<(Claim, End)>,
    pub(crate) response: Response,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Done,
    Failed,
    Dead,
    /// With a delay.
    Snoozed,
    /// Released, snoozed without a delay, or never delivered.
    GivenBack,
}

#[derive(Clone, Debug)]
pub(crate) enum Response {
    Listed {
        stale: BTreeSet<Claim>,
        dropped: BTreeSet<Claim>,
    },
    /// Its follow-up job was enqueued, so the response lists no claims.
    FollowedUp,
    /// There was no space for its follow-up job.
    Full,
    /// It was rejected for any other reason.
    Failed(String),
}

/// What a take or a read shows of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shown {
    pub(crate) progress: Option<String>,
    pub(crate) snoozes: u32,
    /// The log time after which it is retried.
    pub(crate) retry_ms: Option<u64>,
}

/// How often the situations occurred that only this checker sees.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) stale_values: u64,
    pub(crate) values_for_old_bodies: u64,
    pub(crate) longer_waits: u64,
}

#[derive(Debug, Default)]
pub(crate) struct JobStatus {
    now_ms: u64,
    /// The unfinished and dead jobs, by number.
    jobs: BTreeMap<u64, Job>,
    snoozed: u64,
    pub(crate) coverage: Coverage,
}

#[derive(Debug, Default)]
struct Job {
    progress: String,
    snoozes: u32,
    is_dead: bool,
    attempt: Option<Attempt>,
    /// If it has timed out in the current entry: its backoff, and its longest wait.
    waits_ms: Option<(u64, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    token: u64,
    session: i64,
    number: u32,
    until_ms: u64,
    is_replaced: bool,
}

impl Job {
    /// Ends the claim, if there is one. Returns whether a new body starts instead.
    fn end_attempt(&mut self) -> bool {
        self.waits_ms = None;
        let is_replaced = self.attempt.take().is_some_and(|it| it.is_replaced);
        if is_replaced {
            self.snoozes = 0;
        }
        is_replaced
    }

    fn replace(&mut self) {
        match &mut self.attempt {
            Some(attempt) => {
                attempt.is_replaced = true;
                self.progress.clear();
            }
            None => *self = Self::default(),
        }
    }

    fn reschedule(&mut self) {
        self.end_attempt();
        if self.is_dead {
            self.is_dead = false;
            self.snoozes = 0;
        }
    }
}

impl JobStatus {
    /// Begins an entry, whose timers fire before its commands. Returns whether an attempt timed out.
    pub(crate) fn advance(&mut self, now_ms: u64) -> bool {
        self.now_ms = now_ms;
        let mut has_timed_out = false;
        for job in self.jobs.values_mut() {
            let Some(attempt) = job.attempt.filter(|it| it.until_ms < now_ms) else {
                continue;
            };
            has_timed_out = true;
            if !job.end_attempt() {
                let doubled_ms = BACKOFF_MS << (attempt.number - 1).min(10);
                let capped = |ms: u64| ms.min(BACKOFF_MS_MAX);
                job.waits_ms = Some((capped(doubled_ms), capped(2 * doubled_ms)));
            }
        }
        has_timed_out
    }

    /// Follows the entry's next fact.
    pub(crate) fn fact(&mut self, fact: Fact) -> Verdict {
        match fact {
            Fact::Put(number) => self.jobs.entry(number).or_default().replace(),
            Fact::Claimed {
                claim,
                session,
                attempt,
                shown,
            } => return self.claimed(claim, session, attempt, &shown),
            Fact::Reported(report) => return self.reported(report),
            Fact::Rescheduled {
                number,
                clears_progress,
            } => {
                if let Some(job) = self.jobs.get_mut(&number) {
                    job.reschedule();
                    if clears_progress {
                        job.progress.clear();
                    }
                }
            }
            Fact::Redriven => {
                let dead = self.jobs.values_mut().filter(|job| job.is_dead);
                dead.for_each(Job::reschedule);
            }
            Fact::Cancelled(number) => drop(self.jobs.remove(&number)),
            Fact::SessionEnded(session) => {
                for job in self.jobs.values_mut() {
                    if job.attempt.is_some_and(|it| it.session == session) {
                        job.end_attempt();
                    }
                }
            }
        }
        Ok(())
    }

    /// Compares the model with the queue's unfinished and dead jobs after the entry, and with its
    /// total of snoozes.
    pub(crate) fn compare(&mut self, jobs: &BTreeMap<u64, Shown>, snoozed: u64) -> Verdict {
        if !jobs.keys().eq(self.jobs.keys()) {
            let (found, expected) = (jobs.keys(), self.jobs.keys());
            return broken(
                PROGRESS,
                format!("the jobs are {found:?}, not {expected:?}"),
            );
        }
        for (number, shown) in jobs {
            self.compare_job(*number, shown)?;
            self.compare_wait(*number, shown)?;
        }
        if snoozed != self.snoozed {
            let what = format!("the queue has {snoozed} snoozes, not {}", self.snoozed);
            return broken(SNOOZES, what);
        }
        Ok(())
    }

    /// The lengths of the saved values.
    pub(crate) fn saved_bytes(&self) -> impl Iterator<Item = u64> {
        let lengths = self.jobs.values().map(|job| job.progress.len() as u64);
        lengths.filter(|bytes| *bytes > 0)
    }

    fn claimed(&mut self, claim: Claim, session: i64, number: u32, shown: &Shown) -> Verdict {
        let Some(job) = self.jobs.get_mut(&claim.number) else {
            return broken(PROGRESS, format!("{claim:?} is of a job that has ended"));
        };
        job.attempt = Some(Attempt {
            token: claim.token,
            session,
            number,
            until_ms: self.now_ms + ATTEMPT_TIMEOUT_MS,
            is_replaced: false,
        });
        self.compare_job(claim.number, shown)
    }

    fn reported(&mut self, report: Report) -> Verdict {
        let with_values = report.progress.iter().map(|(claim, _)| *claim);
        let claims = with_values.chain(report.end.map(|(claim, _)| claim));
        let expected = BTreeSet::from_iter(claims.filter(|it| self.attempt_of(*it).is_none()));
        let ends_a_stale_claim = report.end.is_some_and(|(it, _)| expected.contains(&it));
        let dropped = match report.response {
            Response::Listed { stale, dropped } if stale == expected => dropped,
            Response::FollowedUp if !ends_a_stale_claim => BTreeSet::new(),
            Response::Full => return Ok(()),
            Response::Failed(_) if ends_a_stale_claim => return Ok(()),
            Response::Failed(why) => return broken(PROGRESS, format!("a report failed: {why}")),
            response => {
                let what = format!("a report with the stale claims {expected:?} got {response:?}");
                return broken(PROGRESS, what);
            }
        };
        for (claim, value) in report.progress {
            self.save(claim, value, dropped.contains(&claim))?;
        }
        if let Some((claim, end)) = report.end.filter(|_| !ends_a_stale_claim) {
            self.end(claim.number, end);
        }
        Ok(())
    }

    fn attempt_of(&self, claim: Claim) -> Option<Attempt> {
        let attempt = self.jobs.get(&claim.number)?.attempt;
        attempt.filter(|it| it.token == claim.token)
    }

    fn save(&mut self, claim: Claim, value: String, is_dropped: bool) -> Verdict {
        let Some(attempt) = self.attempt_of(claim) else {
            self.coverage.stale_values += 1;
            return Ok(());
        };
        let job = self.jobs.entry(claim.number).or_default();
        if attempt.is_replaced {
            self.coverage.values_for_old_bodies += 1;
        } else if !is_dropped {
            job.progress = value;
        } else if value.len() <= job.progress.len() {
            let what = format!("a value of {claim:?} was dropped, but needs no more space");
            return broken(PROGRESS, what);
        }
        Ok(())
    }

    fn end(&mut self, number: u64, end: End) {
        let job = self.jobs.entry(number).or_default();
        if end == End::Snoozed {
            job.snoozes += 1;
            self.snoozed += 1;
        }
        if job.end_attempt() {
            return;
        }
        job.is_dead = end == End::Dead;
        if end == End::Done {
            self.jobs.remove(&number);
        }
    }

    fn compare_job(&self, number: u64, shown: &Shown) -> Verdict {
        let job = &self.jobs[&number];
        let found = shown.progress.as_deref();
        if found != Some(&job.progress) {
            let (found, expected) = (found.map(str::trim_end), job.progress.trim_end());
            let what = format!("job {number} has the progress {found:?}, not {expected:?}");
            return broken(PROGRESS, what);
        }
        if shown.snoozes != job.snoozes {
            let (found, expected) = (shown.snoozes, job.snoozes);
            let what = format!("job {number} has {found} snoozes, not {expected}");
            return broken(SNOOZES, what);
        }
        Ok(())
    }

    fn compare_wait(&mut self, number: u64, shown: &Shown) -> Verdict {
        let job = self.jobs.get_mut(&number);
        let Some((least_ms, most_ms)) = job.and_then(|job| job.waits_ms.take()) else {
            return Ok(());
        };
        let wait_ms = shown.retry_ms.unwrap_or(0).saturating_sub(self.now_ms);
        self.coverage.longer_waits += u64::from(wait_ms > least_ms);
        if (least_ms..=most_ms).contains(&wait_ms) {
            return Ok(());
        }
        let what = format!("job {number} waits for {wait_ms} ms, not {least_ms} to {most_ms}");
        broken(WAITS, what)
    }
}
