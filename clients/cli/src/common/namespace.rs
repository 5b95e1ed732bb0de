//! The namespace of this process: `--namespace` or `CONCLAVE_NAMESPACE`.

use std::{env, sync::OnceLock};

use tokio::process::Command;

use crate::common::failure::{Failure, USAGE};

pub(crate) const VARIABLE: &str = "CONCLAVE_NAMESPACE";

/// Process-wide, like the variable that it overrides.
static NAMESPACE: OnceLock<Option<String>> = OnceLock::new();

/// Parses a namespace. Stray whitespace, as from a CRLF file, would silently select other keys.
pub(crate) fn parse(text: &str) -> Result<String, &'static str> {
    if text.trim() == text && !text.contains(char::is_control) {
        Ok(text.to_owned())
    } else {
        Err("it has surrounding spaces or a control character, such as a carriage return")
    }
}

/// Sets the namespace, once at startup.
pub(crate) fn set(namespace: Option<String>) {
    NAMESPACE.get_or_init(|| namespace);
}

/// The namespace; empty if there is none.
pub(crate) fn get() -> &'static str {
    NAMESPACE
        .get()
        .and_then(Option::as_deref)
        .unwrap_or_default()
}

/// Makes a child process inherit the namespace, so that its locks and keys are in it too.
pub(crate) fn pass_on(command: &mut Command) {
    if let Some(Some(namespace)) = NAMESPACE.get() {
        command.env(VARIABLE, namespace);
    }
}

/// Undoes [`pass_on`]. A queue worker needs `--namespace ''`, which must not move its handlers out
/// of the namespace in the environment.
pub(crate) fn keep_inherited(command: &mut Command) {
    command.env(VARIABLE, env::var_os(VARIABLE).unwrap_or_default());
}

/// Fails if a namespace is set, for commands that a user might wrongly expect it to confine.
pub(crate) fn forbid(why: &str) -> Result<(), Failure> {
    match get() {
        "" => Ok(()),
        namespace => Err(Failure::new(
            USAGE,
            format!("{why}, but the namespace is `{namespace}`; add --namespace ''"),
        )),
    }
}
