//! `conclave elect`: runs a command as leader, or observes an election.

mod transfer;

use clap::Args;
use std::pin::pin;
use std::{ffi::OsString, time::Duration};

use conclave_client::{Leader, Observed};
use serde_json::json;

use crate::{
    child::{
        held::Held,
        hold::{self, Hold},
    },
    commands::list,
    common::{
        connect::{connect, signals_after_prompt},
        duration,
        failure::{Failure, USAGE},
        flags,
        global::Global,
        output::{self, Format, session_hex},
        process::signal_code,
    },
};

pub(crate) const ELECT_HELP: &str = "\
One candidate per NAME leads at a time; the others wait by priority, and then in
arrival order. VALUE is what the leader publishes, typically its address. Give each
candidate its own. A value fails if its session expires, or if its command fails by
itself. A second failure within ten minutes benches it: it waits without its priority
for two TTLs. Each relapse doubles that, up to ten minutes.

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

--transfer and --preempt-after ask the leader to step down. Its command receives
SIGTERM, and SIGKILL at the deadline. Once the command has exited, or at once without
one, this resigns and campaigns again; with --try or --wait it exits with 75 instead.
If the leader misses the deadline, its successor waits until it resigns, or for its
whole TTL. `conclave elect NAME/7 --transfer` moves slot 7 of `conclave slots NAME`.
--transfer exits with 1 if there is no successor, or if another candidate than that
of --to ends up leading. Interrupting it does not stop the transfer.

Examples:
  conclave elect primary 10.0.0.7:5432 -- ./serve
  conclave elect nightly $HOSTNAME --try -- ./report.sh     exit if there is a leader
  conclave elect primary 10.0.0.8:5432 --priority 10 --preempt-after 60s -- ./serve
  conclave elect primary --transfer --to 10.0.0.7:5432 --within 2m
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
    #[arg(required_unless_present_any = ["observe", "transfer"], value_parser = flags::text)]
    pub(crate) value: Option<String>,
    /// Print the leader and each change, without campaigning.
    #[arg(long, conflicts_with_all = ["value", "ttl", "wait", "try_now", "command"])]
    pub(crate) observe: bool,
    /// How long leadership outlives this process if it dies: 500ms to 24h. Below 3s, a server
    /// failure may stop the command.
    #[arg(long, default_value = "10s", value_parser = duration::parse_hold)]
    pub(crate) ttl: Duration,
    /// Maximum time to wait for election.
    #[arg(long, value_parser = duration::parse, conflicts_with = "try_now")]
    pub(crate) wait: Option<Duration>,
    /// Fail immediately if there is a leader.
    #[arg(long = "try")]
    pub(crate) try_now: bool,
    /// Outlast outages: wait for the cluster and for space, and campaign again when leadership is lost.
    #[arg(long, conflicts_with_all = ["observe", "wait", "try_now"])]
    pub(crate) rejoin: bool,
    /// Lead before waiting candidates with a lower priority. The default is 0.
    #[arg(
        long,
        value_name = "N",
        allow_negative_numbers = true,
        conflicts_with = "observe"
    )]
    priority: Option<u32>,
    /// After waiting this long, ask a leader with a lower priority to step down within 30s.
    #[arg(long, value_name = "TIME", value_parser = duration::parse, requires = "priority", conflicts_with_all = ["observe", "try_now"])]
    preempt_after: Option<Duration>,
    /// Ask the leader to step down, and wait until its successor leads.
    #[arg(long, conflicts_with_all = ["value", "observe", "ttl", "wait", "try_now", "rejoin", "priority", "preempt_after", "command"])]
    transfer: bool,
    /// With --transfer: the successor's value. The default is the first waiting candidate, or for a
    /// slot the other instance with the fewest.
    #[arg(long, value_name = "VALUE", requires = "transfer", conflicts_with_all = ["value", "observe"])]
    to: Option<String>,
    /// With --transfer: how long the leader may take before it is forced out; at most 24h.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::parse, requires = "transfer", conflicts_with_all = ["value", "observe"])]
    within: Duration,
    /// Command to run.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Holds leadership while the command (if any) runs.
pub(crate) async fn run(args: ElectArgs, global: Global) -> Result<u8, Failure> {
    if args.observe {
        return observe(&args.name, &global).await;
    }
    if args.transfer {
        return transfer::run(&args, &global).await;
    }
    let priority = args.priority.unwrap_or(0);
    if priority == 0 && args.preempt_after.is_some() {
        return Err(Failure::new(
            USAGE,
            "--preempt-after needs a --priority above 0",
        ));
    }
    let value = args.value.clone().unwrap_or_default();
    let what = Hold {
        names: &[&args.name],
        ttl: args.ttl,
        wait: args.wait,
        conflict_exit_code: None,
        rejoins: args.rejoin,
        stands_by: !args.try_now && args.wait.is_none(),
        command: &args.command,
    };
    hold::run(&global, &what, |session| {
        let campaign = session.campaign(&args.name).value(value.clone());
        let campaign = match args.preempt_after {
            Some(wait) => campaign.priority(priority).preempt_after(wait),
            None => campaign.priority(priority),
        };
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
    let mut signals = signals_after_prompt(global)?;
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
            output::text(&format!("{}{}\n", line(leader), gap(*missed)))?;
        }
        (Format::Table, None) => output::text(&format!("no leader{}\n", gap(*missed)))?,
    }
    Ok(())
}

fn line(leader: &Leader) -> String {
    let value = output::shown(&leader.value);
    let session = session_hex(leader.session_id);
    format!("term {}  session {session}  {value}", leader.term)
}

/// The suffix for a line if earlier changes may have been missed.
fn gap(missed: bool) -> &'static str {
    if missed {
        "  (earlier changes were missed)"
    } else {
        ""
    }
}
