//! `conclave slots`: runs a command for each owned slot, shows the owners, or drains one.

mod drain;
mod serve;
mod show;
mod warnings;

use std::{ffi::OsString, time::Duration};

use clap::{Args, value_parser};

use crate::common::{duration, failure::Failure, flags, global::Global};

pub(crate) const HELP: &str = "\
The slots 0 to COUNT-1 are spread evenly over all instances that run this with the same
NAME, and as few as possible move when one comes or goes. A slot has one owner at a
time. VALUE is what an instance publishes, typically its address; give each its own.
Slot 7 is the election NAME/7, so `conclave elect --observe`, `conclave elect --transfer`
and `conclave unlock --force` work on it.

The command runs once for each owned slot, with these environment variables:
  CONCLAVE_SLOT           the index of the slot
  CONCLAVE_ELECTION_NAME  NAME/INDEX
  CONCLAVE_ELECTION_KEY   the key that represents ownership
  CONCLAVE_ELECTION_TERM  the fencing token; --guard also works
  CONCLAVE_SESSION        the session ID, in hexadecimal

To move a slot, its command receives SIGTERM, and the slot moves once it has exited.
Only a transfer has a deadline, at which the command receives SIGKILL. If a slot is lost,
the command receives SIGTERM and then SIGKILL, as in `conclave elect`. If a command exits
by itself, its slot is given up after a second, and granted again with a new token.
This outlasts outages and a lack of space, and joins again when the cluster is back.
SIGINT or SIGTERM stops all commands with SIGTERM, and a second one with SIGKILL.

An instance fails if it gives up a slot unasked, or if its session expires. A second
failure within ten minutes, or losing a slot by force, benches it for two TTLs: it gets
new slots only if all healthy instances have twice their share. Each relapse doubles
that, up to ten minutes. The column STATE appears for benches, drains, and keys that
block a slot. Interrupting --drain does not undo it. A drain ends by itself once its
instance has been absent for a week.

Examples:
  conclave slots shards $HOSTNAME --count 16 -- ./serve-shard
  conclave slots                     list all names
  conclave slots shards              show the owners
  conclave slots shards --drain host-1
  conclave slots shards --resume host-1
  conclave elect shards/7 --transfer --to host-2
  conclave slots shards --observe -o json | jq -c '.slots[].members[] | [.value, .slots]'

Exit codes:
  0 done, or stopped by a signal   1 no other instance can take the slots (--drain)
  64 usage, an unknown VALUE, or the other instances have another --count
  69 cluster unreachable (without a command)   126, 127 command not executable, not found";

#[derive(Debug, Args)]
pub(crate) struct SlotsArgs {
    /// Name of the slots: 1 to 1,019 bytes.
    #[arg(value_parser = flags::text)]
    pub(crate) name: Option<String>,
    /// Value to publish in each owned slot; at most 1 KiB.
    #[arg(value_parser = flags::text, requires_all = ["count", "command"])]
    value: Option<String>,
    /// The number of slots: 1 to 4,096, and the same for all instances.
    #[arg(long, requires = "value", allow_negative_numbers = true, value_parser = value_parser!(u32).range(1..=4_096))]
    count: Option<u32>,
    /// How long the slots outlive this process if it dies: 500ms to 24h. Below 3s, a server
    /// failure may stop the commands.
    #[arg(long, default_value = "10s", requires = "value", value_parser = duration::parse_hold)]
    ttl: Duration,
    /// Show the instances and their slots again whenever they change.
    #[arg(long, requires = "name", conflicts_with_all = ["value", "count", "ttl", "command"])]
    observe: bool,
    /// Move all slots off the instance with this value, and wait until it owns none. It gets no
    /// slots until --resume, even if it restarts.
    #[arg(long, value_name = "VALUE", requires = "name", conflicts_with_all = ["value", "count", "ttl", "command", "observe"])]
    drain: Option<String>,
    /// End the drain and the bench of the instance with this value.
    #[arg(long, value_name = "VALUE", requires = "name", conflicts_with_all = ["value", "count", "ttl", "command", "observe", "drain"])]
    resume: Option<String>,
    /// Command to run for each owned slot.
    #[arg(last = true, value_name = "COMMAND", requires = "value")]
    command: Vec<OsString>,
}

impl SlotsArgs {
    /// Whether the command only waits for the cluster.
    pub(crate) fn is_short(&self) -> bool {
        self.value.is_none() && !self.observe && self.drain.is_none()
    }
}

pub(crate) async fn run(args: SlotsArgs, global: Global) -> Result<u8, Failure> {
    match (&args.name, args.value.clone().zip(args.count)) {
        (Some(name), Some((value, count))) => serve::run(name, value, count, &args, &global).await,
        (Some(name), None) if args.observe => show::observe(name, &global).await,
        (Some(name), None) => match (&args.drain, &args.resume) {
            (Some(value), _) => drain::drain(name, value, &global).await,
            (_, Some(value)) => drain::resume(name, value, &global).await,
            (None, None) => show::owners(name, &global).await,
        },
        (None, _) => show::names(&global).await,
    }
}
