//! Runs the command for one job, and reports the result.

use std::{cell::Cell, io, pin::pin, process::Stdio, rc::Rc, time::Duration};

use conclave_client::{Claim, ClaimEnd, Error, Job, NewJob, Session};
use rustix::{
    io::Errno,
    process::{Pid, Signal},
};
use tokio::{
    process::Child,
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    SignalState,
    orphans::Orphans,
    pipes::{OUTPUT_BYTES_MAX, Pipes, Printed},
};
use crate::{
    child::{
        group::{self, Group},
        stat::Stat,
        watchdog::Watchdog,
    },
    commands::queue::{args::WorkArgs, render},
    common::{
        date,
        failure::{Failure, LOST},
        namespace, output,
        process::{command, exit_code, is_termination, not_started, pid},
        space,
    },
};

/// Retry interval for enqueuing into a full queue.
const QUEUE_FULL_BACKOFF: Duration = Duration::from_secs(1);
/// Interval between attempts to kill remaining processes.
const KILL_INTERVAL: Duration = Duration::from_millis(100);
/// Processes that survive this many kills probably belong to another user.
const KILLS_MAX: u32 = 20;
/// Characters from the end of stderr stored with a failed job.
const ERROR_CHARS_MAX: usize = 300;

/// Exit code that signals a permanent failure.
const EXIT_PERMANENT_FAILURE: u8 = 100;
/// Exit code that postpones the job if `--snooze` is set: `EX_TEMPFAIL` in sysexits.h.
const EXIT_SNOOZE: u8 = 75;

/// State shared by all jobs of a worker.
pub(super) struct Runner {
    pub(super) args: Rc<WorkArgs>,
    pub(super) session: Session,
    pub(super) signal_state: watch::Receiver<SignalState>,
    pub(super) orphans: Orphans,
    pub(super) failures: Cell<u64>,
}

/// An error in running a job that the worker must handle.
pub(super) enum Halt {
    /// The system ran out of descriptors, processes or memory. The job was released.
    Exhausted(Failure),
    Failed(Failure),
}

impl Runner {
    /// Runs a job under an idle watchdog or a new one. Returns the watchdog unless it was killed.
    pub(super) async fn run(
        &self,
        claim: Claim,
        idle: Option<Watchdog>,
    ) -> (Option<Watchdog>, Result<(), Halt>) {
        let mut watchdog = idle;
        let (group, child) = match self.start(&claim, &mut watchdog).await {
            Ok(started) => started,
            Err(error) => {
                claim.release().await.ok();
                return (watchdog, Err(self.not_started(&error)));
            }
        };
        let is_told = Cell::new(false);
        let (ended, is_killed) = self.supervise(&claim, group, child, &is_told).await;
        if let Some(killed) = watchdog.take_if(|_| is_killed) {
            killed.end().await;
            self.orphans.ended(group.leader());
        }
        let reported = match ended {
            // A command that was told to stop may exit with 0 before its work is done.
            Ok(Ok(_)) if is_told.get() => unless_stale(released(claim).await),
            Ok(Ok((code, printed))) => self.report(claim, code, printed).await,
            Ok(Err(error)) => Err(error.into()),
            Err(ClaimEnd::SessionLost(reason)) => {
                let reason = output::plain(&self.session.explain_loss(&reason.to_string()));
                let text = format!("session lost: {reason}; killing its commands");
                Err(Failure::new(LOST, text))
            }
            Err(_) => {
                // This frees the job's place in its group, now that the command has stopped.
                claim.release().await.ok();
                Ok(())
            }
        };
        (watchdog, reported.map_err(Halt::Failed))
    }

    async fn start(
        &self,
        job: &Job,
        watchdog: &mut Option<Watchdog>,
    ) -> io::Result<(Group, Child)> {
        let group = match watchdog {
            Some(idle) => idle.group(),
            None => {
                let mut new = Watchdog::spawn()?;
                self.orphans.started(new.group().leader());
                new.ready().await?;
                watchdog.insert(new).group()
            }
        };
        let mut command = command(&self.args.command);
        group.enroll(&mut command);
        namespace::keep_inherited(&mut command);
        // A job does not belong to the trace that started its worker.
        command.env_remove("TRACEPARENT").env_remove("TRACESTATE");
        if let Some(trace) = job.trace() {
            command.env("TRACEPARENT", trace.traceparent());
            command.envs(Some(("TRACESTATE", trace.tracestate())).filter(|it| !it.1.is_empty()));
        }
        command
            .envs(variables(job))
            .stdin(Stdio::piped())
            // Also for a job that is not retained now: its queue may change while it runs.
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok((group, command.spawn()?))
    }

    fn not_started(&self, error: &io::Error) -> Halt {
        let failure = not_started(&self.args.command[0], error);
        match Errno::from_io_error(error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::AGAIN | Errno::NOMEM) => {
                Halt::Exhausted(failure)
            }
            // A new watchdog exited immediately, probably for the same reason.
            None if error.kind() == io::ErrorKind::UnexpectedEof => Halt::Exhausted(failure),
            _ => Halt::Failed(failure),
        }
    }

    /// Waits for the command, forwarding signals, and stops it if the claim ends first. Also
    /// returns whether the group had to be killed.
    async fn supervise(
        &self,
        job: &Job,
        group: Group,
        mut child: Child,
        is_told: &Cell<bool>,
    ) -> (Result<io::Result<(u8, Printed)>, ClaimEnd>, bool) {
        let pipes = Pipes::of(&mut child, self.args.then.is_none());
        let id = pid(&child).expect("the child has not been reaped yet");
        let finished = self.finished(job, group, id, child);
        let mut running = pin!(pipes.carry(job.body().clone(), finished));
        let end = tokio::select! {
            biased;
            (code, printed) = &mut running => return (Ok(code.map(|code| (code, printed))), false),
            end = job.cancelled() => end,
            never = self.pass_signals(group, is_told) => never,
        };
        if !matches!(end, ClaimEnd::SessionLost(_)) {
            self.failures
                .set(self.failures.get() + u64::from(end == ClaimEnd::TimedOut));
            output::report_line(&format!(
                "job {}: {end}; stopping its command",
                job.number()
            ));
            // Scanning for processes must not block session renewals.
            spawn_blocking(move || group.signal(Signal::TERM))
                .await
                .ok();
            if has_left_session(id, group) {
                self.orphans.signal(id, Signal::TERM);
            }
            tokio::select! {
                _ = &mut running => return (Err(end), false),
                () = sleep(self.args.grace) => {}
                never = self.pass_signals(group, is_told) => never,
            }
        }
        group.end();
        self.orphans.signal(id, Signal::KILL);
        // A process may have forked during the kill, so repeat until all have exited.
        for _ in 0..KILLS_MAX {
            spawn_blocking(move || group.kill()).await.ok();
            if timeout(KILL_INTERVAL, &mut running).await.is_ok() {
                return (Err(end), true);
            }
        }
        output::report_line(&format!(
            "job {}: some of its processes may still be running",
            job.number()
        ));
        (Err(end), true)
    }

    /// Returns the command's exit code once all its descendants have exited.
    fn finished(
        &self,
        job: &Job,
        group: Group,
        id: Pid,
        mut child: Child,
    ) -> impl Future<Output = io::Result<u8>> {
        self.orphans.started(id);
        let started = Stat::of(id).map_or(0, |stat| stat.started);
        async move {
            let status = group::ended(&mut child).await;
            self.orphans.ended(id);
            if self.orphans.any_since(started) {
                let waiting = format!("job {} is not finished until they exit", job.number());
                group.wait_for_descendants(&waiting).await;
            }
            status.map(exit_code)
        }
    }

    /// Forwards signals to the group, and notes whether one has told it to stop. Never resolves.
    async fn pass_signals<T>(&self, group: Group, is_told: &Cell<bool>) -> T {
        let mut signal_state = self.signal_state.clone();
        // Earlier signals are not for this command.
        signal_state.mark_unchanged();
        while signal_state.changed().await.is_ok() {
            if let Some((signal, _)) = signal_state.borrow_and_update().signal {
                is_told.set(is_told.get() || is_termination(signal));
                group.signal(signal);
            }
        }
        std::future::pending().await
    }

    async fn report(&self, claim: Claim, code: u8, printed: Printed) -> Result<(), Failure> {
        let reported = match (code, self.args.snooze) {
            (0, _) => match printed.echo_error {
                // The output would be lost.
                Some(error) if !claim.keeps_result() => {
                    let why = format!("cannot write the command's output: {error}");
                    self.record_failure(&claim, &why);
                    claim.nack(why).await
                }
                _ => self.done(claim, printed.output).await,
            },
            (EXIT_SNOOZE, Some(delay)) => claim.snooze(delay).await,
            (EXIT_PERMANENT_FAILURE, _) => {
                self.record_failure(&claim, &format!("exit code {code}; the job is dead"));
                claim.bury(why(code, &printed.errors)).await
            }
            _ => {
                self.record_failure(&claim, &format!("exit code {code}"));
                claim.nack(why(code, &printed.errors)).await
            }
        };
        unless_stale(reported)
    }

    fn record_failure(&self, job: &Job, what: &str) {
        self.failures.set(self.failures.get() + 1);
        let number = job.number();
        let attempt = job.attempt();
        output::report_line(&format!("job {number} failed on attempt {attempt}: {what}"));
    }

    /// Acknowledges a job with the output as its result. With `--then`, also enqueues the output.
    async fn done(&self, mut claim: Claim, output: Vec<u8>) -> Result<(), Error> {
        let Some(next) = &self.args.then else {
            return claim.ack_with(output).await;
        };
        if output.len() > OUTPUT_BYTES_MAX {
            let long = "the command's output exceeds 1 MiB";
            self.record_failure(&claim, long);
            return claim.nack(long).await;
        }
        let output = conclave_client::Bytes::from(output);
        let mut job = NewJob::new(output.clone()).queue(next);
        if self.args.inherit && !claim.group().is_empty() {
            job = job.group(claim.group());
        }
        if self.args.inherit && !claim.batch().is_empty() {
            job = job.batch(claim.batch());
        }
        let mut signal_state = self.signal_state.clone();
        let mut is_reported = false;
        loop {
            match claim.complete(output.clone(), [job.clone()]).await {
                Err(Error::QueueFull { queue }) => {
                    if !is_reported {
                        let number = claim.number();
                        let why = space::why_full(&queue, &self.session).await;
                        output::report_line(&format!("job {number} is waiting for space: {why}"));
                    }
                    is_reported = true;
                }
                // A proxy may find this job too large, and accept others.
                Err(error @ Error::InvalidArgument { .. }) => {
                    self.record_failure(&claim, &error.to_string());
                    return claim.nack(error.to_string()).await;
                }
                // The worker ends, and its missing permission is no fault of the job.
                Err(Error::Server { reason, message }) if reason == "PERMISSION_DENIED" => {
                    let number = claim.number();
                    output::report_line(&format!(
                        "job {number} will run again: its follow-up job may need write permission \
                         for the next queue, and with --inherit for its batch"
                    ));
                    claim.release().await.ok();
                    return Err(Error::Server { reason, message });
                }
                finished => return finished.map(drop),
            }
            tokio::select! {
                () = sleep(QUEUE_FULL_BACKOFF) => {}
                _ = signal_state.wait_for(|state| state.is_ending) => return released(claim).await,
            }
        }
    }
}

async fn released(claim: Claim) -> Result<(), Error> {
    let number = claim.number();
    output::report_line(&format!("job {number} was released and will run again"));
    claim.release().await
}

/// Only prints that a claim had ended before its report.
fn unless_stale(reported: Result<(), Error>) -> Result<(), Failure> {
    match reported {
        Err(error @ Error::ClaimLost { .. }) => {
            output::report_line(&error.to_string());
            Ok(())
        }
        reported => Ok(reported?),
    }
}

/// The environment variables that describe a job. All are always set, so none is inherited.
fn variables(job: &Job) -> impl IntoIterator<Item = (&'static str, String)> {
    // A variable cannot hold a NUL, which only a group or a key may have.
    let without_nul = |text: &str| text.replace('\0', "\u{fffd}");
    let headers = serde_json::to_string(job.headers()).unwrap_or_default();
    let awaited = render::outcomes(job.awaited()).to_string();
    let enqueued = job.enqueued_at().map(date::rfc3339).unwrap_or_default();
    let scheduled = job.scheduled_for().map(date::rfc3339).unwrap_or_default();
    let last_attempt = u8::from(job.last_attempt()).to_string();
    [
        ("CONCLAVE_QUEUE", job.queue().to_owned()),
        ("CONCLAVE_JOB", job.number().to_string()),
        ("CONCLAVE_JOB_TOKEN", job.token().to_string()),
        ("CONCLAVE_JOB_ATTEMPT", job.attempt().to_string()),
        ("CONCLAVE_JOB_LAST_ATTEMPT", last_attempt),
        ("CONCLAVE_JOB_SNOOZES", job.snoozes().to_string()),
        ("CONCLAVE_JOB_PROGRESS", job.progress().unwrap_or_default()),
        ("CONCLAVE_JOB_KEY", without_nul(job.key())),
        ("CONCLAVE_JOB_GROUP", without_nul(job.group())),
        ("CONCLAVE_JOB_BATCH", job.batch().to_owned()),
        ("CONCLAVE_JOB_AWAITED", awaited),
        ("CONCLAVE_JOB_HEADERS", headers),
        ("CONCLAVE_JOB_ENQUEUED", enqueued),
        ("CONCLAVE_JOB_SCHEDULED", scheduled),
    ]
}

/// Whether the command itself has called `setsid` and is thus no longer tracked by the group.
fn has_left_session(command: Pid, group: Group) -> bool {
    let session = |process| Stat::of(process).map(|stat| stat.session);
    session(command) != session(group.leader())
}

/// The error text to store with a failed job.
fn why(code: u8, errors: &[u8]) -> String {
    let errors = String::from_utf8_lossy(errors);
    let errors = errors.trim();
    let start = errors.char_indices().rev().nth(ERROR_CHARS_MAX);
    let end = &errors[start.map_or(0, |(start, _)| start)..];
    if end.is_empty() {
        format!("exit code {code}")
    } else {
        format!("exit code {code}: {end}")
    }
}
