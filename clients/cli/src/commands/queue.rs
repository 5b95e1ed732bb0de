//! `conclave queue`: job queues that deliver each job to one worker at a time.

pub(crate) mod args;
mod batch;
mod find;
mod groups;
mod help;
mod inspect;
mod lines;
mod obstacles;
mod operate;
mod put;
mod render;
mod surprises;
mod wait;
mod work;

use std::{
    env,
    os::unix::ffi::OsStringExt as _,
    time::{Duration, Instant},
};

use conclave_client::{QueueAdmin, TraceContext};

use crate::common::{
    connect::connect,
    failure::{Failure, TIMED_OUT, USAGE},
    global::Global,
    namespace,
    output::{self, Format},
};

use self::args::{ClaimArgs, ProgressArgs, QueueArgs, QueueCommand, SnoozeArgs, TakeArgs};

/// Maximum wait for a single call.
const WAIT_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn run(args: QueueArgs, global: Global) -> Result<u8, Failure> {
    namespace::forbid("job queues are cluster-wide")?;
    let command = match args.what {
        Some(QueueCommand::Put(args)) => return traced(Box::pin(put::run(args, &global))).await,
        Some(QueueCommand::Work(args)) => return work::run(args, &global).await,
        Some(command) => command,
        None => QueueCommand::List,
    };
    let queues = connect(&global)?.queues();
    let format = global.output;
    match command {
        QueueCommand::Take(args) => return take(&queues, args, format).await,
        QueueCommand::Find(args) => return find::run(&queues, args, format).await,
        QueueCommand::Wait(args) => {
            let numbers = &args.jobs.numbers;
            return wait::run(&queues, numbers, args.timeout, !args.no_result, format).await;
        }
        QueueCommand::Ack(args) => {
            let ClaimArgs { number, token } = args.claim;
            match args.result {
                Some(result) => queues.ack_with(number, token, result.into_vec()).await?,
                None => queues.ack(number, token).await?,
            }
        }
        QueueCommand::Snooze(args) => snooze(&queues, args).await?,
        QueueCommand::Nack(args) => {
            let ClaimArgs { number, token } = args.claim;
            if args.dead {
                queues.bury(number, token, &args.error).await?;
            } else {
                queues.nack(number, token, &args.error, args.delay).await?;
            }
        }
        QueueCommand::Extend(args) => {
            let ClaimArgs { number, token } = args.claim;
            queues.extend(number, token, args.timeout).await?;
        }
        QueueCommand::Progress(args) => progress(&queues, args).await?,
        QueueCommand::List => inspect::list(&queues, format).await?,
        QueueCommand::Schedules => render::schedules(&queues.schedules().await?, format)?,
        QueueCommand::Stats(args) => inspect::stats(&queues, &args.queue, format).await?,
        QueueCommand::Groups(args) => groups::list(&queues, args, format).await?,
        QueueCommand::Peek(args) => inspect::peek(&queues, args, format).await?,
        QueueCommand::Show(args) => inspect::job(&queues, args.number, format).await?,
        QueueCommand::Batch(args) => batch::run(&queues, &args.name, format).await?,
        QueueCommand::Dead(args) => inspect::dead(&queues, &args.queue, format).await?,
        other => return operate::run(&queues, other, format).await,
    }
    Ok(0)
}

/// Runs `work` in the trace that the environment names, by OpenTelemetry's convention.
async fn traced<T>(work: impl Future<Output = T>) -> T {
    let variable = |name| env::var(name).unwrap_or_default();
    match TraceContext::new(&variable("TRACEPARENT"), &variable("TRACESTATE")) {
        Some(context) => context.scope(work).await,
        None => work.await,
    }
}

/// The message for a nonexistent queue: one without settings, jobs or waiting workers.
fn unknown(queue: &str) -> String {
    let queue = output::plain(queue);
    format!("queue `{queue}` not found: it has no jobs, settings or workers")
}

async fn snooze(queues: &QueueAdmin, args: SnoozeArgs) -> Result<(), Failure> {
    let ClaimArgs { number, token } = args.claim;
    if !args.group {
        return Ok(queues.snooze(number, token, args.delay).await?);
    }
    queues.snooze_group(number, token, args.delay).await?;
    surprises::snoozed_alone(queues, number).await;
    Ok(())
}

/// Only warns if the cluster cannot save the value, since the job can do without.
async fn progress(queues: &QueueAdmin, args: ProgressArgs) -> Result<(), Failure> {
    let ClaimArgs { number, token } = args.claim;
    if !queues.set_progress(number, token, &args.json).await? {
        output::report_line(&format!(
            "the progress of job {number} was not saved: the cluster has no space for it"
        ));
    }
    Ok(())
}

async fn take(queues: &QueueAdmin, args: TakeArgs, format: Format) -> Result<u8, Failure> {
    if args.timeout.is_zero() {
        return Err(Failure::new(USAGE, "--timeout must be greater than 0"));
    }
    let queue = &args.queue.queue;
    let started = Instant::now();
    loop {
        let left = args.wait.saturating_sub(started.elapsed());
        let taken = queues.take(queue, 1, args.timeout, left.min(WAIT_MAX));
        if let Some(job) = taken.await?.first() {
            render::taken(job, format)?;
            return Ok(0);
        }
        if left <= WAIT_MAX {
            break;
        }
    }
    let found = queues.queue(queue).await?.unwrap_or_default();
    let problems = render::problems(&found).join(", ");
    let why = match (render::left(&found), problems.is_empty()) {
        (0, _) => "has no jobs".to_owned(),
        (left, true) => format!("has {}, but none is ready", render::count(left)),
        (left, false) => format!(
            "has {}, but none can be claimed: {problems}",
            render::count(left)
        ),
    };
    let queue = output::plain(queue);
    Err(Failure::new(TIMED_OUT, format!("`{queue}` {why}")))
}
