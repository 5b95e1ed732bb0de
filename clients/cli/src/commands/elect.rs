//! `conclave elect`: runs a command as leader, or observes an election.

use clap::Args;
use std::pin::pin;
use std::{ffi::OsString, time::Duration};

use conclave_client::Observed;
use serde_json::json;

use crate::{
    child::hold::{self, Held, Hold},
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
One candidate per NAME leads at a time; the others wait in arrival order. VALUE is
what the leader publishes, typically its address.

Environment variables set for the command:
  CONCLAVE_ELECTION_NAME  the election name
  CONCLAVE_ELECTION_KEY   the key that represents leadership
  CONCLAVE_ELECTION_TERM  the term, a fencing token: pass it to the protected
                          resource, which should reject lower terms
  CONCLAVE_SESSION        the session ID, in hexadecimal

If leadership is lost, the command receives SIGTERM, then SIGKILL before another
candidate can lead; the rules of `conclave lock` also apply. With --rejoin, this
then campaigns again, and restarts the command when it is elected.
Without a command, the key and the term are printed, and this leads until SIGINT or
SIGTERM. `conclave unlock NAME --force --reason ...` deposes a leader.

Examples:
  conclave elect primary 10.0.0.7:5432 -- ./serve
  conclave elect nightly $HOSTNAME --try -- ./report.sh     exit if there is a leader
  conclave elect --observe primary
  conclave elect --observe primary -o json | jq -r '.leader.value // \"nobody\"'
  conclave elect -- -name -value -- ./serve       arguments that begin with a dash

Exit codes:
  the command's exit code, or 128+n if killed by signal n
  64 usage   69 cluster unreachable   73 leader exists (--try)   75 leadership lost
  124 timed out (--wait)   126, 127 command not executable, not found";

#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Election name: 1 to 1,024 bytes.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
    /// Value to publish as leader; at most 64 KiB.
    #[arg(required_unless_present = "observe", value_parser = flags::text)]
    pub(crate) value: Option<String>,
    /// Print the leader and each change, without campaigning.
    #[arg(long, conflicts_with_all = ["value", "ttl", "wait", "try_now", "command"])]
    pub(crate) observe: bool,
    /// How long leadership outlives this process if it dies: 500ms to 24h. Below 3s, a server
    /// failure may stop the command.
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,
    /// Maximum time to wait for election.
    #[arg(long, value_parser = duration::parse, conflicts_with = "try_now")]
    pub(crate) wait: Option<Duration>,
    /// Fail immediately if there is a leader.
    #[arg(long = "try")]
    pub(crate) try_now: bool,
    /// Outlast outages: wait for the cluster, and campaign again when leadership is lost.
    #[arg(long, conflicts_with_all = ["observe", "wait", "try_now"])]
    pub(crate) rejoin: bool,
    /// Command to run.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Holds leadership while the command (if any) runs.
pub(crate) async fn run(args: ElectArgs, global: Global) -> Result<u8, Failure> {
    if args.observe {
        return observe(&args.name, &global).await;
    }
    let value = args.value.clone().unwrap_or_default();
    let what = Hold {
        names: &[&args.name],
        ttl: args.ttl,
        wait: args.wait,
        rejoins: args.rejoin,
        command: &args.command,
    };
    hold::run(&global, &what, |session| {
        let campaign = session.campaign(&args.name).value(value.clone());
        let campaign = match (args.try_now, args.wait) {
            (true, _) => campaign.try_now(),
            (false, Some(limit)) => campaign.wait(limit),
            (false, None) => campaign,
        };
        async move {
            let granted = campaign.await.map(Held::Leadership);
            granted.map_err(|error| hold::try_or_timeout_error(args.try_now, error))
        }
    })
    .await
}

/// Prints a line for each change, until a signal arrives or stdout is closed.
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
                // The observer resumes once a server is reachable again.
                Err(error) if was_reported && error.is_retryable() => {
                    output::report_line(&error.to_string());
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

/// The suffix for a line if earlier changes may have been missed.
fn gap(missed: bool) -> &'static str {
    match missed {
        true => "  (earlier changes were missed)",
        false => "",
    }
}
