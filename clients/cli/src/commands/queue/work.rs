//! `conclave queue work`: runs a command for each job.
//!
//! One loop claims as many jobs as it has free slots. Each command runs in the process group of a
//! watchdog, which later commands reuse. Claims last as long as the session; if it is lost, all
//! commands are killed, since their jobs are reassigned.

mod orphans;
mod pipes;
mod run;

use std::{cell::Cell, pin::Pin, rc::Rc, time::Duration};

use conclave_client::{
    Claim, Client, Error, QueueAdmin, QueueInfo, QueueSet, Session, SessionOptions,
};
use rustix::process::Signal;
use tokio::{
    sync::watch,
    task::{JoinSet, LocalSet},
    time::{Instant, interval, timeout},
};

use self::{
    orphans::Orphans,
    run::{Halt, Runner},
};
use super::{args::WorkArgs, render};
use crate::{
    child::watchdog::Watchdog,
    common::{
        connect::{connect, despite_late_token, open, open_when_available, signals_after_prompt},
        failure::{Failure, GENERAL, LOST, UNREACHABLE},
        global::Global,
        output,
        process::{Signals, allow_descriptors, is_termination},
        session::CLEANUP_TIMEOUT,
    },
};

/// Interval for reaping orphaned processes.
const REAP_EVERY: Duration = Duration::from_millis(200);
/// How long `--drain` waits for a throttled job before checking the queue again.
const LIMITED_WAIT: Duration = Duration::from_secs(1);
/// How long concurrency stays reduced after resource exhaustion.
const RECOVER_AFTER: Duration = Duration::from_secs(10);
/// File descriptors needed per job, including its watchdog.
const DESCRIPTORS_PER_JOB: u64 = 7;

/// State set by incoming signals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SignalState {
    /// Stop claiming jobs.
    is_ending: bool,
    /// The last signal to forward, with a counter so that repeats are detected.
    signal: Option<(Signal, u32)>,
}

/// Runs the command for each job until a signal arrives or the queues are drained.
pub(super) async fn run(args: WorkArgs, global: &Global) -> Result<u8, Failure> {
    let mut signals = signals_after_prompt(global)?;
    let client = connect(global)?;
    if args
        .then
        .as_ref()
        .is_some_and(|next| args.queues.contains(next))
    {
        output::report_line(
            "--then names one of this worker's queues, so it will run its own output",
        );
    }
    let args = Rc::new(args);
    let options = SessionOptions {
        ttl: args.ttl,
        ..SessionOptions::default()
    };
    allow_descriptors(u64::from(args.jobs) * DESCRIPTORS_PER_JOB);
    loop {
        let session = if args.rejoin {
            tokio::select! {
                opened = open_when_available(&client, options.clone()) => opened?,
                _ = signals.end() => return Ok(0),
            }
        } else {
            open(&client, options.clone()).await?
        };
        let worker = serve(&args, &client, session, &mut signals).await;
        let rejoins = args.rejoin && !worker.is_signalled;
        match worker.failure {
            Some(failure) if rejoins && matches!(failure.code, LOST | UNREACHABLE) => {
                output::report_line(&format!("{failure}; continuing in a new session"));
            }
            Some(failure) => return Err(failure),
            None if args.drain => {
                let failures = worker.runner.failures.get();
                drained(&client.queues(), worker.queues.names(), failures).await?;
                return Ok(0);
            }
            None => return Ok(0),
        }
    }
}

/// Runs jobs in one session, and returns the worker once that is closed.
async fn serve(
    args: &Rc<WorkArgs>,
    client: &Client,
    session: Session,
    signals: &mut Signals,
) -> Worker {
    let (signal_sender, signal_state) = watch::channel(SignalState::default());
    let mut queues = session.queue_set(&args.queues);
    if args.in_order {
        queues = queues.in_order();
    }
    let mut worker = Worker {
        queues,
        client: client.clone(),
        slots: args.jobs.into(),
        runner: Rc::new(Runner {
            args: Rc::clone(args),
            session: session.clone(),
            signal_state,
            orphans: Orphans::adopt(),
            failures: Cell::new(0),
        }),
        signal_sender,
        running: JoinSet::new(),
        idle: Vec::new(),
        exhausted: None,
        failure: None,
        is_signalled: false,
    };
    // Validate the queue name before any command runs.
    if let Some(next) = &args.then
        && let Err(error) = client.queues().queue(next).await
    {
        let is_late = args.rejoin && client.is_late_token(&error);
        let mut failure = Failure::from(error);
        if is_late {
            // The next session waits for the token, and repeats this check.
            failure.code = UNREACHABLE;
        }
        worker.fail(failure);
    }
    LocalSet::new().run_until(worker.run(signals)).await;
    worker.queues.withdrawn().await;
    timeout(CLEANUP_TIMEOUT, session.close()).await.ok();
    worker.idle.iter().for_each(|it| it.group().end());
    for watchdog in worker.idle.drain(..) {
        watchdog.end().await;
    }
    worker
}

/// A pending claim request. It returns no jobs only if the queues are drained.
type Taking = Pin<Box<dyn Future<Output = Result<Vec<Claim>, Error>>>>;

struct Worker {
    queues: QueueSet,
    client: Client,
    runner: Rc<Runner>,
    signal_sender: watch::Sender<SignalState>,
    /// Maximum concurrent commands.
    slots: usize,
    /// When a command last failed to start because of resource exhaustion.
    exhausted: Option<Instant>,
    running: JoinSet<(Option<Watchdog>, Result<(), Halt>)>,
    idle: Vec<Watchdog>,
    /// Why the worker is exiting early. Running commands finish first, so no attempts are wasted.
    failure: Option<Failure>,
    /// Whether a termination signal has arrived.
    is_signalled: bool,
}

impl Worker {
    async fn run(&mut self, signals: &mut Signals) {
        let mut taking: Option<Taking> = None;
        let mut reaping = interval(REAP_EVERY);
        loop {
            if self
                .exhausted
                .is_some_and(|at| at.elapsed() > RECOVER_AFTER)
            {
                self.slots = self.runner.args.jobs.into();
            }
            if self.signal_sender.borrow().is_ending {
                taking = None;
            } else if taking.is_none() && self.running.len() < self.slots {
                taking = Some(self.take());
            }
            if taking.is_none() && self.running.is_empty() {
                return;
            }
            tokio::select! {
                biased;
                signal = signals.next() => {
                    self.is_signalled |= is_termination(signal);
                    self.signal_sender.send_modify(|state| handle_signal(state, signal));
                }
                _ = reaping.tick() => self.runner.orphans.reap(),
                taken = async { taking.as_mut().expect("checked by `if`").await }, if taking.is_some() => {
                    taking = None;
                    match taken {
                        Ok(claims) if claims.is_empty() => return,
                        Ok(claims) => self.start(claims).await,
                        Err(error) => self.fail(error.into()),
                    }
                }
                Some(ended) = self.running.join_next() => {
                    let (watchdog, result) = ended.expect("the job task does not panic");
                    self.idle.extend(watchdog);
                    result.unwrap_or_else(|halt| self.halt(halt));
                    if self.runner.args.drain && self.running.is_empty() {
                        // This request might wait forever.
                        taking = None;
                    }
                }
            }
        }
    }

    fn take(&self) -> Taking {
        let free = u32::try_from(self.slots - self.running.len()).unwrap_or(u32::MAX);
        let take = self.queues.take().max(free);
        // Running jobs may still enqueue more.
        if !self.runner.args.drain || !self.running.is_empty() {
            let (client, rejoins) = (self.client.clone(), self.runner.args.rejoin);
            return Box::pin(
                async move { despite_late_token(&client, rejoins, || take.clone()).await },
            );
        }
        let queues = self.queues.clone();
        let admin = self.client.queues();
        Box::pin(async move {
            queues.withdrawn().await;
            let mut claims = take.clone().try_now().await?;
            while claims.is_empty() && has_ready(&admin, queues.names()).await? {
                claims = take.clone().wait(LIMITED_WAIT).await?;
            }
            Ok(claims)
        })
    }

    async fn start(&mut self, claims: Vec<Claim>) {
        for claim in claims {
            if self.running.len() >= self.slots {
                claim.release().await.ok();
                continue;
            }
            let runner = Rc::clone(&self.runner);
            let idle = self.idle.pop();
            self.running
                .spawn_local(async move { runner.run(claim, idle).await });
        }
    }

    fn halt(&mut self, halt: Halt) {
        match halt {
            Halt::Exhausted(failure) if self.slots > 1 => {
                if self.exhausted.replace(Instant::now()).is_none() {
                    output::report_line(&format!("{failure}; running fewer jobs at a time"));
                }
                self.slots = self.running.len().clamp(1, self.slots - 1);
                // Free an idle watchdog's descriptors and process.
                if let Some(watchdog) = self.idle.pop() {
                    self.runner.orphans.ended(watchdog.group().leader());
                    watchdog.group().end();
                }
            }
            Halt::Exhausted(_) if !self.running.is_empty() => {}
            Halt::Exhausted(failure) | Halt::Failed(failure) => self.fail(failure),
        }
    }

    fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
        self.signal_sender.send_modify(|signal_state| {
            *signal_state = SignalState {
                is_ending: true,
                signal: None,
            };
        });
    }
}

/// Whether any queue has ready jobs. If none could be claimed, they are being throttled.
async fn has_ready(admin: &QueueAdmin, queues: &[String]) -> Result<bool, Error> {
    for queue in queues {
        let found = admin.queue(queue).await?.unwrap_or_default();
        if found.ready > 0 && !found.settings.unwrap_or_default().paused() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn report_left(queue: &QueueInfo) {
    let left = match render::left(queue) {
        0 => return,
        left => render::count(left),
    };
    let problems = render::problems(queue);
    let problems = if problems.is_empty() {
        "not yet ready".to_owned()
    } else {
        problems.join(", ")
    };
    let name = output::plain(&queue.name);
    output::report_line(&format!("`{name}` still has {left}: {problems}"));
}

/// Reports the jobs left in each queue. Fails if any command failed.
async fn drained(admin: &QueueAdmin, queues: &[String], failures: u64) -> Result<(), Failure> {
    for queue in queues {
        report_left(&admin.queue(queue).await?.unwrap_or_default());
    }
    match failures {
        0 => Ok(()),
        1 => Err(Failure::new(GENERAL, "a job failed")),
        failures => Err(Failure::new(
            GENERAL,
            format!("jobs failed {failures} times"),
        )),
    }
}

/// Handles a signal. The first termination signal is not forwarded, so running jobs can finish.
fn handle_signal(signal_state: &mut SignalState, signal: Signal) {
    let is_first_end = is_termination(signal) && !signal_state.is_ending;
    if is_first_end {
        // Commands wake on every change and must not receive the previous signal again.
        (signal_state.is_ending, signal_state.signal) = (true, None);
        output::report_line(
            "no longer claiming jobs; waiting for running jobs (signal again to stop them)",
        );
    } else {
        let before = signal_state.signal.map_or(0, |(_, count)| count);
        signal_state.signal = Some((signal, before + 1));
    }
}
