//! `conclave elect`: runs a command while leading, or observes who leads.

use clap::Args;
use std::pin::pin;
use std::{ffi::OsString, time::Duration};

use conclave_client::Observed;
use serde_json::json;

use crate::{
    child::hold::{self, Held},
    commands::list,
    common::{
        connect::connect,
        duration,
        failure::Failure,
        flags,
        global::Global,
        output::{self, Format, session_hex},
        process::{Signals, signal_code},
    },
};

pub(crate) const ELECT_HELP: &str = "\
Of all who run this with one NAME, one leads at a time. The others stand by, and lead
after it in the order in which they came. VALUE is what everyone sees of the leader:
mostly where it can be reached.

The command finds in its environment:
  CONCLAVE_ELECTION_NAME  the election
  CONCLAVE_ELECTION_KEY   the key that stands for leadership
  CONCLAVE_ELECTION_TERM  the term, which is a fencing token: give it to whatever the
                          leader works on, and let that refuse lower ones
  CONCLAVE_SESSION        the session, in hexadecimal

If leadership is lost, the command gets SIGTERM, and SIGKILL in time before another
can lead; see `conclave lock` for all else that holds here, too. To lead again after
that, or after the command has ended, run this in a loop.
Without a command, the key and the term are printed, and this leads until SIGINT or
SIGTERM. `conclave unlock NAME --force --reason ...` deposes a leader.

Examples:
  conclave elect primary 10.0.0.7:5432 -- ./serve
  conclave elect nightly $HOSTNAME --try -- ./report.sh     leave at once if another leads
  conclave elect --observe primary
  conclave elect --observe primary -o json | jq -r '.leader.value // \"nobody\"'
  conclave elect -- -name -value -- ./serve       words that begin with a dash

Exit codes:
  the command's own, or 128+n if signal n ended it
  64 usage   69 no cluster reached   73 another leads (--try)   75 lost
  124 not elected in time (--wait)   126, 127 the command cannot be run, or found";

#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// The election; any name of 1 to 1,024 bytes.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
    /// What the leader proclaims; at most 64 KiB.
    #[arg(required_unless_present = "observe", value_parser = flags::text)]
    pub(crate) value: Option<String>,
    /// Take no part: print a line for who leads, and for each change.
    #[arg(long, conflicts_with_all = ["value", "ttl", "wait", "try_now", "command"])]
    pub(crate) observe: bool,
    /// How long leadership outlives this program if it dies; from 500ms to 24h; below 3s the
    /// command may be stopped when a server fails.
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,
    /// Give up if not elected in this time.
    #[arg(long, value_parser = duration::parse, conflicts_with = "try_now")]
    pub(crate) wait: Option<Duration>,
    /// Give up at once if another leads.
    #[arg(long = "try")]
    pub(crate) try_now: bool,
    /// What to run.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Runs the command while leading. Without a command, just leads.
pub(crate) async fn run(args: ElectArgs, global: Global) -> Result<u8, Failure> {
    if args.observe {
        return observe(&args.name, &global).await;
    }
    let value = args.value.clone().unwrap_or_default();
    hold::run(&global, args.ttl, &args.name, &args.command, |session| {
        let campaign = session.campaign(&args.name).value(value);
        let campaign = match (args.try_now, args.wait) {
            (true, _) => campaign.try_now(),
            (false, Some(limit)) => campaign.wait(limit),
            (false, None) => campaign,
        };
        async move {
            let granted = campaign.await.map(Held::Leadership);
            granted.map_err(|error| hold::in_time(args.try_now, error))
        }
    })
    .await
}

/// Prints a line for each change, until a signal arrives or nobody reads the output any more.
async fn observe(name: &str, global: &Global) -> Result<u8, Failure> {
    let mut signals = Signals::new()?;
    let mut observer = connect(global)?.observe(name);
    let mut unread = pin!(output::unread());
    let mut was_reported = false;
    loop {
        tokio::select! {
            observed = observer.next() => match observed {
                Ok(observed) => {
                    show(&observed, global.output)?;
                    was_reported = true;
                }
                // The observer continues from here when a server answers again.
                Err(error) if was_reported && error.is_retryable() => {
                    output::complain(&error.to_string());
                }
                Err(error) => return Err(error.into()),
            },
            () = &mut unread => return Ok(0),
            signal = signals.end() => return Ok(signal_code(signal.as_raw())),
        }
    }
}

fn show(observed: &Observed, format: Format) -> Result<(), Failure> {
    let Observed {
        revision,
        leader,
        missed,
    } = observed;
    match (format, leader) {
        (Format::Json, leader) => output::json(&json!({
            "revision": revision,
            "leader": leader.as_ref().map(list::leader),
            "missed": missed,
        }))?,
        (Format::Table, Some(leader)) => {
            let value = output::shown(&leader.value);
            let session = session_hex(leader.session_id);
            let term = leader.term;
            let gap = gap(*missed);
            output::text(&format!("term {term}  session {session}  {value}{gap}\n"))?;
        }
        (Format::Table, None) => output::text(&format!("no leader{}\n", gap(*missed)))?,
    }
    Ok(())
}

/// A note for a line if changes before it may be missing.
fn gap(missed: bool) -> &'static str {
    match missed {
        true => "  (changes before this were missed)",
        false => "",
    }
}
