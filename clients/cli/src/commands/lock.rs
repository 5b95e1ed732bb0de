//! `conclave lock`: holds a lock while a command runs.

use crate::{
    child::hold::{self, Held},
    common::{duration, failure::Failure, flags, global::Global},
};
use clap::Args;
use std::{ffi::OsString, time::Duration};

pub(crate) const LOCK_HELP: &str = "\
The command finds in its environment:
  CONCLAVE_LOCK_NAME   the lock
  CONCLAVE_LOCK_KEY    the key that stands for the grant
  CONCLAVE_LOCK_TOKEN  the fencing token: give it to whatever the lock protects,
                       and let that refuse lower ones
  CONCLAVE_SESSION     the session, in hexadecimal
and CONCLAVE_GUARD_NAME and CONCLAVE_GUARD_TOKEN, by which `conclave counter --guard` finds
the innermost lock or election.

The lock is kept until the command and all processes that it has started have ended,
also those in the background. If they outlive the command, a line on stderr names them.
Start a daemon that is to go on without the lock with `setsid`.
All of them get the signals that `conclave lock` gets, but for those that were ignored
when it was started, as with `nohup`. If the lock is lost, they get SIGTERM, and SIGKILL
in time before another can hold the lock. They are killed, too, when `conclave lock`
itself is killed. Ctrl-Z stops them as well, and they go on only if the lock was not lost
meanwhile: nothing renews it then.
The command has a process group of its own, and so cannot read from a terminal: for
questions to people, acquire the lock without a command.
Without a command, the key and the token are printed, and the lock is held until
SIGINT or SIGTERM.

Examples:
  conclave lock deploy -- ./deploy.sh
  conclave lock nightly --try -- ./report.sh      leave at once if another runs
  conclave lock db --ttl 3s --wait 1m -- make migrate
  conclave lock --try -- -name -- ./report.sh     a name that begins with a dash

Exit codes:
  the command's own, or 128+n if signal n ended it
  64 usage   69 no cluster reached   73 held (--try)   75 lost
  124 not acquired in time (--wait)  126, 127 the command cannot be run, or found";

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// The lock; any name of 1 to 1,024 bytes.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
    /// How long the lock outlives this program if it dies; from 500ms to 24h; below 3s the
    /// command may be stopped when a server fails.
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,
    /// Give up if the lock is not acquired in this time.
    #[arg(long, value_parser = duration::parse, conflicts_with = "try_now")]
    pub(crate) wait: Option<Duration>,
    /// Give up at once if the lock is held.
    #[arg(long = "try")]
    pub(crate) try_now: bool,
    /// If the lock is lost and not released, nobody gets it for this long; at
    /// most 1m.
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    pub(crate) lock_delay: Option<Duration>,
    /// What to run.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Runs the command under the lock. Without a command, just holds the lock.
pub(crate) async fn run(args: LockArgs, global: Global) -> Result<u8, Failure> {
    hold::run(&global, args.ttl, &args.name, &args.command, |session| {
        let request = session.lock(&args.name);
        let request = match (args.try_now, args.wait) {
            (true, _) => request.try_now(),
            (false, Some(limit)) => request.wait(limit),
            (false, None) => request,
        };
        let request = match args.lock_delay {
            Some(delay) => request.lock_delay(delay),
            None => request,
        };
        async move {
            let granted = request.await.map(Held::Lock);
            granted.map_err(|error| hold::in_time(args.try_now, error))
        }
    })
    .await
}
