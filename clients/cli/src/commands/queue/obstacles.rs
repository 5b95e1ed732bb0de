//! Explains why jobs do not run, and what to do about it.

use std::collections::BTreeSet;

use conclave_client::{BatchProgress, Error, JobInfo, JobStatus, QueueAdmin, QueueInfo};

use super::{groups, render::count};
use crate::common::output;

/// Maximum jobs or batches named in one note.
const NAMED_MAX: usize = 5;
/// Maximum batches examined for a stuck job, at one call each.
const EXAMINED_MAX: usize = 16;

/// What holds back a queue's jobs, as far as one page of them shows.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    /// The dead jobs that halt groups.
    pub(super) halted_by: Vec<u64>,
    /// The batches that jobs wait for.
    pub(super) held_for: BTreeSet<String>,
    /// Why one of those cannot finish.
    pub(super) stuck: Option<Stuck>,
}

/// A dead job that keeps a job of a batch from starting. That holds all waiters of the batch, even
/// those with `--even-if-failed`.
#[derive(Debug)]
pub(super) struct Stuck {
    pub(super) behind: u64,
    /// Names both jobs, and says what to do.
    pub(super) advice: String,
}

impl Stuck {
    pub(super) async fn of_batch(
        queues: &QueueAdmin,
        name: &str,
        progress: &BatchProgress,
    ) -> Option<Stuck> {
        let (job, behind) = progress.stuck.zip(progress.stuck_behind)?;
        // The dead job may be in a queue that this user cannot read.
        let dead = queues.job(behind).await.ok().flatten();
        let remedy = match dead.and_then(|info| info.job) {
            Some(dead) => revive(&dead.queue, behind),
            None => "redrive or cancel that".to_owned(),
        };
        let advice =
            format!("job {job} of batch `{name}` is stuck behind dead job {behind}; {remedy}");
        Some(Stuck { behind, advice })
    }

    /// Examines the first few of these batches, and skips those that it cannot read.
    pub(super) async fn among(
        queues: &QueueAdmin,
        batches: impl IntoIterator<Item = &String>,
    ) -> Option<Stuck> {
        for name in batches.into_iter().take(EXAMINED_MAX) {
            if let Ok(progress) = queues.batch(name).await
                && let Some(stuck) = Stuck::of_batch(queues, name, &progress).await
            {
                return Some(stuck);
            }
        }
        None
    }
}

impl Obstacles {
    /// Makes no call for a queue without halted groups or held jobs. Finds none if a call fails,
    /// since the queue's counts are still worth showing.
    pub(super) async fn find(queues: &QueueAdmin, queue: &QueueInfo) -> Obstacles {
        Obstacles::list(queues, queue)
            .await
            .unwrap_or_else(|error| {
                output::report_line(&format!("cannot list the halted and held jobs: {error}"));
                Obstacles::default()
            })
    }

    async fn list(queues: &QueueAdmin, queue: &QueueInfo) -> Result<Obstacles, Error> {
        let queues = queues.clone().with_short_bodies(1);
        let mut found = Obstacles::default();
        if queue.halted_groups > 0 {
            found.halted_by = halting(&queues.jobs_after(&queue.name, 0, true).await?);
        }
        if queue.held > 0 {
            let jobs = queues.jobs_after(&queue.name, 0, false).await?;
            found.held_for = jobs.into_iter().flat_map(|job| job.held_for).collect();
            found.stuck = Stuck::among(&queues, &found.held_for).await;
        }
        Ok(found)
    }

    /// Prints a note on stderr for each kind of obstacle.
    pub(super) fn report(&self, queue: &QueueInfo) {
        report_halts(&queue.name, &self.halted_by);
        report_pauses(queue);
        if let Some(first) = self.held_for.first() {
            let name = &queue.name;
            let jobs = count(queue.held);
            let batches = batches(self.held_for.iter());
            let advice = unhold(first, self.stuck.as_ref());
            let note = format!("`{name}` has {jobs} held for {batches}; {advice}");
            output::report_line(&output::plain(&note));
        }
    }
}

/// The numbers of those jobs that halt their groups.
pub(super) fn halting(jobs: &[JobInfo]) -> Vec<u64> {
    let halting = jobs.iter().filter(|job| job.halted_by == job.number);
    halting.map(|job| job.number).collect()
}

/// Prints a note on stderr if any dead jobs halt groups.
pub(super) fn report_halts(queue: &str, dead: &[u64]) {
    let note = match dead {
        [] => return,
        [job] => format!("a group halted by dead job {job}; {}", revive(queue, *job)),
        [first, ..] => {
            let jobs = some(dead.iter().map(u64::to_string));
            format!(
                "groups halted by dead jobs {jobs}; {}",
                revive(queue, *first)
            )
        }
    };
    output::report_line(&output::plain(&format!("`{queue}` has {note}")));
}

/// Prints a note on stderr if any groups are paused.
pub(super) fn report_pauses(queue: &QueueInfo) {
    let groups = match queue.paused_groups {
        0 => return,
        1 => "a paused group".to_owned(),
        groups => format!("{groups} paused groups"),
    };
    let name = &queue.name;
    let word = shell_word(name);
    let note = format!("`{name}` has {groups}; see `conclave queue groups {word} --paused`");
    output::report_line(&output::plain(&note));
}

/// Why a job does not run, or what else its status leaves out.
pub(super) fn of_job(job: &JobInfo) -> Option<String> {
    let of_group = job.group_info.as_ref().map(groups::show::obstacle);
    let reasons = of_job_itself(job).into_iter().chain(of_group);
    reasons.reduce(|first, second| format!("{first}, {second}"))
}

fn of_job_itself(job: &JobInfo) -> Option<String> {
    if job.halted_by != 0 && job.status() == JobStatus::Dead {
        Some("halts its group".to_owned())
    } else if job.halted_by != 0 {
        Some(format!("halted by dead job {}", job.halted_by))
    } else if !job.held_for.is_empty() {
        Some(format!("held for {}", batches(job.held_for.iter())))
    } else if job.behind == job.number {
        Some("its previous attempt is still stopping".to_owned())
    } else if job.behind != 0 {
        Some(format!("behind job {}", job.behind))
    } else if job.suspect {
        Some(format!("suspect: at most {} per worker", job.suspect_limit))
    } else {
        job.replaced.then(|| "replaced: runs again".to_owned())
    }
}

/// What to do about a job that is halted, held or paused without an end; otherwise empty.
pub(super) fn advice(queue: &str, job: &JobInfo, stuck: Option<&Stuck>) -> String {
    match (job.halted_by, job.held_for.first()) {
        (0, None) => unpause(queue, job).unwrap_or_default(),
        (0, Some(batch)) => unhold(batch, stuck),
        (dead, _) => revive(queue, dead),
    }
}

fn revive(queue: &str, dead: u64) -> String {
    let queue = shell_word(queue);
    format!(
        "retry with `conclave queue redrive {queue} {dead}`, or skip with \
         `conclave queue cancel {dead}`"
    )
}

fn unpause(queue: &str, job: &JobInfo) -> Option<String> {
    let group = job.group_info.as_ref();
    let group = group.filter(|group| group.paused && group.left_ms.is_none())?;
    let queue = shell_word(queue);
    if output::plain(&group.name) != group.name {
        // A command with the printable form of the name would resume another group.
        return Some(format!(
            "`conclave queue groups {queue} --paused -o json` has its exact name"
        ));
    }
    // After a space, a name that begins with a dash would be taken for a flag.
    let separator = if group.name.starts_with('-') {
        '='
    } else {
        ' '
    };
    let group = shell_word(&group.name);
    Some(format!(
        "resume with `conclave queue resume {queue} --group{separator}{group}`"
    ))
}

fn unhold(batch: &str, stuck: Option<&Stuck>) -> String {
    match stuck {
        Some(stuck) => stuck.advice.clone(),
        None => format!("see `conclave queue batch {}`", shell_word(batch)),
    }
}

/// Quotes a name if necessary, so that a suggested command is safe to paste.
fn shell_word(name: &str) -> String {
    let is_safe = |c: char| c.is_alphanumeric() || "-_./:".contains(c);
    if name.chars().all(is_safe) {
        name.to_owned()
    } else {
        format!("'{}'", name.replace('\'', r"'\''"))
    }
}

fn batches<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let noun = if names.len() == 1 { "batch" } else { "batches" };
    format!("{noun} {}", some(names.map(|name| format!("`{name}`"))))
}

/// Lists the first few items.
fn some(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = if items.len() > NAMED_MAX {
        " and more"
    } else {
        ""
    };
    Vec::from_iter(items.take(NAMED_MAX)).join(", ") + more
}
