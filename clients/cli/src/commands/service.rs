//! `conclave service`: registers and lists the instances of a service.

mod check;
mod list;
mod presence;
mod register;

use clap::{Args, Subcommand};

use self::{list::ListArgs, register::RegisterArgs};
use crate::common::{failure::Failure, global::Global};

#[derive(Debug, Args)]
pub(crate) struct ServiceArgs {
    #[command(subcommand)]
    what: ServiceCommand,
}

#[derive(Debug, Subcommand)]
enum ServiceCommand {
    /// Keep an address registered, optionally while a command runs.
    #[command(after_help = register::HELP)]
    Register(RegisterArgs),
    /// List or watch the instances of a service.
    #[command(after_help = list::HELP)]
    List(ListArgs),
}

impl ServiceArgs {
    /// Whether `--command-timeout` applies.
    pub(crate) fn is_short(&self) -> bool {
        matches!(&self.what, ServiceCommand::List(list) if !list.watch)
    }
}

pub(crate) async fn run(args: ServiceArgs, global: Global) -> Result<u8, Failure> {
    match args.what {
        ServiceCommand::Register(args) => register::run(args, global).await,
        ServiceCommand::List(args) => list::run(args, global).await,
    }
}
