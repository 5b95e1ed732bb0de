//! `conclave user`, `role` and `auth`: authentication and access control.

mod apply;
mod caller;
mod change;
mod file;
mod plan;
mod wildcards;

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::ffi::OsStringExt as _,
    time::Duration,
};

use clap::{Args, Subcommand, ValueEnum};
use conclave_client::{Access, Error, KeyRange, Permission, Resource, Users};
use conclave_server::options::RootPassword;
use serde_json::{Value, json};

use crate::common::{
    connect::{builder, connect},
    failure::{Failure, USAGE},
    global::Global,
    namespace,
    output::{self, Format},
    password::password,
};

/// The user and the role that have full access.
const ROOT: &str = "root";

pub(crate) const AUTH_HELP: &str = "\
While authentication is disabled, access is unrestricted. Create the root user, which has
full access, then enable it. Clients without credentials are rejected immediately, so
configure them first with --user, or CONCLAVE_USER and CONCLAVE_PASSWORD.

Example:
  conclave user add root
  conclave user grant root root
  conclave auth enable

The same for a script, which can run it any number of times:
  CONCLAVE_USER=root CONCLAVE_PASSWORD=... conclave auth enable --create-root";

pub(crate) const USER_HELP: &str = "\
Passwords are prompted for, or read from the first line of stdin.

Examples:
  conclave user add alice
  conclave user grant alice mail-workers
  conclave user list";

pub(crate) const ROLE_HELP: &str = "\
A role grants its users read or write permissions. Write permission on a queue allows
enqueuing and claiming jobs. A lock permission also covers nested locks: `a` covers `a/b`.

Examples:
  conclave role add mail-workers
  conclave role grant mail-workers readwrite --queue mail
  conclave role grant mail-workers readwrite --lock mail
  conclave role grant mail-workers read --prefix config/
  conclave role show mail-workers";

#[derive(Debug, Args)]
pub(crate) struct AuthArgs {
    #[command(subcommand)]
    what: AuthCommand,
}

#[derive(Debug, Subcommand)]
enum AuthCommand {
    /// Enable authentication.
    Enable {
        /// First wait for the cluster, and give it the user root with the password of --password. If
        /// authentication is already enabled, only check that password.
        #[arg(long)]
        create_root: bool,
    },
    /// Disable authentication.
    Disable,
    /// Show authentication status.
    Status,
    /// Make users and roles match a YAML file.
    #[command(after_help = apply::HELP)]
    Apply(apply::ApplyArgs),
}

#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    #[command(subcommand)]
    what: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Add a user.
    Add {
        /// Username. NAME:PASSWORD also sets the password, which then shows in the process list.
        name: String,
        /// Authenticate by certificate only.
        #[arg(long)]
        no_password: bool,
    },
    /// Delete a user.
    Delete {
        /// Username.
        name: String,
    },
    /// Change a password.
    Passwd {
        /// The user.
        name: String,
    },
    /// Grant a role to a user.
    Grant {
        /// The user.
        name: String,
        /// The role.
        role: String,
    },
    /// Revoke a role from a user.
    Revoke {
        /// The user.
        name: String,
        /// The role.
        role: String,
    },
    /// List users and their roles.
    List,
}

#[derive(Debug, Args)]
pub(crate) struct RoleArgs {
    #[command(subcommand)]
    what: RoleCommand,
}

#[derive(Debug, Subcommand)]
enum RoleCommand {
    /// Add a role with no permissions.
    Add {
        /// Role name.
        role: String,
    },
    /// Delete a role and revoke it from all users.
    Delete {
        /// Role name.
        role: String,
    },
    /// Grant a permission.
    Grant {
        /// The role.
        role: String,
        /// Permission type.
        access: Kind,
        #[command(flatten)]
        to: ResourceArgs,
    },
    /// Revoke a permission.
    Revoke {
        /// The role.
        role: String,
        #[command(flatten)]
        to: ResourceArgs,
    },
    /// Show a role's permissions.
    Show {
        /// The role.
        role: String,
    },
    /// List roles.
    List,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    Read,
    Write,
    Readwrite,
}

impl From<Kind> for Access {
    fn from(kind: Kind) -> Access {
        match kind {
            Kind::Read => Access::Read,
            Kind::Write => Access::Write,
            Kind::Readwrite => Access::ReadWrite,
        }
    }
}

fn access_name(access: Access) -> &'static str {
    match access {
        Access::Read => "read",
        Access::Write => "write",
        Access::ReadWrite => "readwrite",
    }
}

/// What a permission is for.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct ResourceArgs {
    /// A lock, election or sequence, including nested ones: `a` covers `a/b`.
    #[arg(long, value_name = "NAME")]
    lock: Option<String>,
    /// A queue.
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// A batch of jobs: write to add jobs, read to wait for it.
    #[arg(long, value_name = "NAME")]
    batch: Option<String>,
    /// A barrier.
    #[arg(long, value_name = "NAME")]
    barrier: Option<String>,
    /// A counter.
    #[arg(long, value_name = "NAME")]
    counter: Option<String>,
    /// A safe point: write to pin, hold or advance it, read to show it.
    #[arg(long, value_name = "NAME")]
    safe_point: Option<String>,
    /// A job schedule.
    #[arg(long, value_name = "NAME")]
    schedule: Option<String>,
    /// One key.
    #[arg(long = "only", value_name = "KEY")]
    one: Option<OsString>,
    /// All keys with this prefix.
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Everything.
    #[arg(long)]
    everything: bool,
}

impl ResourceArgs {
    fn resource(self) -> Resource {
        let bytes = OsString::into_vec;
        let named = [
            (self.lock, lock as fn(&str) -> Resource),
            (self.queue, Resource::queue),
            (self.batch, Resource::batch),
            (self.barrier, Resource::barrier),
            (self.counter, Resource::counter),
            (self.safe_point, Resource::safe_point),
            (self.schedule, Resource::schedule),
        ];
        for (name, resource) in named {
            if let Some(name) = name {
                return resource(&name);
            }
        }
        Resource::keys(match (self.one, self.prefix) {
            (Some(key), _) => KeyRange::key(bytes(key)),
            (None, Some(prefix)) => KeyRange::prefix(bytes(prefix)),
            (None, None) => KeyRange::all(),
        })
    }
}

fn lock(name: &str) -> Resource {
    // `a/` would match only the locks nested under `a`.
    Resource::lock(name.trim_end_matches('/'))
}

pub(crate) async fn auth(args: AuthArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let users = client.users();
    match args.what {
        AuthCommand::Enable { create_root: true } => {
            let password = root_password(&global)?;
            let token = RootPassword(password.to_owned()).token();
            let from_afar = builder(&global)?.token(&token)?.connect()?;
            enable_with_root(&users, &from_afar.users(), password).await?;
        }
        AuthCommand::Enable { create_root: false } => users.enable().await?,
        AuthCommand::Disable => users.disable().await?,
        AuthCommand::Status => {}
        AuthCommand::Apply(args) => return apply::run(&args, &client, &global).await,
    }
    let is_enabled = users.is_enabled().await?;
    match global.output {
        Format::Json => output::json(&json!({ "enabled": is_enabled }))?,
        Format::Table if is_enabled => output::text("authentication is enabled\n")?,
        Format::Table => output::text("authentication is disabled\n")?,
    }
    Ok(0)
}

fn root_password(global: &Global) -> Result<&str, Failure> {
    let access = &global.access;
    let (Some(ROOT), Some(password)) = (access.login.as_deref(), &access.login_password) else {
        let message = "--create-root needs --user root and --password, or their variables";
        return Err(Failure::new(USAGE, message));
    };
    check_stored_password(password)?;
    Ok(password)
}

fn check_stored_password(password: &str) -> Result<(), Failure> {
    // A secret that was made from a file often has one, and nobody could type that password.
    if password.ends_with(['\n', '\r']) {
        return Err(Failure::new(USAGE, "the password ends with a line break"));
    }
    check_password(password)
}

/// Repeats until the cluster has a majority. Each attempt continues where the last one stopped.
///
/// A member may reject other hosts while the cluster has no users. It then admits `from_afar`.
async fn enable_with_root(users: &Users, from_afar: &Users, password: &str) -> Result<(), Failure> {
    let attempt = async |users: &Users| {
        if users.is_enabled().await? {
            // Only root may list the users.
            return users.list().await.map(drop);
        }
        if users.list().await?.iter().any(|name| name == ROOT) {
            users.change_password(ROOT, password).await?;
        } else {
            users.add(ROOT, Some(password)).await?;
        }
        users.grant(ROOT, ROOT).await?;
        users.enable().await
    };
    when_available(async || match attempt(users).await {
        Err(error) if error.to_string().contains("the cluster has no users") => {
            attempt(from_afar).await
        }
        result => result,
    })
    .await
}

/// Whether a user or role has changed since it was read, as through another run of the same command.
fn is_conflict(error: &Error) -> bool {
    let texts = ["name already exists", "name not found", "is not granted to"];
    texts.iter().any(|text| error.to_string().contains(text))
}

/// Repeats `attempt` while the cluster is unavailable, and after conflicts. Each attempt must first
/// read what it changes.
async fn when_available<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Failure> {
    loop {
        match attempt().await {
            Err(error) if error.is_retryable() || is_conflict(&error) => {
                output::report_line(&format!("waiting for the cluster: {error}"));
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            result => return Ok(result?),
        }
    }
}

pub(crate) async fn user(args: UserArgs, global: Global) -> Result<u8, Failure> {
    let users = connect(&global)?.users();
    match args.what {
        // The users of issuers and of SPIFFE have a colon in their names.
        UserCommand::Add {
            name,
            no_password: true,
        } => users.add(&name, None).await?,
        UserCommand::Add { name, .. } => {
            let (name, password) = match name.split_once(':') {
                // As in `spiffe://example.org/shop`, whose password would be easy to guess.
                Some((_, rest)) if rest.starts_with("//") || rest.contains(':') => {
                    let message = "a name with a colon needs --no-password; a password with one is \
                                   read from stdin";
                    return Err(Failure::new(USAGE, message));
                }
                Some((name, password)) => {
                    output::report_line(&format!(
                        "the user is `{name}`, and the rest its password"
                    ));
                    (name, password.to_owned())
                }
                None => (name.as_str(), new_password(&name)?),
            };
            check_password(&password)?;
            users.add(name, Some(&password)).await?;
        }
        UserCommand::Delete { name } => users.delete(&name).await?,
        UserCommand::Passwd { name } => {
            let password = new_password(&name)?;
            users.change_password(&name, &password).await?;
        }
        UserCommand::Grant { name, role } => users.grant(&name, &role).await?,
        UserCommand::Revoke { name, role } => users.revoke(&name, &role).await?,
        UserCommand::List => list_users(&users, global.output).await?,
    }
    Ok(0)
}

async fn list_users(users: &Users, format: Format) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for name in users.list().await? {
        let roles = users.roles_of(&name).await?;
        rows.push((name, roles));
    }
    match format {
        Format::Json => {
            let users = rows
                .iter()
                .map(|(name, roles)| json!({ "user": name, "roles": roles }));
            output::json(&json!({ "users": users.collect::<Vec<Value>>() }))?;
        }
        Format::Table => {
            let rows = rows
                .iter()
                .map(|(name, roles)| vec![output::plain(name), output::plain(&roles.join(", "))]);
            output::table(&["USER", "ROLES"], &rows.collect::<Vec<_>>())?;
        }
    }
    Ok(())
}

pub(crate) async fn role(args: RoleArgs, global: Global) -> Result<u8, Failure> {
    if matches!(
        args.what,
        RoleCommand::Grant { .. } | RoleCommand::Revoke { .. }
    ) {
        namespace::forbid("permissions take full keys and names")?;
    }
    let users = connect(&global)?.users();
    match args.what {
        RoleCommand::Add { role } => users.add_role(&role).await?,
        RoleCommand::Delete { role } => users.delete_role(&role).await?,
        RoleCommand::Grant { role, access, to } => {
            // An unset variable in a script must not grant all keys.
            if to.prefix.as_ref().is_some_and(|it| it.is_empty()) {
                let message = "--prefix is empty; to grant everything, write --everything";
                return Err(Failure::new(USAGE, message));
            }
            let resource = to.resource();
            wildcards::warn(&role, &resource);
            users.permit(&role, access.into(), &resource).await?;
        }
        RoleCommand::Revoke { role, to } => users.forbid(&role, &to.resource()).await?,
        RoleCommand::Show { role } => {
            show_permissions(&users.permissions(&role).await?, global.output)?;
        }
        RoleCommand::List => {
            let roles = users.roles().await?;
            match global.output {
                Format::Json => output::json(&json!({ "roles": roles }))?,
                Format::Table => {
                    let rows = roles.iter().map(|role| vec![output::plain(role)]);
                    output::table(&["ROLE"], &rows.collect::<Vec<_>>())?;
                }
            }
        }
    }
    Ok(0)
}

fn show_permissions(permissions: &[Permission], format: Format) -> Result<(), Failure> {
    let rows = permissions.iter().map(|permission| {
        let Permission { access, key, .. } = permission;
        (
            access_name(*access),
            output::shown(key),
            end(&permission.end),
        )
    });
    match format {
        Format::Json => {
            let rows =
                rows.map(|(access, key, end)| json!({ "access": access, "key": key, "end": end }));
            output::json(&json!({ "permissions": rows.collect::<Vec<Value>>() }))?;
        }
        Format::Table => {
            let rows = rows.map(|(access, key, end)| vec![access.to_owned(), key, end]);
            output::table(&["ACCESS", "FROM KEY", "UP TO"], &rows.collect::<Vec<_>>())?;
        }
    }
    Ok(())
}

fn end(end: &[u8]) -> String {
    match end {
        [] => "this key".to_owned(),
        [0] => "the end".to_owned(),
        end => output::shown(end),
    }
}

/// Reads a new password, with confirmation if stdin is a terminal.
fn new_password(user: &str) -> Result<String, Failure> {
    let password = password(&format!("Password for {user}: "))?;
    check_password(&password)?;
    if io::stdin().is_terminal() && self::password("Confirm password: ")? != password {
        return Err(Failure::new(USAGE, "the passwords do not match"));
    }
    Ok(password)
}

fn check_password(password: &str) -> Result<(), Failure> {
    /// bcrypt's input limit.
    const BYTES_MAX: usize = 72;
    if password.is_empty() {
        return Err(Failure::new(USAGE, "the password is empty"));
    }
    if password.len() > BYTES_MAX {
        let message = format!("a password must be at most {BYTES_MAX} bytes");
        return Err(Failure::new(USAGE, message));
    }
    Ok(())
}
