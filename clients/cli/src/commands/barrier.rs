//! `conclave barrier` and `conclave barriers`.

use std::time::Duration;

use clap::Args;
use conclave_client::{BarrierInfo, Error, LossReason, Session};
use serde_json::{Value, json};

use crate::common::{
    connect::{connect, signals_after_prompt},
    duration,
    failure::{Failure, GENERAL, UNREACHABLE},
    flags,
    global::Global,
    output::{self, Format},
    session::{Ended, in_session_within},
    waiting,
};

pub(crate) const HELP: &str = "\
Exits when --parties processes wait at the barrier, and prints the generation: a number
that is the same for all of them, and higher the next time. With -o json, `index` is this
process's position in arrival order, from 0. A process that times out or is stopped leaves,
and the others continue to wait. One that is killed is counted for up to 10s more, unless
it is restarted with the same --party.

Examples:
  conclave barrier start --parties 3 && ./load-test.sh
  conclave barrier phase-2 --parties 8 --party \"$HOSTNAME\" --wait 5m

Exit codes:
  64 usage, or the waiting parties gave another --parties   69 cluster unreachable
  124 timed out   1 any other failure";

/// How many parties a table names per barrier.
const NAMES_SHOWN: usize = 8;

#[derive(Debug, Args)]
pub(crate) struct BarrierArgs {
    /// Barrier name: 1 to 1,024 bytes.
    #[arg(value_parser = flags::text)]
    name: String,
    /// How many parties must arrive, including this one: 1 to 10,000.
    #[arg(long, value_name = "N", value_parser = flags::positive)]
    parties: u32,
    /// This party's name, at most 256 bytes. It replaces a waiting party of the same name.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    party: Option<String>,
    /// Maximum time to wait.
    #[arg(long, value_parser = duration::parse)]
    wait: Option<Duration>,
}

/// `conclave barrier`. It does not retry in a new session: the first may have been counted.
pub(crate) async fn wait(args: BarrierArgs, global: Global) -> Result<u8, Failure> {
    let name = &args.name;
    let waiting = async |session: Session| {
        let barrier = session.barrier(name, args.parties);
        let barrier = barrier.party(args.party.clone().unwrap_or_default());
        let opened = async {
            match args.wait {
                Some(limit) => barrier.wait_for(limit).await,
                None => barrier.wait().await,
            }
        };
        let parties = args.parties;
        let explain = async || {
            Some(format!(
                "still waiting for {parties} parties at `{name}`; see `conclave barriers`"
            ))
        };
        waiting::explained(opened, explain).await
    };
    let mut signals = signals_after_prompt(&global)?;
    let ended = in_session_within(&global, "", args.wait, &mut signals, waiting).await?;
    let opened = match ended {
        Ended::Done(opened) => opened.map_err(|error| not_opened(name, error))?,
        Ended::Stopped(code) => return Ok(code),
    };
    match global.output {
        Format::Json => output::json(&json!({
            "barrier": name,
            "generation": opened.generation,
            "index": opened.index,
        }))?,
        Format::Table => output::text(&format!("{}\n", opened.generation))?,
    }
    Ok(0)
}

fn not_opened(name: &str, error: Error) -> Failure {
    let name = output::plain(name);
    if let Error::SessionLost(LossReason::SessionExpired) = error {
        let text = format!("no contact with the cluster while waiting; `{name}` may have opened");
        return Failure::new(UNREACHABLE, text);
    }
    if let Error::Cancelled = error {
        let text = format!("`{name}`: another process with the same --party has replaced this one");
        return Failure::new(GENERAL, text);
    }
    let failure = Failure::from(error);
    Failure::new(failure.code, format!("`{name}`: {failure}"))
}

/// `conclave barriers`.
pub(crate) async fn list(global: Global) -> Result<u8, Failure> {
    let barriers = connect(&global)?.barriers().await?;
    match global.output {
        Format::Json => {
            let barriers: Vec<Value> = barriers.iter().map(barrier).collect();
            output::json(&json!({ "barriers": barriers }))?;
        }
        Format::Table => {
            let rows: Vec<Vec<String>> = barriers.iter().map(row).collect();
            output::table(&["BARRIER", "WAITING", "PARTIES", "SESSIONS"], &rows)?;
        }
    }
    Ok(0)
}

fn barrier(barrier: &BarrierInfo) -> Value {
    json!({
        "name": barrier.name,
        "parties": barrier.parties,
        "waiting": barrier.waiting,
        "session_names": barrier.session_names,
    })
}

fn row(barrier: &BarrierInfo) -> Vec<String> {
    let names = barrier.session_names.iter().take(NAMES_SHOWN);
    let mut names: Vec<&str> = names.map(String::as_str).collect();
    if names.len() < barrier.waiting as usize {
        names.push("...");
    }
    vec![
        barrier.name.clone(),
        barrier.waiting.to_string(),
        barrier.parties.to_string(),
        names.join(" "),
    ]
}
