//! `conclave tso`.

mod safe_point;

use std::io;

use clap::{Args, Subcommand};
use conclave_client::Client;
use serde_json::{Value, json};

use self::safe_point::SafePointArgs;
use crate::common::{
    connect::connect,
    date,
    failure::Failure,
    global::Global,
    output::{self, Format},
    timestamp,
};

pub(crate) const HELP: &str = "\
Each timestamp is unique and higher than all issued before, despite server or clock
failures. Without its lowest 18 bits it is wall-clock time in milliseconds.

Examples:
  conclave tso
  conclave tso -n 1000
  date -d @$((($(conclave tso) >> 18) / 1000))     when it was issued
  conclave tso accept-clock                        after clocks were wrong by days
  conclave tso safe-point db                       what keeps old versions from being deleted";

const RAISE_HELP: &str = "\
Use it if stored data has higher timestamps than the cluster issues: after a move from another
oracle, or after a restore, when clients fail with TIMESTAMP_WENT_BACK. Give the highest timestamp
in use. It needs the root role, and changes nothing if timestamps are already higher.

It cannot be undone. Until the clock catches up, timestamps do not tell the time, and
`conclave status` shows how far they are ahead.

Example:
  conclave tso raise 463267587686400000";

const ACCEPT_CLOCK_HELP: &str = "\
The cluster keeps its own wall-clock time for due jobs, schedules and timestamps. It follows
the majority of member clocks and never moves back on its own: if they were ahead and are
corrected, it runs at half speed until they catch up, so a two-day error takes four days.
This command sets it back immediately. Timestamps still keep increasing, so they stay ahead
until the clocks catch up; the command says by how much.

Correct the clocks first: the command trusts the majority. `conclave status` shows the CLOCK
alarm, naming the member, while a clock is a second or more off cluster time.

Example:
  conclave tso accept-clock";

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct TsoArgs {
    #[command(subcommand)]
    command: Option<TsoCommand>,
    /// Number of timestamps.
    #[arg(short, long = "number", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    number: u32,
}

impl TsoArgs {
    /// The safe point that the command names, if any.
    pub(crate) fn safe_point(&self) -> Option<&String> {
        match &self.command {
            Some(TsoCommand::SafePoint(args)) => args.name.as_ref(),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Subcommand)]
enum TsoCommand {
    /// Set cluster time from the majority of member clocks, even if it moves back.
    #[command(after_help = ACCEPT_CLOCK_HELP)]
    AcceptClock,
    /// Make all later timestamps higher than the given one.
    #[command(after_help = RAISE_HELP)]
    Raise {
        /// The highest timestamp in use.
        #[arg(value_parser = timestamp::parse)]
        timestamp: u64,
        /// Accept a timestamp that is more than a day ahead of the clock.
        #[arg(long)]
        force: bool,
    },
    /// Show, advance or hold the timestamp below which a store may delete old versions.
    #[command(after_help = safe_point::HELP)]
    SafePoint(SafePointArgs),
}

pub(crate) async fn run(args: TsoArgs, global: Global) -> Result<u8, Failure> {
    let client = &connect(&global)?;
    let format = global.output;
    match args.command {
        None => get(client, args.number, format).await,
        Some(TsoCommand::AcceptClock) => accept_clock(client, format).await,
        Some(TsoCommand::Raise { timestamp, force }) => {
            raise(client, timestamp, force, format).await
        }
        Some(TsoCommand::SafePoint(args)) => safe_point::run(args, client, format).await,
    }?;
    Ok(0)
}

/// Prints timestamps in ascending order.
async fn get(client: &Client, count: u32, format: Format) -> Result<(), Failure> {
    let timestamps = client.timestamps(count).await?;
    match format {
        Format::Json => output::json(&json!({
            // A string, because many JSON parsers use floats and would round the number.
            "first": timestamps.start.to_string(),
            "count": count,
        }))?,
        Format::Table => {
            let lines = timestamps.map(|timestamp| format!("{timestamp}\n"));
            output::text(&lines.collect::<String>())?;
        }
    }
    Ok(())
}

async fn accept_clock(client: &Client, format: Format) -> Result<(), Failure> {
    let accepted = client.accept_clocks_response().await?;
    let date_ms = accepted.date_ms;
    let ahead_ms = accepted.timestamps_ahead_ms;
    let value = json!({ "date_ms": date_ms, "timestamps_ahead_ms": ahead_ms });
    let now = date::show(date_ms);
    let text = format!("the cluster's wall-clock time is now {now}");
    print(format, &value, &text)?;
    if let Some(warning) = timestamp::lead_warning(ahead_ms, "the cluster's time") {
        output::report_line(&warning);
    }
    Ok(())
}

async fn raise(client: &Client, above: u64, force: bool, format: Format) -> Result<(), Failure> {
    if force {
        client.force_raise_timestamps(above).await?;
    } else {
        client.raise_timestamps(above).await?;
    }
    let value = json!({ "above": above.to_string() });
    let text = format!("timestamps are above {above} ({})", timestamp::date(above));
    Ok(print(format, &value, &text)?)
}

/// Prints a result as JSON, or as one line of text.
fn print(format: Format, value: &Value, line: &str) -> io::Result<()> {
    match format {
        Format::Json => output::json(value),
        Format::Table => output::text(&(output::plain(line) + "\n")),
    }
}
