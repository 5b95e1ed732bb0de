//! The command-line definition. Help texts give the purpose, examples and relevant exit codes.

pub(crate) mod dashes;
pub(crate) mod etcd_forms;
mod groups;
pub(crate) mod hints;
#[cfg(test)]
mod interface;
pub(crate) mod man;
#[cfg(test)]
mod reference;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;

use crate::{
    commands::{
        barrier::{self, BarrierArgs},
        bench::args::BenchArgs,
        callers,
        certs::{self, CertsArgs},
        check_data::{CHECK_DATA_HELP, CheckDataArgs},
        compact::{COMPACT_HELP, CompactArgs, DISARM_HELP},
        counter::CounterArgs,
        dev::{DEV_HELP, DevArgs},
        elect::{ELECT_HELP, ElectArgs},
        gateway::{self, GatewayArgs},
        history::{self, HistoryArgs},
        kv::args::{KvArgs, KvCommand, LeaseArgs, LeaseCommand, WATCH_HELP, WatchArgs},
        list::{ELECTIONS_HELP, ElectionsArgs, SESSIONS_HELP},
        lock::{LOCK_HELP, LockArgs},
        locks::{LOCKS_HELP, LocksArgs},
        member::{self, MemberArgs},
        postgres::PostgresArgs,
        queue::args::{QUEUE_HELP, QueueArgs},
        serve::ServeArgs,
        service::ServiceArgs,
        slots::{self, SlotsArgs},
        snapshot::{self, SnapshotArgs},
        status::STATUS_HELP,
        tso::{self, TsoArgs},
        unlock::{UNLOCK_HELP, UnlockArgs},
        users::{self, AuthArgs, RoleArgs, UserArgs},
    },
    common::global::Global,
};

const HELP: &str = "\
Try it:
  conclave dev                                start a local cluster; then, in another terminal:
  conclave lock deploy -- ./deploy.sh         run a command under a lock
  conclave elect primary host-1 -- ./serve    run a command while leading
  conclave queue put mail 'to ann'            enqueue a job
  conclave queue work mail -- cat             run a command for each job
  conclave tso                                print a timestamp

`conclave help COMMAND` explains a command.";

/// Distributed locks, elections, job queues and timestamps.
#[derive(Debug, Parser)]
#[command(
    name = "conclave",
    version,
    args_override_self = true,
    after_help = HELP
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) global: Global,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run one server of a cluster.
    Serve(Box<ServeArgs>),
    /// Start a local cluster for development and testing.
    #[command(after_help = DEV_HELP)]
    Dev(DevArgs),
    /// Run a command while holding a lock, a semaphore or several locks.
    #[command(after_help = LOCK_HELP)]
    Lock(LockArgs),
    /// Force-release a lock.
    #[command(after_help = UNLOCK_HELP)]
    Unlock(UnlockArgs),
    /// List locks with their holders and waiters, and report deadlocks.
    #[command(after_help = LOCKS_HELP)]
    Locks(LocksArgs),
    /// Run a command as leader, observe an election, or transfer its leadership.
    #[command(after_help = ELECT_HELP)]
    Elect(ElectArgs),
    /// List elections with their leaders and candidates.
    #[command(after_help = ELECTIONS_HELP)]
    Elections(ElectionsArgs),
    /// Run a command for each shard that this instance owns, or show the owners.
    #[command(after_help = slots::HELP)]
    Slots(SlotsArgs),
    /// Manage distributed counters.
    Counter(CounterArgs),
    /// Wait at a barrier until all parties have arrived.
    #[command(after_help = barrier::HELP)]
    Barrier(BarrierArgs),
    /// List barriers and the parties that wait at them.
    #[command(after_help = "Example:\n  conclave barriers")]
    Barriers,
    /// Get unique, increasing timestamps, and manage safe points.
    #[command(after_help = tso::HELP)]
    Tso(TsoArgs),
    /// Enqueue and process jobs.
    #[command(after_help = QUEUE_HELP)]
    Queue(QueueArgs),
    /// Enqueue jobs and check fencing tokens inside PostgreSQL transactions.
    Postgres(PostgresArgs),
    /// Register and find instances of services.
    Service(ServiceArgs),
    /// List the live sessions.
    #[command(after_help = SESSIONS_HELP)]
    Sessions,
    /// List the clients that send the most requests.
    #[command(after_help = callers::HELP)]
    Callers,
    /// Show what happened to locks, jobs and schedules, and who changed what.
    #[command(after_help = history::HELP)]
    History(HistoryArgs),
    /// Show server status.
    #[command(after_help = STATUS_HELP)]
    Status {
        /// Health check: exit 0 if every endpoint is ready and all belong to one cluster, otherwise 1.
        /// Needs no authentication.
        #[arg(long)]
        check: bool,
    },
    /// List, add and remove members.
    #[command(after_help = member::HELP)]
    Member(MemberArgs),
    /// Save, verify and restore Conclave or etcd snapshots.
    #[command(after_help = snapshot::HELP)]
    Snapshot(SnapshotArgs),
    /// Run a TCP proxy.
    #[command(after_help = gateway::HELP)]
    Gateway(GatewayArgs),
    /// Discard old revisions of keys, to free space.
    #[command(after_help = COMPACT_HELP)]
    Compact(CompactArgs),
    /// Clear the NOSPACE alarm.
    #[command(after_help = DISARM_HELP)]
    Disarm,
    /// Read, write and watch keys.
    Kv(KvArgs),
    /// Run a command for each change of a key.
    #[command(after_help = WATCH_HELP)]
    Watch(WatchArgs),
    /// Grant, renew, list and revoke leases.
    Lease(LeaseArgs),
    /// Enable or disable authentication, or apply a file of users and roles.
    #[command(after_help = users::AUTH_HELP)]
    Auth(AuthArgs),
    /// Manage users and their roles.
    #[command(after_help = users::USER_HELP)]
    User(UserArgs),
    /// Manage roles and permissions.
    #[command(after_help = users::ROLE_HELP)]
    Role(RoleArgs),
    /// Generate TLS certificates.
    #[command(after_help = certs::HELP)]
    Certs(CertsArgs),
    /// Verify the data directory of a stopped server.
    #[command(after_help = CHECK_DATA_HELP)]
    CheckData(CheckDataArgs),
    /// Benchmark a running cluster.
    #[command(after_help = "Example:\n  conclave bench lock --clients 16 --seconds 5")]
    Bench(BenchArgs),
    /// Generate shell completions.
    #[command(
        after_help = "Example:\n  conclave completions bash > ~/.local/share/bash-completion/completions/conclave"
    )]
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Writes the man pages to a directory; used to build packages.
    #[command(hide = true)]
    ManPages { directory: PathBuf },
    /// Kills its process group when its stdin ends; used by `lock`.
    #[command(hide = true)]
    Watchdog,
}

impl Command {
    /// Whether `--command-timeout` applies: the command waits only for the cluster and holds
    /// nothing that it must release.
    pub(crate) fn is_short(&self) -> bool {
        match self {
            Self::Kv(args) => !matches!(args.what, KvCommand::Watch(_)),
            Self::Lease(args) => !matches!(args.what, LeaseCommand::KeepAlive(_)),
            Self::Service(args) => args.is_short(),
            Self::Slots(args) => args.is_short(),
            Self::Unlock(_)
            | Self::Locks(_)
            | Self::Elections(_)
            | Self::Barriers
            | Self::Tso(_)
            | Self::Sessions
            | Self::Callers
            | Self::History(_)
            | Self::Status { .. }
            | Self::Member(_)
            | Self::Snapshot(_)
            | Self::Compact(_)
            | Self::Disarm
            | Self::Auth(_)
            | Self::User(_)
            | Self::Role(_) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::common::output::Format;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    const GOOD: &[&str] = &[
        "lock deploy",
        "lock deploy --ttl 500ms --wait 5 -- sh -c true",
        "lock deploy --try -- true --try",
        "--endpoints a:1,http://b:2 locks",
        "locks deploy -o json --endpoints a",
        "sessions -o table",
        "status",
        "check-data /var/lib/conclave -o json",
        "compact",
        "compact 17 -o json",
        "disarm",
        "tso -n 5",
        "tso accept-clock",
        "unlock deploy --force --reason maintenance",
        "unlock deploy --force --reason maintenance --skip-delay",
        "lock deploy --lock-delay 5s -- true",
        "elect primary 10.0.0.7:5432 --ttl 3s --try -- ./serve",
        "elect primary here",
        "elect --observe primary -o json",
        "elect primary here --priority 10 --preempt-after 60s -- ./serve",
        "elect primary --transfer",
        "elect primary --transfer --to here --within 1m -o json",
        "slots",
        "slots shards --observe -o json",
        "slots shards here --count 16 --ttl 5s -- ./serve",
        "elections",
        "elections primary -o json",
        "bench election --clients 64 --seconds 10 --hot --connections 4 -o json",
        "dev",
        "dev --nodes 5 --port 4000 --data-dir /tmp/x -- make test",
        "bench lock --clients 64 --seconds 10 --hot --connections 4 -o json",
        "bench lock --clients 100000 --owners 100 --hot --held 1000000",
        "bench kv --clients 64 --seconds 10 --reads 90 --value-bytes 1000 -o json",
        "bench sessions --sessions 100000 --ttl 10s --connections 16 --seconds 300 --vanish",
        "bench queue --clients 64 --batch 64 --size 1000 --waiting 1000000 --delayed 5",
        "auth enable --user root:pw",
        "user add a --no-password --user root --password pw",
        "user grant a r",
        "role grant r readwrite --queue mail",
        "role grant r read --only key --cert c --key k --cacert ca",
        "role revoke r --everything",
        "role show r -o json",
        "certs d --hosts a,b --client c --days 30",
        "completions zsh",
        "kv put a b --lease 1f --prev",
        "kv put a - --keep-lease",
        "kv put a -1",
        "kv get a --prefix --rev 7 --limit 3 --sort mod --descend -o json",
        "kv get a b --keys-only",
        "kv del a --from --prev",
        "kv txn --if mod(a)=1 --then put --else get",
        "kv watch a --prefix --rev 3 --events 1",
        "kv compact 17 --physical",
        "watch a --prefix --latest --fail-fast -- sh -c true",
        "lease grant 10s --id ffffffffffffffff",
        "lease keep-alive 1f --once",
        "lease ttl 1f --keys",
        "lease list",
        "queue",
        "queue list -o json",
        "queue put a b --priority 5 --delay 10s --group g --unique k --unique-for 1h --header a=b",
        "queue put a --lines --guard",
        "queue work a --jobs 4 --then b --drain --ttl 3s -- sh -c true",
        "queue work a b --in-order -- true",
        "queue take a --timeout 5m --wait 10s",
        "queue ack 1 2",
        "queue nack 1 2 --error broken --delay 0",
        "queue extend 1 2 5m",
        "queue peek a -n 3 --all",
        "queue redrive a 1 2",
        "queue reschedule 1 2 --delay 1h --force",
        "queue create a --attempts 5 --backoff 1s --jobs-max 10 --dead-max 24h",
        "queue purge a --dead",
        "queue put a b --at 2026-12-24T18:00 --priority -3",
        "queue schedule a b c --cron @daily --zone Europe/Berlin --unique k --run-missed",
        "queue schedule a b --every 30s",
        "queue unschedule a -o json",
        "kv put a b --guard",
        "kv txn --then get --guard",
        "kv next a b --lease 1f --guard",
    ];

    #[test]
    fn valid_command_lines_are_accepted() {
        for line in GOOD {
            let args = std::iter::once("conclave").chain(line.split(' '));
            if let Err(error) = Cli::try_parse_from(args) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn invalid_command_lines_are_rejected() {
        for line in [
            "",
            "lock",
            "lock deploy true",
            "elect",
            "elect primary",
            "elect primary a b",
            "elect --observe primary here",
            "elect primary here --priority -1",
            "elect primary here --preempt-after 1s",
            "elect primary here --transfer",
            "elect primary here --to there",
            "elect primary here --within 1s",
            "elect primary --to there",
            "elect primary --transfer --preempt-after 1s",
            "slots --observe",
            "slots shards --count 4",
            "slots shards --ttl 5s",
            "slots shards --observe --count 4",
            "slots shards here -- true",
            "slots shards here --count 4",
            "slots shards here --count 0 -- true",
            "slots shards here --count 4097 -- true",
            "bench election --held 5",
            "bench kv --reads 100",
            "lock deploy --wait 5s --try",
            "lock deploy --ttl never",
            "unlock deploy",
            "unlock deploy --force",
            "unlock deploy --reason maintenance",
            "dev --nodes 0",
            "dev --nodes 7",
            "dev --port 70000",
            "check-data",
            "compact all",
            "bench",
            "bench lock --clients 0",
            "locks -o yaml",
            "queue put",
            "queue put a b --lines",
            "queue put a b --header x",
            "queue put a b --unique-for 1h",
            "role grant r read",
            "role grant r read --lock a --queue b",
            "role grant r own --lock a",
            "queue work a",
            "queue work a --jobs 0 -- true",
            "queue work -- true",
            "queue pause a --for 1m",
            "queue pause a --group=",
            "queue pause a --group g --for=-1s",
            "queue resume a --group=",
            "queue limit a g",
            "queue groups a --limit 0",
            "queue groups a --limit 5 --all",
            "queue cancel",
            "queue put a b --at soon",
            "queue put a b --at 2026-12-24T18:00 --delay 1s",
            "queue schedule a b",
            "queue schedule a b --every 1m --cron @daily",
            "fly",
        ] {
            let args = std::iter::once("conclave").chain(line.split_whitespace());
            assert!(Cli::try_parse_from(args).is_err(), "{line}");
        }
    }

    #[test]
    fn endpoints_and_trailing_command_are_parsed() {
        let line = "conclave lock x --endpoints a,b -o json -- c -o d";
        let cli = Cli::try_parse_from(line.split(' ')).unwrap();
        assert_eq!(cli.global.endpoints, ["a", "b"]);
        assert_eq!(cli.global.output, Format::Json);
        let Command::Lock(lock) = cli.command else {
            panic!("not lock")
        };
        assert_eq!(lock.command, ["c", "-o", "d"]);
    }
}
