//! `conclave tso`.

use clap::{Args, Subcommand};
use serde_json::json;

use crate::common::{
    connect::connect,
    date,
    failure::Failure,
    global::Global,
    output::{self, Format},
};

pub(crate) const HELP: &str = "\
A timestamp is unique for ever, and higher than all that anybody had got before, whatever
happens to servers and clocks. Without its lowest 18 bits it is a date in milliseconds.

Examples:
  conclave tso
  conclave tso -n 1000
  date -d @$((($(conclave tso) >> 18) / 1000))     when it was given out
  conclave tso accept-clock                        after clocks were wrong by days";

const ACCEPT_CLOCK_HELP: &str = "\
The cluster has a date of its own: for jobs that are due, for schedules, and in timestamps. It
follows the clocks of most members, and never goes back by itself: if most clocks were ahead and
are right again, it goes on at half speed until they have caught up. After a mistake of two days
that takes four. This command has the date go back at once. Timestamps keep growing all the same.

Set the clocks right first: the command takes whatever most of them say. `conclave status` shows
the alarm CLOCK while a clock is a second or more from the date, and names the member.

Example:
  conclave tso accept-clock";

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct TsoArgs {
    #[command(subcommand)]
    command: Option<TsoCommand>,
    /// How many.
    #[arg(short, long = "number", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    number: u32,
}

#[derive(Clone, Debug, Subcommand)]
enum TsoCommand {
    /// Set the date of the cluster to what the clocks of most members say, even if it goes back.
    #[command(after_help = ACCEPT_CLOCK_HELP)]
    AcceptClock,
}

/// Prints timestamps in ascending order.
pub(crate) async fn run(args: TsoArgs, global: Global) -> Result<u8, Failure> {
    if let Some(TsoCommand::AcceptClock) = args.command {
        return accept_clock(global).await;
    }
    let timestamps = connect(&global)?.timestamps(args.number).await?;
    match global.output {
        Format::Json => output::json(&json!({
            // Many programs read numbers of JSON as floating-point ones, and would round it.
            "first": timestamps.start.to_string(),
            "count": args.number,
        }))?,
        Format::Table => {
            let lines = timestamps.map(|timestamp| format!("{timestamp}\n"));
            output::text(&lines.collect::<String>())?;
        }
    }
    Ok(0)
}

async fn accept_clock(global: Global) -> Result<u8, Failure> {
    let date_ms = connect(&global)?.accept_clocks().await?;
    match global.output {
        Format::Json => output::json(&json!({ "date_ms": date_ms }))?,
        Format::Table => {
            let date = date::show(date_ms);
            output::text(&format!("the date of the cluster is {date} now\n"))?;
        }
    }
    Ok(0)
}
