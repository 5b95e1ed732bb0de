//! `conclave kv history`, `rollback`, `export` and `import`.

pub(crate) mod args;
mod files;
mod report;

use std::{ffi::OsString, os::unix::ffi::OsStringExt as _};

use conclave_client::{
    Client,
    config::{Changes, ConfigError, Import, Plan, Rollback},
};
use serde_json::json;

use self::args::{ExportArgs, HistoryArgs, ImportArgs, RollbackArgs, WriteOptions};
use super::{guarded, write_failure};
use crate::common::{
    failure::{Failure, GENERAL, USAGE},
    namespace,
    output::{self, Format},
};

pub(super) async fn history(
    client: &Client,
    args: HistoryArgs,
    format: Format,
) -> Result<u8, Failure> {
    let key = args.key.into_vec();
    let name = output::shown(&key);
    let limit = if args.limit == 0 {
        usize::MAX
    } else {
        args.limit
    };
    let history = client.kv().history(key, args.rev, limit).await;
    let history = history.map_err(failure)?;
    report::history(&history, format)?;
    let note = report::history_end(&history);
    if history.events.is_empty() {
        let note = note.map(|note| format!("; {note}")).unwrap_or_default();
        return Err(Failure::new(
            GENERAL,
            format!("no changes of key `{name}` found{note}"),
        ));
    }
    if let (Some(note), Format::Table) = (note, format) {
        output::report_line(&note);
    }
    Ok(0)
}

pub(super) async fn rollback(
    client: &Client,
    args: RollbackArgs,
    format: Format,
) -> Result<u8, Failure> {
    let kv = guarded(client.kv(), args.write.guard)?;
    let key = if args.prefix {
        prefix(args.key)?
    } else {
        args.key.into_vec()
    };
    if args.prefix && args.prune {
        allow_pruning(&key, args.write)?;
    }
    let mut rollback = if args.prefix {
        Rollback::prefix(key.clone(), args.rev)
    } else {
        Rollback::key(key.clone(), args.rev)
    };
    if args.prune {
        rollback = rollback.prune();
    }
    if args.write.keep_lease {
        rollback = rollback.keep_lease();
    }
    if args.write.in_steps {
        rollback = rollback.in_steps();
    }
    let plan = kv.plan_rollback(&rollback).await.map_err(failure)?;
    if args.write.dry_run {
        report::plan(&plan, format)?;
    } else if args.write.in_steps && args.prefix {
        report::changes(&apply_in_steps(plan, &key).await?, false, format)?;
    } else {
        report::changes(&plan.apply().await.map_err(failure)?, false, format)?;
    }
    Ok(0)
}

pub(super) async fn export(
    client: &Client,
    args: ExportArgs,
    format: Format,
) -> Result<u8, Failure> {
    let export = client.kv().export(prefix(args.prefix)?, args.rev).await;
    let export = export.map_err(failure)?;
    if export.entries.is_empty() && !files::is_stdio(&args.file) && args.file.is_file() {
        let message =
            "there are no keys, so the file was not replaced; check the prefix and the namespace";
        return Err(Failure::new(GENERAL, message));
    }
    files::write(&args.file, args.format, &export.entries)?;
    let keys = export.entries.len();
    let revision = export.revision;
    match format {
        _ if files::is_stdio(&args.file) => {}
        Format::Json => {
            output::json(&json!({ "revision": revision, "keys": keys, "leased": export.leased }))?;
        }
        Format::Table => output::text(&format!("{keys} exported, revision {revision}\n"))?,
    }
    report::leased(export.leased);
    report::import_limits(&export.entries);
    if keys == 0 {
        output::report_line("no keys were exported; check the prefix and the namespace");
    }
    Ok(0)
}

pub(super) async fn import(
    client: &Client,
    args: ImportArgs,
    format: Format,
) -> Result<u8, Failure> {
    let kv = guarded(client.kv(), args.write.guard)?;
    let prefix = prefix(args.prefix)?;
    let entries = files::read(&args.file, args.format, args.document)?;
    // An empty file is more often the output of a failed command than intended.
    if args.prune && entries.is_empty() {
        let message = "the file has no keys, so --prune would delete the entire prefix; \
                       if that is intended, use `conclave kv del --prefix`";
        return Err(Failure::new(USAGE, message));
    }
    let mut import = Import::new(prefix.clone(), entries);
    if args.prune {
        allow_pruning(&prefix, args.write)?;
        import = import.prune();
    }
    if args.write.keep_lease {
        import = import.keep_lease();
    }
    if args.write.in_steps {
        import = import.in_steps();
    }
    if args.write.dry_run {
        report::plan(&kv.plan_import(&import).await.map_err(failure)?, format)?;
    } else if args.write.in_steps {
        let plan = kv.plan_import(&import).await.map_err(failure)?;
        report::changes(&apply_in_steps(plan, &prefix).await?, false, format)?;
    } else {
        report::changes(&kv.import(&import).await.map_err(failure)?, false, format)?;
    }
    Ok(0)
}

/// Rejects the empty prefix that an unset variable gives.
fn allow_pruning(prefix: &[u8], write: WriteOptions) -> Result<(), Failure> {
    if is_everything(prefix) && !write.all {
        let message =
            "the prefix is empty, so --prune could delete any key; add --all if you mean that";
        return Err(Failure::new(USAGE, message));
    }
    Ok(())
}

fn is_everything(prefix: &[u8]) -> bool {
    prefix.is_empty() && namespace::get().is_empty()
}

/// Says how to undo the steps before making any, since this process may be killed between them.
async fn apply_in_steps(plan: Plan, prefix: &[u8]) -> Result<Changes, Failure> {
    let undo = undo_command(prefix, plan.changes().base_revision);
    if !plan.changes().is_empty() {
        output::report_line(&format!("writing in steps; to undo them: {undo}"));
    }
    plan.apply().await.map_err(|error| match &error {
        ConfigError::Incomplete { cause, .. } => Failure::new(
            failure((**cause).clone()).code,
            format!("{error}; run it again to finish, or undo it: {undo}"),
        ),
        _ => failure(error),
    })
}

fn undo_command(prefix: &[u8], revision: i64) -> String {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let scope = match namespace::get() {
        "" if is_everything(prefix) => " --all".to_owned(),
        "" => String::new(),
        namespace => format!(" --namespace {}", quoted(namespace)),
    };
    let prefix = quoted(&String::from_utf8_lossy(prefix));
    format!("conclave kv rollback {prefix} --prefix --prune --in-steps --rev {revision}{scope}")
}

/// Rejects a prefix without a separator: `app` would create `appcolor` and prune `apple/`.
fn prefix(prefix: OsString) -> Result<Vec<u8>, Failure> {
    let prefix = prefix.into_vec();
    let (what, last) = if prefix.is_empty() {
        ("namespace", namespace::get().as_bytes())
    } else {
        ("prefix", &prefix[..])
    };
    if !String::from_utf8_lossy(last).ends_with(char::is_alphanumeric) {
        return Ok(prefix);
    }
    let shown = output::shown(last);
    let message = format!("the {what} must end with a separator, as in `{shown}/`");
    Err(Failure::new(USAGE, message))
}

fn failure(error: ConfigError) -> Failure {
    let (code, hint) = match &error {
        ConfigError::Client(error) if error.may_have_applied() => {
            let Failure { code, message } = error.clone().into();
            let hint = "a transaction makes all its changes or none; check with --dry-run";
            return Failure::new(code, format!("{message}; {hint}"));
        }
        ConfigError::Client(error) => return write_failure(error.clone()),
        ConfigError::Conflict => (GENERAL, "; nothing was written: check them and try again"),
        ConfigError::Compacted { .. } => (GENERAL, report::RETENTION_HINT),
        ConfigError::NotFound { .. } => (
            GENERAL,
            "; use --prefix for a prefix; if the key exists now, --prune deletes it",
        ),
        ConfigError::Leased { .. } => (
            GENERAL,
            "; nothing was written. --keep-lease allows changing its value, but never deleting it",
        ),
        ConfigError::WasLeased { .. } => (
            GENERAL,
            "; use `kv get --rev` and `kv put` if that is intended",
        ),
        ConfigError::TooManyChanges { .. } => (
            USAGE,
            "; nothing was written. Use --in-steps, which is not atomic",
        ),
        ConfigError::TooLarge { .. } | ConfigError::TooManyOperations { .. } => (
            USAGE,
            "; nothing was written. Raise it on all servers, or use --in-steps, which is not \
             atomic",
        ),
        _ => (GENERAL, ""),
    };
    Failure::new(code, format!("{error}{hint}"))
}
