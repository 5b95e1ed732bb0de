//! The command line of `conclave kv history`, `rollback`, `export` and `import`.

use std::{ffi::OsString, path::PathBuf};

use clap::{Args, ValueEnum, value_parser};

use crate::common::{flags, session::Guard};

pub(crate) const HISTORY_HELP: &str = "\
Lists writes and deletions, newest first. History reaches back to the last compaction;
the server's --auto-compaction-retention controls how far that is.
Exit code 1 if no change is found.

Examples:
  conclave kv history config/color
  conclave kv history config/color --limit 100 --rev 4711   changes up to revision 4711
  conclave kv history config/color -o json | jq -r '.events[].value'";

pub(crate) const ROLLBACK_HELP: &str = "\
Writes the value that the key had at the revision as a new revision, so a rollback can
itself be undone. If another client writes the key at the same time, nothing is changed
and the exit code is 1. With --prefix, all keys change in one transaction, and keys that
are or were bound to a lease are skipped.

Examples:
  conclave kv rollback config/color --rev 17
  conclave kv rollback config/ --prefix --rev 17 --prune --dry-run";

pub(crate) const EXPORT_HELP: &str = "\
Writes all keys at one revision, without the prefix. Keys that are bound to a lease are
omitted. YAML can hold any key and value, JSON any value, and .env only text.
A FILE is replaced atomically; a new one is readable only by you.

Examples:
  conclave kv export config/ > config.json
  conclave kv export config/ config.yaml --rev 17
  conclave kv export config/ --format env
  conclave kv export staging/ | conclave kv import prod/ - --dry-run";

pub(crate) const IMPORT_HELP: &str = "\
All changes are made in one transaction, or none. Keys that already have their value are
not written, except for one if all changes are deletions.
At most 4,000 keys can change, within the server's --max-request-bytes. --in-steps lifts
both limits, but is not atomic.
Values keep their text: 01, no, null and $HOME are not interpreted. Nested maps and lists
become keys such as db/hosts/0. A list replaces the stored list, so the keys of its former
items are deleted. Files may be UTF-8 or UTF-16.

Examples:
  conclave kv import config/ config.yaml --dry-run
  conclave kv import config/ config.yaml --prune     make the prefix match the file
  conclave kv import app/ .env
  ./render.sh | conclave kv import config/ - --format yaml

Exit codes:
  64 usage, an invalid file, or too many changes   73 the --guard lock is lost
  69 cluster unreachable; it is safe to run the import again   1 any other failure";

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// The key.
    #[arg(value_parser = flags::bytes())]
    pub(crate) key: OsString,
    /// Maximum number of changes; 0 for all.
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) limit: usize,
    /// Ignore changes after this revision.
    #[arg(long, value_name = "REVISION", value_parser = value_parser!(i64).range(1..))]
    pub(crate) rev: Option<i64>,
}

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// The key.
    #[arg(value_parser = flags::bytes())]
    pub(crate) key: OsString,
    /// The revision to restore; see `conclave kv history`.
    #[arg(long, value_name = "REVISION", value_parser = value_parser!(i64).range(1..))]
    pub(crate) rev: i64,
    /// All keys with this prefix.
    #[arg(long, conflicts_with = "keep_lease")]
    pub(crate) prefix: bool,
    /// Delete keys that did not exist at the revision.
    #[arg(long)]
    pub(crate) prune: bool,
    #[command(flatten)]
    pub(crate) write: WriteOptions,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The prefix, such as `config/`; '' for all keys.
    #[arg(value_parser = flags::bytes())]
    pub(crate) prefix: OsString,
    /// The file to write; `-` for stdout.
    #[arg(default_value = "-")]
    pub(crate) file: PathBuf,
    /// File format; by default from the file name, or else JSON.
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) format: Option<FileFormat>,
    /// As of this revision.
    #[arg(long, value_name = "REVISION", value_parser = value_parser!(i64).range(1..))]
    pub(crate) rev: Option<i64>,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The prefix to add to each key, such as `config/`; '' for none.
    #[arg(value_parser = flags::bytes())]
    pub(crate) prefix: OsString,
    /// The file to read; `-` for stdin.
    pub(crate) file: PathBuf,
    /// File format; by default from the file name, or else JSON.
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) format: Option<FileFormat>,
    /// Import only this document of a YAML file with several, counted from 1.
    #[arg(long, value_name = "N", value_parser = flags::positive)]
    pub(crate) document: Option<u32>,
    /// Delete keys with the prefix that are not in the file, unless they are bound to a lease.
    #[arg(long)]
    pub(crate) prune: bool,
    #[command(flatten)]
    pub(crate) write: WriteOptions,
}

/// The options that imports and rollbacks share.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WriteOptions {
    /// List the changes without making them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Use several transactions, for any number of changes. Readers may see only some of them.
    #[arg(long)]
    pub(crate) in_steps: bool,
    /// Allow --prune with an empty prefix and no namespace.
    #[arg(long, requires = "prune")]
    pub(crate) all: bool,
    /// Allow changing a key that is bound to a lease; it keeps the lease.
    #[arg(long)]
    pub(crate) keep_lease: bool,
    #[command(flatten)]
    pub(crate) guard: Guard,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum FileFormat {
    Json,
    #[value(alias = "yml")]
    Yaml,
    #[value(aliases = [".env", "dotenv"])]
    Env,
}
