//! `conclave serve --members`: a server that founds or joins its cluster by itself.

use clap::Args;
use conclave_server::{
    options::Options,
    server::{
        ServerError,
        formation::{self, Plan, parse_location},
        shutdown::Shutdown,
    },
};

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
    /// newest match, or empty if there is none.
    #[arg(long, requires = "members", value_name = "LOCATION", value_parser = parse_location)]
    restore_from: Option<String>,
    /// Wait, rather than found an empty cluster, if no snapshot matches --restore-from but its folder
    /// has others.
    #[arg(long, requires = "members")]
    restore_strict: bool,
    /// Found the cluster with authentication enabled. Needs CONCLAVE_USER=root and CONCLAVE_PASSWORD.
    #[arg(long, requires = "members")]
    create_root: bool,
    /// Found an empty cluster at revision 1, for clients that keep revisions in 32 bits. Its tokens
    /// then repeat those of any earlier cluster.
    #[arg(long, requires = "members")]
    keep_revisions: bool,
}

/// Runs the server until it is stopped.
pub(super) fn run(args: ServeArgs, global: Global) -> Result<(), Failure> {
    if args.discovery.is_given() || args.srv.domain().is_some() {
        tracing::warn!("ignoring the discovery settings, since --members is set");
    }
    let plan = plan(&args, &global)?;
    allocator::purge_in_background();
    let exit_to_retry = args.exit_to_retry;
    let options = Options::from(args);
    let served = formation::run(&options, &plan, Shutdown::on_signals());
    served.map_err(|failed| match failed.error {
        // The two lists have the same rules.
        ServerError::Options(error) => Failure::new(
            USAGE,
            error.to_string().replace("--initial-cluster", "--members"),
        ),
        error => Retry(exit_to_retry && !failed.was_member).failure(error),
    })
}

fn plan(args: &ServeArgs, global: &Global) -> Result<Plan, Failure> {
    let given = args.formation.clone();
    let plan = Plan {
        members: given.members,
        restore_from: given.restore_from,
        is_strict: given.restore_strict,
        keeps_revisions: given.keep_revisions,
        creates_root: given.create_root,
        login: login(&global.access)
            .and_then(|(user, password)| Some((user.to_owned(), password?))),
        must_join: !args.join.is_empty(),
    };
    let is_root =
        |(user, password): &(String, String)| user == "root" && (1..=72).contains(&password.len());
    if plan.creates_root && !plan.login.as_ref().is_some_and(is_root) {
        let message =
            "--create-root needs CONCLAVE_USER=root, and a CONCLAVE_PASSWORD of 1 to 72 bytes";
        return Err(Failure::new(USAGE, message));
    }
    Ok(plan)
}
