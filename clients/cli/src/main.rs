//! The `conclave` binary: the server and its command-line client.
//!
//! Each module imports only from those listed after it:
//!
//! - `cli`: parses the command line.
//! - `commands`: the arguments, help and implementation of each subcommand.
//! - `child`: runs and supervises user commands.
//! - `common`: connections, value parsing, output and exit codes.

mod child;
mod cli;
mod commands;
mod common;

use std::{env, ffi::OsString, process::ExitCode, time::Duration};

use clap::{CommandFactory as _, error::ErrorKind};

use crate::{
    child::watchdog,
    cli::{Cli, Command, dashes, etcd_forms, hints, man},
    commands::{
        barrier, bench, callers, certs, check_data, compact, counter, dev, elect, gateway, history,
        kv, lease, list, lock, locks, member, postgres, queue, readiness,
        serve::{self, settings},
        service, slots, snapshot, status, tso, unlock, users, watch,
    },
    common::{
        failure::{Failure, UNREACHABLE, USAGE},
        global::Global,
        namespace, output,
        runtime::run,
    },
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let args: Vec<OsString> = env::args_os().collect();
    let serve = etcd_forms::as_serve(&args);
    let is_server = serve.is_some();
    let args = match serve {
        Some(args) => settings::prepare(args, env::vars_os()),
        None => Ok(args),
    };
    let result = args.and_then(|args| match etcd_forms::parse(&args) {
        Ok(cli) => dispatch(cli),
        Err(error) if is_server && error.use_stderr() => Err(settings::in_one_line(&error)),
        Err(error) => explain(&error),
    });
    match result {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            output::report_failure(&failure.message);
            ExitCode::from(failure.code)
        }
    }
}

fn dispatch(cli: Cli) -> Result<u8, Failure> {
    let Cli { command, global } = cli;
    if let Some(hint) = hints::verb_as_name(&command) {
        output::report_line(&hint);
    }
    namespace::set(global.namespace.clone());
    let call = Call {
        limit: global.command_timeout.filter(|_| command.is_short()),
        global: global.clone(),
    };
    match command {
        Command::Serve(args) => serve::run(*args, global),
        Command::Gateway(args) => run(gateway::run(args, global)),
        Command::Dev(args) => run(dev::run(args)),
        Command::Lock(args) => call.run(lock::run(args, global)),
        Command::Unlock(args) => call.run(unlock::run(args, global)),
        Command::Locks(args) => call.run(locks::run(args, global)),
        Command::Elect(args) => call.run(elect::run(args, global)),
        Command::Elections(args) => call.run(list::elections(args, global)),
        Command::Slots(args) => call.run(slots::run(args, global)),
        Command::Counter(args) => call.run(counter::run(args, global)),
        Command::Barrier(args) => call.run(barrier::wait(args, global)),
        Command::Barriers => call.run(barrier::list(global)),
        Command::Tso(args) => call.run(tso::run(args, global)),
        Command::Queue(args) => call.run(queue::run(args, global)),
        Command::Postgres(args) => call.run(postgres::run(args, global)),
        Command::Service(args) => call.run(service::run(args, global)),
        Command::Sessions => call.run(list::sessions(global)),
        Command::Callers => call.run(callers::run(global)),
        Command::History(args) => call.run(history::run(args, global)),
        Command::Status { check: false } => run(within(call.limit, status::run(global))),
        Command::Status { check: true } => run(within(call.limit, readiness::check(global))),
        Command::Member(args) => call.run(member::run(args, global)),
        Command::Snapshot(args) => {
            serve::fail_at_size_limit()?;
            call.run(snapshot::run(args, global))
        }
        Command::Compact(args) => call.run(compact::run(args, global)),
        Command::Disarm => call.run(compact::disarm(global)),
        Command::Kv(args) => call.run(kv::run(args, global)),
        Command::Lease(args) => call.run(lease::run(args, global)),
        Command::Watch(args) => call.run(watch::run(args, global)),
        Command::Auth(args) => call.run(users::auth(args, global)),
        Command::User(args) => call.run(users::user(args, global)),
        Command::Role(args) => call.run(users::role(args, global)),
        Command::Certs(args) => certs::run(&args),
        Command::CheckData(args) => check_data::run(&args, &global),
        Command::Bench(args) => call.run(bench::run(args, global)),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "conclave", &mut script);
            output::bytes(&script)?;
            Ok(0)
        }
        Command::ManPages { directory } => man::run(&directory),
        Command::Watchdog => watchdog::run(),
    }
}

/// Settings for running a client command.
struct Call {
    limit: Option<Duration>,
    global: Global,
}

impl Call {
    /// Runs the command. If the cluster is unavailable, queries the servers for the reason.
    fn run(&self, work: impl Future<Output = Result<u8, Failure>>) -> Result<u8, Failure> {
        let work = Box::pin(work);
        run(within(self.limit, async {
            match work.await {
                Err(failure) if failure.code == UNREACHABLE => {
                    Err(readiness::explain(failure, &self.global).await)
                }
                result => result,
            }
        }))
    }
}

async fn within(
    limit: Option<Duration>,
    work: impl Future<Output = Result<u8, Failure>>,
) -> Result<u8, Failure> {
    let result = tokio::time::timeout(limit.unwrap_or(Duration::MAX), work).await;
    let late = "--command-timeout expired; a change may still take effect";
    result.unwrap_or_else(|_| Err(Failure::new(UNREACHABLE, late)))
}

/// Prints help to stdout, and usage errors to stderr with exit code 64.
fn explain(error: &clap::Error) -> Result<u8, Failure> {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            output::text(&dashes::rendered(error))?;
            Ok(0)
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            output::report_verbatim(&dashes::rendered(error));
            Ok(USAGE)
        }
        _ => {
            let text = dashes::rendered(error);
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            output::report_lines(text.trim_end());
            Ok(USAGE)
        }
    }
}
