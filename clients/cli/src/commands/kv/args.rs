//! The command line of `conclave kv`, `conclave watch` and `conclave lease`.

use std::{ffi::OsString, time::Duration};

use clap::{Args, Subcommand, ValueEnum};

use super::config::args::{self as config, ExportArgs, HistoryArgs, ImportArgs, RollbackArgs};
use crate::common::{duration, failure::HELD, flags, session::Guard};

#[derive(Debug, Args)]
pub(crate) struct KvArgs {
    #[command(subcommand)]
    pub(crate) what: KvCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Write a key.
    #[command(after_help = PUT_HELP, alias = "set")]
    Put(PutArgs),
    /// Read keys.
    #[command(after_help = GET_HELP)]
    Get(GetArgs),
    /// Delete keys.
    #[command(after_help = DEL_HELP)]
    Del(DelArgs),
    /// Run a conditional transaction.
    #[command(after_help = TXN_HELP)]
    Txn(TxnArgs),
    /// Stream changes to keys.
    #[command(after_help = KV_WATCH_HELP)]
    Watch(KvWatchArgs),
    /// Put a key with the next sequence number.
    #[command(after_help = NEXT_HELP)]
    Next(NextArgs),
    /// List the changes of a key.
    #[command(after_help = config::HISTORY_HELP)]
    History(HistoryArgs),
    /// Restore a key or prefix to an earlier revision.
    #[command(after_help = config::ROLLBACK_HELP)]
    Rollback(RollbackArgs),
    /// Save a prefix as JSON, YAML or .env.
    #[command(after_help = config::EXPORT_HELP)]
    Export(ExportArgs),
    /// Load a JSON, YAML or .env file into a prefix, atomically.
    #[command(after_help = config::IMPORT_HELP)]
    Import(ImportArgs),
    /// Show which prefixes take the most space.
    #[command(after_help = USAGE_HELP)]
    Usage(UsageArgs),
    /// Compact history below a revision.
    #[command(after_help = KV_COMPACT_HELP)]
    Compact(CompactKvArgs),
}

const PUT_HELP: &str = "\
Without a VALUE, or with `-`, the value is read from stdin, until EOF, byte for byte.

Examples:
  conclave kv put config/color green
  conclave kv put config/site - < site.json
  conclave kv put online/a 10.0.0.7 --lease 3a91bc   deleted with the lease
  conclave kv put --prev -- -key -value              arguments that begin with a dash";

const GET_HELP: &str = "\
Exit code 1 if a single requested key does not exist.
Tables escape non-text bytes as \\xff; JSON encodes a non-text key or value in base64,
as key_base64 or value_base64.

Examples:
  conclave kv get config/color
  conclave kv get config/ --prefix --keys-only
  conclave kv get a m                          keys from a to m, exclusive
  conclave kv get config/color --rev 17        as it was at revision 17
  conclave kv get jobs/ --prefix --sort mod --descend --limit 10
  color=$(conclave kv get config/color --value-only)
  conclave kv get config/ --prefix -o json | jq -r '.kvs[].key'
  conclave kv get --prefix -- -key             a key that begins with a dash";

const DEL_HELP: &str = "\
Deleting a missing key is not an error. To delete several single keys at once, use
`conclave kv txn --then 'del a' --then 'del b'`.

Examples:
  conclave kv del config/color
  conclave kv del config/ --prefix --prev      show previous values
  conclave kv del a m --range                  keys from a to m, exclusive
  conclave kv del --all                        every key, with those of held locks";

const TXN_HELP: &str = "\
Conditions: WHAT(KEY) OP VALUE, where WHAT is value, version, create, mod (the
revisions of its creation and last write) or lease, and OP is =, !=, < or >.
For a missing key, all numbers are 0. All conditions must hold.
Operations: put KEY VALUE, get KEY [END], del KEY, with the options of these
commands. They are applied atomically, in order, at one revision.
Quote words with spaces; in double quotes \\n, \\t, \\\", \\\\ and \\xff are bytes.
Without --if, --then and --else, lines are read from stdin: conditions, an empty
line, operations, an empty line, else operations.

Examples:
  conclave kv txn --if 'create(leader) = 0' --then 'put leader me' --else 'get leader'
  conclave kv txn --if 'mod(balance) = 17' --then 'put balance 90' --then 'put log \"-10\"'
  printf 'value(\"color\") = \"green\"\\n\\nput color blue\\n\\nget color\\n' | conclave kv txn

Exit codes:
  73 the conditions did not hold, so the --else operations ran; or the --guard lock is lost
  64 usage   69 cluster unreachable   1 any other failure";

const KV_WATCH_HELP: &str = "\
Runs until interrupted, even across server failures: no change is missed or repeated.
If the history it needs was compacted while disconnected, it reports that and exits
with 1. To run a command for each change: conclave watch KEY -- COMMAND.

Examples:
  conclave kv watch config/ --prefix
  conclave kv watch config/color --rev 17      include changes since revision 17
  conclave kv watch jobs/ --prefix --events 1  exit after one
  conclave kv watch config/ --prefix -o json | jq -c '[.type, .key]'";

const NEXT_HELP: &str = "\
The first key of the sequence `jobs` is jobs/00000000000000000001. Each number is issued
once, even across server failures, lost responses and key deletion. A sequence cannot
share its name with a lock or election.

Examples:
  key=$(conclave kv next jobs 'resize cat.jpg')
  conclave kv next guests me --lease 3a91bc      deleted with the lease

Exit codes:
  73 the --guard lock is lost: nothing was written
  64 usage   69 cluster unreachable   1 any other failure
  75 session lost, or 128+n on signal n: the key may exist";

const USAGE_HELP: &str = "\
Sums up the keys by the next part of their name, up to a `/`, and lists the largest first.
A key counts as it does in the quota: its name, its value and 380 bytes. Earlier versions
of keys are left out, and so are jobs, which `conclave queue list` shows.
It reads all values under the prefix, in pages, so you need permission to read them.

Examples:
  conclave kv usage
  conclave kv usage /registry/ --limit 5       one level further down
  conclave kv usage -o json | jq -r '.entries[] | [.bytes, .name] | @tsv'";

const KV_COMPACT_HELP: &str = "\
Reads below this revision are then rejected; current data is kept.
`conclave compact` does the same without requiring a revision.

Example:
  conclave kv compact 100000";

#[derive(Debug, Args)]
pub(crate) struct UsageArgs {
    /// Count only the keys with this prefix.
    #[arg(value_parser = flags::bytes())]
    pub(crate) prefix: Option<OsString>,
    /// Maximum number of rows; 0 for all.
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) limit: usize,
}

/// The keys that a command reads or watches.
#[derive(Clone, Debug, Args)]
pub(crate) struct Keys {
    /// The key, or the first of a range.
    #[arg(value_parser = flags::bytes())]
    pub(crate) key: OsString,
    /// End of the range, exclusive.
    #[arg(conflicts_with_all = ["prefix", "from"], value_parser = flags::bytes())]
    pub(crate) end: Option<OsString>,
    /// All keys with this prefix.
    #[arg(long)]
    pub(crate) prefix: bool,
    /// All keys from this one on.
    #[arg(long, conflicts_with = "prefix")]
    pub(crate) from: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PutArgs {
    /// The key.
    pub(crate) key: OsString,
    /// The value; `-` for stdin.
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: Option<OsString>,
    /// Attach the key to this lease (hex ID).
    #[arg(long, value_name = "ID", value_parser = lease_id, conflicts_with = "keep_lease")]
    pub(crate) lease: Option<i64>,
    /// Keep the key's current lease.
    #[arg(long)]
    pub(crate) keep_lease: bool,
    /// Keep the current value and change only the lease.
    #[arg(long, conflicts_with = "value")]
    pub(crate) keep_value: bool,
    /// Show the previous value.
    #[arg(long)]
    pub(crate) prev: bool,
    #[command(flatten)]
    pub(crate) guard: Guard,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NextArgs {
    /// The sequence: 1 to 1,024 bytes.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
    /// The value of the key; `-` for stdin.
    #[arg(value_parser = flags::bytes(), default_value = "")]
    pub(crate) value: OsString,
    /// Attach the key to this lease (hex ID).
    #[arg(long, value_name = "ID", value_parser = lease_id)]
    pub(crate) lease: Option<i64>,
    #[command(flatten)]
    pub(crate) guard: Guard,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// As of this revision.
    #[arg(long, value_name = "REVISION")]
    pub(crate) rev: Option<i64>,
    /// Maximum number of keys.
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(crate) limit: i64,
    /// Sort field.
    #[arg(long, value_enum, value_name = "BY")]
    pub(crate) sort: Option<Sort>,
    /// Reverse the order.
    #[arg(long)]
    pub(crate) descend: bool,
    /// Omit values.
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Print only the count.
    #[arg(long, conflicts_with_all = ["keys_only", "value_only"])]
    pub(crate) count_only: bool,
    /// Print only the raw values, separated by newlines.
    #[arg(long, conflicts_with = "keys_only")]
    pub(crate) value_only: bool,
    /// Read the server's local state, which may be stale.
    #[arg(long)]
    pub(crate) serializable: bool,
}

/// The order of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sort {
    /// By key.
    Key,
    /// By the number of writes to each key.
    Version,
    /// By the revision of creation.
    Create,
    /// By the revision of the last write.
    Mod,
    /// By value.
    Value,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DelArgs {
    /// The key, or the first of a range.
    #[arg(required_unless_present = "all", value_parser = flags::bytes())]
    pub(crate) key: Option<OsString>,
    /// With --range: the end of the range, exclusive.
    #[arg(conflicts_with_all = ["prefix", "from"], value_parser = flags::bytes())]
    pub(crate) end: Option<OsString>,
    /// All keys from KEY to END.
    #[arg(long, requires = "end", conflicts_with_all = ["prefix", "from"])]
    pub(crate) range: bool,
    /// All keys with this prefix.
    #[arg(long)]
    pub(crate) prefix: bool,
    /// All keys from this one on.
    #[arg(long, conflicts_with = "prefix")]
    pub(crate) from: bool,
    /// Every key, or with --namespace every key in that.
    #[arg(long)]
    pub(crate) all: bool,
    /// Show the deleted values.
    #[arg(long)]
    pub(crate) prev: bool,
    #[command(flatten)]
    pub(crate) guard: Guard,
}

#[derive(Debug, Args)]
pub(crate) struct TxnArgs {
    /// A condition; repeatable.
    #[arg(long = "if", value_name = "CONDITION")]
    pub(crate) conditions: Vec<OsString>,
    /// Operation to run if all conditions hold; repeatable.
    #[arg(long, value_name = "OPERATION")]
    pub(crate) then: Vec<OsString>,
    /// Operation to run otherwise; repeatable.
    #[arg(long = "else", value_name = "OPERATION")]
    pub(crate) otherwise: Vec<OsString>,
    /// Exit with this code if the conditions do not hold.
    #[arg(long, value_name = "CODE", default_value_t = HELD)]
    pub(crate) conflict_exit_code: u8,
    #[command(flatten)]
    pub(crate) guard: Guard,
}

/// Which changes to watch.
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchOptions {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// Start at this revision; default: new changes only.
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    pub(crate) rev: Option<i64>,
    /// Include the previous value with each change.
    #[arg(long)]
    pub(crate) prev: bool,
    /// Only writes.
    #[arg(long, conflicts_with = "deletes_only")]
    pub(crate) puts_only: bool,
    /// Only deletions.
    #[arg(long)]
    pub(crate) deletes_only: bool,
    /// Exit after this many changes.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) events: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct KvWatchArgs {
    #[command(flatten)]
    pub(crate) watched: WatchOptions,
}

#[derive(Debug, Args)]
pub(crate) struct CompactKvArgs {
    /// The lowest revision that stays readable.
    pub(crate) revision: i64,
    /// Wait until the server has removed the old versions.
    #[arg(long)]
    pub(crate) physical: bool,
}

pub(crate) const WATCH_HELP: &str = "\
The command runs once per change, sequentially and in order. Changes that arrive
while it runs are queued; none is skipped, however long it takes, unless the history
is compacted (exit code 1). With --latest, only the last queued change of each key is
processed, which suits commands that synchronize state.
The raw value is passed on stdin. Environment variables set for the command:
  CONCLAVE_EVENT       put or delete
  CONCLAVE_KEY, CONCLAVE_VALUE
  CONCLAVE_REVISION    of the change
  CONCLAVE_CREATE_REVISION, CONCLAVE_VERSION
                       of the key; 0 if it was deleted
  CONCLAVE_LEASE       of the key, in hexadecimal; not set if it has none
  CONCLAVE_PREV_VALUE  the previous value, with --prev
A variable cannot hold NUL bytes or more than 64 KiB. At such a change, this stops with
an error. With --stdin, the key and the new value are just left unset.
A failed command is reported on stderr and the watch continues, unless --fail-fast is
set. The command runs in its own process group, receives the signals sent to
`conclave watch`, and is killed with it. It is finished once all its descendants exit,
including background processes: start daemons with `setsid`.

Examples:
  conclave watch config/site -- ./reload.sh
  conclave watch config/ --prefix --latest --puts-only --stdin -- sh -c 'cat > /etc/app/${CONCLAVE_KEY##*/}'
  conclave watch jobs/ --prefix --puts-only --fail-fast -- ./work.sh
  conclave watch --latest -- -key -- ./reload.sh      a key that begins with a dash

Exit codes:
  1 history compacted, or another error   64 usage   69 cluster unreachable
  with --fail-fast, the command's exit code, or 128+n if killed by signal n
  126, 127 command not executable, not found";

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    pub(crate) watched: WatchOptions,
    /// Keep only the last change of each key while the command runs.
    #[arg(long)]
    pub(crate) latest: bool,
    /// Exit with the command's exit code if it fails.
    #[arg(long)]
    pub(crate) fail_fast: bool,
    /// The command reads the value from stdin, so it also runs if a variable cannot be set.
    #[arg(long)]
    pub(crate) stdin: bool,
    /// Command to run for each change.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct LeaseArgs {
    #[command(subcommand)]
    pub(crate) what: LeaseCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Create a lease.
    #[command(
        after_help = "Prints the lease ID in hexadecimal, as all commands expect it. Attach keys with\n`conclave kv put KEY VALUE --lease ID`. If not renewed within its TTL, the lease\nexpires and its keys are deleted.\n\nExample:\n  id=$(conclave lease grant 60s -o json | jq -r .lease_id)"
    )]
    Grant(GrantArgs),
    /// Revoke a lease and delete its keys.
    #[command(after_help = "Example:\n  conclave lease revoke 3a91bc")]
    Revoke(LeaseId),
    /// Renew a lease until interrupted.
    #[command(
        after_help = "A line is printed for each change: active, suspect (renewals fail), lost.\nExit code 75 if the lease is lost.\n\nExamples:\n  conclave lease keep-alive 3a91bc\n  conclave lease keep-alive 3a91bc --once"
    )]
    KeepAlive(KeepAliveArgs),
    /// Show a lease's remaining TTL.
    #[command(
        after_help = "Exit code 1 if there is no such lease.\n\nExample:\n  conclave lease ttl 3a91bc --keys"
    )]
    Ttl(TtlArgs),
    /// List all leases.
    #[command(
        after_help = "Sessions are leases, too; `conclave sessions` shows details.\n\nExample:\n  conclave lease list -o json | jq -r '.leases[].lease_id'"
    )]
    List,
}

#[derive(Debug, Args)]
pub(crate) struct GrantArgs {
    /// Time to live, in whole seconds; at least the cluster's minimum.
    #[arg(value_parser = duration::parse_hold)]
    pub(crate) ttl: Duration,
    /// Lease ID, in hexadecimal; generated by default.
    #[arg(long, value_name = "ID", value_parser = lease_id)]
    pub(crate) id: Option<i64>,
}

#[derive(Debug, Args)]
pub(crate) struct LeaseId {
    /// Lease ID, in hexadecimal.
    #[arg(value_parser = lease_id)]
    pub(crate) id: i64,
}

#[derive(Debug, Args)]
pub(crate) struct KeepAliveArgs {
    #[command(flatten)]
    pub(crate) lease: LeaseId,
    /// Renew once and exit.
    #[arg(long)]
    pub(crate) once: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TtlArgs {
    #[command(flatten)]
    pub(crate) lease: LeaseId,
    /// Also list attached keys.
    #[arg(long)]
    pub(crate) keys: bool,
}

/// Parses a lease ID: 64 bits in hexadecimal.
fn lease_id(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    let id = u64::from_str_radix(digits, 16);
    id.map(u64::cast_signed)
        .map_err(|_| "a lease ID must be 1 to 16 hexadecimal digits".to_owned())
}
