//! How `conclave serve` founds a cluster, and with `--members` how it joins one by itself.

use std::{ffi::OsString, fs, path::PathBuf};

use clap::{ArgAction, Args};
use conclave_server::{
    options::Options,
    server::{
        ServerError,
        formation::{self, Plan, parse_location},
        shutdown::Shutdown,
    },
};
use jiff::civil::Date;

use super::{ServeArgs, exit_codes::Retry};
use crate::common::{
    allocator,
    connect::login,
    failure::{Failure, USAGE},
    global::Global,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct MembersArgs {
    /// All servers with their peer URLs, the same on each. One without data joins the others, or
    /// replaces its former self; if all are empty, the first founds the cluster.
    #[arg(long, value_delimiter = ',', value_name = "NAME=URL,...")]
    pub(crate) members: Vec<String>,
    /// Found the cluster from this snapshot file or s3:// URL. With a * in the file name, from the
    /// newest match, or empty if its folder has no snapshots.
    #[arg(long, requires = "members", value_name = "LOCATION", value_parser = parse_location)]
    restore_from: Option<String>,
    /// Restore it even if its cluster had no member with a name and address of --members, as for staging.
    #[arg(long, requires = "restore_from")]
    restore_foreign: bool,
    /// Found no empty cluster while --snapshot-dir or the folder of --restore-from has snapshots.
    /// Set it to false if several clusters share that folder.
    #[arg(long, action = ArgAction::Set, require_equals = true, default_value_t = true, value_name = "BOOL")]
    restore_strict: bool,
    /// A file outside of the data volume, which the server creates once it has served. While it exists,
    /// no empty cluster is founded.
    #[arg(long, value_name = "FILE")]
    pub(super) has_run_file: Option<PathBuf>,
    /// On this day, such as 2027-01-31, found an empty cluster despite backups and --has-run-file.
    #[arg(long, value_name = "DATE")]
    found_empty: Option<Date>,
    /// Found the cluster with authentication enabled. Needs CONCLAVE_USER=root and CONCLAVE_PASSWORD.
    #[arg(long)]
    create_root: bool,
    /// Like --create-root with this password; for `ETCD_ROOT_PASSWORD` of Bitnami's image.
    #[arg(long, hide = true)]
    root_password: Option<String>,
    /// Likewise, for `ETCD_ROOT_PASSWORD_FILE`.
    #[arg(long, hide = true)]
    root_password_file: Option<OsString>,
    /// Found an empty cluster at revision 1, for clients that keep revisions in 32 bits. Its tokens
    /// then repeat those of any earlier cluster.
    #[arg(long)]
    keep_revisions: bool,
    /// Join again after `member remove`, for a list that is known to be current.
    #[arg(long, requires = "members")]
    rejoin: bool,
    /// After a restore or a forced start at other addresses: this cluster replaces the old one, and so
    /// takes over its backups and its relays.
    #[arg(long)]
    pub(super) keep_founding: bool,
    /// With --force-new-cluster: grant at once, since no client of the old cluster holds anything.
    #[arg(long)]
    pub(super) former_holders_stopped: bool,
}

impl MembersArgs {
    pub(super) fn creates_root(&self) -> bool {
        self.create_root || self.root_password.is_some() || self.root_password_file.is_some()
    }

    /// The user and password with which the server founds or joins a cluster.
    fn login(&self, global: &Global, retry: Retry) -> Result<Option<(String, String)>, Failure> {
        if let Some((user, Some(password))) = login(&global.access) {
            return Ok(Some((user.to_owned(), password)));
        }
        let password = match &self.root_password_file {
            Some(file) => {
                retry.check_file("root-password-file", Some(file))?;
                let text = fs::read_to_string(file).map_err(|error| {
                    let message = format!("--root-password-file {}: {error}", file.display());
                    Failure::new(USAGE, message)
                })?;
                Some(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            None => self.root_password.clone(),
        };
        Ok(password.map(|it| ("root".to_owned(), it)))
    }
}

/// Runs a server with `--members` until it is stopped.
pub(super) fn run(options: &Options, plan: &Plan, exit_to_retry: bool) -> Result<(), Failure> {
    allocator::purge_in_background();
    let served = formation::run(options, plan, Shutdown::on_signals());
    served.map_err(|failed| match failed.error {
        // The two lists have the same rules.
        ServerError::Options(error) => Failure::new(
            USAGE,
            error.to_string().replace("--initial-cluster", "--members"),
        ),
        error => Retry(exit_to_retry && !failed.was_member).failure(error),
    })
}

pub(super) fn plan(args: &ServeArgs, global: &Global) -> Result<Plan, Failure> {
    let given = args.formation.clone();
    let plan = Plan {
        members: given.members,
        restore_from: given.restore_from,
        restores_foreign: given.restore_foreign,
        is_strict: given.restore_strict,
        found_empty: given.found_empty,
        rejoins: given.rejoin,
        keeps_revisions: given.keep_revisions,
        login: args.formation.login(global, Retry(args.exit_to_retry))?,
        discovers: args.discovery.is_given() || args.srv.domain().is_some(),
        must_join: !args.join.is_empty(),
    };
    let is_root =
        |(user, password): &(String, String)| user == "root" && (1..=72).contains(&password.len());
    if args.formation.creates_root() && !plan.login.as_ref().is_some_and(is_root) {
        let problem = if given.create_root {
            "--create-root needs CONCLAVE_USER=root, and a CONCLAVE_PASSWORD of 1 to 72 bytes"
        } else {
            "ETCD_ROOT_PASSWORD must have 1 to 72 bytes, and CONCLAVE_USER may name only root"
        };
        return Err(Failure::new(USAGE, problem));
    }
    Ok(plan)
}
