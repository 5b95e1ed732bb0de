//! The variables that the servers of `conclave dev` do not inherit.
//!
//! An operator tries something on a production machine, in a shell with that server's variables. With
//! `CONCLAVE_SNAPSHOT_DIR`, the empty cluster would save among the real backups, and a later restore
//! might take that file. With `CONCLAVE_MEMBERS`, it would ask to join production.
//!
//! So of all `CONCLAVE_` and `ETCD_` variables, they get only the settings that do not say who a server is,
//! whom it belongs to, or where its data goes.

use std::ffi::OsStr;

use crate::commands::serve::settings;

/// The beginnings of the names of those settings.
const DROPPED: [&str; 19] = [
    "config-file",
    "create-root",
    "data-dir",
    "discovery",
    "force-new-cluster",
    "found-empty",
    "has-run-file",
    "initial-",
    "join",
    "keep-",
    "members",
    "name",
    "peer-",
    "rejoin",
    "restore-",
    "root-password",
    "snapshot-dir",
    "snapshot-interval",
    "snapshot-keep",
];

/// Those of these variables that a server must not get.
pub(super) fn dropped<T: AsRef<OsStr>>(variables: impl Iterator<Item = T>) -> Vec<T> {
    let known = settings::names();
    let is_dropped = |variable: &T| {
        let name = settings::name_of(&variable.as_ref().to_string_lossy());
        name.is_some_and(|name| {
            !known.contains(&name) || DROPPED.iter().any(|it| name.starts_with(it))
        })
    };
    variables.filter(is_dropped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tuning_is_inherited() {
        let kept = "PATH CONCLAVE_SNAPSHOT_COUNT ETCD_MAX_TXN_OPS CONCLAVE_AUTH_ISSUERS";
        let others = "CONCLAVE_SNAPSHOT_DIR ETCD_CONFIG_FILE CONCLAVE_MEMBERS CONCLAVE_HOST";
        let dropped = dropped(kept.split(' ').chain(others.split(' ')));
        assert_eq!(dropped.join(" "), others);
    }
}
