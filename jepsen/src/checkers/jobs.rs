//! Checks the guarantees of job queues against what clients observe: job numbers, claim tokens and
//! outcomes. Each job has a unique body.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, broken};

/// A job whose put was acknowledged stays until a worker acknowledges it.
const KEPT: &str = "jobs_kept";
/// At most one claim of a job is valid. Only its worker, its timeout or its session can end it.
const ONE_CLAIM: &str = "jobs_one_claim";
/// Jobs run by priority, and in FIFO order within a priority.
const ORDER: &str = "jobs_order";
/// Jobs of a group run sequentially.
const GROUP: &str = "jobs_group";
/// No job runs before it is due.
const DELAY: &str = "jobs_delay";
/// No job exceeds its attempt limit.
const ATTEMPTS: &str = "jobs_attempts";
/// No two jobs with one key are alive at once.
const KEY: &str = "jobs_key";
/// Finishing a job and enqueuing its follow-up job are atomic.
const NEXT: &str = "jobs_next";

/// The default attempt limit.
pub(crate) const ATTEMPTS_MAX: u32 = 4;
/// Upper bound on server clock drift, in percent.
const CLOCK_DRIFT_PERCENT: u64 = 10;
/// How far the cluster's wall clock may be ahead of true time while most clocks are correct. It may
/// follow elapsed time alone for a minute.
pub(super) const WALL_CLOCK_ERROR_US: u64 = 6_000_000;

/// The options of a new job; 0 means unset.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spec {
    pub(crate) queue: usize,
    pub(crate) priority: i32,
    pub(crate) delay_ms: u64,
    /// The wall-clock due time, as true time.
    pub(crate) due_us: u64,
    pub(crate) group: u64,
    pub(crate) key: u64,
}

/// A worker's claim of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    pub(crate) number: u64,
    pub(crate) token: u64,
}

#[derive(Debug)]
pub(crate) struct Jobs {
    attempts_max: u32,
    /// By body.
    puts: BTreeMap<u64, Put>,
    /// By number.
    jobs: BTreeMap<u64, Job>,
}

#[derive(Debug)]
struct Put {
    spec: Spec,
    called_us: u64,
    /// The claim whose ack enqueues this job.
    after: Option<Claim>,
    /// The job number, and the revision of the response.
    done: Option<(u64, u64)>,
    is_rejected: bool,
}

#[derive(Debug, Default)]
struct Job {
    body: Option<u64>,
    /// The attempt of each claim, by token, if a response included it.
    claims: BTreeMap<u64, Option<u32>>,
    acked: Option<u64>,
    /// The number of acks without a response yet.
    may_be_acked: u32,
    /// The token of the last failed claim, and the true time at which its backoff ends.
    failed: (u64, u64),
}

impl Job {
    /// The token of its first claim, if that is known.
    fn first(&self) -> Option<u64> {
        let (token, attempt) = self.claims.first_key_value()?;
        let are_known = self.claims.values().all(Option::is_some);
        (are_known && *attempt == Some(1)).then_some(*token)
    }
}

impl Default for Jobs {
    fn default() -> Self {
        Self::new(ATTEMPTS_MAX)
    }
}

impl Jobs {
    pub(crate) fn new(attempts_max: u32) -> Self {
        Self {
            attempts_max,
            puts: BTreeMap::new(),
            jobs: BTreeMap::new(),
        }
    }

    /// A client starts to put a job, optionally as the follow-up of the claim `after`.
    pub(crate) fn begins(&mut self, now_us: u64, body: u64, spec: Spec, after: Option<Claim>) {
        let put = Put {
            spec,
            called_us: now_us,
            after,
            done: None,
            is_rejected: false,
        };
        self.puts.insert(body, put);
    }

    /// A put returned `number`, and the job existed at `revision`.
    pub(crate) fn put(&mut self, body: u64, number: u64, revision: u64) -> Verdict {
        let Some(put) = self.puts.get_mut(&body) else {
            return broken(KEPT, format!("unknown job body {body} has a number"));
        };
        put.done = Some((number, revision));
        let has_key = put.spec.key != 0;
        let job = self.jobs.entry(number).or_default();
        // With a key, this may be the number of an existing job.
        if !has_key && job.body.replace(body).is_some_and(|other| other != body) {
            return broken(KEPT, format!("two jobs have the number {number}"));
        }
        Ok(())
    }

    /// A put was rejected, so its job must never exist.
    pub(crate) fn rejected(&mut self, body: u64) {
        if let Some(put) = self.puts.get_mut(&body) {
            put.is_rejected = true;
        }
    }

    /// A client claimed a job. The response to a retry omits the attempt and the body.
    pub(crate) fn taken(
        &mut self,
        now_us: u64,
        claim: Claim,
        reported: Option<(u32, u64)>,
    ) -> Verdict {
        let Claim { number, token } = claim;
        let job = self.jobs.entry(number).or_default();
        job.claims
            .insert(token, reported.map(|(attempt, _)| attempt));
        if job.acked.is_some_and(|acked| token > acked) {
            return broken(ONE_CLAIM, format!("job {number} ran again after its ack"));
        }
        if token > job.failed.0 && now_us < job.failed.1 {
            return broken(DELAY, format!("job {number} ran before its backoff ended"));
        }
        let Some((attempt, body)) = reported else {
            return Ok(());
        };
        if attempt > self.attempts_max {
            return broken(ATTEMPTS, format!("job {number} ran {attempt} times"));
        }
        if job.body.replace(body).is_some_and(|other| other != body) {
            return broken(KEPT, format!("job {number} has a different body"));
        }
        let Some(put) = self.puts.get(&body) else {
            return broken(KEPT, format!("job {number} was never enqueued"));
        };
        if put.is_rejected {
            return broken(NEXT, format!("job {number} was rejected, but ran"));
        }
        let is_due = now_us + WALL_CLOCK_ERROR_US >= put.spec.due_us;
        if now_us < put.called_us + at_least_us(put.spec.delay_ms) || !is_due {
            return broken(DELAY, format!("job {number} ran before it was due"));
        }
        Ok(())
    }

    /// A client starts to acknowledge a claim, and may never get a response.
    pub(crate) fn begins_to_ack(&mut self, claim: Claim) {
        self.jobs.entry(claim.number).or_default().may_be_acked += 1;
    }

    /// The cluster rejected the ack.
    pub(crate) fn not_acked(&mut self, claim: Claim) {
        self.jobs.entry(claim.number).or_default().may_be_acked -= 1;
    }

    /// The cluster accepted the ack.
    pub(crate) fn acked(&mut self, claim: Claim) -> Verdict {
        let job = self.jobs.entry(claim.number).or_default();
        job.may_be_acked -= 1;
        let newest = job.claims.last_key_value().map(|(token, _)| *token);
        let before = job.acked.replace(claim.token);
        if newest > Some(claim.token) || before.is_some_and(|before| before != claim.token) {
            let what = format!("job {} was acked with a stale claim", claim.number);
            return broken(ONE_CLAIM, what);
        }
        Ok(())
    }

    /// The cluster accepted the failure of a claim, which a client reported at `called_us`.
    pub(crate) fn failed(&mut self, claim: Claim, called_us: u64, delay_ms: u64) {
        let job = self.jobs.entry(claim.number).or_default();
        job.failed = (claim.token, called_us + at_least_us(delay_ms));
    }

    /// A claim became stale, although neither its timeout nor its session ended it.
    pub(crate) fn stale(claim: Claim) -> Verdict {
        let what = format!("the claim of job {} ended unexpectedly", claim.number);
        broken(ONE_CLAIM, what)
    }

    /// Checks the final state. `left` maps the numbers of the remaining jobs to their bodies.
    pub(crate) fn check_final(&self, left: &BTreeMap<u64, u64>) -> Verdict {
        let reported = self.jobs.values().filter_map(|job| job.body);
        let bodies: BTreeSet<u64> = reported.chain(left.values().copied()).collect();
        let mut unseen = self.finished_unseen(left);
        for (body, put) in &self.puts {
            self.nothing_is_lost(put, left)?;
            self.follows_its_ack(put, left, bodies.contains(body), &mut unseen)?;
        }
        self.in_order()?;
        self.in_groups()?;
        self.keys_are_unique()
    }

    /// The jobs that were finished although no client saw their bodies, which the response to a
    /// repeated claim omits. Each may have come from any one put that got no response.
    fn finished_unseen(&self, left: &BTreeMap<u64, u64>) -> BTreeSet<u64> {
        let finished = self.jobs.iter().filter(|(number, job)| {
            let may_be_acked = job.acked.is_some() || job.may_be_acked > 0;
            job.body.is_none() && may_be_acked && !left.contains_key(number)
        });
        let mut unseen: BTreeSet<u64> = finished.map(|(number, _)| *number).collect();
        for (number, _) in self.puts.values().filter_map(|put| put.done) {
            unseen.remove(&number);
        }
        unseen
    }

    fn nothing_is_lost(&self, put: &Put, left: &BTreeMap<u64, u64>) -> Verdict {
        if let Some((number, _)) = put.done {
            let job = &self.jobs[&number];
            let is_left = left.contains_key(&number);
            if !is_left && job.acked.is_none() && job.may_be_acked == 0 {
                return broken(KEPT, format!("job {number} is lost"));
            }
            if is_left && job.acked.is_some() {
                return broken(KEPT, format!("job {number} still exists after its ack"));
            }
        }
        Ok(())
    }

    /// A follow-up job exists if and only if the ack that put it succeeded.
    ///
    /// `is_put`: the job appeared in a response or in `left`. A follow-up job that did not appear
    /// uses up one of the `unseen` jobs.
    fn follows_its_ack(
        &self,
        put: &Put,
        left: &BTreeMap<u64, u64>,
        is_put: bool,
        unseen: &mut BTreeSet<u64>,
    ) -> Verdict {
        if put.is_rejected && is_put {
            return broken(NEXT, "a job was rejected, but exists".to_owned());
        }
        let Some(after) = put.after else {
            return Ok(());
        };
        let before = &self.jobs[&after.number];
        let newest = before.claims.last_key_value().map(|(token, _)| *token);
        let goes_on = left.contains_key(&after.number) || newest > Some(after.token);
        if is_put && goes_on {
            let what = format!(
                "job {} is unfinished, but its follow-up exists",
                after.number
            );
            return broken(NEXT, what);
        }
        let must_exist =
            !put.is_rejected && !goes_on && before.acked.is_none() && before.may_be_acked == 1;
        if must_exist && !is_put {
            let Some(&newer) = unseen.range(after.number + 1..).next() else {
                let what = format!("job {} is gone, but its follow-up is missing", after.number);
                return broken(NEXT, what);
            };
            unseen.remove(&newer);
        }
        Ok(())
    }

    /// All jobs whose specification is known, in order of number.
    fn known(&self) -> impl Iterator<Item = (u64, &Job, &Put)> {
        self.jobs
            .iter()
            .filter_map(|(number, job)| Some((*number, job, self.puts.get(&job.body?)?)))
    }

    fn in_order(&self) -> Verdict {
        let plain = self
            .known()
            .filter(|(_, _, put)| put.spec.group == 0 && put.spec.delay_ms + put.spec.due_us == 0);
        let plain: Vec<_> = plain
            .filter_map(|(number, job, put)| Some((number, job.first()?, put)))
            .collect();
        // First claims by queue and priority.
        let mut taken: BTreeMap<_, BTreeMap<u64, u64>> = BTreeMap::new();
        for (number, first, put) in &plain {
            let alike = taken
                .entry((put.spec.queue, put.spec.priority))
                .or_default();
            if alike.last_key_value().is_some_and(|(last, _)| last > first) {
                let what = format!("job {number} was claimed before an earlier one");
                return broken(ORDER, what);
            }
            alike.insert(*first, *number);
        }
        for (number, first, put) in &plain {
            let Some((_, there_at)) = put.done else {
                continue;
            };
            let Spec {
                queue, priority, ..
            } = put.spec;
            let lower = taken.range((queue, i32::MIN)..(queue, priority));
            let mut before = lower.filter_map(|(_, taken)| taken.range(..first).next_back());
            if let Some((_, other)) = before.find(|(token, _)| **token > there_at) {
                let what = format!("job {other} was claimed before higher-priority job {number}");
                return broken(ORDER, what);
            }
        }
        Ok(())
    }

    fn in_groups(&self) -> Verdict {
        let mut newest = BTreeMap::new();
        for (number, job, put) in self.known().filter(|(_, _, put)| put.spec.group != 0) {
            let (Some(first), Some(last)) =
                (job.claims.first_key_value(), job.claims.last_key_value())
            else {
                continue;
            };
            let of = (put.spec.queue, put.spec.group);
            let before = newest.insert(of, *last.0);
            if before.is_some_and(|before| before >= *first.0) {
                return broken(GROUP, format!("job {number} overlaps one of its group"));
            }
        }
        Ok(())
    }

    fn keys_are_unique(&self) -> Verdict {
        let mut alive = BTreeMap::new();
        for (number, job, put) in self.known().filter(|(_, _, put)| put.spec.key != 0) {
            let of = (put.spec.queue, put.spec.key);
            let since = put.done.filter(|(own, _)| *own == number);
            if let (Some((_, since)), Some(before)) = (since, alive.get(&of))
                && *before > since
            {
                return broken(KEY, format!("job {number} has the key of a live job"));
            }
            if let Some((last, _)) = job.claims.last_key_value() {
                alive.insert(of, *last);
            }
        }
        Ok(())
    }
}

/// The shortest true duration that a server's clock may measure as `ms`.
pub(super) fn at_least_us(ms: u64) -> u64 {
    ms * 1_000 * (100 - CLOCK_DRIFT_PERCENT) / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Spec = Spec {
        queue: 0,
        priority: 0,
        delay_ms: 0,
        due_us: 0,
        group: 0,
        key: 0,
    };

    fn claim(number: u64, token: u64) -> Claim {
        Claim { number, token }
    }

    /// Puts one job per spec. Job n has body n and revision 10 * n.
    fn put(specs: &[Spec]) -> Jobs {
        let mut jobs = Jobs::default();
        for (number, spec) in (1..).zip(specs) {
            jobs.begins(0, number, *spec, None);
            jobs.put(number, number, 10 * number).unwrap();
        }
        jobs
    }

    fn take(jobs: &mut Jobs, number: u64, token: u64, attempt: u32) -> Verdict {
        jobs.taken(1_000_000, claim(number, token), Some((attempt, number)))
    }

    fn ack(jobs: &mut Jobs, number: u64, token: u64) -> Verdict {
        jobs.begins_to_ack(claim(number, token));
        jobs.acked(claim(number, token))
    }

    fn checker(verdict: Verdict) -> &'static str {
        verdict.map_or_else(|violation| violation.checker, |()| "")
    }

    #[test]
    fn finds_lost_jobs_and_finished_jobs_that_remain() {
        let mut jobs = put(&[PLAIN]);
        assert_eq!(checker(jobs.check_final(&BTreeMap::new())), KEPT);
        assert_eq!(jobs.check_final(&[(1, 1)].into()), Ok(()));
        take(&mut jobs, 1, 20, 1).unwrap();
        ack(&mut jobs, 1, 20).unwrap();
        assert_eq!(jobs.check_final(&BTreeMap::new()), Ok(()));
        assert_eq!(checker(jobs.check_final(&[(1, 1)].into())), KEPT);
    }

    #[test]
    fn finds_a_job_claimed_by_two_workers() {
        let mut jobs = put(&[PLAIN]);
        take(&mut jobs, 1, 20, 1).unwrap();
        take(&mut jobs, 1, 21, 2).unwrap();
        assert_eq!(checker(ack(&mut jobs, 1, 20)), ONE_CLAIM);
        let mut jobs = put(&[PLAIN]);
        take(&mut jobs, 1, 20, 1).unwrap();
        ack(&mut jobs, 1, 20).unwrap();
        assert_eq!(checker(take(&mut jobs, 1, 21, 2)), ONE_CLAIM);
    }

    #[test]
    fn finds_jobs_taken_out_of_order() {
        let left = [(1, 1), (2, 2)].into();
        let mut jobs = put(&[PLAIN, PLAIN]);
        take(&mut jobs, 2, 30, 1).unwrap();
        take(&mut jobs, 1, 31, 1).unwrap();
        assert_eq!(checker(jobs.check_final(&left)), ORDER);
        let urgent = Spec {
            priority: 1,
            ..PLAIN
        };
        let mut jobs = put(&[PLAIN, urgent]);
        take(&mut jobs, 1, 30, 1).unwrap();
        take(&mut jobs, 2, 31, 1).unwrap();
        assert_eq!(checker(jobs.check_final(&left)), ORDER);
    }

    #[test]
    fn finds_concurrent_jobs_of_one_group_or_key() {
        let left = [(1, 1), (2, 2)].into();
        let grouped = Spec { group: 1, ..PLAIN };
        let mut jobs = put(&[grouped, grouped]);
        take(&mut jobs, 1, 30, 1).unwrap();
        take(&mut jobs, 2, 31, 1).unwrap();
        assert_eq!(jobs.check_final(&left), Ok(()));
        take(&mut jobs, 1, 32, 2).unwrap();
        assert_eq!(checker(jobs.check_final(&left)), GROUP);
        let keyed = Spec { key: 1, ..PLAIN };
        let mut jobs = put(&[keyed, keyed]);
        take(&mut jobs, 1, 15, 1).unwrap();
        take(&mut jobs, 2, 31, 1).unwrap();
        assert_eq!(jobs.check_final(&left), Ok(()));
        take(&mut jobs, 1, 32, 2).unwrap();
        assert_eq!(checker(jobs.check_final(&left)), KEY);
    }

    #[test]
    fn finds_jobs_that_run_too_early_or_exceed_their_attempts() {
        let late = Spec {
            delay_ms: 2_000,
            ..PLAIN
        };
        assert_eq!(checker(take(&mut put(&[late]), 1, 20, 1)), DELAY);
        let due = Spec {
            due_us: 8_000_000,
            ..PLAIN
        };
        assert_eq!(checker(take(&mut put(&[due]), 1, 20, 1)), DELAY);
        let mut jobs = put(&[PLAIN]);
        take(&mut jobs, 1, 20, 1).unwrap();
        jobs.failed(claim(1, 20), 500_000, 1_000);
        assert_eq!(checker(take(&mut jobs, 1, 21, 2)), DELAY);
        assert_eq!(checker(take(&mut put(&[PLAIN]), 1, 20, 5)), ATTEMPTS);
    }

    #[test]
    fn finds_a_finished_job_without_its_follow_up_job() {
        let mut jobs = put(&[PLAIN]);
        take(&mut jobs, 1, 20, 1).unwrap();
        jobs.begins(0, 2, PLAIN, Some(claim(1, 20)));
        jobs.begins_to_ack(claim(1, 20));
        assert_eq!(jobs.check_final(&[(1, 1)].into()), Ok(()));
        assert_eq!(jobs.check_final(&[(2, 2)].into()), Ok(()));
        let both = [(1, 1), (2, 2)].into();
        assert_eq!(checker(jobs.check_final(&both)), NEXT);
        assert_eq!(checker(jobs.check_final(&BTreeMap::new())), NEXT);
        jobs.rejected(2);
        assert_eq!(checker(jobs.check_final(&[(2, 2)].into())), NEXT);
    }

    /// Acks job n with the follow-up job 100 + n, and gets no response.
    fn ack_with_follow_up(jobs: &mut Jobs, number: u64) {
        take(jobs, number, 20 + number, 1).unwrap();
        jobs.begins(0, 100 + number, PLAIN, Some(claim(number, 20 + number)));
        jobs.begins_to_ack(claim(number, 20 + number));
    }

    fn finish_unseen(jobs: &mut Jobs, number: u64) {
        jobs.taken(0, claim(number, 90 + number), None).unwrap();
        ack(jobs, number, 90 + number).unwrap();
    }

    #[test]
    fn each_job_whose_body_nobody_saw_may_be_one_follow_up_job() {
        let mut jobs = put(&[PLAIN; 2]);
        ack_with_follow_up(&mut jobs, 1);
        ack_with_follow_up(&mut jobs, 2);
        finish_unseen(&mut jobs, 3);
        assert_eq!(checker(jobs.check_final(&BTreeMap::new())), NEXT);
        finish_unseen(&mut jobs, 4);
        assert_eq!(jobs.check_final(&BTreeMap::new()), Ok(()));
    }

    #[test]
    fn a_job_from_another_put_or_without_an_ack_excuses_nothing() {
        let mut jobs = put(&[PLAIN]);
        ack_with_follow_up(&mut jobs, 1);
        jobs.taken(0, claim(2, 90), None).unwrap();
        assert_eq!(checker(jobs.check_final(&BTreeMap::new())), NEXT);
        jobs.begins(0, 7, Spec { key: 1, ..PLAIN }, None);
        jobs.put(7, 9, 80).unwrap();
        finish_unseen(&mut jobs, 9);
        assert_eq!(checker(jobs.check_final(&BTreeMap::new())), NEXT);
    }

    #[test]
    fn a_rejected_follow_up_job_is_not_missing_after_a_plain_ack() {
        let mut jobs = put(&[PLAIN]);
        ack_with_follow_up(&mut jobs, 1);
        jobs.not_acked(claim(1, 21));
        jobs.rejected(101);
        jobs.begins_to_ack(claim(1, 21));
        assert_eq!(jobs.check_final(&BTreeMap::new()), Ok(()));
    }
}
