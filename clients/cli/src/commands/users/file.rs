//! Reads and validates the file of `conclave auth apply`, and the passwords that it refers to.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs, io,
    path::{Path, PathBuf},
};

use clap::ValueEnum as _;
use conclave_client::{Access, KeyRange, Resource};
use serde::Deserialize;

use super::{
    Kind, ROOT, check_stored_password, lock,
    plan::{Accounts, Grants, User, union},
    wildcards,
};
use crate::common::failure::in_one_line;

const BYTE_ORDER_MARK: char = '\u{feff}';
const GRANT_FORM: &str = "a grant needs `access` and exactly one of lock, queue, batch, barrier, \
    counter, safe-point, schedule, only, prefix and `everything: true`";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    roles: Option<BTreeMap<String, Option<Vec<GrantEntry>>>>,
    users: Option<BTreeMap<String, Option<UserEntry>>>,
}

type GrantEntry = BTreeMap<String, Option<String>>;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct UserEntry {
    roles: Option<BTreeSet<String>>,
    password_file: Option<PathBuf>,
    password_env: Option<String>,
}

/// Reads `path`, or stdin for `-`. In the result, each role of a user is declared or is `root`.
pub(super) fn read(path: &Path, prune: bool) -> Result<Accounts, String> {
    let Document { roles, users } = parse(path)?;
    // Half a file would delete everybody.
    if prune && (roles.is_none() || users.is_none()) {
        return Err("--prune needs both `roles` and `users`; write `{}` for none".to_owned());
    }
    let mut accounts = Accounts::default();
    for (name, entries) in roles.unwrap_or_default() {
        let grants = check_name(&name).and_then(|()| grants(&name, entries.unwrap_or_default()));
        let grants = grants.map_err(|problem| format!("role `{name}`: {problem}"))?;
        accounts.roles.insert(name, grants);
    }
    for (name, entry) in users.unwrap_or_default() {
        let user =
            check_name(&name).and_then(|()| user(entry.unwrap_or_default(), &accounts, path));
        let user = user.map_err(|problem| format!("user `{name}`: {problem}"))?;
        accounts.users.insert(name, user);
    }
    Ok(accounts)
}

fn parse(path: &Path) -> Result<Document, String> {
    let text = if path == Path::new("-") {
        io::read_to_string(io::stdin())
    } else {
        fs::read_to_string(path)
    };
    let text = text.map_err(|error| error.to_string())?;
    let document: Option<Document> =
        serde_saphyr::from_str(text.trim_start_matches(BYTE_ORDER_MARK)).map_err(in_one_line)?;
    document.ok_or_else(|| "the file is empty".to_owned())
}

fn check_name(name: &str) -> Result<(), String> {
    match name {
        "" => Err("the name is empty".to_owned()),
        ROOT => Err("it cannot be declared; see `conclave help auth`".to_owned()),
        _ => Ok(()),
    }
}

fn grants(role: &str, entries: Vec<GrantEntry>) -> Result<Grants, String> {
    let mut grants = Grants::new();
    for entry in entries {
        let (access, resource) = grant(entry)?;
        wildcards::warn(role, &resource);
        let (key, end) = resource.into_bounds();
        let granted = grants.entry((key.into(), end.into())).or_insert(access);
        *granted = union(*granted, access);
    }
    Ok(grants)
}

fn grant(mut entry: GrantEntry) -> Result<(Access, Resource), String> {
    let access = entry.remove("access").flatten().ok_or(GRANT_FORM)?;
    let access = Kind::from_str(&access, true)
        .map_err(|_| format!("access must be read, write or readwrite, not `{access}`"))?;
    let (kind, name) = entry
        .pop_first()
        .filter(|_| entry.is_empty())
        .ok_or(GRANT_FORM)?;
    let name = name.unwrap_or_default();
    let resource = match kind.as_str() {
        // An unset variable in a template must not grant all keys.
        _ if name.is_empty() => return Err(format!("`{kind}` is empty")),
        "lock" => lock(&name),
        "queue" => Resource::queue(&name),
        "batch" => Resource::batch(&name),
        "barrier" => Resource::barrier(&name),
        "counter" => Resource::counter(&name),
        "safe-point" => Resource::safe_point(&name),
        "schedule" => Resource::schedule(&name),
        "only" => Resource::keys(KeyRange::key(name)),
        "prefix" => Resource::keys(KeyRange::prefix(name)),
        "everything" if name.eq_ignore_ascii_case("true") => Resource::keys(KeyRange::all()),
        _ => return Err(format!("{GRANT_FORM}, not `{kind}: {name}`")),
    };
    Ok((access.into(), resource))
}

fn user(entry: UserEntry, declared: &Accounts, path: &Path) -> Result<User, String> {
    let roles = entry.roles.unwrap_or_default();
    let is_unknown = |role: &&String| *role != ROOT && !declared.roles.contains_key(*role);
    if let Some(role) = roles.iter().find(is_unknown) {
        return Err(format!("the role `{role}` is not declared"));
    }
    let password = match (entry.password_file, entry.password_env) {
        (None, None) => None,
        (Some(file), None) => Some(read_password(&path.with_file_name(file))?),
        // The name is not shown, since a template may have expanded it to the password.
        (None, Some(name)) => {
            Some(env::var(name).map_err(|_| "the variable of password-env is unset or not UTF-8")?)
        }
        (Some(_), Some(_)) => return Err("give password-file or password-env, not both".to_owned()),
    };
    if let Some(password) = &password {
        check_stored_password(password).map_err(|failure| failure.message)?;
    }
    Ok(User { roles, password })
}

fn read_password(file: &Path) -> Result<String, String> {
    let text = fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let line = text
        .trim_start_matches(BYTE_ORDER_MARK)
        .trim_end_matches(['\n', '\r']);
    if line.contains('\n') {
        Err(format!("{} has several lines", file.display()))
    } else {
        Ok(line.to_owned())
    }
}
