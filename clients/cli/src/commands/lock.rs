//! `conclave lock`: holds a lock while a command runs.

use crate::{
    child::{
        held::Held,
        hold::{self, Hold},
    },
    common::{duration, failure::Failure, flags, global::Global},
};
use clap::{ArgGroup, Args};
use conclave_client::{LockRequest, LockSpec, Session};
use std::{ffi::OsString, iter, time::Duration};

pub(crate) const LOCK_HELP: &str = "\
Requests that conflict are granted in arrival order. --shared, --limit and --permits
apply to NAME only. With --with, all locks are granted together and have one token; such
requests cannot deadlock each other, as nested `conclave lock` commands can.
After five seconds, a wait prints who holds the lock, or which key under NAME/ blocks it.

--at-least makes a cron job on several hosts run once, although their clocks differ.
Nobody gets the lock again until that long after the grant, even if the command has
exited or failed. Choose well below the job's interval, since an outage lengthens it.
Add --conflict-exit-code 0, or cron sends mail from each host that does not run the job.

Environment variables set for the command:
  CONCLAVE_LOCK_NAME   the lock name
  CONCLAVE_LOCK_KEY    the key that represents the grant
  CONCLAVE_LOCK_TOKEN  the fencing token: pass it to the protected resource,
                       which should reject lower tokens (shared holders each have
                       their own, and need a different rule)
  CONCLAVE_SESSION     the session ID, in hexadecimal
CONCLAVE_GUARD_NAME and CONCLAVE_GUARD_TOKEN identify the innermost lock or election for
`conclave kv put --guard` and others. Under --shared or --limit, use --guard-shared.

The lock is held until the command and all its descendants exit, including background
processes. Any that outlive the command are listed on stderr. Use `setsid` to start a
daemon that should continue without the lock.
Signals are forwarded to all of them, except signals ignored at startup, as with `nohup`.
If the lock is lost, they receive SIGTERM, then SIGKILL before another client can acquire
it, unless `conclave lock` itself is paused: only the fencing token protects against that.
They are also killed if `conclave lock` is killed. Ctrl-Z suspends them and lock
renewal; they resume only if the lock is still held.
The command runs in its own process group and cannot read from a terminal: for
interactive use, acquire the lock without a command.
Without a command, the key and the token are printed, and the lock is held until
SIGINT or SIGTERM.

Examples:
  conclave lock deploy -- ./deploy.sh
  conclave lock nightly --try -- ./report.sh      exit immediately if held
  conclave lock nightly --at-least 5m --conflict-exit-code 0 -- ./report.sh
  conclave lock db --ttl 3s --wait 1m -- make migrate
  conclave lock db --shared -- ./backup.sh        together with other readers
  conclave lock gpus --limit 4 --permits 2 -- ./train.sh
  conclave lock alice --with bob -- ./transfer.sh
  conclave lock --try -- -name -- ./report.sh     a name that begins with a dash

Exit codes:
  the command's exit code, or 128+n if killed by signal n
  64 usage   69 cluster unreachable   73 lock held (--try, --at-least)
  75 lock lost   124 timed out (--wait)   126, 127 command not executable, not found";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("gives_up").args(["try_now", "wait", "at_least"]).multiple(true)))]
pub(crate) struct LockArgs {
    /// Lock name: 1 to 1,024 bytes.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
    /// Share the lock with other shared holders. Without --limit, this takes no permit.
    #[arg(long)]
    shared: bool,
    /// Use the lock as a semaphore with this many permits. Implies --shared.
    #[arg(long, value_name = "N", value_parser = flags::positive)]
    limit: Option<u32>,
    /// How many of the --limit permits to take [default: 1].
    #[arg(long, value_name = "N", requires = "limit", value_parser = flags::positive)]
    permits: Option<u32>,
    /// Also acquire this lock, exclusively. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = flags::text)]
    with: Vec<String>,
    /// Also acquire this lock, as shared. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = flags::text)]
    with_shared: Vec<String>,
    /// How long the lock outlives this process if it dies: 500ms to 24h. Below 3s, a server failure
    /// may stop the command.
    #[arg(long, default_value = "10s", value_parser = duration::parse_hold)]
    pub(crate) ttl: Duration,
    /// Maximum time to wait for the lock.
    #[arg(long, value_parser = duration::parse, conflicts_with = "try_now")]
    pub(crate) wait: Option<Duration>,
    /// Fail immediately if the lock is held.
    #[arg(long = "try")]
    pub(crate) try_now: bool,
    /// Minimum hold: block acquisition until this long after the grant; at most 24h. Implies --try.
    #[arg(long, value_parser = duration::parse_hold, value_name = "TIME", conflicts_with_all = ["wait", "shared", "limit", "permits", "with", "with_shared"])]
    at_least: Option<Duration>,
    /// Print nothing and exit with this code if --try, --wait or --at-least finds the lock taken.
    #[arg(long, value_name = "CODE", requires = "gives_up")]
    conflict_exit_code: Option<u8>,
    /// Block acquisition for this long if the lock is lost rather than released; at most 1m.
    #[arg(long, value_parser = duration::parse_hold, value_name = "TIME")]
    pub(crate) lock_delay: Option<Duration>,
    /// Command to run.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl LockArgs {
    fn request(&self, session: &Session) -> LockRequest {
        let mut request = session.lock(&self.name);
        if self.shared {
            request = request.shared();
        }
        if let Some(limit) = self.limit {
            request = request.limit(limit).permits(self.permits.unwrap_or(1));
        }
        let exclusive = self.with.iter().map(LockSpec::exclusive);
        for other in exclusive.chain(self.with_shared.iter().map(LockSpec::shared)) {
            request = request.with(other);
        }
        if let Some(delay) = self.lock_delay {
            request = request.lock_delay(delay);
        }
        if let Some(time) = self.at_least {
            request = request.at_least(time);
        }
        match (self.try_now, self.wait) {
            (true, _) => request.try_now(),
            (false, Some(limit)) => request.wait(limit),
            (false, None) => request,
        }
    }
}

/// Holds the lock while the command (if any) runs.
pub(crate) async fn run(mut args: LockArgs, global: Global) -> Result<u8, Failure> {
    args.try_now |= args.at_least.is_some();
    let names = iter::once(&args.name)
        .chain(&args.with)
        .chain(&args.with_shared);
    let names: Vec<&str> = names.map(String::as_str).collect();
    let what = Hold {
        names: &names,
        ttl: args.ttl,
        wait: args.wait,
        conflict_exit_code: args.conflict_exit_code,
        rejoins: false,
        stands_by: false,
        command: &args.command,
    };
    hold::run(&global, &what, |session| {
        let request = args.request(session);
        async move {
            let granted = request.await.map(Held::Lock);
            granted.map_err(|error| hold::try_or_timeout_error(args.try_now, error))
        }
    })
    .await
}
