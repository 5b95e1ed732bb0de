//! `conclave auth apply`: makes the cluster's users and roles match a file.

use std::{collections::BTreeSet, path::PathBuf};

use clap::Args;
use conclave_client::{Client, Error, Users};
use serde_json::{Value, json};

use super::{
    ROOT, caller, file,
    plan::{self, Accounts, User},
    when_available,
};
use crate::common::{
    failure::{Failure, GENERAL, USAGE},
    global::Global,
    namespace,
    output::{self, Format, plain},
};

pub(super) const HELP: &str = "\
Each listed role gets exactly its grants, and each listed user exactly its roles. A grant takes the
flags of `role grant` as keys. The command waits for the cluster, and never changes root.
If the cluster has other users, it names them and exits with 1, unless it has --prune or --keep-others.

Example:
  conclave auth apply users.yaml --prune --dry-run

with this users.yaml:
  roles:
    mail:
      - {access: readwrite, queue: mail}
      - {access: read, prefix: config/}
  users:
    mailer:
      roles: [mail]
      password-env: MAILER_PASSWORD   # or password-file, relative to this file";

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    /// The file, or - for stdin.
    file: PathBuf,
    /// Also delete the users and roles that the file does not list.
    #[arg(long)]
    prune: bool,
    /// Leave those alone. Without this flag or --prune, such users make the command fail.
    #[arg(long, conflicts_with = "prune")]
    keep_others: bool,
    /// Only print the changes.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(args: &ApplyArgs, client: &Client, global: &Global) -> Result<u8, Failure> {
    namespace::forbid("permissions take full keys and names")?;
    let invalid =
        |problem| Failure::new(USAGE, plain(&format!("{}: {problem}", args.file.display())));
    let declared = file::read(&args.file, args.prune).map_err(invalid)?;
    let users = &client.users();
    let mut made: Vec<Value> = Vec::new();
    // After an interruption, only a new comparison shows what is left to do.
    let (is_enabled, others) = when_available(async || {
        let is_enabled = users.is_enabled().await?;
        let mut current = read(users).await?;
        if is_enabled {
            try_passwords(users, &mut current, &declared).await?;
        }
        let mut changes = plan::changes(&current, &declared, args.prune);
        if is_enabled {
            caller::protect(&mut changes, &current, client, &global.access).await?;
        }
        for change in changes {
            if !args.dry_run {
                change.make(users).await?;
            }
            made.push(change.json());
            if global.output == Format::Table {
                // Broken output must not leave the work half done. The summary reports it.
                output::text(&format!("{}\n", change.text())).ok();
            }
        }
        let others = current
            .users
            .keys()
            .filter(|it| !declared.users.contains_key(*it));
        Ok((is_enabled, Vec::from_iter(others.cloned())))
    })
    .await?;
    if !is_enabled {
        output::report_line("authentication is disabled, so every client still has full access");
    }
    summarize(&made, args.dry_run, global.output)?;
    if args.prune || args.keep_others || others.is_empty() {
        return Ok(0);
    }
    let message = format!(
        "these users are not in the file, and keep their access: {}; delete them with --prune, or add \
         --keep-others",
        others.join(", ")
    );
    Err(Failure::new(GENERAL, message))
}

async fn read(users: &Users) -> Result<Accounts, Error> {
    let mut accounts = Accounts::default();
    for name in users.roles().await?.into_iter().filter(|it| it != ROOT) {
        let permissions = users.permissions(&name).await?.into_iter();
        let grants = permissions.map(|it| ((it.key.into(), it.end.into()), it.access));
        accounts.roles.insert(name, grants.collect());
    }
    for name in users.list().await?.into_iter().filter(|it| it != ROOT) {
        let roles = BTreeSet::from_iter(users.roles_of(&name).await?);
        let password = None;
        accounts.users.insert(name, User { roles, password });
    }
    Ok(accounts)
}

/// Notes the declared passwords that already work, since setting one again would end its logins.
async fn try_passwords(
    users: &Users,
    current: &mut Accounts,
    declared: &Accounts,
) -> Result<(), Error> {
    for (name, user) in &mut current.users {
        if let Some(password) = declared.users.get(name).and_then(|it| it.password.as_ref()) {
            let works = users.has_password(name, password).await?.ok_or_else(|| {
                refusal(format!(
                    "user `{name}` was added with --no-password; delete it first"
                ))
            })?;
            user.password = works.then(|| password.clone());
        }
    }
    Ok(())
}

pub(super) fn refusal(message: String) -> Error {
    let reason = "INVALID_ARGUMENT".to_owned();
    Error::InvalidArgument { reason, message }
}

fn summarize(changes: &[Value], dry_run: bool, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => output::json(&json!({ "changes": changes, "dry_run": dry_run }))?,
        Format::Table if changes.is_empty() => output::text("nothing to change\n")?,
        Format::Table if dry_run => output::text("this was a dry run; nothing has changed\n")?,
        Format::Table => output::text("applied\n")?,
    }
    Ok(())
}
