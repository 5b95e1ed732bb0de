//! `conclave counter`: updates, reads and waits for distributed counters.

use std::{future::Future, time::Duration};

use clap::{Args, Subcommand};
use conclave_client::{Counter, CounterInfo, Error, LossReason, Session};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::common::{
    connect::{connect, signals_after_prompt},
    duration,
    failure::{Failure, HELD, TIMED_OUT, UNREACHABLE, USAGE},
    flags,
    global::Global,
    output::{self, Format, session_hex, session_value},
    session::{Ended, Guard, in_session, in_session_within},
    waiting::explained,
};

/// Extra time past a wait's timeout before the server is considered unresponsive.
const RESPONSE_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub(crate) struct CounterArgs {
    #[command(subcommand)]
    what: CounterCommand,
}

#[derive(Debug, Subcommand)]
enum CounterCommand {
    /// Add to a counter, and print the sum.
    #[command(after_help = ADD_HELP)]
    Add(AddArgs),
    /// Set a counter.
    #[command(after_help = SET_HELP)]
    Set(SetArgs),
    /// Print the value of a counter.
    #[command(after_help = GET_HELP)]
    Get(OneCounter),
    /// Wait until a counter has reached a value.
    #[command(after_help = WAIT_HELP)]
    Wait(WaitArgs),
    /// List counters and their waiter counts.
    List,
    /// Delete a counter and print its last value; it then reads as 0.
    Delete(OneCounter),
}

const ADD_HELP: &str = "\
A missing counter reads as 0. The amount is added exactly once, even across server
failures and lost responses.

Examples:
  conclave counter add import/done
  conclave counter add places --max 3      take one of three slots until released
  conclave counter add places -1 --min 0   release it
  conclave lock deploy -- sh -c 'conclave counter add deploys --guard'

Exit codes:
  73 the sum would violate --min or --max, or the --guard lock is lost: nothing changed
  64 usage   69 cluster unreachable   1 any other failure
  75 session lost, or 128+n on signal n: stderr says if it may have been added";

const SET_HELP: &str = "\
Examples:
  conclave counter set limit 100
  conclave counter set limit 200 --if 100

Exit codes:
  73 the value does not match --if, or the --guard lock is lost: nothing changed
  64 usage   69 cluster unreachable   1 any other failure
  75 session lost, or 128+n on signal n: stderr says if it may have been set";

const GET_HELP: &str = "\
A missing counter reads as 0.

Example:
  conclave counter get import/done";

const WAIT_HELP: &str = "\
Exits as soon as the counter reaches the value, even if it has since dropped. Continues
across server failures.

Examples:
  conclave counter wait import/done 10 && ./next-step.sh
  conclave counter wait import/done 10 --wait 5m

Exit codes:
  64 usage   69 cluster unreachable   124 timed out   1 any other failure";

#[derive(Debug, Args)]
struct OneCounter {
    /// The counter: 1 to 1,024 bytes, but not under `_conclave`.
    #[arg(value_parser = flags::text)]
    name: String,
}

#[derive(Debug, Args)]
struct AddArgs {
    #[command(flatten)]
    counter: OneCounter,
    /// Amount; may be negative.
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    amount: i64,
    /// Minimum allowed sum.
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    min: Option<i64>,
    /// Maximum allowed sum.
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    max: Option<i64>,
    #[command(flatten)]
    guard: Guard,
}

#[derive(Debug, Args)]
struct SetArgs {
    #[command(flatten)]
    counter: OneCounter,
    /// The new value.
    #[arg(allow_negative_numbers = true)]
    value: i64,
    /// Only if the counter has this value.
    #[arg(long = "if", allow_negative_numbers = true, value_name = "N")]
    expected: Option<i64>,
    #[command(flatten)]
    guard: Guard,
}

#[derive(Debug, Args)]
struct WaitArgs {
    #[command(flatten)]
    counter: OneCounter,
    /// The lowest value to wait for.
    #[arg(allow_negative_numbers = true)]
    at_least: i64,
    /// Maximum time to wait.
    #[arg(long, value_parser = duration::parse)]
    wait: Option<Duration>,
}

pub(crate) async fn run(args: CounterArgs, global: Global) -> Result<u8, Failure> {
    match args.what {
        CounterCommand::Add(args) => {
            let bounds = (args.min.unwrap_or(i64::MIN), args.max.unwrap_or(i64::MAX));
            if bounds.0 > bounds.1 {
                return Err(Failure::new(USAGE, "--min is greater than --max"));
            }
            let add =
                async |counter: Counter| counter.add_within(args.amount, bounds.0..=bounds.1).await;
            change(&global, args.counter.name, args.guard, add).await
        }
        CounterCommand::Set(args) => {
            let set = async |counter: Counter| {
                match args.expected {
                    Some(expected) => counter.compare_and_set(expected, args.value).await?,
                    None => counter.set(args.value).await?,
                }
                Ok(args.value)
            };
            change(&global, args.counter.name, args.guard, set).await
        }
        CounterCommand::Delete(OneCounter { name }) => {
            let value = connect(&global)?.delete_counter(&name).await?;
            show(&name, value, global.output)
        }
        CounterCommand::Wait(args) => wait(args, &global).await,
        CounterCommand::Get(OneCounter { name }) => {
            let found = connect(&global)?.counter_value(&name).await?;
            let value = found.unwrap_or(0);
            match global.output {
                Format::Json => {
                    let exists = found.is_some();
                    output::json(&json!({ "name": name, "value": value, "exists": exists }))?;
                    Ok(0)
                }
                Format::Table => show(&name, value, global.output),
            }
        }
        CounterCommand::List => list(&global).await,
    }
}

/// Updates a counter and prints its value.
async fn change<F>(
    global: &Global,
    name: String,
    guard: Guard,
    work: impl FnOnce(Counter) -> F,
) -> Result<u8, Failure>
where
    F: Future<Output = Result<i64, Error>>,
{
    let grant = guard.grant()?;
    let guarded = |counter: Counter| match &grant {
        Some(it) if it.may_be_shared => counter.guarded_shared(&it.name, it.token),
        Some(it) => counter.guarded(&it.name, it.token),
        None => counter,
    };
    let mut signals = signals_after_prompt(global)?;
    let purpose = format!("counter {name}");
    let on_counter = |session: Session| work(guarded(session.counter(&name)));
    let ended = in_session(global, &purpose, &mut signals, on_counter).await?;
    let failure = match ended {
        Ended::Done(Ok(value)) => {
            return show(&name, value, global.output).map_err(|failure| {
                let changed = format!("the counter was changed to {value}: {failure}");
                Failure::new(failure.code, changed)
            });
        }
        Ended::Done(Err(error @ (Error::OutOfBounds { .. } | Error::NotExpected { .. }))) => {
            return Err(Failure::new(HELD, error.to_string()));
        }
        Ended::Done(Err(Error::NotHolder { message })) => {
            let lock = grant.map_or(String::new(), |grant| grant.name);
            let lost = output::plain(&format!("`{lock}`: {message}; the counter was not changed"));
            return Err(Failure::new(HELD, lost));
        }
        Ended::Done(Err(error @ Error::SessionLost(_))) => Failure::from(error),
        Ended::Done(Err(error)) => return Err(error.into()),
        Ended::Stopped(code) => Failure::new(code, "stopped"),
    };
    let in_doubt =
        format!("{failure}; the counter may have been changed: see `conclave counter get`");
    Err(Failure::new(failure.code, in_doubt))
}

/// Waits for a counter and prints its value. If the session expires during an outage, retries in a
/// new one, which is safe because a wait holds nothing.
async fn wait(args: WaitArgs, global: &Global) -> Result<u8, Failure> {
    let name = &args.counter.name;
    let started = Instant::now();
    let mut signals = signals_after_prompt(global)?;
    let mut has_begun = false;
    let purpose = format!("counter {name}");
    loop {
        let left = args.wait.map(|wait| wait.saturating_sub(started.elapsed()));
        let waiting = async |session: Session| {
            let counter = session.counter(name);
            let Some(left) = left else {
                return counter.wait(args.at_least).await;
            };
            let waiting = counter.wait_for(args.at_least, left);
            let waited = timeout(left.saturating_add(RESPONSE_GRACE), waiting).await;
            waited.unwrap_or(Err(Error::WaitTimedOut))
        };
        let is_over = left == Some(Duration::ZERO) && has_begun;
        let explain = async || {
            Some(format!(
                "still waiting for `{name}` to reach {}",
                args.at_least
            ))
        };
        let waiting = |session| explained(waiting(session), explain);
        match in_session_within(global, &purpose, left, &mut signals, waiting).await {
            Ok(Ended::Done(Ok(value))) => return show(name, value, global.output),
            Ok(Ended::Stopped(code)) => return Ok(code),
            Ok(Ended::Done(Err(Error::SessionLost(LossReason::SessionExpired)))) if !is_over => {
                has_begun = true;
            }
            Err(failure) if failure.code == UNREACHABLE && has_begun && !is_over => {}
            Ok(Ended::Done(Err(Error::WaitTimedOut))) => {
                let name = output::plain(name);
                let at_least = args.at_least;
                let late = format!("timed out waiting for `{name}` to reach {at_least}");
                return Err(Failure::new(TIMED_OUT, late));
            }
            Ok(Ended::Done(Err(error))) => return Err(error.into()),
            Err(failure) => return Err(failure),
        }
    }
}

fn show(name: &str, value: i64, format: Format) -> Result<u8, Failure> {
    match format {
        Format::Json => output::json(&json!({ "name": name, "value": value }))?,
        Format::Table => output::text(&format!("{value}\n"))?,
    }
    Ok(0)
}

async fn list(global: &Global) -> Result<u8, Failure> {
    let counters = connect(global)?.counters().await?;
    match global.output {
        Format::Json => {
            let counters: Vec<Value> = counters.iter().map(info).collect();
            output::json(&json!({ "counters": counters }))?;
        }
        Format::Table => {
            let row = |counter: &CounterInfo| {
                vec![
                    counter.name.clone(),
                    counter.value.to_string(),
                    counter.waiters.to_string(),
                    session_hex(counter.session_id),
                ]
            };
            let rows: Vec<Vec<String>> = counters.iter().map(row).collect();
            output::table(&["COUNTER", "VALUE", "WAITING", "SESSION"], &rows)?;
        }
    }
    Ok(0)
}

fn info(counter: &CounterInfo) -> Value {
    json!({
        "name": counter.name,
        "value": counter.value,
        "waiters": counter.waiters,
        "session_id": session_value(counter.session_id),
    })
}
