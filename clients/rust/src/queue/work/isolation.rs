//! Runs a job by itself if it may be what crashes its workers, so that no other shares its fate. A
//! crash costs each job of the process an attempt, and they all return together.

use std::time::Duration;

use tokio::{
    task,
    time::{Instant, timeout_at},
};

use super::{running::Running, unless_lost};
use crate::{
    error::Error,
    queue::{
        Queue,
        job::{Claim, Finish},
    },
};

/// A job that has run for this long delays no suspect.
const DRAIN_MAX: Duration = Duration::from_secs(60);
/// A suspect may hang, or wait for another job.
const ALONE_MAX: Duration = Duration::from_secs(600);
/// How long a worker isolates attempts that are not the last, and how long it then does not. An
/// outage makes every job a suspect, and one at a time they could take hours.
const EARLY_MAX: Duration = Duration::from_secs(120);
const EARLY_PAUSE: Duration = Duration::from_secs(1_200);

/// Decides which suspects a worker isolates, across its sessions.
#[derive(Default)]
pub(super) struct Suspects {
    early_end: Option<Instant>,
}

/// A job to isolate, and until when at the latest.
pub(super) struct Suspect {
    claim: Claim,
    end: Instant,
}

impl Suspects {
    /// Removes the first job of a take that is to be isolated.
    pub(super) fn pick(&mut self, claims: &mut Vec<Claim>) -> Option<Suspect> {
        let mut suspects = claims.iter().enumerate().filter(|(_, it)| it.is_suspect);
        let (at, end) = suspects
            .find_map(|(at, claim)| Some((at, self.end(claim.is_last_attempt, Instant::now())?)))?;
        let claim = claims.remove(at);
        Some(Suspect { claim, end })
    }

    fn end(&mut self, is_last_attempt: bool, now: Instant) -> Option<Instant> {
        if is_last_attempt {
            return Some(now + ALONE_MAX);
        }
        if self.early_end.is_none_or(|end| now >= end + EARLY_PAUSE) {
            self.early_end = Some(now + EARLY_MAX);
        }
        self.early_end.filter(|end| now < *end)
    }
}

/// A time in which a worker takes no jobs. Dropping it gives back a suspect that has not started.
pub(super) struct Isolation<'a> {
    queue: &'a Queue,
    running: &'a mut Running,
    suspect: Option<Claim>,
    end: Instant,
}

impl<'a> Isolation<'a> {
    /// Gives back the other jobs of the suspect's take, and the suspect too if it cannot start.
    pub(super) fn begin(
        suspect: Suspect,
        mut others: Vec<Claim>,
        queue: &'a Queue,
        running: &'a mut Running,
    ) -> Isolation<'a> {
        let mut isolation = Isolation {
            queue,
            running,
            suspect: Some(suspect.claim),
            end: suspect.end,
        };
        // While it waited here, a running job could cost it its last attempt.
        if isolation.drained_at().is_some() {
            others.extend(isolation.suspect.take());
        }
        isolation.give_back(others);
        isolation
    }

    /// Runs the suspect, or else waits until it could start. Returns the most jobs to take next.
    pub(super) async fn run(
        mut self,
        start: impl FnOnce(Claim, &mut Running) -> task::Id,
    ) -> Result<usize, Error> {
        self.running.reported().await?;
        let Some(suspect) = self.suspect.take() else {
            while let Some(drained_at) = self.drained_at()
                && self.progress(drained_at).await?
            {}
            return Ok(usize::MAX);
        };
        let (job, queue) = (suspect.number(), suspect.queue());
        tracing::warn!(
            job,
            queue,
            "the job runs by itself, since its previous worker was lost"
        );
        let task = start(suspect, self.running);
        while self.running.contains(task) && self.progress(self.end).await? {}
        self.running.reported().await?;
        // The next job is probably a suspect too.
        Ok(1)
    }

    /// When the running jobs stop delaying a suspect; `None` if they do not.
    fn drained_at(&self) -> Option<Instant> {
        Some(self.running.last_start()? + DRAIN_MAX).filter(|at| Instant::now() < *at)
    }

    /// Waits until a job ends or is reported. Returns `false` if the time is up first.
    async fn progress(&mut self, deadline: Instant) -> Result<bool, Error> {
        let progress = timeout_at(deadline.min(self.end), self.running.next()).await;
        Ok(progress.ok().flatten().transpose()?.is_some())
    }

    fn give_back(&mut self, claims: impl IntoIterator<Item = Claim>) {
        let finish = Finish {
            releases: claims.into_iter().map(Claim::end).collect(),
            ..Finish::default()
        };
        if !finish.releases.is_empty() {
            let sent = finish.send(&self.queue.session);
            let released = async { unless_lost(sent.await.map(drop)) };
            self.running.track(Box::pin(released));
        }
    }
}

impl Drop for Isolation<'_> {
    fn drop(&mut self) {
        let unstarted = self.suspect.take();
        self.give_back(unstarted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_attempts_are_isolated_for_a_while_and_last_ones_always() {
        let (mut suspects, first) = (Suspects::default(), Instant::now());
        let end = first + EARLY_MAX;
        assert_eq!(suspects.end(false, first), Some(end));
        assert_eq!(suspects.end(false, first + EARLY_MAX / 2), Some(end));
        assert_eq!(suspects.end(false, end), None);
        assert_eq!(suspects.end(true, end), Some(end + ALONE_MAX));
        let again = end + EARLY_PAUSE;
        assert_eq!(suspects.end(false, again), Some(again + EARLY_MAX));
    }
}
