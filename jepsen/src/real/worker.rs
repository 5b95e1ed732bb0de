//! A job worker, which also runs bank transfers. It is a separate process so that it can be killed.
//! It reports each action as a line on standard output, which [`super::crew`] reads.

use std::{convert::Infallible, process::ExitCode, time::Duration};

use conclave_client::{Claim, Error, NewJob, Session, SessionOptions};
use tokio::time::sleep;

use super::{bank, bodies, endpoints::Endpoints, history::monotonic_us};
use crate::{
    output::{say, warn},
    rng::Rng,
};

/// Finishing a job in the first queue enqueues one in the second.
pub(crate) const QUEUES: [&str; 2] = ["in", "out"];
/// After this time, other workers get the jobs of a killed worker.
const TTL: Duration = Duration::from_secs(2);
/// How long to wait for jobs on one queue, and the backoff after a failure.
const PAUSE: Duration = Duration::from_millis(200);

/// Options of the `worker` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Unique worker number, also used as its seed.
    #[arg(long)]
    serial: u32,
}

/// Runs until the process is killed.
pub(crate) fn run(options: &Options) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let ended = match runtime {
        Ok(runtime) => runtime
            .block_on(work(options))
            .map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    let Err(error) = ended;
    warn(&format!("worker failed: {error}\n"));
    ExitCode::from(3)
}

async fn work(options: &Options) -> Result<Infallible, Error> {
    let serial = options.serial;
    let client = options.endpoints.client()?;
    tokio::spawn(bank::keep_transferring(client.clone()));
    let mut rng = Rng::new(u64::from(serial));
    let mut body = u64::from(serial) << 32;
    loop {
        let options = SessionOptions {
            ttl: TTL,
            name: format!("worker {serial}"),
            ..SessionOptions::default()
        };
        let Ok(session) = client.session(options).await else {
            sleep(PAUSE).await;
            continue;
        };
        while !session.remaining().is_zero() {
            let stage = rng.index(QUEUES.len());
            let max = if rng.chance(200_000) { 3 } else { 1 };
            let take = session.queue(QUEUES[stage]).take().max(max).wait(PAUSE);
            let Ok(claims) = take.await else {
                sleep(PAUSE).await;
                continue;
            };
            let since_us = monotonic_us();
            for claim in &claims {
                let (claimed, attempt) = (named(serial, claim), claim.attempt());
                say(&match bodies::id(claim.body()) {
                    Some(body) => format!("taken {claimed} {attempt} {body}\n"),
                    None => format!("corrupt {claimed}\n"),
                });
            }
            for claim in claims {
                sleep(Duration::from_micros(rng.skewed(1_000))).await;
                body += 1;
                let next = (stage == 0).then_some(body);
                finish(serial, &session, claim, next, since_us).await;
            }
        }
    }
}

/// Finishes a job, optionally with a follow-up job. An unknown outcome is not reported.
async fn finish(
    serial: u32,
    session: &Session,
    mut claim: Claim,
    next: Option<u64>,
    since_us: u64,
) {
    let claimed = named(serial, &claim);
    let now_us = monotonic_us();
    // The last time at which the worker was certain to hold the claim.
    let until_us = if session.remaining().is_zero() {
        since_us
    } else {
        now_us
    };
    let body = next.unwrap_or_default();
    say(&format!("ends {claimed} {body} {since_us} {until_us}\n"));
    let job = next.map(|body| NewJob::new(bodies::any(body, &mut Rng::new(body))).queue(QUEUES[1]));
    match claim.ack_and_put(job).await {
        Ok(put) => {
            let number = put.first().map_or(0, |job| job.number);
            say(&format!("ended {claimed} {body} {number}\n"));
        }
        Err(Error::ClaimLost { .. }) => {
            let is_trusted = u8::from(!session.remaining().is_zero());
            say(&format!("stale {claimed} {body} {is_trusted}\n"));
        }
        Err(_) => {}
    }
}

/// Formats the worker, job number and claim token.
fn named(serial: u32, claim: &Claim) -> String {
    format!("{serial} {} {}", claim.number(), claim.token())
}
